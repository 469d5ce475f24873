//! Tests that need a child process: a real kill, the directory lock, and a failing disk.
//!
//! Each child is this test binary, running one of the `child_` tests. It gets its directory from
//! the environment variable named by `DIR_VARIABLE`.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;
use std::time::Duration;

use bytes::Bytes;
use warren_storage::{LogEntry, Space, Storage, StorageError, Write};
use warren_storage_rocksdb::{RocksSettings, RocksStorage};

const DIR_VARIABLE: &str = "WARREN_STORAGE_TEST_FOLDER";
const GROUPS: u64 = 4;

fn open(dir: &Path) -> Result<RocksStorage, StorageError> {
    RocksStorage::open(dir, &RocksSettings::default())
}

fn child_dir() -> Option<PathBuf> {
    std::env::var_os(DIR_VARIABLE).map(PathBuf::from)
}

/// Spawns one of the `child_` tests on the directory. `shell` holds shell commands that set
/// resource limits.
fn child(name: &str, dir: &Path, shell: Option<&str>) -> Child {
    let program = std::env::current_exe().unwrap();
    let mut command = match shell {
        // The shell sets the limits and then execs the test binary.
        Some(limits) => {
            let mut command = Command::new("sh");
            command
                .arg("-c")
                .arg(format!("{limits}; exec \"$0\" \"$@\""))
                .arg(program);
            command
        }
        None => Command::new(program),
    };
    command.args([
        "--exact",
        &format!("processes::{name}"),
        "--ignored",
        "--nocapture",
        "--test-threads=1",
    ]);
    command
        .env(DIR_VARIABLE, dir)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Parses the group and index from a child's output line such as `acked 3 17`.
fn parse_acked(line: &str) -> Option<(u64, u64)> {
    let (_, numbers) = line.split_once("acked ")?;
    let (group, index) = numbers.trim().split_once(' ')?;
    Some((group.parse().ok()?, index.parse().ok()?))
}

fn entry(group: u64, index: u64, size: usize) -> LogEntry {
    let head = format!("{group}/{index}/").into_bytes();
    LogEntry {
        index,
        bytes: Bytes::from([head, vec![b'x'; size]].concat()),
    }
}

#[test]
fn killed_process_keeps_acknowledged_writes() {
    let dir = tempfile::tempdir().unwrap();
    let mut last = [0; GROUPS as usize];
    for round in 1..=3 {
        let mut child = child("child_appends_until_it_is_killed", dir.path(), None);
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut seen = 0;
        while seen < 2000 {
            let line = lines
                .next()
                .expect("the child runs until it is killed")
                .unwrap();
            seen += usize::from(
                parse_acked(&line)
                    .inspect(|(group, index)| last[*group as usize] = *index)
                    .is_some(),
            );
        }
        let locked = open(dir.path()).err().expect("the child holds the lock");
        assert!(matches!(locked, StorageError::Locked { .. }), "{locked}");
        assert!(
            locked.to_string().contains("another process uses"),
            "{locked}"
        );
        child.kill().unwrap();
        child.wait().unwrap();
        // Acknowledgements that the child printed just before it died count too.
        for line in lines.map_while(Result::ok) {
            if let Some((group, index)) = parse_acked(&line) {
                last[group as usize] = index;
            }
        }
        let storage = open(dir.path()).unwrap();
        for group in 0..GROUPS {
            let end = storage.log().bounds(group).unwrap().last;
            let acked = last[group as usize];
            assert!(
                end >= acked,
                "round {round}: group {group} ends at {end}, but {acked} was acknowledged"
            );
            let entries = storage.log().read(group, 1, end + 1, usize::MAX).unwrap();
            assert_eq!(entries.len() as u64, end);
            assert!(
                entries
                    .iter()
                    .all(|found| *found == entry(group, found.index, 100))
            );
        }
        storage.close().unwrap();
    }
}

#[test]
#[ignore = "run by killed_process_keeps_acknowledged_writes"]
fn child_appends_until_it_is_killed() {
    let Some(dir) = child_dir() else { return };
    let storage = open(&dir).unwrap();
    let log = storage.log();
    let (sender, receiver) = channel();
    let mut next: Vec<u64> = (0..GROUPS)
        .map(|group| log.bounds(group).unwrap().next())
        .collect();
    let mut append = |group: u64| {
        let index = next[group as usize];
        next[group as usize] += 1;
        let sender = sender.clone();
        let done = move |result: Result<(), StorageError>| {
            result.unwrap();
            println!("acked {group} {index}");
            sender.send(group).unwrap();
        };
        log.append(group, vec![entry(group, index, 100)], Box::new(done));
    };
    (0..GROUPS).for_each(|group| (0..8).for_each(|_| append(group)));
    while let Ok(group) = receiver.recv_timeout(Duration::from_secs(30)) {
        append(group);
    }
}

#[test]
fn disk_failure_is_reported_and_keeps_acknowledged_writes() {
    let dir = tempfile::tempdir().unwrap();
    // A file size limit of 4 MiB simulates a failing disk and needs no privileges. A normal log
    // segment fits within it.
    let limits = "trap '' XFSZ; ulimit -f 8192";
    let child = child(
        "child_appends_until_the_disk_refuses",
        dir.path(),
        Some(limits),
    );
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
    let last = text
        .lines()
        .filter_map(parse_acked)
        .map(|(_, index)| index)
        .max()
        .unwrap();
    let storage = open(dir.path()).unwrap();
    let end = storage.log().bounds(0).unwrap().last;
    assert!(
        end >= last,
        "the log ends at {end}, but {last} was acknowledged"
    );
    assert_eq!(
        storage.log().read(0, last, last + 1, 0).unwrap(),
        [entry(0, last, 64 << 10)]
    );
}

#[test]
#[ignore = "run by disk_failure_is_reported_and_keeps_acknowledged_writes"]
fn child_appends_until_the_disk_refuses() {
    let Some(dir) = child_dir() else { return };
    let log = warren_storage_log::LogSettings {
        segment_bytes: 1 << 20,
        ..Default::default()
    };
    let settings = RocksSettings {
        log,
        ..RocksSettings::default()
    };
    let storage = RocksStorage::open(&dir, &settings).unwrap();
    let log = storage.log();
    let append = |index: u64, size: usize| {
        let (sender, receiver) = channel();
        let done = Box::new(move |result| sender.send(result).unwrap());
        log.append(0, vec![entry(0, index, size)], done);
        receiver.recv_timeout(Duration::from_secs(30)).unwrap()
    };
    for index in 1..=100 {
        append(index, 64 << 10).unwrap();
        println!("acked 0 {index}");
    }
    // This entry needs a segment that is larger than the limit.
    let error = append(101, 5 << 20).unwrap_err();
    assert!(matches!(error, StorageError::Io { .. }), "{error}");
    let later = append(102, 64 << 10).unwrap_err();
    assert!(
        matches!(&later, StorageError::Stopped { .. }) && *later.root() == error,
        "{later}"
    );
    let write = storage
        .state()
        .write(Space::Node, vec![Write::DeleteAll])
        .unwrap_err();
    assert!(matches!(write, StorageError::Stopped { .. }), "{write}");
    assert_eq!(
        log.read(0, 1, 2, 0).unwrap(),
        [entry(0, 1, 64 << 10)],
        "reads keep working"
    );
    assert!(storage.close().is_err());
}

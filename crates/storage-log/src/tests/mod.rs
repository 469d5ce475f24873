//! Tests of the log on real files, and the helpers that they share.

mod corruption;
mod recovery;
mod segments;
mod write_failures;

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use warren_storage::record::{self, Address};
use warren_storage::{DiskBudget, LogBounds, LogEntry, StorageError, StorageLocation};

use crate::disk::Faults;
use crate::frame::FRAME_MAGIC;
use crate::{LogFiles, LogSettings};

type WriteResult = Result<(), StorageError>;

const SMALL: LogSettings = LogSettings {
    tail_cache_bytes: 0,
    batch_bytes: 1 << 20,
    segment_bytes: 64 << 10,
    spare_segments: 1,
    open_segments: 2,
};
const ENOSPC: i32 = 28;
const EIO: i32 = 5;

fn open(dir: &Path) -> Result<LogFiles, StorageError> {
    LogFiles::open(dir, &SMALL)
}

fn contents(group: u64, index: u64) -> Bytes {
    Bytes::from(format!("{group}/{index}/").repeat(200))
}

fn entries(group: u64, indexes: std::ops::RangeInclusive<u64>) -> Vec<LogEntry> {
    let entry = |index| LogEntry {
        index,
        bytes: contents(group, index),
    };
    indexes.map(entry).collect()
}

/// Starts a write and returns a receiver for its result.
fn begin(call: impl FnOnce(warren_storage::WriteCallback)) -> Receiver<WriteResult> {
    let (sender, receiver) = channel();
    call(Box::new(move |result| sender.send(result).unwrap()));
    receiver
}

fn wait(result: &Receiver<WriteResult>) -> WriteResult {
    result.recv_timeout(Duration::from_secs(30)).unwrap()
}

fn append(files: &LogFiles, group: u64, indexes: std::ops::RangeInclusive<u64>) -> WriteResult {
    wait(&begin(|done| {
        files.log().append(group, entries(group, indexes), done)
    }))
}

fn purge(files: &LogFiles, group: u64, through: u64) -> WriteResult {
    wait(&begin(|done| files.log().purge(group, through, done)))
}

fn put(files: &LogFiles, group: u64, value: &'static str) -> WriteResult {
    let value = Bytes::from(value);
    wait(&begin(|done| {
        files.log().put_record(group, "vote", value, done)
    }))
}

fn all(files: &LogFiles, group: u64) -> Vec<LogEntry> {
    files.log().read(group, 0, u64::MAX, usize::MAX).unwrap()
}

fn faults(files: &LogFiles, faults: Faults) {
    files.set_faults(faults);
}

fn files_with_extension(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir).unwrap();
    let paths = files.map(|entry| entry.unwrap().path());
    let mut paths: Vec<PathBuf> = paths
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect();
    paths.sort();
    paths
}

/// Copies the directory as a killed process would leave it. Starts over if a dead segment is
/// removed meanwhile.
fn copied(dir: &Path) -> tempfile::TempDir {
    loop {
        let copy = tempfile::tempdir().unwrap();
        match copy_into(dir, copy.path()) {
            Ok(()) => return copy,
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{error}"),
        }
    }
}

fn copy_into(dir: &Path, copy: &Path) -> std::io::Result<()> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        paths.push(entry?.path());
    }
    for path in &paths {
        std::fs::copy(path, copy.join(path.file_name().unwrap()))?;
    }
    // A file that was renamed during the copy may contain another segment's bytes.
    paths.iter().try_for_each(|path| path.metadata().map(drop))
}

/// Returns the offsets of the frames in a segment file.
fn frames(bytes: &[u8]) -> Vec<usize> {
    memchr::memmem::find_iter(bytes, &FRAME_MAGIC).collect()
}

fn flip(path: &Path, at: u64) {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 0x10], at).unwrap();
}

//! Tests for disk faults, file corruption and the life cycle of segments.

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

#[test]
fn torn_frame_loses_only_that_frame() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 1, 1..=3).unwrap();
    put(&files, 1, "me").unwrap();
    let before = copied(dir.path());
    append(&files, 1, 4..=8).unwrap();
    let after = copied(dir.path());
    drop(files);
    let segment = &files_with_extension(after.path(), "segment")[0];
    let whole = std::fs::read(segment).unwrap();
    let begin = *frames(&whole).last().unwrap();
    let end = whole.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    // After the power loss, the watermark either has its earlier value or is lost.
    let watermark = std::fs::read(before.path().join("synced-mark")).unwrap();
    for cut in (begin..end).step_by(97).chain([end - 1, end]) {
        for lost in [b'\0', 0xa5] {
            let mut torn = whole.clone();
            torn[cut..end].fill(lost);
            std::fs::write(segment, torn).unwrap();
            let watermark = if lost == 0 { &watermark[..] } else { b"" };
            std::fs::write(after.path().join("synced-mark"), watermark).unwrap();
            let files = open(after.path()).unwrap();
            let last = if cut == end { 8 } else { 3 };
            assert_eq!(all(&files, 1), entries(1, 1..=last), "cut at {cut}");
            let vote = files.log().get_record(1, "vote").unwrap();
            assert_eq!(vote, Some(Bytes::from("me")));
            // Writing continues over the remains of the torn frame.
            append(&files, 1, last + 1..=last + 1).unwrap();
            let again = copied(after.path());
            drop(files);
            let files = open(again.path()).unwrap();
            assert_eq!(all(&files, 1), entries(1, 1..=last + 1), "cut at {cut}");
            let index_files = files_with_extension(after.path(), "index");
            index_files
                .iter()
                .for_each(|path| std::fs::remove_file(path).unwrap());
        }
    }
}

#[test]
fn corrupt_synced_frame_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    for index in 1..=20 {
        append(&files, 1, index..=index).unwrap();
    }
    let copy = copied(dir.path());
    drop(files);
    let segment = &files_with_extension(copy.path(), "segment")[0];
    let whole = std::fs::read(segment).unwrap();
    let frames = frames(&whole);
    assert_eq!(frames.len(), 20);
    let watermark = std::fs::read(copy.path().join("synced-mark")).unwrap();
    for (frame, with_watermark) in [(10, true), (10, false), (19, true)] {
        let watermark: &[u8] = if with_watermark { &watermark } else { b"" };
        // Corrupt the frame's header, then its table.
        for at in [20, 45] {
            let mut bad = whole.clone();
            bad[frames[frame] + at] ^= 1;
            std::fs::write(segment, bad).unwrap();
            std::fs::write(copy.path().join("synced-mark"), watermark).unwrap();
            for _ in 0..2 {
                let error = open(copy.path()).err().expect("entries are lost");
                let location = StorageLocation::Files {
                    path: copy.path().to_owned(),
                };
                assert!(
                    matches!(&error, StorageError::Corrupt { location: at, .. } if *at == location),
                    "{error}"
                );
                let text = error.to_string();
                assert!(text.contains("was synced"), "{text}");
                assert!(text.contains(&format!("up to batch {frame}")), "{text}");
            }
        }
    }
    // Corrupt a record: the error names that entry, and the other entries remain readable.
    let mut bad = whole.clone();
    bad[frames[10] + 200] ^= 1;
    std::fs::write(segment, bad).unwrap();
    std::fs::write(copy.path().join("synced-mark"), &watermark).unwrap();
    let files = open(copy.path()).unwrap();
    let location = StorageLocation::LogEntry {
        group: 1,
        index: 11,
    };
    let read = files.log().read(1, 11, 12, 0);
    assert!(
        matches!(&read, Err(StorageError::Corrupt { location: at, .. }) if *at == location),
        "{read:?}"
    );
    let good = files.log().read(1, 12, 30, usize::MAX).unwrap();
    assert_eq!(good, entries(1, 12..=20));
}

#[test]
fn segments_recover_with_and_without_index_files() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    for index in 1..=300 {
        append(&files, index % 3, index.div_ceil(3)..=index.div_ceil(3)).unwrap();
    }
    wait(&begin(|done| files.log().truncate_after(2, 90, done))).unwrap();
    let copy = copied(dir.path());
    files.close().unwrap();
    assert!(files_with_extension(dir.path(), "segment").len() > 3);
    for (path, with_indexes) in [
        (dir.path(), true),
        (copy.path(), true),
        (copy.path(), false),
    ] {
        if !with_indexes {
            let index_files = files_with_extension(path, "index");
            index_files
                .iter()
                .for_each(|path| std::fs::remove_file(path).unwrap());
        }
        let files = open(path).unwrap();
        assert_eq!(all(&files, 0), entries(0, 1..=100));
        assert_eq!(all(&files, 1), entries(1, 1..=100));
        assert_eq!(all(&files, 2), entries(2, 1..=90));
    }
    // Remove one segment: its entries are reported as missing, and no other entries take their
    // indexes.
    std::fs::remove_file(&files_with_extension(dir.path(), "segment")[2]).unwrap();
    let files = open(dir.path()).unwrap();
    assert_eq!(files.log().bounds(1).unwrap().last, 100);
    let read = files.log().read(1, 1, 200, usize::MAX);
    let missing = matches!(
        &read,
        Err(StorageError::Corrupt {
            location: StorageLocation::LogEntry { group: 1, .. },
            ..
        })
    );
    assert!(missing, "{read:?}");
    drop(files);
    // A corrupt header in an intermediate segment is reported.
    flip(&files_with_extension(dir.path(), "segment")[1], 20);
    let error = open(dir.path()).err().unwrap().to_string();
    assert!(error.contains("no readable header"), "{error}");
}

#[test]
fn idle_group_does_not_pin_old_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = open(dir.path()).unwrap();
    append(&files, 7, 1..=2).unwrap();
    put(&files, 8, "old").unwrap();
    purge(&files, 9, 1000).unwrap();
    wait(&begin(|done| files.log().truncate_after(7, 1, done))).unwrap();
    append(&files, 7, 2..=3).unwrap();
    for round in 1..=10 {
        for index in (round - 1) * 40 + 1..=round * 40 {
            append(&files, 1, index..=index).unwrap();
        }
        purge(&files, 1, round * 40 - 2).unwrap();
        let copy = copied(dir.path());
        if round % 2 == 0 {
            drop(files);
            files = open(dir.path()).unwrap();
        }
        let killed = open(copy.path()).unwrap();
        for files in [&files, &killed] {
            assert_eq!(all(files, 7), entries(7, 1..=3), "round {round}");
            assert_eq!(all(files, 1), entries(1, round * 40 - 1..=round * 40));
            let vote = files.log().get_record(8, "vote").unwrap();
            assert_eq!(vote, Some(Bytes::from("old")));
            let bounds = LogBounds {
                purged_through: 1000,
                last: 1000,
            };
            assert_eq!(files.log().bounds(9).unwrap(), bounds);
        }
    }
    let segments = files_with_extension(dir.path(), "segment");
    assert!(segments.len() <= 3, "{segments:?}");
    assert!(files_with_extension(dir.path(), "spare").len() <= 1);
    assert!(files_with_extension(dir.path(), "index").len() <= segments.len());
}

#[test]
fn mostly_live_segments_are_not_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    for index in 1..=400 {
        append(&files, index % 2, index.div_ceil(2)..=index.div_ceil(2)).unwrap();
        purge(&files, 0, index / 2).unwrap();
    }
    assert_eq!(files.entries_moved(), 0, "half of each segment is alive");
    assert_eq!(all(&files, 1), entries(1, 1..=200));
}

#[test]
fn corrupt_entry_is_not_moved_and_stays_detectable() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 7, 1..=2).unwrap();
    let segment = &files_with_extension(dir.path(), "segment")[0];
    let address = Address::Entry { group: 7, index: 1 };
    let header = record::header(address, &contents(7, 1));
    let bytes = std::fs::read(segment).unwrap();
    let at = memchr::memmem::find(&bytes, &header).unwrap();
    flip(segment, at as u64 + 50);
    for index in 1..=200 {
        append(&files, 1, index..=index).unwrap();
        purge(&files, 1, index).unwrap();
    }
    assert!(files.entries_moved() > 0);
    assert_eq!(damaged(&files), [(7, 1)]);
    drop(files);
    let files = open(dir.path()).unwrap();
    let read = files.log().read(7, 1, 2, 0);
    let location = StorageLocation::LogEntry { group: 7, index: 1 };
    assert!(
        matches!(&read, Err(StorageError::Corrupt { location: at, .. }) if *at == location),
        "{read:?}"
    );
    assert_eq!(files.log().read(7, 2, 3, 0).unwrap(), entries(7, 2..=2));
}

fn damaged(files: &LogFiles) -> Vec<(u64, u64)> {
    let mut damaged = Vec::new();
    for damage in files.log().damage() {
        let indexes = damage.runs.into_iter().flatten();
        damaged.extend(indexes.map(|index| (damage.group, index)));
    }
    damaged
}

#[test]
fn unreadable_entry_stops_no_write_and_repair_frees_its_segment() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 7, 1..=3).unwrap();
    let segment = files_with_extension(dir.path(), "segment").remove(0);
    let header = record::header(Address::Entry { group: 7, index: 2 }, &contents(7, 2));
    let at = memchr::memmem::find(&std::fs::read(&segment).unwrap(), &header).unwrap();
    files.set_faults(Faults {
        read: Some((1, at as u64, EIO)),
        ..Faults::default()
    });
    let error = files.log().read(7, 1, 4, usize::MAX).unwrap_err();
    assert!(matches!(error, StorageError::Io { .. }), "{error}");
    assert_eq!(damaged(&files), [(7, 2)]);
    for index in 1..=200 {
        append(&files, 1, index..=index).unwrap();
        purge(&files, 1, index).unwrap();
    }
    assert!(files.entries_moved() > 0 && segment.exists());

    let log = files.log();
    let repaired = begin(|done| log.repair(&log.damage()[0], entries(7, 2..=2), done));
    wait(&repaired).unwrap();
    assert_eq!((damaged(&files), files.corruption()), (vec![], None));
    files.close().unwrap();
    assert!(!segment.exists());
    assert_eq!(all(&open(dir.path()).unwrap(), 7), entries(7, 1..=3));
}

#[test]
fn read_error_at_end_of_segment_loses_no_named_record() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    put(&files, 7, "candidate").unwrap();
    let segment = std::fs::read(&files_with_extension(dir.path(), "segment")[0]).unwrap();
    let at = memchr::memmem::find(&segment, b"candidate").unwrap();
    files.set_faults(Faults {
        read: Some((1, at as u64, EIO)),
        ..Faults::default()
    });
    append(&files, 1, 1..=200).unwrap_err();
    drop(files);
    let vote = open(dir.path()).unwrap().log().get_record(7, "vote");
    assert_eq!(vote, Ok(Some(Bytes::from("candidate"))));
}

#[test]
fn full_disk_refuses_writes_until_reopened() {
    for (case, fault) in [
        (
            "no new segment",
            Faults {
                allocate: Some(ENOSPC),
                ..Faults::default()
            },
        ),
        (
            "a torn write",
            Faults {
                write: Some((300, ENOSPC)),
                allocate: Some(ENOSPC),
                ..Faults::default()
            },
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let files = open(dir.path()).unwrap();
        let mut last = 5;
        append(&files, 1, 1..=5).unwrap();
        put(&files, 1, "me").unwrap();
        faults(&files, fault);
        let error = loop {
            match append(&files, 1, last + 1..=last + 1) {
                Ok(()) => last += 1,
                Err(error) => break error,
            }
        };
        assert!(
            matches!(error, StorageError::Full { .. }),
            "{case}: {error}"
        );
        let later = put(&files, 1, "you").unwrap_err();
        assert_eq!(later, error.to_stopped(), "{case}");
        faults(&files, Faults::default());
        assert!(
            append(&files, 1, last + 1..=last + 1).is_err(),
            "{case}: writes are still refused after space is freed"
        );

        let copy = copied(dir.path());
        drop(files);
        let killed = open(copy.path()).unwrap();
        let files = open(dir.path()).unwrap();
        for opened in [&killed, &files] {
            assert_eq!(
                all(opened, 1),
                entries(1, 1..=last),
                "{case}: refused writes are not recovered"
            );
        }
        let vote = files.log().get_record(1, "vote").unwrap();
        assert_eq!(vote, Some(Bytes::from("me")));
        for index in last + 1..=last + 100 {
            append(&files, 1, index..=index).unwrap();
        }
        let copy = copied(dir.path());
        drop(files);
        for path in [dir.path(), copy.path()] {
            let files = open(path).unwrap();
            assert_eq!(all(&files, 1), entries(1, 1..=last + 100), "{case}");
        }
    }
}

#[test]
fn segment_is_created_again_after_the_engine_has_made_room() {
    const EDQUOT: i32 = 122;
    for code in [ENOSPC, EDQUOT] {
        let dir = tempfile::tempdir().unwrap();
        let log: Arc<OnceLock<Weak<LogFiles>>> = Arc::default();
        let handled = log.clone();
        let make_room = move || {
            let files = handled.get().unwrap().upgrade().unwrap();
            files.set_faults(Faults::default());
        };
        let budget = DiskBudget::with_full_handler(|| None, make_room);
        let files = Arc::new(LogFiles::open_with_budget(dir.path(), &SMALL, budget).unwrap());
        log.set(Arc::downgrade(&files)).unwrap();
        for first in [1, 101, 201] {
            files.set_faults(Faults {
                allocate: Some(code),
                ..Faults::default()
            });
            append(&files, 1, first..=first + 99).unwrap();
        }
        drop(files);
        assert_eq!(all(&open(dir.path()).unwrap(), 1), entries(1, 1..=300));
    }
}

#[test]
fn segments_shrink_when_disk_space_is_low() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 1, 1..=5).unwrap();
    let free = 3 * SMALL.segment_bytes;
    faults(
        &files,
        Faults {
            free: Some(free),
            ..Faults::default()
        },
    );
    for index in 6..=200 {
        append(&files, 1, index..=index).unwrap();
    }
    // The first segment was created before space ran low.
    let segments = files_with_extension(dir.path(), "segment");
    assert!(segments.len() > 5);
    for segment in &segments[1..] {
        assert!(segment.metadata().unwrap().len() <= free / 8);
    }
    // A large write still gets the space that it needs.
    append(&files, 1, 201..=240).unwrap();
    assert_eq!(all(&files, 1), entries(1, 1..=240));
}

#[test]
fn io_failure_refuses_writes_until_reopened() {
    for (case, fault) in [
        (
            "sync",
            Faults {
                sync: Some(EIO),
                ..Faults::default()
            },
        ),
        (
            "sync on a full disk",
            Faults {
                sync: Some(ENOSPC),
                ..Faults::default()
            },
        ),
        (
            "write",
            Faults {
                write: Some((50, EIO)),
                ..Faults::default()
            },
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let files = open(dir.path()).unwrap();
        append(&files, 1, 1..=5).unwrap();
        faults(&files, fault);
        let failing = [6, 7, 8]
            .map(|index| begin(|done| files.log().append(1, entries(1, index..=index), done)));
        let results = failing.each_ref().map(|result| wait(result).unwrap_err());
        assert!(
            matches!(&results[0], StorageError::Io { .. }),
            "{case}: {results:?}"
        );
        assert!(
            results.iter().all(|error| error.root() == &results[0]),
            "{case}: {results:?}"
        );
        faults(&files, Faults::default());
        let error = append(&files, 1, 6..=6).unwrap_err();
        assert_eq!(error, results[0].to_stopped(), "{case}");
        assert_eq!(
            files.log().read(1, 1, 6, usize::MAX).unwrap(),
            entries(1, 1..=5)
        );
        assert!(append(&files, 1, 9..=9).is_err());
        assert!(files.close().is_err());
        drop(files);
        let files = open(dir.path()).unwrap();
        let last = files.log().bounds(1).unwrap().last;
        assert_eq!(all(&files, 1), entries(1, 1..=last));
        assert!((5..=8).contains(&last), "{case}: {last}");
        append(&files, 1, last + 1..=last + 1).unwrap();
    }
}

/// After a failed sync, the kernel marks the pages as clean and keeps serving them to readers, so
/// another sync would not write them.
#[test]
fn recovery_rewrites_possibly_unsynced_frame() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 1, 1..=5).unwrap();
    let on_disk = copied(dir.path());
    faults(
        &files,
        Faults {
            sync: Some(EIO),
            ..Faults::default()
        },
    );
    append(&files, 1, 6..=6).unwrap_err();
    drop(files);
    assert_recovered_entries_are_durable(dir.path(), on_disk.path());

    // If a process is killed before its first watermark update, even the segment header may be
    // missing from the disk.
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 1, 1..=5).unwrap();
    let killed = copied(dir.path());
    std::fs::remove_file(killed.path().join("synced-mark")).unwrap();
    let on_disk = copied(killed.path());
    let segment = &files_with_extension(on_disk.path(), "segment")[0];
    let nothing = vec![0; std::fs::read(segment).unwrap().len()];
    std::fs::write(segment, nothing).unwrap();
    assert_recovered_entries_are_durable(killed.path(), on_disk.path());
}

/// Opens `cached`, the directory as the page cache shows it, and asserts that all recovered entries
/// are also in `on_disk` once recovery's writes are applied to it.
fn assert_recovered_entries_are_durable(cached: &Path, on_disk: &Path) {
    let files = open(cached).unwrap();
    let reported = all(&files, 1);
    assert!(reported.len() >= 5, "{}", reported.len());
    let segment = &files_with_extension(on_disk, "segment")[0];
    let segment = OpenOptions::new().write(true).open(segment).unwrap();
    for (at, bytes) in files.written() {
        segment.write_all_at(&bytes, at).unwrap();
    }
    assert_eq!(all(&open(on_disk).unwrap(), 1), reported);
}

#[test]
fn oversized_write_gets_own_segment() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 1, 1..=1).unwrap();
    append(&files, 1, 2..=200).unwrap();
    append(&files, 1, 201..=201).unwrap();
    for files in [files, open(copied(dir.path()).path()).unwrap()] {
        assert_eq!(all(&files, 1), entries(1, 1..=201));
    }
}

#[test]
fn newer_segment_format_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 1, 1..=1).unwrap();
    drop(files);
    let segment = &files_with_extension(dir.path(), "segment")[0];
    let mut bytes = std::fs::read(segment).unwrap();
    bytes[8] = 2;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..48]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    std::fs::write(segment, bytes).unwrap();
    let error = open(dir.path()).err().unwrap();
    assert!(
        matches!(
            error,
            StorageError::NewerFormat {
                version: 2,
                supported: 1,
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn directory_is_locked_until_closed() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).unwrap();
    let error = open(dir.path()).err().unwrap();
    assert!(matches!(error, StorageError::Locked { .. }), "{error}");
    first.close().unwrap();
    assert!(open(dir.path()).is_ok(), "closed, though not dropped");
}

#[test]
fn tail_is_read_from_cache_within_size_limit() {
    let dir = tempfile::tempdir().unwrap();
    let settings = LogSettings {
        tail_cache_bytes: 20_000,
        ..SMALL
    };
    let files = LogFiles::open(dir.path(), &settings).unwrap();
    for index in 1..=100 {
        append(&files, 1, index..=index).unwrap();
    }
    assert_eq!(files.log().read(1, 92, 101, usize::MAX).unwrap().len(), 9);
    let cached = |from, bytes_max| files.log().read_cached(1, from, u64::MAX, bytes_max);
    assert_eq!(cached(92, usize::MAX), Some(Ok(entries(1, 92..=100))));
    assert_eq!(cached(92, 1), Some(Ok(entries(1, 92..=92))));
    assert_eq!(cached(1, usize::MAX), None);
    assert_eq!(files.stats().log_reads_from_disk, 0);
    assert_eq!(all(&files, 1), entries(1, 1..=100));
    assert_eq!(files.stats().log_reads_from_disk, 1);
}

#[test]
fn headerless_last_segment_is_removed_only_if_never_synced() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 1, 1..=5).unwrap();
    drop(files);
    let new_segment = dir.path().join("00000007.segment");
    for bytes in [&b""[..], &[0; 9000], &[0xa5; 9000]] {
        std::fs::write(&new_segment, bytes).unwrap();
        let files = open(dir.path()).unwrap();
        assert_eq!(all(&files, 1), entries(1, 1..=5));
        assert!(!new_segment.exists());
    }
    // The loss of the segment's synced entries is reported, and the file is kept for inspection.
    let segment = &files_with_extension(dir.path(), "segment")[0];
    flip(segment, 20);
    for _ in 0..2 {
        let error = open(dir.path()).err().expect("its entries are lost");
        assert!(error.to_string().contains("was synced"), "{error}");
        assert!(segment.exists());
    }
    flip(segment, 20);
    assert_eq!(all(&open(dir.path()).unwrap(), 1), entries(1, 1..=5));
}

/// Returns the disk space of all segments and spares.
fn allocated_bytes(dir: &Path) -> u64 {
    let files = ["segment", "spare"].map(|extension| files_with_extension(dir, extension));
    let sizes = files
        .iter()
        .flatten()
        .filter_map(|path| path.metadata().ok());
    sizes.map(|file| file.len()).sum()
}

/// Requests compaction passes until the log's files take at most `bytes_max`.
fn compact_to(files: &LogFiles, dir: &Path, bytes_max: u64) {
    for _ in 0..2000 {
        files.compact();
        // An empty append waits for one iteration of the writer.
        wait(&begin(|done| files.log().append(0, Vec::new(), done))).unwrap();
        if allocated_bytes(dir) <= bytes_max {
            return;
        }
    }
    panic!(
        "{} bytes remain, expected {bytes_max}",
        allocated_bytes(dir)
    );
}

#[test]
fn compaction_frees_segments_pinned_by_idle_group() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    put(&files, 1, "kept").unwrap();
    for index in 1..=200 {
        append(&files, 1, index..=index).unwrap();
        append(&files, 2, 4 * index - 3..=4 * index).unwrap();
    }
    purge(&files, 2, 800).unwrap();
    let live = files.log().entry_bytes(1);
    assert!(allocated_bytes(dir.path()) > 4 * live);
    compact_to(&files, dir.path(), live * 5 / 4 + 2 * SMALL.segment_bytes);
    assert_eq!(all(&files, 1), entries(1, 1..=200));
    files.close().unwrap();
    let files = open(dir.path()).unwrap();
    assert_eq!(all(&files, 1), entries(1, 1..=200));
    assert_eq!(files.log().get_record(1, "vote").unwrap().unwrap(), "kept");
    assert_eq!(files.log().entry_bytes(2), 0);
}

#[test]
fn compaction_frees_dead_active_segment_on_low_disk() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 1, 1..=40).unwrap();
    purge(&files, 1, 39).unwrap();
    let free = Some(SMALL.segment_bytes);
    faults(
        &files,
        Faults {
            free,
            ..Faults::default()
        },
    );
    compact_to(&files, dir.path(), SMALL.segment_bytes / 4);
    assert_eq!(all(&files, 1), entries(1, 40..=40));
}

#[test]
fn spare_is_not_overwritten_before_its_rename_is_durable() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    (1..=100).for_each(|index| append(&files, 1, index..=index).unwrap());
    purge(&files, 1, 100).unwrap();
    files.close().unwrap();
    // The link stands for the old name, which a power loss would bring back.
    let old_name = dir.path().join("old-name");
    std::fs::hard_link(&files_with_extension(dir.path(), "spare")[0], &old_name).unwrap();
    let before = std::fs::read(&old_name).unwrap();
    let files = open(dir.path()).unwrap();
    files.set_faults(Faults {
        sync_dir: Some(EIO),
        ..Faults::default()
    });
    append(&files, 1, 101..=200).unwrap_err();
    assert!(files_with_extension(dir.path(), "spare").is_empty());
    assert!(std::fs::read(&old_name).unwrap() == before);
}

#[test]
fn writer_panic_stops_log_and_is_not_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 1, 1..=1).unwrap();
    files.set_faults(Faults {
        panic_in_sync: true,
        ..Faults::default()
    });
    let written = begin(|done| files.log().append(1, entries(1, 2..=2), done));
    let error = files.close().unwrap_err();
    assert!(matches!(error.root(), StorageError::Io { .. }), "{error}");
    assert_eq!(wait(&written).unwrap_err().root(), error.root());
    assert_eq!(all(&open(dir.path()).unwrap(), 1)[..1], entries(1, 1..=1));
}

#[test]
fn missing_entry_is_recorded_as_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    (1..=200).for_each(|index| append(&files, 1, index..=index).unwrap());
    drop(files);
    std::fs::remove_file(&files_with_extension(dir.path(), "segment")[0]).unwrap();
    let files = open(dir.path()).unwrap();
    let found_at_startup = files.corruption();
    let error = files.log().read(1, 1, 2, usize::MAX).unwrap_err();
    assert!(error.to_string().contains("is missing"), "{error}");
    assert_eq!(found_at_startup, Some(error));
}

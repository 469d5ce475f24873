//! Tests of corrupt and unreadable data.

use super::*;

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

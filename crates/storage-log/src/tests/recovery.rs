//! Tests of opening a log after a crash, and of its format and lock.

use super::*;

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

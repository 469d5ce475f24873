//! Tests of the sizes and the compaction of segments, and of the tail cache.

use super::*;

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
fn zeros_ahead_of_small_frames_change_no_entry_and_no_size() {
    let dir = tempfile::tempdir().unwrap();
    let files = open(dir.path()).unwrap();
    append(&files, 1, 1..=1).unwrap();
    let segment = &files_with_extension(dir.path(), "segment")[0];
    let last_byte = SMALL.segment_bytes - 1;
    flip(segment, last_byte);
    for index in 2..=30 {
        append(&files, 1, index..=index).unwrap();
    }
    let bytes = std::fs::read(segment).unwrap();
    assert_eq!(bytes[last_byte as usize..], [0]);
    let killed = copied(dir.path());
    assert_eq!(all(&open(killed.path()).unwrap(), 1), entries(1, 1..=30));
}

#[test]
fn only_first_segment_is_small() {
    let dir = tempfile::tempdir().unwrap();
    let settings = LogSettings {
        segment_bytes: 8 << 20,
        ..SMALL
    };
    let files = LogFiles::open(dir.path(), &settings).unwrap();
    for (indexes, bytes) in [(1..=1, 4 << 20), (2..=4000, 8 << 20)] {
        append(&files, 1, indexes).unwrap();
        let active = files_with_extension(dir.path(), "segment").pop().unwrap();
        assert_eq!(active.metadata().unwrap().len(), bytes);
    }
}

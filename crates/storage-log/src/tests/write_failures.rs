//! Tests of a full disk and of failed writes.

use super::*;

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
fn append_fails_once_the_directory_is_deleted_moved_or_replaced() {
    for mistake in ["deleted", "moved", "replaced"] {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("log");
        let files = open(&dir).unwrap();
        append(&files, 1, 1..=1).unwrap();
        let (copy, moved) = (copied(&dir), parent.path().join("moved"));
        std::fs::rename(&dir, &moved).unwrap();
        if mistake == "deleted" {
            std::fs::remove_dir_all(&moved).unwrap();
        }
        if mistake == "replaced" {
            std::fs::rename(copy.path(), &dir).unwrap();
        }
        let error = append(&files, 1, 2..=2).unwrap_err().to_string();
        assert!(error.contains("deleted or moved"), "{mistake}: {error}");
    }
}

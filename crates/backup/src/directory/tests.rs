#![allow(clippy::unwrap_used)]

use super::file_name::FileName;
use super::*;
use crate::frame::tests::{at, message, queue};
use crate::{BackupHeader, Frame, QueueKind, QueueNumber, Scope};
use std::fs;
use std::io::{Seek as _, Write as _};
use std::path::Path;
use tempfile::TempDir;

const DEFINITIONS: &str = r#"{"users":[{"name":"u"}],"vhosts":[{"name":"/"},{"name":"v"}],"rabbit_version":"4",
"policies":[{"vhost":"/","name":"p"}],"exchanges":[{"vhost":"/","name":"x"},{"vhost":"/","name":"y"}],
"queues":[{"vhost":"/","name":"q"},{"vhost":"/","name":"r"},{"vhost":"v","name":"q"}],
"bindings":[{"vhost":"/","source":"x","destination":"q","destination_type":"queue"},
{"vhost":"/","source":"y","destination":"q","destination_type":"exchange"}]}"#;

fn write(scope: Scope, frames: &[Frame]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let definitions = scope.narrow(DEFINITIONS.into()).unwrap();
    let mut writer = BackupWriter::new(directory.path(), BackupHeader::default(), scope);
    let first = [
        Frame::Definitions(definitions.into()),
        queue(1, "q", QueueKind::Queue),
    ];
    for frame in first.iter().chain(frames) {
        writer.write(frame).unwrap();
    }
    writer.finish().unwrap();
    directory
}

fn keys(queue: u64) -> Frame {
    Frame::Keys(QueueNumber(queue), Vec::new())
}

fn interleaved() -> TempDir {
    let in_section = |(section, position)| [Frame::Section(section), message(&[at(1, position)])];
    let messages = [(10, 3), (9, 1), (10, 4), (9, 2)].map(in_section);
    write(
        Scope::default(),
        &[&[keys(1)], messages.as_flattened()].concat(),
    )
}

fn verify(directory: &TempDir) -> Result<Vec<StoredQueue>, ReadError> {
    Backup::open(directory.path())?.verify(&mut |_| {})
}

#[track_caller]
fn assert_refused(directory: &TempDir, expected: &str) {
    let error = verify(directory).unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn sections_are_read_in_order_and_state_comes_last() {
    let (directory, mut frames) = (interleaved(), Vec::new());
    assert_eq!(verify(&directory).unwrap()[0].messages, 4);
    let mut collect = |frame| {
        frames.push(frame);
        Ok(())
    };
    let backup = Backup::open(directory.path()).unwrap();
    for section in &verify(&directory).unwrap()[0].sections {
        backup
            .read_section::<ReadError>(*section, &mut collect)
            .unwrap();
    }
    backup.read_state::<ReadError>(&mut collect).unwrap();
    assert_eq!(frames.pop(), Some(keys(1)));
    assert_eq!(
        frames,
        [1, 2, 3, 4].map(|position| message(&[at(1, position)]))
    );
}

#[test]
fn every_changed_byte_names_its_file() {
    let directory = interleaved();
    for file in fs::read_dir(&directory).unwrap() {
        let path = file.unwrap().path();
        let original = fs::read(&path).unwrap();
        let handle = fs::File::options().write(true).open(&path).unwrap();
        let put = |byte, offset| {
            std::os::unix::fs::FileExt::write_all_at(&handle, &[byte], offset).unwrap()
        };
        for (byte, offset) in original.into_iter().zip(0..) {
            put(byte ^ 1, offset);
            assert_refused(&directory, path.to_str().unwrap());
            put(byte, offset);
        }
    }
    verify(&directory).unwrap();
}

#[test]
fn inconsistent_frames_are_refused() {
    for (frame, expected) in [
        (message(&[at(1, 2), at(1, 2)]), "out of order"),
        (message(&[at(2, 1)]), "unknown queue"),
        (keys(2), "unknown queue"),
        (queue(1, "r", QueueKind::Queue), "same number"),
        (queue(2, "q", QueueKind::Queue), "same name"),
        (queue(2, "r", QueueKind::History), "does not define \"r\""),
        (Frame::Definitions("]".into()), "trailing characters"),
    ] {
        assert_refused(&write(Scope::default(), &[frame]), expected);
    }
}

#[test]
fn manifest_that_omits_a_file_is_refused() {
    for (name, expected) in [
        (
            FileName::Messages(9),
            "4 messages, but the files hold 1 and 2",
        ),
        (FileName::Queues, "does not list queues.frames"),
    ] {
        let directory = interleaved();
        let mut manifest = Backup::open(directory.path()).unwrap().manifest().clone();
        manifest.files.remove(&name);
        fs::write(FileName::Manifest.path(directory.path()), manifest.seal()).unwrap();
        assert_refused(&directory, expected);
    }
}

#[test]
fn listed_name_cannot_choose_a_path() {
    for name in [
        "../state.frames",
        "/messages-00001.frames",
        "messages-1.frames",
        "manifest.json",
        "",
    ] {
        assert!(FileName::try_from(name.to_owned()).is_err(), "{name}");
    }
}

#[test]
fn scope_narrows_the_stored_definitions() {
    for (queue, expected) in [
        (
            None,
            "Vhosts/ Policiesp Exchangesx Exchangesy Queuesq Queuesr Bindings Bindings",
        ),
        (Some("q".to_owned()), "Vhosts/ Exchangesx Queuesq Bindings"),
    ] {
        let (vhost, mut rows) = (Some("/".to_owned()), Vec::new());
        let directory = write(Scope { vhost, queue }, &[]);
        let backup = Backup::open(directory.path()).unwrap();
        let read = backup.read_definitions::<ReadError>(&Scope::default(), &mut |list, row| {
            rows.push(format!("{list:?}{}", row.name));
            Ok(())
        });
        read.unwrap();
        assert_eq!(rows.join(" "), expected);
    }
}

#[test]
fn writer_neither_overwrites_nor_discards_another_backup() {
    let directory = interleaved();
    let mut writer = BackupWriter::new(directory.path(), BackupHeader::default(), Scope::default());
    assert!(writer.finish().is_err());
    writer.discard().unwrap();
    verify(&directory).unwrap();
}

/// Returns an archive with two messages, whose backup has started over `restarts` times.
fn archive(restarts: usize) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut archive = ArchiveWriter::new(file.reopen().unwrap());
    for attempt in 0..=restarts {
        let mut writer = BackupWriter::new(file.path(), BackupHeader::default(), Scope::default())
            .with_archive(&mut archive);
        for frame in [
            queue(1, "q", QueueKind::Queue),
            message(&[at(1, 1)]),
            Frame::Definitions(DEFINITIONS.into()),
            message(&[at(1, 2)]),
        ] {
            writer.write(&frame).unwrap();
        }
        match attempt == restarts {
            true => writer.finish().unwrap(),
            false => writer.discard().unwrap(),
        }
    }
    fs::read(file).unwrap()
}

fn verify_archive(bytes: &[u8]) -> Result<Vec<StoredQueue>, ReadError> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).and_then(|()| file.rewind()).unwrap();
    Backup::open_archive(file, Path::new("archive"))?.verify(&mut |_| {})
}

#[test]
fn archive_holds_only_its_last_attempt() {
    for restarts in 0..3 {
        assert_eq!(verify_archive(&archive(restarts)).unwrap()[0].messages, 2);
    }
}

#[test]
fn truncated_extended_or_altered_archive_is_refused() {
    let intact = archive(0);
    assert!(verify_archive(&intact.repeat(2)).is_err());
    for offset in 0..intact.len() {
        let mut altered = intact.clone();
        altered[offset] ^= 1;
        assert!(verify_archive(&altered).is_err(), "{offset}");
        assert!(verify_archive(&intact[..offset]).is_err(), "{offset}");
    }
}

#[test]
fn claim_replaces_only_an_interrupted_backup() {
    let directory = tempfile::tempdir().unwrap();
    let acquire = || DirectoryClaim::acquire(directory.path());
    let [partial, foreign] = ["definitions.json", "notes"].map(|name| directory.path().join(name));
    fs::create_dir(directory.path().join("lost+found")).unwrap();
    let interrupted = acquire().unwrap();
    fs::write(&partial, "").unwrap();
    assert!(matches!(acquire(), Err(WriteError::InUse(_))));
    drop(interrupted);

    fs::write(&foreign, "").unwrap();
    assert!(matches!(acquire(), Err(WriteError::NotEmpty(_))) && partial.exists());
    fs::remove_file(&foreign).unwrap();
    let repeated = acquire().unwrap();
    assert!(!partial.exists());

    fs::write(&partial, "").unwrap();
    repeated.release().unwrap();
    for _ in 0..2 {
        assert!(matches!(acquire(), Err(WriteError::NotEmpty(_))) && partial.exists());
    }
}

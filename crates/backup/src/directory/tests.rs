#![allow(clippy::unwrap_used)]

use super::file_name::FileName;
use super::*;
use crate::frame::tests::{at, message, queue};
use crate::{BackupHeader, Frame, QueueKind, QueueNumber, Scope};
use std::fs;
use tempfile::TempDir;

const DEFINITIONS: &str = r#"{"users":[{"name":"u"}],"vhosts":[{"name":"/"},{"name":"v"}],"rabbit_version":"4",
"policies":[{"vhost":"/","name":"p"}],"exchanges":[{"vhost":"/","name":"x"},{"vhost":"/","name":"y"}],
"queues":[{"vhost":"/","name":"q"},{"vhost":"/","name":"r"},{"vhost":"v","name":"q"}],
"bindings":[{"vhost":"/","source":"x","destination":"q","destination_type":"queue"},
{"vhost":"/","source":"y","destination":"q","destination_type":"exchange"}]}"#;

fn write(scope: Scope, frames: &[Frame]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = BackupWriter::new(directory.path(), BackupHeader::default(), scope);
    let first = [
        Frame::Definitions(DEFINITIONS.into()),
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
    Backup::open(directory.path())
        .unwrap()
        .read_contents::<ReadError>(&mut collect)
        .unwrap();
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

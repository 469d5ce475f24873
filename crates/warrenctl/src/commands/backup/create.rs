//! `warrenctl backup create`: writes the frames of one response to a directory.
//!
//! A backup cannot be resumed, because a node's failure releases the state that it was read from.
//! A failed attempt removes its files, and the next one starts over.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::Read;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use warren_backup::{Backup, BackupWriter, Frame, FrameDecoder, FrameError, WriteError};

use super::progress::Progress;
use super::{Selection, TIMEOUT, verify};
use crate::client::{Method, Request};
use crate::commands::Context;
use crate::failure::Failure;

const RESTARTS_MAX: u32 = 2;
/// Lets the cluster replace the leaders on a failed node.
const RESTART_DELAY: Duration = Duration::from_secs(3);
const READ_BYTES: usize = 128 << 10;

/// Why an attempt has failed.
enum AttemptError {
    Retryable(String),
    Final(Failure),
}

impl<T: Into<Failure>> From<T> for AttemptError {
    fn from(failure: T) -> Self {
        let failure = failure.into();
        if let Failure::Unavailable(reason) = failure {
            return Self::Retryable(reason);
        }
        Self::Final(failure)
    }
}

pub(super) fn run(context: &Context, selection: &Selection) -> Result<(), Failure> {
    // A wrong address or password is reported at once, and creates no directory.
    context.client.get("/api/whoami", &[])?;
    prepare_directory(&selection.dir)?;
    let mut restarts = 0;
    let backup = loop {
        match attempt(context, selection) {
            Ok(backup) => break backup,
            Err(AttemptError::Retryable(reason)) if restarts < RESTARTS_MAX => {
                restarts += 1;
                context.print_status(&format!(
                    "starting over ({restarts} of {RESTARTS_MAX}): {reason}"
                ));
                std::thread::sleep(RESTART_DELAY);
            }
            Err(AttemptError::Retryable(reason)) => return Err(not_created(&reason)),
            Err(AttemptError::Final(failure)) => return Err(failure),
        }
    };
    verify::describe("created", &selection.dir, backup.manifest(), context.format)
}

fn not_created(reason: &str) -> Failure {
    Failure::Unavailable(format!("no backup was created: {reason}"))
}

/// Provides an empty directory that only its owner can read.
fn prepare_directory(directory: &Path) -> Result<(), Failure> {
    const PRIVATE: u32 = 0o700;
    let failed = |error| Failure::from(WriteError::Io(directory.to_owned(), error));
    DirBuilder::new()
        .recursive(true)
        .mode(PRIVATE)
        .create(directory)
        .map_err(failed)?;
    if directory.read_dir().map_err(failed)?.next().is_some() {
        return Err(Failure::Data(format!(
            "{} is not empty; a backup needs a new or empty directory",
            directory.display()
        )));
    }
    fs::set_permissions(directory, Permissions::from_mode(PRIVATE)).map_err(failed)?;
    // The directory's own name must survive a power loss too, but its parent may be unreadable.
    File::open(directory.join("..")).map_or(Ok(()), |parent| parent.sync_all().map_err(failed))
}

fn attempt(context: &Context, selection: &Selection) -> Result<Backup, AttemptError> {
    let mut query = Vec::from_iter(selection.vhost.as_deref().map(|vhost| ("vhost", vhost)));
    query.extend(selection.queue.as_deref().map(|queue| ("queue", queue)));
    let request = Request {
        query: &query,
        timeout: Some(TIMEOUT),
        ..Request::new(Method::Post, "/api/backup")
    };
    let download = || context.client.reselecting().download(&request);
    let mut frames = Download {
        body: context.with_progress("starting the backup", download)?,
        decoder: FrameDecoder::default(),
        piece: vec![0; READ_BYTES],
    };
    let Frame::Begin(header) = frames.next_frame()? else {
        return Err(WriteError::Invalid("it has no header".to_owned()).into());
    };
    let progress = Progress::new("copying", header.expected_messages, context.quiet);
    let mut writer = BackupWriter::new(&selection.dir, header, selection.scope());
    let written = frames.copy_to(&mut writer, progress);
    let verified =
        written.and_then(|()| Ok(verify::open_verified(&selection.dir, context.quiet)?.0));
    if verified.is_err() {
        writer.discard()?;
    }
    verified
}

/// The frames of a response.
struct Download {
    body: Box<dyn Read>,
    decoder: FrameDecoder,
    piece: Vec<u8>,
}

impl Download {
    fn copy_to(
        mut self,
        writer: &mut BackupWriter,
        mut progress: Progress,
    ) -> Result<(), AttemptError> {
        loop {
            progress.update(writer.messages());
            let frame = self.next_frame()?;
            if let Frame::End { messages } = frame {
                if messages != writer.messages() {
                    let cause = format!(
                        "it has {} messages instead of {messages}",
                        writer.messages()
                    );
                    return Err(WriteError::Invalid(cause).into());
                }
                return Ok(writer.finish()?);
            }
            writer.write(&frame)?;
        }
    }

    fn next_frame(&mut self) -> Result<Frame, AttemptError> {
        loop {
            match self.decoder.next_frame() {
                Ok(None) => self.read()?,
                Ok(Some(Frame::Failed {
                    is_retryable,
                    reason,
                })) => {
                    return Err(match is_retryable {
                        true => AttemptError::Retryable(reason),
                        false => AttemptError::Final(not_created(&reason)),
                    });
                }
                Ok(Some(frame)) => return Ok(frame),
                Err(error) => return Err(invalid_response(error).into()),
            }
        }
    }

    fn read(&mut self) -> Result<(), AttemptError> {
        let broken =
            |cause| AttemptError::Retryable(format!("the transfer from the node failed: {cause}"));
        match self.body.read(&mut self.piece) {
            Ok(0) => return Err(broken("the response ended early".to_owned())),
            Ok(length) => self.decoder.push(&self.piece[..length]),
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(broken(error.to_string())),
        }
        Ok(())
    }
}

fn invalid_response(error: FrameError) -> Failure {
    Failure::Protocol(format!(
        "the node's response is not a valid backup: {error}; use the warrenctl of the cluster's release"
    ))
}

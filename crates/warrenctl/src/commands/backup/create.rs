//! `warrenctl backup create`: writes the frames of one response to a directory or an archive.
//!
//! A backup cannot be resumed, because a node's failure releases the state that it was read from.
//! A failed attempt removes its files, and the next one starts over.

use std::io::{self, IsTerminal as _, Read};
use std::os::fd::AsFd as _;
use std::time::Duration;

use warren_backup::{
    ArchiveWriter, BackupWriter, DirectoryClaim, Frame, FrameDecoder, FrameError, Manifest,
    WriteError,
};

use super::progress::Progress;
use super::{STANDARD_STREAM, Selection, TIMEOUT, verify};
use crate::client::{Method, Request};
use crate::commands::Context;
use crate::failure::Failure;
use crate::output::count;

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
    if selection.dir.as_os_str() == STANDARD_STREAM {
        let manifest = create(context, selection, Some(&mut standard_output()?))?;
        context.print_status(verify::summary("created an archive", &manifest).trim_end());
        return require_complete(&manifest);
    }
    let claim = DirectoryClaim::acquire(&selection.dir)?;
    let created = create(context, selection, None);
    let released = claim.release();
    let manifest = created?;
    released?;
    verify::describe("created", &selection.dir, &manifest, context.format)?;
    require_complete(&manifest)
}

/// An incomplete backup is kept, but a scheduled job must notice it.
fn require_complete(manifest: &Manifest) -> Result<(), Failure> {
    match manifest.missing_queues.len() {
        0 => Ok(()),
        queues => Err(Failure::Unavailable(format!(
            "the backup was saved, but it lacks messages of {}; run `warrenctl doctor` to find stopped nodes or damaged data, and create another",
            count(queues, "queue")
        ))),
    }
}

fn standard_output() -> Result<ArchiveWriter, Failure> {
    if io::stdout().is_terminal() {
        return Err(Failure::Usage(
            "an archive is binary; redirect standard output to a file or a pipe".to_owned(),
        ));
    }
    let output = io::stdout()
        .as_fd()
        .try_clone_to_owned()
        .map_err(|error| Failure::Output(error.to_string()))?;
    Ok(ArchiveWriter::new(output.into()))
}

fn create(
    context: &Context,
    selection: &Selection,
    mut archive: Option<&mut ArchiveWriter>,
) -> Result<Manifest, Failure> {
    let mut restarts = 0;
    loop {
        match attempt(context, selection, archive.as_deref_mut()) {
            Ok(manifest) => return Ok(manifest),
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
    }
}

fn not_created(reason: &str) -> Failure {
    Failure::Unavailable(format!("no backup was created: {reason}"))
}

fn attempt(
    context: &Context,
    selection: &Selection,
    archive: Option<&mut ArchiveWriter>,
) -> Result<Manifest, AttemptError> {
    let mut query = Vec::from_iter(selection.vhost.as_deref().map(|vhost| ("vhost", vhost)));
    query.extend(selection.queue.as_deref().map(|queue| ("queue", queue)));
    // A node of release 1.1.0 omits them otherwise.
    query.push(("ttls", "true"));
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
    let is_readable = archive.is_none();
    if let Some(archive) = archive {
        writer = writer.with_archive(archive);
    }
    let verified = frames.copy_to(&mut writer, progress).and_then(|()| {
        match is_readable {
            true => drop(verify::open_verified(&selection.dir, context.quiet)?),
            false => verify::warn_of_losses(writer.manifest(), &[]),
        }
        Ok(writer.manifest().clone())
    });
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
        writer: &mut BackupWriter<'_>,
        mut progress: Progress,
    ) -> Result<(), AttemptError> {
        loop {
            progress.update(writer.manifest().messages);
            let frame = self.next_frame()?;
            if let Frame::End { messages } = frame {
                if messages != writer.manifest().messages {
                    let cause = format!(
                        "it has {} messages instead of {messages}",
                        writer.manifest().messages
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
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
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

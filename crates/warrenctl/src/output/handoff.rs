//! Finds out whether written output has reached its destination, for a command that then deletes
//! the original. A successful write proves little: a pipe discards its buffer when its reader exits,
//! and a file system may report an error only when the file is synced.

use std::io;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::FileType;
use rustix::io::{Errno, ioctl_fionread, retry_on_intr};
use warren_model::Backoff;

use crate::failure::Failure;

/// The bounds of the interval at which a pipe is checked. No event reports that it has become empty.
const CHECK_INTERVAL: Backoff = Backoff {
    min: Duration::from_micros(20),
    max: Duration::from_millis(20),
};

/// If standard output is a pipe, waits until everything in it has been read. Returns false if the
/// reader has gone without doing so.
pub fn await_reader() -> Result<bool, Failure> {
    if super::stdout_closed() || stdout_type()? != FileType::Fifo {
        return Ok(!super::stdout_closed());
    }
    let mut interval = CHECK_INTERVAL.min;
    loop {
        // This comes first, because a reader may take the output and exit between the two checks.
        let is_gone = is_reader_gone();
        let is_read = ioctl_fionread(io::stdout()).map_err(failure)? == 0;
        if is_read || is_gone {
            return Ok(is_read);
        }
        std::thread::sleep(interval);
        interval = CHECK_INTERVAL.after(interval);
    }
}

/// Returns whether nothing can read standard output any more.
pub fn is_reader_gone() -> bool {
    let stdout = io::stdout();
    let mut watched = [PollFd::new(&stdout, PollFlags::empty())];
    let polled = retry_on_intr(|| poll(&mut watched, Some(&Timespec::default())));
    let has_hung_up = watched[0]
        .revents()
        .intersects(PollFlags::ERR | PollFlags::HUP);
    super::stdout_closed() || (polled.is_ok() && has_hung_up)
}

/// Returns whether standard output is known to be a file.
pub fn is_file() -> bool {
    stdout_type().is_ok_and(|kind| kind == FileType::RegularFile)
}

/// If standard output is a file, writes it to disk.
pub fn sync() -> Result<(), Failure> {
    if stdout_type()? == FileType::RegularFile {
        rustix::fs::fsync(io::stdout()).map_err(failure)?;
    }
    Ok(())
}

fn stdout_type() -> Result<FileType, Failure> {
    let status = rustix::fs::fstat(io::stdout()).map_err(failure)?;
    Ok(FileType::from_raw_mode(status.st_mode))
}

fn failure(error: Errno) -> Failure {
    Failure::Output(error.to_string())
}

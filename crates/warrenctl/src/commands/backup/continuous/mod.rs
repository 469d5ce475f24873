//! Continuous backup: `follow` stores instants in a repository, `status` describes them, and
//! `extract` turns one into an ordinary backup.
//!
//! `warren-backup` implements the protocol and the repository. This module adds the clock, the
//! requests, and the stores that hold the files.

mod chain;
mod destination;
mod directory;
mod encryption;
pub mod extract;
pub mod follow;
mod log;
mod maintenance;
mod s3;
pub mod status;
mod time;
mod timeout;

use warren_backup::repository::RepositoryError;

use crate::failure::Failure;

impl From<RepositoryError> for Failure {
    fn from(error: RepositoryError) -> Self {
        let text = error.to_string();
        match error {
            RepositoryError::Unavailable(_) => Self::Unavailable(text),
            RepositoryError::Refused(_) => Self::NoPermission(text),
            RepositoryError::Misconfigured(_) => Self::Config(text),
            RepositoryError::Missing(_)
            | RepositoryError::Damaged(..)
            | RepositoryError::Incompatible(..) => Self::Data(text),
        }
    }
}

//! The crate's error type.

use std::path::{Path, PathBuf};

/// Why RabbitMQ's configuration cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or directory cannot be read.
    #[error("failed to read {path}: {source}")]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The input is malformed, or exceeds a limit.
    #[error("{location}: {problem}")]
    Invalid {
        /// The file and line number, or the variable.
        location: String,
        /// The cause.
        problem: String,
    },
}

impl Error {
    pub(crate) fn read(path: &Path, source: std::io::Error) -> Self {
        let path = path.to_owned();
        Self::Read { path, source }
    }

    pub(crate) fn invalid(location: &str, problem: impl Into<String>) -> Self {
        let (location, problem) = (location.to_owned(), problem.into());
        Self::Invalid { location, problem }
    }
}

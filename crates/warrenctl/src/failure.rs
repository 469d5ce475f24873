//! The error type of all commands and its mapping to `sysexits.h` exit codes.
//!
//! Scripts depend on the exit codes, so they must not change.

/// Exit code for an invalid command line.
pub const EX_USAGE: u8 = 64;

/// A command failure. The message states what failed, the cause and the remedy.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Failure {
    /// The request is invalid, for example because of an unknown queue or a bad argument.
    #[error("{0}")]
    Data(String),
    /// The node is unreachable or temporarily unable to serve the request.
    #[error("{0}")]
    Unavailable(String),
    /// The node had an internal error, or the cluster violated an invariant.
    #[error("{0}")]
    Software(String),
    /// The server at the address does not speak Warren's HTTP API.
    #[error("{0}")]
    Protocol(String),
    /// The user name or password is wrong.
    #[error("{refused}; {hint}")]
    Login {
        /// The error message, which names the node and the user.
        refused: String,
        /// The remedy.
        hint: &'static str,
    },
    /// The user lacks a required permission.
    #[error("{0}")]
    NoPermission(String),
    /// The node address, CA file or profile is invalid.
    #[error("{0}")]
    Config(String),
    /// The command line is invalid, or the operator declined the confirmation prompt.
    #[error("{0}")]
    Usage(String),
    /// A local input, such as a file or standard input, is unreadable or unusable.
    #[error("{0}")]
    Input(String),
    /// A health check failed.
    #[error("{0}")]
    Unhealthy(String),
    /// A virtual host differs from its definitions file.
    #[error("{0}")]
    Drift(String),
    /// Writing to standard output or to a file failed.
    #[error("failed to write output: {0}")]
    Output(String),
}

impl Failure {
    /// Returns the process exit code for this failure.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Drift(_) => 1,
            Self::Usage(_) => EX_USAGE,
            Self::Data(_) => 65,
            Self::Input(_) => 66,
            Self::Unavailable(_) | Self::Unhealthy(_) => 69,
            Self::Software(_) => 70,
            Self::Output(_) => 74,
            Self::Protocol(_) => 76,
            Self::Login { .. } | Self::NoPermission(_) => 77,
            Self::Config(_) => 78,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_match_sysexits() {
        let text = String::new;
        let codes = [
            Failure::Usage(text()),
            Failure::Data(text()),
            Failure::Input(text()),
            Failure::Unavailable(text()),
            Failure::Unhealthy(text()),
            Failure::Software(text()),
            Failure::Output(text()),
            Failure::Protocol(text()),
            Failure::Login {
                refused: text(),
                hint: "",
            },
            Failure::NoPermission(text()),
            Failure::Config(text()),
        ]
        .map(|failure| failure.exit_code());
        assert_eq!(codes, [64, 65, 66, 69, 69, 70, 74, 76, 77, 77, 78]);
    }
}

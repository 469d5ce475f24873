//! Client errors: I/O failures, timeouts, closes by the broker and protocol violations.

use std::time::Duration;
use std::{fmt, io};

use warren_protocol::{DecodeError, FrameError, Method};

/// Why an operation of a [`Connection`](crate::Connection) failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The socket failed or reached the end of the stream.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The named event did not occur within the timeout.
    #[error("timed out after {1:?} waiting for {0}")]
    TimedOut(&'static str, Duration),
    /// The broker closed the channel or the connection, or violated the protocol.
    #[error(transparent)]
    Ended(#[from] Termination),
    /// This event arrived instead of the named reply.
    #[error("the broker sent {0:?} instead of {1}")]
    Unexpected(Box<crate::Event>, &'static str),
}

/// Input from the broker that ends the channel or the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Termination {
    /// The broker sent channel.close or connection.close.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// The broker violated the protocol.
    #[error("{0}")]
    ProtocolViolation(String),
}

impl From<DecodeError> for Termination {
    fn from(error: DecodeError) -> Self {
        Self::ProtocolViolation(error.to_string())
    }
}

impl From<FrameError> for Termination {
    fn from(error: FrameError) -> Self {
        Self::ProtocolViolation(error.to_string())
    }
}

/// A channel.close or connection.close from the broker. The caller is responsible for sending
/// close-ok.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the broker closed the {scope}: {code} {text}")]
pub struct Closed {
    /// The scope that is closed.
    pub scope: CloseScope,
    /// The reply code.
    pub code: u16,
    /// The reply text.
    pub text: String,
}

impl Closed {
    /// Returns an error if `method` is a close. Allocates only in that case.
    #[inline]
    pub fn check(method: &Method<'_>) -> Result<(), Self> {
        let (scope, code, text) = if let Method::ConnectionClose(close) = method {
            (CloseScope::Connection, close.reply_code, close.reply_text)
        } else if let Method::ChannelClose(close) = method {
            (CloseScope::Channel, close.reply_code, close.reply_text)
        } else {
            return Ok(());
        };
        let text = text.to_string_lossy().into_owned();
        Err(Self { scope, code, text })
    }
}

/// Whether a close applies to the connection or to the channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseScope {
    /// The connection.
    Connection,
    /// The channel; the connection stays open.
    Channel,
}

impl fmt::Display for CloseScope {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Connection => "connection",
            Self::Channel => "channel",
        })
    }
}

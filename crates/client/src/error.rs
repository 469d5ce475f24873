//! Why a client cannot go on.

use std::time::Duration;
use std::{fmt, io};

use warren_protocol::{DecodeError, FrameError, Method};

/// Why an operation of a [`Connection`](crate::Connection) failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The socket failed, or is at its end.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The awaited answer did not come within this time.
    #[error("no {0} within {1:?}")]
    TimedOut(&'static str, Duration),
    /// The broker closed, or broke the protocol.
    #[error(transparent)]
    Ended(#[from] Termination),
    /// The first came where the second was waited for.
    #[error("the broker sent {0:?} instead of {1}")]
    Unexpected(Box<crate::Event>, &'static str),
}

/// The broker's input ends the channel, or the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Termination {
    /// It closed, as the protocol provides.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// It sent what the protocol does not allow.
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

/// The broker's close. To answer it is left to whoever gets it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the broker closed the {scope}: {code} {text}")]
pub struct Closed {
    /// The scope that is closed.
    pub scope: CloseScope,
    /// The reply code.
    pub code: u16,
    /// The broker's words.
    pub text: String,
}

impl Closed {
    /// Fails if the method is a close; allocates only then.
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

/// The reach of a close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseScope {
    /// The connection.
    Connection,
    /// The channel; the connection goes on.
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

//! Client errors: I/O failures, timeouts, failed handshakes, closes by the broker and protocol
//! violations.

use std::time::Duration;
use std::{fmt, io};

use warren_amqp091::{DecodeError, FrameError, Method};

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
    /// The handshake failed.
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// This event arrived instead of the named reply.
    #[error("the broker sent {0:?} instead of {1}")]
    Unexpected(Box<crate::Event>, &'static str),
}

/// Why a [`Handshake`](crate::Handshake) cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The broker sent another method than the named one.
    #[error("expected {0}")]
    Expected(&'static str),
    /// The broker offers none of the named mechanisms.
    #[error("the broker does not offer the {} mechanism", .0.join(" or "))]
    NoMechanism(Vec<&'static str>),
}

/// Input from the broker that ends the channel or the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Termination {
    /// The broker sent channel.close or connection.close.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// The broker violated the protocol.
    #[error(transparent)]
    ProtocolViolation(#[from] Violation),
}

/// Input from the broker that is not valid AMQP 0-9-1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The bytes are no frame, or the frame is too large.
    #[error("the broker does not speak AMQP 0-9-1, or requires TLS: {0}")]
    Frame(FrameError),
    /// A method cannot be decoded.
    #[error("invalid method: {0}")]
    Method(DecodeError),
    /// A content header cannot be decoded.
    #[error("invalid content header: {0}")]
    Header(DecodeError),
    /// The named method came between the frames of a message.
    #[error("unexpected {0} before the end of the content")]
    InterleavedMethod(&'static str),
    /// A message came between the frames of another.
    #[error("a message began before the previous one was complete")]
    InterleavedMessage,
    /// A content header does not follow a method with content.
    #[error("unexpected content header")]
    UnexpectedHeader,
    /// A body frame has no content header, or exceeds the size that the header announced.
    #[error("unexpected body frame")]
    UnexpectedBody,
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
    /// Returns an error if `method`, which came on `channel`, is a close. Allocates only in that
    /// case.
    #[inline]
    pub fn check(channel: u16, method: &Method<'_>) -> Result<(), Self> {
        let (scope, code, text) = if let Method::ConnectionClose(close) = method {
            (CloseScope::Connection, close.reply_code, close.reply_text)
        } else if let Method::ChannelClose(close) = method {
            (
                CloseScope::Channel(channel),
                close.reply_code,
                close.reply_text,
            )
        } else {
            return Ok(());
        };
        let text = text.to_string_lossy().into_owned();
        Err(Self { scope, code, text })
    }

    /// Returns the method's name in the specification.
    pub const fn name(&self) -> &'static str {
        match self.scope {
            CloseScope::Connection => "connection.close",
            CloseScope::Channel(_) => "channel.close",
        }
    }
}

/// Whether a close applies to the connection or to a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseScope {
    /// The connection.
    Connection,
    /// The channel with this number; the connection stays open.
    Channel(u16),
}

impl fmt::Display for CloseScope {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Connection => "connection",
            Self::Channel(_) => "channel",
        })
    }
}

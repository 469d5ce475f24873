//! Errors that peers report to each other, and errors of the frame decoder.

use super::composite::composite;
use super::condition;
use crate::value::{DecodeError, Elements};
use std::fmt;

composite! {
    /// An error that ends a link, session or connection, or that rejects a message.
    pub struct AmqpError<'a>(0x1d, "error") {
        /// The kind of error, normally one of [`condition`].
        Expected condition: &'a str as symbol,
        /// An explanation for people.
        Optional description: Option<&'a str>,
        /// A map of details, with symbol keys.
        Optional info: Elements<'a>,
    }
}

impl<'a> AmqpError<'a> {
    /// Creates an error without `info`.
    #[must_use]
    pub fn new(condition: &'a str, description: &'a str) -> Self {
        Self {
            condition,
            description: Some(description),
            info: Elements::default(),
        }
    }
}

impl fmt::Display for AmqpError<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.condition)?;
        self.description
            .map_or(Ok(()), |text| write!(f, ": {text}"))
    }
}

/// The reason why bytes are not a valid frame. The connection cannot continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The frame exceeds the maximum frame size.
    #[error("frame size {size} exceeds the maximum of {max} bytes")]
    TooLarge {
        /// The size that the header states.
        size: u32,
        /// The limit.
        max: u32,
    },
    /// The size or the data offset is impossible.
    #[error("invalid frame size or data offset")]
    InvalidHeader,
    /// The frame is neither an AMQP frame nor a SASL frame.
    #[error("unknown frame type {0}")]
    UnknownType(u8),
    /// The body is not a performative of the frame's type.
    #[error("unknown performative")]
    UnknownPerformative,
    /// The performative is malformed.
    #[error("malformed performative: {0}")]
    Decode(#[from] DecodeError),
}

impl FrameError {
    /// Returns the condition with which the connection is closed.
    #[must_use]
    pub const fn condition(&self) -> &'static str {
        match self {
            Self::TooLarge { .. } | Self::InvalidHeader | Self::UnknownType(_) => {
                condition::FRAMING_ERROR
            }
            Self::UnknownPerformative | Self::Decode(_) => condition::DECODE_ERROR,
        }
    }
}

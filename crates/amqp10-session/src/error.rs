//! The errors that end a link, a session or the connection.

use warren_amqp10::{AmqpError, OwnedMap, condition};
use warren_amqp091 as amqp091;
use warren_model::Refusal;
use warren_session_host::NoLease;

/// Maximum length in bytes of a description, which may quote the client's input.
const DESCRIPTION_BYTES_MAX: usize = 1024;
/// The most that a frame needs besides the description and the `info` of its error.
const FRAME_OVERHEAD: usize = 128;

/// An error for the client.
#[derive(Debug, thiserror::Error)]
#[error("{condition} - {description}")]
pub(crate) struct Failure {
    condition: &'static str,
    description: String,
    info: OwnedMap,
}

impl Failure {
    #[cold]
    pub(crate) fn new(condition: &'static str, description: impl Into<String>) -> Box<Self> {
        Box::new(Self {
            condition,
            description: truncated(&description.into(), DESCRIPTION_BYTES_MAX).to_owned(),
            info: OwnedMap::default(),
        })
    }

    pub(crate) fn of_refusal(refusal: Refusal) -> Box<Self> {
        let condition = match refusal.code {
            amqp091::ACCESS_REFUSED => condition::UNAUTHORIZED_ACCESS,
            amqp091::NOT_FOUND if refusal == Refusal::queue_down() => condition::ILLEGAL_STATE,
            amqp091::NOT_FOUND => condition::NOT_FOUND,
            amqp091::RESOURCE_LOCKED => condition::RESOURCE_LOCKED,
            amqp091::PRECONDITION_FAILED if refusal.is_queue_limit() => {
                condition::RESOURCE_LIMIT_EXCEEDED
            }
            amqp091::PRECONDITION_FAILED => condition::PRECONDITION_FAILED,
            amqp091::CONTENT_TOO_LARGE => condition::MESSAGE_SIZE_EXCEEDED,
            amqp091::SYNTAX_ERROR => condition::DECODE_ERROR,
            amqp091::RESOURCE_ERROR => condition::RESOURCE_LIMIT_EXCEEDED,
            amqp091::NOT_ALLOWED => condition::NOT_ALLOWED,
            amqp091::NOT_IMPLEMENTED => condition::NOT_IMPLEMENTED,
            _ => condition::INTERNAL_ERROR,
        };
        Self::new(condition, refusal.text)
    }

    pub(crate) fn with_info(mut self: Box<Self>, info: OwnedMap) -> Box<Self> {
        self.info = info;
        self
    }

    /// Returns the error with a description that fits a frame of `frame_max` bytes.
    pub(crate) fn to_wire(&self, frame_max: u32) -> AmqpError<'_> {
        let info = self.info.elements();
        let room = (frame_max as usize).saturating_sub(FRAME_OVERHEAD + info.encoded_len());
        AmqpError {
            condition: self.condition,
            description: Some(truncated(&self.description, room)),
            info,
        }
    }

    /// Returns the nearest AMQP 0-9-1 reply code, by which the host classifies errors.
    pub(crate) fn code(&self) -> u16 {
        match self.condition {
            condition::UNAUTHORIZED_ACCESS => amqp091::ACCESS_REFUSED,
            condition::NOT_FOUND | condition::RESOURCE_DELETED => amqp091::NOT_FOUND,
            condition::RESOURCE_LOCKED => amqp091::RESOURCE_LOCKED,
            condition::FRAMING_ERROR => amqp091::FRAME_ERROR,
            condition::DECODE_ERROR => amqp091::SYNTAX_ERROR,
            condition::RESOURCE_LIMIT_EXCEEDED => amqp091::RESOURCE_ERROR,
            condition::NOT_ALLOWED => amqp091::NOT_ALLOWED,
            condition::NOT_IMPLEMENTED => amqp091::NOT_IMPLEMENTED,
            condition::INTERNAL_ERROR => amqp091::INTERNAL_ERROR,
            condition::CONNECTION_FORCED => amqp091::CONNECTION_FORCED,
            _ => amqp091::PRECONDITION_FAILED,
        }
    }
}

/// A failure with the endpoint that it ends. Each level handles its own variant, and passes the
/// others upwards.
#[derive(Debug)]
pub(crate) enum ProtocolError {
    Link(Box<Failure>),
    Session(Box<Failure>),
    Connection(Box<Failure>),
}

pub(crate) type Result<T = ()> = std::result::Result<T, ProtocolError>;

impl ProtocolError {
    pub(crate) fn link(condition: &'static str, description: impl Into<String>) -> Self {
        Self::Link(Failure::new(condition, description))
    }

    pub(crate) fn session(condition: &'static str, description: impl Into<String>) -> Self {
        Self::Session(Failure::new(condition, description))
    }

    pub(crate) fn connection(condition: &'static str, description: impl Into<String>) -> Self {
        Self::Connection(Failure::new(condition, description))
    }
}

impl From<Refusal> for ProtocolError {
    fn from(refusal: Refusal) -> Self {
        Self::Link(Failure::of_refusal(refusal))
    }
}

impl From<NoLease> for ProtocolError {
    fn from(error: NoLease) -> Self {
        Self::connection(condition::CONNECTION_FORCED, error.to_string())
    }
}

/// Returns the longest prefix of `text` that has at most `bytes` bytes.
pub(crate) fn truncated(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_that_share_a_code_have_their_own_conditions() {
        for (refusal, expected) in [
            (Refusal::queue_deleted(), "amqp:not-found"),
            (Refusal::queue_down(), "amqp:illegal-state"),
            (Refusal::precondition_failed(""), "amqp:precondition-failed"),
            (
                Refusal::queue_limit("/", "q", 1),
                "amqp:resource-limit-exceeded",
            ),
        ] {
            assert_eq!(Failure::of_refusal(refusal).condition, expected);
        }
    }
}

//! The failures that end a connection, with RabbitMQ's `message` headers.

use std::borrow::Cow;
use warren_amqp091::{CONNECTION_FORCED, SYNTAX_ERROR, reply_name};
use warren_model::Refusal;
use warren_session_host::NoLease;

/// The most bytes of the client's own text that an error repeats.
const QUOTED_BYTES_MAX: usize = 255;

pub(crate) type Result<T = ()> = std::result::Result<T, Failure>;

/// The contents of an `ERROR` frame.
#[derive(Debug, thiserror::Error)]
#[error("{message}: {}", .detail.trim_end())]
pub(crate) struct Failure {
    pub(crate) message: Cow<'static, str>,
    pub(crate) detail: String,
    /// AMQP's reply code, for the log.
    pub(crate) code: u16,
    /// The id of the subscription that the server has ended.
    pub(crate) subscription: Option<Box<[u8]>>,
}

impl Failure {
    /// Describes a violation of the protocol.
    #[cold]
    pub(crate) fn new(message: &'static str, detail: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            detail: detail.into(),
            code: SYNTAX_ERROR,
            subscription: None,
        }
    }

    /// Describes a header with an invalid value. `must` describes the valid ones.
    pub(crate) fn invalid_header(name: &str, must: &str) -> Self {
        Self::new("Invalid header", format!("'{name}' must be {must}.\n"))
    }

    /// Describes a close on behalf of an operator or the node.
    pub(crate) fn forced(reason: impl Into<String>) -> Self {
        Refusal::new(CONNECTION_FORCED, reason).into()
    }
}

impl From<Refusal> for Failure {
    #[cold]
    fn from(refusal: Refusal) -> Self {
        let name = reply_name(refusal.code);
        Self {
            message: name.to_ascii_lowercase().into(),
            detail: format!("{name} - {}\n", refusal.text),
            code: refusal.code,
            subscription: None,
        }
    }
}

impl From<NoLease> for Failure {
    fn from(error: NoLease) -> Self {
        Self::forced(error.to_string())
    }
}

/// Shortens the client's text, so that it cannot flood the log.
pub(crate) fn quoted(text: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES_MAX)])
}

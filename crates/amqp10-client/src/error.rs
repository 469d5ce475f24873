//! The errors that end a client.

use crate::LinkId;
use warren_amqp10::{AmqpError, FrameError, SaslCode};

/// Why a [`Client`](crate::Client) is unusable.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The broker refused the login.
    #[error("the login failed with the SASL outcome {0:?}")]
    Login(SaslCode),
    /// The broker ended the connection, the session or a link, or refused a link.
    #[error("the broker sent {performative}: {condition} {description}")]
    Ended {
        /// `close`, `end` or `detach`.
        performative: &'static str,
        /// The detached link, unless the broker had refused it.
        link: Option<LinkId>,
        /// The error's condition, or empty.
        condition: String,
        /// The error's description, or empty.
        description: String,
    },
    /// The broker violated the protocol.
    #[error(transparent)]
    Violation(#[from] Violation),
}

impl Error {
    pub(crate) fn ended(
        performative: &'static str,
        link: Option<LinkId>,
        error: Option<AmqpError<'_>>,
    ) -> Self {
        let error = error.unwrap_or_default();
        Self::Ended {
            performative,
            link,
            condition: error.condition.to_owned(),
            description: error.description.unwrap_or_default().to_owned(),
        }
    }
}

/// Input from the broker that is not valid AMQP 1.0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Violation {
    /// The protocol header differs from the client's.
    #[error("the broker does not speak AMQP 1.0, or requires TLS")]
    Header,
    /// The bytes are not a frame, or the frame is too large.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The named frame does not fit the state of the connection or of its link.
    #[error("unexpected {0}")]
    Unexpected(&'static str),
    /// A transfer arrived while the session window was closed.
    #[error("a transfer exceeds the session window")]
    WindowExceeded,
    /// A delivery arrived without link credit.
    #[error("a delivery exceeds the link credit")]
    CreditExceeded,
    /// The answer to a drain or an echo disagrees with the deliveries that preceded it.
    #[error("a flow has the delivery count {reported:?} instead of {expected:?}")]
    DeliveryCount {
        /// The broker's count.
        reported: Option<u32>,
        /// The client's count.
        expected: Option<u32>,
    },
}

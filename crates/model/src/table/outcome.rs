//! The result of applying a command to the routing table. It is computed deterministically during
//! apply, so every node agrees on it.

use crate::command::QueueLocation;
use crate::ids::QueueId;
use rkyv::{Archive, Deserialize, Serialize};

/// The result of one command.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum CommandOutcome {
    /// The command succeeded or had nothing to do.
    Done,
    /// A queue was declared.
    Queue {
        /// The queue's id.
        id: QueueId,
        /// Where the queue's messages are stored.
        location: QueueLocation,
        /// Whether the command created the queue.
        created: bool,
    },
    /// The command was refused and changed nothing.
    Refused(Refusal),
    /// The proposer chose a node that is no longer up, and must choose again and repropose. Nothing
    /// changed.
    Retry,
}

/// An AMQP reply code and text that explain why a command was refused.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// AMQP reply code: 403, 404, 405, 406 close the channel; 503, 530, 540 and the like close the
    /// connection.
    pub code: u16,
    /// The text after `NAME - `, for example `no queue 'q' in vhost '/'`.
    pub text: String,
}

impl Refusal {
    /// The code for a missing permission or a reserved name.
    pub const ACCESS_REFUSED: u16 = 403;
    /// The code for a missing or unavailable object.
    pub const NOT_FOUND: u16 = 404;
    /// The code for another connection's exclusive queue.
    pub const RESOURCE_LOCKED: u16 = 405;
    /// The code for a limit that other objects have used up.
    pub const RESOURCE_ERROR: u16 = 506;

    /// Creates a refusal with `code` and `text`.
    pub fn new(code: u16, text: impl Into<String>) -> Self {
        Self {
            code,
            text: text.into(),
        }
    }

    /// Creates a 404 `NOT_FOUND` refusal.
    pub fn not_found(text: impl Into<String>) -> Self {
        Self::new(Self::NOT_FOUND, text)
    }

    /// Creates the 404 refusal for a request whose queue was deleted before its leader could
    /// respond.
    pub fn queue_deleted() -> Self {
        Self::not_found("the queue was deleted meanwhile")
    }

    /// Creates the 404 refusal for a queue that exists but is unavailable, in wording that clients
    /// recognize from RabbitMQ.
    pub fn queue_down() -> Self {
        Self::not_found(
            "the home node of the durable queue is down or inaccessible; try again when it is back",
        )
    }

    /// Creates a 403 `ACCESS_REFUSED` refusal.
    pub fn access_refused(text: impl Into<String>) -> Self {
        Self::new(Self::ACCESS_REFUSED, text)
    }

    /// Creates a 405 `RESOURCE_LOCKED` refusal.
    pub fn resource_locked(text: impl Into<String>) -> Self {
        Self::new(Self::RESOURCE_LOCKED, text)
    }

    /// Creates a 406 `PRECONDITION_FAILED` refusal.
    pub fn precondition_failed(text: impl Into<String>) -> Self {
        Self::new(406, text)
    }

    /// Creates the 406 refusal for a queue beyond its virtual host's limit.
    pub fn queue_limit(vhost: &str, name: &str, limit: u64) -> Self {
        Self::precondition_failed(format!(
            "cannot declare queue '{name}': queue limit in vhost '{vhost}' ({limit}) is reached"
        ))
    }

    /// Returns whether this is a [`Self::queue_limit`], which has no code of its own.
    pub fn is_queue_limit(&self) -> bool {
        self.text.starts_with("cannot declare queue '") && self.text.ends_with(") is reached")
    }

    /// Creates a 541 `INTERNAL_ERROR` refusal.
    pub fn internal_error(text: impl Into<String>) -> Self {
        Self::new(541, text)
    }
}

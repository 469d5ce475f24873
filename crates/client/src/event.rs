//! Owned representations of the broker's methods and messages, which outlive the receive buffer.

/// A method from the broker, with its content if it has one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A publisher confirm: `basic.ack` or `basic.nack`.
    Confirm {
        /// The publish's number on the channel.
        tag: u64,
        /// Whether the confirm also covers all earlier publishes.
        multiple: bool,
        /// Whether the confirm is a nack.
        refused: bool,
    },
    /// `basic.return`, with the message's body.
    Returned(Vec<u8>),
    /// `basic.deliver`.
    Delivered(Delivery),
    /// `basic.get-ok`.
    GetOk(Delivery),
    /// `basic.cancel`, with the consumer's tag.
    Cancelled(String),
    /// `connection.blocked` or, if false, `connection.unblocked`.
    Blocked(bool),
    /// Any other method.
    Reply(ReplyMethod),
}

/// A message from a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    /// The consumer's tag; empty for a get.
    pub consumer: String,
    /// The delivery tag.
    pub tag: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The exchange that the message was published to.
    pub exchange: String,
    /// The routing key.
    pub key: String,
    /// The number of messages left in the queue. Set only for `basic.get-ok`.
    pub remaining: u32,
    /// The encoded property list, starting at the flags word.
    pub properties: Vec<u8>,
    /// The message body.
    pub body: Vec<u8>,
}

/// A method that the broker sends in reply to one of the client's methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMethod {
    /// `connection.tune`, with the broker's `frame_max` in bytes (0 means unlimited).
    Tune(u32),
    /// `queue.declare-ok`.
    Declared {
        /// Messages that are ready.
        ready: u32,
        /// Consumers.
        consumers: u32,
    },
    /// `queue.purge-ok`, with the number of messages removed.
    Purged(u32),
    /// Any other method, identified by its name. Its arguments are discarded.
    Other(&'static str),
}

impl ReplyMethod {
    /// The method's name in the specification.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Tune(_) => "connection.tune",
            Self::Declared { .. } => "queue.declare-ok",
            Self::Purged(_) => "queue.purge-ok",
            Self::Other(name) => name,
        }
    }
}

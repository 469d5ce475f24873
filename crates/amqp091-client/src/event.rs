//! The broker's methods and messages. They share the memory of the frames that they came in.

use bytes::Bytes;
use warren_amqp091::Method;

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
    /// `basic.return`, with the message's body unless that is above the decoder's limit.
    Returned(Bytes),
    /// `basic.deliver`.
    Delivered(Delivery),
    /// `basic.get-ok`.
    GetOk(Delivery),
    /// A delivery whose body is above the decoder's limit, and has been skipped.
    Oversized {
        /// The delivery tag.
        tag: u64,
        /// The size of the body in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// `basic.cancel`, with the consumer's tag.
    Cancelled(Bytes),
    /// `connection.blocked` or, if false, `connection.unblocked`.
    Blocked(bool),
    /// Any other method.
    Reply(Reply),
}

impl Event {
    /// Returns the method's name in the specification.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Confirm { refused: false, .. } => "basic.ack",
            Self::Confirm { refused: true, .. } => "basic.nack",
            Self::Returned(_) => "basic.return",
            Self::Delivered(_) | Self::Oversized { .. } => "basic.deliver",
            Self::GetOk(_) => "basic.get-ok",
            Self::Cancelled(_) => "basic.cancel",
            Self::Blocked(true) => "connection.blocked",
            Self::Blocked(false) => "connection.unblocked",
            Self::Reply(reply) => reply.name,
        }
    }
}

/// A message from a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    /// The consumer's tag; empty for a get.
    pub consumer: Bytes,
    /// The delivery tag.
    pub tag: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The number of messages left in the queue. Set only for `basic.get-ok`.
    pub remaining: u32,
    /// The message.
    pub message: Message,
}

/// A message with its exchange and routing key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The exchange that the message is published to.
    pub exchange: Bytes,
    /// The routing key.
    pub key: Bytes,
    /// The encoded property list, starting at the flags word.
    pub properties: Bytes,
    /// The message body.
    pub body: Bytes,
    /// The AMQP 1.0 sections that the properties cannot express. The decoder leaves this empty.
    pub native: Bytes,
}

/// A method that the broker sends in reply to one of the client's methods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The method's name in the specification.
    pub name: &'static str,
    /// The encoded method, for [`Method::decode`].
    pub payload: Bytes,
}

/// The counts in `queue.declare-ok`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueCounts {
    /// Messages that are ready.
    pub ready: u32,
    /// Consumers.
    pub consumers: u32,
}

impl QueueCounts {
    /// Returns `None` if `payload` is not that of `queue.declare-ok`.
    pub fn from_reply(payload: &[u8]) -> Option<Self> {
        let Ok(Method::QueueDeclareOk(ok)) = Method::decode(payload) else {
            return None;
        };
        Some(Self {
            ready: ok.message_count,
            consumers: ok.consumer_count,
        })
    }
}

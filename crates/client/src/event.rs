//! A broker's methods and messages, as values that outlive the receive buffer.

/// A method from the broker, with its content if it has one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// `basic.ack` or `basic.nack` of a publish.
    Confirm {
        /// The publish's number on the channel.
        tag: u64,
        /// And all before it.
        multiple: bool,
        /// It is a nack.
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
    /// Its number on the channel.
    pub tag: u64,
    /// It may have been delivered before.
    pub redelivered: bool,
    /// Its exchange.
    pub exchange: String,
    /// Its routing key.
    pub key: String,
    /// Messages left in the queue, which only a get is told.
    pub remaining: u32,
    /// Its property list, from the flags on.
    pub properties: Vec<u8>,
    /// Its body.
    pub body: Vec<u8>,
}

/// A method that answers one of the client's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMethod {
    /// `connection.tune`, with the broker's largest frame in bytes (0: any).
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
    /// One whose arguments nobody needs, by its name.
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

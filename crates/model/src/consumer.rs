//! The messages between a session and a queue's owner about a consumer.

use crate::command::QueueLocation;
use crate::ids::{QueueId, SessionId};
use rkyv::{Archive, Deserialize, Serialize};

/// A consumer: a number that its session gives it and never uses again. A session's gets from a queue count as a consumer, too.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug,
)]
pub struct ConsumerId {
    /// The session.
    pub session: SessionId,
    /// Its number within the session.
    pub number: u32,
}

/// A queue as a session addresses it.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug,
)]
pub struct QueueRef {
    /// This life of the queue.
    pub id: QueueId,
    /// Where its contents live.
    pub location: QueueLocation,
}

/// How a consumer is to be served.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct Subscription {
    /// Messages need no acknowledgement.
    pub no_ack: bool,
    /// Nobody else may consume.
    pub exclusive: bool,
    /// At most so many unacknowledged messages; 0: no limit. Not applied without acknowledgement.
    pub prefetch: u32,
    /// Each delivery needs leave: the channel has a limit shared by its consumers.
    pub needs_permits: bool,
}

/// A consumer's arguments. They are no part of [`Subscription`], whose form is older than level 3.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ConsumerOptions {
    /// Consumers of a higher priority are served first.
    pub priority: i32,
    /// How long it may hold a message, in place of what its queue allows.
    pub timeout_ms: Option<u64>,
    /// Its client does not acknowledge, whether or not its session does so for it.
    pub no_ack: bool,
}

/// The ways in which a consumer settles messages that it holds.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Settlement {
    /// Done with: they are gone.
    Accept,
    /// Gone as well, since its client does not acknowledge: nobody has accepted it.
    AutoAck,
    /// The same, of a get that is answered when it is known to be gone: it must not wait.
    AutoAckGet,
    /// Not wanted: gone (dead-lettered where the queue says so).
    Discard,
    /// Back to their places, marked as redelivered.
    Requeue,
    /// The same, and the delivery counts as failed. From level 3 on.
    Fail,
}

/// How much more a session can take for one consumer before it has written out what it has.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct Credit {
    /// Bytes of records, each counted with [`Credit::OVERHEAD`].
    pub bytes: u32,
}

impl Credit {
    /// The cost of a message besides its record.
    pub const OVERHEAD: u32 = 64;
    /// A consumer's initial credit: enough to keep a socket busy while credit comes back, little
    /// enough that a client which does not read costs little.
    pub const WINDOW: Credit = Credit {
        bytes: 2 * 1024 * 1024,
    };

    /// The cost of one record of `len` bytes.
    #[inline]
    pub fn cost(len: u32) -> i64 {
        i64::from(len) + i64::from(Self::OVERHEAD)
    }
}

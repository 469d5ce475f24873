//! Publishes, as a session passes them to its host.

use warren_model::Refusal;
use warren_model::message::Native;
use warren_model::mqtt::Store;

/// Routes a session's publishes.
pub trait Publishing {
    /// Returns whether there is memory to buffer the next frame of a publish. If not, the frame
    /// stays in the read buffer. `has_begun` is whether the session has buffered an earlier one.
    fn can_buffer_content(&mut self, has_begun: bool) -> bool;
    /// Like [`Self::can_buffer_content`] for the first frame of a publish whose properties and body are known
    /// to have `bytes`.
    fn can_begin_content(&mut self, _bytes: u64) -> bool {
        self.can_buffer_content(false)
    }
    /// Like [`Self::can_buffer_content`] for a further message of a transaction that the session holds itself.
    fn can_stage_content(&mut self, has_begun: bool) -> bool {
        self.can_buffer_content(has_begun)
    }
    /// Returns whether the user may publish messages with another user's name in `user_id`.
    fn may_impersonate(&self) -> bool;
    /// Routes a publish and sends it to its queues.
    fn publish(&mut self, publish: &Publish<'_>) -> PublishStatus;
    /// Checks and routes a transactional publish, and keeps it until
    /// [`crate::HostRequest::Commit`]. The commit fails if all queues of a mandatory message are
    /// deleted before it.
    fn stage(&mut self, publish: &Publish<'_>, is_mandatory: bool) -> PublishStatus;
    /// Returns whether a channel's transaction may commit now. If not, the frame stays in the read buffer.
    fn can_commit(&mut self, _channel: u16) -> bool {
        true
    }
    /// Drops a channel's staged publishes.
    fn roll_back(&mut self, channel: u16);
    /// Writes the value of `key` (1 to 255 bytes) to one of the virtual host's stores. An empty body
    /// deletes the value, and the `expiration` property is its lifetime. The record has `key` as its
    /// routing key. [`Store::Retained`] requires the permissions for routing `publish`.
    ///
    /// An accepted write is `Routed(1)`, and gets its outcome once it is committed. That is
    /// [`RejectReason::MaxLength`] if the store is full, which never refuses a deletion or a
    /// replacement that does not grow. The status is `Busy` while the store is being created.
    ///
    /// Alarms and byte limits block only new retained values. An exhausted disk blocks every write.
    fn store(&mut self, _store: Store, _key: &[u8], _publish: &Publish<'_>) -> PublishStatus {
        PublishStatus::Unavailable("this host has no stores".to_owned())
    }
    /// Returns whether [`Self::publish_in_order`] is available. It is not during an upgrade from 1.1.0.
    fn orders_publishes(&self) -> bool {
        false
    }
    /// Publishes an MQTT message through [`Store::Retained`], whose leader retains it if it has the RETAIN
    /// flag, and routes it. All queues therefore get such messages in one order.
    ///
    /// The store reports an outcome too, so a message for one queue is `Routed(2)`. This method and
    /// [`Self::publish`] are `Busy` until the earlier messages of the other one have reached their queues.
    fn publish_in_order(&mut self, _topic: &[u8], _publish: &Publish<'_>) -> PublishStatus {
        PublishStatus::Unavailable("this host has no stores".to_owned())
    }
    /// Returns whether a message from [`Self::publish_in_order`] has yet to reach its queues.
    #[inline]
    fn has_ordered_publishes(&self) -> bool {
        false
    }
}

/// A publish, borrowed from the read buffer.
#[derive(Clone, Copy, Debug)]
pub struct Publish<'a> {
    /// Channel number.
    pub channel: u16,
    /// The sequence number, if the channel is in confirm mode. The host passes it to
    /// [`crate::QueueSession::confirm`] with each outcome.
    ///
    /// It increases by one per publish and is never reused for a channel number within a session,
    /// so outcomes for a closed channel cannot affect a later channel with that number.
    pub sequence: Option<u64>,
    /// Exchange.
    pub exchange: &'a [u8],
    /// Routing key.
    pub routing_key: &'a [u8],
    /// The property list, starting at the flags word. It is known to be well-formed.
    pub properties: &'a [u8],
    /// Body.
    pub body: &'a [u8],
    /// The data that only the publisher's protocol reads.
    pub native: Native<'a>,
    /// Whether the session has buffered the message frame by frame, so that accepting it frees memory.
    pub was_buffered: bool,
}

/// The immediate result of passing a publish to the host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PublishStatus {
    /// The message was routed. If it has a sequence number, the host will report this number of
    /// outcomes.
    Routed(u32),
    /// The message matched no queue.
    Unroutable,
    /// The message matched no queue, but an exchange remembers it for later bindings. It is returned if
    /// mandatory. The number of outcomes is as for [`Self::Routed`].
    Remembered(u32),
    /// The publish was refused.
    Refused(Refusal),
    /// The host cannot accept the publish now; retry it later.
    Busy,
    /// The node may not route at present, and the wait for that to change has timed out.
    Unavailable(String),
}

/// The outcome of a publish at one of its destinations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PublishOutcome<'a> {
    /// The queue has taken responsibility for the message.
    Accepted,
    /// The destination leaves the result to the message's other queues. It is the history of an
    /// exchange and has stored the message, or the message waits for its unresponsive node.
    Neutral,
    /// The queue was deleted after the message had been routed to it.
    QueueDeleted,
    /// The queue did not accept the message.
    Rejected {
        /// The cause.
        reason: RejectReason,
        /// The queue's name.
        queue: &'a str,
    },
}

/// The combined outcomes of one message. Each variant overrides those before it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CombinedOutcome {
    /// All outcomes were [neutral](PublishOutcome::Neutral).
    #[default]
    Neutral,
    /// A queue was deleted, and no other has the message.
    QueueDeleted,
    /// A queue has the message.
    Accepted,
    /// A queue that still exists did not accept the message.
    Rejected,
}

impl CombinedOutcome {
    /// Adds the outcome at one destination.
    #[inline]
    pub fn record(&mut self, outcome: PublishOutcome<'_>) {
        *self = (*self).max(match outcome {
            PublishOutcome::Neutral => Self::Neutral,
            PublishOutcome::QueueDeleted => Self::QueueDeleted,
            PublishOutcome::Accepted => Self::Accepted,
            PublishOutcome::Rejected { .. } => Self::Rejected,
        });
    }

    /// Returns whether the publish has succeeded, once all outcomes are recorded.
    #[inline]
    pub fn is_success(self) -> bool {
        matches!(self, Self::Neutral | Self::Accepted)
    }
}

/// The reason why a queue did not accept a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RejectReason {
    /// The queue has reached its length limit.
    MaxLength,
    /// The queue has no reachable leader, or cannot store messages at present.
    Unavailable,
}

impl RejectReason {
    /// Returns RabbitMQ's name for the reason.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::MaxLength => "maxlen",
            Self::Unavailable => "unavailable",
        }
    }
}

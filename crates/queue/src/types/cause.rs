//! The causes for which a message leaves its queue or changes state within it.
//!
//! The shard's log records a cause with each change, so every replica can
//! trace a message's history. The variant names appear in the `warren::messages` trace log.

use crate::types::delivery_state::DeathReason;

/// Why a message was removed or changed state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeCause {
    /// A consumer acknowledged the message.
    Accepted,
    /// The message was delivered in no-ack mode.
    Taken,
    /// The queue was purged.
    Purged,
    /// An operator moved or deleted the message.
    ByOperator,
    /// A consumer rejected the message without requeueing it.
    Rejected,
    /// The message's TTL expired.
    Expired,
    /// The queue exceeded a length limit.
    Maxlen,
    /// The message exceeded the delivery limit.
    DeliveryLimit,
    /// The dead-letter targets confirmed the message.
    Forwarded,
    /// The dead letter could not be routed.
    Unroutable,
    /// An operator made the parked message ready again.
    Unparked,
    /// The message was requeued by `basic.nack` or `basic.recover`.
    Returned,
    /// The message was requeued by `basic.reject`.
    Failed,
    /// The consumer timeout expired.
    TimedOut,
    /// The consumer's channel closed.
    ChannelLost,
    /// The consumer's node is unreachable.
    NodeLost,
    /// The delivery was lost when a peer link failed, before any client saw it.
    LinkLost,
    /// The queue knew the message's deduplication key when its delay ended.
    Duplicate,
    /// No replica had an intact copy of the message.
    Damaged,
}

impl ChangeCause {
    /// All causes, indexed by their stored codes.
    pub(crate) const ALL: [Self; 19] = [
        Self::Accepted,
        Self::Taken,
        Self::Purged,
        Self::ByOperator,
        Self::Rejected,
        Self::Expired,
        Self::Maxlen,
        Self::DeliveryLimit,
        Self::Forwarded,
        Self::Unroutable,
        Self::Unparked,
        Self::Returned,
        Self::Failed,
        Self::TimedOut,
        Self::ChannelLost,
        Self::NodeLost,
        Self::LinkLost,
        Self::Duplicate,
        Self::Damaged,
    ];

    /// Returns the name that spans show.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Accepted => "accepted",
            Self::Taken => "taken",
            Self::Purged => "purged",
            Self::ByOperator => "by_operator",
            Self::Rejected => "rejected",
            Self::Expired => "expired",
            Self::Maxlen => "maxlen",
            Self::DeliveryLimit => "delivery_limit",
            Self::Forwarded => "forwarded",
            Self::Unroutable => "unroutable",
            Self::Unparked => "unparked",
            Self::Returned => "returned",
            Self::Failed => "failed",
            Self::TimedOut => "timed_out",
            Self::ChannelLost => "channel_lost",
            Self::NodeLost => "node_lost",
            Self::LinkLost => "link_lost",
            Self::Duplicate => "duplicate",
            Self::Damaged => "damaged",
        }
    }

    /// Whether a delivery that ends with this cause counts towards the delivery limit.
    pub(crate) fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::ChannelLost)
    }
}

impl From<DeathReason> for ChangeCause {
    fn from(reason: DeathReason) -> Self {
        match reason {
            DeathReason::Rejected => Self::Rejected,
            DeathReason::Expired => Self::Expired,
            DeathReason::Maxlen => Self::Maxlen,
            DeathReason::DeliveryLimit => Self::DeliveryLimit,
        }
    }
}

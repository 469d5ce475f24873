//! The causes for which a message leaves its queue or changes its state there.
//!
//! A shard's log has one for each change, from level 4 on, so any replica can tell what became of
//! a message.

use crate::mark::DeathReason;

/// A cause.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeCause {
    /// A consumer acknowledged it.
    Accepted,
    /// It went to a consumer that does not acknowledge.
    Taken,
    /// Its queue was purged.
    Purged,
    /// An operator moved or deleted it.
    ByOperator,
    /// It was rejected without requeueing.
    Rejected,
    /// Its time to live was over.
    Expired,
    /// The queue was full.
    Maxlen,
    /// Too many of its deliveries failed.
    DeliveryLimit,
    /// The targets of its dead letter have it.
    Forwarded,
    /// Its dead letter had nowhere to go.
    Unroutable,
    /// An operator made it ready again.
    Unparked,
    /// It came back by basic.nack or basic.recover.
    Returned,
    /// It came back by basic.reject.
    Failed,
    /// Its consumer held it for too long.
    TimedOut,
    /// Its consumer's channel has ended.
    ChannelLost,
    /// Its consumer's node is out of reach.
    NodeLost,
    /// It was lost with a link, and no client has seen it.
    LinkLost,
}

impl ChangeCause {
    /// All causes, in the order of their stored numbers.
    pub(crate) const ALL: [Self; 17] = [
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
    ];

    /// Whether a delivery that ends so counts for the delivery limit.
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

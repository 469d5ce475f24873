//! The reasons for which a queue or stream drops a message, and the counts of such messages.
//!
//! A message is *discarded* if it leaves its queue without having been acknowledged, taken in no-ack
//! mode, moved, or confirmed by a dead-letter target. The leader counts it when it decides to drop it.
//! The counts are not replicated, so a message counts again if a failover undoes that decision.

use crate::types::delivery_state::DeathReason;
use std::ops::{AddAssign, Index};
use warren_model::QueueSettings;
use warren_model::queue_settings::DeadLetterStrategy;

/// Why a message was discarded. Peers exchange counts in this order, so add new reasons at the end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DiscardReason {
    /// Its TTL expired in a queue without a dead-letter exchange.
    Expired,
    /// Such a queue exceeded a length limit.
    Maxlen,
    /// A consumer of such a queue rejected it without requeueing it.
    Rejected,
    /// It exceeded the delivery limit of such a queue, which had too many parked messages.
    DeliveryLimit,
    /// Its dead letter would have entered a cycle in which no consumer had rejected it.
    Cycle,
    /// No target accepted its dead letter, and the queue could not park it, or keep it parked.
    DeadLetterFailed,
    /// The queue knew its deduplication key, or the stream its publishing id.
    Duplicate,
    /// It exceeded a stream's maximum age or size.
    Retention,
    /// Its queue was purged, or its stream was truncated.
    Purged,
    /// An operator deleted it.
    Deleted,
    /// Its queue was deleted.
    QueueDeleted,
    /// Its non-durable queue was deleted because a node was unreachable or had stopped.
    NodeLost,
    /// No intact copy of it was left.
    Damaged,
    /// It was a direct reply that did not reach its caller.
    ReplyDropped,
}

impl DiscardReason {
    /// All reasons, in the order of their declaration.
    pub const ALL: [Self; 14] = [
        Self::Expired,
        Self::Maxlen,
        Self::Rejected,
        Self::DeliveryLimit,
        Self::Cycle,
        Self::DeadLetterFailed,
        Self::Duplicate,
        Self::Retention,
        Self::Purged,
        Self::Deleted,
        Self::QueueDeleted,
        Self::NodeLost,
        Self::Damaged,
        Self::ReplyDropped,
    ];

    /// Returns the name used in the HTTP API and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Maxlen => "maxlen",
            Self::Rejected => "rejected",
            Self::DeliveryLimit => "delivery_limit",
            Self::Cycle => "cycle",
            Self::DeadLetterFailed => "dead_letter_failed",
            Self::Duplicate => "duplicate",
            Self::Retention => "retention",
            Self::Purged => "purged",
            Self::Deleted => "deleted",
            Self::QueueDeleted => "queue_deleted",
            Self::NodeLost => "node_lost",
            Self::Damaged => "damaged",
            Self::ReplyDropped => "reply_dropped",
        }
    }
}

impl From<DeathReason> for DiscardReason {
    fn from(reason: DeathReason) -> Self {
        match reason {
            DeathReason::Rejected => Self::Rejected,
            DeathReason::Expired => Self::Expired,
            DeathReason::Maxlen => Self::Maxlen,
            DeathReason::DeliveryLimit => Self::DeliveryLimit,
        }
    }
}

/// The number of discarded messages for each reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiscardCounts([u64; DiscardReason::ALL.len()]);

impl DiscardCounts {
    /// Counts further messages.
    pub fn record(&mut self, reason: DiscardReason, messages: u64) {
        let count = &mut self.0[reason as usize];
        *count = count.saturating_add(messages);
    }

    /// Returns the reasons that have occurred, each with its count.
    pub fn nonzero(self) -> impl Iterator<Item = (DiscardReason, u64)> {
        let all = DiscardReason::ALL.into_iter().zip(self.0);
        all.filter(|(_, messages)| *messages > 0)
    }
}

impl Index<DiscardReason> for DiscardCounts {
    type Output = u64;

    fn index(&self, reason: DiscardReason) -> &u64 {
        &self.0[reason as usize]
    }
}

/// The properties of a queue by which RabbitMQ's metrics distinguish its dead letters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeadLetterMode {
    /// Whether the queue was declared as a quorum queue.
    pub is_quorum: bool,
    /// `None` if the queue has no dead-letter exchange.
    pub strategy: Option<DeadLetterStrategy>,
}

impl DeadLetterMode {
    const COUNT: usize = 6;

    pub(crate) fn of(settings: &QueueSettings) -> Self {
        let strategy = || {
            settings
                .strategy()
                .unwrap_or(DeadLetterStrategy::AtLeastOnce)
        };
        Self {
            is_quorum: settings.quorum,
            strategy: settings.dead_letters.is_some().then(strategy),
        }
    }

    fn index(self) -> usize {
        let strategy = match self.strategy {
            None => 0,
            Some(DeadLetterStrategy::AtMostOnce) => 1,
            Some(DeadLetterStrategy::AtLeastOnce) => 2,
        };
        2 * strategy + usize::from(self.is_quorum)
    }
}

/// Counts the messages that queues have discarded or dead-lettered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RemovalCounts {
    pub(crate) discarded: DiscardCounts,
    deaths: [[u64; DeathReason::ALL.len()]; DeadLetterMode::COUNT],
    confirmed: [u64; DeadLetterMode::COUNT],
}

impl RemovalCounts {
    /// Returns the discarded messages.
    pub fn discarded(&self) -> DiscardCounts {
        self.discarded
    }

    /// Returns the messages that were rejected, expired or exceeded a limit, whether they were then
    /// dead-lettered, parked or discarded.
    pub fn deaths(&self, mode: DeadLetterMode, reason: DeathReason) -> u64 {
        self.deaths[mode.index()][reason as usize]
    }

    /// Returns the dead letters that their targets have confirmed.
    pub fn confirmed(&self, mode: DeadLetterMode) -> u64 {
        self.confirmed[mode.index()]
    }

    /// Counts messages that were discarded before they reached a queue.
    pub fn record_discarded(&mut self, reason: DiscardReason, messages: u64) {
        self.discarded.record(reason, messages);
    }

    pub(crate) fn record_death(&mut self, mode: DeadLetterMode, reason: DeathReason) {
        self.deaths[mode.index()][reason as usize] += 1;
    }

    pub(crate) fn record_confirmed(&mut self, mode: DeadLetterMode) {
        self.confirmed[mode.index()] += 1;
    }
}

impl AddAssign for RemovalCounts {
    fn add_assign(&mut self, more: Self) {
        let add = |sums: &mut [u64], more: &[u64]| {
            for (sum, more) in sums.iter_mut().zip(more) {
                *sum += more;
            }
        };
        add(&mut self.discarded.0, &more.discarded.0);
        add(self.deaths.as_flattened_mut(), more.deaths.as_flattened());
        add(&mut self.confirmed, &more.confirmed);
    }
}

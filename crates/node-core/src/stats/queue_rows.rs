//! Per-queue statistics for listings, and their encoding between nodes.
//!
//! The requesting node selects the row format with a tag, whose second byte may restrict the rows to a
//! [`QueueSelection`]. This release requests the newest format of the cluster's feature level. It still
//! encodes the others, which a node of release 1.1.0 requests while its routing table lags.

use crate::stats::meter::{MessageStats, count_and_rate};
use crate::stats::queue_totals::MessageTotals;
use bytes::Bytes;
use rkyv::rancor;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_model::{FeatureLevel, QueueId, ShardId};
use warren_queue::MessageCounts;
use warren_queue::discard::DiscardReason;
use warren_queue::load::LoadProgress;
use warren_queue::shard::ShardState;
use warren_queue::stats::{
    DeduplicationStats, Flow, FlowStats, GroupStats, IdleSummary, QueueGauges, QueueSelection,
};

/// A worker's statistics for one queue.
pub type QueueStatsEntry = (QueueId, MessageCounts, QueueStats);

/// The queue statistics of one worker or one node.
#[derive(Debug, Default)]
pub struct QueueStatsReport {
    /// The shards that the reporter leads. The report says nothing about queues in other shards.
    pub led_shards: Vec<ShardId>,
    /// The queues that are in use.
    pub queues: Vec<QueueStatsEntry>,
    /// If totals were requested, those of each shard, and of unreplicated queues under `None`.
    pub totals: Vec<(Option<ShardId>, MessageTotals)>,
}

/// The statistics of one leader: a shard's, or that of a worker's unreplicated queues.
#[derive(Debug)]
pub struct GroupReport {
    pub shard: Option<ShardId>,
    /// Whether a quorum has acknowledged the leader recently.
    pub has_quorum: bool,
    pub idle: IdleSummary,
    /// Like [`IdleSummary::limited_bytes`], for the active queues if those are selected.
    pub active_limited_bytes: BTreeMap<Arc<str>, u64>,
    /// The selected queues.
    pub rows: Vec<QueueStatsEntry>,
}

impl GroupReport {
    pub fn led_shard(&self) -> Option<ShardId> {
        self.shard.filter(|_| self.has_quorum)
    }
}

/// The messages in one replica of a shard, which need not be its leader.
#[derive(Debug)]
pub struct ReplicaCounts {
    /// The index of the last applied log entry.
    pub applied: u64,
    /// The number of messages in each queue that has any.
    pub queues: Vec<(QueueId, u64)>,
}

impl ReplicaCounts {
    pub fn of(state: &ShardState) -> Self {
        let queues = state.queues().map(|(id, index)| (id, index.live()));
        Self {
            applied: state.applied(),
            queues: queues.filter(|(_, messages)| *messages > 0).collect(),
        }
    }
}

/// A queue's message totals and rates on its current leader, and its current state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueStats(FlowStats);

impl From<FlowStats> for QueueStats {
    fn from(stats: FlowStats) -> Self {
        Self(stats)
    }
}

impl QueueStats {
    /// Returns the message counters, keyed by RabbitMQ's names.
    pub fn messages(&self) -> MessageStats {
        let over = Duration::from_millis(self.0.over_ms);
        let named = |flow: &Flow| flow.named().chain([("deliver_get", flow.deliver_get())]);
        named(&self.0.total)
            .zip(named(&self.0.recent))
            .filter(|((_, total), _)| *total > 0)
            .map(|((name, total), (_, recent))| {
                (name.to_owned(), count_and_rate(total, recent, over))
            })
            .collect()
    }

    /// Returns the counters since the leader opened the queue.
    pub fn total(&self) -> &Flow {
        &self.0.total
    }

    /// See [`FlowStats::when_idle`].
    pub fn when_idle(&self) -> [u64; 4] {
        self.0.when_idle
    }

    /// Whether a restore keeps the queue out of service.
    pub fn is_restoring(&self) -> bool {
        self.0
            .details
            .restore
            .is_some_and(LoadProgress::is_restoring)
    }

    /// Returns the queue's current state.
    pub fn details(&self) -> &QueueGauges {
        &self.0.details
    }
}

#[derive(Archive, Serialize, Deserialize)]
struct Row<S> {
    queue: u64,
    ready: u64,
    unacked: u64,
    bytes: u64,
    consumers: u32,
    stats: S,
}

/// The original format: publishes, deliveries, redeliveries and acknowledgements, in total and
/// during the last `over_ms`.
#[derive(Archive, Serialize)]
struct StatsV1 {
    flows: [[u64; 4]; 2],
    over_ms: u64,
}

impl From<FlowStats> for StatsV1 {
    fn from(
        FlowStats {
            total,
            recent,
            over_ms,
            ..
        }: FlowStats,
    ) -> Self {
        let flows = [total, recent].map(|f| [f.publish, f.deliver_get(), f.redeliver, f.ack]);
        Self { flows, over_ms }
    }
}

/// Adds the timestamp of the first message.
#[derive(Archive, Serialize, Deserialize)]
struct StatsV3 {
    stats: FlowStats,
    head_timestamp: Option<u64>,
}

impl From<FlowStats> for StatsV3 {
    fn from(stats: FlowStats) -> Self {
        Self {
            stats,
            head_timestamp: stats.details.head_timestamp,
        }
    }
}

impl From<StatsV3> for FlowStats {
    fn from(mut row: StatsV3) -> Self {
        row.stats.details.head_timestamp = row.head_timestamp;
        row.stats
    }
}

/// Adds deduplication.
#[derive(Archive, Serialize, Deserialize)]
struct StatsV4 {
    stats: StatsV3,
    deduplication: Option<DeduplicationStats>,
}

impl From<FlowStats> for StatsV4 {
    fn from(stats: FlowStats) -> Self {
        Self {
            stats: stats.into(),
            deduplication: stats.details.deduplication,
        }
    }
}

impl From<StatsV4> for FlowStats {
    fn from(row: StatsV4) -> Self {
        let mut stats = Self::from(row.stats);
        stats.details.deduplication = row.deduplication;
        stats
    }
}

/// Adds restores and message groups.
#[derive(Archive, Serialize, Deserialize)]
struct StatsV5 {
    stats: StatsV4,
    restore: Option<LoadProgress>,
    groups: Option<Box<GroupStats>>,
}

impl From<FlowStats> for StatsV5 {
    fn from(stats: FlowStats) -> Self {
        Self {
            stats: stats.into(),
            restore: stats.details.restore,
            groups: stats.details.groups.map(Box::new),
        }
    }
}

impl From<StatsV5> for FlowStats {
    fn from(row: StatsV5) -> Self {
        let mut stats = Self::from(row.stats);
        stats.details.restore = row.restore;
        stats.details.groups = row.groups.map(|groups| *groups);
        stats
    }
}

/// Adds the consumer capacity.
#[derive(Archive, Serialize, Deserialize)]
struct StatsV6 {
    stats: StatsV5,
    capacity_permille: Option<u16>,
}

impl From<FlowStats> for StatsV6 {
    fn from(stats: FlowStats) -> Self {
        Self {
            stats: stats.into(),
            capacity_permille: stats.details.capacity_permille,
        }
    }
}

impl From<StatsV6> for FlowStats {
    fn from(row: StatsV6) -> Self {
        let mut stats = Self::from(row.stats);
        stats.details.capacity_permille = row.capacity_permille;
        stats
    }
}

/// Adds the discarded messages.
#[derive(Archive, Serialize, Deserialize)]
struct StatsV7 {
    stats: StatsV6,
    /// The counts that are not zero, each after the index of its reason in [`DiscardReason::ALL`].
    discarded: Vec<(u8, u64)>,
}

impl From<FlowStats> for StatsV7 {
    fn from(stats: FlowStats) -> Self {
        let counts = stats.details.discarded.nonzero();
        Self {
            stats: stats.into(),
            discarded: counts
                .map(|(reason, count)| (reason as u8, count))
                .collect(),
        }
    }
}

impl From<StatsV7> for FlowStats {
    fn from(row: StatsV7) -> Self {
        let mut stats = Self::from(row.stats);
        for (index, count) in row.discarded {
            if let Some(reason) = DiscardReason::ALL.get(usize::from(index)) {
                stats.details.discarded.record(*reason, count);
            }
        }
        stats
    }
}

/// Adds the effects of the length limits and of the delivery rate.
#[derive(Archive, Serialize, Deserialize)]
struct StatsV8 {
    stats: StatsV7,
    refused: u64,
    is_full: bool,
    is_throttled: bool,
}

impl From<FlowStats> for StatsV8 {
    fn from(stats: FlowStats) -> Self {
        Self {
            stats: stats.into(),
            refused: stats.details.refused,
            is_full: stats.details.is_full,
            is_throttled: stats.details.is_throttled,
        }
    }
}

impl From<StatsV8> for FlowStats {
    fn from(row: StatsV8) -> Self {
        let mut stats = Self::from(row.stats);
        stats.details.refused = row.refused;
        stats.details.is_full = row.is_full;
        stats.details.is_throttled = row.is_throttled;
        stats
    }
}

impl<S: Into<FlowStats>> Row<S> {
    fn entries(rows: Vec<Self>) -> Vec<QueueStatsEntry> {
        let entry = |row: Self| {
            let counts = MessageCounts {
                ready: row.ready,
                unacked: row.unacked,
                bytes: row.bytes,
                consumers: row.consumers,
            };
            (QueueId(row.queue), counts, QueueStats(row.stats.into()))
        };
        rows.into_iter().map(entry).collect()
    }
}

impl<S: From<FlowStats>> Row<S> {
    fn all(queues: &[(QueueId, MessageCounts, QueueStats)]) -> Vec<Self> {
        let row = |(id, counts, stats): &(QueueId, MessageCounts, QueueStats)| Self {
            queue: id.0,
            ready: counts.ready,
            unacked: counts.unacked,
            bytes: counts.bytes,
            consumers: counts.consumers,
            stats: stats.0.into(),
        };
        queues.iter().map(row).collect()
    }
}

/// Returns the tag that requests at least the selected rows, in the format that [`decode`] reads at
/// the same level.
pub fn selection_tag(selection: QueueSelection, level: FeatureLevel) -> Bytes {
    let format = match level >= FeatureLevel::LIMIT_STATS {
        true => 8,
        false => 7,
    };
    Bytes::from(match selection {
        QueueSelection::All | QueueSelection::Active => vec![format],
        QueueSelection::Parked => vec![format, 1],
        QueueSelection::Notable => vec![format, 2],
    })
}

/// Returns the row format and the selection of a tag.
pub fn split_tag(tag: &[u8]) -> (&[u8], QueueSelection) {
    let selection = match tag.get(1) {
        Some(1) => QueueSelection::Parked,
        Some(2) => QueueSelection::Notable,
        Some(_) | None => QueueSelection::All,
    };
    (&tag[..tag.len().min(1)], selection)
}

pub fn encode(
    format: &[u8],
    queues: &[(QueueId, MessageCounts, QueueStats)],
) -> Result<AlignedVec, rancor::Error> {
    match format {
        [] => rkyv::to_bytes(&Row::<StatsV1>::all(queues)),
        [3] => rkyv::to_bytes(&Row::<StatsV3>::all(queues)),
        [4] => rkyv::to_bytes(&Row::<StatsV4>::all(queues)),
        [5] => rkyv::to_bytes(&Row::<StatsV5>::all(queues)),
        [6] => rkyv::to_bytes(&Row::<StatsV6>::all(queues)),
        [7] => rkyv::to_bytes(&Row::<StatsV7>::all(queues)),
        [8] => rkyv::to_bytes(&Row::<StatsV8>::all(queues)),
        _ => rkyv::to_bytes(&Row::<FlowStats>::all(queues)),
    }
}

pub fn decode(bytes: &[u8], level: FeatureLevel) -> Result<Vec<QueueStatsEntry>, rancor::Error> {
    match level >= FeatureLevel::LIMIT_STATS {
        true => rkyv::from_bytes(bytes).map(Row::<StatsV8>::entries),
        false => rkyv::from_bytes(bytes).map(Row::<StatsV7>::entries),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_names_format_and_selection() {
        for selection in [QueueSelection::Parked, QueueSelection::Notable] {
            let tag = selection_tag(selection, FeatureLevel::OLDEST_SERVED);
            assert_eq!(split_tag(&tag), (&[7][..], selection));
        }
        assert_eq!(split_tag(&[]), (&[][..], QueueSelection::All));
    }

    #[test]
    fn requested_format_keeps_all_details() -> Result<(), rancor::Error> {
        let mut stats = FlowStats::default();
        stats.details.head_timestamp = Some(9);
        stats.details.capacity_permille = Some(250);
        stats.details.groups = Some(GroupStats {
            blocked: 9,
            ..GroupStats::default()
        });
        for (count, reason) in (1..).zip(DiscardReason::ALL) {
            stats.details.discarded.record(reason, count);
        }
        let mut limited = stats;
        limited.details.refused = 3;
        (limited.details.is_full, limited.details.is_throttled) = (true, true);
        for (level, stats) in [
            (FeatureLevel::OLDEST_SERVED, stats),
            (FeatureLevel::NEWEST, limited),
        ] {
            let queues = [(QueueId(1), MessageCounts::default(), QueueStats(stats))];
            let format = selection_tag(QueueSelection::All, level);
            assert_eq!(decode(&encode(&format, &queues)?, level)?, queues);
        }
        // The released row: 36 bytes of counts, 21 counters, 8 gauges and 2 flags.
        assert_eq!(size_of::<rkyv::Archived<Row<FlowStats>>>(), 270);
        Ok(())
    }
}

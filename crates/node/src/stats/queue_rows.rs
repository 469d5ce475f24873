//! Per-queue statistics for listings, and their encoding between nodes.
//!
//! The requesting node selects the row format with a tag. An empty tag selects the original format,
//! which is the only one that releases before feature level 3 support. From feature level 9, a second
//! byte may restrict the rows to a [`QueueSelection`].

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
pub(crate) type QueueStatsEntry = (QueueId, MessageCounts, QueueStats);

/// The queue statistics of one worker or one node.
#[derive(Debug, Default)]
pub(crate) struct QueueStatsReport {
    /// The shards that the reporter leads. The report says nothing about queues in other shards.
    pub(crate) led_shards: Vec<ShardId>,
    /// The queues that are in use.
    pub(crate) queues: Vec<QueueStatsEntry>,
    /// If totals were requested, those of each shard, and of unreplicated queues under `None`.
    pub(crate) totals: Vec<(Option<ShardId>, MessageTotals)>,
}

/// The statistics of one leader: a shard's, or that of a worker's unreplicated queues.
#[derive(Debug)]
pub(crate) struct GroupReport {
    pub(crate) shard: Option<ShardId>,
    /// Whether a quorum has acknowledged the leader recently.
    pub(crate) has_quorum: bool,
    pub(crate) idle: IdleSummary,
    /// Like [`IdleSummary::limited_bytes`], for the active queues if those are selected.
    pub(crate) active_limited_bytes: BTreeMap<Arc<str>, u64>,
    /// The selected queues.
    pub(crate) rows: Vec<QueueStatsEntry>,
}

impl GroupReport {
    pub(crate) fn led_shard(&self) -> Option<ShardId> {
        self.shard.filter(|_| self.has_quorum)
    }
}

/// The messages in one replica of a shard, which need not be its leader.
#[derive(Debug)]
pub(crate) struct ReplicaCounts {
    /// The index of the last applied log entry.
    pub(crate) applied: u64,
    /// The number of messages in each queue that has any.
    pub(crate) queues: Vec<(QueueId, u64)>,
}

impl ReplicaCounts {
    pub(crate) fn of(state: &ShardState) -> Self {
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
    pub(crate) fn when_idle(&self) -> [u64; 4] {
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
#[derive(Archive, Serialize, Deserialize)]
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

impl From<StatsV1> for FlowStats {
    fn from(StatsV1 { flows, over_ms }: StatsV1) -> Self {
        let [total, recent] = flows.map(|[publish, deliver, redeliver, ack]| Flow {
            publish,
            deliver,
            redeliver,
            ack,
            ..Flow::default()
        });
        Self {
            total,
            recent,
            over_ms,
            ..Self::default()
        }
    }
}

/// The format from feature level 7.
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

/// The format from feature level 8.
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

/// The format from feature level 9.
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

/// The format from feature level 10.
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

/// The format from feature level 11.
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

impl<S: From<FlowStats> + Into<FlowStats>> Row<S> {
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

    fn read(rows: Vec<Self>) -> Vec<(QueueId, MessageCounts, QueueStats)> {
        let read = |row: Self| {
            let counts = MessageCounts {
                ready: row.ready,
                unacked: row.unacked,
                bytes: row.bytes,
                consumers: row.consumers,
            };
            (QueueId(row.queue), counts, QueueStats(row.stats.into()))
        };
        rows.into_iter().map(read).collect()
    }
}

/// Returns the tag of the newest row format that the cluster's feature level allows.
pub(crate) fn format_tag(level: FeatureLevel) -> Bytes {
    Bytes::from_static(if level >= FeatureLevel::DISCARD_COUNTS {
        &[7]
    } else if level >= FeatureLevel::CONSUMER_CAPACITY {
        &[6]
    } else if level >= FeatureLevel::MESSAGE_GROUPS {
        &[5]
    } else if level >= FeatureLevel::DEDUPLICATION {
        &[4]
    } else if level >= FeatureLevel::HEAD_TIMESTAMPS {
        &[3]
    } else if level >= FeatureLevel::QUEUE_SETTINGS {
        &[2]
    } else {
        &[]
    })
}

/// Returns the tag that requests at least the selected rows.
pub(crate) fn selection_tag(level: FeatureLevel, selection: QueueSelection) -> Bytes {
    let code = match selection {
        QueueSelection::All | QueueSelection::Active => None,
        QueueSelection::Parked => Some(1),
        QueueSelection::Notable => Some(2),
    };
    let code = code.filter(|_| level >= FeatureLevel::QUEUE_TOTALS);
    format_tag(level).into_iter().chain(code).collect()
}

/// Returns the row format and the selection of a tag.
pub(crate) fn split_tag(tag: &[u8]) -> (&[u8], QueueSelection) {
    let selection = match tag.get(1) {
        Some(1) => QueueSelection::Parked,
        Some(2) => QueueSelection::Notable,
        Some(_) | None => QueueSelection::All,
    };
    (&tag[..tag.len().min(1)], selection)
}

pub(crate) fn encode(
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
        _ => rkyv::to_bytes(&Row::<FlowStats>::all(queues)),
    }
}

pub(crate) fn decode(
    format: &[u8],
    bytes: &[u8],
) -> Result<Vec<(QueueId, MessageCounts, QueueStats)>, rancor::Error> {
    match format {
        [] => rkyv::from_bytes(bytes).map(Row::<StatsV1>::read),
        [3] => rkyv::from_bytes(bytes).map(Row::<StatsV3>::read),
        [4] => rkyv::from_bytes(bytes).map(Row::<StatsV4>::read),
        [5] => rkyv::from_bytes(bytes).map(Row::<StatsV5>::read),
        [6] => rkyv::from_bytes(bytes).map(Row::<StatsV6>::read),
        [7] => rkyv::from_bytes(bytes).map(Row::<StatsV7>::read),
        _ => rkyv::from_bytes(bytes).map(Row::<FlowStats>::read),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_is_sent_only_from_its_feature_level() {
        for selection in [QueueSelection::Parked, QueueSelection::Notable] {
            assert_eq!(selection_tag(FeatureLevel(8), selection), [4][..]);
            let tag = selection_tag(FeatureLevel::QUEUE_TOTALS, selection);
            assert_eq!(split_tag(&tag), (&[5][..], selection));
        }
        assert_eq!(split_tag(&[]), (&[][..], QueueSelection::All));
    }

    #[test]
    fn groups_are_sent_only_from_their_feature_level() -> Result<(), rancor::Error> {
        let mut stats = FlowStats::default();
        stats.details.groups = Some(GroupStats {
            blocked: 9,
            ..GroupStats::default()
        });
        let queues = [(QueueId(1), MessageCounts::default(), QueueStats(stats))];
        for (level, expected) in [(8, None), (9, stats.details.groups)] {
            let format = format_tag(FeatureLevel(level));
            let rows = decode(&format, &encode(&format, &queues)?)?;
            assert_eq!(rows[0].2.details().groups, expected);
        }
        Ok(())
    }

    #[test]
    fn consumer_capacity_is_sent_only_from_its_feature_level() -> Result<(), rancor::Error> {
        let mut stats = FlowStats::default();
        stats.details.has_capacity = true;
        stats.details.capacity_permille = Some(250);
        let queues = [(QueueId(1), MessageCounts::default(), QueueStats(stats))];
        for (level, expected) in [(9, 1.0), (10, 0.25)] {
            let format = format_tag(FeatureLevel(level));
            let rows = decode(&format, &encode(&format, &queues)?)?;
            assert_eq!(rows[0].2.details().consumer_capacity(), expected);
        }
        Ok(())
    }

    #[test]
    fn discards_are_sent_only_from_their_feature_level() -> Result<(), rancor::Error> {
        let mut stats = FlowStats::default();
        for (count, reason) in (1..).zip(DiscardReason::ALL) {
            stats.details.discarded.record(reason, count);
        }
        let queues = [(QueueId(1), MessageCounts::default(), QueueStats(stats))];
        for (level, expected) in [(10, FlowStats::default()), (11, stats)] {
            let format = format_tag(FeatureLevel(level));
            let rows = decode(&format, &encode(&format, &queues)?)?;
            assert_eq!(rows[0].2.details().discarded, expected.details.discarded);
        }
        Ok(())
    }

    #[test]
    fn head_timestamp_is_sent_only_from_its_feature_level() -> Result<(), rancor::Error> {
        let mut stats = FlowStats::default();
        stats.details.head_timestamp = Some(9);
        let queues = [(QueueId(1), MessageCounts::default(), QueueStats(stats))];
        for (level, expected) in [(6, None), (7, Some(9))] {
            let format = format_tag(FeatureLevel(level));
            let rows = decode(&format, &encode(&format, &queues)?)?;
            assert_eq!(rows[0].2.details().head_timestamp, expected);
        }
        // The released row: 36 bytes of counts, 21 counters, 8 gauges and 2 flags.
        assert_eq!(size_of::<rkyv::Archived<Row<FlowStats>>>(), 270);
        Ok(())
    }
}

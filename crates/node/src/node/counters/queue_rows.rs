//! Queues' numbers as they cross between nodes, and as listings get them.
//!
//! The asking node names the form of the rows: none for the first one, which is all that nodes of
//! releases before level 3 know.

use crate::node::counters::meter::{MessageStats, rated};
use bytes::Bytes;
use rkyv::rancor;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};
use std::time::Duration;
use warren_model::{Level, QueueId, ShardId};
use warren_queue::Counts;
use warren_queue::numbers::{Details, Flow, Stats};

/// A lane's report on one of its queues.
pub(crate) type Counted = (QueueId, Counts, QueueStats);

/// The report of a lane, or of a whole node, on its queues.
#[derive(Debug, Default)]
pub(crate) struct Told {
    /// Shards that are led there. Of the queues of others nothing is said, whatever they hold.
    pub(crate) led: Vec<ShardId>,
    /// Queues that are in use.
    pub(crate) queues: Vec<Counted>,
}

/// How many messages went through a queue at its present owner and how many lately, and how it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueStats(Stats);

impl From<Stats> for QueueStats {
    fn from(stats: Stats) -> Self {
        Self(stats)
    }
}

impl QueueStats {
    /// By RabbitMQ's names.
    pub fn messages(&self) -> MessageStats {
        let over = Duration::from_millis(self.0.over_ms);
        let named = |flow: &Flow| flow.named().chain([("deliver_get", flow.deliver_get())]);
        (named(&self.0.total).zip(named(&self.0.recent)))
            .filter(|((_, total), _)| *total > 0)
            .map(|((name, total), (_, recent))| (name.to_owned(), rated(total, recent, over)))
            .collect()
    }

    pub(crate) fn total(&self) -> &Flow {
        &self.0.total
    }

    /// How the queue is now.
    pub fn details(&self) -> &Details {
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

/// Publishes, deliveries, redeliveries and acknowledgements: in all, and in the last `over_ms`.
#[derive(Archive, Serialize, Deserialize)]
struct FirstStats {
    flows: [[u64; 4]; 2],
    over_ms: u64,
}

impl From<Stats> for FirstStats {
    fn from(
        Stats {
            total,
            recent,
            over_ms,
            ..
        }: Stats,
    ) -> Self {
        let flows = [total, recent].map(|f| [f.publish, f.deliver_get(), f.redeliver, f.ack]);
        Self { flows, over_ms }
    }
}

impl From<FirstStats> for Stats {
    fn from(FirstStats { flows, over_ms }: FirstStats) -> Self {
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
            details: Details::default(),
        }
    }
}

impl<S: From<Stats> + Into<Stats>> Row<S> {
    fn all(queues: &[(QueueId, Counts, QueueStats)]) -> Vec<Self> {
        let row = |(id, counts, stats): &(QueueId, Counts, QueueStats)| Self {
            queue: id.0,
            ready: counts.ready,
            unacked: counts.unacked,
            bytes: counts.bytes,
            consumers: counts.consumers,
            stats: stats.0.into(),
        };
        queues.iter().map(row).collect()
    }

    fn read(rows: Vec<Self>) -> Vec<(QueueId, Counts, QueueStats)> {
        let read = |row: Self| {
            let counts = Counts {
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

/// The name of the newest form that all nodes of a cluster know.
pub(crate) fn form(level: Level) -> Bytes {
    Bytes::from_static(if level >= Level::QUEUE_RULES {
        &[2]
    } else {
        &[]
    })
}

pub(crate) fn encode(
    form: &[u8],
    queues: &[(QueueId, Counts, QueueStats)],
) -> Result<AlignedVec, rancor::Error> {
    match form {
        [] => rkyv::to_bytes(&Row::<FirstStats>::all(queues)),
        _ => rkyv::to_bytes(&Row::<Stats>::all(queues)),
    }
}

pub(crate) fn decode(
    form: &[u8],
    bytes: &[u8],
) -> Result<Vec<(QueueId, Counts, QueueStats)>, rancor::Error> {
    match form {
        [] => rkyv::from_bytes(bytes).map(Row::<FirstStats>::read),
        _ => rkyv::from_bytes(bytes).map(Row::<Stats>::read),
    }
}

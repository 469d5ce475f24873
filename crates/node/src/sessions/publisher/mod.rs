//! A publisher that knows no protocol: it routes messages, batches them for their queues' owners
//! and tells what became of each.
//!
//! Flow: [`Publisher::publish`] routes a message ([`routing`]) and writes its record once into the
//! batch of each owner; [`Publisher::flush`] numbers and sends the batches ([`batches`]). The
//! caller passes on what its inbox says of outcomes, leaders and lost nodes, and collects
//! [`Publisher::outcomes`]. A connection does so itself; [`standalone`] does it for a task without
//! one, such as a [`courier`] or a [`single`] publish. Settlements travel in the same batches, so
//! that an owner sees a session's traffic in its order.
//! Invariant: a publish with a tag gets one outcome for each of its queues, whether the owner
//! answers, refuses or is lost.

mod batches;
mod copies;
pub(crate) mod courier;
mod routes;
mod routing;
pub(crate) mod single;
mod staged;
mod standalone;
#[cfg(test)]
mod tests;

pub(crate) use routing::PublishingUser;
pub(crate) use staged::StagedMessage;

use crate::node::Node;
use crate::node::counters::traffic::SessionTraffic;
use crate::node::directory::owners::WorkerAddress;
use crate::wire::{PublishItem, SettlementItem, ToQueueLeader};
use batches::{OutgoingBatch, ShardBatches, WorkerInFlight};
use routes::{Hop, RouteCache};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::vec::Drain;
use warren_model::head::{RecordFlags, RecordMetadata};
use warren_model::message::append_head;
use warren_model::{FeatureLevel, SessionId, ShardId};
use warren_protocol::delivery_mode;
use warren_routing::Route;

/// A batch is sent before the end of the turn when it is this large.
const BATCH_BYTES: usize = 256 * 1024;
/// A publisher's window: the bytes that may be without an outcome.
const IN_FLIGHT_MAX: usize = 1024 * 1024;

/// A message as its publisher gives it.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingMessage<'a> {
    /// The exchange's name, 255 bytes at most; empty for the default exchange.
    pub exchange: &'a [u8],
    /// The routing key, 255 bytes at most.
    pub routing_key: &'a [u8],
    /// The property list from its flags on.
    pub properties: &'a [u8],
    /// The body.
    pub body: &'a [u8],
}

/// The caller's name for a publish, which comes back with its outcomes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PublishTag {
    /// One of several series that the caller numbers apart, such as AMQP's channels.
    pub(crate) series: u16,
    pub(crate) sequence: u64,
}

/// The receiver of a batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum BatchTarget {
    /// A lane, for queues that are not replicated.
    Worker(WorkerAddress),
    /// The node that leads the shard at the time.
    Shard(ShardId),
}

/// The queues of one message.
type Hops = SmallVec<[Hop; 4]>;

/// One session's publishes, from their routing to their outcomes.
pub(crate) struct Publisher {
    node: Arc<Node>,
    id: SessionId,
    cache: RouteCache,
    traffic: SessionTraffic,
    route: Route,
    /// One for each target that was ever used: hops refer to them by index.
    outgoing: Vec<OutgoingBatch>,
    in_flight: BTreeMap<u64, WorkerInFlight>,
    to_shards: BTreeMap<ShardId, ShardBatches>,
    in_flight_bytes: usize,
    last_batch: u64,
    outcomes: Vec<(PublishTag, bool)>,
    receipts: Vec<(u64, bool)>,
    /// Lanes that know of this session.
    contacted_workers: BTreeSet<WorkerAddress>,
}

impl Publisher {
    /// A publisher for a session that is registered with the node.
    pub(crate) fn new(node: Arc<Node>, id: SessionId) -> Self {
        Self {
            node,
            id,
            cache: RouteCache::default(),
            traffic: SessionTraffic::default(),
            route: Route::default(),
            outgoing: Vec::new(),
            in_flight: BTreeMap::new(),
            to_shards: BTreeMap::new(),
            in_flight_bytes: 0,
            last_batch: 0,
            outcomes: Vec::new(),
            receipts: Vec::new(),
            contacted_workers: BTreeSet::new(),
        }
    }

    /// Whether the window has room. The caller takes no more messages from its source otherwise.
    pub(crate) fn has_room(&self) -> bool {
        self.in_flight_bytes < IN_FLIGHT_MAX
    }

    /// The outcomes since the last call, one for each publish and queue: true if it was taken.
    pub(crate) fn outcomes(&mut self) -> Drain<'_, (PublishTag, bool)> {
        self.outcomes.drain(..)
    }

    /// Adds a settlement to the next batch.
    #[inline]
    pub(crate) fn settle(&mut self, target: BatchTarget, settled: SettlementItem) {
        let index = self.outgoing_index(target);
        self.outgoing[index].settled.push(settled);
    }

    /// Sends a settlement at once; `receipt` comes back through [`Self::receipts`].
    pub(crate) fn settle_with_receipt(
        &mut self,
        shard: ShardId,
        settled: SettlementItem,
        receipt: u64,
    ) {
        let index = self.outgoing_index(BatchTarget::Shard(shard));
        self.outgoing[index].settled.push(settled);
        self.outgoing[index].receipts.push(receipt);
        self.flush_one(index);
    }

    /// The receipts since the last call: true if the log has the settlement, false if no leader was
    /// there to take it.
    pub(crate) fn receipts(&mut self) -> Vec<(u64, bool)> {
        std::mem::take(&mut self.receipts)
    }

    /// Notes a lane that hears of the session by other means than a batch.
    pub(crate) fn add_contacted_worker(&mut self, address: WorkerAddress) {
        self.contacted_workers.insert(address);
    }

    /// The lanes that know of the session.
    pub(crate) fn contacted_workers(&self) -> &BTreeSet<WorkerAddress> {
        &self.contacted_workers
    }

    /// Tells the lanes that the session is over.
    pub(crate) fn notify_session_end(&self) {
        for &address in &self.contacted_workers {
            // A lane that is out of reach has let go of the session with its link.
            let _ = self
                .node
                .send_to_worker(address, ToQueueLeader::SessionGone(self.id));
        }
    }

    /// Puts a message into the batches of its queues' owners. Returns how many outcomes will come.
    #[inline]
    fn enqueue(
        &mut self,
        message: &OutgoingMessage<'_>,
        flags: RecordFlags,
        hops: &[Hop],
        tag: Option<PublishTag>,
    ) -> u32 {
        let persistent = delivery_mode(message.properties) == Some(2);
        let long_head =
            self.long_head_if_supported(RecordMetadata::from_properties(message.properties, flags));
        self.enqueue_with(hops, tag, |block| {
            let start = block.len();
            append_head(
                block,
                message.exchange,
                message.routing_key,
                message.properties,
                message.body.len(),
                persistent,
            );
            flags.set_in(&mut block[start..]);
            if let Some(head) = long_head {
                head.write(block, start);
            }
            block.extend_from_slice(message.body);
        })
    }

    /// The same for a whole record.
    fn enqueue_record(&mut self, record: &[u8], hop: Hop, tag: PublishTag) {
        let long_head = self.long_head_if_supported(RecordMetadata::of(record));
        self.enqueue_with(&[hop], Some(tag), |block| {
            let start = block.len();
            block.extend_from_slice(record);
            if let Some(head) = long_head {
                head.write(block, start);
            }
        });
    }

    /// The same for the record that `write` appends, once for each owner.
    #[inline]
    fn enqueue_with(
        &mut self,
        hops: &[Hop],
        tag: Option<PublishTag>,
        write: impl Fn(&mut Vec<u8>),
    ) -> u32 {
        // The record's offset and length in each batch that has it already.
        let mut written: SmallVec<[(u16, (u32, u32)); 4]> = SmallVec::new();
        for hop in hops {
            let Some(index) = hop.outgoing else {
                self.outcomes.extend(tag.map(|tag| (tag, false)));
                continue;
            };
            let out = &mut self.outgoing[usize::from(index)];
            let existing = written.iter().find(|(i, _)| *i == index).map(|(_, at)| *at);
            let (offset, len) = existing.unwrap_or_else(|| {
                let offset = out.block.len();
                write(&mut out.block);
                let at = (offset as u32, (out.block.len() - offset) as u32);
                if hops.len() > 1 {
                    written.push((index, at));
                }
                at
            });
            if let Some(tag) = tag {
                out.tagged.push(out.items.len() as u32, tag);
            }
            let queue = hop.queue;
            out.items.push(PublishItem { queue, offset, len });
        }
        for hop in hops {
            if let Some(index) = hop.outgoing
                && self.outgoing[usize::from(index)].block.len() >= BATCH_BYTES
            {
                self.flush_one(usize::from(index));
            }
        }
        hops.len() as u32
    }

    #[inline]
    fn long_head_if_supported(&self, head: RecordMetadata) -> Option<RecordMetadata> {
        (head.needs_extension()
            && self.node.metadata().table().level() >= FeatureLevel::HEADER_EXTENSIONS)
            .then_some(head)
    }

    /// The index of a target's next batch.
    fn outgoing_index(&mut self, target: BatchTarget) -> usize {
        let existing = self.outgoing.iter().position(|o| o.target == target);
        existing.unwrap_or_else(|| {
            self.outgoing.push(OutgoingBatch::new(target));
            self.outgoing.len() - 1
        })
    }
}

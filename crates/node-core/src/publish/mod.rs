//! A protocol-independent publisher: routes messages, batches them for their queue leaders, and
//! reports each outcome.
//!
//! [`Publisher::publish`] routes a message ([`routing`]) and writes its record once into the batch
//! for each destination. [`Publisher::flush`] numbers and sends the batches ([`batches`]), together
//! if they share records ([`batches::fanout`]).
//!
//! The caller forwards batch outcomes, leader announcements and lost nodes from its inbox, and collects
//! [`Publisher::outcomes`]. A connection does this itself; [`standalone`] does it for tasks without
//! a connection, such as the internal publisher ([`internal`]) or a [`single`] publish. Settlements
//! travel in the same batches, so that a leader sees a session's traffic in order.
//!
//! Invariant: a tagged publish gets exactly one outcome per destination queue, whether the leader
//! accepts it, refuses it or is lost.

mod append;
pub mod batches;
pub mod events;
mod firehose;
pub mod history;
mod interceptors;
pub mod internal;
mod observation;
mod obstacle;
pub mod ordered;
pub mod outcomes;
pub mod quotas;
pub mod replies;
pub mod request;
pub mod routing;
pub mod single;
mod spans;
mod staged;
pub mod standalone;
pub mod stores;
mod unrouted;
pub mod wills;
mod window;

pub use firehose::TracedDelivery;
pub use routing::PublishingUser;
pub use staged::StagedMessage;

pub use batches::deadlines::outcome_timeout;

use crate::alarms::Alarms;
pub use crate::alarms::uncounted::MeteredPublishes;
use crate::auth::AccessControl;
use crate::cluster::Cluster;
use crate::cluster::directory::assignment::WorkerAddress;
use crate::cluster::messaging::Messenger;
use crate::cluster::shard_watches::ShardWatches;
use crate::cluster::wire::{PublishItem, SettlementItem, ToQueueLeader};
use crate::stats::Counters;
use crate::stats::routing::hits::SessionHits;
use crate::stats::traffic::SessionTraffic;
use crate::stats::unroutable::UnroutableBatch;
use batches::worker_batches::{FanoutItem, WorkerBatches};
use batches::{OutgoingBatch, ShardBatches};
use outcomes::ItemOutcome;
use replies::Recipients;
use routing::routes::{Hop, RouteCache};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_admission::Cost;
use warren_amqp091::delivery_mode;
use warren_memory::{Charge, Pool};
use warren_model::command::QueueLocation;
use warren_model::message::{Message, Native, append_head};
use warren_model::metadata::{OrderStamp, RecordFlags, RecordMetadata};
use warren_model::{SessionId, ShardId};
use warren_routing::Route;

/// A batch that reaches this size is sent before the end of the iteration.
const BATCH_BYTES: usize = 256 * 1024;

/// A message to be published.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingMessage<'a> {
    /// The exchange name, at most 255 bytes; empty for the default exchange.
    pub exchange: &'a [u8],
    /// The routing key, at most 255 bytes.
    pub routing_key: &'a [u8],
    /// The encoded properties, starting with the property flags.
    pub properties: &'a [u8],
    /// The body.
    pub body: &'a [u8],
    /// The data that only the publisher's protocol reads.
    pub native: Native<'a>,
}

impl OutgoingMessage<'_> {
    /// Returns what the message counts towards the publish rates.
    #[inline]
    pub fn cost(&self) -> Cost {
        let bytes = self.properties.len() + self.body.len() + self.native.as_bytes().len();
        Cost::of_message(bytes as u64)
    }
}

impl<'a> From<OutgoingMessage<'a>> for Message<'a> {
    fn from(message: OutgoingMessage<'a>) -> Self {
        Self {
            exchange: message.exchange,
            routing_key: message.routing_key,
            properties: message.properties,
            body: message.body,
            persistent: delivery_mode(message.properties) == Some(2),
            native: message.native,
        }
    }
}

impl<'a> From<Message<'a>> for OutgoingMessage<'a> {
    fn from(message: Message<'a>) -> Self {
        Self {
            exchange: message.exchange,
            routing_key: message.routing_key,
            properties: message.properties,
            body: message.body,
            native: message.native,
        }
    }
}

/// A caller-chosen identifier for a publish, returned with its outcomes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PublishTag {
    /// Distinguishes independently numbered sequences, such as AMQP channels.
    pub series: u16,
    pub sequence: u64,
}

/// The destination of a batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum BatchTarget {
    /// A specific worker, for non-replicated queues.
    Worker(WorkerAddress),
    /// The shard's current leader.
    Shard(ShardId),
}

/// The destination queues of one message.
type Hops = SmallVec<Hop, 4>;

/// What publishers use of the rest of the node.
pub struct PublishHandles {
    pub cluster: Arc<Cluster>,
    pub messenger: Arc<Messenger>,
    pub counters: Arc<Counters>,
    pub access: Arc<AccessControl>,
    pub alarms: Arc<Alarms>,
    pub quotas: Arc<quotas::PublishQuotas>,
    pub recipients: Recipients,
    pub histories: history::Histories,
    pub wills: wills::ClientChanges,
    pub store_creations: stores::StoreCreations,
}

/// Tracks one session's publishes from routing to outcome.
pub struct Publisher {
    pub handles: Arc<PublishHandles>,
    id: SessionId,
    cache: RouteCache,
    traffic: SessionTraffic,
    hits: SessionHits,
    unroutable: UnroutableBatch,
    route: Route,
    /// See [`Self::take_history_count`].
    history_count: u32,
    /// The stamp of the [ordered](ordered) publish that is being enqueued.
    order: Option<OrderStamp>,
    /// Whether the message that is being enqueued gets [`spans`] in its queues.
    is_marking: bool,
    /// The next batch for each target that was ever used. Entries are never removed, because hops
    /// refer to them by index.
    pub outgoing: Vec<OutgoingBatch>,
    shared_runs: batches::fanout::SharedRuns,
    to_workers: WorkerBatches,
    to_shards: BTreeMap<ShardId, ShardBatches>,
    pub in_flight_bytes: usize,
    /// The bytes of the annotations in all batches without an outcome.
    annotation_bytes: usize,
    /// The items that are in flight or in a batch that is being assembled.
    unfinished_items: usize,
    memory: Charge,
    excess: Charge,
    metered: MeteredPublishes,
    /// Whether memory was scarce at the last flush.
    is_memory_scarce: bool,
    /// Whether a busy leader has held the last batch of publishes for long.
    is_congested: bool,
    /// See [`FanoutItem::message`].
    last_message: u64,
    pub outcomes: Vec<(PublishTag, ItemOutcome)>,
    receipts: Vec<(u64, bool)>,
    /// Whether the session has used [`Self::request_receipts`].
    confirms_settlements: bool,
    ignored_settlements: Vec<(u32, u64)>,
    /// The workers that hold state for this session.
    pub contacted_workers: BTreeSet<WorkerAddress>,
    pub shard_watches: ShardWatches,
    pub firehose: firehose::Firehose,
    /// The name that the application has given to the session's connection.
    pub client_name: Option<String>,
    /// Whether `CC` and `BCC` route nothing, because the publisher is a link to one queue.
    pub ignores_cc: bool,
    /// Whether the session has claimed an MQTT client id.
    pub has_client_id: bool,
}

impl Publisher {
    /// Creates a publisher for a session that is registered with the node.
    pub fn new(handles: Arc<PublishHandles>, id: SessionId) -> Self {
        Self {
            route: handles.cluster.new_route(id.number),
            memory: handles.alarms.memory.charge(Pool::Buffers),
            excess: handles.alarms.memory.charge(Pool::Publishes),
            metered: MeteredPublishes::default(),
            hits: SessionHits::new(handles.counters.routing.clone()),
            client_name: None,
            is_memory_scarce: false,
            is_congested: false,
            ignores_cc: false,
            has_client_id: false,
            shard_watches: ShardWatches::new(handles.messenger.clone(), id),
            handles,
            id,
            cache: RouteCache::default(),
            traffic: SessionTraffic::default(),
            unroutable: UnroutableBatch::default(),

            outgoing: Vec::new(),
            shared_runs: batches::fanout::SharedRuns::default(),
            to_workers: WorkerBatches::default(),
            to_shards: BTreeMap::new(),
            in_flight_bytes: 0,
            annotation_bytes: 0,
            unfinished_items: 0,
            history_count: 0,
            order: None,
            is_marking: false,
            last_message: 0,
            outcomes: Vec::new(),
            receipts: Vec::new(),
            confirms_settlements: false,
            ignored_settlements: Vec::new(),
            contacted_workers: BTreeSet::new(),
            firehose: firehose::Firehose::default(),
        }
    }

    /// Adds a settlement to the next batch.
    #[inline]
    pub fn settle(&mut self, target: BatchTarget, settled: SettlementItem) {
        let index = self.outgoing_index(target);
        self.outgoing[index].settled.push(settled);
    }

    /// Sends a settlement immediately. `receipt` is returned later through [`Self::receipts`].
    pub fn settle_with_receipt(&mut self, shard: ShardId, settled: SettlementItem, receipt: u64) {
        let index = self.outgoing_index(BatchTarget::Shard(shard));
        self.outgoing[index].settled.push(settled);
        self.outgoing[index].receipts.push(receipt);
        self.flush_one(index);
    }

    /// Drains the receipts since the last call. True means that the settlement was committed, and
    /// false that no leader was available.
    pub fn receipts(&mut self) -> Vec<(u64, bool)> {
        std::mem::take(&mut self.receipts)
    }

    /// Drains the consumers and positions of the settlements that had no effect. They are collected
    /// only after [`Self::request_receipts`].
    pub fn take_ignored_settlements(&mut self) -> Vec<(u32, u64)> {
        std::mem::take(&mut self.ignored_settlements)
    }

    /// Returns the number of publishes without an outcome, counted once for each queue.
    pub fn unfinished_items(&self) -> usize {
        self.unfinished_items
    }

    /// Records a worker that learns of the session other than through a batch.
    pub fn add_contacted_worker(&mut self, address: WorkerAddress) {
        self.contacted_workers.insert(address);
    }

    /// Returns the workers that hold state for this session.
    pub fn contacted_workers(&self) -> &BTreeSet<WorkerAddress> {
        &self.contacted_workers
    }

    /// Notifies the contacted workers that the session has ended.
    pub fn notify_session_end(&self) {
        for &address in &self.contacted_workers {
            // An unreachable worker released the session when its link was lost.
            let _ = self
                .handles
                .messenger
                .send_to_worker(address, ToQueueLeader::SessionGone(self.id));
        }
    }

    /// Adds a message to the batches for its destination queues. Returns the number of outcomes to
    /// expect.
    #[inline]
    pub fn enqueue(
        &mut self,
        message: &OutgoingMessage<'_>,
        flags: RecordFlags,
        hops: &[Hop],
        tag: Option<PublishTag>,
    ) -> u32 {
        let persistent = delivery_mode(message.properties) == Some(2);
        let metadata = RecordMetadata {
            has_spans: self.is_marking,
            ..RecordMetadata::from_properties(message.properties, flags)
        };
        let (long_head, order) = (metadata.needs_extension().then_some(metadata), self.order);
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
            if let Some(stamp) = order {
                stamp.write(metadata, block, start);
            } else if let Some(head) = long_head {
                head.write(block, start);
            }
            // Growing the block again after a large body would double its capacity.
            block.reserve(message.body.len() + message.native.stored_len());
            block.extend_from_slice(message.body);
            message.native.append(block, start);
        })
    }

    /// Like [`Self::enqueue`], for an already encoded record and one queue.
    fn enqueue_record(&mut self, record: &[u8], hop: Hop, tag: PublishTag) {
        let head = RecordMetadata::of(record);
        self.enqueue_with(&[hop], Some(tag), |block| {
            let start = block.len();
            block.extend_from_slice(record);
            if head.needs_extension() {
                head.write(block, start);
            }
        });
    }

    /// Like [`Self::enqueue`], for the record that `write` appends. `write` is called once per
    /// batch, and must append the same bytes each time.
    #[inline]
    pub fn enqueue_with(
        &mut self,
        hops: &[Hop],
        tag: Option<PublishTag>,
        write: impl Fn(&mut Vec<u8>),
    ) -> u32 {
        // The record's offset and length in each batch that already contains it.
        let mut written: SmallVec<(u16, (u32, u32)), 4> = SmallVec::new();
        self.last_message += 1;
        for hop in hops {
            let Some(index) = hop.outgoing else {
                let outcome = ItemOutcome::Unreachable(hop.queue);
                self.outcomes.extend(tag.map(|tag| (tag, outcome)));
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
                let (item, queues, message) =
                    (out.items.len() as u32, hops.len() as u32, self.last_message);
                out.tagged.push(item, tag, hop.is_history);
                if queues > 1
                    && matches!(out.target, BatchTarget::Worker(to) if to.node != self.id.node)
                {
                    out.fanout_items.push(FanoutItem {
                        item,
                        queues,
                        message,
                    });
                }
            }
            let queue = hop.queue;
            out.items.push(PublishItem { queue, offset, len });
            self.unfinished_items += 1;
        }
        if written.len() > 1 {
            self.note_fanout(&written);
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

    /// Returns the index of a target's next batch, creating the batch if needed.
    pub fn outgoing_index(&mut self, target: BatchTarget) -> usize {
        let existing = self.outgoing.iter().position(|o| o.target == target);
        existing.unwrap_or_else(|| {
            if let BatchTarget::Shard(shard) = target {
                self.shard_watches.add(QueueLocation::Shard(shard));
            }
            self.outgoing.push(OutgoingBatch::new(target));
            self.outgoing.len() - 1
        })
    }
}

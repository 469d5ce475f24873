//! Sends a publisher's batches for non-replicated queues, and processes their outcomes.
//!
//! The node [retains](crate::cluster::retained) a batch for a peer. While that peer is unresponsive, the
//! batch *waits*: it leaves the publisher's window, and its items are *waived*, which reports them as
//! neutral.
//!
//! Invariant: a confirmed message is in at least one queue, because its last item is not waived. The
//! exception is a message only for the QoS 0 queues of clean MQTT sessions, which promise nothing.

use super::TaggedItems;
use crate::cluster::directory::assignment::WorkerAddress;
use crate::cluster::retained::Dispatch;
use crate::cluster::wire::{PublishBatch, SettlementBatch, ToQueueLeader};
use crate::publish::Publisher;
use crate::publish::outcomes::ItemOutcome;
use std::collections::BTreeMap;
use warren_model::mqtt::queues::QueueKind;
use warren_model::{NodeId, QueueId};

/// A tagged item for a peer, whose message also has other queues.
pub struct FanoutItem {
    /// The index in its batch.
    pub(in crate::publish) item: u32,
    /// The number of the message's queues.
    pub(in crate::publish) queues: u32,
    /// Numbers the publisher's messages. Unlike tags, these numbers ascend.
    pub(in crate::publish) message: u64,
}

/// A publisher's batches for workers that await their outcomes, by number.
#[derive(Default)]
pub struct WorkerBatches {
    last: u64,
    in_flight: BTreeMap<u64, WorkerBatch>,
    /// Only batches that still have tagged items.
    waiting: BTreeMap<u64, WorkerBatch>,
    /// The waived items of the messages that may have further items to waive.
    waived: BTreeMap<u64, WaivedItems>,
}

/// The waived items of one message.
#[derive(Default)]
struct WaivedItems {
    count: u32,
    /// Whether any of them is for a queue other than a QoS 0 queue.
    has_reliable_queue: bool,
}

impl WaivedItems {
    /// Adds an item of a message with this many `queues`. Returns its outcome, or `None` if it must wait.
    fn add(&mut self, queues: u32, is_qos0: bool) -> Option<ItemOutcome> {
        self.count += 1;
        self.has_reliable_queue |= !is_qos0;
        if self.count < queues {
            return Some(ItemOutcome::Neutral);
        }
        // No other item is left to decide the message's result.
        (!self.has_reliable_queue).then_some(ItemOutcome::Accepted)
    }
}

impl WorkerBatches {
    pub(in crate::publish) fn has_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(super) fn has_unfinished(&self) -> bool {
        self.has_in_flight() || !self.waiting.is_empty()
    }
}

struct WorkerBatch {
    node: NodeId,
    bytes: usize,
    items: usize,
    /// See [`TaggedItems::queues`].
    queues: Vec<QueueId>,
    tagged: TaggedItems,
    fanout_items: Vec<FanoutItem>,
}

impl Publisher {
    pub(super) fn flush_to_worker(&mut self, index: usize, address: WorkerAddress) {
        if !self.outgoing[index].items.is_empty() {
            self.publish_to_worker(index, address);
        }
        let out = &mut self.outgoing[index];
        if !out.settled.is_empty() {
            let (session, items) = (self.id, std::mem::take(&mut out.settled));
            let message = ToQueueLeader::Settle(SettlementBatch { session, items });
            // If the leader is lost, so is its record of unacked messages, and they are
            // redelivered.
            let _ = self.handles.messenger.send_to_worker(address, message);
        }
    }

    fn publish_to_worker(&mut self, index: usize, address: WorkerAddress) {
        let out = &mut self.outgoing[index];
        let (mut block, items, tagged) = out.take_publishes(self.is_memory_scarce);
        let bytes = block.len();
        // An in-memory queue keeps the block, and only its length counts for the memory alarm.
        if block.capacity() > bytes + bytes / 8 {
            block.shrink_to_fit();
        }
        let in_flight = WorkerBatch {
            node: address.node,
            bytes,
            items: items.len(),
            queues: tagged.queues(&items),
            tagged,
            fanout_items: std::mem::take(&mut out.fanout_items),
        };
        self.to_workers.last += 1;
        let number = self.to_workers.last;
        self.to_workers.in_flight.insert(number, in_flight);
        self.in_flight_bytes += bytes;
        self.contacted_workers.insert(address);
        let batch = PublishBatch {
            session: self.id,
            number,
            items,
            block: block.into(),
        };
        let messenger = &self.handles.messenger;
        let dispatch = match address.node != self.id.node {
            true => messenger.send_retained(address, batch),
            false => messenger
                .send_to_worker(address, ToQueueLeader::Publish(batch))
                .map_or(Dispatch::Refused, |()| Dispatch::InFlight),
        };
        match dispatch {
            Dispatch::InFlight => {}
            Dispatch::Waiting => self.let_batch_wait(number),
            Dispatch::Stranded => self.batch_stranded(number),
            Dispatch::Refused => self.fail_batch(number),
        }
    }

    pub(super) fn handle_worker_outcome(&mut self, number: u64, refused: &[u32]) {
        if let Some(batch) = self.take_batch(number) {
            let queue_of = |item: usize| batch.queues[item];
            self.outcomes
                .extend(batch.tagged.outcomes(refused, queue_of));
        }
    }

    /// Handles the loss of the link to a node.
    pub fn node_lost(&mut self, node: NodeId) {
        let lost = self
            .to_workers
            .in_flight
            .iter()
            .filter(|(_, batch)| batch.node == node);
        for number in Vec::from_iter(lost.map(|(number, _)| *number)) {
            self.let_batch_wait(number);
        }
    }

    /// Stops waiting for the outcome of a retained batch. The messages that no other queue has fail.
    pub fn batch_stranded(&mut self, number: u64) {
        self.let_batch_wait(number);
        self.fail_batch(number);
    }

    /// Takes a retained batch out of the window, and waives the items that need not wait.
    pub fn let_batch_wait(&mut self, number: u64) {
        // A batch that already waits has no fanout items, so each of its items would seem a whole message.
        let Some(mut batch) = self.take_in_flight(number) else {
            return;
        };
        let mut fanout_items = std::mem::take(&mut batch.fanout_items)
            .into_iter()
            .peekable();
        let table = self.handles.cluster.metadata().table().read();
        let mut outcomes = Vec::new();
        let tags = Vec::from_iter(batch.tagged.extract(|item| {
            let queue = table.queue_by_id(batch.queues[item as usize]);
            let is_qos0 = queue.is_some_and(|queue| {
                queue.exclusive.is_some() && QueueKind::of(queue.name) == Some(QueueKind::Qos0)
            });
            let outcome = match fanout_items.next_if(|next| next.item == item) {
                Some(next) => {
                    let waived = self.to_workers.waived.entry(next.message).or_default();
                    waived.add(next.queues, is_qos0)
                }
                None => WaivedItems::default().add(1, is_qos0),
            };
            outcomes.extend(outcome);
            outcome.is_some()
        }));
        self.outcomes.extend(tags.into_iter().zip(outcomes));
        if batch.tagged.len() > 0 {
            self.to_workers.waiting.insert(number, batch);
        }
    }

    /// Forgets the waived items of the messages that are in no batch in flight. Call this only while no
    /// batch for a worker is being assembled.
    pub(super) fn prune_waived(&mut self) {
        let WorkerBatches {
            in_flight, waived, ..
        } = &mut self.to_workers;
        if !waived.is_empty() {
            let firsts = in_flight
                .values()
                .filter_map(|batch| batch.fanout_items.first());
            *waived =
                waived.split_off(&firsts.map(|first| first.message).min().unwrap_or(u64::MAX));
        }
    }

    fn fail_batch(&mut self, number: u64) {
        let Some(batch) = self.take_batch(number) else {
            return;
        };
        // If every message is nacked, resending them would only duplicate the client's retries.
        if batch.node != self.id.node && batch.tagged.len() == batch.items {
            let retained = self.handles.messenger.retained.of(batch.node);
            retained.lock().remove((self.id.number, number));
        }
        let queue_of = |item: usize| batch.queues[item];
        self.outcomes.extend(batch.tagged.all_unreachable(queue_of));
    }

    fn take_batch(&mut self, number: u64) -> Option<WorkerBatch> {
        self.take_in_flight(number)
            .or_else(|| self.to_workers.waiting.remove(&number))
    }

    fn take_in_flight(&mut self, number: u64) -> Option<WorkerBatch> {
        let batch = self.to_workers.in_flight.remove(&number)?;
        self.leave_window(batch.bytes, batch.items);
        Some(batch)
    }
}

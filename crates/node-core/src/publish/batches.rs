//! Numbers, sends and resends a publisher's batches, and processes their outcomes.
//!
//! A batch for a shard is kept until its outcome is known and is resent to each new leader, which uses
//! the batch number to discard duplicates. [`worker_batches`] has those for non-replicated queues.

pub(super) mod deadlines;
pub(super) mod fanout;
pub(super) mod modifications;
pub mod unreachable_peers;
pub(crate) mod worker_batches;

use super::history::HistoryWrite;
use super::outcomes::ItemOutcome;
use super::routing::routes::Hop;
use super::{BATCH_BYTES, BatchTarget, PublishTag, Publisher};
use crate::cluster::held_publishes::HeldBatch;
use crate::cluster::wire::{
    DELETED_QUEUE_FLAG, PublishItem, SettlementItem, ShardBatch, ToQueueLeader, UnawaitedBatch,
};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{FeatureLevel, QueueId, Settlement, ShardId, mutant};
use worker_batches::FanoutItem;

/// A publisher whose batch a leader has held for this long gets a small window, until one is fast again.
const SLOW_OUTCOME: Duration = Duration::from_secs(2);

/// The items of a batch that await an outcome, in order: each item's index, its tag's fields, and
/// whether its queue is a history. A nested [`PublishTag`] would take half as much memory again.
#[derive(Default)]
pub(super) struct TaggedItems(Vec<(u32, u16, u64, bool)>);

impl TaggedItems {
    #[inline]
    pub(super) fn push(&mut self, item: u32, tag: PublishTag, is_history: bool) {
        self.0.push((item, tag.series, tag.sequence, is_history));
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Removes the items that `selects` returns true for, and returns their tags.
    pub(super) fn extract(
        &mut self,
        mut selects: impl FnMut(u32) -> bool,
    ) -> impl Iterator<Item = PublishTag> {
        let selected = self.0.extract_if(.., move |(item, ..)| selects(*item));
        selected.map(|(_, series, sequence, _)| PublishTag { series, sequence })
    }

    /// Returns the outcomes of a batch that its leader has processed. `refused` is sorted.
    pub(super) fn outcomes(
        self,
        refused: &[u32],
        queue_of: impl Fn(usize) -> QueueId,
    ) -> impl Iterator<Item = (PublishTag, ItemOutcome)> {
        self.map(move |item, is_history| match refused.binary_search(&item) {
            Ok(_) if refused.binary_search(&(item | DELETED_QUEUE_FLAG)).is_ok() => {
                ItemOutcome::QueueDeleted
            }
            Ok(_) => ItemOutcome::Refused(queue_of(item as usize)),
            Err(_) if is_history => ItemOutcome::Neutral,
            Err(_) => ItemOutcome::Accepted,
        })
    }

    pub(super) fn all_unreachable(
        self,
        queue_of: impl Fn(usize) -> QueueId,
    ) -> impl Iterator<Item = (PublishTag, ItemOutcome)> {
        self.map(move |item, _| ItemOutcome::Unreachable(queue_of(item as usize)))
    }

    fn map(
        self,
        outcome: impl Fn(u32, bool) -> ItemOutcome,
    ) -> impl Iterator<Item = (PublishTag, ItemOutcome)> {
        let tagged = move |(item, series, sequence, is_history)| {
            (PublishTag { series, sequence }, outcome(item, is_history))
        };
        self.0.into_iter().map(tagged)
    }

    /// Returns the queues of `items` up to the last tagged one.
    pub(super) fn queues(&self, items: &[PublishItem]) -> Vec<QueueId> {
        let count = self.0.last().map_or(0, |(item, ..)| *item as usize + 1);
        items[..count].iter().map(|item| item.queue).collect()
    }
}

/// The batch being assembled for one worker or shard.
pub struct OutgoingBatch {
    pub(super) target: BatchTarget,
    pub block: Vec<u8>,
    pub(super) items: Vec<PublishItem>,
    pub(super) tagged: TaggedItems,
    pub(super) fanout_items: Vec<FanoutItem>,
    pub(super) settled: Vec<SettlementItem>,
    pub(super) receipts: Vec<u64>,
    pub(super) annotation_bytes: usize,
    pub(super) history_writes: Vec<HistoryWrite>,
}

impl OutgoingBatch {
    pub(super) fn new(target: BatchTarget) -> Self {
        Self {
            target,
            block: Vec::new(),
            items: Vec::new(),
            tagged: TaggedItems::default(),
            fanout_items: Vec::new(),
            settled: Vec::new(),
            receipts: Vec::new(),
            annotation_bytes: 0,
            history_writes: Vec::new(),
        }
    }

    /// Takes the publishes. Unless memory is scarce, reserves capacity for the next batch, which will
    /// probably be of similar size.
    pub(super) fn take_publishes(
        &mut self,
        is_scarce: bool,
    ) -> (Vec<u8>, Vec<PublishItem>, TaggedItems) {
        let block = std::mem::take(&mut self.block);
        let items = std::mem::take(&mut self.items);
        if !is_scarce {
            self.block.reserve(block.len().min(BATCH_BYTES));
            self.items.reserve(items.len().min(4096));
        }
        (block, items, std::mem::take(&mut self.tagged))
    }
}

/// A batch for a shard that awaits its outcome.
struct ShardInFlight {
    batch: ShardBatch,
    tagged: TaggedItems,
    receipts: Vec<u64>,
    annotation_bytes: usize,
    _history_writes: Vec<HistoryWrite>,
    since: Instant,
    /// When the batch's deadline was last restarted. Until then, this equals `since`.
    held_at: Instant,
    held: Option<HeldBatch>,
    /// Whether the batch was sent to a leader. If so, only the shard's log can determine its
    /// outcome.
    sent: bool,
    /// Set if the batch was first sent as an [`UnawaitedBatch`], to the leader of this term.
    first_term: Option<u64>,
}

impl ShardInFlight {
    /// Whether the batch has publishes, and no client awaits its commit.
    fn is_unawaited(&self) -> bool {
        let is_get = |item: &SettlementItem| item.settlement == Settlement::AutoAckGet;
        !self.batch.items.is_empty()
            && (self.tagged.len() == 0 || mutant!(ConfirmedDeliveredEarly))
            && self.receipts.is_empty()
            && !self.batch.settled.iter().any(is_get)
    }

    /// Whether the leader may wait for other changes before it logs the batch.
    fn may_be_delayed(&self) -> bool {
        !self.batch.is_urgent() || self.first_term.is_some()
    }
}

/// The in-flight batches for one shard, numbered without gaps.
#[derive(Default)]
pub struct ShardBatches {
    last: u64,
    in_flight: BTreeMap<u64, ShardInFlight>,
    /// The number of the last batch with a settlement from [`Publisher::settle_get`].
    last_get: u64,
    /// See [`Publisher::abandon_shard`].
    is_abandoned: bool,
    /// Whether a batch has found no leader in time, and none was announced since.
    has_timed_out: bool,
    /// Whether the batches wait until [`Publisher::may_resend`].
    is_withheld: bool,
}

impl ShardBatches {
    fn may_send(&self) -> bool {
        !self.is_abandoned && !self.is_withheld
    }
}

impl Publisher {
    /// Sends all batches that are being assembled.
    pub fn flush(&mut self) {
        for index in 0..self.outgoing.len() {
            self.flush_one(index);
        }
        self.prune_waived();
        self.report_memory();
    }

    pub(super) fn flush_one(&mut self, index: usize) {
        match self.outgoing[index].target {
            BatchTarget::Worker(address) => self.flush_to_worker(index, address),
            BatchTarget::Shard(shard) => self.flush_to_shard(index, shard),
        }
    }

    /// Sends pending settlements ahead of a message that has a deduplication key, because one of them
    /// may free that key. A worker otherwise gets a batch's publishes before its settlements.
    pub(super) fn settle_before_keyed_publish(
        &mut self,
        hops: &[Hop],
        headers: warren_amqp091::Table<'_>,
    ) {
        for hop in hops {
            let Some(index) = hop.outgoing.map(usize::from) else {
                continue;
            };
            let out = &self.outgoing[index];
            if !out.settled.is_empty()
                && matches!(out.target, BatchTarget::Worker(_))
                && self.has_key_for(hop, headers)
            {
                self.flush_one(index);
            }
        }
    }

    /// Returns whether a message has the header in which the hop's queue looks for deduplication keys.
    pub(super) fn has_key_for(&mut self, hop: &Hop, headers: warren_amqp091::Table<'_>) -> bool {
        let table = self.handles.cluster.metadata().table();
        let look_up = || table.read().deduplication_header(hop.queue).into();
        headers
            .get(self.cache.key_header(hop.queue, look_up))
            .is_some()
    }

    fn flush_to_shard(&mut self, index: usize, shard: ShardId) {
        if !self.flush_if_shared(index)
            && let Some(number) = self.seal_for_shard(index, shard)
        {
            self.send_batch(shard, number);
        }
    }

    /// Numbers a shard's next batch and keeps it as in flight. Returns `None` if it is empty.
    pub(super) fn seal_for_shard(&mut self, index: usize, shard: ShardId) -> Option<u64> {
        let out = &mut self.outgoing[index];
        if out.items.is_empty() && out.settled.is_empty() {
            // A message that was staged or refused after routing is not being written.
            out.history_writes.clear();
            return None;
        }
        Some(self.seal(index, shard))
    }

    fn seal(&mut self, index: usize, shard: ShardId) -> u64 {
        let out = &mut self.outgoing[index];
        let _history_writes = std::mem::take(&mut out.history_writes);
        let (block, items, tagged) = out.take_publishes(self.is_memory_scarce);
        let settled = std::mem::take(&mut out.settled);
        let receipts = std::mem::take(&mut out.receipts);
        let to = self.to_shards.entry(shard).or_default();
        to.last += 1;
        self.in_flight_bytes += block.len();
        let batch = ShardBatch {
            shard,
            session: self.id,
            number: to.last,
            items,
            settled,
            block: block.into(),
        };
        let since = Instant::now();
        let in_flight = ShardInFlight {
            batch,
            tagged,
            receipts,
            annotation_bytes: std::mem::take(&mut out.annotation_bytes),
            _history_writes,
            since,
            held_at: since,
            held: None,
            sent: false,
            first_term: None,
        };
        let number = to.last;
        to.in_flight.insert(number, in_flight);
        number
    }

    /// Makes the leaders log the flushed settlements and publishes without their usual delay.
    pub fn hurry_settlements(&mut self) {
        for index in 0..self.outgoing.len() {
            if let BatchTarget::Shard(shard) = self.outgoing[index].target
                && let Some(to) = self.to_shards.get(&shard)
                && to
                    .in_flight
                    .last_key_value()
                    .is_some_and(|(_, last)| last.may_be_delayed())
            {
                let number = self.seal(index, shard);
                self.send_batch(shard, number);
            }
        }
    }

    /// Returns an in-flight batch, unless its shard was abandoned.
    pub(super) fn batch_to_send(&self, shard: ShardId, number: u64) -> Option<&ShardBatch> {
        let to = self.to_shards.get(&shard).filter(|to| to.may_send())?;
        Some(&to.in_flight.get(&number)?.batch)
    }

    /// Records that a leader may have received a batch.
    pub(super) fn mark_sent(&mut self, shard: ShardId, number: u64) {
        if mutant!(RefusedButSent) {
            return;
        }
        let to = self.to_shards.get_mut(&shard);
        if let Some(in_flight) = to.and_then(|to| to.in_flight.get_mut(&number)) {
            in_flight.sent = true;
        }
    }

    /// Sends a batch to the shard's leader. If there is none, the batch waits for the next
    /// announcement.
    pub(super) fn send_batch(&mut self, shard: ShardId, number: u64) {
        let cluster = &self.handles.cluster;
        let Some((address, term)) = cluster.worker_and_term(shard) else {
            return;
        };
        let Some(in_flight) = self
            .to_shards
            .get_mut(&shard)
            .filter(|to| to.may_send())
            .and_then(|to| to.in_flight.get_mut(&number))
        else {
            return;
        };
        self.contacted_workers.insert(address);
        let mut batch = in_flight.batch.clone();
        if mutant!(SettlesNotSentAgain) && in_flight.sent {
            batch.settled.clear();
        }
        // A batch keeps its first form, because only that tells later leaders to flag its messages.
        let may_be_early = !in_flight.sent
            && in_flight.is_unawaited()
            && cluster.metadata().table().level() >= FeatureLevel::EARLY_DELIVERY;
        let first_term = in_flight.first_term.or(may_be_early.then_some(term));
        let message = match first_term {
            Some(first_term) => {
                ToQueueLeader::Unawaited(Box::new(UnawaitedBatch { first_term, batch }))
            }
            None => ToQueueLeader::Shard(batch),
        };
        if self
            .handles
            .messenger
            .send_to_worker(address, message)
            .is_ok()
        {
            (in_flight.sent, in_flight.first_term) = (!mutant!(RefusedButSent), first_term);
        }
    }

    /// Resends a shard's in-flight batches, in order, after its leader was elected or reconnected.
    /// Returns false if a leader of another term has been announced since.
    pub fn leader_announced(&mut self, shard: ShardId, term: u64) -> bool {
        if self
            .handles
            .cluster
            .leaders()
            .get(shard)
            .is_none_or(|l| l.term != term)
        {
            return false;
        }
        self.flush();
        // The shard's log tracks this session's batch numbers until its leader learns that the
        // session has ended.
        if let Some(to) = self.to_shards.get_mut(&shard) {
            to.has_timed_out = false;
            self.contacted_workers
                .extend(self.handles.cluster.worker_for_shard(shard));
        }
        self.resend(shard);
        true
    }

    /// Returns false while another connection may have taken over the session's MQTT client id. Old
    /// publishes would then replace its retained messages and packet identifiers.
    fn may_resend(&self) -> bool {
        let metadata = self.handles.cluster.metadata();
        !self.has_client_id
            || mutant!(ReplacedClientResends)
            || (metadata.may_route() && metadata.table().read().may_mqtt_client_publish(self.id))
    }

    fn resend(&mut self, shard: ShardId) {
        let may_resend = self.may_resend();
        let Some(to) = self.to_shards.get_mut(&shard) else {
            return;
        };
        to.is_withheld = !may_resend
            && to
                .in_flight
                .values()
                .any(|sent| !sent.batch.items.is_empty());
        for number in Vec::from_iter(to.in_flight.keys().copied()) {
            if mutant!(BatchesNotSentAgain) {
                self.handle_outcome(Some(shard), number, &[]);
                continue;
            }
            self.send_batch(shard, number);
        }
    }

    /// Sends no more batches to a recovered shard, because their settlements may now name other
    /// messages. They time out as if the shard had no leader.
    pub fn abandon_shard(&mut self, shard: ShardId) {
        let to = self.to_shards.entry(shard).or_default();
        to.is_abandoned = true;
        for batch in to.in_flight.values_mut() {
            batch.sent = false;
        }
    }

    /// Handles a batch's outcome. All items were accepted except those in `refused`, which is
    /// sorted.
    pub fn handle_outcome(&mut self, shard: Option<ShardId>, number: u64, refused: &[u32]) {
        let Some(shard) = shard else {
            return self.handle_worker_outcome(number, refused);
        };
        let to = self.to_shards.get_mut(&shard);
        let Some(batch) = to.and_then(|to| to.in_flight.remove(&number)) else {
            return;
        };
        if !batch.batch.items.is_empty() {
            self.is_congested = batch.held_at >= batch.since + SLOW_OUTCOME;
        }
        self.annotation_bytes -= batch.annotation_bytes;
        self.receipts
            .extend(batch.receipts.iter().map(|&r| (r, true)));
        if self.confirms_settlements {
            self.ignored_settlements
                .extend(batch.batch.ignored_settlements(refused));
        }
        let queue_of = |item: usize| batch.batch.items[item].queue;
        self.outcomes
            .extend(batch.tagged.outcomes(refused, queue_of));
        self.leave_window(batch.batch.block.len(), batch.batch.items.len());
    }

    pub(super) fn leave_window(&mut self, bytes: usize, items: usize) {
        self.metered.settle(items, self.unfinished_items);
        self.in_flight_bytes -= bytes;
        self.unfinished_items -= items;
    }

    /// Returns the number of the last in-flight batch that has a message for a replicated queue.
    pub fn last_batch_for(&self, shard: ShardId, queue: QueueId) -> Option<u64> {
        if self.unfinished_items == 0 {
            return None;
        }
        let mut in_flight = self.to_shards.get(&shard)?.in_flight.iter().rev();
        let last = in_flight.find(|(_, sent)| sent.batch.items.iter().any(|i| i.queue == queue));
        last.map(|(number, _)| *number)
    }

    /// Requests `receipt` for each in-flight batch with a settlement, and returns their number.
    pub fn request_receipts(&mut self, receipt: u64) -> usize {
        self.confirms_settlements = true;
        self.hurry_settlements();
        let mut count = 0;
        for to in self.to_shards.values_mut() {
            let batches = to.in_flight.values_mut();
            for sent in batches.filter(|sent| !sent.batch.settled.is_empty()) {
                sent.receipts.push(receipt);
                count += 1;
            }
        }
        count
    }

    /// Returns whether any publish may still have to be sent to a shard's next leader.
    pub fn has_uncommitted_publishes(&self) -> bool {
        let mut batches = self.to_shards.values().flat_map(|to| to.in_flight.values());
        batches.any(|sent| !sent.batch.items.is_empty())
    }

    /// Returns whether a message for another queue than `stores` still awaits its outcome.
    pub fn has_unfinished_publishes(&self, stores: &[QueueId]) -> bool {
        let sent = self.to_shards.values().flat_map(|to| to.in_flight.values());
        let mut items = (sent.flat_map(|sent| &sent.batch.items))
            .chain(self.outgoing.iter().flat_map(|out| &out.items));
        self.to_workers.has_unfinished() || items.any(|item| !stores.contains(&item.queue))
    }

    /// Adds the settlement of a no-ack get whose response does not await the commit. The response to
    /// the connection's close awaits it instead.
    pub fn settle_get(&mut self, shard: ShardId, settled: SettlementItem) {
        self.settle(BatchTarget::Shard(shard), settled);
        let to = self.to_shards.entry(shard).or_default();
        to.last_get = to.last + 1;
    }

    /// Returns whether a flushed settlement from [`Self::settle_get`] awaits its outcome.
    pub fn has_uncommitted_gets(&self) -> bool {
        self.to_shards
            .values()
            .any(|to| !to.is_abandoned && to.in_flight.contains_key(&to.last_get))
    }

    /// Returns whether any flushed settlement may still have to be sent to a shard's next leader.
    pub fn has_uncommitted_settlements(&self) -> bool {
        let shards = self.to_shards.values().filter(|to| to.may_send());
        let mut batches = shards.flat_map(|to| to.in_flight.values());
        batches.any(|sent| !sent.batch.settled.is_empty())
    }

    /// Returns whether the caller awaits the outcome of any publish in an in-flight batch.
    pub fn has_tags(&self, shard: ShardId, number: u64) -> bool {
        let batch = self
            .to_shards
            .get(&shard)
            .and_then(|to| to.in_flight.get(&number));
        batch.is_some_and(|batch| batch.tagged.len() > 0)
    }

    /// Returns whether a shard's batch still awaits its outcome.
    pub fn is_in_flight(&self, shard: ShardId, number: u64) -> bool {
        let to = self.to_shards.get(&shard);
        to.is_some_and(|to| to.in_flight.contains_key(&number))
    }

    /// Returns whether this session has ever numbered a batch for a shard.
    pub fn has_used(&self, shard: ShardId) -> bool {
        self.to_shards.contains_key(&shard)
    }

    /// Returns whether any batch for a shard still awaits its outcome.
    pub fn has_in_flight(&self, shard: ShardId) -> bool {
        self.to_shards
            .get(&shard)
            .is_some_and(|to| !to.in_flight.is_empty())
    }
}

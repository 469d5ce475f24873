//! Test fixture: one queue under a replaceable leader, with an in-memory log and store. All
//! consumers belong to one session and are identified by number.

use super::page_files::PageFiles;
use crate::format::entry::{EntryBuilder, record_at};
use crate::leader::activity::served::ServedQueue;
use crate::leader::activity::totals::IdleTotals;
use crate::leader::context::QueueContext;
use crate::leader::{
    ConsumerRecovery, DiskRead, LeaderEnv, LeaderOutput, PageSizes, QueueDefinition, QueueLeader,
    RecordSource, RecordStorage, StepContext, StepTime,
};
use crate::protocol::*;
use crate::queue::HeadLookup;
use crate::replica::index::{ExtentLocation, QueueIndex};
use crate::replica::refusals::Refusals;
use crate::replica::shard::ShardState;
use crate::stats::{MessageCounts, QueueGauges};
use crate::stream_read::RecentEntries;
use crate::testing::{TestMessage, number_of};
use crate::types::delivery_state::DeathReason;
use crate::{DeadLetter, DeadLetterOutcome, stored};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use warren_model::{
    ConsumerId, ConsumerOptions, FeatureLevel, Incarnation, NodeId, QueueId, QueueSettings,
    SessionId, Settlement, ShardId, Subscription,
};

pub(super) const QUEUE: QueueId = QueueId(7 << 16);
pub(super) const NODE: NodeId = NodeId(1);
pub(super) const SESSION: SessionId = SessionId {
    node: NODE,
    incarnation: Incarnation(1),
    number: 1,
};
/// The consumer number used for gets.
pub(super) const GETTER: u32 = 99;

#[derive(Default)]
pub(super) struct TestEnv {
    pub(super) settings: QueueSettings,
    pub(super) auto_delete: bool,
    /// How many of the ids after [`QUEUE`] are queues too.
    pub(super) other_queues: u64,
    pub(super) log: Vec<Bytes>,
    pub(super) was_leader: bool,
    pub(super) silence_ms: u64,
    pub(super) is_unlinked: bool,
    pub(super) may_return: bool,
    pub(super) is_short_of_space: bool,
    pub(super) is_disk_full: bool,
    pub(super) is_key_budget_full: bool,
    pub(super) unreserved_bytes_max: Option<u32>,
    /// Whether the routing table has yet to apply the queue's declaration.
    is_table_stale: bool,
    pub(super) is_deleted: bool,
    /// Whether all entries are cached in memory. Otherwise none is, and every read goes to the
    /// disk.
    pub(super) is_warm: bool,
    pub(super) is_corrupt: bool,
    store: BTreeMap<u64, Bytes>,
    /// Bytes read from log entries and stored messages.
    pub(super) read_bytes: std::cell::Cell<usize>,
}

impl TestEnv {
    pub(super) fn read(&self, source: RecordSource) -> Option<Bytes> {
        let read = match source {
            RecordSource::Entry(index) => self.log.get(index as usize),
            RecordSource::Stored(_, position) => self.store.get(&position),
        };
        let read = read.filter(|_| !self.is_corrupt);
        self.read_bytes
            .update(|sum| sum + read.map_or(0, Bytes::len));
        read.cloned()
    }
}

impl RecordStorage for &TestEnv {
    fn read(&mut self, source: RecordSource) -> Option<Bytes> {
        TestEnv::read(self, source)
    }

    fn read_stored(
        &mut self,
        queue: QueueId,
        positions: &[u64],
        bytes_max: u64,
        each: &mut dyn FnMut(u64, &[u8]),
    ) {
        let (mut positions, mut bytes) = (positions.to_vec(), 0);
        positions.sort_unstable();
        for position in positions {
            if bytes < bytes_max
                && let Some(value) = TestEnv::read(self, RecordSource::Stored(queue, position))
            {
                bytes += value.len() as u64;
                each(position, &value);
            }
        }
    }
}

impl RecentEntries for TestEnv {
    fn recent_entry(&self, index: u64) -> Option<&Bytes> {
        self.log.get(index as usize).filter(|_| self.is_warm)
    }
}

impl LeaderEnv for TestEnv {
    fn definition(&self, queue: QueueId) -> Option<QueueDefinition> {
        let exists = (QUEUE.0..=QUEUE.0 + self.other_queues).contains(&queue.0);
        (exists && !self.is_table_stale && !self.is_deleted).then(|| QueueDefinition {
            vhost: "/".into(),
            name: "q".into(),
            auto_delete: self.auto_delete,
            is_history: false,
            settings: self.settings.clone().into(),
        })
    }

    fn is_missing(&self, queue: QueueId) -> bool {
        queue != QUEUE
    }

    fn silent_for(&self, _: NodeId) -> Option<Duration> {
        (!self.is_unlinked).then_some(Duration::from_millis(self.silence_ms))
    }

    fn may_return(&self, _: NodeId) -> bool {
        self.may_return
    }

    fn unreserved_bytes_max(&self) -> u32 {
        self.unreserved_bytes_max.unwrap_or(u32::MAX)
    }

    fn streams_may_grow(&self) -> bool {
        !self.is_short_of_space
    }

    fn keys_may_grow(&self, _queue: QueueId) -> bool {
        !self.is_key_budget_full
    }

    fn claim_log_space(&self, _: u64) -> bool {
        !self.is_disk_full
    }
}

#[derive(Clone, Debug)]
pub(super) struct Received {
    pub(super) consumer: u32,
    pub(super) position: u64,
    pub(super) redelivered: bool,
    pub(super) number: u64,
    pub(super) record: Bytes,
}

#[derive(Default)]
pub(super) struct Rig {
    pub(super) env: TestEnv,
    pub(super) now: StepTime,
    pub(super) out: LeaderOutput,
    pub(super) state: ShardState,
    pub(super) leader: QueueLeader,
    /// If set, proposed entries wait for [`Rig::commit`].
    pub(super) is_stalled: bool,
    proposed: VecDeque<Bytes>,
    /// If set, reads wait for [`Rig::read`].
    pub(super) has_slow_disk: bool,
    pending_read: Option<DiskRead>,
    pub(super) reads: usize,
    pub(super) pages: PageFiles,
    pub(super) wake: Option<Duration>,
    /// Unless set, the queue becomes idle after each iteration, and closes if it can.
    pub(super) keeps_active: bool,
    pub(super) batches: Vec<ShardBatch>,
    /// Whether new batches of publishes are sent as unawaited.
    pub(super) is_unawaited: bool,
    /// The term in which each unawaited batch was first sent.
    first_terms: BTreeMap<u64, u64>,
    /// Refused items, by batch.
    pub(super) outcomes: BTreeMap<u64, Vec<u32>>,
    /// The items that the last outcome has flagged, because their queue was deleted.
    pub(super) deleted_items: Vec<u32>,
    pub(super) responses: Vec<QueueResponse>,
    pub(super) last_request_id: u64,
    pub(super) received: Vec<Received>,
    pub(super) other_events: Vec<ToSession>,
}

pub(super) fn prefetch(prefetch: u32) -> Subscription {
    Subscription {
        no_ack: false,
        exclusive: false,
        prefetch,
        needs_permits: false,
    }
}

/// Compares the totals of the idle queues with a recomputation from the queues.
fn assert_idle_totals(leader: &mut QueueLeader, step: &mut StepContext<'_>) {
    let (mut expected, term, index) = (
        IdleTotals::default(),
        leader.term(),
        step.state.queue(QUEUE),
    );
    if let Some(closed) = leader.closed.get_mut(&QUEUE) {
        let stats = closed.stats();
        assert!(index.is_none_or(|index| index.bytes() == stats.sums.bytes));
        expected.add(QUEUE, &mut closed.definition, &stats);
    }
    if let Some(served) = leader.queues.get_mut(&QUEUE)
        && let Some(stats) = served.idle_stats.as_deref().copied()
    {
        let context = &mut QueueContext::new(QUEUE, term, step);
        let now = served.measure_idle(index, &mut HeadLookup::without_reads(), context);
        assert_eq!((now.sums, now.stream_lags), (stats.sums, stats.stream_lags));
        expected.add(QUEUE, &mut served.definition, &stats);
    }
    assert_eq!(leader.idle_totals, expected);
}

impl Rig {
    pub(super) fn in_memory(settings: QueueSettings) -> Self {
        #[cfg(feature = "mutants")]
        super::mutants::enable_mutant_from_env();
        let mut rig = Self::default();
        rig.env.settings = settings;
        rig.now = StepTime {
            wall_ms: 1_000_000,
            level: FeatureLevel::NEWEST,
            table_is_current: true,
            table_index: QUEUE.created_at(),
            ..rig.now
        };
        rig.act(|leader, step| leader.refresh_queue(QUEUE, step));
        rig
    }

    pub(super) fn replicated(settings: QueueSettings) -> Self {
        let mut rig = Self::in_memory(settings);
        rig.elect();
        rig.finish_recovery();
        rig
    }

    /// Returns an unreplicated queue whose records are paged after each iteration, to files of 1 KiB.
    pub(super) fn paged(settings: QueueSettings) -> Self {
        let mut rig = Self::in_memory(settings);
        rig.leader = QueueLeader::with_paging(PageSizes {
            backlog_bytes_min: 1,
            file_bytes: 1024,
        });
        rig.act(|leader, step| leader.refresh_queue(QUEUE, step));
        rig
    }

    /// Returns the kinds of queues that need no disk read for a new message.
    pub(super) fn unpaged(settings: &QueueSettings) -> [Self; 2] {
        [
            Self::in_memory(settings.clone()),
            Self::replicated(settings.clone()),
        ]
    }

    pub(super) fn each_kind(settings: &QueueSettings) -> [Self; 3] {
        [
            Self::in_memory(settings.clone()),
            Self::paged(settings.clone()),
            Self::replicated(settings.clone()),
        ]
    }

    /// Sets whether the routing table has yet to apply the queue's declaration.
    pub(super) fn set_table_stale(&mut self, is_stale: bool) {
        self.env.is_table_stale = is_stale;
        self.now.table_index = QUEUE.created_at() - u64::from(is_stale);
    }

    /// Runs one iteration that consists of `call`.
    pub(super) fn step<R>(
        &mut self,
        call: impl FnOnce(&mut QueueLeader, &mut StepContext<'_>) -> R,
    ) -> R {
        let mut step = StepContext {
            now: self.now,
            state: &self.state,
            env: &self.env,
            out: &mut self.out,
        };
        let result = call(&mut self.leader, &mut step);
        self.wake = self
            .leader
            .end_iteration(&mut step)
            .map(|after| self.now.monotonic + after);
        let is_ticked = |served: &ServedQueue| !served.is_dirty && served.idle_stats.is_none();
        if !self.keeps_active && self.leader.queues.get(&QUEUE).is_some_and(|s| is_ticked(s)) {
            self.leader.deactivate(QUEUE, &mut step);
        }
        assert_idle_totals(&mut self.leader, &mut step);
        self.pending_read = self.pending_read.take().or(self.leader.next_read(&step));
        self.pages.start_io(&mut self.leader, &mut step);
        self.proposed.extend(std::iter::from_fn(|| {
            Some(Bytes::from(
                self.leader.next_entry(self.now.monotonic)?.concat(),
            ))
        }));
        for event in self.out.outbox.take().into_values().flatten() {
            self.record_event(event);
        }
        result
    }

    /// Runs `call`, then all commits, reads and iterations that follow without time passing.
    pub(super) fn act<R>(
        &mut self,
        call: impl FnOnce(&mut QueueLeader, &mut StepContext<'_>) -> R,
    ) -> R {
        let result = self.step(call);
        for _ in 0..10_000 {
            if !self.is_stalled && !self.proposed.is_empty() {
                self.commit();
            } else if !self.has_slow_disk && self.pending_read.is_some() {
                self.read();
            } else if !self.has_slow_disk && self.pages.has_read() {
                self.read_pages();
            } else if !self.pages.has_slow_writes && self.pages.has_write() {
                self.write_page_file();
            } else if self.wake.is_some_and(|wake| wake <= self.now.monotonic) {
                self.step(|_, _| ());
            } else {
                return result;
            }
        }
        panic!("the leader did not become idle");
    }

    fn record_event(&mut self, event: ToSession) {
        match event {
            ToSession::Deliveries(deliveries)
            | ToSession::Response {
                response: QueueResponse::GetOk { deliveries, .. },
                ..
            } => {
                for DeliveryItem {
                    position,
                    consumer,
                    block,
                    offset,
                    len,
                    redelivered,
                } in deliveries.items
                {
                    let record = deliveries.blocks[block as usize]
                        .slice(offset as usize..(offset + len) as usize);
                    self.received.push(Received {
                        consumer,
                        position,
                        redelivered,
                        number: number_of(&record),
                        record,
                    });
                }
            }
            ToSession::Response { response, .. } => self.responses.push(response),
            ToSession::Published {
                number, refused, ..
            } => {
                let (refused, flagged) = refused
                    .iter()
                    .partition(|n| **n < crate::protocol::DELETED_QUEUE_FLAG);
                self.outcomes.insert(number, refused);
                self.deleted_items = flagged;
            }
            ToSession::RequestPermits { .. }
            | ToSession::Offer { .. }
            | ToSession::ReturnPermits { .. }
            | ToSession::Reserve { .. }
            | ToSession::Held { .. }
            | ToSession::Cancelled { .. }
            | ToSession::Activity { .. }
            | ToSession::Link(_)
            | ToSession::TimedOut { .. } => self.other_events.push(event),
        }
    }

    /// Applies the oldest in-flight entry.
    pub(super) fn commit(&mut self) {
        let (entry, mut effects) = (self.proposed.pop_front().unwrap(), Vec::new());
        let index = self.env.log.len() as u64;
        self.env.log.push(entry.clone());
        self.state
            .apply(index, &entry, &mut |effect| effects.push(effect))
            .unwrap();
        self.step(|leader, step| leader.handle_applied((leader.term(), &entry), &effects, step));
    }

    /// Applies all in-flight entries, and those that are proposed as a result.
    pub(super) fn commit_all(&mut self) {
        while !self.proposed.is_empty() {
            self.commit();
        }
    }

    /// Performs the pending read.
    pub(super) fn read(&mut self) {
        self.read_while(|_| ());
    }

    /// Performs the pending read, and runs `meanwhile` before the leader receives the result.
    pub(super) fn read_while(&mut self, meanwhile: impl FnOnce(&mut Self)) {
        let wanted = self.pending_read.take().unwrap();
        let result = wanted.perform(&mut &self.env);
        self.reads += 1;
        meanwhile(self);
        self.step(|leader, step| leader.complete_read(&result, step));
    }

    /// Advances the clock, running only the iterations that the leader has scheduled.
    pub(super) fn advance(&mut self, ms: u64) {
        let end = self.now.monotonic + Duration::from_millis(ms);
        loop {
            let wake = self.wake.filter(|wake| *wake <= end);
            self.now.wall_ms += (wake.unwrap_or(end) - self.now.monotonic).as_millis() as u64;
            self.now.monotonic = wake.unwrap_or(end);
            if wake.is_none() {
                return;
            }
            self.act(|_, _| ());
        }
    }

    /// Makes the leader propose its pending changes, and advances the clock by 5 ms.
    pub(super) fn flush(&mut self) {
        self.advance(5);
        self.act(|leader, _| {
            if let Some(term) = &mut leader.term {
                term.proposals.hurry();
            }
        });
    }

    /// Replaces the leader, discarding uncommitted entries. The new leader starts from the state
    /// after an encode and decode round trip.
    pub(super) fn elect(&mut self) {
        self.elect_with(|leader, step| leader.refresh_queue(QUEUE, step));
    }

    /// Like [`Rig::elect`], but the new leader runs `take_over` instead of refreshing the queue.
    pub(super) fn elect_with(
        &mut self,
        take_over: impl FnOnce(&mut QueueLeader, &mut StepContext<'_>),
    ) {
        let queues = self
            .state
            .queues()
            .map(|(id, index)| (id, QueueIndex::decode(&index.encode()).unwrap()));
        let refusals = Refusals::decode(&self.state.refusals().encode()).unwrap();
        self.state = ShardState::restore(
            queues,
            self.state.sessions(),
            refusals,
            self.state.applied(),
        );
        (self.proposed, self.pending_read, self.out, self.is_stalled) = Default::default();
        let term = (ShardId(0), self.leader.term() + 1);
        let previous_leader = self.env.was_leader.then_some(NODE);
        let timeouts = [400, 2_000, 6_000].map(Duration::from_millis);
        let recovery =
            ConsumerRecovery::new([NODE].into(), previous_leader, self.now.monotonic, timeouts);
        self.leader = QueueLeader::for_shard(term, &self.state, recovery);
        self.act(|leader, step| {
            leader.set_lease_valid(true, step);
            take_over(leader, step);
        });
    }

    pub(super) fn finish_recovery(&mut self) {
        self.act(|leader, step| leader.node_reattached(NODE, step));
    }

    /// Lets the leader propose all pending changes, then replaces it if the queue is replicated.
    pub(super) fn fail_over(&mut self) {
        self.flush();
        if self.leader.term() > 0 {
            self.elect();
            self.finish_recovery();
        }
    }

    pub(super) fn move_to_store(&mut self) {
        let mut moved = Vec::new();
        for (_, index) in self.state.queues_mut() {
            moved.extend(index.in_log(u64::MAX).map(|(_, extent)| extent.clone()));
            index.moved_to_store(u64::MAX);
        }
        for extent in moved {
            let ExtentLocation::Entry {
                index,
                items_at,
                block_at,
            } = extent.location
            else {
                continue;
            };
            let entry = &self.env.log[index as usize];
            for n in (0..extent.count).filter(|n| extent.is_live(*n)) {
                let (start, len) = record_at(entry, items_at, block_at, n).unwrap();
                let value = stored::value(
                    entry.slice(start as usize..(start + len) as usize),
                    extent.summary.arrived_ms,
                );
                self.env.store.insert(extent.first + u64::from(n), value);
            }
        }
    }

    pub(super) fn set_settings(&mut self, settings: QueueSettings) {
        self.env.settings = settings;
        self.act(|leader, step| leader.refresh_queue(QUEUE, step));
    }

    /// Publishes one batch. Returns its refused items, or `None` if it has no outcome yet.
    pub(super) fn publish(
        &mut self,
        messages: impl IntoIterator<Item = TestMessage>,
    ) -> Option<Vec<u32>> {
        let (mut block, mut items) = (Vec::new(), Vec::new());
        for message in messages {
            // Mix both record formats, as in a queue that has been through an upgrade.
            let record = if message.number % 2 == 0 {
                message.extended_record()
            } else {
                message.record()
            };
            items.push(PublishItem {
                queue: QUEUE,
                offset: block.len() as u32,
                len: record.len() as u32,
            });
            block.extend(record);
        }
        self.batch(items, block.into(), Vec::new())
    }

    /// Applies an entry as an old release wrote it, with only a batch and what `append` adds. The caller
    /// must elect a new leader afterwards.
    pub(super) fn apply_old_entry(
        &mut self,
        messages: impl IntoIterator<Item = TestMessage>,
        arrived_ms: Option<u64>,
        append: impl FnOnce(&mut EntryBuilder),
    ) {
        let (mut entry, mut block, mut items) = (EntryBuilder::default(), Vec::new(), Vec::new());
        for record in messages.into_iter().map(|message| message.record()) {
            items.push((QUEUE, block.len() as u32, record.len() as u32));
            block.extend(record);
        }
        if let Some(arrived_ms) = arrived_ms {
            entry.time(arrived_ms);
        }
        let session = SessionId {
            number: SESSION.number + 1,
            ..SESSION
        };
        entry.batch(session, 1, items.into_iter(), &[], &block);
        entry.session_ended(session);
        append(&mut entry);
        let (index, entry) = (self.env.log.len() as u64, entry.take());
        self.state.apply(index, &entry, &mut |_| ()).unwrap();
        self.env.log.push(entry);
    }

    pub(super) fn settle(&mut self, got: &Received, settlement: Settlement) {
        let settled = SettlementItem {
            queue: QUEUE,
            consumer: got.consumer,
            position: got.position,
            settlement,
        };
        self.batch(Vec::new(), Bytes::new(), vec![settled]);
    }

    /// Acknowledges all received messages in one batch, and returns their byte credit.
    pub(super) fn accept_received(&mut self) {
        let received = std::mem::take(&mut self.received);
        let accept = |got: &Received| SettlementItem {
            queue: QUEUE,
            consumer: got.consumer,
            position: got.position,
            settlement: Settlement::Accept,
        };
        let consumers: BTreeSet<u32> = received.iter().map(|got| got.consumer).collect();
        for number in consumers {
            self.control(number, ControlAction::Credit(u32::MAX));
        }
        self.batch(
            Vec::new(),
            Bytes::new(),
            received.iter().map(accept).collect(),
        );
    }

    pub(super) fn batch(
        &mut self,
        items: Vec<PublishItem>,
        block: Bytes,
        settled: Vec<SettlementItem>,
    ) -> Option<Vec<u32>> {
        let number = self.batches.len() as u64 + 1;
        if self.is_unawaited && !items.is_empty() {
            self.first_terms.insert(number, self.leader.term());
        }
        self.batches.push(ShardBatch {
            shard: ShardId(0),
            session: SESSION,
            number,
            items,
            settled,
            block,
        });
        self.send(number)
    }

    /// Sends or resends the batch with this number.
    pub(super) fn send(&mut self, number: u64) -> Option<Vec<u32>> {
        let batch = self.batches[number as usize - 1].clone();
        self.outcomes.remove(&number);
        let first_term = self.first_terms.get(&number).copied();
        self.act(|leader, step| {
            if let Some(first_term) = first_term {
                return leader.handle_unawaited_batch(UnawaitedBatch { first_term, batch }, step);
            }
            if leader.term() > 0 {
                return leader.handle_shard_batch(batch, step);
            }
            let ShardBatch {
                session,
                items,
                settled,
                block,
                ..
            } = batch;
            leader.settle(session, &settled, step);
            leader.publish(
                &PublishBatch {
                    session,
                    number,
                    items,
                    block,
                },
                step,
            );
        });
        self.outcomes.get(&number).cloned()
    }

    pub(super) fn request(&mut self, kind: QueueRequestKind) -> Option<QueueResponse> {
        self.last_request_id += 1;
        let request = QueueRequest {
            session: SESSION,
            id: self.last_request_id,
            queue: QUEUE,
            kind,
        };
        self.responses.clear();
        self.act(|leader, step| leader.handle_request(request, step));
        self.responses.pop()
    }

    pub(super) fn operate(&mut self, operation: QueueOperation) -> Option<QueueResponse> {
        self.request(QueueRequestKind::Admin(operation.into()))
    }

    pub(super) fn browse(&mut self, set: MessageSet) -> Vec<BrowsedMessage> {
        let mut all: Vec<BrowsedMessage> = Vec::new();
        loop {
            let after = all.last().map(|found| found.cursor);
            let browse = QueueOperation::Browse {
                set,
                after,
                before: u64::MAX,
                count: 7,
            };
            let Some(QueueResponse::Browsed { messages, .. }) = self.operate(browse) else {
                panic!("expected a browse response")
            };
            if messages.is_empty() {
                return all;
            }
            all.extend(messages);
        }
    }

    /// Returns the numbers of the ready messages, in delivery order.
    pub(super) fn ready(&mut self) -> Vec<u64> {
        self.browse(MessageSet::Ready)
            .iter()
            .map(|found| number_of(&found.record))
            .collect()
    }

    pub(super) fn get(&mut self) -> Option<Received> {
        self.request(QueueRequestKind::Get {
            consumer: GETTER,
            no_ack: false,
        });
        self.received.pop_if(|got| got.consumer == GETTER)
    }

    pub(super) fn consume(&mut self, consumer: u32, limit: u32, priority: i32) {
        self.request(QueueRequestKind::ConsumerOptions {
            consumer,
            options: ConsumerOptions {
                priority,
                ..ConsumerOptions::default()
            },
        });
        self.request(QueueRequestKind::Consume {
            consumer,
            subscription: prefetch(limit),
            tag: Vec::new(),
        });
    }

    pub(super) fn reattach(
        &mut self,
        consumer: u32,
        limit: Option<u32>,
        unacked: &[u64],
    ) -> Vec<u64> {
        let kind = QueueRequestKind::Reattach {
            consumer,
            subscription: limit.map(prefetch),
            unacked: unacked.to_vec(),
        };
        let Some(QueueResponse::Attached { lost }) = self.request(kind) else {
            panic!("not attached")
        };
        lost
    }

    pub(super) fn release(&mut self, number: u32) {
        self.control(number, ControlAction::Release);
    }

    pub(super) fn control(&mut self, number: u32, action: ControlAction) {
        let consumer = ConsumerId {
            session: SESSION,
            number,
        };
        self.act(|leader, step| {
            leader.handle_control(
                &ConsumerControl {
                    consumer,
                    queue: QUEUE,
                    action,
                },
                step,
            )
        });
    }

    /// Returns the consumer and message number of each delivery since the last call.
    pub(super) fn delivered(&mut self) -> Vec<(u32, u64)> {
        self.received
            .drain(..)
            .map(|got| (got.consumer, got.number))
            .collect()
    }

    /// Takes the emitted dead letters and reports `outcome` to the leader for each.
    pub(super) fn forward(&mut self, outcome: DeadLetterOutcome) -> Vec<(u64, DeathReason)> {
        let letters: Vec<DeadLetter> = self
            .out
            .dead_letters
            .drain(..)
            .flat_map(|sent| sent.letters)
            .collect();
        let outcomes: Vec<_> = letters
            .iter()
            .map(|letter| (letter.position, outcome))
            .collect();
        self.act(|leader, step| leader.complete_dead_letters(QUEUE, &outcomes, step));
        letters
            .iter()
            .map(|letter| (number_of(&letter.record), letter.reason))
            .collect()
    }

    pub(super) fn stats(&mut self) -> (MessageCounts, QueueGauges) {
        let (counts, stats) = self
            .act(|leader, step| leader.queue_stats(QUEUE, step))
            .unwrap_or_default();
        (counts, stats.details)
    }
}

//! An open queue together with its leader's bookkeeping: waiting requests, timers and statistics.

use super::totals::IdleStats;
use crate::leader::context::QueueContext;
use crate::leader::deletion::idle::IdleTimer;
use crate::leader::sessions::requests::CATCH_UP_TIMEOUT;
use crate::leader::sessions::waiting::WaitingRequests;
use crate::leader::streams::ServedStream;
use crate::leader::term::ShardTerm;
use crate::leader::{QueueDefinition, StepContext};
use crate::protocol::QueueResponse;
use crate::protocol::link::LinkGrant;
use crate::queue::{HeadLookup, MemoryUse, Queue, QueueEnv, ServiceMode};
use crate::replica::index::{ExtentLocation, QueueIndex};
use crate::stats::{FlowMeter, FlowStats, GroupStats, MessageCounts, QueueGauges, QueueSums};
use crate::types::dead_letter_source::DeadLetterSource;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_model::{ConsumerId, ConsumerOptions, Credit, QueueId, QueueSettings};

#[derive(Debug)]
pub(in crate::leader) struct ServedQueue {
    pub(in crate::leader) queue: Queue,
    pub(in crate::leader) definition: QueueDefinition,
    /// The last source that was logged for the queue's dead letters, once it has any.
    pub(in crate::leader) dead_letter_source: Option<Arc<DeadLetterSource>>,
    /// Set if the queue is a stream. `queue` then stays empty.
    pub(in crate::leader) stream: Option<Box<ServedStream>>,
    /// Deletions in flight. The queue is closed to publishes while there are any.
    pub(in crate::leader) deletions: u32,
    /// Whether the queue stays blocked until it is deleted. The log entry may still be in flight.
    pub(in crate::leader) is_sealed: bool,
    /// Requests that wait until the queue can respond.
    pub(in crate::leader) waiting: WaitingRequests,
    /// Options of consumers that are about to be attached.
    pub(in crate::leader) consumer_options: BTreeMap<ConsumerId, ConsumerOptions>,
    /// Initial credit of consumers that are about to be attached, if it is not the full window.
    pub(in crate::leader) initial_credit: BTreeMap<ConsumerId, Credit>,
    /// Grants of link consumers that are about to be attached.
    pub(in crate::leader) link_grants: BTreeMap<ConsumerId, LinkGrant>,
    /// The id of each consumer's reattach request, kept while claims are unresolved.
    pub(in crate::leader) reattaches: BTreeMap<ConsumerId, u64>,
    /// The id of each getter's last served request.
    pub(in crate::leader) last_gets: BTreeMap<ConsumerId, u64>,
    /// The number of the term's entry with the queue's last publish.
    pub(in crate::leader) last_publish_entry: u64,
    /// Whether a consumer or getter has requested messages from this leader.
    pub(in crate::leader) was_consumed_from: bool,
    pub(in crate::leader) idle: IdleTimer,
    pub(in crate::leader) had_consumers: bool,
    /// The time of the last activity, and the total of the flow counters at that time.
    pub(in crate::leader) last_activity: (u64, u64),
    pub(in crate::leader) meter: FlowMeter,
    /// Whether the queue is in the leader's dirty list.
    pub(in crate::leader) is_dirty: bool,
    /// The time under which the queue is registered in the leader's timers.
    pub(in crate::leader) wake_ms: Option<u64>,
    /// The queue's share of the leader's memory use.
    pub(in crate::leader) memory: MemoryUse,
    pub(in crate::leader) key_bytes: u64,
    /// The leader's settings version when the definition was last compared with the routing table.
    pub(in crate::leader) settings_version: u32,
    /// The time under which the queue is registered for its next review.
    pub(in crate::leader) review_at: Option<Duration>,
    /// Whether the next tick is that review.
    pub(in crate::leader) is_under_review: bool,
    /// The queue's share of the leader's totals, while it is idle.
    pub(in crate::leader) idle_stats: Option<Box<IdleStats>>,
}

impl ServedQueue {
    pub(in crate::leader) fn new(
        id: QueueId,
        definition: QueueDefinition,
        term: Option<&ShardTerm>,
        step: &mut StepContext<'_>,
    ) -> Self {
        let (settings, now) = (definition.settings.clone(), step.now);
        let stream = settings
            .stream
            .map(|_| Box::new(ServedStream::new(step.state.stream(id))));
        let mut queue = match term {
            None => Queue::new(settings),
            Some(term) => {
                let (index, empty) = (step.state.queue(id), QueueIndex::default());
                let context = &QueueContext::new(id, term.number, step);
                Queue::restore(
                    settings,
                    index.filter(|_| stream.is_none()).unwrap_or(&empty),
                    term.inherited(id),
                    context,
                )
            }
        };
        if let Some(term) = term.filter(|term| term.inherited(id) > 0) {
            queue.empty_bucket(term.recovery.started_at().as_millis() as u64);
        }
        // This applies to a stream too, whose queue is not built from its index.
        if let Some(logged) = step.state.queue(id).and_then(QueueIndex::load_state)
            && let Some(load) = queue.load_state_mut()
        {
            load.clone_from(logged);
        }
        queue.name = definition.name.clone();
        let unused_ms = step.state.queue(id).map_or(0, QueueIndex::unused_ms);
        let idle = IdleTimer::new(now.wall_ms, unused_ms);
        Self {
            stream,
            is_sealed: step.state.queue(id).is_some_and(QueueIndex::is_sealed),
            last_activity: (now.wall_ms, 0),
            ..Self::with_queue(queue, definition, idle, FlowMeter::new(now.monotonic))
        }
    }

    /// Returns a queue without any requests or history of use.
    pub(in crate::leader) fn with_queue(
        queue: Queue,
        definition: QueueDefinition,
        idle: IdleTimer,
        meter: FlowMeter,
    ) -> Self {
        Self {
            queue,
            definition,
            dead_letter_source: None,
            stream: None,
            deletions: 0,
            is_sealed: false,
            waiting: WaitingRequests::default(),
            consumer_options: BTreeMap::new(),
            initial_credit: BTreeMap::new(),
            link_grants: BTreeMap::new(),
            reattaches: BTreeMap::new(),
            last_gets: BTreeMap::new(),
            last_publish_entry: 0,
            was_consumed_from: false,
            idle,
            had_consumers: false,
            last_activity: (0, 0),
            meter,
            is_dirty: false,
            wake_ms: None,
            memory: MemoryUse::default(),
            key_bytes: 0,
            settings_version: 0,
            review_at: None,
            is_under_review: false,
            idle_stats: None,
        }
    }

    /// Whether the queue may be used without [`crate::leader::QueueLeader::activate`].
    #[inline]
    pub(in crate::leader) fn is_active(&self, settings_version: u32) -> bool {
        self.idle_stats.is_none() && self.settings_version == settings_version
    }

    pub(in crate::leader) fn set_settings(&mut self, settings: Arc<QueueSettings>) {
        self.definition.settings = settings.clone();
        self.queue.set_settings(settings);
    }

    /// Replaces the queue's share of `total` with its current memory use.
    pub(in crate::leader) fn update_memory(&mut self, total: &mut MemoryUse) {
        let memory = self.queue.memory();
        *total = *total + memory - std::mem::replace(&mut self.memory, memory);
    }

    pub(in crate::leader) fn counts(&self) -> MessageCounts {
        match &self.stream {
            None => self.queue.counts(),
            Some(stream) => MessageCounts {
                ready: stream.messages,
                consumers: stream.readers.len() as u32,
                ..MessageCounts::default()
            },
        }
    }

    pub(in crate::leader) fn has_consumers(&self) -> bool {
        self.queue.counts().consumers > 0
    }

    /// Runs the queue's due work. Returns the time of its next tick, and whether its last consumer
    /// has timed out.
    pub(in crate::leader) fn tick(
        &mut self,
        context: &mut QueueContext<'_>,
    ) -> (Option<u64>, bool) {
        let (now_ms, had_consumers) = (context.now_ms(), self.has_consumers());
        let was_busy = self.queue.is_busy() && !self.waiting.is_empty();
        let wake_ms = self.queue.tick(context);
        let is_in_use = self.was_consumed_from || self.queue.mode() == ServiceMode::Full;
        let review_ms = self.queue.review_horizon(is_in_use, now_ms);
        let has_consumers = self.has_consumers();
        if std::mem::replace(&mut self.had_consumers, has_consumers) || had_consumers {
            self.idle.since_ms = now_ms;
        }
        let moved = self.queue.flow.moved();
        if moved != self.last_activity.1 {
            self.last_activity = (now_ms, moved);
        }
        let can_respond = was_busy && !self.queue.is_busy();
        // Wake up in time to respond to waiting requests even if the disk is slow.
        let is_awaited = self.queue.is_behind() && !self.waiting.is_empty();
        let timeout_ms = is_awaited.then(|| now_ms + CATCH_UP_TIMEOUT.as_millis() as u64);
        let wake_ms = wake_ms.into_iter().chain(timeout_ms).chain(review_ms).min();
        (
            can_respond.then_some(now_ms).or(wake_ms),
            had_consumers && !has_consumers,
        )
    }

    pub(in crate::leader) fn stats(
        &mut self,
        index: Option<&QueueIndex>,
        now: Duration,
        context: &mut QueueContext<'_>,
    ) -> (MessageCounts, FlowStats) {
        let (counts, details) = self.measure(index, &mut HeadLookup::with_reads(), context);
        let (flow, has_consumers) = (self.queue.flow, self.has_consumers());
        (counts, self.meter.stats(now, flow, details, has_consumers))
    }

    /// Returns the queue's share of the totals of idle queues.
    pub(in crate::leader) fn measure_idle(
        &mut self,
        index: Option<&QueueIndex>,
        heads: &mut HeadLookup,
        context: &mut QueueContext<'_>,
    ) -> IdleStats {
        let (counts, gauges) = self.measure(index, heads, context);
        let has_ready = self.queue.counts().ready > 0;
        IdleStats {
            sums: QueueSums::of(&counts, &gauges, self.queue.flow),
            oldest_ms: has_ready.then(|| context.now_ms() - gauges.oldest_age_ms),
            has_notable_groups: gauges.groups.is_some_and(GroupStats::is_notable),
            is_full: gauges.is_full,
            stream_lags: gauges
                .stream
                .map(|lags| [lags.consumer_lag, lags.stored_offset_lag]),
        }
    }

    fn measure(
        &mut self,
        index: Option<&QueueIndex>,
        heads: &mut HeadLookup,
        context: &mut QueueContext<'_>,
    ) -> (MessageCounts, QueueGauges) {
        let arrived_ms = |position| {
            let (extent, _) = index?.find(position)?;
            let is_exact =
                extent.location != ExtentLocation::Stored && extent.summary.arrived_ms > 0;
            is_exact.then_some(extent.summary.arrived_ms)
        };
        let details = QueueGauges {
            active_ms: self.last_activity.0,
            stream: self
                .stream
                .as_ref()
                .zip(index.and_then(QueueIndex::stream))
                .map(|(served, stream)| served.gauges(stream)),
            ..self.queue.gauges(arrived_ms, heads, context)
        };
        let mut counts = self.counts();
        counts.bytes = index.map_or(counts.bytes, QueueIndex::bytes);
        (counts, details)
    }

    /// Describes the queue as RabbitMQ's reply texts do.
    pub(in crate::leader) fn description(&self) -> String {
        let QueueDefinition { vhost, name, .. } = &self.definition;
        format!("queue '{name}' in vhost '{vhost}'")
    }

    /// Builds a refusal whose text is the queue's description followed by `condition`.
    pub(in crate::leader) fn refusal(&self, code: u16, condition: &str) -> QueueResponse {
        let text = format!("{} {condition}", self.description());
        QueueResponse::Refused { code, text }
    }
}

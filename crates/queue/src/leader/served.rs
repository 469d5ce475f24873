//! A queue with what its leader knows beside it.

use super::questions::CATCH_UP_TIMEOUT;
use super::serving::ShardTerm;
use super::surroundings::QueueContext;
use super::unused::IdleTimer;
use super::{QueueDefinition, StepContext};
use crate::calls::{QueueRequest, QueueResponse};
use crate::index::{ExtentLocation, QueueIndex};
use crate::numbers::{FlowMeter, FlowStats, MessageCounts, QueueGauges};
use crate::queue::{Queue, QueueEnv};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_model::{ConsumerId, ConsumerOptions, QueueId, QueueSettings};

#[derive(Debug)]
pub(super) struct ServedQueue {
    pub(super) queue: Queue,
    pub(super) definition: QueueDefinition,
    /// Deletions under way: while there are any, the queue is closed to publishes.
    pub(super) deletions: u32,
    /// Questions that wait until the queue may answer them, and since when.
    pub(super) waiting: Vec<(Duration, QueueRequest)>,
    /// Of consumers that are about to be attached.
    pub(super) consumer_options: BTreeMap<ConsumerId, ConsumerOptions>,
    /// While claims are open: the question by which each consumer was attached again.
    pub(super) reattaches: BTreeMap<ConsumerId, u64>,
    /// The question of each getter that was answered last.
    pub(super) last_gets: BTreeMap<ConsumerId, u64>,
    /// This leader was asked for its messages.
    pub(super) was_consumed_from: bool,
    pub(super) idle: IdleTimer,
    had_consumers: bool,
    /// When its flow last grew, and to what.
    last_activity: (u64, u64),
    pub(super) meter: FlowMeter,
    /// It is listed among the leader's stirred queues.
    pub(super) is_dirty: bool,
    /// It is listed among the leader's wakes, under this time.
    pub(super) wake_ms: Option<u64>,
    /// Its part of the leader's.
    pub(super) memory_bytes: u64,
}

impl ServedQueue {
    pub(super) fn new(
        id: QueueId,
        definition: QueueDefinition,
        term: Option<&ShardTerm>,
        step: &mut StepContext<'_>,
    ) -> Self {
        let (settings, now) = (definition.settings.clone(), step.now);
        let queue = match term {
            None => Queue::new(settings),
            Some(term) => {
                let (index, empty) = (step.state.queue(id), QueueIndex::default());
                let context = &QueueContext::new(id, term.number, step);
                Queue::restore(
                    settings,
                    index.unwrap_or(&empty),
                    term.inherited(id),
                    context,
                )
            }
        };
        Self {
            queue,
            definition,
            deletions: 0,
            waiting: Vec::new(),
            consumer_options: BTreeMap::new(),
            reattaches: BTreeMap::new(),
            last_gets: BTreeMap::new(),
            was_consumed_from: false,
            idle: IdleTimer::new(
                now.wall_ms,
                step.state.queue(id).map_or(0, QueueIndex::unused_ms),
            ),
            had_consumers: false,
            last_activity: (now.wall_ms, 0),
            meter: FlowMeter::new(now.monotonic),
            is_dirty: false,
            wake_ms: None,
            memory_bytes: 0,
        }
    }

    pub(super) fn set_settings(&mut self, settings: Arc<QueueSettings>) {
        self.definition.settings = settings.clone();
        self.queue.set_settings(settings);
    }

    pub(super) fn has_consumers(&self) -> bool {
        self.queue.counts().consumers > 0
    }

    /// Returns when it wants to be tended again, and whether its last consumer has timed out.
    pub(super) fn tick(&mut self, context: &mut QueueContext<'_>) -> (Option<u64>, bool) {
        let (now_ms, had_consumers) = (context.now_ms(), self.has_consumers());
        let was_busy = self.queue.is_busy() && !self.waiting.is_empty();
        let wake_ms = self.queue.tick(context);
        let has_consumers = self.has_consumers();
        if std::mem::replace(&mut self.had_consumers, has_consumers) || had_consumers {
            self.idle.since_ms = now_ms;
        }
        let flow = &self.queue.flow;
        let moved = flow.publish + flow.deliver_get() + flow.ack;
        if moved != self.last_activity.1 {
            self.last_activity = (now_ms, moved);
        }
        let can_respond = was_busy && !self.queue.is_busy();
        // Questions do not wait for a disk that takes long.
        let is_awaited = self.queue.is_behind() && !self.waiting.is_empty();
        let timeout_ms = is_awaited.then(|| now_ms + CATCH_UP_TIMEOUT.as_millis() as u64);
        let wake_ms = wake_ms.into_iter().chain(timeout_ms).min();
        (
            can_respond.then_some(now_ms).or(wake_ms),
            had_consumers && !has_consumers,
        )
    }

    pub(super) fn stats(
        &mut self,
        index: Option<&QueueIndex>,
        now: Duration,
        context: &mut QueueContext<'_>,
    ) -> (MessageCounts, FlowStats) {
        let arrived_ms = |position| {
            let (extent, _) = index?.find(position)?;
            let is_exact =
                extent.location != ExtentLocation::Stored && extent.summary.arrived_ms > 0;
            is_exact.then_some(extent.summary.arrived_ms)
        };
        let details = QueueGauges {
            active_ms: self.last_activity.0,
            ..self.queue.gauges(arrived_ms, context)
        };
        let mut counts = self.queue.counts();
        counts.bytes = index.map_or(counts.bytes, QueueIndex::bytes);
        (counts, self.meter.stats(now, self.queue.flow, details))
    }

    /// The queue as RabbitMQ's texts name it.
    pub(super) fn description(&self) -> String {
        let QueueDefinition { vhost, name, .. } = &self.definition;
        format!("queue '{name}' in vhost '{vhost}'")
    }

    /// A refusal that says that the queue is so.
    pub(super) fn refusal(&self, code: u16, condition: &str) -> QueueResponse {
        let text = format!("{} {condition}", self.description());
        QueueResponse::Refused { code, text }
    }
}

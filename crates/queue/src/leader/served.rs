//! A queue with what its leader knows beside it.

use super::questions::COUNT_WAIT_MAX;
use super::serving::Term;
use super::surroundings::Surroundings;
use super::unused::Unused;
use super::{Definition, Turn};
use crate::calls::{Answer, Question};
use crate::index::{Index, Location};
use crate::numbers::{Counts, Details, Meter, Stats};
use crate::queue::{Context, Queue};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_model::{ConsumerId, QueueId, Rules, Terms};

#[derive(Debug)]
pub(super) struct Served {
    pub(super) queue: Queue,
    pub(super) definition: Definition,
    /// Deletions under way: while there are any, the queue is closed to publishes.
    pub(super) deletions: u32,
    /// Questions that wait until the queue may answer them, and since when.
    pub(super) waiting: Vec<(Duration, Question)>,
    /// Of consumers that are about to be attached.
    pub(super) terms: BTreeMap<ConsumerId, Terms>,
    /// While claims are open: the question by which each consumer was attached again.
    pub(super) reattaches: BTreeMap<ConsumerId, u64>,
    /// The question of each getter that was answered last.
    pub(super) last_gets: BTreeMap<ConsumerId, u64>,
    /// This leader was asked for its messages.
    pub(super) is_asked_for: bool,
    pub(super) unused: Unused,
    had_consumers: bool,
    /// When its flow last grew, and to what.
    active: (u64, u64),
    pub(super) meter: Meter,
    /// It is listed among the leader's stirred queues.
    pub(super) is_stirred: bool,
    /// It is listed among the leader's wakes, under this time.
    pub(super) wake_ms: Option<u64>,
    /// Its part of the leader's.
    pub(super) memory_bytes: u64,
}

impl Served {
    pub(super) fn new(
        id: QueueId,
        definition: Definition,
        term: Option<&Term>,
        turn: &mut Turn<'_>,
    ) -> Self {
        let (rules, now) = (definition.rules.clone(), turn.now);
        let queue = match term {
            None => Queue::new(rules),
            Some(term) => {
                let (index, empty) = (turn.state.queue(id), Index::default());
                let around = &Surroundings::new(id, term.number, turn);
                Queue::restore(rules, index.unwrap_or(&empty), term.inherited(id), around)
            }
        };
        Self {
            queue,
            definition,
            deletions: 0,
            waiting: Vec::new(),
            terms: BTreeMap::new(),
            reattaches: BTreeMap::new(),
            last_gets: BTreeMap::new(),
            is_asked_for: false,
            unused: Unused::new(
                now.wall_ms,
                turn.state.queue(id).map_or(0, Index::unused_ms),
            ),
            had_consumers: false,
            active: (now.wall_ms, 0),
            meter: Meter::new(now.steady),
            is_stirred: false,
            wake_ms: None,
            memory_bytes: 0,
        }
    }

    pub(super) fn set_rules(&mut self, rules: Arc<Rules>) {
        self.definition.rules = rules.clone();
        self.queue.set_rules(rules);
    }

    pub(super) fn has_consumers(&self) -> bool {
        self.queue.counts().consumers > 0
    }

    /// Returns when it wants to be tended again, and whether its last consumer has timed out.
    pub(super) fn tend(&mut self, around: &mut Surroundings<'_>) -> (Option<u64>, bool) {
        let (now_ms, before) = (around.now_ms(), self.has_consumers());
        let was_busy = self.queue.is_busy() && !self.waiting.is_empty();
        let wake_ms = self.queue.tend(around);
        let has_consumers = self.has_consumers();
        if std::mem::replace(&mut self.had_consumers, has_consumers) || before {
            self.unused.since_ms = now_ms;
        }
        let flow = &self.queue.flow;
        let moved = flow.publish + flow.deliver_get() + flow.ack;
        if moved != self.active.1 {
            self.active = (now_ms, moved);
        }
        let may_answer = was_busy && !self.queue.is_busy();
        // Questions do not wait for a disk that takes long.
        let is_awaited = self.queue.is_behind() && !self.waiting.is_empty();
        let impatient_ms = is_awaited.then(|| now_ms + COUNT_WAIT_MAX.as_millis() as u64);
        let wake_ms = wake_ms.into_iter().chain(impatient_ms).min();
        (
            may_answer.then_some(now_ms).or(wake_ms),
            before && !has_consumers,
        )
    }

    pub(super) fn numbers(
        &mut self,
        index: Option<&Index>,
        now: Duration,
        around: &mut Surroundings<'_>,
    ) -> (Counts, Stats) {
        let arrived_ms = |position| {
            let (extent, _) = index?.find(position)?;
            let is_exact = extent.location != Location::Stored && extent.traits.arrived_ms > 0;
            is_exact.then_some(extent.traits.arrived_ms)
        };
        let details = Details {
            active_ms: self.active.0,
            ..self.queue.details(arrived_ms, around)
        };
        let mut counts = self.queue.counts();
        counts.bytes = index.map_or(counts.bytes, Index::bytes);
        (counts, self.meter.stats(now, self.queue.flow, details))
    }

    /// The queue as RabbitMQ's texts name it.
    pub(super) fn text(&self) -> String {
        let Definition { vhost, name, .. } = &self.definition;
        format!("queue '{name}' in vhost '{vhost}'")
    }

    /// A refusal that says that the queue is so.
    pub(super) fn refusal(&self, code: u16, is: &str) -> Answer {
        let text = format!("{} {is}", self.text());
        Answer::Refused { code, text }
    }
}

//! Elects a queue's single active consumer.

use super::{Consumer, Consumers};
use crate::protocol::link::LinkEvent;
use crate::queue::EventSink;
use std::cmp::Reverse;
use warren_model::{ConsumerId, mutant};

/// A consumer's place in line. The greatest is the next single active consumer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Seniority {
    /// False for a link that is suspended after a timeout.
    pub(super) is_responsive: bool,
    pub(super) priority: i32,
    pub(super) arrival: Reverse<u64>,
}

impl Consumers {
    /// Elects the single active consumer and returns it if it has changed. In a quorum queue, a
    /// consumer of higher priority takes over once the active one has no unacked messages.
    pub(in crate::queue) fn elect(
        &mut self,
        is_quorum: bool,
        sink: &mut impl EventSink,
    ) -> Option<ConsumerId> {
        if !self.election_due {
            return None;
        }
        let (_, &senior) = self.by_seniority.last_key_value()?;
        self.contenders.insert(senior);
        let best = self.get(senior);
        // Prefer a consumer with unacked messages: a leader may have delivered to it and failed
        // before logging its election.
        let incumbent = self
            .contenders
            .iter()
            .map(|index| self.get(*index))
            .filter(|c| c.appears_active() || Some(c.id) == self.active)
            .filter(|c| !c.is_suspended())
            .max_by_key(|c| (c.appears_active(), Some(c.id) == self.active, c.id))
            .unwrap_or(best);
        let yields = is_quorum && best.options.priority > incumbent.options.priority;
        let drains = yields && incumbent.unacked.len() > 0;
        let chosen = if yields && !drains {
            best.id
        } else {
            incumbent.id
        };
        self.election_due = drains;
        for index in std::mem::take(&mut self.contenders) {
            let Some(consumer) = self.get_mut(index) else {
                continue;
            };
            let is_active = consumer.id == chosen;
            consumer.standby = drains || !is_active;
            if mutant!(AllConsumersActive) {
                consumer.standby = false;
            }
            if consumer.reported_active.replace(is_active) != Some(is_active) {
                consumer.report_activity(is_active, is_quorum, sink);
            }
            if is_active || consumer.appears_active() {
                self.contenders.insert(index);
            }
            self.join_rotation(index);
        }
        (self.active.replace(chosen) != Some(chosen)).then_some(chosen)
    }
}

impl Consumer {
    pub(super) fn report_activity(
        &self,
        is_active: bool,
        is_quorum: bool,
        sink: &mut impl EventSink,
    ) {
        if self.is_link() {
            self.notify_link(
                LinkEvent::Activity {
                    is_active,
                    is_quorum,
                },
                sink,
            );
        } else {
            sink.activity(self.id, is_active);
        }
    }
}

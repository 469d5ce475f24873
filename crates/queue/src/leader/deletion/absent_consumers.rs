//! Keeps a queue from being deleted as unused while it may have a consumer on an unreachable node.
//!
//! Such a consumer is removed quickly, so that others get its messages. Its connection lasts for the
//! node's grace period, however, and it attaches again if the node returns. The queue therefore counts as
//! in use until the node has reattached its consumers or is marked down.

use crate::leader::{QueueLeader, StepContext};
use crate::queue::consumers_of;
use crate::types::cause::ChangeCause;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::{NodeId, QueueId};

/// The queues in which each unreachable node may have consumers.
#[derive(Debug, Default)]
pub(in crate::leader) struct AbsentConsumers {
    queues: BTreeMap<NodeId, BTreeSet<QueueId>>,
    /// The nodes that have not reported their consumers in this term.
    unreported: BTreeSet<NodeId>,
}

impl QueueLeader {
    /// Returns whether an open queue has a consumer, or may have one on an unreachable node. Every
    /// deletion that spares a queue in use decides by this.
    pub(super) fn is_in_use(&self, id: QueueId) -> bool {
        let (Some(served), absent) = (self.queues.get(&id), &self.absent_consumers) else {
            return false;
        };
        // After a handover, the log records which queues had consumers only for auto-delete queues.
        let may_have_unreported = !absent.unreported.is_empty()
            && !served.definition.auto_delete
            && self
                .term
                .as_ref()
                .is_some_and(|term| term.inherited(id) > 0);
        served.has_consumers()
            || may_have_unreported
            || absent.queues.values().any(|queues| queues.contains(&id))
    }

    /// Removes the consumers and getters of an unreachable node, and requeues their messages. Its
    /// sessions keep their batch numbers.
    pub fn detach_node(&mut self, node: NodeId, step: &mut StepContext<'_>) {
        let mut affected = BTreeSet::new();
        for session in self.sessions_of(node) {
            for id in self.sessions.remove(&session).unwrap_or_default() {
                self.with_queue(id, step, |served, context| {
                    let before = served.queue.counts().consumers;
                    served.discard_requests(consumers_of(session));
                    served
                        .queue
                        .session_gone(session, ChangeCause::NodeLost, context);
                    affected.extend((served.queue.counts().consumers < before).then_some(id));
                });
            }
        }
        self.absent_consumers
            .queues
            .entry(node)
            .or_default()
            .extend(affected);
        if !step.env.may_return(node) {
            self.stop_awaiting_consumers(node, step);
        }
    }

    /// Records that a node takes no part in this term's consumer recovery. Any queue that had consumers
    /// at the election may have one there.
    pub fn await_consumers(&mut self, node: NodeId, step: &StepContext<'_>) {
        if let Some(term) = self.term.as_ref().filter(|_| step.env.may_return(node)) {
            self.absent_consumers.unreported.insert(node);
            let queues = self.absent_consumers.queues.entry(node).or_default();
            queues.extend(&term.auto_delete_candidates);
        }
    }

    /// Deletes the queues that only the absent consumers of a node have kept.
    pub fn stop_awaiting_consumers(&mut self, node: NodeId, step: &mut StepContext<'_>) {
        self.absent_consumers.unreported.remove(&node);
        let queues = self
            .absent_consumers
            .queues
            .remove(&node)
            .unwrap_or_default();
        match &mut self.term {
            Some(term) => term.auto_delete_candidates.extend(queues),
            None => queues
                .into_iter()
                .for_each(|id| self.delete_if_unused(id, step)),
        }
    }
}

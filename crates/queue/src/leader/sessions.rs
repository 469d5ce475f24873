//! Handles consumer flow control and the life cycle of sessions: a session ends, loses its peer
//! link, or reattaches over a new link.

pub(super) mod consumer_recovery;
pub(super) mod links;
pub(super) mod outbox;
pub(super) mod requests;
pub(super) mod waiting;

use super::activity::served::ServedQueue;
use super::context::QueueContext;
use super::{DeletionWaiter, QueueLeader, StepContext};
use crate::protocol::{ConsumerControl, ControlAction};
use crate::queue::consumers_of;
use crate::types::cause::ChangeCause;
use warren_model::{Credit, Incarnation, NodeId, QueueId, SessionId};

/// Slack in a session's queue list before deleted queues are pruned from it.
const PRUNE_SLACK: usize = 64;

impl QueueLeader {
    /// Handles a flow-control or release message for a consumer.
    pub fn handle_control(&mut self, call: &ConsumerControl, step: &mut StepContext<'_>) {
        let id = call.consumer;
        if matches!(call.action, ControlAction::Release | ControlAction::Detach) {
            // The release would otherwise requeue messages that the consumer has already settled.
            self.settle_waiting(id.session, Some(id.number), step);
        }
        let was_last = self.with_queue(call.queue, step, |served, context| {
            match call.action {
                ControlAction::Credit(bytes) => {
                    served.queue.add_credit(id, Credit { bytes }, context)
                }
                ControlAction::GrantPermits(count) => {
                    served.queue.grant_permits(id, count, context)
                }
                ControlAction::SetNeedsPermits(needs_permits) => {
                    served.queue.set_needs_permits(id, needs_permits, context)
                }
                ControlAction::Reserved(bytes) => served.queue.use_reservation(id, bytes, context),
                ControlAction::ReservationDelayed => served.queue.delay_reservation(id, context),
                ControlAction::Detach => {
                    served.discard_requests(id..=id);
                    return served.queue.detach(id, context);
                }
                ControlAction::Release => {
                    served.discard_requests(id..=id);
                    return served.queue.release(id, context);
                }
            }
            false
        });
        if was_last == Some(true) {
            self.delete_unused(call.queue, Some(DeletionWaiter::Fence(id.session)), step);
        }
    }

    /// Records that a session has a consumer or getter in a queue. A deletion does not know which
    /// sessions used the queue, so deleted queues are pruned here once they dominate the list.
    pub(super) fn track_session_queue(&mut self, session: SessionId, queue: QueueId) {
        let listed_max = 2 * self.queue_count() + PRUNE_SLACK;
        let used = self.sessions.entry(session).or_default();
        if used.insert(queue) && used.len() > listed_max {
            used.retain(|id| self.queues.contains_key(id) || self.closed.contains_key(id));
        }
    }

    /// Handles the end of a session.
    pub fn session_gone(&mut self, session: SessionId, step: &mut StepContext<'_>) {
        self.finish_batches(session, step);
        self.remove_session(session, ChangeCause::ChannelLost, step);
        self.propose_session_end(session, step);
    }

    /// Handles the end of this and all earlier incarnations of a node, which ends their sessions.
    pub fn incarnation_ended(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        step: &mut StepContext<'_>,
    ) {
        for session in self.sessions_of(node) {
            if session.incarnation <= incarnation {
                self.remove_session(session, ChangeCause::NodeLost, step);
            }
        }
        if !step.env.may_return(node) {
            self.stop_awaiting_consumers(node, step);
        }
        self.propose_incarnation_end(node, incarnation, step);
    }

    /// Handles the failure of the link to a node. Its sessions will reattach to a shard's queues
    /// and report their unacked messages. They are removed from unreplicated queues.
    pub fn link_lost(&mut self, node: NodeId, step: &mut StepContext<'_>) {
        if self.term.is_none() {
            return self.detach_node(node, step);
        }
        for session in self.sessions_of(node) {
            self.for_session_queues(session, step, |served, _| {
                served.discard_requests(consumers_of(session));
                served.queue.session_disconnected(session);
                false
            });
        }
    }

    /// Removes the consumers that a node's sessions did not reattach, once that node has finished
    /// reattaching.
    pub(super) fn finish_reattach(&mut self, node: NodeId, step: &mut StepContext<'_>) {
        for session in self.sessions_of(node) {
            self.for_session_queues(session, step, |served, context| {
                served.queue.session_reconnected(session, context)
            });
            // The session may have ended while the link was down.
            let queues = self.sessions.entry(session).or_default();
            queues.retain(|id| {
                self.queues
                    .get(id)
                    .is_some_and(|served| served.has_session(session))
            });
            if queues.is_empty() {
                self.sessions.remove(&session);
            }
        }
    }

    fn remove_session(
        &mut self,
        session: SessionId,
        cause: ChangeCause,
        step: &mut StepContext<'_>,
    ) {
        self.for_session_queues(session, step, |served, context| {
            served.discard_requests(consumers_of(session));
            served.queue.session_gone(session, cause, context)
        });
        self.sessions.remove(&session);
    }

    pub(super) fn sessions_of(&self, node: NodeId) -> Vec<SessionId> {
        self.sessions
            .keys()
            .copied()
            .filter(|s| s.node == node)
            .collect()
    }

    /// Runs `act` on each queue of the session. `act` returns true if the queue lost its last
    /// consumer.
    fn for_session_queues(
        &mut self,
        session: SessionId,
        step: &mut StepContext<'_>,
        act: impl Fn(&mut ServedQueue, &mut QueueContext<'_>) -> bool,
    ) {
        for id in self.sessions.get(&session).cloned().unwrap_or_default() {
            if self.with_queue(id, step, &act) == Some(true) {
                self.delete_unused(id, Some(DeletionWaiter::Fence(session)), step);
            }
        }
    }
}

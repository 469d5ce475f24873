//! Sessions end, lose their link, and come back over another one.

use super::served::Served;
use super::surroundings::Surroundings;
use super::{Leader, Turn};
use crate::calls::{Call, ConsumerCall};
use crate::cause::Cause;
use crate::queue::consumers_of;
use warren_model::{Credit, Incarnation, NodeId, QueueId, SessionId};

/// A session's list of queues is not searched for deleted ones while it is no longer than this.
const QUEUES_UNSEARCHED: usize = 64;

impl Leader {
    /// Something about a consumer that needs no answer.
    pub fn call(&mut self, call: &ConsumerCall, turn: &mut Turn<'_>) {
        let id = call.consumer;
        let was_last = self.with(call.queue, turn, |served, around| {
            match call.call {
                Call::Credit(bytes) => served.queue.credit(id, Credit { bytes }, around),
                Call::Grant(count) => served.queue.grant(id, count, around),
                Call::ByLeave(by_leave) => served.queue.set_by_leave(id, by_leave, around),
                Call::Release => {
                    served.withdraw(id..=id);
                    return served.queue.release(id, around);
                }
            }
            false
        });
        if was_last == Some(true) {
            self.delete_unused(call.queue, Some(id.session), None, turn);
        }
    }

    /// A session has a consumer or getter at a queue. Deleted queues leave its list when they are
    /// most of it: a deletion does not know whose lists it is on.
    pub(super) fn note_use(&mut self, session: SessionId, queue: QueueId) {
        let used = self.sessions.entry(session).or_default();
        if used.insert(queue) && used.len() > 2 * self.queues.len() + QUEUES_UNSEARCHED {
            used.retain(|id| self.queues.contains_key(id));
        }
    }

    /// A session is over.
    pub fn session_gone(&mut self, session: SessionId, turn: &mut Turn<'_>) {
        self.resume_batches(Some(session), turn);
        self.leave(session, Cause::ChannelLost, turn);
        self.forget_batches(session, turn);
    }

    /// A node's incarnations up to this one have ended, and their sessions with them.
    pub fn incarnation_ended(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        turn: &mut Turn<'_>,
    ) {
        for session in self.sessions_of(node) {
            if session.incarnation <= incarnation {
                self.leave(session, Cause::NodeLost, turn);
            }
        }
        self.end_batches(node, incarnation, turn);
    }

    /// The link to a node broke. Its sessions come back to a shard's queues and say what they hold;
    /// from other queues they are gone.
    pub fn link_lost(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        for session in self.sessions_of(node) {
            if self.term.is_none() {
                self.leave(session, Cause::NodeLost, turn);
            }
            self.in_queues_of(session, turn, |served, _| {
                served.withdraw(consumers_of(session));
                served.queue.session_away(session);
                false
            });
        }
    }

    /// All sessions of a node have attached their consumers: those that are still away are gone.
    pub(super) fn sessions_back(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        for session in self.sessions_of(node) {
            self.in_queues_of(session, turn, |served, around| {
                served.queue.session_back(session, around)
            });
            // It may have ended while it could not say so.
            let queues = self.sessions.entry(session).or_default();
            queues.retain(|id| {
                self.queues
                    .get(id)
                    .is_some_and(|served| served.knows(session))
            });
            if queues.is_empty() {
                self.sessions.remove(&session);
            }
        }
    }

    fn leave(&mut self, session: SessionId, cause: Cause, turn: &mut Turn<'_>) {
        self.in_queues_of(session, turn, |served, around| {
            served.withdraw(consumers_of(session));
            served.queue.session_gone(session, cause, around)
        });
        self.sessions.remove(&session);
    }

    fn sessions_of(&self, node: NodeId) -> Vec<SessionId> {
        self.sessions
            .keys()
            .copied()
            .filter(|s| s.node == node)
            .collect()
    }

    /// `act` says whether a queue has lost its last consumer.
    fn in_queues_of(
        &mut self,
        session: SessionId,
        turn: &mut Turn<'_>,
        act: impl Fn(&mut Served, &mut Surroundings<'_>) -> bool,
    ) {
        for id in self.sessions.get(&session).cloned().unwrap_or_default() {
            if self.with(id, turn, &act) == Some(true) {
                self.delete_unused(id, Some(session), None, turn);
            }
        }
    }
}

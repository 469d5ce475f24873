//! Deletions that a queue's leader sees to: those that sessions ask for, those of auto-delete
//! queues that have lost their last consumer, and those of queues that have expired.
//!
//! Flow: the queue is closed to publishes, the conditions are checked, and the caller proposes the
//! [`Deletion`]. When that is applied, the leader hears of it with everybody else
//! ([`Leader::deleted`]). If it comes to nothing, the queue is opened again
//! ([`Leader::not_deleted`]).
//! Invariant: a closed queue has a deletion under way that opens it or ends it, whoever asked for
//! it and may be gone by now.

use super::surroundings::Surroundings;
use super::{Definition, Leader, Served, Turn};
use crate::calls::{Answer, Ask, Question};
use warren_model::{QueueId, SessionId};

/// A deletion to propose to the routing table's log.
#[derive(Debug)]
pub struct Deletion {
    /// The queue.
    pub queue: QueueId,
    /// Its names.
    pub definition: Definition,
    /// Why it goes.
    pub purpose: Purpose,
    /// The question, by session and id, that is answered with its end.
    pub awaited: Option<(SessionId, u64)>,
}

/// Why a queue is deleted.
#[derive(Debug)]
pub enum Purpose {
    /// It has expired or lost its last consumer: with this session, whose next fence waits for it.
    Unused(Option<SessionId>),
    /// A client asks for it.
    Asked {
        /// Its user.
        user: String,
        /// Its address.
        peer: String,
        /// The ready messages that go with the queue.
        messages: u64,
    },
}

impl Leader {
    /// A queue is gone from the table.
    pub fn deleted(&mut self, id: QueueId, turn: &mut Turn<'_>) {
        if self.departing.contains_key(&id) {
            return;
        }
        self.with(id, turn, |served, around| served.queue.delete(around));
        if let Some(term) = &mut self.term {
            term.intake.may_resume = true;
        }
        let Some(mut served) = self.queues.remove(&id) else {
            return self.drop_index(id, None, turn);
        };
        self.memory_bytes -= served.memory_bytes;
        if let Some(wake_ms) = served.wake_ms {
            self.wakes.remove(&(wake_ms, id));
        }
        for (_, question) in served.waiting.drain(..) {
            let answer = question.ask.answer_of_deleted_queue();
            (turn.out.outbox).answer(question.session, question.id, answer);
        }
        self.departing.insert(id, served);
        self.send_last_letters(id, turn);
    }

    /// A deleted queue's messages stay on disk until it has sent the dead letters that it owes.
    pub(super) fn send_last_letters(&mut self, id: QueueId, turn: &mut Turn<'_>) {
        let Some(mut served) = self.departing.remove(&id) else {
            return;
        };
        let mut around = Surroundings::new(id, self.term(), turn);
        let is_done = served.queue.send_last_letters(&mut around);
        around.finish(&served);
        if is_done {
            self.drop_index(id, Some(&served), turn);
        } else {
            self.departing.insert(id, served);
            self.readers.list(id);
        }
    }

    fn drop_index(&mut self, id: QueueId, served: Option<&Served>, turn: &Turn<'_>) {
        let is_coming = |served: &Served| {
            served.is_asked_for || served.unused.is_in_log() || served.queue.expects_messages()
        };
        if let Some(term) = &mut self.term
            && (turn.state.queue(id).is_some() || served.is_some_and(is_coming))
        {
            term.proposals.urgently().dropped(id);
        }
    }

    /// A deletion has come to nothing. `try_again`: it was that of an unused queue, and lacked only
    /// a majority. Nobody else would.
    pub fn not_deleted(&mut self, id: QueueId, try_again: bool, turn: &mut Turn<'_>) {
        self.reopen(id, turn);
        if try_again {
            self.delete_if_unused(id, turn);
        }
    }

    fn reopen(&mut self, id: QueueId, turn: &mut Turn<'_>) {
        self.with(id, turn, |served, _| {
            served.deletions = served.deletions.saturating_sub(1)
        });
        if let Some(term) = &mut self.term {
            term.intake.may_resume = true;
        }
    }

    /// Deletes a queue that was closed for this question, if it may be.
    pub(super) fn delete_asked(&mut self, question: Question, turn: &mut Turn<'_>) {
        let Question {
            session,
            id,
            queue,
            ask,
        } = question;
        let (
            Ask::Delete {
                if_unused,
                if_empty,
                user,
                peer,
            },
            Some(served),
        ) = (ask, self.queues.get(&queue))
        else {
            // Deleted meanwhile, and other nodes may route to it yet: the session asks the log.
            return turn.out.outbox.answer(session, id, Answer::NotHere);
        };
        // Messages that consumers hold do not count, as in RabbitMQ.
        let messages = served.queue.counts().ready;
        if if_unused && served.has_consumers() {
            turn.out
                .outbox
                .answer(session, id, served.refusal(406, "in use"));
        } else if if_empty && !served.queue.is_empty() {
            turn.out
                .outbox
                .answer(session, id, served.refusal(406, "not empty"));
        } else {
            // This node may be lost before it can answer: nobody else will know what was there.
            turn.out.outbox.answer(session, id, served.counted());
            self.propose(
                queue,
                Purpose::Asked {
                    user,
                    peer,
                    messages,
                },
                Some((session, id)),
                turn,
            );
        }
        self.reopen(queue, turn);
    }

    /// A queue that has had consumers goes, if it is an auto-delete queue and has none now.
    pub(super) fn delete_if_unused(&mut self, id: QueueId, turn: &mut Turn<'_>) {
        if turn.world.definition(id).is_some_and(|d| d.auto_delete)
            && self.open(id, turn)
            && !self.queues[&id].has_consumers()
        {
            self.delete_unused(id, None, None, turn);
        }
    }

    /// A queue has lost its last consumer, `with` a session or by a cancel that is `awaited`.
    pub(super) fn delete_unused(
        &mut self,
        id: QueueId,
        with: Option<SessionId>,
        awaited: Option<(SessionId, u64)>,
        turn: &mut Turn<'_>,
    ) {
        if self
            .queues
            .get(&id)
            .is_some_and(|served| served.definition.auto_delete)
        {
            if self.delivers() {
                return self.propose(id, Purpose::Unused(with), awaited, turn);
            }
            // Its consumers may be on their way back to this leader, or with another one by now.
            if let Some(term) = &mut self.term {
                term.doubtful.insert(id);
            }
        }
        if let Some((session, id)) = awaited {
            turn.out.outbox.answer(session, id, Answer::Done);
        }
    }

    pub(super) fn propose(
        &mut self,
        queue: QueueId,
        purpose: Purpose,
        awaited: Option<(SessionId, u64)>,
        turn: &mut Turn<'_>,
    ) {
        if let Some(served) = self.queues.get_mut(&queue) {
            served.deletions += 1;
            let definition = served.definition.clone();
            turn.out.deletions.push(Deletion {
                queue,
                definition,
                purpose,
                awaited,
            });
        }
    }
}

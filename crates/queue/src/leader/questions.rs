//! Questions of sessions: gets, consumers, counts, purges, deletions, and operators' operations.
//!
//! Invariants: a change of a queue is answered when it is applied, since another leader may come
//! before that. An answer that depends on consumers waits until the leader delivers: until all
//! sessions have come back it knows only some of them, and while no majority backs it, another
//! leader may know better.

use super::proposals::Due;
use super::served::Served;
use super::serving::Term;
use super::surroundings::Surroundings;
use super::{Leader, Turn};
use crate::calls::{Answer, Ask, Operation, Question, ToSession};
use crate::index::{GOT_FROM, IN_USE, Index};
use crate::queue::{Context, Service, consumers_of};
use std::ops::RangeInclusive;
use std::time::Duration;
use warren_model::{ConsumerId, QueueId, SessionId, Subscription, planted};

/// How long a question may wait for its queue: a little less than its session waits.
pub const WAIT_MAX: Duration = Duration::from_secs(9);
/// How long a question other than a get waits for a queue to deal with messages that are to die.
pub(super) const COUNT_WAIT_MAX: Duration = Duration::from_millis(100);

/// When a question is answered.
enum Answered {
    Now(Answer),
    /// The outbox has the answer, or there is none.
    Already,
    WhenApplied(Answer),
    /// It has cancelled the last consumer: when the queue is gone, if it goes with that.
    WhenUnused,
    /// By the deletion that it asks for.
    WhenDeleted,
    /// It is asked again when its queue is tended.
    Later,
}

impl Leader {
    /// A question about one of this leader's queues.
    pub fn ask(&mut self, question: Question, turn: &mut Turn<'_>) {
        let (session, id) = (question.session, question.queue);
        if !self.open(id, turn) {
            let answer = question.ask.answer_of_deleted_queue();
            return turn.out.outbox.answer(session, question.id, answer);
        }
        if self.may_be_stale(&question) {
            return turn
                .out
                .outbox
                .answer(session, question.id, Answer::NotHere);
        }
        if (self.queues.get(&id)).is_some_and(|served| served.has_answered(&question)) {
            return;
        }
        if question.ask.consumer().is_some() {
            self.note_use(session, id);
        }
        if question.ask.is_use() {
            self.renew(id, turn);
        }
        let asked = match question.ask {
            Ask::Consume { .. }
            | Ask::Reattach {
                subscription: Some(_),
                ..
            } => IN_USE,
            Ask::Get { .. } | Ask::Reattach { .. } => GOT_FROM,
            Ask::Count
            | Ask::Cancel { .. }
            | Ask::Purge
            | Ask::Delete { .. }
            | Ask::Fence
            | Ask::Terms { .. }
            | Ask::Ages { .. }
            | Ask::Operate(_) => 0,
        };
        if let Some(term) = &mut self.term
            && turn.state.queue(id).map_or(0, Index::delivered_to) < asked
        {
            term.proposals.urgently().delivered_to(id, asked);
        }
        self.with(id, turn, |served, _| {
            served.is_asked_for |= asked > 0;
            served.waiting.retain(|(_, q)| !replaces(&question, q));
        });
        self.consider(turn.now.steady, question, turn);
    }

    /// A stalled link may bring a question late that was meant for an earlier term of this node, and
    /// that another leader has answered meanwhile: a purge would take what was published since.
    /// None can come behind its node's report to this term, and a session that still waits for its
    /// answer asks again. This guards for as long as the report is waited for.
    fn may_be_stale(&self, question: &Question) -> bool {
        let is_early = |term: &Term| term.gathering.awaits(question.session.node);
        question.ask.is_harmful_if_late() && self.term.as_ref().is_some_and(is_early)
    }

    /// Asks a queue again what has had to wait.
    pub(super) fn ask_again(&mut self, id: QueueId, turn: &mut Turn<'_>) {
        let is_served = |served: &&mut Box<Served>| served.queue.service() != Service::Suspended;
        let Some(served) = self.queues.get_mut(&id).filter(is_served) else {
            return;
        };
        for (since, question) in std::mem::take(&mut served.waiting) {
            // Else its session has refused it, or is about to: it must not take effect now.
            if !question.ask.must_be_answered() || turn.now.steady < since + WAIT_MAX {
                self.consider(since, question, turn);
            }
        }
    }

    fn consider(&mut self, since: Duration, question: Question, turn: &mut Turn<'_>) {
        let (session, id, queue) = (question.session, question.id, question.queue);
        let waited = turn.now.steady.saturating_sub(since);
        let answered = self.with(queue, turn, |served, around| {
            let may_answer = served.may_answer(&question, waited, around);
            match may_answer.then(|| served.answer(&question, around)) {
                None | Some(Answered::Later) => {
                    served.waiting.push((since, question.clone()));
                    Answered::Later
                }
                Some(answered) => answered,
            }
        });
        match answered.unwrap_or(Answered::Now(Answer::NotHere)) {
            Answered::Now(answer) => turn.out.outbox.answer(session, id, answer),
            Answered::Already | Answered::Later => {}
            Answered::WhenApplied(answer) => {
                self.when_applied(Due::Answer(session, id, answer), turn)
            }
            Answered::WhenUnused => self.delete_unused(queue, None, Some((session, id)), turn),
            // Messages on their way through the log count, too.
            Answered::WhenDeleted => self.when_applied(Due::Deletion(question), turn),
        }
    }
}

/// Whether a question makes one void that still waits. A session that is not sure whether it was
/// heard asks again. And a getter's next get shows that another leader has answered its last, whose
/// message would go back to be overtaken.
fn replaces(question: &Question, earlier: &Question) -> bool {
    let is_next_get = matches!(
        (&question.ask, &earlier.ask),
        (Ask::Get { consumer: now, .. }, Ask::Get { consumer: before, .. }) if now == before
    );
    question.session == earlier.session
        && (question.id == earlier.id || is_next_get && question.id > earlier.id)
}

impl Served {
    /// Around a change of leader a session may ask a get twice. The first answer is on its way, and
    /// a second message would go back, to be overtaken by the next get.
    fn has_answered(&self, question: &Question) -> bool {
        let (
            session,
            Ask::Get {
                consumer: number, ..
            },
        ) = (question.session, &question.ask)
        else {
            return false;
        };
        let last = self.last_gets.get(&ConsumerId {
            session,
            number: *number,
        });
        last.is_some_and(|last| *last >= question.id)
    }

    fn may_answer(
        &mut self,
        question: &Question,
        waited: Duration,
        around: &mut Surroundings<'_>,
    ) -> bool {
        let Question { session, ask, .. } = question;
        let is_get = matches!(ask, Ask::Get { .. });
        if !ask.depends_on_consumers(self.definition.auto_delete) {
            return true;
        }
        // A use that was answered now would not keep the queue.
        if self.unused.is_renewing || (self.deletions > 0 && ask.is_use()) {
            return false;
        }
        match self.queue.service() {
            Service::Suspended => return planted!(AnswersTooEarly),
            Service::Unused if is_get => return false,
            Service::Unused | Service::Full => {}
        }
        if let Some(number) = ask.consumer().filter(|_| is_get) {
            let session = *session;
            self.queue
                .begin_anew(ConsumerId { session, number }, around);
        }
        self.queue.prepare_answer(around);
        if is_get {
            return !(self.queue.is_busy()
                || self.queue.is_behind()
                || self.queue.awaits_head(around));
        }
        let is_early = self.queue.is_behind() || (self.queue.is_busy() && *ask == Ask::Count);
        !is_early || waited >= COUNT_WAIT_MAX
    }

    fn answer(&mut self, question: &Question, around: &mut Surroundings<'_>) -> Answered {
        let session = question.session;
        let id = |number: &u32| ConsumerId {
            session,
            number: *number,
        };
        if question.ask.is_use() {
            self.unused.since_ms = around.now_ms();
        }
        match &question.ask {
            Ask::Count => Answered::Now(self.counted()),
            Ask::Ages { consumer, ages } => {
                self.queue.weigh_claims(id(consumer), ages, around);
                self.queue.backdate(id(consumer), ages, around.now_ms());
                Answered::Already
            }
            Ask::Terms { consumer, terms } => {
                self.terms.insert(id(consumer), *terms);
                Answered::Already
            }
            Ask::Consume {
                consumer,
                subscription,
                ..
            } => self.attach(question, id(consumer), Some(*subscription), None, around),
            Ask::Reattach {
                consumer,
                subscription,
                holds,
            } => {
                let holds = if planted!(HoldsIgnored) {
                    &[]
                } else {
                    &holds[..]
                };
                self.attach(question, id(consumer), *subscription, Some(holds), around)
            }
            Ask::Cancel { consumer } if self.queue.cancel(id(consumer)) => Answered::WhenUnused,
            Ask::Cancel { .. } | Ask::Fence => Answered::Now(Answer::Done),
            Ask::Get { consumer, no_ack } => {
                self.last_gets.insert(id(consumer), question.id);
                Answered::Now(self.get(id(consumer), *no_ack, around))
            }
            Ask::Purge => Answered::WhenApplied(Answer::Counted(self.queue.purge())),
            Ask::Delete { .. } => {
                self.deletions += 1;
                Answered::WhenDeleted
            }
            Ask::Operate(operation) => self.operate(operation, around),
        }
    }

    pub(super) fn counted(&self) -> Answer {
        let counts = self.queue.counts();
        Answer::Counts {
            messages: counts.ready,
            consumers: counts.consumers,
        }
    }

    /// A consumer comes, or comes back with the messages that it `holds`.
    fn attach(
        &mut self,
        question: &Question,
        consumer: ConsumerId,
        subscription: Option<Subscription>,
        holds: Option<&[u64]>,
        around: &mut Surroundings<'_>,
    ) -> Answered {
        let terms = self.terms.remove(&consumer).unwrap_or_default();
        // A message whose answer is still on its way goes back now, and is to be got again.
        self.last_gets.remove(&consumer);
        // The answer goes before the first delivery.
        around
            .outbox()
            .answer(consumer.session, question.id, Answer::Done);
        let at = around.outbox().events(consumer.session).len() - 1;
        let attached = match (subscription, holds) {
            (Some(subscription), None) => self
                .queue
                .consume(consumer, subscription, terms, around)
                .map(|()| Answer::Done),
            (_, holds) => (self.queue.reattach(
                consumer,
                subscription,
                terms,
                holds.unwrap_or_default(),
                around,
            ))
            .map(|lost| Answer::Attached { lost }),
        };
        let (id, answer) = (
            question.id,
            attached.unwrap_or_else(|_| self.refusal(403, "in exclusive use")),
        );
        around.outbox().events(consumer.session)[at] = ToSession::Answer { id, answer };
        if holds.is_some() && self.queue.has_claims() {
            self.reattaches.insert(consumer, id);
        }
        Answered::Already
    }

    /// Answers once more those who have claimed messages in vain.
    pub(super) fn close_claims(&mut self, around: &mut Surroundings<'_>) {
        let reattaches = std::mem::take(&mut self.reattaches);
        for (consumer, lost) in self.queue.close_claims() {
            if let Some(&id) = reattaches.get(&consumer) {
                let answer = Answer::Attached { lost };
                around.outbox().answer(consumer.session, id, answer);
            }
        }
    }

    fn get(&mut self, id: ConsumerId, no_ack: bool, around: &mut Surroundings<'_>) -> Answer {
        if self.queue.rules().quorum && self.queue.rules().single_active_consumer {
            let why = "basic.get operations are not supported by quorum queues with single active consumer";
            let text = format!("cannot obtain access to locked {}. {why}", self.text());
            return Answer::Refused { code: 405, text };
        }
        match around.catch(|around| self.queue.get(id, no_ack, around)) {
            Some(deliveries) => Answer::Got {
                remaining: self.queue.counts().ready,
                deliveries,
            },
            None => Answer::Empty,
        }
    }

    fn operate(&mut self, operation: &Operation, around: &mut Surroundings<'_>) -> Answered {
        let queue = &mut self.queue;
        Answered::WhenApplied(match operation {
            Operation::Look {
                shelf,
                behind,
                before,
                count,
            } => {
                let messages = queue.look(*shelf, (*behind, *before), *count, around);
                let next = queue.next();
                let found = |messages| Answered::Now(Answer::Found { messages, next });
                return messages.map_or(Answered::Later, found);
            }
            Operation::Pause(paused) => {
                queue.set_paused(*paused);
                Answer::Done
            }
            Operation::Remove { shelf, positions } => {
                Answer::Counted(queue.remove_from(*shelf, positions, around))
            }
            Operation::Unpark { positions } => Answer::Counted(queue.unpark(positions, around)),
        })
    }

    /// These consumers and getters are gone, or will ask anew: nothing is done for them later.
    pub(super) fn withdraw(&mut self, gone: RangeInclusive<ConsumerId>) {
        self.terms.retain(|id, _| !gone.contains(id));
        let last_gets = self.last_gets.extract_if(gone.clone(), |_, _| true);
        last_gets.for_each(drop);
        self.waiting.retain(|(_, Question { session, ask, .. })| {
            let session = *session;
            !ask.consumer()
                .is_some_and(|number| gone.contains(&ConsumerId { session, number }))
        });
    }

    /// Whether a session has a consumer or getter here, or is about to.
    pub(super) fn knows(&self, session: SessionId) -> bool {
        self.queue.knows(session)
            || self.waiting.iter().any(|(_, q)| q.session == session)
            || self.last_gets.range(consumers_of(session)).next().is_some()
    }
}

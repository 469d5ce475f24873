//! Requests of a session that queue owners answer.

use super::{
    ATTACHMENT_SHIFT, Asked, Attachment, Client, Fence, OWN_REQUEST, RETRY_PAUSE, Repeats, Take,
    Then,
};
use crate::node::COMMAND_DEADLINE;
use crate::node::directory::owners::Address;
use crate::sessions::connection::Inbox;
use crate::wire::{Answer, Ask, Deliveries, Question, Settled, ToOwner, ToSession};
use std::collections::BTreeMap;
use tokio::time::Instant;
use warren_consensus::{ProposeError, Proposed};
use warren_model::command::Place;
use warren_model::message::Message;
use warren_model::{
    Command, NodeId, Outcome, QueueId, QueueRef, Refusal, Settlement, ShardId, Terms,
};
use warren_session::{Got, Host as _, Reply, Session};

/// Why a queue that is there cannot be asked, in the words that clients know.
const DOWN: &str =
    "the home node of the durable queue is down or inaccessible; try again when it is back";

/// The refusal of a purge or a deletion that an owner may have got: work that it has begun may be
/// committed yet.
const DONE_OR_NOT: &str = "the queue's owner did not answer in time; the queue may or may not be purged or deleted; connect to another node and look";

impl Client {
    /// Asks every lane that knows of this session whether it has dealt with what was sent before.
    pub(super) fn fence(&mut self, channel: u16, id: u64) {
        if channel == 0 {
            self.finish_commits();
        }
        self.flush();
        if channel == 0 && self.has_unfinished_requests() {
            // The client's requests are done before its close is answered.
            self.ends = Some(id);
            return;
        }
        let mut open = BTreeMap::new();
        for &address in self.publisher.known_to() {
            if channel == 0 {
                let _ = self
                    .node
                    .send_to_lane(address, ToOwner::SessionGone(self.id));
            }
            self.last_own_request += 1;
            let question = Question {
                session: self.id,
                id: self.last_own_request,
                queue: QueueId::default(),
                ask: Ask::Fence,
            };
            if self
                .node
                .send_to_lane(address, ToOwner::Ask(question))
                .is_ok()
            {
                open.insert(self.last_own_request, address.node);
            }
        }
        if channel == 0 && self.exclusive {
            self.exclusive = false;
            self.last_own_request += 1;
            let own = self.last_own_request;
            open.insert(own, self.node.id());
            let (inbox, deleted) = (
                self.inbox.clone(),
                self.node
                    .clone()
                    .delete_exclusive(self.id, self.proposals.clone()),
            );
            tokio::spawn(async move {
                // However it ends, the client is not kept waiting for longer than a command may take.
                let _ = tokio::time::timeout(COMMAND_DEADLINE, deleted).await;
                let _ = inbox.send(Inbox::Owner(ToSession::Answer {
                    id: own,
                    answer: Answer::Done,
                }));
            });
        }
        if open.is_empty() {
            let _ = self.inbox.send(Inbox::Reply {
                channel,
                id,
                reply: Reply::Done,
            });
        } else {
            self.fences.push(Fence { open, channel, id });
        }
    }

    /// A client need not wait for answers before it closes. Some requests wait for publishes, and a
    /// new leader may turn some away, to be asked again.
    fn has_unfinished_requests(&self) -> bool {
        let may_be_asked_again =
            |asked: &Asked| asked.ask.is_harmful_if_late() && asked.ask.consumer().is_none();
        !self.behind.is_empty() || self.asked.values().any(may_be_asked_again)
    }

    /// Takes lanes that have answered, or never will, out of the fences; answers those that are done.
    pub(super) fn pass_fences(
        &mut self,
        session: &mut Session,
        passed: impl Fn(u64, NodeId) -> bool,
    ) {
        for fence in &mut self.fences {
            fence.open.retain(|&id, node| !passed(id, *node));
        }
        let done: Vec<Fence> = self.fences.extract_if(.., |f| f.open.is_empty()).collect();
        for fence in done {
            session.reply(fence.channel, fence.id, Reply::Done, self);
        }
    }

    /// An owner's answer.
    pub(crate) fn answered(&mut self, session: &mut Session, id: u64, answer: Answer) {
        if self.fences.iter().any(|f| f.open.contains_key(&id)) {
            return self.pass_fences(session, |open, _| open == id);
        }
        let (id, repeat) = Repeats::split(id);
        let Some(mut asked) = self.asked.remove(&id) else {
            if let Answer::Got { deliveries, .. } = answer {
                self.give_back_unwanted(id, &deliveries);
            } else if let Answer::Attached { lost } = answer {
                self.claimed_in_vain(session, id, &lost);
            }
            return;
        };
        let Some(answer) = asked.repeats.answered(&asked.ask, repeat, answer) else {
            self.asked.insert(id, asked);
            return;
        };
        match (answer, &asked.then) {
            (Answer::NotHere, _) => self.ask_later(id, asked),
            (Answer::Counts { messages: had, .. }, Then::Delete { .. }) => {
                if let Then::Delete { messages, .. } = &mut asked.then {
                    *messages = had;
                }
                self.asked.insert(id, asked);
            }
            (Answer::Refused { .. }, &Then::Reattached(consumer)) => {
                self.cancelled(session, consumer)
            }
            (answer, &Then::Reattached(consumer)) => {
                let Some(attachment) = self.attachments.get_mut(&consumer) else {
                    return;
                };
                attachment.address = asked.to;
                if let Answer::Attached { lost } = answer
                    && !lost.is_empty()
                {
                    attachment.lose(session, consumer, &lost);
                }
            }
            (
                Answer::Got {
                    remaining,
                    deliveries,
                },
                _,
            ) => {
                let Some((item, block)) = deliveries
                    .items
                    .first()
                    .and_then(|i| Some((i, deliveries.blocks.get(i.block as usize)?)))
                else {
                    return;
                };
                let (count, term) = self
                    .attachments
                    .get(&item.consumer)
                    .map_or((0, 0), |a| (a.count << ATTACHMENT_SHIFT, a.term));
                if deliveries.term < term {
                    // By an earlier leader; the one of now was asked, too.
                    self.asked.insert(id, asked);
                    return;
                }
                if let Some(attachment) = self.attachments.get_mut(&item.consumer) {
                    attachment.got = (id, item.position);
                }
                if matches!(asked.then, Then::Take) {
                    let take = Take {
                        channel: asked.channel,
                        id,
                        block: block.clone(),
                        offset: item.offset,
                        position: item.position | count,
                        redelivered: item.redelivered,
                        remaining,
                    };
                    return self.take(item.consumer, take);
                }
                match Message::read(block, item.offset) {
                    Ok(message) => {
                        let got = Got {
                            position: item.position | count,
                            redelivered: item.redelivered,
                            remaining,
                            message,
                        };
                        session.got(asked.channel, id, &got, self);
                    }
                    Err(error) => session.reply(
                        asked.channel,
                        id,
                        Reply::Refused(Refusal::new(541, error.to_string())),
                        self,
                    ),
                }
            }
            (answer, Then::Reply | Then::Take | Then::Delete { .. }) => {
                if let (Ask::Consume { consumer, .. }, Answer::Refused { .. }) =
                    (&asked.ask, &answer)
                {
                    self.attachments.remove(consumer);
                }
                session.reply(asked.channel, id, reply_of(answer), self);
            }
        }
    }

    /// A get that is asked again may be answered twice: by an earlier release, or if its getter was
    /// attached anew in between. A second message would be held for as long as the channel lasts,
    /// though its client never sees it.
    fn give_back_unwanted(&mut self, id: u64, deliveries: &Deliveries) {
        for item in &deliveries.items {
            // An earlier leader's deliveries are void, and both answers may bring one message.
            if let Some(attachment) = self.attachments.get(&item.consumer)
                && deliveries.term >= attachment.term
                && attachment.got != (id, item.position)
            {
                let position = item.position | attachment.count << ATTACHMENT_SHIFT;
                self.settle(item.consumer, position, Settlement::Requeue);
            }
        }
    }

    /// Settles what was got; see [`Take`].
    fn take(&mut self, consumer: u32, take: Take) {
        let Some(attachment) = self.attachments.get(&consumer) else {
            return;
        };
        let (Some(shard), queue) = (attachment.shard(), attachment.queue.id) else {
            return;
        };
        let settled = Settled {
            queue,
            consumer,
            position: take.position & ((1 << ATTACHMENT_SHIFT) - 1),
            settlement: Settlement::Got,
        };
        self.publisher.settle_with_receipt(shard, settled, take.id);
        self.takes.insert(take.id, take);
    }

    /// Gives a client what it got, now that it is settled.
    pub(super) fn give(&mut self, session: &mut Session, take: &Take, is_settled: bool) {
        let (channel, id) = (take.channel, take.id);
        if !is_settled {
            let reply = Reply::Refused(Refusal::not_found(DOWN));
            return session.reply(channel, id, reply, self);
        }
        match Message::read(&take.block, take.offset) {
            Ok(message) => {
                let got = Got {
                    position: take.position,
                    redelivered: take.redelivered,
                    remaining: take.remaining,
                    message,
                };
                session.got(channel, id, &got, self);
            }
            Err(error) => {
                let reply = Reply::Refused(Refusal::new(541, error.to_string()));
                session.reply(channel, id, reply, self);
            }
        }
    }

    /// Deletes a queue whose owner does not answer, whatever it holds, or that was deleted meanwhile: answered when no node routes to it any more.
    /// `messages` is what an owner that began with it has said of it.
    fn delete_unasked(
        &mut self,
        channel: u16,
        id: u64,
        queue: QueueId,
        name: String,
        messages: u64,
    ) {
        let command = Command::DeleteQueue {
            vhost: self.vhost.clone(),
            name,
            only: Some(queue),
            session: self.id,
        };
        let who = || self.who();
        let proposed = self.node.propose_for(&who, command, COMMAND_DEADLINE);
        let inbox = self.inbox.clone();
        tokio::spawn(async move {
            let reply = match changed(proposed.await) {
                Ok(()) => Reply::Counted(messages),
                Err(refusal) => Reply::Refused(refusal),
            };
            let _ = inbox.send(Inbox::Reply { channel, id, reply });
        });
    }

    pub(super) fn ask(&mut self, channel: u16, id: u64, queue: QueueRef, ask: Ask, then: Then) {
        let asked = Asked {
            to: None,
            sent: false,
            repeats: Repeats::default(),
            channel,
            queue,
            ask,
            until: Instant::now() + COMMAND_DEADLINE,
            then,
        };
        self.flush();
        if let Some(batch) = self.publishes_before(&asked) {
            self.behind.insert(id, batch);
        }
        self.ask_owner(id, asked);
    }

    /// The last batch under way with a publish to the queue, if the answer depends on that: a
    /// replicated queue has a message once its log has it, and a channel's commands take effect
    /// after its publishes.
    fn publishes_before(&self, asked: &Asked) -> Option<(ShardId, u64)> {
        let Place::Shard(shard) = asked.queue.place else {
            return None;
        };
        match asked.ask {
            Ask::Count | Ask::Get { .. } | Ask::Purge => {}
            // The owner takes a deletion's count when all before it is in the log.
            Ask::Delete { .. }
            | Ask::Consume { .. }
            | Ask::Reattach { .. }
            | Ask::Cancel { .. }
            | Ask::Terms { .. }
            | Ask::Ages { .. }
            | Ask::Operate(_)
            | Ask::Fence => return None,
        }
        let number = self.publisher.last_batch_for(shard, asked.queue.id)?;
        Some((shard, number))
    }

    /// Asks what has waited for publishes that have an outcome by now.
    pub(super) fn ask_what_waited(&mut self) {
        let (publisher, asked) = (&self.publisher, &self.asked);
        let waits = |id: &u64, (shard, number): &(ShardId, u64)| {
            // A request that was not answered in time is refused by now.
            asked.contains_key(id) && publisher.is_in_flight(*shard, *number)
        };
        let over = self.behind.extract_if(.., |id, batch| !waits(id, batch));
        for id in over.map(|(id, _)| id).collect::<Vec<_>>() {
            if let Some(asked) = self.asked.remove(&id) {
                self.ask_owner(id, asked);
            }
        }
        if self.ends.is_some()
            && !self.has_unfinished_requests()
            && let Some(id) = self.ends.take()
        {
            self.fence(0, id);
        }
    }

    /// The connection is over: purges take effect all the same, though not on publishes that are
    /// still under way.
    pub(super) fn purge_what_waited(&mut self) {
        for id in std::mem::take(&mut self.behind).into_keys() {
            let purge = self.asked.remove(&id).filter(|a| a.ask == Ask::Purge);
            if let Some(asked) = purge {
                self.ask_owner(id, asked);
            }
        }
    }

    pub(super) fn ask_owner(&mut self, id: u64, mut asked: Asked) {
        self.flush();
        if self.behind.contains_key(&id) {
            asked.to = None;
            self.asked.insert(id, asked);
            return;
        }
        // Over a new link it must not overtake its getter's settlements and what that holds: the
        // leader would take all of that back.
        if let Ask::Get { consumer, .. } = asked.ask
            && (self.attachments.get(&consumer)).is_some_and(|getter| getter.is_cut_off)
        {
            return self.ask_later(id, asked);
        }
        asked.to = self.node.owner_of(asked.queue);
        let Some(address) = asked.to else {
            return self.ask_later(id, asked);
        };
        if let Ask::Consume { consumer, .. }
        | Ask::Reattach { consumer, .. }
        | Ask::Get { consumer, .. } = asked.ask
            && let Some(attachment) = self.attachments.get_mut(&consumer)
        {
            attachment.address = Some(address);
            if let Some(leader) = attachment.shard().and_then(|s| self.node.leaders().get(s)) {
                attachment.term = leader.term;
                if let (Ask::Consume { .. }, Some(first)) =
                    (&asked.ask, &mut attachment.ends_after_term)
                {
                    *first = leader.term;
                }
            }
        }
        self.publisher.make_known_to(address);
        self.state_terms(address, &asked);
        if asked.sent {
            asked.repeats.count(&asked.ask);
        }
        let question = Question {
            session: self.id,
            id: asked.repeats.id(id),
            queue: asked.queue.id,
            ask: asked.ask.clone(),
        };
        if self
            .node
            .send_to_lane(address, ToOwner::Ask(question))
            .is_err()
        {
            return self.ask_later(id, asked);
        }
        asked.sent = true;
        self.asked.insert(id, asked);
    }

    /// Tells an owner the terms of the consumer that it is asked for next, if it has any.
    fn state_terms(&self, address: Address, asked: &Asked) {
        if let Some(consumer) = asked.ask.consumer()
            && let Some(&Attachment { terms, .. }) = self.attachments.get(&consumer)
            && terms != Terms::default()
            && self.knows_rules()
        {
            self.tell(address, asked.queue.id, Ask::Terms { consumer, terms });
        }
    }

    /// Sends an addition to a question. If it is lost, so is the link, and both are sent again.
    pub(super) fn tell(&self, address: Address, queue: QueueId, ask: Ask) {
        let question = Question {
            session: self.id,
            id: OWN_REQUEST,
            queue,
            ask,
        };
        let _ = self.node.send_to_lane(address, ToOwner::Ask(question));
    }

    /// The owner cannot be reached, or is another one by now: tries again after a pause, until the deadline.
    pub(super) fn ask_later(&mut self, id: u64, mut asked: Asked) {
        asked.to = None;
        self.asked.insert(id, asked);
        let inbox = self.inbox.clone();
        tokio::spawn(async move {
            tokio::time::sleep(RETRY_PAUSE).await;
            let _ = inbox.send(Inbox::AskAgain(id));
        });
    }

    /// When something that was asked of an owner must be answered at the latest.
    pub(super) fn answer_deadline(&self) -> Option<Instant> {
        let asked = self.asked.values();
        asked
            .filter(|a| a.must_be_answered())
            .map(|a| a.until)
            .min()
    }

    /// Refuses what was asked of an owner that does not answer in time: one that leads and has no majority, for instance.
    pub(crate) fn refuse_overdue(&mut self, session: &mut Session) {
        let now = Instant::now();
        let overdue = |a: &Asked| a.must_be_answered() && a.until <= now;
        let ids: Vec<u64> = self
            .asked
            .iter()
            .filter(|(_, a)| overdue(a))
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            if let Some(asked) = self.asked.get_mut(&id) {
                asked.to = None;
            }
            self.ask_again(session, id);
        }
    }

    pub(crate) fn ask_again(&mut self, session: &mut Session, id: u64) {
        if self.asked.get(&id).is_none_or(|a| a.to.is_some()) {
            return;
        }
        let Some(asked) = self.asked.remove(&id) else {
            return;
        };
        let gone = self
            .node
            .metadata()
            .table()
            .read()
            .queue_by_id(asked.queue.id)
            .is_none();
        let is_in_vain = asked.must_be_answered()
            && matches!(asked.queue.place, Place::Shard(shard) if self.node.is_stranded(shard));
        if !gone && !is_in_vain && Instant::now() < asked.until {
            return self.ask_owner(id, asked);
        }
        if let Then::Reattached(consumer) = asked.then {
            if let Ask::Reattach { .. } = asked.ask
                && !gone
            {
                let held = self.held_by(session, |c| c == consumer);
                return self.reattach(consumer, held);
            }
            if gone {
                return self.cancelled(session, consumer);
            }
            // Its queue is there, so the owner comes back or is replaced.
            return self.ask_owner(
                id,
                Asked {
                    until: Instant::now() + COMMAND_DEADLINE,
                    ..asked
                },
            );
        }
        let reply = match asked.ask {
            Ask::Cancel { .. } => Reply::Done,
            Ask::Delete {
                if_unused,
                if_empty,
                ..
            } if gone || !(if_unused || if_empty) => {
                // Nobody holds contents that could be asked about. If it is gone here, others may route to it yet: the log's answer waits for them.
                if let Then::Delete { name, messages } = asked.then {
                    let (channel, queue) = (asked.channel, asked.queue.id);
                    return self.delete_unasked(channel, id, queue, name, messages);
                }
                Reply::Counted(0)
            }
            Ask::Delete { .. } | Ask::Purge if asked.sent && !gone => {
                Reply::Refused(Refusal::new(320, DONE_OR_NOT))
            }
            Ask::Count
            | Ask::Consume { .. }
            | Ask::Reattach { .. }
            | Ask::Get { .. }
            | Ask::Purge
            | Ask::Delete { .. }
            | Ask::Terms { .. }
            | Ask::Ages { .. }
            | Ask::Operate(_)
            | Ask::Fence => {
                if let Ask::Consume { consumer, .. } = asked.ask {
                    // Its owner may have it by now.
                    self.release(consumer);
                }
                Reply::Refused(if gone {
                    Refusal::deleted_meanwhile()
                } else {
                    Refusal::not_found(DOWN)
                })
            }
        };
        session.reply(asked.channel, id, reply, self);
    }
}

fn reply_of(answer: Answer) -> Reply {
    match answer {
        Answer::Done => Reply::Done,
        Answer::Counts {
            messages,
            consumers,
        } => Reply::Counts {
            messages,
            consumers,
        },
        Answer::Counted(count) => Reply::Counted(count),
        Answer::Empty => Reply::Empty,
        Answer::Refused { code, text } => Reply::Refused(Refusal { code, text }),
        Answer::Got { .. } | Answer::NotHere | Answer::Attached { .. } | Answer::Found { .. } => {
            Reply::Refused(Refusal::new(541, "unexpected answer of a queue's owner"))
        }
    }
}

/// The result of a change whose outcome is nothing but that it is made.
pub(crate) fn changed(result: Result<Proposed, ProposeError>) -> Result<(), Refusal> {
    match result.map(|proposed| proposed.outcome) {
        Ok(Outcome::Refused(refusal)) => Err(refusal),
        Ok(Outcome::Done | Outcome::Queue { .. } | Outcome::Retry) => Ok(()),
        Err(error) => Err(unavailable(&error)),
    }
}

/// A command that the cluster has not taken in time. Where nobody can say whether it will, the connection ends, as for publishes without an outcome: a channel's
/// error would say that it was refused.
pub(super) fn unavailable(error: &ProposeError) -> Refusal {
    if error.changed_nothing() {
        return Refusal::new(
            506,
            format!("the cluster could not agree on the change: {error}"),
        );
    }
    Refusal::new(320, format!("{error}; connect to another node and look"))
}

//! A session's requests and consumers when the owner of their queue is lost or changes.

use super::{ATTACHMENT_SHIFT, Asked, Attachment, Client, Repeats, Then};
use crate::node::COMMAND_DEADLINE;
use crate::wire::{Age, Ask};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;
use warren_model::command::Place;
use warren_model::{Level, NodeId, ShardId};
use warren_routing::QUORUM;
use warren_session::Session;

impl Client {
    /// The link to a node broke, or the node is gone: nothing that is under way there will be answered.
    pub(crate) fn node_lost(&mut self, session: &mut Session, node: NodeId) {
        self.publisher.node_lost(node);
        for attachment in self.attachments.values_mut() {
            let leader = attachment.shard().and_then(|s| self.node.leaders().get(s));
            attachment.is_cut_off |= leader.is_some_and(|leader| leader.node == node);
        }
        let unanswered: Vec<u64> = self
            .asked
            .iter()
            .filter(|(_, a)| a.to.is_some_and(|to| to.node == node))
            .map(|(id, _)| *id)
            .collect();
        for id in unanswered {
            if let Some(asked) = self.asked.remove(&id) {
                self.ask_later(id, asked);
            }
        }
        self.pass_fences(session, |_, at| at == node);
        // Consumers of replicated queues are attached again when a leader is there, and keep what they hold.
        self.detach(session, |a| {
            a.shard().is_none() && a.address.is_some_and(|address| address.node == node)
        });
        self.cancel_stranded(session);
    }

    /// A shard has a leader, a new one or over a new link: it is sent what has no outcome yet, and consumers are attached there with what they hold.
    pub(crate) fn leader_announced(&mut self, session: &mut Session, shard: ShardId, term: u64) {
        if !self.publisher.leader_announced(shard, term) {
            return;
        }
        let of_shard = |a: &Attachment| a.shard() == Some(shard);
        let asked_for: Vec<u64> = self
            .asked
            .iter()
            .filter(|(_, a)| a.queue.place == Place::Shard(shard))
            .filter(|(_, a)| !matches!(a.then, Then::Reattached(_)))
            .map(|(id, _)| *id)
            .collect();
        let mut consumers = Vec::new();
        for (consumer, attachment) in self.attachments.iter_mut().filter(|(_, a)| of_shard(a)) {
            attachment.is_cut_off = false;
            consumers.push(*consumer);
        }
        if !consumers.is_empty() {
            let mut held =
                self.held_by(session, |c| self.attachments.get(&c).is_some_and(of_shard));
            consumers.sort_unstable();
            for consumer in consumers {
                session.leave_back(consumer, u32::MAX, self);
                let own = held.remove(&consumer);
                if self.ends_before(consumer, term) {
                    self.cancel_for_failover(session, consumer, own.unwrap_or_default());
                    continue;
                }
                let held = own.map(|positions| (consumer, positions));
                self.reattach(consumer, held.into_iter().collect());
            }
        }
        // Requests that went to an earlier leader, or wait for one.
        for id in asked_for {
            if let Some(asked) = self.asked.remove(&id) {
                self.ask_owner(id, asked);
            }
        }
    }

    /// Whether a consumer has asked to be cancelled when a leader of this term takes over.
    fn ends_before(&self, consumer: u32, term: u64) -> bool {
        let ends = |a: &Attachment| a.consumes && a.ends_after_term.is_some_and(|last| last < term);
        self.attachments.get(&consumer).is_some_and(ends) && !self.is_pending(consumer)
    }

    /// The new leader hears only of what the consumer holds.
    fn cancel_for_failover(&mut self, session: &mut Session, consumer: u32, holds: Vec<Age>) {
        if let Some(attachment) = self.attachments.get_mut(&consumer) {
            attachment.consumes = false;
        }
        self.state_holds(consumer, holds);
        session.cancelled(consumer, self);
    }

    /// Whether an owner has yet to answer that it takes this consumer.
    fn is_pending(&self, consumer: u32) -> bool {
        let mut asked = self.asked.values();
        asked.any(|a| matches!(a.ask, Ask::Consume { consumer: c, .. } if c == consumer))
    }

    /// Attaches a consumer of a replicated queue to the shard's leader, with what it holds.
    pub(super) fn reattach(&mut self, consumer: u32, mut held: BTreeMap<u32, Vec<Age>>) {
        let Some(attachment) = self.attachments.get(&consumer) else {
            return;
        };
        let pending = self.is_pending(consumer);
        let holds = held.remove(&consumer).unwrap_or_default();
        if pending || (!attachment.consumes && holds.is_empty()) {
            return;
        }
        self.state_holds(consumer, holds);
    }

    /// Tells a shard's leader what a consumer is and holds now, even if that is nothing.
    pub(super) fn attach_anew(&mut self, session: &Session, consumer: u32) {
        let holds = self.held_by(session, |c| c == consumer).remove(&consumer);
        self.state_holds(consumer, holds.unwrap_or_default());
    }

    fn state_holds(&mut self, consumer: u32, ages: Vec<Age>) {
        let Some(attachment) = self.attachments.get_mut(&consumer) else {
            return;
        };
        self.last_own_request += 1;
        attachment.reattached_by = self.last_own_request;
        let ask = Ask::Reattach {
            consumer,
            subscription: attachment.consumes.then_some(attachment.subscription),
            holds: ages.iter().map(|age| age.position).collect(),
        };
        let queue = attachment.queue;
        self.asked
            .retain(|_, a| !matches!(a.ask, Ask::Reattach { consumer: c, .. } if c == consumer));
        self.ask(
            0,
            self.last_own_request,
            queue,
            ask,
            Then::Reattached(consumer),
        );
        if !ages.is_empty()
            && self.node.metadata().table().level() >= Level::AGES
            && let Some(address) = self.node.owner_of(queue)
        {
            self.tell(address, queue.id, Ask::Ages { consumer, ages });
        }
    }

    /// A leader says which messages a consumer does not hold, of those that it named in a request.
    pub(super) fn claimed_in_vain(&self, session: &mut Session, request: u64, lost: &[u64]) {
        let mut attachments = self.attachments.iter();
        if let Some((consumer, attachment)) = attachments.find(|(_, a)| a.reattached_by == request)
        {
            attachment.lose(session, *consumer, lost);
        }
    }

    /// The ring has changed: consumers whose queue has another owner now are attached there.
    pub(crate) fn members_changed(&mut self, session: &mut Session) {
        let owners = self.node.current_owners();
        let is_lost = |a: &Attachment| match a.queue.place {
            Place::Shard(_) => false,
            Place::Node(node, incarnation) => {
                a.address.is_some() && owners.of_incarnation(node, incarnation).is_none()
            }
        };
        self.detach(session, is_lost);
        self.cancel_stranded(session);
    }

    /// Cancels the consumers of classic queues that nobody can serve until a node is back, as
    /// RabbitMQ does when a queue's node is down. Those of quorum queues wait, as they do there.
    pub(crate) fn cancel_stranded(&mut self, session: &mut Session) {
        if !session.hears_of_cancels() {
            return;
        }
        let is_stranded = |a: &Attachment| {
            // Nothing is delivered to one that is cut off. One that does not acknowledge stays
            // while the shard has yet to hear of what it was given: its client would leave.
            let is_owed = |shard| a.settles_itself && self.publisher.has_in_flight(shard);
            a.is_cut_off && (a.shard()).is_some_and(|s| self.node.is_stranded(s) && !is_owed(s))
        };
        let can_do_without = |a: &Attachment| {
            let table = self.node.metadata().table().read();
            // An auto-delete queue would go with its consumer, and its messages too.
            (table.queue_by_id(a.queue.id)).is_some_and(|q| q.kind != QUORUM && !q.auto_delete)
        };
        let stranded: BTreeSet<u32> = (self.attachments.iter())
            .filter(|(_, a)| a.consumes && is_stranded(a) && can_do_without(a))
            .map(|(consumer, _)| *consumer)
            .filter(|consumer| !self.is_pending(*consumer))
            .collect();
        if stranded.is_empty() {
            return;
        }
        let mut held = self.held_by(session, |consumer| stranded.contains(&consumer));
        for consumer in stranded {
            session.leave_back(consumer, u32::MAX, self);
            let holds = held.remove(&consumer).unwrap_or_default();
            self.cancel_for_failover(session, consumer, holds);
        }
    }

    pub(super) fn detach(&mut self, session: &mut Session, lost: impl Fn(&Attachment) -> bool) {
        let mut consumers: Vec<u32> = self
            .attachments
            .iter()
            .filter(|(_, a)| lost(a))
            .map(|(c, _)| *c)
            .collect();
        consumers.sort_unstable();
        for consumer in consumers {
            // Grants that are under way to the owner that was are lost.
            session.leave_back(consumer, u32::MAX, self);
            let pending = self.is_pending(consumer);
            let Some(attachment) = self.attachments.get_mut(&consumer) else {
                continue;
            };
            attachment.address = None;
            attachment.count += 1;
            if !attachment.consumes || pending {
                continue;
            }
            let ask = Ask::Consume {
                consumer,
                subscription: attachment.subscription,
                tag: attachment.tag.clone(),
            };
            let queue = attachment.queue;
            self.last_own_request += 1;
            self.ask_later(
                self.last_own_request,
                Asked {
                    to: None,
                    sent: false,
                    repeats: Repeats::default(),
                    channel: 0,
                    queue,
                    ask,
                    until: Instant::now() + COMMAND_DEADLINE,
                    then: Then::Reattached(consumer),
                },
            );
        }
    }

    /// The messages that some of a session's consumers hold.
    pub(super) fn held_by(
        &self,
        session: &Session,
        wanted: impl Fn(u32) -> bool,
    ) -> BTreeMap<u32, Vec<Age>> {
        let mut held: BTreeMap<u32, Vec<Age>> = BTreeMap::new();
        session.each_held(|consumer, position, since_ms| {
            if wanted(consumer) {
                held.entry(consumer).or_default().push(Age {
                    position: position % (1 << ATTACHMENT_SHIFT),
                    held_ms: self.now_ms - since_ms,
                });
            }
        });
        held
    }
}

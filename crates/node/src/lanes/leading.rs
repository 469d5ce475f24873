//! A lane's shards: it applies their entries, and begins and ceases to lead them.

use super::{Hosted, Lane, Led, Realm, ShardMessage, lane_at};
use crate::node::Node;
use crate::node::directory::leaders;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use warren_consensus::{Committed, Leadership};
use warren_model::{Incarnation, NodeId, QueueId, ShardId};
use warren_queue::cause::Cause;
use warren_queue::entry::Span;
use warren_queue::leader::{Gathering, Leader};
use warren_queue::shard::Effect;

/// A leader delivers while a majority has backed it within this time: less than the least time in
/// which another can be elected.
pub(crate) const BACKED_WITHIN: Duration = Duration::from_millis(190);

impl Lane {
    pub(super) fn shard_message(&mut self, shard: ShardId, message: ShardMessage) {
        let realm = Realm::Shard(shard);
        match message {
            ShardMessage::Opened(hosted) => {
                self.follow(shard);
                self.shards.insert(shard, *hosted);
            }
            ShardMessage::Apply(entries) => self.apply(shard, entries),
            ShardMessage::Leadership(Leadership::Leading { term }) => self.begin_term(shard, term),
            ShardMessage::Leadership(Leadership::Following { .. }) => self.follow(shard),
            ShardMessage::Reattached { node, term } => {
                self.lead_in(realm, term, |leader, turn| leader.reattached(node, turn));
            }
            ShardMessage::Contents { term, contents } => {
                self.lead_in(realm, term, |leader, turn| leader.take_in(&contents, turn));
            }
            ShardMessage::HandingOver(done) => {
                if let Some(led) = self.led.get_mut(&realm) {
                    led.hand_overs.push(done);
                }
                self.lead(realm, Leader::hand_over);
            }
            ShardMessage::HandOverFailed { term } => self.lead_in(realm, term, Leader::resume),
            ShardMessage::Forget(done) => {
                self.follow(shard);
                self.forget(shard, done);
            }
            ShardMessage::Closed => {
                self.follow(shard);
                self.shards.remove(&shard);
            }
            ShardMessage::Checkpoint(position, done) => self.checkpoint(shard, &position, done),
            ShardMessage::View(done) => self.view(shard, done),
            ShardMessage::Stage {
                records,
                first,
                done,
            } => self.stage(shard, records, first, done),
            ShardMessage::Install(position, done) => self.install(shard, &position, done),
        }
    }

    fn apply(&mut self, shard: ShardId, entries: Vec<Committed>) {
        let (realm, node, mut effects) = (Realm::Shard(shard), self.node.clone(), Vec::new());
        let leads = self.led.contains_key(&realm);
        for entry in entries {
            // An entry behind one that makes no sense must not be taken in as if that had been.
            let intact = |hosted: &&mut Hosted| !hosted.damaged;
            let Some(hosted) = self.shards.get_mut(&shard).filter(intact) else {
                return;
            };
            effects.clear();
            let mut note = |effect| {
                if let Effect::Caused(span, cause) = effect {
                    trace(&node, span, cause);
                } else if leads {
                    effects.push(effect);
                }
            };
            if let Err(error) = hosted.state.apply(entry.index, &entry.payload, &mut note) {
                tracing::error!(shard = shard.0, index = entry.index, %error, "an entry of a shard's log makes no sense: this replica stops");
                hosted.damaged = true;
                self.follow(shard);
                return node.stop_shard(shard);
            }
            let log_bytes_max = node.settings().logs.log_bytes_max;
            hosted.applied_entry(entry.index, &entry.payload, log_bytes_max);
            self.lead(realm, |leader, turn| {
                if let Some(took) = leader.applied((entry.term, &entry.payload), &effects, turn) {
                    node.counters().commits.shards.add(took);
                }
            });
        }
        self.drop_overtaken_view(shard);
        self.reclaim(shard);
    }

    /// This node leads from now on.
    fn begin_term(&mut self, shard: ShardId, term: u64) {
        self.follow(shard);
        let (node, realm) = (self.node.clone(), Realm::Shard(shard));
        let Some(Hosted { state, .. }) = self.shards.get(&shard) else {
            return;
        };
        let queues = state.queues().count();
        tracing::info!(shard = shard.0, term, queues, "this node leads the shard");
        let table = node.metadata().table().read();
        // One that is up and not linked yet may be so in a moment.
        let up = table.nodes().filter(|known| known.up).map(|known| known.id);
        let missing = up.chain(node.linked()).chain([node.id()]).collect();
        // Sessions whose incarnation has ended, or whose node was forgotten, while nobody led.
        let mut ended: BTreeMap<NodeId, Incarnation> = (state.sessions())
            .filter(|_| self.now.table_is_current)
            .map(|(session, _)| (session.node, session.incarnation))
            .collect();
        ended.extend(table.nodes().map(|known| (known.id, known.last_ended())));
        drop(table);
        let earlier = node.leaders().get(shard).map(|leader| leader.node);
        let earlier = earlier.and_then(|id| Some((id, node.transport()?.heard(id)?)));
        let gathering = Gathering::new(missing, earlier, self.now.steady);
        let leader = Leader::of_shard((shard, term), state, gathering);
        self.led.insert(
            realm,
            Led {
                leader,
                ..Led::default()
            },
        );
        self.lead(realm, |leader, turn| {
            for (node, incarnation) in ended {
                leader.incarnation_ended(node, incarnation, turn);
            }
        });
        self.check_backing();
        node.elected(shard);
        // First this, so that the lane is told of each queue that the table gets behind its look.
        leaders::announce(&node, shard, term);
        self.revise(realm);
    }

    /// This node does not lead (any more): its queues are the next leader's.
    pub(super) fn follow(&mut self, shard: ShardId) {
        if let Some(Led { leader, .. }) = self.led.remove(&Realm::Shard(shard)) {
            let term = leader.term();
            tracing::info!(shard = shard.0, term, "this node no longer leads the shard");
            self.node.resigned(shard, term);
        }
    }

    pub(super) fn check_backing(&mut self) {
        for shard in self.realms().into_iter().filter_map(Realm::shard) {
            let is_backed = self.node.shards().backed_within(shard, BACKED_WITHIN);
            self.lead(Realm::Shard(shard), |leader, turn| {
                leader.set_backed(is_backed, turn)
            });
        }
    }

    /// Brings a leader in line with the table: with the queues that it has, and their rules.
    pub(super) fn revise(&mut self, realm: Realm) {
        let (index, mut there): (u64, BTreeSet<QueueId>) = {
            let (table, place) = (self.node.metadata().table().read(), realm.place(&self.node));
            let of_lane = table
                .queues_at(place)
                .filter(|id| lane_at(*id, place) == self.number);
            (table.index(), of_lane.collect())
        };
        self.lead(realm, |leader, turn| {
            let indexed = turn.state.queues().map(|(id, _)| id);
            let known: BTreeSet<QueueId> = indexed.chain(leader.queues()).collect();
            for gone in known
                .difference(&there)
                .filter(|id| id.created_at() <= index)
            {
                leader.deleted(*gone, turn);
            }
            while let Some(id) = there.pop_first() {
                leader.review(id, turn);
            }
        });
    }
}

/// Tells an operator who asks for it what became of messages.
fn trace(
    node: &Node,
    Span {
        queue,
        position,
        count,
    }: Span,
    cause: Cause,
) {
    let name = || {
        let table = node.metadata().table().read();
        table.queue_by_id(queue).map(|view| view.name.to_owned())
    };
    tracing::trace!(target: "warren::messages", queue = name(), position, count, ?cause);
}

//! Lanes: the tasks that own this node's queues, so that queues need no locks.
//!
//! A lane is the I/O around [`Leader`]s: one for its queues that are not replicated, and one for
//! each of its shards that this node leads. A turn takes the messages that have come, gives each to
//! its leader, and carries out what they ask for. Then the lane sleeps until the next message, or
//! the moment that a leader has named.
//! Invariant: a turn waits for no other task or node, and no queue's records are read in it
//! ([`reads`]) but to move them to the store. Its writes, such as checkpoints, are unsynced.
//! A message about a queue that the table does not have yet is put aside ([`early`]); any other
//! queue that the table lacks is deleted.

mod checkpoints;
mod dead_letters;
mod deleting;
mod early;
mod from_group;
mod leading;
mod message;
mod reads;
mod replica;
pub(crate) mod state_keys;
mod stored_messages;
mod view;
mod world;

pub(crate) use from_group::open_replica;
pub(crate) use leading::BACKED_WITHIN;
pub(crate) use message::{LaneMessage, ShardMessage};
pub(crate) use replica::Hosted;

use crate::node::Node;
use crate::node::counters::queue_rows::Told;
use crate::node::directory::owners::{lane_of, lane_of_shard};
use crate::wire::{Answer, Ask, Question, ToOwner};
use dead_letters::Forwarder;
use early::Early;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use warren_model::command::Place;
use warren_model::{QueueId, SessionId, ShardId};
use warren_queue::leader::{Leader, Now, Output, Turn};
use world::LaneWorld;

/// Messages taken a turn: enough to batch, few enough that a session waits less than a millisecond
/// for its turn's outcome.
const TURN_MAX: usize = 128;
/// A lane with a deadline looks at the wall clock this often at least: that may be set.
const SLEEP_MAX: Duration = Duration::from_secs(10);

/// The queues of one leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Realm {
    /// Those of the lane that are not replicated.
    Memory,
    Shard(ShardId),
}

/// A leader with its I/O.
#[derive(Default)]
struct Led {
    leader: Leader,
    /// Started with the first dead letter.
    forwarder: Option<Forwarder>,
    /// Each waits until the log says what was delivered.
    hand_overs: Vec<oneshot::Sender<()>>,
}

pub(crate) struct Lane {
    node: Arc<Node>,
    number: u8,
    shards: BTreeMap<ShardId, Hosted>,
    /// Stands for the replica that queues in memory do not have.
    no_replica: Hosted,
    led: BTreeMap<Realm, Led>,
    now: Now,
    out: Output,
    early: Early,
    /// Record bytes that the node's account has for this lane.
    accounted: u64,
    /// Deletions of unused queues that sessions' releases have led to and that are under way.
    deletions: BTreeMap<SessionId, Vec<JoinHandle<()>>>,
}

/// The lane that serves a queue on its owner.
pub(crate) fn lane_at(queue: QueueId, place: Place) -> u8 {
    match place {
        Place::Shard(shard) => lane_of_shard(shard),
        Place::Node(..) => lane_of(queue),
    }
}

impl Lane {
    pub(crate) async fn run(
        node: Arc<Node>,
        number: u8,
        mut inbox: mpsc::UnboundedReceiver<LaneMessage>,
    ) {
        let mut lane = Self {
            node,
            number,
            shards: BTreeMap::new(),
            no_replica: Hosted::default(),
            led: BTreeMap::from([(Realm::Memory, Led::default())]),
            now: Now::default(),
            out: Output::default(),
            early: Early::default(),
            accounted: 0,
            deletions: BTreeMap::new(),
        };
        let mut messages = Vec::with_capacity(TURN_MAX);
        let mut timer = std::pin::pin!(sleep_until(Instant::now()));
        let mut wake = None;
        loop {
            if let Some(wake) = wake.filter(|wake| *wake != timer.deadline()) {
                timer.as_mut().reset(wake);
            }
            tokio::select! {
                biased;
                taken = inbox.recv_many(&mut messages, TURN_MAX) => if taken == 0 { return },
                () = &mut timer, if wake.is_some() => {}
            }
            let begun = lane.begin_turn();
            for message in messages.drain(..) {
                lane.admit(message);
            }
            wake = lane.end_turn().map(|after| begun + after.min(SLEEP_MAX));
            if wake == Some(begun) {
                // More is due at once. The sessions that this turn has woken may wait for this very
                // thread, which tokio would leave to the lane for a hundred turns.
                tokio::task::yield_now().await;
            }
        }
    }

    fn begin_turn(&mut self) -> Instant {
        let (begun, metadata) = (Instant::now(), self.node.metadata());
        self.now = Now {
            steady: begun - self.node.started(),
            wall_ms: (self.node.settings().wall_clock_ms)(),
            level: metadata.table().level(),
            table_is_current: metadata.may_route(),
        };
        self.check_backing();
        begun
    }

    fn handle(&mut self, message: LaneMessage) {
        match message {
            LaneMessage::Owner(message) => self.serve(message),
            LaneMessage::Shard(shard, message) => self.shard_message(shard, message),
            LaneMessage::Created(queue) => {
                if let Ok(realm) = self.realm_of(queue) {
                    self.lead(realm, |leader, turn| leader.review(queue, turn));
                }
            }
            LaneMessage::Deleted(ids) => {
                self.lead_all(|leader, turn| ids.iter().for_each(|id| leader.deleted(*id, turn)));
            }
            LaneMessage::NotDeleted {
                realm,
                term,
                queue,
                try_again,
            } => {
                self.lead_in(realm, term, |leader, turn| {
                    leader.not_deleted(queue, try_again, turn)
                });
            }
            LaneMessage::Forwarded {
                realm,
                term,
                queue,
                fates,
            } => {
                self.lead_in(realm, term, |leader, turn| {
                    leader.forwarded(queue, &fates, turn)
                });
            }
            LaneMessage::PeerGone(node, None) => {
                self.lead_all(|leader, turn| leader.link_lost(node, turn))
            }
            LaneMessage::PeerGone(node, Some(incarnation)) => {
                self.lead_all(|leader, turn| leader.incarnation_ended(node, incarnation, turn));
            }
            LaneMessage::Revise => self
                .realms()
                .into_iter()
                .for_each(|realm| self.revise(realm)),
            LaneMessage::Reset(incarnation) => {
                self.handle(LaneMessage::PeerGone(self.node.id(), Some(incarnation)));
                self.lead(Realm::Memory, |leader, turn| {
                    leader
                        .queues()
                        .into_iter()
                        .for_each(|id| leader.deleted(id, turn));
                });
            }
            LaneMessage::CaughtUp => self.admit_early(),
            // The asker may have given up.
            LaneMessage::Counts(ids, reply) => drop(reply.send(self.counts(ids.as_deref()))),
        }
    }

    /// A shard that this lane does not lead takes nothing: the session hears of the next leader,
    /// and says it again.
    fn serve(&mut self, message: ToOwner) {
        match message {
            ToOwner::Publish(batch) => {
                self.lead(Realm::Memory, |leader, turn| leader.publish(&batch, turn))
            }
            ToOwner::Settle(settled) => {
                self.lead(Realm::Memory, |leader, turn| {
                    leader.settle(settled.session, &settled.items, turn)
                });
            }
            ToOwner::Shard(batch) => {
                self.lead(Realm::Shard(batch.shard), |leader, turn| {
                    leader.shard_batch(batch, turn)
                });
            }
            ToOwner::Consumer(call) => {
                if let Ok(realm) = self.realm_of(call.queue) {
                    self.lead(realm, |leader, turn| leader.call(&call, turn));
                }
            }
            ToOwner::Ask(Question {
                session,
                id,
                ask: Ask::Fence,
                ..
            }) => self.fence(session, id),
            ToOwner::Ask(question) => {
                let answer = match self.realm_of(question.queue) {
                    Ok(realm) => {
                        return self.lead(realm, |leader, turn| leader.ask(question, turn));
                    }
                    Err(Missing::Elsewhere) => Answer::NotHere,
                    Err(Missing::Deleted) => question.ask.answer_of_deleted_queue(),
                };
                self.out
                    .outbox
                    .answer(question.session, question.id, answer);
            }
            ToOwner::SessionGone(session) => {
                self.lead_all(|leader, turn| leader.session_gone(session, turn))
            }
        }
    }

    fn realm_of(&self, queue: QueueId) -> Result<Realm, Missing> {
        if let Some((realm, _)) = self.led.iter().find(|(_, led)| led.leader.serves(queue)) {
            return Ok(*realm);
        }
        let table = self.node.metadata().table().read();
        let place = table.queue_by_id(queue).ok_or(Missing::Deleted)?.place;
        let mut realms = self.led.keys().copied();
        realms
            .find(|realm| realm.place(&self.node) == place)
            .ok_or(Missing::Elsewhere)
    }

    fn realms(&self) -> Vec<Realm> {
        self.led.keys().copied().collect()
    }

    /// Calls the leader of a realm, if this lane has it.
    fn lead(&mut self, realm: Realm, call: impl FnOnce(&mut Leader, &mut Turn<'_>)) {
        let Some(led) = self.led.get_mut(&realm) else {
            return;
        };
        let hosted = realm.shard().and_then(|shard| self.shards.get(&shard));
        let (node, hosted) = (&*self.node, hosted.unwrap_or(&self.no_replica));
        let mut turn = Turn {
            now: self.now,
            state: &hosted.state,
            world: &LaneWorld {
                node,
                realm,
                hosted,
            },
            out: &mut self.out,
        };
        call(&mut led.leader, &mut turn);
        self.carry_out(realm);
    }

    /// The same, if it is still the leader of this term.
    fn lead_in(&mut self, realm: Realm, term: u64, call: impl FnOnce(&mut Leader, &mut Turn<'_>)) {
        if self
            .led
            .get(&realm)
            .is_some_and(|led| led.leader.term() == term)
        {
            self.lead(realm, call);
        }
    }

    fn lead_all(&mut self, mut call: impl FnMut(&mut Leader, &mut Turn<'_>)) {
        for realm in self.realms() {
            self.lead(realm, &mut call);
        }
    }

    /// Does what a leader has asked for, but for its events, which wait for the end of the turn.
    fn carry_out(&mut self, realm: Realm) {
        let Some(led) = self.led.get_mut(&realm) else {
            return;
        };
        let term = led.leader.term();
        if std::mem::take(&mut self.out.may_hand_over) {
            for done in led.hand_overs.drain(..) {
                // The asker may have given up.
                let _ = done.send(());
            }
        }
        for letters in self.out.dead_letters.drain(..) {
            let start = || Forwarder::start(self.node.clone(), self.number, realm, term);
            led.forwarder.get_or_insert_with(start).send(letters);
        }
        for deletion in std::mem::take(&mut self.out.deletions) {
            self.propose_deletion(realm, term, deletion);
        }
        if !self.out.unreadable.is_empty() {
            let (shard, lost) = (realm.shard(), std::mem::take(&mut self.out.unreadable));
            let (shard, first, count) = (shard.map(|shard| shard.0), lost.first(), lost.len());
            tracing::error!(shard, ?first, count, "messages are missing on the disk");
        }
        if let (Some(shard), bytes @ 1..) =
            (realm.shard(), std::mem::take(&mut self.out.wasted_bytes))
        {
            self.note_waste(shard, bytes);
        }
    }

    /// Numbers of these queues, or of all that are served.
    fn counts(&mut self, ids: Option<&[QueueId]>) -> Told {
        let led = self.led.keys().filter_map(|realm| realm.shard()).collect();
        let mut queues = Vec::new();
        self.lead_all(|leader, turn| {
            for id in ids.map_or_else(|| leader.queues(), <[QueueId]>::to_vec) {
                let numbers = leader.numbers(id, turn);
                queues.extend(numbers.map(|(counts, stats)| (id, counts, stats.into())));
            }
        });
        Told { led, queues }
    }

    /// Proposes and sends what the turn has gathered. Returns after how long the next one is due.
    fn end_turn(&mut self) -> Option<Duration> {
        let (node, mut next, mut bytes) = (self.node.clone(), None, 0);
        for realm in self.realms() {
            let mut wanted = None;
            self.lead(realm, |leader, turn| {
                next = leader.end_turn(turn).into_iter().chain(next).min();
                bytes += leader.memory_bytes();
                wanted = leader.next_read(turn).map(|read| (leader.term(), read));
                while let Some((shard, entry)) =
                    realm.shard().zip(leader.next_entry(turn.now.steady))
                {
                    // If it is refused, the lane is told next that it no longer leads.
                    let _ = node.shards().propose(shard, leader.term(), entry);
                }
            });
            if let (Some(shard), Some((term, read))) = (realm.shard(), wanted) {
                self.begin_read(shard, term, read);
            }
        }
        self.send_events();
        if bytes != self.accounted {
            node.alarms()
                .account(std::mem::replace(&mut self.accounted, bytes), bytes);
        }
        next
    }

    fn send_events(&mut self) {
        for (session, events) in self.out.outbox.take() {
            self.node.send_to_session(session, events);
        }
    }
}

/// Why a queue cannot be served here.
enum Missing {
    Deleted,
    Elsewhere,
}

impl Realm {
    fn shard(self) -> Option<ShardId> {
        match self {
            Self::Memory => None,
            Self::Shard(shard) => Some(shard),
        }
    }

    /// The place of its queues in the routing table.
    fn place(self, node: &Node) -> Place {
        self.shard()
            .map_or_else(|| Place::Node(node.id(), node.incarnation()), Place::Shard)
    }
}

//! The leader of a shard's queues, or of a lane's queues that are not replicated.
//!
//! In go what sessions say, committed entries and changes of the routing table, each with a
//! [`Turn`] that has the time. Out come events for sessions, dead letters and deletions
//! ([`Output`]), entries to propose ([`Leader::next_entry`]), reads to perform
//! ([`Leader::next_read`]), and the next moment at which the leader wants a turn
//! ([`Leader::end_turn`]). It never waits.
//!
//! Flow of a publish to a shard: `batches` adds it to the entry that `proposals` gathers. When
//! that is committed, `applying` gives it to its queue and answers the session. `questions` answers
//! gets, consumers and operators; `sessions` follows who is there; `serving` says when a leader
//! may deliver; `unused` counts for `x-expires`; `deleting` ends queues.
//!
//! Invariants:
//! - A message is removed from an index by an applied entry only.
//! - A queue's first delivery under any leader comes after an applied entry says that it is in
//!   use, so that a later leader knows that messages may have been delivered, and flags them.

mod applying;
mod batches;
mod deleting;
mod gathering;
mod outbox;
mod proposals;
mod questions;
mod reads;
mod served;
mod serving;
mod sessions;
mod surroundings;
#[cfg(test)]
mod tests;
mod turn;
mod unused;

pub use deleting::{Deletion, Purpose};
pub use gathering::Gathering;
pub use outbox::Outbox;
pub use questions::WAIT_MAX;
pub use reads::{Contents, Read, Source};
pub use turn::{DeadLetters, Definition, Now, Output, Turn, World};

use crate::numbers::{Counts, Stats};
use crate::queue::Fate;
use reads::Readers;
use served::Served;
use serving::Term;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use surroundings::Surroundings;
use warren_model::{QueueId, SessionId};

/// Queues whose time has come that are tended in one turn.
const WAKES_MAX: usize = 256;

/// A leader. The default one is that of queues that are not replicated.
#[derive(Debug, Default)]
pub struct Leader {
    /// Of a shard.
    term: Option<Term>,
    queues: BTreeMap<QueueId, Box<Served>>,
    /// Deleted queues whose last dead letters await their records.
    departing: BTreeMap<QueueId, Box<Served>>,
    readers: Readers,
    /// Queues that a session consumes or got from.
    sessions: BTreeMap<SessionId, BTreeSet<QueueId>>,
    /// Queues that something has happened to in this turn.
    stirred: Vec<QueueId>,
    /// When queues want to be tended, by the wall clock.
    wakes: BTreeSet<(u64, QueueId)>,
    memory_bytes: u64,
}

impl Leader {
    /// The term in which it leads its shard; 0 if it has none.
    pub fn term(&self) -> u64 {
        self.term.as_ref().map_or(0, |term| term.number)
    }

    /// Record bytes that its queues had in memory at the end of the last turn.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Whether it has begun to serve a queue.
    pub fn serves(&self, queue: QueueId) -> bool {
        self.queues.contains_key(&queue)
    }

    /// The queues that it has begun to serve.
    pub fn queues(&self) -> Vec<QueueId> {
        self.queues.keys().copied().collect()
    }

    /// Begins to serve a queue, unless it does already. False if the table does not have it.
    #[inline]
    fn open(&mut self, id: QueueId, turn: &mut Turn<'_>) -> bool {
        if !self.serves(id) {
            let Some(definition) = turn.world.definition(id) else {
                return false;
            };
            let served = Served::new(id, definition, self.term.as_ref(), turn);
            self.queues.insert(id, Box::new(served));
            self.serve_as_due(id, turn);
        }
        true
    }

    /// Lets a queue that is served do something, and has the log say what came of it.
    #[inline]
    fn with<R>(
        &mut self,
        id: QueueId,
        turn: &mut Turn<'_>,
        act: impl FnOnce(&mut Served, &mut Surroundings<'_>) -> R,
    ) -> Option<R> {
        let mut surroundings = Surroundings::new(id, self.term(), turn);
        let served = self.queues.get_mut(&id)?;
        let was_holding = served.queue.holds_publishes();
        let result = act(served, &mut surroundings);
        surroundings.finish(served);
        if let Some(term) = &mut self.term {
            term.intake.may_resume |= was_holding && !served.queue.holds_publishes();
            if !served.queue.awaited().is_empty() {
                self.readers.list(id);
            }
            for change in served.queue.take_changes() {
                term.proposals.change(id, change, turn.now.level);
            }
        }
        if !std::mem::replace(&mut served.is_stirred, true) {
            self.stirred.push(id);
        }
        Some(result)
    }

    /// The table has a new queue of this leader's, or other rules for one. A queue is served before
    /// anybody asks for it if time may do something to it.
    pub fn review(&mut self, id: QueueId, turn: &mut Turn<'_>) {
        let Some(Definition { rules, .. }) = turn.world.definition(id) else {
            return;
        };
        let Some(served) = self.queues.get(&id) else {
            let index = turn.state.queue(id);
            if rules.expires_ms.is_some() || index.is_some_and(|i| i.live() > 0 || i.is_paused()) {
                self.open(id, turn);
            }
            return;
        };
        if *served.queue.rules() != rules {
            if served.queue.rules().expires_ms != rules.expires_ms {
                self.renew(id, turn);
            }
            self.with(id, turn, |served, _| served.set_rules(rules));
        }
    }

    /// Dead letters of a queue have come to the end of their way.
    pub fn forwarded(&mut self, queue: QueueId, fates: &[(u64, Fate)], turn: &mut Turn<'_>) {
        let now_ms = turn.now.wall_ms;
        self.with(queue, turn, |served, _| {
            for (position, fate) in fates {
                served.queue.forwarded(*position, *fate, now_ms);
            }
        });
    }

    /// A queue's numbers, if it is served. One that is not is empty.
    pub fn numbers(&mut self, id: QueueId, turn: &mut Turn<'_>) -> Option<(Counts, Stats)> {
        let (index, steady) = (turn.state.queue(id), turn.now.steady);
        self.with(id, turn, |served, around| {
            served.numbers(index, steady, around)
        })
    }

    /// Does what the turn and the time have made due. Returns after how long more will be.
    pub fn end_turn(&mut self, turn: &mut Turn<'_>) -> Option<Duration> {
        let now = turn.now;
        self.give_up_gathering(turn);
        self.resume_batches(None, turn);
        for _ in 0..WAKES_MAX {
            let Some(&(_, id)) = self.wakes.first().filter(|(at, _)| *at <= now.wall_ms) else {
                break;
            };
            self.wakes.pop_first();
            self.with(id, turn, |served, _| served.wake_ms = None);
        }
        let mut stirred = std::mem::take(&mut self.stirred);
        for id in stirred.drain(..) {
            self.tend(id, turn);
        }
        stirred.append(&mut self.stirred);
        self.stirred = stirred;
        let of_queues = self
            .wakes
            .first()
            .map(|(at, _)| at.saturating_sub(now.wall_ms));
        let of_term = self
            .term
            .as_mut()
            .and_then(|term| term.next_moment(now.steady));
        let of_term = of_term.map(|at| at.saturating_sub(now.steady));
        of_queues
            .map(Duration::from_millis)
            .into_iter()
            .chain(of_term)
            .min()
    }

    fn tend(&mut self, id: QueueId, turn: &mut Turn<'_>) {
        self.ask_again(id, turn);
        let Some((of_queue, lost_last)) = self.with(id, turn, Served::tend) else {
            return;
        };
        if lost_last {
            self.delete_unused(id, None, None, turn);
        }
        let wake_ms = of_queue
            .into_iter()
            .chain(self.delete_if_expired(id, turn))
            .min();
        let Some(served) = self.queues.get_mut(&id) else {
            return;
        };
        served.is_stirred = false;
        served.meter.tick(turn.now.steady, &served.queue.flow);
        let bytes = served.queue.counts().bytes;
        self.memory_bytes += bytes;
        self.memory_bytes -= std::mem::replace(&mut served.memory_bytes, bytes);
        // A wake that comes too early costs less than moving it with each message.
        if let Some(wake_ms) = wake_ms.filter(|at| served.wake_ms.is_none_or(|known| *at < known)) {
            if let Some(before) = served.wake_ms.replace(wake_ms) {
                self.wakes.remove(&(before, id));
            }
            self.wakes.insert((wake_ms, id));
        }
    }
}

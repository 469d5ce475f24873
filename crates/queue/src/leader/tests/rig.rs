//! One queue under a leader that can be replaced. Consumers are numbers of one session.

use crate::calls::*;
use crate::entry::record_at;
use crate::index::{Index, Location};
use crate::leader::{Definition, Gathering, Leader, Now, Output, Read, Source, Turn, World};
use crate::mark::Reason;
use crate::numbers::{Counts, Details};
use crate::refusals::Refusals;
use crate::shard::Shard;
use crate::testing::{Draft, number_of};
use crate::{DeadLetter, Fate, stored};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use warren_model::{
    ConsumerId, Incarnation, Level, NodeId, QueueId, Rules, SessionId, Settlement, ShardId,
    Subscription, Terms,
};

pub(super) const QUEUE: QueueId = QueueId(7);
pub(super) const NODE: NodeId = NodeId(1);
pub(super) const SESSION: SessionId = SessionId {
    node: NODE,
    incarnation: Incarnation(1),
    number: 1,
};
/// The consumer that stands for gets.
pub(super) const GETTER: u32 = 99;

#[derive(Default)]
pub(super) struct Around {
    pub(super) rules: Rules,
    pub(super) auto_delete: bool,
    pub(super) log: Vec<Bytes>,
    pub(super) led_before: bool,
    pub(super) heard: u64,
    pub(super) is_unlinked: bool,
    /// All entries are in memory. Else none is, which is the longer way.
    pub(super) is_warm: bool,
    pub(super) is_rotten: bool,
    store: BTreeMap<u64, Bytes>,
    /// Of entries and stored messages.
    pub(super) read_bytes: std::cell::Cell<usize>,
}

impl Around {
    fn read(&self, source: Source) -> Option<Bytes> {
        let read = match source {
            Source::Entry(index) => self.log.get(index as usize),
            Source::Stored(_, position) => self.store.get(&position),
        };
        let read = read.filter(|_| !self.is_rotten);
        self.read_bytes
            .update(|sum| sum + read.map_or(0, Bytes::len));
        read.cloned()
    }
}

impl World for Around {
    fn definition(&self, queue: QueueId) -> Option<Definition> {
        (queue == QUEUE).then(|| Definition {
            vhost: "/".into(),
            name: "q".into(),
            auto_delete: self.auto_delete,
            rules: self.rules.clone().into(),
        })
    }

    fn recent(&self, index: u64) -> Option<&Bytes> {
        self.log.get(index as usize).filter(|_| self.is_warm)
    }

    fn heard(&self, _: NodeId) -> Option<u64> {
        (!self.is_unlinked).then_some(self.heard)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Got {
    pub(super) consumer: u32,
    pub(super) position: u64,
    pub(super) redelivered: bool,
    pub(super) number: u64,
    pub(super) record: Bytes,
}

#[derive(Default)]
pub(super) struct Rig {
    pub(super) around: Around,
    pub(super) now: Now,
    pub(super) out: Output,
    pub(super) state: Shard,
    pub(super) leader: Leader,
    /// Proposed entries wait for [`Rig::commit`].
    pub(super) is_stalled: bool,
    proposed: VecDeque<Bytes>,
    /// A read waits for [`Rig::read`].
    pub(super) has_slow_disk: bool,
    wanted: Option<Read>,
    pub(super) reads: usize,
    wake: Option<Duration>,
    pub(super) batches: Vec<ShardBatch>,
    /// Refused items, by batch.
    pub(super) outcomes: BTreeMap<u64, Vec<u32>>,
    pub(super) answers: Vec<Answer>,
    pub(super) questions: u64,
    pub(super) got: Vec<Got>,
    pub(super) others: Vec<ToSession>,
}

pub(super) fn prefetch(prefetch: u32) -> Subscription {
    Subscription {
        no_ack: false,
        exclusive: false,
        prefetch,
        by_leave: false,
    }
}

impl Rig {
    pub(super) fn in_memory(rules: Rules) -> Self {
        #[cfg(feature = "planted-bugs")]
        super::planted::plant();
        let mut rig = Self::default();
        rig.around.rules = rules;
        rig.now = Now {
            wall_ms: 1_000_000,
            level: Level::NEWEST,
            table_is_current: true,
            ..rig.now
        };
        rig.act(|leader, turn| leader.review(QUEUE, turn));
        rig
    }

    pub(super) fn replicated(rules: Rules) -> Self {
        let mut rig = Self::in_memory(rules);
        rig.elect();
        rig.gathered();
        rig
    }

    pub(super) fn both(rules: &Rules) -> [Self; 2] {
        [
            Self::in_memory(rules.clone()),
            Self::replicated(rules.clone()),
        ]
    }

    /// One turn with this call.
    pub(super) fn turn<R>(&mut self, call: impl FnOnce(&mut Leader, &mut Turn<'_>) -> R) -> R {
        let mut turn = Turn {
            now: self.now,
            state: &self.state,
            world: &self.around,
            out: &mut self.out,
        };
        let result = call(&mut self.leader, &mut turn);
        self.wake = self
            .leader
            .end_turn(&mut turn)
            .map(|after| self.now.steady + after);
        self.wanted = self.wanted.take().or(self.leader.next_read(&turn));
        self.proposed.extend(std::iter::from_fn(|| {
            self.leader.next_entry(self.now.steady)
        }));
        for event in self.out.outbox.take().into_values().flatten() {
            self.hear(event);
        }
        result
    }

    /// The same, and all that follows at once.
    pub(super) fn act<R>(&mut self, call: impl FnOnce(&mut Leader, &mut Turn<'_>) -> R) -> R {
        let result = self.turn(call);
        for _ in 0..10_000 {
            if !self.is_stalled && !self.proposed.is_empty() {
                self.commit();
            } else if !self.has_slow_disk && self.wanted.is_some() {
                self.read();
            } else if self.wake.is_some_and(|wake| wake <= self.now.steady) {
                self.turn(|_, _| ());
            } else {
                return result;
            }
        }
        panic!("the leader never rests");
    }

    fn hear(&mut self, event: ToSession) {
        match event {
            ToSession::Deliveries(deliveries)
            | ToSession::Answer {
                answer: Answer::Got { deliveries, .. },
                ..
            } => {
                for DeliveryItem {
                    position,
                    consumer,
                    block,
                    offset,
                    len,
                    redelivered,
                } in deliveries.items
                {
                    let record = deliveries.blocks[block as usize]
                        .slice(offset as usize..(offset + len) as usize);
                    self.got.push(Got {
                        consumer,
                        position,
                        redelivered,
                        number: number_of(&record),
                        record,
                    });
                }
            }
            ToSession::Answer { answer, .. } => self.answers.push(answer),
            ToSession::Published {
                number, refused, ..
            } => drop(self.outcomes.insert(number, refused)),
            ToSession::AskLeave { .. }
            | ToSession::GiveBack { .. }
            | ToSession::Cancelled { .. }
            | ToSession::Activity { .. }
            | ToSession::TimedOut { .. } => self.others.push(event),
        }
    }

    /// Applies the oldest entry under way.
    pub(super) fn commit(&mut self) {
        let (entry, mut effects) = (self.proposed.pop_front().unwrap(), Vec::new());
        let index = self.around.log.len() as u64;
        self.around.log.push(entry.clone());
        self.state
            .apply(index, &entry, &mut |effect| effects.push(effect))
            .unwrap();
        self.turn(|leader, turn| leader.applied((leader.term(), &entry), &effects, turn));
    }

    /// Performs the read that is under way.
    pub(super) fn read(&mut self) {
        self.read_while(|_| ());
    }

    /// Performs the read that is under way, and lets something happen before its contents come.
    pub(super) fn read_while(&mut self, meanwhile: impl FnOnce(&mut Self)) {
        let wanted = self.wanted.take().unwrap();
        let contents = wanted.perform(|source| self.around.read(source));
        self.reads += 1;
        meanwhile(self);
        self.turn(|leader, turn| leader.take_in(&contents, turn));
    }

    /// Time passes. The leader gets the turns that it has asked for, and no others.
    pub(super) fn pass(&mut self, ms: u64) {
        let end = self.now.steady + Duration::from_millis(ms);
        loop {
            let wake = self.wake.filter(|wake| *wake <= end);
            self.now.wall_ms += (wake.unwrap_or(end) - self.now.steady).as_millis() as u64;
            self.now.steady = wake.unwrap_or(end);
            if wake.is_none() {
                return;
            }
            self.act(|_, _| ());
        }
    }

    /// The leader is lost with all that is not committed. Its successor has read the state from
    /// disk.
    pub(super) fn elect(&mut self) {
        let queues = self
            .state
            .queues()
            .map(|(id, index)| (id, Index::decode(&index.encode(Level::NEWEST)).unwrap()));
        let refusals = Refusals::decode(&self.state.refusals().encode()).unwrap();
        self.state = Shard::restore(
            queues,
            self.state.sessions(),
            refusals,
            self.state.applied(),
        );
        (self.proposed, self.wanted, self.out, self.is_stalled) = Default::default();
        let term = (ShardId(0), self.leader.term() + 1);
        let earlier = self.around.led_before.then_some((NODE, self.around.heard));
        let gathering = Gathering::new([NODE].into(), earlier, self.now.steady);
        self.leader = Leader::of_shard(term, &self.state, gathering);
        self.act(|leader, turn| {
            leader.set_backed(true, turn);
            leader.review(QUEUE, turn);
        });
    }

    pub(super) fn gathered(&mut self) {
        self.act(|leader, turn| leader.reattached(NODE, turn));
    }

    /// Another leader takes over from one that has proposed everything, if the queue is replicated.
    pub(super) fn fail_over(&mut self) {
        self.pass(5);
        if self.leader.term() > 0 {
            self.elect();
            self.gathered();
        }
    }

    pub(super) fn move_to_store(&mut self) {
        let mut moved = Vec::new();
        for (_, index) in self.state.queues_mut() {
            moved.extend(index.in_log(u64::MAX).map(|(_, extent)| extent.clone()));
            index.moved_to_store(u64::MAX);
        }
        for extent in moved {
            let Location::Entry {
                index,
                items_at,
                block_at,
            } = extent.location
            else {
                continue;
            };
            let entry = &self.around.log[index as usize];
            for n in (0..extent.count).filter(|n| extent.has(*n)) {
                let (start, len) = record_at(entry, items_at, block_at, n).unwrap();
                let value = stored::value(
                    entry.slice(start as usize..(start + len) as usize),
                    extent.traits.arrived_ms,
                );
                self.around.store.insert(extent.first + u64::from(n), value);
            }
        }
    }

    pub(super) fn set_rules(&mut self, rules: Rules) {
        self.around.rules = rules;
        self.act(|leader, turn| leader.review(QUEUE, turn));
    }

    /// Publishes one batch. Returns its refused items, if it has an outcome.
    pub(super) fn publish(&mut self, drafts: impl IntoIterator<Item = Draft>) -> Option<Vec<u32>> {
        let (mut block, mut items) = (Vec::new(), Vec::new());
        for draft in drafts {
            // A queue that was upgraded has both forms.
            let is_long = self.now.level >= Level::LONG_HEADS && draft.number % 2 == 0;
            let record = if is_long {
                draft.long_record()
            } else {
                draft.record()
            };
            items.push(Item {
                queue: QUEUE,
                offset: block.len() as u32,
                len: record.len() as u32,
            });
            block.extend(record);
        }
        self.batch(items, block.into(), Vec::new())
    }

    pub(super) fn settle(&mut self, got: &Got, settlement: Settlement) {
        let settled = Settled {
            queue: QUEUE,
            consumer: got.consumer,
            position: got.position,
            settlement,
        };
        self.batch(Vec::new(), Bytes::new(), vec![settled]);
    }

    fn batch(&mut self, items: Vec<Item>, block: Bytes, settled: Vec<Settled>) -> Option<Vec<u32>> {
        let number = self.batches.len() as u64 + 1;
        self.batches.push(ShardBatch {
            shard: ShardId(0),
            session: SESSION,
            number,
            items,
            settled,
            block,
        });
        self.send(number)
    }

    /// Sends a batch, once more perhaps.
    pub(super) fn send(&mut self, number: u64) -> Option<Vec<u32>> {
        let batch = self.batches[number as usize - 1].clone();
        self.outcomes.remove(&number);
        self.act(|leader, turn| {
            if leader.term() > 0 {
                return leader.shard_batch(batch, turn);
            }
            let ShardBatch {
                session,
                items,
                settled,
                block,
                ..
            } = batch;
            leader.settle(session, &settled, turn);
            leader.publish(
                &Batch {
                    session,
                    number,
                    items,
                    block,
                },
                turn,
            );
        });
        self.outcomes.get(&number).cloned()
    }

    pub(super) fn ask(&mut self, ask: Ask) -> Option<Answer> {
        self.questions += 1;
        let question = Question {
            session: SESSION,
            id: self.questions,
            queue: QUEUE,
            ask,
        };
        self.answers.clear();
        self.act(|leader, turn| leader.ask(question, turn));
        self.answers.pop()
    }

    pub(super) fn operate(&mut self, operation: Operation) -> Option<Answer> {
        self.ask(Ask::Operate(operation.into()))
    }

    pub(super) fn look(&mut self, shelf: Shelf) -> Vec<Found> {
        let mut all: Vec<Found> = Vec::new();
        loop {
            let behind = all.last().map(|found| found.cursor);
            let look = Operation::Look {
                shelf,
                behind,
                before: u64::MAX,
                count: 7,
            };
            let Some(Answer::Found { messages, .. }) = self.operate(look) else {
                panic!("no answer")
            };
            if messages.is_empty() {
                return all;
            }
            all.extend(messages);
        }
    }

    /// The numbers of the ready messages, in their order.
    pub(super) fn ready(&mut self) -> Vec<u64> {
        self.look(Shelf::Ready)
            .iter()
            .map(|found| number_of(&found.record))
            .collect()
    }

    pub(super) fn get(&mut self) -> Option<Got> {
        self.ask(Ask::Get {
            consumer: GETTER,
            no_ack: false,
        });
        self.got.pop_if(|got| got.consumer == GETTER)
    }

    pub(super) fn consume(&mut self, consumer: u32, limit: u32, priority: i32) {
        self.ask(Ask::Terms {
            consumer,
            terms: Terms {
                priority,
                ..Terms::default()
            },
        });
        self.ask(Ask::Consume {
            consumer,
            subscription: prefetch(limit),
            tag: Vec::new(),
        });
    }

    pub(super) fn reattach(
        &mut self,
        consumer: u32,
        limit: Option<u32>,
        holds: &[u64],
    ) -> Vec<u64> {
        let ask = Ask::Reattach {
            consumer,
            subscription: limit.map(prefetch),
            holds: holds.to_vec(),
        };
        let Some(Answer::Attached { lost }) = self.ask(ask) else {
            panic!("not attached")
        };
        lost
    }

    pub(super) fn release(&mut self, number: u32) {
        let consumer = ConsumerId {
            session: SESSION,
            number,
        };
        self.act(|leader, turn| {
            leader.call(
                &ConsumerCall {
                    consumer,
                    queue: QUEUE,
                    call: Call::Release,
                },
                turn,
            )
        });
    }

    /// Consumer and number of the deliveries since this was last asked.
    pub(super) fn delivered(&mut self) -> Vec<(u32, u64)> {
        self.got
            .drain(..)
            .map(|got| (got.consumer, got.number))
            .collect()
    }

    /// Takes the dead letters that were sent, and tells the leader this fate of each.
    pub(super) fn forward(&mut self, fate: Fate) -> Vec<(u64, Reason)> {
        let letters: Vec<DeadLetter> = self
            .out
            .dead_letters
            .drain(..)
            .flat_map(|sent| sent.letters)
            .collect();
        let fates: Vec<_> = letters
            .iter()
            .map(|letter| (letter.position, fate))
            .collect();
        self.act(|leader, turn| leader.forwarded(QUEUE, &fates, turn));
        letters
            .iter()
            .map(|letter| (number_of(&letter.record), letter.reason))
            .collect()
    }

    pub(super) fn numbers(&mut self) -> (Counts, Details) {
        let (counts, stats) = self
            .act(|leader, turn| leader.numbers(QUEUE, turn))
            .unwrap_or_default();
        (counts, stats.details)
    }
}

//! Runs random operations on a grouped queue, and compares its deliveries with a model.
//!
//! The model knows each message's keys and the messages that consumers hold. For a replicated queue
//! it takes the unfinished messages from the committed index, which is all that a crash leaves.

use super::groups::{RETRY, grouped};
use crate::DeadLetterOutcome;
use crate::leader::tests::harness::*;
use crate::protocol::{MessageSet, QueueOperation, QueueRequestKind};
use crate::testing::{TestMessage, plain};
use crate::types::delivery_state::DeliveryPhase;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::group_by::GroupBy;
use warren_model::queue_settings::DeadLetterTarget;
use warren_model::{QueueSettings, Settlement};
use warren_test_support::Rng;

const HEADERS: [&str; 2] = ["g", "h"];

struct Model {
    seed: u64,
    random: Rng,
    rig: Rig,
    /// The value of each header, by position.
    keys: BTreeMap<u64, [Option<u64>; 2]>,
    /// The index of the header that selects the groups, if any does.
    header: Option<usize>,
    /// The prefetch count of each consumer.
    consumers: BTreeMap<u32, u32>,
    next_consumer: u32,
    held: Vec<Received>,
}

#[test]
fn deliveries_match_the_model() {
    for seed in 0..300 {
        let mut model = Model::new(seed);
        for _ in 0..200 {
            model.step();
            model.check_deliveries();
        }
        model.drain();
    }
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut random = Rng::new(seed);
        let settings = QueueSettings {
            quorum: random.one_in(2),
            retry: random.one_in(2).then_some(RETRY),
            delivery_limit: random.one_in(3).then_some(1),
            dead_letters: random.one_in(2).then(DeadLetterTarget::default),
            length_max: random.one_in(4).then_some(12),
            bytes_max: random.one_in(6).then_some(40),
            message_ttl_ms: random.one_in(5).then_some(300),
            exact_expiry: random.one_in(2),
            memory_length_max: random.one_in(3).then_some(0),
            ..grouped()
        };
        let mut rig = match random.one_in(4) {
            true if seed % 2 == 1 => Rig::paged(settings),
            true => Rig::in_memory(settings),
            false => Rig::replicated(settings),
        };
        (rig.env.is_warm, rig.keeps_active) = (random.one_in(3), random.one_in(2));
        Self {
            seed,
            random,
            rig,
            keys: BTreeMap::new(),
            header: Some(0),
            consumers: BTreeMap::new(),
            next_consumer: GETTER,
            held: Vec::new(),
        }
    }

    fn step(&mut self) {
        let some_position = self.random.below(self.keys.len() as u64 + 1);
        let positions = (some_position..some_position + 4).collect();
        match self.random.below(32) {
            0..6 => self.publish(),
            6..15 => self.settle(),
            15 => self.add_consumer(),
            16 => self.remove_consumer(),
            17 => drop(self.rig.request(QueueRequestKind::Get {
                consumer: GETTER,
                no_ack: false,
            })),
            18 | 19 => self.rig.advance(self.random.below(120)),
            20 | 21 => self.rig.is_stalled = true,
            // The model browses an unreplicated queue, which must not wait for its page files.
            22 => self.rig.has_slow_disk = self.rig.leader.term() > 0,
            23 | 24 => self.check_progress(),
            25 => {
                let set = [MessageSet::Ready, MessageSet::Delayed][self.random.below_usize(2)];
                self.rig.operate(QueueOperation::Remove { set, positions });
            }
            26 => drop(self.rig.forward(DeadLetterOutcome::Unroutable)),
            27 => self.unpark(),
            28 => self.change_policy(),
            29 if self.rig.leader.term() > 0 => self.crash(),
            30 if self.random.one_in(4) => drop(self.rig.request(QueueRequestKind::Purge)),
            _ => self.rig.move_to_store(),
        }
    }

    fn publish(&mut self) {
        let count = if self.random.one_in(20) { 90 } else { 3 };
        let messages: Vec<_> = (0..count).map(|_| self.next_message()).collect();
        self.rig.publish(messages);
    }

    fn next_message(&mut self) -> TestMessage {
        let (position, random) = (self.keys.len() as u64 + 1, &mut self.random);
        let keys = HEADERS.map(|_| Some(random.below(5)).filter(|key| *key > 0));
        self.keys.insert(position, keys);
        let mut message = plain(position);
        message.priority = random.one_in(4).then(|| random.below(9) as u8);
        message.ttl_ms = random.one_in(10).then(|| random.below(3) * 50);
        let delay = ("x-delivery-delay", random.one_in(12).then_some(150));
        for (header, value) in HEADERS.into_iter().zip(keys).chain([delay]) {
            if let Some(value) = value {
                message = message.with_header(header, value as i32);
            }
        }
        message
    }

    fn settle(&mut self) {
        use Settlement::{Accept, Discard, Fail, Requeue};
        if !self.held.is_empty() {
            let got = self.held.remove(self.random.below_usize(self.held.len()));
            let settlement =
                [Accept, Accept, Accept, Discard, Fail, Requeue][self.random.below_usize(6)];
            self.rig.settle(&got, settlement);
        }
    }

    fn add_consumer(&mut self) {
        // The request must not be left waiting for the disk.
        self.rig.has_slow_disk = false;
        let limit = [1, 2, 50][self.random.below_usize(3)];
        self.next_consumer += 1;
        self.consumers.insert(self.next_consumer, limit);
        self.rig.consume(self.next_consumer, limit, 0);
    }

    fn remove_consumer(&mut self) {
        let consumer = self
            .consumers
            .pop_first()
            .map_or(GETTER, |(number, _)| number);
        self.held.retain(|got| got.consumer != consumer);
        self.rig.release(consumer);
    }

    fn unpark(&mut self) {
        // Earlier deliveries must be checked against the state without these messages.
        self.catch_up();
        let positions = self.keys.keys().copied().collect();
        self.rig.operate(QueueOperation::Unpark { positions });
    }

    fn change_policy(&mut self) {
        self.header = [None, Some(0), Some(0), Some(1)][self.random.below_usize(4)];
        let group_by = self.header.map(|at| GroupBy::Header(HEADERS[at].into()));
        self.rig.set_settings(QueueSettings {
            group_by,
            ..self.rig.env.settings.clone()
        });
    }

    /// Loses the uncommitted entries, and some of the consumers.
    fn crash(&mut self) {
        let rig = &mut self.rig;
        rig.elect();
        rig.batches.truncate(rig.state.last_batch(SESSION) as usize);
        let next = rig.state.queue(QUEUE).map_or(1, |index| index.next());
        self.keys.retain(|position, _| *position < next);
        self.consumers.retain(|_, _| !self.random.one_in(3));
        self.held
            .retain(|got| self.consumers.contains_key(&got.consumer));
        for (&consumer, &limit) in &self.consumers {
            let own = self.held.iter().filter(|got| got.consumer == consumer);
            let positions: Vec<u64> = own.map(|got| got.position).collect();
            assert!(rig.reattach(consumer, Some(limit), &positions).is_empty());
        }
        self.rig.is_stalled = self.random.one_in(2);
        self.settle();
        self.rig.finish_recovery();
    }

    fn key(&self, position: u64) -> Option<u64> {
        self.keys[&position][self.header?]
    }

    fn positions_in(&mut self, set: MessageSet) -> BTreeSet<u64> {
        self.rig
            .browse(set)
            .iter()
            .map(|found| found.cursor.position)
            .collect()
    }

    /// Returns the messages that this or a later leader may deliver.
    fn unfinished(&mut self) -> BTreeSet<u64> {
        let Some(index) = self.rig.state.queue(QUEUE) else {
            return &self.positions_in(MessageSet::Ready) | &self.positions_in(MessageSet::Delayed);
        };
        let is_unfinished = |position: &u64| {
            let phase = index.states().get(*position).unwrap_or_default().phase;
            index.find(*position).is_some()
                && matches!(phase, DeliveryPhase::Ready | DeliveryPhase::Delayed)
        };
        self.keys.keys().copied().filter(is_unfinished).collect()
    }

    /// Checks that no delivery overtakes an unfinished message, or joins an unacked one.
    fn check_deliveries(&mut self) {
        if self.rig.received.is_empty() {
            return;
        }
        let unfinished = self.unfinished();
        for got in std::mem::take(&mut self.rig.received) {
            let (seed, position, key) = (self.seed, got.position, self.key(got.position));
            assert_eq!(got.number, position, "seed {seed}");
            let held = self.held.iter().map(|other| &other.position);
            let rival = unfinished
                .range(..position)
                .chain(held)
                .find(|at| key.is_some() && self.key(**at) == key);
            assert_eq!(rival, None, "seed {seed}: message {position} was delivered");
            self.held.push(got);
        }
    }

    fn catch_up(&mut self) {
        (self.rig.is_stalled, self.rig.has_slow_disk) = (false, false);
        self.rig.act(|_, _| ());
        self.check_deliveries();
    }

    /// Checks that no consumer waits while a message is deliverable.
    fn check_progress(&mut self) {
        self.catch_up();
        let (seed, ready) = (self.seed, self.positions_in(MessageSet::Ready));
        let queued = &ready | &self.positions_in(MessageSet::Delayed);
        assert!(
            self.rig.received.is_empty(),
            "seed {seed}: a delivery needed another tick"
        );
        let has_capacity = self.consumers.iter().any(|(consumer, limit)| {
            self.held
                .iter()
                .filter(|got| got.consumer == *consumer)
                .count()
                < *limit as usize
        });
        let mut blocked: BTreeSet<_> = self
            .held
            .iter()
            .filter_map(|got| self.key(got.position))
            .collect();
        for position in queued.into_iter().filter(|_| has_capacity) {
            let is_first = self.key(position).is_none_or(|key| blocked.insert(key));
            assert!(
                !(is_first && ready.contains(&position)),
                "seed {seed}: message {position} waits"
            );
        }
    }

    fn drain(&mut self) {
        self.add_consumer();
        self.catch_up();
        self.rig.advance(200);
        self.check_deliveries();
        while let Some(got) = self.held.pop() {
            self.rig.settle(&got, Settlement::Accept);
            self.check_deliveries();
        }
        self.rig.advance(100);
        let blocked = self.rig.stats().1.groups.unwrap_or_default().blocked;
        assert_eq!(
            (blocked, self.unfinished()),
            (0, BTreeSet::new()),
            "seed {}",
            self.seed
        );
    }
}

//! Random rules, calls, waits, changes of leader and resends, against a queue that is a plain list.

use super::rig::{GETTER, Got, QUEUE, Rig};
use crate::Fate;
use crate::calls::Ask;
use crate::mark::Reason;
use crate::testing::{Draft, Random, plain};
use std::cmp::Reverse;
use warren_model::rules::{DeadLetters, Overflow};
use warren_model::{Rules, Settlement};

#[derive(Clone, Copy)]
struct Message {
    number: u64,
    priority: u8,
    deadline_ms: u64,
    failures: u32,
}

#[derive(Default)]
struct Naive {
    rules: Rules,
    now_ms: u64,
    ready: Vec<Message>,
    dead: Vec<(u64, Reason)>,
}

impl Naive {
    fn is_too_long(&self) -> bool {
        let bytes: usize = self.ready.iter().map(|m| m.number.to_string().len()).sum();
        self.rules
            .length_max
            .is_some_and(|max| self.ready.len() as u64 > max)
            || self.rules.bytes_max.is_some_and(|max| bytes as u64 > max)
    }

    fn publish(&mut self, draft: &Draft) -> bool {
        let ttl_ms = draft
            .ttl_ms
            .into_iter()
            .chain(self.rules.message_ttl_ms)
            .min();
        self.ready.push(Message {
            number: draft.number,
            priority: draft
                .priority
                .unwrap_or(0)
                .min(self.rules.priority_max.unwrap_or(0)),
            deadline_ms: ttl_ms.map_or(u64::MAX, |ttl_ms| self.now_ms + ttl_ms + 1),
            failures: 0,
        });
        let is_refused = self.rules.overflow != Overflow::DropHead && self.is_too_long();
        if is_refused {
            self.ready.pop();
            let dies = self.rules.overflow == Overflow::RejectPublishDlx;
            self.dead
                .extend(dies.then_some((draft.number, Reason::Maxlen)));
        }
        !is_refused
    }

    fn settle(&mut self, mut message: Message, settlement: Settlement) {
        message.failures += u32::from(settlement == Settlement::Fail);
        if self
            .rules
            .delivery_limit
            .is_some_and(|limit| message.failures > limit)
        {
            self.dead.push((message.number, Reason::DeliveryLimit));
        } else if settlement == Settlement::Discard {
            self.dead.push((message.number, Reason::Rejected));
        } else if settlement != Settlement::Accept {
            self.ready.push(message);
        }
    }

    fn tend(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.ready.sort_by_key(|m| (Reverse(m.priority), m.number));
        loop {
            let expired = self.ready.iter().position(|m| m.deadline_ms <= now_ms);
            let (at, reason) = match expired {
                _ if self.rules.overflow == Overflow::DropHead && self.is_too_long() => {
                    (0, Reason::Maxlen)
                }
                Some(at) if at == 0 || self.rules.exact_expiry => (at, Reason::Expired),
                _ => return,
            };
            self.dead.push((self.ready.remove(at).number, reason));
        }
    }
}

fn random_rules(random: &mut Random) -> Rules {
    let overflows = [
        Overflow::DropHead,
        Overflow::RejectPublish,
        Overflow::RejectPublishDlx,
    ];
    Rules {
        message_ttl_ms: random.sometimes(200).map(|ms| ms + 1),
        exact_expiry: random.below(3) == 0,
        length_max: random.sometimes(12),
        bytes_max: random.sometimes(30),
        overflow: overflows[random.below(3) as usize],
        dead_letters: Some(DeadLetters::default()),
        priority_max: random.sometimes(4).map(|max| max as u8 + 1),
        delivery_limit: random.sometimes(3).map(|limit| limit as u32),
        ..Rules::default()
    }
}

fn step(
    rig: &mut Rig,
    naive: &mut Naive,
    held: &mut Vec<(Got, Message)>,
    random: &mut Random,
    number: u64,
) {
    match random.below(14) {
        0..5 => {
            let priority = random.sometimes(6).map(|priority| priority as u8);
            let draft = Draft {
                priority,
                ttl_ms: random.sometimes(100).map(|ms| ms + 1),
                ..plain(number)
            };
            assert_eq!(
                naive.publish(&draft),
                rig.publish([draft]).unwrap().is_empty()
            );
        }
        5..8 => {
            let got = rig.get();
            assert_eq!(
                got.as_ref().map(|got| got.number),
                naive.ready.first().map(|m| m.number)
            );
            held.extend(got.map(|got| (got, naive.ready.remove(0))));
        }
        8..11 if !held.is_empty() => {
            let (got, message) = held.remove(random.below(held.len() as u64) as usize);
            let all = [
                Settlement::Accept,
                Settlement::Discard,
                Settlement::Requeue,
                Settlement::Fail,
            ];
            let settlement = all[random.below(4) as usize];
            rig.settle(&got, settlement);
            naive.settle(message, settlement);
        }
        11 if rig.leader.term() > 0 => {
            rig.pass(5);
            rig.elect();
            for (number, outcome) in rig.outcomes.clone().into_iter().rev().take(3) {
                assert_eq!(rig.send(number), Some(outcome));
            }
            let holds: Vec<u64> = held.iter().map(|(got, _)| got.position).collect();
            assert!(rig.reattach(GETTER, None, &holds).is_empty());
            rig.gathered();
        }
        12 if random.below(8) == 0 => {
            rig.ask(Ask::Purge);
            naive.ready.clear();
        }
        12 => rig.move_to_store(),
        _ => rig.pass(random.below(30)),
    }
}

#[test]
fn a_leader_agrees_with_a_naive_queue() {
    for seed in 0..150 {
        let mut random = Random::new(seed);
        let rules = random_rules(&mut random);
        let mut rig =
            [Rig::in_memory, Rig::replicated, Rig::replicated][seed as usize % 3](rules.clone());
        rig.around.is_warm = seed % 3 == 1;
        let mut naive = Naive {
            rules,
            now_ms: rig.now.wall_ms,
            ..Naive::default()
        };
        let mut held = Vec::new();
        for number in 0..150 {
            step(&mut rig, &mut naive, &mut held, &mut random, number);
            naive.tend(rig.now.wall_ms);
            let mut dead = [rig.forward(Fate::Taken), std::mem::take(&mut naive.dead)];
            dead.iter_mut()
                .for_each(|dead| dead.sort_by_key(|(number, _)| *number));
            assert_eq!(dead[0], dead[1], "seed {seed}, step {number}");
            let ready: Vec<u64> = naive.ready.iter().map(|m| m.number).collect();
            assert_eq!(rig.ready(), ready, "seed {seed}, step {number}");
            assert_eq!(rig.numbers().0.unacked, held.len() as u64);
        }
        rig.ask(Ask::Purge);
        held.iter()
            .for_each(|(got, _)| rig.settle(got, Settlement::Accept));
        rig.pass(1000);
        assert_eq!(rig.leader.memory_bytes(), 0, "seed {seed}");
        assert!(
            rig.state
                .queue(QUEUE)
                .is_none_or(|index| index.live() == 0 && index.marks().is_empty())
        );
    }
}

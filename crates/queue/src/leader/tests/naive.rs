//! Model test: compares a leader with a plain list under random settings, requests, delays, leader
//! changes and resends.

use super::harness::{GETTER, QUEUE, Received, Rig};
use crate::DeadLetterOutcome;
use crate::protocol::QueueRequestKind;
use crate::testing::{TestMessage, plain};
use crate::types::delivery_state::DeathReason;
use std::cmp::Reverse;
use warren_model::queue_settings::{DeadLetterTarget, Overflow};
use warren_model::{QueueSettings, Settlement};
use warren_test_support::Rng;

#[derive(Clone, Copy)]
struct Message {
    number: u64,
    priority: u8,
    deadline_ms: u64,
    failures: u32,
}

#[derive(Default)]
struct ModelQueue {
    settings: QueueSettings,
    now_ms: u64,
    ready: Vec<Message>,
    dead: Vec<(u64, DeathReason)>,
}

impl ModelQueue {
    fn is_too_long(&self) -> bool {
        let bytes: usize = self.ready.iter().map(|m| m.number.to_string().len()).sum();
        self.settings
            .length_max
            .is_some_and(|max| self.ready.len() as u64 > max)
            || self
                .settings
                .bytes_max
                .is_some_and(|max| bytes as u64 > max)
    }

    fn publish(&mut self, message: &TestMessage) -> bool {
        let ttl_ms = message
            .ttl_ms
            .into_iter()
            .chain(self.settings.message_ttl_ms)
            .min();
        self.ready.push(Message {
            number: message.number,
            priority: message
                .priority
                .unwrap_or(0)
                .min(self.settings.priority_max.unwrap_or(0)),
            deadline_ms: ttl_ms.map_or(u64::MAX, |ttl_ms| self.now_ms + ttl_ms + 1),
            failures: 0,
        });
        let is_refused = self.settings.overflow != Overflow::DropHead && self.is_too_long();
        if is_refused {
            self.ready.pop();
            let is_dead_lettered = self.settings.overflow == Overflow::RejectPublishDlx;
            self.dead
                .extend(is_dead_lettered.then_some((message.number, DeathReason::Maxlen)));
        }
        !is_refused
    }

    fn settle(&mut self, mut message: Message, settlement: Settlement) {
        message.failures += u32::from(settlement == Settlement::Fail);
        if self
            .settings
            .delivery_limit
            .is_some_and(|limit| message.failures > limit)
        {
            self.dead.push((message.number, DeathReason::DeliveryLimit));
        } else if settlement == Settlement::Discard {
            self.dead.push((message.number, DeathReason::Rejected));
        } else if settlement != Settlement::Accept {
            self.ready.push(message);
        }
    }

    fn tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.ready.sort_by_key(|m| (Reverse(m.priority), m.number));
        loop {
            let expired = self.ready.iter().position(|m| m.deadline_ms <= now_ms);
            let (at, reason) = match expired {
                _ if self.settings.overflow == Overflow::DropHead && self.is_too_long() => {
                    (0, DeathReason::Maxlen)
                }
                Some(at) if at == 0 || self.settings.exact_expiry => (at, DeathReason::Expired),
                _ => return,
            };
            self.dead.push((self.ready.remove(at).number, reason));
        }
    }
}

fn random_settings(random: &mut Rng) -> QueueSettings {
    let overflows = [
        Overflow::DropHead,
        Overflow::RejectPublish,
        Overflow::RejectPublishDlx,
    ];
    QueueSettings {
        message_ttl_ms: random.sometimes(200).map(|ms| ms + 1),
        exact_expiry: random.below(3) == 0,
        length_max: random.sometimes(12),
        bytes_max: random.sometimes(30),
        overflow: overflows[random.below(3) as usize],
        dead_letters: Some(DeadLetterTarget::default()),
        priority_max: random.sometimes(4).map(|max| max as u8 + 1),
        delivery_limit: random.sometimes(3).map(|limit| limit as u32),
        ..QueueSettings::default()
    }
}

fn step(
    rig: &mut Rig,
    model: &mut ModelQueue,
    unacked: &mut Vec<(Received, Message)>,
    random: &mut Rng,
    number: u64,
) {
    match random.below(14) {
        0..5 => {
            let priority = random.sometimes(6).map(|priority| priority as u8);
            let message = TestMessage {
                priority,
                ttl_ms: random.sometimes(100).map(|ms| ms + 1),
                ..plain(number)
            };
            assert_eq!(
                model.publish(&message),
                rig.publish([message]).unwrap().is_empty()
            );
        }
        5..8 => {
            let got = rig.get();
            assert_eq!(
                got.as_ref().map(|got| got.number),
                model.ready.first().map(|m| m.number)
            );
            unacked.extend(got.map(|got| (got, model.ready.remove(0))));
        }
        8..11 if !unacked.is_empty() => {
            let (got, message) = unacked.remove(random.below(unacked.len() as u64) as usize);
            let all = [
                Settlement::Accept,
                Settlement::Discard,
                Settlement::Requeue,
                Settlement::Fail,
            ];
            let settlement = all[random.below(4) as usize];
            rig.settle(&got, settlement);
            model.settle(message, settlement);
        }
        11 if rig.leader.term() > 0 => {
            rig.flush();
            rig.elect();
            for (number, outcome) in rig.outcomes.clone().into_iter().rev().take(3) {
                assert_eq!(rig.send(number), Some(outcome));
            }
            let positions: Vec<u64> = unacked.iter().map(|(got, _)| got.position).collect();
            assert!(rig.reattach(GETTER, None, &positions).is_empty());
            rig.finish_recovery();
        }
        12 if random.below(8) == 0 => {
            rig.request(QueueRequestKind::Purge);
            model.ready.clear();
        }
        12 => rig.move_to_store(),
        _ => rig.advance(random.below(30)),
    }
}

#[test]
fn leader_matches_model_queue() {
    for seed in 0..200 {
        let mut random = Rng::new(seed);
        let settings = random_settings(&mut random);
        let mut rig = match seed {
            0..150 => [Rig::in_memory, Rig::replicated, Rig::replicated][seed as usize % 3](
                settings.clone(),
            ),
            _ => Rig::paged(settings.clone()),
        };
        rig.env.is_warm = seed % 3 == 1;
        rig.keeps_active = seed % 2 == 0;
        let mut model = ModelQueue {
            settings,
            now_ms: rig.now.wall_ms,
            ..ModelQueue::default()
        };
        let mut unacked = Vec::new();
        for number in 0..150 {
            step(&mut rig, &mut model, &mut unacked, &mut random, number);
            model.tick(rig.now.wall_ms);
            let mut dead = [
                rig.forward(DeadLetterOutcome::Confirmed),
                std::mem::take(&mut model.dead),
            ];
            dead.iter_mut()
                .for_each(|dead| dead.sort_by_key(|(number, _)| *number));
            assert_eq!(dead[0], dead[1], "seed {seed}, step {number}");
            let ready: Vec<u64> = model.ready.iter().map(|m| m.number).collect();
            assert_eq!(rig.ready(), ready, "seed {seed}, step {number}");
            assert_eq!(rig.stats().0.unacked, unacked.len() as u64);
        }
        rig.request(QueueRequestKind::Purge);
        unacked
            .iter()
            .for_each(|(got, _)| rig.settle(got, Settlement::Accept));
        rig.advance(1000);
        assert_eq!(
            rig.leader.memory(),
            crate::MemoryUse::default(),
            "seed {seed}"
        );
        assert!(
            rig.state
                .queue(QUEUE)
                .is_none_or(|index| index.live() == 0 && index.states().is_empty())
        );
    }
}

//! Checks links against a count of their credit, under random operations and failures.

use super::links::TestLink;
use crate::leader::tests::harness::*;
use crate::protocol::QueueOperation;
use crate::testing::{TestMessage, plain};
use std::collections::BTreeMap;
use warren_model::group_by::GroupBy;
use warren_model::{QueueSettings, Settlement};
use warren_test_support::Rng;

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

struct Model {
    rig: Rig,
    links: [TestLink; 3],
    /// The deliveries to each link in its generation.
    received: [u64; 3],
    unacked: Vec<Received>,
    /// The key of each ready or unacked message.
    live: BTreeMap<u64, &'static str>,
    is_paused: bool,
}

impl Model {
    fn act(&mut self, number: u64, random: &mut Rng) {
        match random.below(12) {
            0..3 => {
                let key = KEYS[random.below(4) as usize];
                let priority = self
                    .rig
                    .env
                    .settings
                    .group_by
                    .is_none()
                    .then(|| random.below(9) as u8);
                self.live.insert(number, key);
                self.rig.publish([TestMessage {
                    routing_key: Some(key),
                    priority,
                    ..plain(number)
                }]);
            }
            3..6 if !self.unacked.is_empty() => {
                let at = random.below(self.unacked.len() as u64);
                let got = self.unacked.swap_remove(at as usize);
                if random.below(4) == 0 {
                    return self.rig.settle(&got, Settlement::Fail);
                }
                self.live.remove(&got.number);
                self.rig.settle(&got, Settlement::Accept);
            }
            6 => self.reattach(random.below(2) == 0),
            7 => {
                self.is_paused = random.below(4) == 0;
                self.rig.operate(QueueOperation::Pause(self.is_paused));
                self.rig.move_to_store();
            }
            _ => {
                let n = random.below(3) as usize;
                let limit = self.received[n] + random.below(4);
                self.links[n].flow(&mut self.rig, limit, random.below(2) == 0);
            }
        }
    }

    fn reattach(&mut self, is_failover: bool) {
        match is_failover {
            true => self.rig.elect(),
            false => self.rig.act(|leader, step| leader.link_lost(NODE, step)),
        }
        for (link, received) in self.links.iter_mut().zip(&mut self.received) {
            link.grant.limit -= std::mem::take(received);
            let own = self
                .unacked
                .iter()
                .filter(|got| got.consumer == link.consumer);
            link.attach(&mut self.rig, Some(own.map(|got| got.position).collect()));
        }
        self.rig.finish_recovery();
    }

    fn check(&mut self) {
        for got in self.rig.received.drain(..) {
            assert!(self.unacked.iter().all(|other| other.number != got.number));
            self.received[got.consumer as usize] += 1;
            self.unacked.push(got);
        }
        let ready = (self.live.len() - self.unacked.len()) as u64;
        let is_free = |key| self.unacked.iter().all(|got| self.live[&got.number] != key);
        let is_deliverable = ready > 0
            && !self.is_paused
            && (self.rig.env.settings.group_by.is_none()
                || self.live.values().copied().any(is_free));
        for (link, received) in self.links.iter_mut().zip(self.received) {
            assert!(received <= link.grant.limit, "credit was exceeded");
            assert!(
                received == link.grant.limit || !is_deliverable,
                "credit was not used"
            );
            assert_eq!(
                link.report(&mut self.rig),
                link.grant.drain.then_some(ready)
            );
            if std::mem::take(&mut link.grant.drain) {
                link.grant.limit = received;
            }
        }
    }
}

#[test]
fn links_use_exactly_their_credit_and_every_drain_ends() {
    for seed in 0..24 {
        println!("seed {seed}");
        let mut rig = Rig::replicated(QueueSettings {
            quorum: seed % 2 == 0,
            group_by: (seed % 3 == 0).then_some(GroupBy::RoutingKey),
            ..QueueSettings::default()
        });
        let mut model = Model {
            links: [0, 1, 2].map(|number| TestLink::new(&mut rig, number, 0)),
            rig,
            received: [0; 3],
            unacked: Vec::new(),
            live: BTreeMap::new(),
            is_paused: false,
        };
        let mut random = Rng::new(seed);
        for number in 0..300 {
            model.act(number, &mut random);
            model.rig.advance(60);
            model.check();
        }
    }
}

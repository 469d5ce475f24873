//! Tests for basic.qos: the per-consumer limit, the channel-wide limit, and a randomized model of
//! queue leaders which checks that prefetch permits never leak.

use crate::peer::{Call, M, Peer, consume, message, short};
use std::collections::{BTreeMap, VecDeque};
use warren_amqp091 as wire;
use warren_amqp091::{BasicAck, BasicQos, Method};
use warren_session_host::{
    ConsumerDelivery, ConsumerSession as _, HostReply, HostRequest, ProtocolSession as _,
    QueueSession as _,
};
use warren_test_support::Rng;

fn qos(prefetch_count: u16, global: bool) -> BasicQos {
    BasicQos {
        prefetch_size: 0,
        prefetch_count,
        global,
    }
}

fn subscribe(peer: &mut Peer, tag: &str, no_ack: bool) -> (u32, u32, bool) {
    peer.method(1, consume(tag, no_ack));
    let HostRequest::Consume {
        consumer,
        subscription,
        ..
    } = peer.host.pending[0].2.clone()
    else {
        panic!()
    };
    peer.reply(HostReply::Done);
    peer.session.out().clear();
    (consumer, subscription.prefetch, subscription.needs_permits)
}

#[test]
fn prefetch_applies_to_new_consumers_and_global_prefetch_to_all() {
    let mut peer = Peer::open();
    let (a, prefetch, needs_permits) = subscribe(&mut peer, "a", false);
    assert_eq!((prefetch, needs_permits), (0, false));
    peer.method(1, qos(5, false));
    peer.expect(&[M(1, Method::BasicQosOk)]);
    let (b, prefetch, _) = subscribe(&mut peer, "b", false);
    assert_eq!(prefetch, 5);
    let (no_ack, prefetch, _) = subscribe(&mut peer, "no-ack", true);
    assert_eq!(prefetch, 0);
    peer.open_channel(2);
    let (number, ..) = (peer.consume(2, "other", false), 0);
    peer.calls();
    peer.method(1, qos(15, true));
    assert_eq!(
        peer.calls(),
        [a, b, no_ack].map(|consumer| Call::NeedsPermits(consumer, true)),
        "not {number}"
    );
    let (_, prefetch, needs_permits) = subscribe(&mut peer, "c", false);
    assert_eq!((prefetch, needs_permits), (5, true));
    peer.calls();
    peer.method(1, qos(16, true));
    assert_eq!(
        peer.calls(),
        [],
        "leaders are notified only when the limit is set or removed"
    );
    peer.method(1, qos(0, true));
    assert_eq!(peer.calls().len(), 4);
}

#[test]
fn per_consumer_prefetch_clears_global_prefetch() {
    let mut peer = Peer::open();
    peer.method(1, qos(15, true));
    let (a, _, needs_permits) = subscribe(&mut peer, "a", false);
    assert!(needs_permits);
    peer.calls();
    peer.method(1, qos(10, false));
    peer.expect(&[M(1, Method::BasicQosOk)]);
    assert_eq!(peer.calls(), [Call::NeedsPermits(a, false)]);
    let (_, prefetch, needs_permits) = subscribe(&mut peer, "b", false);
    assert_eq!((prefetch, needs_permits), (10, false));
}

#[test]
fn ack_or_higher_limit_grants_permits_immediately() {
    let mut peer = Peer::open();
    peer.method(1, qos(15, true));
    let (a, ..) = subscribe(&mut peer, "a", false);
    let (b, ..) = subscribe(&mut peer, "b", false);
    peer.calls();
    peer.session.request_permits(a, &mut peer.host);
    peer.session.request_permits(b, &mut peer.host);
    assert_eq!(peer.calls(), [Call::Grant(a, 15)]);
    for position in 0..10 {
        peer.deliver(a, position, false);
    }
    peer.session.return_permits(a, 5, &mut peer.host);
    assert_eq!(peer.calls(), [Call::Grant(b, 5)]);
    for position in 0..5 {
        peer.deliver(b, position, false);
    }
    peer.session.request_permits(b, &mut peer.host);
    peer.session.request_permits(b, &mut peer.host);
    assert_eq!(peer.calls(), []);
    peer.method(
        1,
        BasicAck {
            delivery_tag: 1,
            multiple: false,
        },
    );
    assert_eq!(
        peer.calls(),
        [
            Call::Settle(a, 0, warren_model::Settlement::Accept),
            Call::Grant(b, 1)
        ]
    );
    peer.deliver(b, 6, false);
    peer.session.request_permits(b, &mut peer.host);
    peer.method(1, qos(20, true));
    assert_eq!(peer.calls(), [Call::Grant(b, 5)]);
}

#[test]
fn offers_of_several_queues_share_the_limit() {
    let mut peer = Peer::open();
    peer.method(1, qos(5, true));
    let (a, ..) = subscribe(&mut peer, "a", false);
    let (b, ..) = subscribe(&mut peer, "b", false);
    let (no_ack, ..) = subscribe(&mut peer, "c", true);
    let accepted = [u32::MAX, a, b, a, no_ack].map(|number| peer.session.accept_offer(number, 3));
    assert_eq!(accepted, [0, 3, 2, 0, 0]);
    peer.session.return_permits(b, 1, &mut peer.host);
    assert_eq!(peer.session.accept_offer(no_ack, 9), 9);
}

#[test]
fn no_ack_consumer_waits_for_permits_without_using_limit() {
    let mut peer = Peer::open();
    peer.method(1, qos(2, true));
    let (a, ..) = subscribe(&mut peer, "a", false);
    let (b, _, needs_permits) = subscribe(&mut peer, "b", true);
    assert!(needs_permits);
    peer.calls();
    peer.session.request_permits(a, &mut peer.host);
    peer.session.request_permits(b, &mut peer.host);
    assert_eq!(peer.calls(), [Call::Grant(a, 2)]);
    peer.deliver(a, 1, false);
    peer.deliver(a, 2, false);
    assert_eq!(peer.calls(), []);
    let ack = BasicAck {
        delivery_tag: 1,
        multiple: false,
    };
    peer.method(1, ack);
    let settled = Call::Settle(a, 1, warren_model::Settlement::Accept);
    assert_eq!(peer.calls(), [settled, Call::Grant(b, 1)]);
    peer.session.request_permits(a, &mut peer.host);
    assert_eq!(peer.calls(), []);
    peer.deliver(b, 1, false);
    assert_eq!(peer.calls(), [Call::Grant(a, 1)]);
}

/// A model of the leader of one queue with one consumer. Messages between it and the session are
/// delayed.
struct LeaderModel {
    ready: u64,
    taken: u64,
    prefetch: u32,
    no_ack: bool,
    unacked: u32,
    needs_permits: bool,
    requested: bool,
    active: bool,
    to_session: VecDeque<ToSession>,
    to_leader: VecDeque<ToLeader>,
}

enum ToSession {
    Deliver(u64),
    RequestPermits,
    ReturnPermits(u32),
    CancelDone(u64),
}

enum ToLeader {
    Grant(u32),
    NeedsPermits(bool),
    Settled,
    Cancel(u64),
}

impl LeaderModel {
    fn can_deliver(&self) -> bool {
        self.active && self.ready > 0 && (self.prefetch == 0 || self.unacked < self.prefetch)
    }

    fn deliver_ready(&mut self, mut permits: u32) -> u32 {
        while self.can_deliver() && (!self.needs_permits || permits > 0) {
            self.ready -= 1;
            self.taken += 1;
            self.unacked += u32::from(!self.no_ack);
            permits -= u32::from(self.needs_permits);
            self.to_session.push_back(ToSession::Deliver(self.taken));
        }
        permits
    }

    fn request_permits(&mut self) {
        if self.can_deliver() && self.needs_permits && !self.requested {
            self.requested = true;
            self.to_session.push_back(ToSession::RequestPermits);
        }
    }

    fn handle(&mut self, down: ToLeader) {
        match down {
            ToLeader::Grant(count) if self.active && self.needs_permits => {
                self.requested = false;
                let unused = self.deliver_ready(count);
                if unused > 0 {
                    self.to_session.push_back(ToSession::ReturnPermits(unused));
                }
            }
            ToLeader::Grant(count) => self.to_session.push_back(ToSession::ReturnPermits(count)),
            ToLeader::NeedsPermits(needs_permits) => {
                if self.active && self.needs_permits != needs_permits {
                    (self.needs_permits, self.requested) = (needs_permits, false);
                }
            }
            ToLeader::Settled => self.unacked -= 1,
            ToLeader::Cancel(id) => {
                self.active = false;
                self.to_session.push_back(ToSession::CancelDone(id));
            }
        }
        self.deliver_ready(0);
        self.request_permits();
    }
}

struct PrefetchModel {
    peer: Peer,
    leaders: BTreeMap<u32, LeaderModel>,
    tags: BTreeMap<u32, String>,
    /// Unacked delivery tags and their consumers.
    open: VecDeque<(u64, u32)>,
    limit: u32,
    /// Whether the limit is never removed or lowered, and therefore must never be exceeded.
    strict: bool,
    /// Outstanding permits per consumer, as counted by the test.
    out: BTreeMap<u32, u32>,
    /// Number of consumers created so far.
    made: u32,
    /// Whether the channel is waiting for cancel-ok.
    cancelling: bool,
    last_tag: u64,
    delivered: u64,
}

impl PrefetchModel {
    fn new(prefetch: u16, limit: u32, strict: bool) -> Self {
        let mut peer = Peer::open();
        peer.method(1, qos(prefetch, false));
        peer.method(1, qos(limit as u16, true));
        peer.session.out().clear();
        Self {
            peer,
            leaders: BTreeMap::new(),
            tags: BTreeMap::new(),
            open: VecDeque::new(),
            limit,
            strict,
            out: BTreeMap::new(),
            made: 0,
            cancelling: false,
            last_tag: 0,
            delivered: 0,
        }
    }

    fn consumer(&mut self, prefetch: u16, ready: u64) {
        // Setting a per-consumer prefetch briefly clears the channel-wide limit, which may then be
        // exceeded.
        if !self.strict {
            self.peer.method(1, qos(prefetch, false));
            self.peer.method(1, qos(self.limit as u16, true));
            self.forward_calls();
        }
        self.made += 1;
        let tag = format!("t{}", self.made);
        let no_ack = self.made.is_multiple_of(4);
        let (number, prefetch, needs_permits) = subscribe(&mut self.peer, &tag, no_ack);
        self.peer.calls();
        let leader = LeaderModel {
            ready,
            taken: 0,
            prefetch,
            no_ack,
            unacked: 0,
            needs_permits,
            requested: false,
            active: true,
            to_session: VecDeque::new(),
            to_leader: VecDeque::new(),
        };
        self.leaders.insert(number, leader);
        self.tags.insert(number, tag);
        self.poke(number);
    }

    fn poke(&mut self, number: u32) {
        if let Some(leader) = self.leaders.get_mut(&number) {
            leader.deliver_ready(0);
            leader.request_permits();
        }
    }

    /// Forwards the recorded host calls to the leaders.
    fn forward_calls(&mut self) {
        for call in self.peer.calls() {
            let (number, down) = match call {
                Call::Grant(number, count) => {
                    *self.out.entry(number).or_default() += count;
                    let used = self.open.len() as u32 + self.out.values().sum::<u32>();
                    assert!(
                        !self.strict || used <= self.limit,
                        "{used} of {}",
                        self.limit
                    );
                    (number, ToLeader::Grant(count))
                }
                Call::NeedsPermits(number, needs_permits) => {
                    (number, ToLeader::NeedsPermits(needs_permits))
                }
                Call::Settle(number, ..) => (number, ToLeader::Settled),
                Call::Request(_, HostRequest::Cancel { consumer }) => {
                    let (_, id, _) = self.peer.host.pending.pop_front().unwrap();
                    self.cancelling = true;
                    (consumer, ToLeader::Cancel(id))
                }
                Call::Credit(..) => continue,
                other => panic!("{other:?}"),
            };
            if let Some(leader) = self.leaders.get_mut(&number) {
                leader.to_leader.push_back(down);
            }
        }
    }

    /// Delivers one message between a leader and the session. Returns false if none is in flight.
    fn step(&mut self, rng: &mut Rng) -> bool {
        let busy: Vec<(u32, bool)> = self
            .leaders
            .iter()
            .flat_map(|(n, o)| {
                [
                    (!o.to_session.is_empty()).then_some((*n, true)),
                    (!o.to_leader.is_empty()).then_some((*n, false)),
                ]
            })
            .flatten()
            .collect();
        if busy.is_empty() {
            return false;
        }
        let (number, up) = busy[rng.below_usize(busy.len())];
        let leader = self.leaders.get_mut(&number).unwrap();
        if !up {
            let down = leader.to_leader.pop_front().unwrap();
            leader.handle(down);
            return true;
        }
        let (session, host) = (&mut self.peer.session, &mut self.peer.host);
        match leader.to_session.pop_front().unwrap() {
            ToSession::Deliver(position) => {
                session.deliver(
                    &ConsumerDelivery {
                        history: Default::default(),
                        credit_batch: warren_model::Credit::WINDOW.bytes / 8,
                        consumer: number,
                        position,
                        redelivered: false,
                        message: message(b"m"),
                        order: None,
                    },
                    host,
                );
                self.last_tag += 1;
                self.delivered += 1;
                if !leader.no_ack {
                    self.open.push_back((self.last_tag, number));
                }
                if let Some(out) = self.out.get_mut(&number) {
                    *out = out.saturating_sub(1);
                }
                assert!(!self.strict || self.open.len() as u32 <= self.limit);
            }
            ToSession::RequestPermits => session.request_permits(number, host),
            ToSession::ReturnPermits(unused) => {
                if let Some(out) = self.out.get_mut(&number) {
                    *out = out.saturating_sub(unused);
                }
                session.return_permits(number, unused, host);
            }
            ToSession::CancelDone(id) => {
                self.out.remove(&number);
                self.cancelling = false;
                session.reply(1, id, HostReply::Done, host);
            }
        }
        self.peer.send(&[]);
        self.peer.session.out().clear();
        self.forward_calls();
        true
    }

    fn act(&mut self, rng: &mut Rng) {
        match rng.below_usize(if self.strict { 8 } else { 10 }) {
            0..=3 if !self.open.is_empty() => {
                let (tag, _) = self.open.remove(rng.below_usize(self.open.len())).unwrap();
                self.peer.method(
                    1,
                    BasicAck {
                        delivery_tag: tag,
                        multiple: false,
                    },
                );
            }
            4 if self.leaders.len() < 12 => {
                self.consumer(rng.below_usize(4) as u16, 1 + rng.below_usize(40) as u64)
            }
            5 => {
                for leader in self.leaders.values_mut() {
                    leader.ready += rng.below_usize(5) as u64;
                }
                let numbers: Vec<u32> = self.leaders.keys().copied().collect();
                numbers.into_iter().for_each(|n| self.poke(n));
            }
            6 => {
                // In strict mode the limit is only raised.
                self.limit = if self.strict {
                    self.limit + rng.below_usize(3) as u32
                } else {
                    1 + rng.below_usize(9) as u32
                };
                self.peer.method(1, qos(self.limit as u16, true));
            }
            7 if !self.tags.is_empty() => {
                let (&number, _) = self
                    .tags
                    .iter()
                    .nth(rng.below_usize(self.tags.len()))
                    .unwrap();
                let tag = self.tags.remove(&number).unwrap();
                if rng.one_in(2) {
                    // The leader fails and its in-flight messages are lost. The client may still
                    // settle its unacked deliveries.
                    self.leaders.remove(&number);
                    self.out.remove(&number);
                    self.peer
                        .session
                        .cancel_consumer(number, &mut self.peer.host);
                } else {
                    self.peer.method(
                        1,
                        wire::BasicCancel {
                            consumer_tag: short(&tag),
                            no_wait: false,
                        },
                    );
                }
            }
            8 => {
                self.limit = 0;
                self.peer.method(1, qos(0, true));
            }
            9 => {
                // A new leader takes over, and the old leader's permits become void.
                if let Some((&number, leader)) = self.leaders.iter_mut().nth(rng.below_usize(12)) {
                    leader
                        .to_leader
                        .retain(|d| !matches!(d, ToLeader::Grant(_)));
                    leader.to_session.retain(|u| {
                        !matches!(u, ToSession::ReturnPermits(_) | ToSession::RequestPermits)
                    });
                    leader.requested = false;
                    self.out.remove(&number);
                    self.peer
                        .session
                        .return_permits(number, u32::MAX, &mut self.peer.host);
                    leader.request_permits();
                }
            }
            _ => {}
        }
        self.forward_calls();
        self.peer.session.out().clear();
    }

    /// Asserts that, with no message in flight, either the limit is exhausted or no consumer can
    /// take a delivery.
    fn check_no_starvation(&self, seed: u64) {
        let used = self.open.len() as u32;
        if self.limit == 0 || used < self.limit {
            for (number, leader) in &self.leaders {
                assert!(
                    !leader.can_deliver(),
                    "seed {seed}: consumer {number} starves with {used} of {} used",
                    self.limit
                );
            }
        }
    }

    fn run_until_quiet(&mut self, rng: &mut Rng, seed: u64) {
        while self.step(rng) {}
        self.check_no_starvation(seed);
    }
}

fn run(seed: u64, strict: bool) -> u64 {
    let mut rng = Rng::new(seed);
    let mut world = PrefetchModel::new(
        rng.below_usize(4) as u16,
        1 + rng.below_usize(6) as u32,
        strict,
    );
    for _ in 0..400 {
        for _ in 0..rng.below_usize(6) {
            world.step(&mut rng);
        }
        if !world.cancelling {
            world.act(&mut rng);
        }
        if rng.one_in(40) {
            world.run_until_quiet(&mut rng, seed);
        }
    }
    // Acknowledge deliveries until all queues are drained.
    world.run_until_quiet(&mut rng, seed);
    while let Some((tag, _)) = world.open.pop_front() {
        world.peer.method(
            1,
            BasicAck {
                delivery_tag: tag,
                multiple: false,
            },
        );
        world.forward_calls();
        world.run_until_quiet(&mut rng, seed);
    }
    assert!(
        world.leaders.values().all(|o| !o.active || o.ready == 0),
        "seed {seed}"
    );
    assert_eq!(
        world.peer.session.phase(),
        warren_amqp091_session::Phase::Running
    );
    world.delivered
}

#[test]
fn global_prefetch_is_never_exceeded_and_no_consumer_starves() {
    let delivered: u64 = (0..300).map(|seed| run(seed, true)).sum();
    assert!(delivered > 30_000, "{delivered}");
}

#[test]
fn clearing_limit_and_losing_leaders_leaks_no_permits() {
    let delivered: u64 = (0..300).map(|seed| run(seed, false)).sum();
    assert!(delivered > 30_000, "{delivered}");
}

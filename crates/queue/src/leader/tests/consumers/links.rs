//! Tests of link credit, drains, echoes and the timeouts of links.

use crate::leader::tests::harness::*;
use crate::protocol::link::*;
use crate::protocol::*;
use crate::testing::plain;
use warren_model::group_by::GroupBy;
use warren_model::{Credit, QueueSettings, Settlement};

/// The session's side of a link.
pub(in crate::leader::tests) struct TestLink {
    pub(in crate::leader::tests) consumer: u32,
    pub(in crate::leader::tests) grant: LinkGrant,
}

impl TestLink {
    pub(in crate::leader::tests) fn new(rig: &mut Rig, consumer: u32, limit: u64) -> Self {
        let grant = LinkGrant {
            limit,
            ..LinkGrant::default()
        };
        let mut link = Self { consumer, grant };
        link.attach(rig, None);
        link
    }

    pub(super) fn attach(&mut self, rig: &mut Rig, unacked: Option<Vec<u64>>) {
        self.grant.generation += 1;
        let subscription = prefetch(0);
        self.send(
            rig,
            Some(LinkAttach {
                subscription,
                unacked,
            }),
        );
    }

    pub(in crate::leader::tests) fn flow(&mut self, rig: &mut Rig, limit: u64, drain: bool) {
        self.grant.sequence += 1;
        (self.grant.limit, self.grant.drain) = (limit, drain);
        self.grant.wants_report |= drain;
        self.send(rig, None);
    }

    fn send(&mut self, rig: &mut Rig, attach: Option<LinkAttach>) {
        let request = LinkRequest {
            consumer: self.consumer,
            grant: self.grant,
            attach,
        };
        self.grant.wants_report = false;
        rig.request(QueueRequestKind::Link(request.into()));
    }

    /// Takes the link's events.
    pub(super) fn events(&self, rig: &mut Rig) -> Vec<LinkEvent> {
        let mut events = Vec::new();
        rig.other_events.retain(|event| {
            let ToSession::Link(notice) = event else {
                return true;
            };
            let is_own = notice.consumer == self.consumer;
            events.extend(is_own.then(|| notice.event.clone()));
            !is_own
        });
        events
    }

    /// Takes the link's events, and returns the available messages of its report.
    pub(super) fn report(&self, rig: &mut Rig) -> Option<u64> {
        self.events(rig).into_iter().find_map(|event| {
            let LinkEvent::Report { available, .. } = event else {
                return None;
            };
            Some(available)
        })
    }
}

fn activity(is_active: bool) -> LinkEvent {
    LinkEvent::Activity {
        is_active,
        is_quorum: true,
    }
}

#[test]
fn only_a_grant_gives_credit_and_unused_credit_stays() {
    let settings = QueueSettings {
        default_prefetch: Some(1),
        ..QueueSettings::default()
    };
    for mut rig in Rig::unpaged(&settings) {
        let mut link = TestLink::new(&mut rig, 1, 2);
        rig.publish((1..=5).map(plain));
        assert_eq!(rig.received.len(), 2);
        rig.accept_received();
        assert_eq!(rig.delivered(), []);
        link.grant.wants_report = true;
        link.flow(&mut rig, 3, false);
        assert_eq!(rig.delivered(), [(1, 3)]);
        assert_eq!(link.report(&mut rig), Some(2));
    }
}

#[test]
fn drained_credit_is_not_restored_by_a_repeated_or_stale_grant() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish([plain(1)]);
        let mut link = TestLink::new(&mut rig, 1, 0);
        link.flow(&mut rig, 10, true);
        assert_eq!(link.report(&mut rig), Some(0));
        link.send(&mut rig, None);
        link.grant.generation -= 1;
        link.flow(&mut rig, 20, false);
        rig.publish([plain(2)]);
        assert_eq!(rig.delivered(), [(1, 1)]);
    }
}

#[test]
fn drain_waits_for_recovery_the_log_the_disk_and_byte_credit() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((1..=3).map(plain));
    rig.elect();
    (rig.has_slow_disk, rig.is_stalled) = (true, true);
    rig.request(QueueRequestKind::InitialCredit {
        consumer: 1,
        credit: Credit { bytes: 1 },
    });
    let mut link = TestLink::new(&mut rig, 1, 0);
    link.flow(&mut rig, 10, true);
    for remove_obstacle in [Rig::finish_recovery, Rig::commit_all, Rig::read] {
        assert_eq!(rig.delivered(), []);
        remove_obstacle(&mut rig);
        assert_eq!(link.report(&mut rig), None);
    }
    rig.has_slow_disk = false;
    rig.control(1, ControlAction::Credit(1000));
    assert_eq!(rig.delivered(), [(1, 1), (1, 2), (1, 3)]);
    assert_eq!(link.report(&mut rig), Some(0));
}

#[test]
fn drain_waits_for_the_horizon() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((1..=10_000).map(plain));
    let mut link = TestLink::new(&mut rig, 1, 0);
    rig.is_stalled = true;
    link.flow(&mut rig, 20_000, true);
    assert_eq!(link.report(&mut rig), None);
    rig.is_stalled = false;
    rig.act(|_, _| ());
    assert_eq!(
        (link.report(&mut rig), rig.received.len()),
        (Some(0), 10_000)
    );
}

#[test]
fn drain_does_not_wait_for_a_pause_or_a_repair() {
    for is_paused in [true, false] {
        let mut rig = Rig::replicated(QueueSettings::default());
        rig.publish((1..=2).map(plain));
        rig.operate(QueueOperation::Pause(is_paused));
        rig.env.is_corrupt = !is_paused;
        let mut link = TestLink::new(&mut rig, 1, 0);
        link.flow(&mut rig, 5, true);
        assert_eq!(link.report(&mut rig), Some(2));
    }
}

#[test]
fn drain_waits_for_the_commit_that_frees_a_group_but_not_for_its_consumer() {
    let mut rig = Rig::replicated(QueueSettings {
        group_by: Some(GroupBy::RoutingKey),
        ..QueueSettings::default()
    });
    rig.publish((1..=3).map(plain));
    let mut link = TestLink::new(&mut rig, 1, 0);
    link.flow(&mut rig, 5, true);
    assert_eq!(link.report(&mut rig), Some(2));
    rig.is_stalled = true;
    rig.accept_received();
    link.flow(&mut rig, 5, true);
    assert_eq!(link.report(&mut rig), None);
    rig.is_stalled = false;
    rig.act(|_, _| ());
    assert_eq!(
        (link.report(&mut rig), rig.delivered()),
        (Some(1), vec![(1, 2)])
    );
}

#[test]
fn repeated_attach_delivers_the_messages_of_the_earlier_generation_again() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish((1..=2).map(plain));
        let mut link = TestLink::new(&mut rig, 1, 1);
        link.attach(&mut rig, None);
        assert_eq!(rig.delivered(), [(1, 1), (1, 1)]);
        assert_eq!(
            link.events(&mut rig),
            [LinkEvent::Attached, LinkEvent::Attached]
        );
    }
}

#[test]
fn timeout_suspends_a_link_until_its_session_has_seen_it_and_resumes() {
    let settings = QueueSettings {
        consumer_timeout_ms: Some(1000),
        ..QueueSettings::default()
    };
    for mut rig in Rig::each_kind(&settings) {
        let mut link = TestLink::new(&mut rig, 1, 5);
        rig.publish([plain(1)]);
        rig.advance(1100);
        let timed_out = LinkEvent::TimedOut {
            positions: vec![1],
            timeout_ms: 1000,
        };
        assert_eq!(link.events(&mut rig), [LinkEvent::Attached, timed_out]);
        link.flow(&mut rig, 6, false);
        (link.grant.timeouts, link.grant.is_suspended) = (1, true);
        link.send(&mut rig, None);
        assert_eq!(
            (rig.stats().0.consumers, rig.delivered()),
            (1, vec![(1, 1)])
        );
        link.grant.is_suspended = false;
        link.send(&mut rig, None);
        assert_eq!(rig.delivered(), [(1, 1)]);
    }
}

#[test]
fn standby_link_can_drain_and_takes_over_from_a_suspended_one() {
    let mut rig = Rig::replicated(QueueSettings {
        quorum: true,
        single_active_consumer: true,
        consumer_timeout_ms: Some(1000),
        ..QueueSettings::default()
    });
    let [mut first, mut second] = [1, 2].map(|number| TestLink::new(&mut rig, number, 1));
    assert_eq!(first.events(&mut rig).pop(), Some(activity(true)));
    assert_eq!(second.events(&mut rig).pop(), Some(activity(false)));
    rig.publish((1..=2).map(plain));
    second.flow(&mut rig, 5, true);
    assert_eq!(
        (second.report(&mut rig), rig.delivered()),
        (Some(1), vec![(1, 1)])
    );
    second.flow(&mut rig, 1, false);
    rig.advance(1100);
    assert_eq!(first.events(&mut rig).pop(), Some(activity(false)));
    assert_eq!(second.events(&mut rig), [activity(true)]);
    let got = rig.received.pop().unwrap();
    rig.settle(&got, Settlement::Accept);
    first.grant.timeouts = 1;
    first.flow(&mut rig, 5, false);
    assert_eq!((got.consumer, rig.delivered()), (2, vec![]));
}

#[test]
fn resumed_link_with_unacked_messages_leaves_its_successor_active() {
    let mut rig = Rig::replicated(QueueSettings {
        quorum: true,
        single_active_consumer: true,
        consumer_timeout_ms: Some(1000),
        ..QueueSettings::default()
    });
    let [mut first, _] = [1, 2].map(|number| TestLink::new(&mut rig, number, 9));
    for number in 1..=2 {
        rig.publish([plain(number)]);
        rig.advance(600);
    }
    let got = rig.received[2].clone();
    rig.settle(&got, Settlement::Accept);
    first.grant.timeouts = 1;
    first.send(&mut rig, None);
    rig.publish([plain(3)]);
    assert_eq!(rig.delivered(), [(1, 1), (1, 2), (2, 1), (2, 3)]);
}

#[test]
fn settlement_that_crosses_a_timeout_has_no_effect() {
    for mut rig in Rig::each_kind(&QueueSettings {
        consumer_timeout_ms: Some(1000),
        ..QueueSettings::default()
    }) {
        TestLink::new(&mut rig, 1, 1);
        rig.publish([plain(1)]);
        rig.advance(1100);
        rig.accept_received();
        assert_eq!(rig.ready(), [1]);
    }
}

//! Changes of a queue's TTL while it has messages.

use super::harness::Rig;
use crate::testing::plain;
use warren_model::{FeatureLevel, QueueSettings};

pub(super) fn ttl(message_ttl_ms: impl Into<Option<u64>>) -> QueueSettings {
    QueueSettings {
        message_ttl_ms: message_ttl_ms.into(),
        exact_expiry: true,
        ..QueueSettings::default()
    }
}

#[test]
fn new_or_shorter_ttl_applies_only_to_later_messages() {
    for mut rig in Rig::each_kind(&ttl(None)) {
        for (number, ttl_ms) in [(1, None), (2, Some(1000)), (3, Some(100))] {
            rig.set_settings(ttl(ttl_ms));
            rig.publish([plain(number)]);
        }
        rig.move_to_store();
        for left in [&[1, 2][..], &[1]] {
            rig.advance(600);
            rig.fail_over();
            assert_eq!(rig.ready(), left);
        }
    }
}

#[test]
fn ttl_that_is_set_between_two_leaders_keeps_the_backlog() {
    let mut rig = Rig::replicated(ttl(None));
    rig.publish([plain(1)]);
    rig.env.settings = ttl(10);
    rig.elect();
    rig.finish_recovery();
    rig.publish([plain(2)]);
    rig.advance(100);
    assert_eq!(rig.ready(), [1]);
}

#[test]
fn messages_in_flight_and_requeued_ones_keep_their_ttl() {
    let mut rig = Rig::replicated(ttl(None));
    rig.consume(1, 0, 0);
    rig.publish([plain(1)]);
    rig.is_stalled = true;
    rig.publish([plain(2)]);
    rig.set_settings(ttl(10));
    rig.is_stalled = false;
    rig.publish([plain(3)]);
    rig.advance(100);
    rig.release(1);
    assert_eq!(rig.ready(), [1, 2]);
}

#[test]
fn longer_ttl_extends_deadlines_only_while_it_applies() {
    for is_current in [true, false] {
        let mut rig = Rig::replicated(ttl(100));
        rig.publish([plain(1)]);
        rig.now.table_is_current = is_current;
        rig.set_settings(ttl(None));
        rig.publish([plain(2)]);
        rig.advance(500);
        assert_eq!(rig.ready(), [1, 2]);
        rig.set_settings(ttl(100));
        rig.now.table_is_current = true;
        rig.fail_over();
        assert_eq!(rig.ready(), Vec::from_iter(is_current.then_some(2u64)));
    }
}

#[test]
fn messages_of_an_earlier_release_keep_their_deadlines() {
    let settings = |ttl_ms: u64| QueueSettings {
        exact_expiry: false,
        ..ttl(ttl_ms)
    };
    let mut rig = Rig::replicated(settings(1000));
    (rig.now.level, rig.now.table_is_current) = (FeatureLevel::FIRST, false);
    rig.apply_old_entry([plain(1)], Some(rig.now.wall_ms), |_| ());
    rig.elect();
    rig.finish_recovery();
    rig.set_settings(settings(1000));
    rig.advance(100);
    assert!(
        rig.state
            .queues()
            .all(|(_, index)| index.ttl_history().is_none())
    );
    // A new feature level refreshes every queue.
    rig.now.level = FeatureLevel::OLDEST_SERVED;
    rig.set_settings(settings(1000));
    rig.advance(100);
    rig.now.table_is_current = true;
    rig.env.settings = settings(10);
    rig.fail_over();
    rig.advance(700);
    assert_eq!(rig.ready(), [1]);
    rig.advance(100);
    assert!(rig.ready().is_empty());
}

//! Tests that large messages wait for a reservation. Here, a body of three digits is large.

use super::links::TestLink;
use crate::leader::tests::harness::Rig;
use crate::protocol::ControlAction::{self, ReservationDelayed, Reserved};
use crate::protocol::{QueueOperation, QueueRequestKind, QueueResponse, ToSession};
use crate::testing::plain;
use warren_model::{Credit, QueueSettings};

fn rigs(settings: &QueueSettings, consumers: u32) -> [Rig; 3] {
    Rig::each_kind(settings).map(|mut rig| {
        rig.env.unreserved_bytes_max = Some(2);
        (1..=consumers).for_each(|consumer| rig.consume(consumer, 0, 0));
        rig
    })
}

fn take_requests(rig: &mut Rig) -> Vec<(u32, u32)> {
    let requests = rig.other_events.drain(..).filter_map(|event| {
        let ToSession::Reserve { consumer, bytes } = event else {
            return None;
        };
        Some((consumer, bytes))
    });
    requests.collect()
}

#[test]
fn large_messages_keep_round_robin_order() {
    for mut rig in rigs(&QueueSettings::default(), 3) {
        for consumer in [1, 2, 3, 1] {
            rig.publish([plain(100)]);
            assert_eq!(take_requests(&mut rig), [(consumer, 3)]);
            assert_eq!(rig.delivered(), []);
            rig.control(consumer, Reserved(3));
            assert_eq!(rig.delivered(), [(consumer, 100)]);
        }
    }
}

#[test]
fn message_passes_delayed_and_departed_consumers() {
    for mut rig in rigs(&QueueSettings::default(), 3) {
        rig.publish([plain(100)]);
        rig.control(1, ReservationDelayed);
        rig.release(2);
        assert_eq!(take_requests(&mut rig), [(1, 3), (2, 3), (3, 3)]);
        for consumer in [3, 2, 1] {
            rig.control(consumer, Reserved(3));
        }
        assert_eq!(rig.delivered(), [(3, 100)]);
        assert_eq!(take_requests(&mut rig), [(2, 0), (1, 0)]);
    }
}

#[test]
fn unresponsive_consumer_delays_large_messages_once() {
    for mut rig in rigs(&QueueSettings::default(), 2) {
        rig.publish([100, 101, 102].map(plain));
        rig.control(2, Reserved(3));
        assert_eq!(take_requests(&mut rig), [(1, 3), (2, 3)]);
        rig.advance(510);
        for _ in 0..2 {
            assert_eq!(take_requests(&mut rig), [(2, 3)]);
            rig.control(2, Reserved(3));
        }
        assert_eq!(rig.delivered(), [(2, 100), (2, 101), (2, 102)]);
        rig.control(1, Reserved(3));
        assert_eq!(take_requests(&mut rig), [(1, 0)]);
    }
}

#[test]
fn reservation_covers_one_message_of_its_size() {
    for mut rig in rigs(&QueueSettings::default(), 1) {
        rig.publish([1000, 1, 100].map(plain));
        rig.control(1, Reserved(3));
        assert_eq!(rig.delivered(), []);
        rig.control(1, Reserved(4));
        assert_eq!(rig.delivered(), [(1, 1000), (1, 1)]);
        assert_eq!(take_requests(&mut rig), [(1, 4), (1, 4), (1, 3)]);
    }
}

#[test]
fn message_that_cannot_wait_needs_no_reservation() {
    for (message_ttl_ms, length_max) in [(Some(0), None), (None, Some(0))] {
        let settings = QueueSettings {
            message_ttl_ms,
            length_max,
            ..QueueSettings::default()
        };
        for mut rig in rigs(&settings, 1) {
            rig.publish([plain(100)]);
            assert_eq!(rig.delivered(), [(1, 100)]);
        }
    }
}

#[test]
fn each_large_get_needs_a_reservation() {
    for mut rig in rigs(&QueueSettings::default(), 0) {
        rig.publish([100, 101].map(plain));
        let (consumer, no_ack, credit) = (1, false, Credit { bytes: 3 });
        for number in [100, 101] {
            let response = rig.request(QueueRequestKind::Get { consumer, no_ack });
            assert!(matches!(response, Some(QueueResponse::NeedsReservation(3))));
            rig.request(QueueRequestKind::InitialCredit { consumer, credit });
            rig.request(QueueRequestKind::Get { consumer, no_ack });
            assert_eq!(rig.delivered(), [(1, number)]);
        }
    }
}

#[test]
fn short_queue_reserves_unless_it_would_drop_the_message() {
    let settings = QueueSettings {
        length_max: Some(1),
        ..QueueSettings::default()
    };
    for mut rig in rigs(&settings, 1) {
        rig.publish([plain(100)]);
        assert_eq!(rig.delivered(), []);
        rig.publish([plain(101)]);
        assert_eq!(rig.delivered(), [(1, 100)]);
        rig.control(1, ReservationDelayed);
        rig.publish([plain(102)]);
        assert_eq!(rig.delivered(), []);
    }
}

#[test]
fn large_message_is_read_only_after_its_reservation() {
    let [_, _, mut rig] = rigs(&QueueSettings::default(), 0);
    rig.publish([plain(100)]);
    rig.fail_over();
    let reads = rig.reads;
    rig.consume(1, 0, 0);
    assert_eq!((take_requests(&mut rig), rig.reads), (vec![(1, 3)], reads));
    rig.control(1, Reserved(3));
    assert_eq!(rig.delivered(), [(1, 100)]);
}

/// Returns a queue whose link 1 drains with a credit of one, and keeps a reservation while the
/// first of `numbers` is read.
fn reading_for_link(numbers: [u64; 2]) -> (Rig, TestLink) {
    let [_, _, mut rig] = rigs(&QueueSettings::default(), 0);
    rig.publish(numbers.map(plain));
    rig.move_to_store();
    rig.fail_over();
    rig.has_slow_disk = true;
    let mut link = TestLink::new(&mut rig, 1, 0);
    link.flow(&mut rig, 1, true);
    let [(1, bytes @ 1..)] = take_requests(&mut rig)[..] else {
        panic!("the link was not asked for a reservation");
    };
    rig.control(1, Reserved(bytes));
    assert_eq!((take_requests(&mut rig), rig.delivered()), (vec![], vec![]));
    (rig, link)
}

#[test]
fn reservation_is_returned_if_the_message_is_smaller_than_estimated() {
    let (mut rig, link) = reading_for_link([1, 1_000_000]);
    rig.read();
    assert_eq!(rig.delivered(), [(1, 1)]);
    assert_eq!(link.report(&mut rig), Some(1));
    assert_eq!(take_requests(&mut rig), [(1, 0)]);
}

#[test]
fn reservation_is_returned_if_the_link_loses_its_credit_during_the_read() {
    let (mut rig, mut link) = reading_for_link([100, 101]);
    link.flow(&mut rig, 0, false);
    assert_eq!(take_requests(&mut rig), [(1, 0)]);
}

#[test]
fn reservation_is_returned_if_the_queue_is_paused_during_the_read() {
    let (mut rig, _) = reading_for_link([100, 101]);
    rig.operate(QueueOperation::Pause(true));
    assert_eq!(take_requests(&mut rig), [(1, 0)]);
}

#[test]
fn unreadable_message_needs_no_reservation_and_delays_no_drain() {
    let (mut rig, first) = reading_for_link([100, 101]);
    rig.env.is_corrupt = true;
    rig.read();
    let mut second = TestLink::new(&mut rig, 2, 0);
    second.flow(&mut rig, 1, true);
    for link in [first, second] {
        assert_eq!(link.report(&mut rig), Some(2));
    }
    assert_eq!(take_requests(&mut rig), [(1, 0)]);
}

#[test]
fn unreadable_message_is_read_again_only_after_a_reservation() {
    let (mut rig, _) = reading_for_link([100, 101]);
    rig.env.is_corrupt = true;
    rig.read();
    assert_eq!(take_requests(&mut rig), [(1, 0)]);
    rig.env.is_corrupt = false;
    rig.consume(2, 1, 0);
    assert_eq!(take_requests(&mut rig), []);
    rig.advance(1_000);
    let [(2, bytes @ 1..)] = take_requests(&mut rig)[..] else {
        panic!("the retry started without a reservation");
    };
    rig.control(2, Reserved(bytes));
    rig.read();
    assert_eq!(rig.delivered(), [(2, 100)]);
}

#[test]
fn message_beyond_the_credit_needs_a_reservation_and_keeps_the_turn() {
    for mut rig in rigs(&QueueSettings::default(), 0) {
        rig.env.unreserved_bytes_max = Some(8);
        let (consumer, credit) = (1, Credit { bytes: 2 });
        rig.request(QueueRequestKind::InitialCredit { consumer, credit });
        rig.consume(1, 0, 0);
        rig.consume(2, 0, 0);
        rig.publish([plain(100)]);
        assert_eq!(rig.delivered(), []);
        rig.control(1, Reserved(3));
        rig.publish([plain(101)]);
        assert_eq!(rig.delivered(), [(1, 100), (2, 101)]);
        assert_eq!(take_requests(&mut rig), [(1, 3)]);
    }
}

/// Returns a reservation for `count` of the messages from 100 to 999, in the format of odd numbers.
fn room_for(count: u32) -> u32 {
    count * Credit::cost(plain(101).record().len() as u32) as u32
}

#[test]
fn only_consumer_gets_messages_for_its_whole_reservation_beyond_its_credit() {
    for mut rig in Rig::unpaged(&QueueSettings::default()) {
        rig.env.unreserved_bytes_max = Some(2);
        let (consumer, credit) = (1, Credit { bytes: 2 });
        rig.request(QueueRequestKind::InitialCredit { consumer, credit });
        rig.consume(1, 0, 0);
        rig.publish([101, 103, 105, 107, 109].map(plain));
        rig.control(1, Reserved(room_for(3) + 2));
        assert_eq!(rig.delivered(), [(1, 101), (1, 103), (1, 105)]);
        // The consumer is asked again only when it has repaid the credit.
        rig.control(1, ControlAction::Credit(room_for(2)));
        assert_eq!(take_requests(&mut rig), [(1, 3)]);
        rig.control(1, ControlAction::Credit(room_for(1)));
        assert_eq!(take_requests(&mut rig), [(1, 3)]);
    }
}

#[test]
fn surplus_of_a_reservation_ends_with_its_dispatch() {
    for mut rig in rigs(&QueueSettings::default(), 1) {
        rig.publish([plain(101)]);
        rig.control(1, Reserved(room_for(10)));
        rig.publish([plain(103)]);
        assert_eq!(rig.delivered(), [(1, 101)]);
        assert_eq!(take_requests(&mut rig), [(1, 3), (1, 3)]);
    }
}

#[test]
fn surplus_takes_no_turn_of_another_consumer() {
    for mut rig in rigs(&QueueSettings::default(), 2) {
        rig.publish([101, 103].map(plain));
        for consumer in [1, 2] {
            rig.control(consumer, Reserved(room_for(10)));
        }
        assert_eq!(rig.delivered(), [(1, 101), (2, 103)]);
    }
}

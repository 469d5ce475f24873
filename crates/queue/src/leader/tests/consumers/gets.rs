//! Tests of gets that ask for several messages.

use crate::leader::tests::harness::{GETTER, Rig};
use crate::protocol::QueueRequestKind;
use crate::testing::plain;
use warren_model::{Credit, QueueSettings};

/// Returns queues that need no disk read, which would end a get early.
fn rigs() -> [Rig; 2] {
    Rig::unpaged(&QueueSettings::default()).map(|mut rig| {
        rig.env.is_warm = true;
        rig
    })
}

fn get_many(rig: &mut Rig, count: u32) -> Vec<u64> {
    let consumer = GETTER;
    rig.request(QueueRequestKind::GetMany { consumer, count });
    Vec::from_iter(rig.delivered().into_iter().map(|(_, number)| number))
}

#[test]
fn get_takes_at_most_its_count_and_holds_the_messages() {
    for mut rig in rigs() {
        rig.publish((1..=5).map(plain));
        assert_eq!(get_many(&mut rig, 3), [1, 2, 3]);
        assert_eq!(rig.ready(), [4, 5]);
        assert_eq!(get_many(&mut rig, 3), [4, 5]);
        rig.release(GETTER);
        assert_eq!(rig.ready(), [1, 2, 3, 4, 5]);
    }
}

#[test]
fn get_takes_no_more_bytes_than_need_no_reservation() {
    for mut rig in rigs() {
        let cost = Credit::cost(plain(1).record().len() as u32) as u32;
        rig.env.unreserved_bytes_max = Some(8 * 2 * cost);
        rig.publish([1, 3, 5].map(plain));
        assert_eq!(get_many(&mut rig, 100), [1, 3]);
    }
}

#[test]
fn repeated_get_takes_nothing() {
    for mut rig in rigs() {
        rig.publish((1..=4).map(plain));
        assert_eq!(get_many(&mut rig, 2), [1, 2]);
        rig.last_request_id -= 1;
        assert_eq!(get_many(&mut rig, 2), [0; 0]);
    }
}

//! Tests of the progress that `queue await-settled` polls.

use super::harness::Rig;
use crate::protocol::{QueueOperation, QueueResponse};
use crate::testing::plain;
use warren_model::{QueueSettings, Settlement};

fn first_unfinished(rig: &mut Rig) -> Option<u64> {
    let Some(QueueResponse::Progress(progress)) = rig.operate(QueueOperation::Progress) else {
        panic!("expected the progress")
    };
    progress.first_unfinished
}

fn settle_next(rig: &mut Rig, settlement: Settlement) {
    let got = rig.get().unwrap();
    rig.settle(&got, settlement);
}

#[test]
fn ready_unacked_and_delayed_messages_are_unfinished() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        assert_eq!(first_unfinished(&mut rig), None);
        rig.publish([plain(1), plain(2).with_header("x-delay", 9000), plain(3)]);
        assert_eq!(first_unfinished(&mut rig), Some(1));
        let got = rig.get().unwrap();
        assert_eq!(first_unfinished(&mut rig), Some(1));
        rig.settle(&got, Settlement::Accept);
        assert_eq!(first_unfinished(&mut rig), Some(2));
        rig.fail_over();
        assert_eq!(first_unfinished(&mut rig), Some(2));
        rig.advance(9001);
        assert_eq!(first_unfinished(&mut rig), Some(2));
        settle_next(&mut rig, Settlement::Discard);
        assert_eq!(first_unfinished(&mut rig), Some(3));
    }
}

#[test]
fn parked_message_is_finished_until_it_is_returned() {
    let settings = QueueSettings {
        quorum: true,
        delivery_limit: Some(1),
        ..QueueSettings::default()
    };
    for mut rig in Rig::each_kind(&settings) {
        rig.publish([plain(1)]);
        settle_next(&mut rig, Settlement::Fail);
        assert_eq!(first_unfinished(&mut rig), Some(1));
        settle_next(&mut rig, Settlement::Fail);
        assert_eq!(first_unfinished(&mut rig), None);
        rig.fail_over();
        assert_eq!(first_unfinished(&mut rig), None);
        rig.operate(QueueOperation::Unpark { positions: vec![1] });
        assert_eq!(first_unfinished(&mut rig), Some(1));
    }
}

#[test]
fn response_waits_for_pending_entries_and_includes_them() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([plain(1)]);
    let got = rig.get().unwrap();
    rig.is_stalled = true;
    rig.settle(&got, Settlement::Accept);
    rig.publish([plain(2)]);
    assert!(rig.operate(QueueOperation::Progress).is_none());
    rig.commit_all();
    let [QueueResponse::Progress(progress)] = &rig.responses[..] else {
        panic!("expected the progress")
    };
    assert_eq!((progress.first_unfinished, progress.next), (Some(2), 3));
}

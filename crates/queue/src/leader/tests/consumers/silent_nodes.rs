//! Tests of the consumers and publishes of a node that is unreachable for a while.

use crate::leader::tests::harness::{NODE, Rig, SESSION};
use crate::protocol::{PublishBatch, RetainedBatch};
use crate::testing::plain;
use warren_model::{QueueSettings, Settlement};

fn mark_down(rig: &mut Rig) {
    rig.env.may_return = false;
    rig.act(|leader, step| leader.incarnation_ended(NODE, SESSION.incarnation, step));
}

#[test]
fn absent_consumer_loses_its_messages_but_keeps_its_queue() {
    for expires_ms in [None, Some(1000)] {
        for mut rig in Rig::each_kind(&QueueSettings {
            expires_ms,
            ..QueueSettings::default()
        }) {
            (rig.env.auto_delete, rig.env.may_return) = (expires_ms.is_none(), true);
            rig.consume(1, 0, 0);
            rig.publish([plain(1)]);
            rig.act(|leader, step| leader.detach_node(NODE, step));
            rig.advance(5000);
            assert_eq!((rig.ready(), rig.out.deletions.len()), (vec![1], 0));
            mark_down(&mut rig);
            rig.advance(2000);
            assert_eq!(rig.out.deletions.len(), 1);
        }
    }
}

#[test]
fn new_leader_keeps_auto_delete_queue_until_a_silent_node_reports() {
    for reattaches in [true, false] {
        let mut rig = Rig::replicated(QueueSettings::default());
        (rig.env.auto_delete, rig.env.may_return) = (true, true);
        rig.consume(1, 0, 0);
        rig.elect();
        rig.advance(8000);
        assert!(rig.leader.can_deliver() && rig.out.deletions.is_empty());
        if reattaches {
            rig.reattach(1, Some(0), &[]);
        }
        rig.finish_recovery();
        assert_eq!(rig.out.deletions.is_empty(), reattaches);
    }
}

#[test]
fn retained_batch_is_enqueued_once_per_process_and_number() {
    let mut rig = Rig::in_memory(QueueSettings::default());
    rig.publish([plain(1)]);
    let sent = rig.batches[0].clone();
    let batch = PublishBatch {
        session: SESSION,
        number: 2,
        items: sent.items,
        block: sent.block,
    };
    for (process, number, count) in [(1, 2, 2), (1, 1, 3), (1, 2, 3), (1, 1, 3), (2, 1, 4)] {
        let retained = RetainedBatch {
            process,
            slot: 0,
            number,
            completed_below: 1,
            batch: batch.clone(),
        };
        rig.act(|leader, step| leader.publish_once(&retained, step));
        assert_eq!(rig.outcomes.remove(&2), Some(Vec::new()));
        assert_eq!(rig.ready().len(), count);
        mark_down(&mut rig);
    }
}

#[test]
fn late_ack_removes_only_a_replicated_message_that_no_other_consumer_holds() {
    for is_redelivered in [true, false] {
        for mut rig in Rig::each_kind(&QueueSettings::default()) {
            rig.consume(1, 1, 0);
            rig.publish([plain(1), plain(2)]);
            let late = rig.received.remove(0);
            rig.act(|leader, step| leader.detach_node(NODE, step));
            if is_redelivered {
                rig.consume(2, 1, 0);
            }
            rig.settle(&late, Settlement::Accept);
            rig.release(2);
            let is_ignored = is_redelivered || rig.leader.term() == 0;
            assert_eq!(rig.ready(), if is_ignored { vec![1, 2] } else { vec![2] });
        }
    }
}

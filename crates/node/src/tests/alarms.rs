//! Tests of the causes of an alarm, and of the writes that wait for its end.

use crate::testing::{TEST_TIMEOUT, start};
use futures::FutureExt as _;
use std::time::Duration;
use warren_admission::{Reason, Writer};
use warren_memory::{Amount, Pool};
use warren_model::NodeId;
use warren_node_core::cluster::wire::NodeMessage;

const MIB: u64 = 1 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alarm_is_of_buffers_only_while_it_has_no_other_cause() {
    let node = start().await;
    let alarms = &node.alarms;
    let set_watermark = |bytes| alarms.memory.set_watermark(Amount::Bytes(bytes));
    let state = || (alarms.is_active(), alarms.lets_begun_publishes_finish("/"));
    set_watermark(100 * MIB);
    let mut charge = alarms.memory.charge(Pool::Publishes);
    charge.set(90 * MIB);
    assert_eq!(state(), (false, false));
    let mut queued = alarms.memory.charge(Pool::Queues);
    for (mebibytes, is_buffer_alarm) in [(95, true), (100, false), (95, false), (85, true)] {
        queued.set(mebibytes * MIB);
        assert_eq!(state(), (true, is_buffer_alarm), "{mebibytes} MiB");
    }
    set_watermark(0);
    assert_eq!(state(), (true, false));
    set_watermark(100 * MIB);
    drop(charge);
    assert_eq!(state(), (false, false));
}

#[tokio::test]
async fn waiting_write_is_woken_when_the_last_alarm_ends() {
    let (node, peer) = (start().await, NodeId(77));
    let alarms = &node.alarms;
    let decide = || alarms.decide(Writer::publish("/"), || []);
    alarms.handle_report(peer, NodeMessage::BufferAlarm);
    alarms.handle_report(
        NodeId(78),
        NodeMessage::Alarms {
            memory: true,
            disk: false,
        },
    );
    assert_eq!(
        alarms.wait_for(Duration::ZERO, decide).await,
        Err(Reason::Memory)
    );
    let mut waiting = std::pin::pin!(alarms.wait_for(TEST_TIMEOUT, decide));
    alarms.remove_peer(NodeId(78));
    assert_eq!(
        (decide(), waiting.as_mut().now_or_never()),
        (Err(Reason::Buffers), None)
    );
    let start = alarms.begin_wait();
    alarms.remove_peer(peer);
    assert_ne!(alarms.begin_wait(), start, "the change is announced");
    assert_eq!(waiting.now_or_never(), Some(Ok(())));
    assert!(alarms.admits_all_messages());
}

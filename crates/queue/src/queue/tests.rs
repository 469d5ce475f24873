//! Tests of a single queue, using a sink that records its events.

use super::*;
use bytes::Bytes;
use std::ops::Range;
use warren_model::{
    ConsumerId, ConsumerOptions, Credit, Incarnation, NodeId, SessionId, Settlement, Subscription,
};

const DEFAULT_OPTIONS: ConsumerOptions = ConsumerOptions {
    priority: 0,
    timeout_ms: None,
    no_ack: false,
};

#[derive(Default)]
struct RecordingSink {
    delivered: Vec<(u32, u64, u32, bool)>,
    permit_requests: Vec<u32>,
    returned_permits: Vec<(u32, u32)>,
    cancelled: Vec<u32>,
}

impl EventSink for RecordingSink {
    fn deliver(&mut self, to: ConsumerId, d: &Delivery<'_>) {
        assert!(d.offset as usize + d.len as usize <= d.block.len());
        self.delivered.push((
            to.number,
            d.position,
            u32::from(d.block[d.offset as usize]),
            d.redelivered,
        ));
    }
    fn request_permits(&mut self, to: ConsumerId) {
        self.permit_requests.push(to.number);
    }
    fn offer(&mut self, to: ConsumerId, _: u32) {
        self.permit_requests.push(to.number);
    }
    fn return_permits(&mut self, to: ConsumerId, unused: u32) {
        self.returned_permits.push((to.number, unused));
    }
    fn cancelled(&mut self, to: ConsumerId) {
        self.cancelled.push(to.number);
    }
    fn reserve(&mut self, _: ConsumerId, _: u32) {}
    fn activity(&mut self, _: ConsumerId, _: bool) {}
    fn timed_out(&mut self, _: ConsumerId, _: Vec<u64>, _: u64) {}
    fn annotations_omitted(&mut self) {}
    fn link_event(&mut self, _: ConsumerId, _: u64, _: crate::protocol::link::LinkEvent) {}
    fn dead_letter(&mut self, _: DeadLetter) {}
}

/// These queues have no settings and no log; the leader's tests cover both.
impl QueueEnv for RecordingSink {
    fn now_ms(&self) -> u64 {
        1
    }
    fn monotonic_ms(&self) -> u64 {
        1
    }
    fn unreserved_bytes_max(&self) -> u32 {
        u32::MAX
    }
    fn settings_are_current(&self) -> bool {
        true
    }
    fn read(&mut self, _: &WantedRecords) -> RecordBuffer {
        RecordBuffer::default()
    }
    fn estimate_from_index(&self, _: u64) -> Option<(RecordMetadata, u64)> {
        None
    }
    fn priority_run(&self, positions: Range<u64>) -> (Option<u8>, u64) {
        (None, positions.end)
    }
    fn body_bytes(&self, positions: Range<u64>) -> (Option<u64>, u64) {
        (None, positions.end)
    }
}

fn id(number: u32) -> ConsumerId {
    ConsumerId {
        session: SessionId {
            node: NodeId(1),
            incarnation: Incarnation(1),
            number: 1,
        },
        number,
    }
}

fn subscription(prefetch: u32) -> Subscription {
    Subscription {
        no_ack: false,
        exclusive: false,
        prefetch,
        needs_permits: false,
    }
}

/// The position of a queue's first message.
const FIRST: u64 = 1;

/// Publishes messages whose one-byte record is their number.
fn publish(queue: &mut Queue, numbers: std::ops::Range<u8>, out: &mut RecordingSink) {
    let block = Bytes::from(numbers.clone().collect::<Vec<u8>>());
    for i in 0..numbers.len() as u32 {
        queue.publish(&block, i, 1, out);
    }
    queue.finish_block(&block);
}

fn take_delivered(out: &mut RecordingSink) -> Vec<(u32, bool)> {
    std::mem::take(&mut out.delivered)
        .into_iter()
        .map(|d| (d.2, d.3))
        .collect()
}

impl Queue {
    /// Returns the number of settlements that took effect.
    fn settle(
        &mut self,
        id: ConsumerId,
        positions: &[u64],
        settlement: Settlement,
        context: &mut impl QueueEnv,
    ) -> usize {
        let mut settled = positions.len();
        self.settle_each(id, positions, settlement, context, |_| settled -= 1);
        settled
    }
}

#[test]
fn requeued_messages_keep_positions() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    publish(&mut q, 1..7, &mut out);
    for _ in 0..5 {
        assert!(q.get(id(9), false, &mut out));
    }
    let unacked: Vec<u64> = out.delivered.iter().map(|d| d.1).collect();
    take_delivered(&mut out);
    assert_eq!(
        q.settle(id(9), &unacked[2..3], Settlement::Requeue, &mut out),
        1
    );
    assert_eq!(q.counts().ready, 2);
    q.get(id(9), false, &mut out);
    assert_eq!(take_delivered(&mut out), [(3, true)]);
    q.settle(id(9), &[unacked[1]], Settlement::Requeue, &mut out);
    q.settle(id(9), &[unacked[0]], Settlement::Requeue, &mut out);
    q.get(id(9), false, &mut out);
    q.get(id(9), false, &mut out);
    assert_eq!(take_delivered(&mut out), [(1, true), (2, true)]);
    assert_eq!(q.settle(id(9), &unacked, Settlement::Requeue, &mut out), 5);
    q.consume(id(1), subscription(0), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    assert_eq!(
        take_delivered(&mut out),
        [
            (1, true),
            (2, true),
            (3, true),
            (4, true),
            (5, true),
            (6, false)
        ]
    );
}

#[test]
fn prefetch_limits_deliveries_until_settlement() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    q.consume(id(1), subscription(2), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    q.consume(id(2), subscription(1), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    publish(&mut q, 0..6, &mut out);
    assert_eq!(
        out.delivered.iter().map(|d| (d.0, d.2)).collect::<Vec<_>>(),
        [(1, 0), (2, 1), (1, 2)]
    );
    assert_eq!(
        q.counts(),
        MessageCounts {
            ready: 3,
            unacked: 3,
            bytes: 6,
            consumers: 2
        }
    );
    out.delivered.clear();
    // Settling positions that the consumer does not hold has no effect.
    assert_eq!(
        q.settle(id(2), &[FIRST, FIRST + 77], Settlement::Accept, &mut out),
        0
    );
    assert!(out.delivered.is_empty());
    assert_eq!(
        q.settle(id(1), &[FIRST, FIRST + 2], Settlement::Accept, &mut out),
        2
    );
    assert_eq!(take_delivered(&mut out), [(3, false), (4, false)]);
    assert_eq!(
        q.settle(id(1), &[FIRST], Settlement::Accept, &mut out),
        0,
        "a message can be settled only once"
    );
}

#[test]
fn cancelled_consumer_keeps_unacked_until_session_ends() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    q.consume(id(1), subscription(2), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    publish(&mut q, 0..3, &mut out);
    assert!(q.cancel(id(1)), "last consumer");
    assert_eq!(
        q.counts(),
        MessageCounts {
            ready: 1,
            unacked: 2,
            bytes: 3,
            consumers: 0
        }
    );
    assert_eq!(q.settle(id(1), &[FIRST], Settlement::Accept, &mut out), 1);
    assert!(
        !q.session_gone(id(1).session, ChangeCause::ChannelLost, &mut out),
        "the consumer was already cancelled"
    );
    assert_eq!(
        q.counts(),
        MessageCounts {
            ready: 2,
            unacked: 0,
            bytes: 2,
            consumers: 0
        }
    );
    assert_eq!(q.purge(), 2);
    assert_eq!(q.counts(), MessageCounts::default());
}

#[test]
fn credit_bounds_session_buffer() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    let no_ack = Subscription {
        no_ack: true,
        ..subscription(0)
    };
    q.consume(id(1), no_ack, DEFAULT_OPTIONS, &mut out).unwrap();
    let len = 64 * 1024;
    let block = Bytes::from(vec![7u8; len]);
    for _ in 0..100 {
        q.publish(&block, 0, len as u32, &mut out);
    }
    let sent = out.delivered.len();
    assert!(
        (30..=33).contains(&sent),
        "{sent} messages of 64 KiB in a window of 2 MiB"
    );
    q.add_credit(
        id(1),
        Credit {
            bytes: 3 * (len as u32 + Credit::OVERHEAD),
        },
        &mut out,
    );
    assert_eq!(out.delivered.len(), sent + 3);
    assert_eq!(q.counts().ready, 100 - sent as u64 - 3);
}

#[test]
fn global_prefetch_requests_once_and_returns_unused_permits() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    q.consume(
        id(1),
        Subscription {
            needs_permits: true,
            ..subscription(2)
        },
        DEFAULT_OPTIONS,
        &mut out,
    )
    .unwrap();
    assert!(out.permit_requests.is_empty(), "nothing to deliver yet");
    publish(&mut q, 0..4, &mut out);
    q.tick(&mut out);
    assert_eq!(out.permit_requests, [1]);
    q.grant_permits(id(1), 3, &mut out);
    assert_eq!(
        take_delivered(&mut out).len(),
        2,
        "the consumer's own prefetch is 2"
    );
    assert_eq!(out.returned_permits, [(1, 1)]);
    assert_eq!(
        out.permit_requests,
        [1],
        "the consumer cannot use more permits"
    );
    q.settle(id(1), &[FIRST], Settlement::Accept, &mut out);
    assert_eq!(out.permit_requests, [1, 1]);
    q.grant_permits(id(1), 1, &mut out);
    assert_eq!(take_delivered(&mut out), [(2, false)]);
    q.grant_permits(id(5), 4, &mut out);
    assert_eq!(
        out.returned_permits[1],
        (5, 4),
        "permits for an unknown consumer are returned"
    );
}

#[test]
fn exclusive_consumer_excludes_others() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    q.consume(id(1), subscription(0), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    let exclusive = Subscription {
        exclusive: true,
        ..subscription(0)
    };
    assert_eq!(
        q.consume(id(2), exclusive, DEFAULT_OPTIONS, &mut out),
        Err(ConsumeError::ExclusiveUse)
    );
    q.cancel(id(1));
    q.consume(id(2), exclusive, DEFAULT_OPTIONS, &mut out)
        .unwrap();
    assert_eq!(
        q.consume(id(3), subscription(0), DEFAULT_OPTIONS, &mut out),
        Err(ConsumeError::ExclusiveUse)
    );
    assert_eq!(q.delete(&mut out), 0);
    assert_eq!(out.cancelled, [2]);
}

#[test]
fn one_unacked_message_does_not_pin_later_slots() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    q.consume(id(1), subscription(0), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    let block = Bytes::from_static(b"x");
    for _ in 0..100_000u32 {
        q.publish(&block, 0, 1, &mut out);
        q.add_credit(
            id(1),
            Credit {
                bytes: 1 + Credit::OVERHEAD,
            },
            &mut out,
        );
    }
    let all: Vec<u64> = out.delivered.iter().map(|d| d.1).collect();
    out.delivered.clear();
    assert_eq!(
        q.settle(id(1), &all[1..], Settlement::Accept, &mut out),
        99_999
    );
    assert_eq!(q.counts().unacked, 1);
    assert!(
        q.records.span() < 5_000,
        "{} slots for one message",
        q.records.span()
    );
    assert_eq!(q.settle(id(1), &all[..1], Settlement::Requeue, &mut out), 1);
    assert_eq!(
        take_delivered(&mut out),
        [(u32::from(b'x'), true)],
        "the message is redelivered"
    );
    assert_eq!(q.settle(id(1), &all[..1], Settlement::Accept, &mut out), 1);
    assert_eq!(
        q.counts(),
        MessageCounts {
            consumers: 1,
            ..MessageCounts::default()
        }
    );
}

#[test]
fn mostly_unused_block_is_released() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    let mut bytes = vec![0u8; 100_000];
    bytes[70_000] = 42;
    let block = Bytes::from(bytes);
    q.publish(&block, 70_000, 10, &mut out);
    q.finish_block(&block);
    assert!(block.is_unique(), "the queue copied its 10 bytes out");
    q.get(id(1), true, &mut out);
    assert_eq!(take_delivered(&mut out), [(42, false)]);
    assert_eq!(q.counts(), MessageCounts::default());
}

#[test]
fn block_enqueued_in_two_runs_stays_intact() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    let mut bytes = vec![7u8; 100_000];
    bytes[90_000] = 42;
    let block = Bytes::from(bytes);
    for (position, offset, len) in [(1, 0, 80_000), (2, 90_000, 10)] {
        let record = Record {
            arrived_ms: 1,
            block: &block,
            offset,
            len,
        };
        q.enqueue(position, &record, &mut out);
        q.finish_block(&block);
    }
    q.consume(id(1), subscription(0), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    assert_eq!(take_delivered(&mut out), [(7, false), (42, false)]);
}

fn feed(
    queue: &mut Queue,
    position: u64,
    number: u8,
    holder_id: Option<ConsumerId>,
    out: &mut RecordingSink,
) {
    let block = Bytes::from(vec![number]);
    let record = Record {
        arrived_ms: 1,
        block: &block,
        offset: 0,
        len: 1,
    };
    let mode = std::mem::replace(&mut queue.mode, ServiceMode::Suspended);
    queue.enqueue(position, &record, out);
    if number >= 128 {
        let returned = DeliveryState {
            returns: 1,
            ..DeliveryState::default()
        };
        queue.states.insert(position, returned);
    }
    if let Some(holder) = holder_id.map(|id| queue.consumers.index_or_insert(id)) {
        assert!(queue.claim(holder, position, out));
    }
    queue.set_mode(mode);
    queue.dispatch(out);
}

#[test]
fn reattached_consumer_keeps_claimed_messages() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    q.consume(id(1), subscription(4), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    for number in 1..=6 {
        feed(&mut q, 10 + u64::from(number), number, None, &mut out);
    }
    assert_eq!(take_delivered(&mut out).len(), 4);
    // Deliveries 12 and 14 were lost in transit, 40 never existed, and 5 was removed long ago.
    let attached = q.reattach(
        id(1),
        Some(subscription(4)),
        DEFAULT_OPTIONS,
        &[5, 11, 13, 40],
        &mut out,
    );
    assert_eq!(attached, Ok(vec![5, 40]));
    assert_eq!(take_delivered(&mut out), [(2, true), (4, true)]);
    assert_eq!(
        q.counts(),
        MessageCounts {
            ready: 2,
            unacked: 4,
            bytes: 6,
            consumers: 1
        }
    );
    assert_eq!(
        q.settle(id(1), &[11, 12, 13, 14], Settlement::Accept, &mut out),
        4
    );
    assert_eq!(take_delivered(&mut out), [(5, false), (6, false)]);
    // Simulate a new leader, whose queue is rebuilt from the remaining messages.
    let mut q = Queue::new(Arc::default());
    feed(&mut q, 15, 5, None, &mut out);
    feed(&mut q, 16, 6, None, &mut out);
    assert_eq!(
        q.reattach(
            id(1),
            Some(subscription(4)),
            DEFAULT_OPTIONS,
            &[15],
            &mut out
        ),
        Ok(vec![])
    );
    assert_eq!(take_delivered(&mut out), [(6, false)]);
    assert_eq!(q.settle(id(1), &[15, 16], Settlement::Accept, &mut out), 2);
    assert_eq!(
        q.counts(),
        MessageCounts {
            consumers: 1,
            ..MessageCounts::default()
        }
    );
}

#[test]
fn disconnected_consumer_receives_nothing_until_reattached() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    q.consume(id(1), subscription(2), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    for number in 1..=6 {
        feed(&mut q, 10 + u64::from(number), number, None, &mut out);
    }
    assert_eq!(take_delivered(&mut out), [(1, false), (2, false)]);
    q.session_disconnected(id(1).session);
    // The acknowledgement arrives over the new link before the consumer has reattached.
    assert_eq!(q.settle(id(1), &[11], Settlement::Accept, &mut out), 1);
    assert_eq!(take_delivered(&mut out), []);
    assert_eq!(
        q.reattach(
            id(1),
            Some(subscription(2)),
            DEFAULT_OPTIONS,
            &[12],
            &mut out
        ),
        Ok(vec![])
    );
    assert_eq!(take_delivered(&mut out), [(3, false)]);
    assert_eq!(q.settle(id(1), &[12, 13], Settlement::Accept, &mut out), 2);
    assert_eq!(take_delivered(&mut out), [(4, false), (5, false)]);
}

#[test]
fn consumer_closed_while_disconnected_is_removed_on_reconnect() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    let other = ConsumerId { number: 2, ..id(1) };
    q.consume(id(1), subscription(1), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    q.consume(other, subscription(1), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    for number in 1..=3 {
        feed(&mut q, 10 + u64::from(number), number, None, &mut out);
    }
    assert_eq!(take_delivered(&mut out), [(1, false), (2, false)]);
    q.session_disconnected(id(1).session);
    // The other consumer was cancelled meanwhile, so its message goes to the remaining one.
    assert_eq!(
        q.reattach(
            id(1),
            Some(subscription(2)),
            DEFAULT_OPTIONS,
            &[11],
            &mut out
        ),
        Ok(vec![])
    );
    assert_eq!(take_delivered(&mut out), [(3, false)]);
    assert!(!q.session_reconnected(id(1).session, &mut out));
    assert_eq!((q.counts().ready, q.counts().consumers), (1, 1));
    assert_eq!(q.settle(id(1), &[11], Settlement::Accept, &mut out), 1);
    assert_eq!(take_delivered(&mut out), [(2, true)]);
    assert!(
        !q.session_reconnected(id(1).session, &mut out),
        "no consumer is disconnected"
    );
    q.session_disconnected(id(1).session);
    assert!(q.session_reconnected(id(1).session, &mut out));
    assert_eq!((q.counts().ready, q.counts().unacked), (2, 0));
}

#[test]
fn repeated_request_over_new_link_requeues_earlier_deliveries() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    q.consume(id(1), subscription(1), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    for number in 1..=2 {
        feed(&mut q, 10 + u64::from(number), number, None, &mut out);
    }
    assert!(q.get(id(2), false, &mut out));
    assert_eq!(take_delivered(&mut out), [(1, false), (2, false)]);
    for session in [id(1).session, id(2).session] {
        q.session_disconnected(session);
    }
    // Neither the consumer nor the getter received its delivery.
    q.consume(id(1), subscription(1), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    assert_eq!(take_delivered(&mut out), [(1, true)]);
    assert!(q.get(id(2), false, &mut out));
    assert_eq!(take_delivered(&mut out), [(2, true)]);
    for session in [id(1).session, id(2).session] {
        assert!(!q.session_reconnected(session, &mut out));
    }
    assert_eq!((q.counts().ready, q.counts().unacked), (0, 2));
}

#[test]
fn claim_to_another_consumers_message_is_rejected() {
    let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
    q.consume(id(1), subscription(1), DEFAULT_OPTIONS, &mut out)
        .unwrap();
    feed(&mut q, 11, 1, None, &mut out);
    assert_eq!(take_delivered(&mut out), [(1, false)]);
    let attached = q.reattach(
        id(2),
        Some(subscription(1)),
        DEFAULT_OPTIONS,
        &[11],
        &mut out,
    );
    assert_eq!(attached, Ok(vec![11]));
    assert_eq!(q.settle(id(1), &[11], Settlement::Accept, &mut out), 1);
}

/// Compares order, counts and redelivered flags with a simple model under random operations.
#[test]
fn random_operations_match_model_queue() {
    for seed in 0..400u64 {
        // The second half of the seeds enqueues at explicit positions, as replicated queues do.
        let replicated = seed >= 200;
        let mut rng = warren_test_support::Rng::new(seed);
        let mut random = |bound: u64| rng.below(bound);
        let (mut q, mut out) = (Queue::new(Arc::default()), RecordingSink::default());
        // The model maps each position to its message number and redelivered flag.
        let mut ready: std::collections::BTreeMap<u64, (u8, bool)> = Default::default();
        let mut unacked: std::collections::BTreeMap<u64, (u8, bool)> = Default::default();
        let (mut next, mut number) = (1u64, 0u8);
        for _ in 0..300 {
            match random(6) {
                0 | 1 if replicated => {
                    next += random(4);
                    let redelivered = random(2) == 0;
                    number = number % 128 + if redelivered { 128 } else { 0 };
                    if random(4) == 0 {
                        feed(&mut q, next, number, Some(id(1)), &mut out);
                        unacked.insert(next, (number, redelivered));
                    } else {
                        feed(&mut q, next, number, None, &mut out);
                        ready.insert(next, (number, redelivered));
                    }
                    (next, number) = (next + 1, number.wrapping_add(1) % 128);
                }
                0 | 1 => {
                    let n = random(4) as u8 + 1;
                    let block: Bytes = (0..n)
                        .map(|i| number.wrapping_add(i))
                        .collect::<Vec<u8>>()
                        .into();
                    for i in 0..n {
                        q.publish(&block, u32::from(i), 1, &mut out);
                        ready.insert(next, (number.wrapping_add(i), false));
                        next += 1;
                    }
                    number = number.wrapping_add(n);
                    q.finish_block(&block);
                }
                2 | 3 => {
                    let no_ack = random(3) == 0;
                    let got = q.get(id(1), no_ack, &mut out);
                    let expected = ready.pop_first();
                    assert_eq!(got, expected.is_some());
                    if let Some((position, (n, redelivered))) = expected {
                        assert_eq!(
                            out.delivered.pop(),
                            Some((1, position, u32::from(n), redelivered))
                        );
                        if !no_ack {
                            unacked.insert(position, (n, redelivered));
                        }
                    }
                }
                4 => {
                    let Some(&position) = unacked
                        .keys()
                        .nth(random(unacked.len().max(1) as u64) as usize)
                    else {
                        continue;
                    };
                    let settlement = [Settlement::Accept, Settlement::Discard, Settlement::Requeue]
                        [random(3) as usize];
                    assert_eq!(q.settle(id(1), &[position], settlement, &mut out), 1);
                    let (n, _) = unacked.remove(&position).unwrap();
                    if settlement == Settlement::Requeue {
                        ready.insert(position, (n, true));
                    }
                }
                _ => {
                    if random(10) == 0 {
                        assert_eq!(q.purge(), ready.len() as u64);
                        ready.clear();
                    }
                }
            }
            let counts = q.counts();
            assert_eq!(
                (counts.ready, counts.unacked, counts.bytes),
                (
                    ready.len() as u64,
                    unacked.len() as u64,
                    (ready.len() + unacked.len()) as u64
                ),
                "seed {seed}"
            );
        }
    }
}

//! Tests of reservations and of the rule for closing, under a watermark of 64 MiB.

use crate::node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use warren_memory::{Amount, Pool};
use warren_node_clients::unread::{Recipient, STALL_TIMEOUT, UnreadAccount};

const MIB: u64 = 1 << 20;
const LARGE: u32 = 10 << 20;
const CONSUMER: Recipient = Recipient::Consumer(1);

async fn start() -> Arc<Node> {
    let node = crate::testing::start().await;
    node.alarms.memory.set_watermark(Amount::Bytes(64 * MIB));
    node
}

fn account(node: &Node, session: u64, unread: u64) -> UnreadAccount {
    let mut account = UnreadAccount::new(
        node.connections.clone(),
        session,
        mpsc::unbounded_channel().0,
    );
    account.set_unread(unread);
    account
}

/// Puts a large message into the output, if there is memory for it.
fn receive(account: &mut UnreadAccount) -> bool {
    account.request(CONSUMER, LARGE);
    let is_reserved = account.reserve_next(true, |_| true, |_| false).is_some();
    account.release(CONSUMER);
    account.set_unread(u64::from(is_reserved) * u64::from(LARGE));
    is_reserved
}

fn freeze(node: &Node, count: u64) -> Vec<UnreadAccount> {
    let mut frozen: Vec<_> = (0..count)
        .map(|session| account(node, session, 0))
        .collect();
    let holders: usize = frozen
        .iter_mut()
        .map(|each| usize::from(receive(each)))
        .sum();
    assert_eq!(holders, 4);
    frozen
}

/// Returns the second at which a client is closed whose socket accepts `rate` bytes per second.
fn closed_after(account: &mut UnreadAccount, rate: u64, settles: bool) -> Option<u64> {
    let start = Instant::now();
    (0..100).find(|second| {
        let now = start + Duration::from_secs(*second);
        if settles || *second == 0 {
            account.record_settlement();
        }
        account.record_traffic(now, rate * second, start);
        account.check(now).is_err()
    })
}

#[tokio::test]
async fn readers_and_new_consumers_pass_frozen_ones() {
    let node = start().await;
    let [mut reader, mut new] = [100, 101].map(|session| account(&node, session, 0));
    let now = Instant::now();
    reader.record_settlement();
    reader.record_traffic(now, 0, now);
    let mut frozen = freeze(&node, 100);
    new.record_traffic(now, 0, now + Duration::from_secs(3600));
    for _ in 0..3 {
        assert!(receive(&mut reader) && receive(&mut new) && !node.alarms.is_active());
        reader.set_unread(0);
        new.set_unread(0);
        assert!(!frozen[4..].iter_mut().any(receive));
    }
    frozen.remove(0);
    assert!(!receive(&mut frozen[4]) && receive(&mut frozen[3]));
    drop(frozen);
    assert_eq!(node.alarms.memory.used(Pool::Deliveries), 0);
}

#[tokio::test]
async fn delivery_alarm_closes_only_large_holders_that_read_nothing() {
    let node = start().await;
    assert_eq!(closed_after(&mut freeze(&node, 4)[0], 0, false), None);
    let mut frozen = freeze(&node, 5);
    assert_eq!(
        closed_after(&mut frozen[0], 8, false),
        Some(STALL_TIMEOUT.as_secs())
    );
    assert_eq!(closed_after(&mut frozen[1], 100, false), None);
    assert_eq!(closed_after(&mut frozen[2], 0, true), None);
    assert_eq!(closed_after(&mut frozen[4], 0, false), None);
    assert_eq!(
        closed_after(&mut account(&node, 5, 2 * MIB), 0, false),
        None
    );
}

#[tokio::test]
async fn memory_alarm_closes_only_if_unread_deliveries_cause_it() {
    let node = start().await;
    let mut other = node.alarms.memory.charge(Pool::Publishes);
    for (others, unread, is_closed) in [
        (20, 30, false),
        (40, 30, true),
        (60, 30, false),
        (56, 3, false),
    ] {
        let mut account = account(&node, 0, unread * MIB);
        other.set(others * MIB);
        assert_eq!(closed_after(&mut account, 0, false).is_some(), is_closed);
    }
    node.alarms.memory.set_watermark(Amount::Bytes(0));
    assert_eq!(
        closed_after(&mut account(&node, 0, 30 * MIB), 0, false),
        None
    );
}

#[tokio::test]
async fn stream_entry_needs_a_reservation_while_congested_which_expires() {
    let node = start().await;
    let (_frozen, mut reader) = (account(&node, 0, 32 * MIB), account(&node, 1, 0));
    let admits = |reader: &UnreadAccount| {
        reader.stream_allowance(false, 1).entry_bytes_max >= LARGE as usize
    };
    assert!(!admits(&reader) && reader.stream_allowance(true, 1).bytes == 0);
    reader.record_stream_turn(0, Some(LARGE as usize));
    assert_eq!(reader.reserve_next(false, |_| true, |_| false), None);
    assert!(reader.reserve_next(true, |_| true, |_| false).is_some() && admits(&reader));
    assert_eq!(closed_after(&mut reader, 0, false), None);
    assert!(!admits(&reader) && reader.deadline().is_none());
}

#[tokio::test]
async fn prefetches_of_busy_workers_leave_room_and_close_no_connection() {
    let node = start().await;
    let mut workers: Vec<_> = (0..40).map(|session| account(&node, session, 0)).collect();
    for worker in &mut workers {
        worker.request(CONSUMER, LARGE);
        if worker.reserve_next(true, |_| true, |_| true).is_some() {
            worker.release(CONSUMER);
            worker.set_unread(LARGE.into());
        }
    }
    assert!(
        workers
            .iter_mut()
            .all(|worker| closed_after(worker, 0, false).is_none())
    );
    assert!(receive(&mut account(&node, 40, 0)) && !node.has_delivery_alarm());
}

#[tokio::test]
async fn link_of_this_node_is_never_closed() {
    let node = start().await;
    let mut frozen = freeze(&node, 5);
    frozen[0].assign_to_link();
    assert_eq!(closed_after(&mut frozen[0], 0, false), None);
    assert!(node.has_delivery_alarm());
}

#[tokio::test]
async fn stalled_links_leave_room_for_the_link_that_unblocks_them() {
    let node = start().await;
    let mut links: Vec<_> = (0..20).map(|session| account(&node, session, 0)).collect();
    for (index, link) in links.iter_mut().enumerate() {
        link.assign_to_link();
        link.unblocks_links = index == 19;
        assert_eq!(receive(link), index < 2 || index == 19);
    }
    links[5].request(CONSUMER, 200 << 10);
    assert!(links[5].reserve_next(true, |_| true, |_| false).is_some());
}

#[tokio::test]
async fn stalled_link_in_a_small_pool_leaves_one_message_to_clients() {
    let node = start().await;
    node.alarms.memory.set_watermark(Amount::Bytes(28 * MIB));
    let [mut link, mut first, mut second] = [0, 1, 2].map(|session| account(&node, session, 0));
    link.assign_to_link();
    assert!(receive(&mut link) && receive(&mut first));
    assert!(!receive(&mut second));
}

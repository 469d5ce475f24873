//! Tests of admission to a shard that commits more slowly than its sessions publish.

use crate::leader::tests::harness::{QUEUE, Rig, SESSION};
use crate::protocol::{PublishItem, QueueRequestKind, QueueResponse, ShardBatch, ToSession};
use crate::testing::plain;
use bytes::Bytes;
use warren_model::{QueueId, QueueSettings, SessionId, Settlement, ShardId};

const LARGE: usize = 300 << 10;
const NEIGHBOUR: QueueId = QueueId(QUEUE.0 + 1);

/// Returns a batch with one message of this number, padded to `bytes`.
fn batch(session: u64, number: u64, message: u64, bytes: usize) -> ShardBatch {
    let mut block = plain(message).record();
    let len = block.len() as u32;
    block.resize(bytes.max(block.len()), 0);
    ShardBatch {
        shard: ShardId(0),
        session: SessionId {
            number: SESSION.number + session,
            ..SESSION
        },
        number,
        items: vec![PublishItem {
            queue: QUEUE,
            offset: 0,
            len,
        }],
        settled: Vec::new(),
        block: Bytes::from(block),
    }
}

fn send(rig: &mut Rig, batch: ShardBatch) {
    rig.act(|leader, step| leader.handle_shard_batch(batch, step));
}

/// Makes the disk stall while the sessions 1 to 3 send 10 large messages each, numbered from 100,
/// 200 and 300.
fn saturate(rig: &mut Rig) {
    rig.is_stalled = true;
    for session in 1..=3 {
        for n in 0..10 {
            send(rig, batch(session, n + 1, 100 * session + n, LARGE));
        }
    }
}

fn saturated() -> Rig {
    let mut rig = Rig::replicated(QueueSettings::default());
    saturate(&mut rig);
    rig
}

/// Sends a large message from the rig's own session.
fn publish_large(rig: &mut Rig, message: u64) {
    let ShardBatch { items, block, .. } = batch(0, 0, message, LARGE);
    assert_eq!(rig.batch(items, block, Vec::new()), None);
}

fn commit_slowly(rig: &mut Rig, entries: usize) {
    for _ in 0..entries {
        rig.advance(1_000);
        rig.commit();
    }
}

fn drain(rig: &mut Rig) -> Vec<u64> {
    rig.is_stalled = false;
    rig.commit_all();
    rig.ready()
}

#[test]
fn uncommitted_bytes_follow_the_commit_rate() {
    let mut rig = saturated();
    for batches in [1, 2] {
        assert_eq!(rig.leader.unapplied_bytes() / LARGE as u64, batches);
        rig.commit();
    }
    assert_eq!(rig.leader.unapplied_bytes() / LARGE as u64, 4);
    commit_slowly(&mut rig, 6);
    assert_eq!(rig.leader.unapplied_bytes() / LARGE as u64, 1);
    for batches in [2, 4, 8] {
        rig.commit();
        assert_eq!(rig.leader.unapplied_bytes() / LARGE as u64, batches);
    }
    assert_eq!(drain(&mut rig).len(), 30);
}

#[test]
fn sessions_take_turns_and_a_small_batch_passes_them() {
    let mut rig = saturated();
    rig.publish([plain(1)]);
    let expected = [100, 1, 101, 200, 300, 102, 201, 301];
    assert_eq!(drain(&mut rig)[..8], expected);
}

#[test]
fn small_batches_cannot_fill_the_log() {
    let mut rig = saturated();
    let before = rig.leader.unapplied_bytes();
    for session in 10..1000 {
        send(&mut rig, batch(session, 1, 1, 1000));
    }
    assert!(rig.leader.unapplied_bytes() - before < 100_000);
    assert_eq!(rig.ready().len(), 0);
    rig.is_stalled = false;
    rig.commit_all();
    assert_eq!(rig.stats().0.ready, 30 + 990);
}

#[test]
fn leader_notifies_waiting_sessions_only_while_it_commits() {
    let mut rig = Rig::replicated(QueueSettings::default());
    saturate(&mut rig);
    rig.advance(20_000);
    assert!(rig.other_events.is_empty());
    rig.commit();
    rig.commit();
    let held = rig.other_events.iter().filter_map(|event| {
        let ToSession::Held { number, .. } = event else {
            return None;
        };
        Some(*number)
    });
    let mut held = Vec::from_iter(held);
    held.sort_unstable();
    assert_eq!(held, [1, 1, 2]);
}

#[test]
fn settlement_behind_a_waiting_publish_precedes_the_redelivery() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([plain(1)]);
    let got = rig.get().unwrap();
    saturate(&mut rig);
    publish_large(&mut rig, 2);
    rig.settle(&got, Settlement::Accept);
    rig.step(|leader, step| leader.link_lost(SESSION.node, step));
    rig.step(|leader, step| leader.node_reattached(SESSION.node, step));
    rig.consume(7, 0, 0);
    assert_eq!(rig.delivered(), []);
}

#[test]
fn deletion_sees_the_waiting_publish_of_its_session() {
    let mut rig = saturated();
    publish_large(&mut rig, 2);
    rig.request(QueueRequestKind::Delete {
        if_unused: false,
        if_empty: true,
        user: String::new(),
        peer: String::new(),
    });
    assert_eq!(drain(&mut rig)[..5], [100, 2, 101, 200, 300]);
    assert!(!matches!(
        rig.responses[..],
        [QueueResponse::MessageCount(_)]
    ));
}

/// A shard whose window has grown beyond the cap, and which session 1 keeps full.
struct HotShard {
    rig: Rig,
    /// The number of session 1's last batch.
    sent: u64,
}

impl HotShard {
    fn new() -> Self {
        let mut rig = Rig::replicated(QueueSettings::default());
        (rig.env.other_queues, rig.is_stalled) = (1, true);
        let mut shard = Self { rig, sent: 0 };
        assert!(shard.run(12) > 4 << 20);
        shard
    }

    fn committed(&self) -> u64 {
        self.rig.state.last_batch(batch(1, 0, 0, 0).session)
    }

    /// Commits some entries, and returns the uncommitted bytes after them.
    fn run(&mut self, entries: usize) -> u64 {
        self.refill();
        for _ in 0..entries {
            self.rig.advance(10);
            self.rig.commit();
            self.refill();
        }
        self.rig.leader.unapplied_bytes()
    }

    fn refill(&mut self) {
        while self.sent < self.committed() + 40 {
            self.sent += 1;
            send(&mut self.rig, batch(1, self.sent, self.sent, LARGE));
        }
    }

    fn publish(&mut self, (session, number): (u64, u64), queue: QueueId, bytes: usize) {
        let mut batch = batch(session, number, 0, bytes);
        batch.items[0].queue = queue;
        send(&mut self.rig, batch);
    }
}

#[test]
fn quiet_queue_waits_behind_a_capped_window_and_starves_nobody() {
    let mut shard = HotShard::new();
    shard.publish((2, 1), NEIGHBOUR, 100);
    shard.run(10);
    for number in 2..12 {
        let before = shard.committed();
        assert!(shard.run(1) <= (1 << 20) + (256 << 10) + LARGE as u64);
        shard.publish((2, number), NEIGHBOUR, 100);
        shard.run(5);
        let quiet = batch(2, 0, 0, 0).session;
        assert_eq!(shard.rig.state.last_batch(quiet), number);
        assert!(shard.committed() > before);
    }
    // The cap ends 5 s after the last quiet batch.
    assert!(shard.run(490) < 2 << 20);
    assert!(shard.run(10) > 4 << 20);
}

#[test]
fn only_a_small_batch_of_another_session_and_queue_caps_the_window() {
    for (session, queue, bytes) in [(2, QUEUE, 100), (1, NEIGHBOUR, 100), (2, NEIGHBOUR, LARGE)] {
        let mut shard = HotShard::new();
        shard.sent += u64::from(session == 1);
        let number = if session == 1 { shard.sent } else { 1 };
        shard.publish((session, number), queue, bytes);
        assert!(shard.run(20) > 4 << 20, "{session} {queue:?} {bytes}");
    }
}

#[test]
fn small_batch_in_an_empty_window_caps_nothing() {
    let mut shard = HotShard::new();
    shard.rig.commit_all();
    shard.publish((2, 1), QUEUE, 100);
    assert!(shard.run(10) > 4 << 20);
}

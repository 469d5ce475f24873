//! Benchmarks one shard group on three nodes in one process, with the real transport on loopback
//! and RocksDB with synced writes.
//!
//! `cargo run --release --example shards [seconds per measurement]`
#![allow(clippy::unwrap_used, missing_docs)]

#[path = "../../consensus/tests/common/mod.rs"]
mod common;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use common::{Loopback, NODES};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::Instant;
use warren_consensus::{
    Committed, DataGenerations, Leadership, Replica, ShardSnapshot, Shards, ShardsConfig,
};
use warren_model::ShardId;
use warren_storage::{Storage, StorageError};
use warren_storage_rocksdb::{RocksSettings, RocksStorage};

const SHARD: ShardId = ShardId(0);
const TIMEOUT: Duration = Duration::from_secs(20);
/// Number of entries kept in the log.
const KEPT: u64 = 64;

/// A call that the group made to a replica.
enum ReplicaEvent {
    Applied(Vec<Committed>),
    Leadership(Leadership),
}

/// A stateless replica that forwards its calls to a channel, so that only the group is measured.
struct ForwardingReplica(mpsc::UnboundedSender<ReplicaEvent>);

impl Replica for ForwardingReplica {
    fn position(&self) -> Result<Option<Bytes>, StorageError> {
        Ok(None)
    }

    fn apply(&self, entries: Vec<Committed>) {
        drop(self.0.send(ReplicaEvent::Applied(entries)));
    }

    fn checkpoint(&self, _: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        async { Ok(()) }.boxed()
    }

    fn snapshot(&self) -> BoxFuture<'static, Result<ShardSnapshot, StorageError>> {
        async { Ok(ShardSnapshot::Complete(Box::new(std::iter::empty()))) }.boxed()
    }

    fn stage(
        &self,
        _: Vec<(Bytes, Bytes)>,
        _: bool,
    ) -> BoxFuture<'static, Result<(), StorageError>> {
        async { Ok(()) }.boxed()
    }

    fn install(&self, _: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        async { Ok(()) }.boxed()
    }

    fn delete_state(&self) -> BoxFuture<'static, Result<(), StorageError>> {
        async { Ok(()) }.boxed()
    }

    fn leadership(&self, leadership: Leadership) {
        drop(self.0.send(ReplicaEvent::Leadership(leadership)));
    }
}

struct Node {
    shards: Shards,
    events: mpsc::UnboundedReceiver<ReplicaEvent>,
    storage: Arc<RocksStorage>,
    leading: Option<u64>,
}

impl Node {
    /// Waits for the next event and releases old entries. Returns the number of applied entries
    /// with a payload, 0 for a leadership change, or `None` if the group has stopped.
    async fn applied(&mut self) -> Option<usize> {
        match self.events.recv().await? {
            ReplicaEvent::Leadership(Leadership::Leading { term }) => self.leading = Some(term),
            ReplicaEvent::Leadership(Leadership::Following { .. }) => self.leading = None,
            ReplicaEvent::Applied(entries) => {
                if let Some(last) = entries.last()
                    && last.index > 2 * KEPT
                    && last.index / KEPT != (last.index - entries.len() as u64) / KEPT
                {
                    self.shards.release(SHARD, last.index - KEPT);
                }
                let payloads = entries.iter().filter(|entry| !entry.payload.is_empty());
                return Some(payloads.count());
            }
        }
        Some(0)
    }
}

async fn cluster(dir: &Path) -> Vec<Node> {
    let loopback = Loopback::new();
    let mut nodes = Vec::new();
    for id in NODES {
        let storage = Arc::new(
            RocksStorage::open(&dir.join(id.to_string()), &RocksSettings::default()).unwrap(),
        );
        let shards = Shards::new(
            ShardsConfig::new(id, id.0),
            DataGenerations::unchecked(storage.clone()),
        );
        let (sender, events) = mpsc::unbounded_channel();
        let replica = Arc::new(ForwardingReplica(sender));
        shards
            .open(SHARD, replica, Some(NODES.to_vec()))
            .await
            .unwrap();
        loopback.start_shards(id, &shards).await;
        nodes.push(Node {
            shards,
            events,
            storage,
            leading: None,
        });
    }
    nodes
}

/// Waits until one of the nodes leads, and removes it from `nodes`.
async fn leader(nodes: &mut Vec<Node>) -> (Node, u64) {
    let until = Instant::now() + TIMEOUT;
    loop {
        for at in 0..nodes.len() {
            while nodes[at].applied().now_or_never().flatten().is_some() {}
            if let Some(term) = nodes[at].leading {
                return (nodes.remove(at), term);
            }
        }
        assert!(Instant::now() < until, "no leader was elected");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Proposes entries of `bytes` bytes for `period`, with `in_flight` outstanding. Returns the number
/// of entries and their latencies.
async fn measure(
    node: &mut Node,
    term: u64,
    bytes: usize,
    in_flight: usize,
    period: Duration,
) -> (usize, Vec<Duration>) {
    let payload = Bytes::from(vec![7u8; bytes]);
    let mut starts = std::collections::VecDeque::new();
    let (mut count, mut latencies) = (0, Vec::new());
    let until = Instant::now() + period;
    loop {
        while starts.len() < in_flight && Instant::now() < until {
            assert!(
                node.shards
                    .propose(SHARD, term, std::slice::from_ref(&payload))
            );
            starts.push_back(Instant::now());
        }
        if starts.is_empty() {
            return (count, latencies);
        }
        let applied = node.applied().await.unwrap();
        assert_eq!(node.leading, Some(term), "leadership was lost");
        for _ in 0..applied {
            latencies.push(starts.pop_front().unwrap().elapsed());
        }
        count += applied;
    }
}

fn percentile(latencies: &mut [Duration], percent: usize) -> Duration {
    latencies.sort();
    latencies[(latencies.len() - 1) * percent / 100]
}

#[tokio::main]
async fn main() {
    let seconds = std::env::args()
        .nth(1)
        .map_or(5, |seconds| seconds.parse().unwrap());
    let period = Duration::from_secs(seconds);
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = cluster(dir.path()).await;
    let (mut leading, term) = leader(&mut nodes).await;
    for mut other in std::mem::take(&mut nodes) {
        nodes.push(Node {
            shards: other.shards.clone(),
            events: mpsc::unbounded_channel().1,
            storage: other.storage.clone(),
            leading: None,
        });
        tokio::spawn(async move { while other.applied().await.is_some() {} });
    }
    measure(&mut leading, term, 256 << 10, 8, Duration::from_secs(1)).await;
    for (bytes, in_flight) in [
        (256 << 10, 8),
        (256 << 10, 1),
        (16 << 10, 1),
        (1 << 10, 1),
        (1 << 10, 64),
    ] {
        let syncs = leading.storage.stats().log_syncs;
        let (count, mut latencies) = measure(&mut leading, term, bytes, in_flight, period).await;
        let syncs = leading.storage.stats().log_syncs - syncs;
        println!(
            "{bytes:>7} bytes, {in_flight:>2} in flight: {:>8.0} entries/s, {:>6.1} MiB/s; p50 {:?}, p99 {:?}; {:.2} syncs per entry",
            count as f64 / period.as_secs_f64(),
            (count * bytes) as f64 / f64::from(1 << 20) / period.as_secs_f64(),
            percentile(&mut latencies, 50),
            percentile(&mut latencies, 99),
            syncs as f64 / count as f64,
        );
    }
    // Simulate a crash: the leader stops responding.
    let killed = Instant::now();
    leading.shards.shutdown().await;
    let next = loop {
        let led = nodes
            .iter()
            .find_map(|node| node.shards.status(SHARD)?.leading);
        match led {
            Some(term) => break term,
            None => tokio::time::sleep(Duration::from_millis(1)).await,
        }
    };
    println!(
        "killed: another leads after {:?} (term {term}, then {next})",
        killed.elapsed()
    );
    for node in &nodes {
        node.shards.shutdown().await;
    }
}

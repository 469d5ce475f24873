//! The fixture for shard tests: nodes that each run one shard group, with simulated disks and a
//! shared network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};
use warren_storage::memory::Disk;
use warren_storage::{LogStore, Storage};

use super::list_replica::{ListReplica, ReplicaState};
use crate::raft::leadership::lease_clock::testing::CLOCK;
use crate::tests::cluster::{disk, init_logging};
use crate::tests::net::{Net, hello};
use crate::{BlockingPool, DataGenerations, ShardOpenError, Shards, ShardsConfig};

pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const SHARD: ShardId = ShardId(3);

pub(super) struct ShardCluster {
    pub(super) net: Arc<Net<Shards>>,
    pub(super) nodes: BTreeMap<u64, Node>,
    starts: u64,
    pub(super) seed: u64,
    /// Changes the configuration of each node that starts.
    pub(super) adjust: fn(&mut ShardsConfig),
}

pub(super) struct Node {
    pub(super) disk: Disk,
    /// The log store opened by the node's current process.
    pub(super) log: Option<Arc<dyn LogStore>>,
    pub(super) running: Option<(Shards, Arc<ListReplica>)>,
}

pub(super) fn ids(nodes: &[u64]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

impl ShardCluster {
    pub(super) fn new() -> Self {
        init_logging();
        Self {
            net: Net::new(),
            nodes: BTreeMap::new(),
            starts: 0,
            seed: 1,
            adjust: |_| {},
        }
    }

    /// Bootstraps the shard on `nodes` and waits for a leader.
    pub(super) async fn bootstrapped(nodes: &[u64]) -> Self {
        let mut world = Self::new();
        for node in nodes {
            world.start(*node, Some(nodes)).await;
        }
        world.leader().await;
        world
    }

    /// Starts a node on its existing disk, or on a new one. The shard stays closed if an entry that
    /// it must apply is damaged.
    pub(super) async fn start(&mut self, node: u64, bootstrap_members: Option<&[u64]>) {
        self.starts += 1;
        let seed = self.seed * 1_000 + self.starts;
        let entry = self.nodes.entry(node).or_insert_with(|| Node {
            disk: disk(),
            log: None,
            running: None,
        });
        let storage = Arc::new(entry.disk.open());
        entry.log = Some(storage.log());
        let replica = ListReplica::open(SHARD, storage.state());
        let mut config = ShardsConfig::new(NodeId(node), seed);
        config.lease_clock = CLOCK;
        config.catch_up_timeout = Duration::from_secs(3);
        config.blocking = BlockingPool::Simulated(Duration::from_millis(1));
        (self.adjust)(&mut config);
        let shards = Shards::new(config, DataGenerations::unchecked(storage));
        let hello = hello(NodeId(node), &node.to_string());
        self.net.add(hello, None, &shards, Shards::start_on);
        let opened = shards.open(SHARD, replica.clone(), bootstrap_members.map(ids));
        match opened.await {
            Ok(()) | Err(ShardOpenError::DamagedEntry { .. }) => {}
            Err(error) => panic!("{error}"),
        }
        entry.running = Some((shards, replica));
    }

    /// Reopens the shard on a running node.
    pub(super) async fn reopen(&mut self, node: u64) {
        let entry = self.nodes.get_mut(&node).unwrap();
        let (shards, replica) = entry.running.as_mut().unwrap();
        shards.open(SHARD, replica.clone(), None).await.unwrap();
    }

    /// Kills a node's process. Its disk keeps unsynced writes.
    pub(super) async fn kill(&mut self, node: u64) {
        let entry = self.nodes.get_mut(&node).unwrap();
        self.net.remove(NodeId(node));
        entry.running.take().unwrap().0.shutdown().await;
    }

    /// Cuts a node's power.
    pub(super) async fn power_off(&mut self, node: u64) {
        self.nodes[&node].disk.power_off();
        self.kill(node).await;
    }

    /// Partitions a node from all others.
    pub(super) fn isolate(&self, node: u64) {
        for other in self.net.nodes() {
            if other != NodeId(node) {
                self.net.cut(NodeId(node), other);
            }
        }
    }

    pub(super) fn at(&self, node: u64) -> &Shards {
        &self.nodes[&node].running.as_ref().unwrap().0
    }

    pub(super) fn seen(&self, node: u64) -> ReplicaState {
        self.nodes[&node]
            .running
            .as_ref()
            .unwrap()
            .1
            .seen
            .lock()
            .clone()
    }

    /// Returns the term in which a node's replica leads.
    pub(super) fn leading(&self, node: u64) -> Option<u64> {
        let (_, replica) = self.nodes[&node].running.as_ref().unwrap();
        replica.seen.lock().leading()
    }

    pub(super) fn running(&self) -> Vec<u64> {
        let running = self.nodes.iter().filter(|(_, node)| node.running.is_some());
        running.map(|(node, _)| *node).collect()
    }

    /// Waits until all running nodes agree on a leader, and returns it with its term.
    pub(super) async fn leader(&self) -> (u64, u64) {
        self.leader_among(&self.running()).await
    }

    pub(super) async fn leader_among(&self, nodes: &[u64]) -> (u64, u64) {
        eventually("all replicas agree on a leader", || {
            let leading = nodes
                .iter()
                .filter_map(|node| Some((self.leading(*node)?, *node)));
            let (term, leader) = leading.max()?;
            let agreed = nodes.iter().all(|node| {
                self.at(*node)
                    .status(SHARD)
                    .filter(|status| status.voters.contains(&NodeId(*node)))
                    .is_none_or(|status| status.leader == Some(NodeId(leader)))
            });
            agreed.then_some((leader, term))
        })
        .await
    }

    /// Proposes on the leader and waits until the entry is applied there, retrying if it is lost.
    pub(super) async fn propose(&self, payload: &str) {
        let until = Instant::now() + TIMEOUT;
        loop {
            let (leader, term) = self.leader().await;
            if self.at(leader).propose(SHARD, term, &[bytes(payload)]) {
                let (_, replica) = self.nodes[&leader].running.as_ref().unwrap();
                let applied = eventually("the entry is applied or lost", || {
                    let seen = replica.seen.lock();
                    let newest = seen.entries.iter().rev().take(100);
                    let applied = newest.into_iter().any(|(_, _, p)| p == payload);
                    (applied || seen.leading() != Some(term)).then_some(applied)
                })
                .await;
                if applied {
                    return;
                }
            }
            assert!(
                Instant::now() < until,
                "proposal {payload} was not accepted"
            );
        }
    }

    /// Waits until `nodes` have applied up to one index, asserts that their entries are equal, and
    /// returns them.
    pub(super) async fn converged(&self, nodes: &[u64]) -> Vec<(u64, u64, Bytes)> {
        eventually("all replicas reach one applied index", || {
            let last = |node: &u64| {
                let (_, replica) = self.nodes[node].running.as_ref().unwrap();
                replica.seen.lock().last
            };
            let first = last(&nodes[0]);
            nodes.iter().all(|node| last(node) == first).then_some(())
        })
        .await;
        let first = self.seen(nodes[0]).entries;
        for node in nodes {
            assert_eq!(self.seen(*node).entries, first, "node {node} differs");
        }
        first
    }
}

pub(super) fn bytes(payload: &str) -> Bytes {
    Bytes::copy_from_slice(payload.as_bytes())
}

pub(super) fn texts(entries: &[(u64, u64, Bytes)]) -> Vec<String> {
    let text = |payload: &Bytes| String::from_utf8_lossy(payload).into_owned();
    entries
        .iter()
        .map(|(_, _, payload)| text(payload))
        .collect()
}

/// Waits for a condition, in virtual time.
pub(super) async fn eventually<T>(description: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let until = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(
            Instant::now() < until,
            "timed out after {TIMEOUT:?}: {description}"
        );
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

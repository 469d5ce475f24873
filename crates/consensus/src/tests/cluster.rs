//! The fixture for metadata group tests: nodes with simulated disks and a shared network, and
//! helpers that build commands.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination, QueueLocation};
use warren_model::{
    Command, CommandOutcome, FeatureLevel, Incarnation, NodeId, SessionId, ShardId,
};
use warren_storage::memory::{Completion, Disk};
use warren_transport::{Hello, PeerAddress};

use super::net::{Net, hello};
use crate::raft::leadership::lease_clock::testing::CLOCK;
use crate::{Config, DataGenerations, Metadata, MetadataHooks, NodeHealth, Proposed};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct MetadataCluster {
    pub(crate) net: Arc<Net<Metadata>>,
    pub(crate) nodes: BTreeMap<String, Node>,
    pub(crate) adjust: fn(&mut Config),
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    incarnation: u64,
    /// The highest feature level that the node supports at its next start.
    pub(crate) max_level: FeatureLevel,
    pub(crate) may_be_restored: bool,
    seeds: Vec<PeerAddress>,
    pub(crate) disk: Disk,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) running: Option<Metadata>,
    pub(crate) hooks: Arc<RecordingHooks>,
}

/// Records the calls of the hooks.
#[derive(Default)]
pub(crate) struct RecordingHooks {
    pub(crate) applied: Mutex<Vec<u64>>,
    pub(crate) replaced: Mutex<Vec<u64>>,
    /// The number of record changes that were reported with an author.
    pub(crate) authored_changes: Mutex<usize>,
}

impl MetadataHooks for RecordingHooks {
    fn applied(&self, index: u64, _: &[warren_routing::TableEvent]) {
        self.applied.lock().push(index);
    }

    fn report_changes(&self, sequence: u64, changes: &[warren_routing::RecordChange]) {
        if sequence > 0 {
            *self.authored_changes.lock() += changes.len();
        }
    }

    fn replaced(&self, index: u64) {
        self.replaced.lock().push(index);
    }
}

pub(crate) fn seeds(names: &[&str]) -> Vec<PeerAddress> {
    names
        .iter()
        .map(|name| PeerAddress {
            name: (*name).into(),
            address: format!("{name}:1"),
        })
        .collect()
}

pub(crate) fn init_logging() {
    // Set RUST_LOG=warren_consensus=debug to see the logs. This fails harmlessly if another
    // test has already installed a subscriber.
    drop(
        tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_test_writer()
            .try_init(),
    );
}

/// Returns a disk whose syncs take virtual time.
pub(crate) fn disk() -> Disk {
    let disk = Disk::new();
    disk.set_sync_delay(Duration::from_micros(200));
    disk.set_completion(Completion::Spawned(Arc::new(|delay, job| {
        drop(tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            job();
        }));
    })));
    disk
}

impl MetadataCluster {
    pub(crate) fn new() -> Self {
        Self::adjusted(|_| {})
    }

    pub(crate) fn adjusted(adjust: fn(&mut Config)) -> Self {
        init_logging();
        Self {
            net: Net::new(),
            nodes: BTreeMap::new(),
            adjust,
        }
    }

    /// Starts a cluster of these nodes and waits until all may route.
    pub(crate) async fn cluster(names: &[&str]) -> Self {
        Self::adjusted_cluster(names, |_| {}).await
    }

    pub(crate) async fn adjusted_cluster(names: &[&str], adjust: fn(&mut Config)) -> Self {
        let mut world = Self::adjusted(adjust);
        for (at, name) in names.iter().enumerate() {
            world.create(name, at as u64 + 1, &seeds(names));
            world.start(name).await;
        }
        world.all_routable().await;
        world.all_up().await;
        world
    }

    pub(crate) fn create(&mut self, name: &str, id: u64, seeds: &[PeerAddress]) {
        let node = Node {
            id: NodeId(id),
            incarnation: 0,
            max_level: FeatureLevel::NEWEST,
            may_be_restored: false,
            seeds: seeds.to_vec(),
            disk: disk(),
            health: Arc::default(),
            running: None,
            hooks: Arc::default(),
        };
        self.nodes.insert(name.into(), node);
    }

    pub(crate) async fn start(&mut self, name: &str) {
        let node = self.nodes.get_mut(name).unwrap();
        node.incarnation += 1;
        node.hooks = Arc::default();
        let incarnation = Incarnation(node.incarnation);
        let mut config = Config::new(
            node.id,
            incarnation,
            name,
            format!("{name}:1"),
            node.id.0 * 1000 + node.incarnation,
        );
        config.seeds = node.seeds.clone();
        config.shards = 4;
        config.lease_clock = CLOCK;
        config.health = Arc::clone(&node.health);
        config.blocking = crate::BlockingPool::Simulated(Duration::from_millis(1));
        config.max_level = node.max_level;
        config.may_be_restored = node.may_be_restored;
        (self.adjust)(&mut config);
        let generations = DataGenerations::new(Arc::new(node.disk.open()));
        let metadata = Metadata::open(config, generations, node.hooks.clone())
            .await
            .unwrap();
        let hello = Hello {
            incarnation,
            level: node.max_level,
            ..hello(node.id, name)
        };
        self.net
            .add(hello, Some(&node.seeds), &metadata, Metadata::start_on);
        node.running = Some(metadata);
    }

    /// Kills a node's process. Its disk keeps unsynced writes.
    pub(crate) async fn kill(&mut self, name: &str) {
        let node = self.nodes.get_mut(name).unwrap();
        self.net.remove(node.id);
        node.running.take().unwrap().stop().await;
    }

    /// Cuts a node's power.
    pub(crate) async fn power_off(&mut self, name: &str) {
        let node = self.nodes.get_mut(name).unwrap();
        self.net.remove(node.id);
        node.disk.power_off();
        node.running.take().unwrap().stop().await;
    }

    /// Shuts a node down gracefully.
    pub(crate) async fn shutdown(&mut self, name: &str) {
        let node = self.nodes.get_mut(name).unwrap();
        node.running.take().unwrap().shutdown().await;
        self.net.remove(node.id);
    }

    /// Partitions a node from all others.
    pub(crate) fn isolate(&self, name: &str) {
        for other in self.nodes.keys().filter(|other| *other != name) {
            self.net.cut(self.id(name), self.id(other));
        }
    }

    pub(crate) fn id(&self, name: &str) -> NodeId {
        self.nodes[name].id
    }

    pub(crate) fn at(&self, name: &str) -> &Metadata {
        self.nodes[name].running.as_ref().unwrap()
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (&String, &Metadata)> {
        self.nodes
            .iter()
            .filter_map(|(name, node)| Some((name, node.running.as_ref()?)))
    }

    pub(crate) async fn all_routable(&self) {
        for (name, metadata) in self.running() {
            assert!(
                metadata.wait_routable(TIMEOUT).await,
                "{name} may not route: {:?}",
                metadata.status()
            );
        }
    }

    /// Renews the incarnation of each node that was marked down during a partition, as a real node
    /// would, until all may route.
    pub(crate) async fn revive(&mut self) {
        let until = Instant::now() + TIMEOUT;
        while !self.running().all(|(_, metadata)| metadata.may_route()) {
            assert!(
                Instant::now() < until,
                "not all may route: {:?}",
                self.running()
                    .map(|(_, metadata)| metadata.status())
                    .collect::<Vec<_>>()
            );
            for node in self.nodes.values_mut() {
                if let Some(metadata) = node
                    .running
                    .as_ref()
                    .filter(|metadata| metadata.is_marked_down())
                {
                    node.incarnation += 1;
                    metadata.renew_incarnation(Incarnation(node.incarnation));
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub(crate) async fn all_up(&self) {
        for (_, metadata) in self.running() {
            eventually("all are up", || {
                metadata
                    .status()
                    .members
                    .iter()
                    .all(|member| member.up)
                    .then_some(())
            })
            .await;
        }
    }

    /// Waits until all running nodes agree on a leader, and returns its name.
    pub(crate) async fn leader(&self) -> String {
        let names: Vec<String> = self.running().map(|(name, _)| name.clone()).collect();
        self.leader_among(&names).await
    }

    /// Waits until the given nodes agree on a leader among them, and returns its name.
    pub(crate) async fn leader_among(&self, names: &[String]) -> String {
        eventually("all agree on a running leader", || {
            let leaders: Vec<_> = names
                .iter()
                .map(|name| self.at(name).status().leader)
                .collect();
            let first = leaders.first().copied().flatten()?;
            let name = names.iter().find(|name| self.id(name) == first)?;
            leaders
                .iter()
                .all(|leader| *leader == Some(first))
                .then(|| name.clone())
        })
        .await
    }

    /// Waits until all running nodes reach one applied index, and asserts that their tables are
    /// equal.
    pub(crate) async fn assert_equal(&self) {
        eventually("all nodes reach one applied index", || {
            let mut applied: Vec<u64> = self
                .running()
                .map(|(_, metadata)| metadata.table().version())
                .collect();
            applied.dedup();
            (applied.len() == 1).then_some(())
        })
        .await;
        let mut digests: Vec<_> = self
            .running()
            .map(|(_, metadata)| metadata.table().read().digest())
            .collect();
        digests.dedup();
        assert_eq!(digests.len(), 1, "tables differ at equal index");
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.nodes.keys().cloned().collect()
    }
}

/// Waits for a condition, in virtual time.
pub(crate) async fn eventually<T>(description: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let until = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(
            Instant::now() < until,
            "timed out after {TIMEOUT:?}: {description}"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub(crate) fn declare(name: &str) -> Command {
    Command::DeclareQueue(DeclareQueue {
        vhost: "/".into(),
        name: name.into(),
        durable: true,
        exclusive: false,
        auto_delete: false,
        server_named: false,
        arguments: Vec::new(),
        session: SessionId::default(),
        location: QueueLocation::Shard(ShardId(0)),
    })
}

pub(crate) fn bind(queue: &str, key: &str) -> Command {
    Command::Bind(Binding {
        vhost: "/".into(),
        source: "amq.direct".into(),
        destination: Destination::Queue(queue.into()),
        key: key.into(),
        arguments: Vec::new(),
        session: SessionId::default(),
    })
}

/// Returns a command that declares a non-durable exchange.
pub(crate) fn transient_exchange(name: &str) -> Command {
    Command::DeclareExchange(DeclareExchange {
        vhost: "/".into(),
        name: name.into(),
        kind: "fanout".into(),
        durable: false,
        auto_delete: false,
        internal: false,
        arguments: Vec::new(),
    })
}

pub(crate) fn has_exchange(metadata: &Metadata, name: &str) -> bool {
    metadata.table().read().exchange("/", name).is_some()
}

pub(crate) fn has_queue(metadata: &Metadata, name: &str) -> bool {
    metadata.table().read().queue("/", name).is_some()
}

/// Declares a queue through a node and asserts that it succeeds.
pub(crate) async fn declare_ok(metadata: &Metadata, name: &str) -> Proposed {
    let proposed = metadata.propose(declare(name), TIMEOUT).await.unwrap();
    assert!(
        matches!(proposed.outcome, CommandOutcome::Queue { .. }),
        "{proposed:?}"
    );
    proposed
}

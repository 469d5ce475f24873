//! The simulated hosts that run Warren nodes.
//!
//! Each host has a disk that survives process restarts. On every start the host runs a real `Node`
//! with a supervisor loop that stands in for the server's `main`: it quarantines corrupt or
//! rolled-back data, executes `NodeCommand`s from the fault driver and the workloads, and lets the
//! oracle observe the node.

use crate::certificates::Certificates;
use crate::faults::FaultKind;
use crate::network::HostNetwork;
use crate::node_task::NodeTask;
use crate::operator::OperatorRequest;
use crate::options::{Options, node_name};
use crate::oracle::Oracle;
use crate::run::TICK;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use turmoil::net::TcpListener;
use warren_consensus::OpenError;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::{Command, FeatureLevel, NodeId, ShardId};
use warren_node::{
    Config, FreeDiskProbe, Node, NodeError, RecoveryAction, RollbackStatus, Settings,
    StoredCluster, Survivor,
};
use warren_protocol::OwnedTable;
use warren_storage::memory::{Completion, Disk, InjectedCorruption, Job};
use warren_storage::{Storage, StorageError};
use warren_transport::PeerAddress;

/// UDP port for peer links.
const PEER_PORT: u16 = 25_672;
/// TCP port for AMQP.
pub(crate) const AMQP_PORT: u16 = 5_672;
/// The port of the stream protocol.
pub(crate) const STREAM_PORT: u16 = 5_552;
/// Interval at which the oracle observes each node.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(2);
/// A node counts as faulted for this long after it quarantines its data.
const QUARANTINE_FAULT_DURATION: Duration = Duration::from_secs(1);

/// A shared handle to the hosts and disks of one run.
#[derive(Clone)]
pub(crate) struct Cluster {
    inner: Rc<Inner>,
}

struct Inner {
    options: Options,
    certificates: Certificates,
    disks: RefCell<Vec<Disk>>,
    /// Disk backups waiting to be restored, by node.
    backups: RefCell<Vec<Option<Disk>>>,
    networks: Vec<HostNetwork>,
    /// Pending commands, by node.
    commands: RefCell<Vec<VecDeque<NodeCommand>>>,
    /// Whether the extra node should run and join the cluster.
    joined: Cell<bool>,
    /// The node that has been lost permanently, if any.
    gone: Cell<Option<usize>>,
    /// Whether the lost node should be removed from the cluster.
    forget_requested: Cell<bool>,
    /// Injected disk damage, by node.
    damage: RefCell<Vec<DiskDamage>>,
    /// Nodes that exited to recover their data and must be restarted.
    pending_restarts: RefCell<Vec<usize>>,
    /// The highest feature level that each node supports at its next start.
    supported_levels: RefCell<Vec<FeatureLevel>>,
    /// The node that forces a new cluster at its next start, and the other survivors.
    founder: RefCell<Option<(usize, Vec<usize>)>>,
}

/// The corruption and rollback that have been injected into one disk.
#[derive(Default)]
struct DiskDamage {
    corrupted: Vec<InjectedCorruption>,
    /// Whether the running process has read a corrupted entry.
    detected: bool,
    /// Whether the data has been quarantined, so that the node must rejoin instead of bootstrapping
    /// a cluster.
    rejoins: bool,
    /// Whether an older backup has been restored.
    rolled_back: bool,
}

/// The reason why a node process exited.
enum ExitReason {
    Stopped,
    /// Its stored data is corrupt, and the other nodes have a quorum without it.
    Damaged,
    /// It detected that its stored data was rolled back.
    RolledBack(RecoveryAction),
}

/// A command that is executed on a node's own host.
#[derive(Clone, Debug)]
pub(crate) enum NodeCommand {
    /// Shut down gracefully.
    Stop,
    /// Move a shard to another node. `shard` is taken modulo the number of shards.
    Move { shard: u64, to: usize },
    /// Advance the node's clock.
    Jump(Duration),
    /// Request this many replicas for every shard.
    Replicate(u32),
    /// Pin some shards to this node.
    Pin(usize),
    /// Perform an operator action on a queue.
    Operate(OperatorRequest),
    /// Run a workload's task.
    Run(NodeTask),
}

impl Cluster {
    /// Creates the disks and networks. [`Self::add_hosts`] creates the hosts.
    pub(crate) fn new(options: &Options, certificates: &Certificates) -> Self {
        let hosts = options.hosts();
        Self {
            inner: Rc::new(Inner {
                options: options.clone(),
                certificates: certificates.clone(),
                disks: RefCell::new((0..hosts).map(|_| new_disk(options)).collect()),
                backups: RefCell::new(vec![None; hosts]),
                networks: (0..hosts).map(|_| HostNetwork::default()).collect(),
                commands: RefCell::new(vec![VecDeque::new(); hosts]),
                joined: Cell::new(false),
                gone: Cell::new(None),
                forget_requested: Cell::new(false),
                damage: RefCell::new((0..hosts).map(|_| DiskDamage::default()).collect()),
                pending_restarts: RefCell::default(),
                founder: RefCell::default(),
                supported_levels: RefCell::new(
                    (0..hosts)
                        .map(|node| initial_level(options, node))
                        .collect(),
                ),
            }),
        }
    }

    /// Returns the number of node hosts, including the one that may join later.
    pub(crate) fn hosts(&self) -> usize {
        self.inner.options.hosts()
    }

    /// Returns the nodes that are, or are about to become, cluster members.
    pub(crate) fn members(&self) -> Vec<usize> {
        let joined = usize::from(self.inner.joined.get());
        let all = 0..(self.inner.options.nodes + joined).min(self.hosts());
        all.filter(|node| !self.is_gone(*node)).collect()
    }

    /// Marks a node as permanently lost. It never runs again.
    pub(crate) fn mark_lost(&self, node: usize) {
        self.inner.gone.set(Some(node));
    }

    /// Returns whether a node has been lost permanently.
    pub(crate) fn is_gone(&self, node: usize) -> bool {
        self.inner.gone.get() == Some(node)
    }

    /// Makes every running node, including those started later, propose removing the lost node from
    /// the cluster.
    pub(crate) fn forget_gone(&self) {
        self.inner.forget_requested.set(true);
    }

    /// Returns the node that should be removed from the cluster.
    fn to_forget(&self) -> Option<usize> {
        self.inner
            .gone
            .get()
            .filter(|_| self.inner.forget_requested.get())
    }

    /// Allows the extra node to run.
    pub(crate) fn join(&self) {
        self.inner.joined.set(true);
    }

    /// Makes a node run the newest release from its next start.
    pub(crate) fn upgrade(&self, node: usize) {
        self.inner.supported_levels.borrow_mut()[node] = FeatureLevel::NEWEST;
    }

    /// Queues a command for a node. Pending commands are discarded when the node restarts.
    pub(crate) fn send_command(&self, node: usize, order: NodeCommand) {
        self.inner.commands.borrow_mut()[node].push_back(order);
    }

    fn next_command(&self, node: usize) -> Option<NodeCommand> {
        self.inner.commands.borrow_mut()[node].pop_front()
    }

    /// Starts duplicating and delaying a node's outgoing packets, or stops if `seed` is `None`.
    pub(crate) fn garble(&self, node: usize, seed: Option<u64>) {
        self.inner.networks[node].garble(seed);
    }

    pub(crate) fn disk(&self, node: usize) -> Disk {
        self.inner.disks.borrow()[node].clone()
    }

    /// Replaces a node's disk with an empty one.
    pub(crate) fn replace_disk(&self, node: usize) {
        self.inner.disks.borrow_mut()[node] = new_disk(&self.inner.options);
    }

    /// Returns whether nodes wait for all peers at startup. If so, a backup may be restored while
    /// other nodes are down.
    pub(crate) fn awaits_all(&self) -> bool {
        self.inner.options.awaits_all()
    }

    /// Takes a backup of a node's disk for [`Self::restore_disk`].
    pub(crate) fn back_up_disk(&self, node: usize) {
        let copy = self.disk(node).copy();
        self.inner.backups.borrow_mut()[node] = Some(copy);
    }

    /// Replaces a node's disk with its backup.
    pub(crate) fn restore_disk(&self, node: usize) {
        if let Some(copy) = self.inner.backups.borrow_mut()[node].take() {
            self.inner.disks.borrow_mut()[node] = copy;
            self.inner.damage.borrow_mut()[node].rolled_back = true;
        }
    }

    /// Corrupts `entries` of a node's log entries.
    pub(crate) fn corrupt_log(&self, node: usize, entries: u64, draw: &mut impl FnMut(u64) -> u64) {
        let entries = usize::try_from(entries).unwrap_or_default();
        let corrupted = self.disk(node).corrupt_entries(entries, draw);
        self.inner.damage.borrow_mut()[node]
            .corrupted
            .extend(corrupted);
    }

    /// Undoes the corruption on a node's disk. Returns whether the running process has read a
    /// corrupted entry.
    pub(crate) fn repair_log(&self, node: usize) -> bool {
        let damage = &mut self.inner.damage.borrow_mut()[node];
        self.disk(node)
            .undo_corruption(&std::mem::take(&mut damage.corrupted));
        std::mem::take(&mut damage.detected)
    }

    /// Makes `founder` force a new cluster before its next start, with the disks of `others`.
    pub(crate) fn force_at_next_start(&self, founder: usize, others: Vec<usize>) {
        *self.inner.founder.borrow_mut() = Some((founder, others));
    }

    /// Does what `warren force-new-cluster` does, if that was requested for this node.
    async fn force_if_requested(
        &self,
        node: usize,
        oracle: &Oracle,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let requested = (self.inner.founder.borrow_mut()).take_if(|(founder, _)| *founder == node);
        let Some((_, others)) = requested else {
            return Ok(());
        };
        let survivor = |node| Survivor {
            name: node_name(node),
            storage: Arc::new(self.disk(node).open()),
        };
        let stored =
            StoredCluster::read(survivor(node), others.into_iter().map(survivor).collect())?;
        let (old_cluster, _) = stored.table().read().cluster().unwrap_or_default();
        let (report, next_publisher) = (stored.shards().to_vec(), oracle.new_publisher());
        oracle.record_disturbance(format_args!("{} forces a new cluster", node_name(node)));
        oracle
            .state()
            .forced_recovery
            .recovered(old_cluster, report, next_publisher);
        let address = format!("{}:{PEER_PORT}", node_name(node));
        Ok(stored
            .force_new_cluster(&address, self.inner.options.seed as u32)
            .await?)
    }

    /// Takes the list of nodes that must be restarted to recover their data.
    pub(crate) fn take_pending_restarts(&self) -> Vec<usize> {
        std::mem::take(&mut self.inner.pending_restarts.borrow_mut())
    }

    /// Reports a violation if a node detects a rollback although no backup was restored.
    fn check_rollback_expected(&self, node: usize, oracle: &Oracle) {
        if !self.inner.damage.borrow()[node].rolled_back {
            let description = format!(
                "{} detected a data rollback, but no backup was restored",
                node_name(node)
            );
            oracle.report_violation("nodes-start", description);
        }
    }

    /// Handles a detected rollback in the same way as the real server.
    fn recover_from_rollback(&self, node: usize, remedy: RecoveryAction, oracle: &Oracle) {
        match remedy {
            RecoveryAction::Quarantine => self.quarantine(node, oracle),
            RecoveryAction::Restart => self.inner.pending_restarts.borrow_mut().push(node),
        }
    }

    /// Handles detected corruption in the same way as the real server.
    fn recover_from_corruption(&self, node: usize, oracle: &Oracle) {
        if self.inner.damage.borrow()[node].corrupted.is_empty() {
            let description = format!(
                "{} detected corruption, but none was injected",
                node_name(node)
            );
            oracle.report_violation("nodes-start", description);
        }
        self.quarantine(node, oracle);
    }

    /// Discards a node's data and schedules a restart with an empty disk.
    fn quarantine(&self, node: usize, oracle: &Oracle) {
        oracle.record_disturbance(format_args!("{} quarantines its data", node_name(node)));
        oracle.node_faulted(node, oracle.now() + QUARANTINE_FAULT_DURATION);
        let mut damage = self.inner.damage.borrow_mut();
        damage[node] = DiskDamage {
            rejoins: true,
            ..DiskDamage::default()
        };
        drop(damage);
        self.inner.backups.borrow_mut()[node] = None;
        self.replace_disk(node);
        self.inner.pending_restarts.borrow_mut().push(node);
    }

    /// Resets a disk's sync delay to the run's default.
    pub(crate) fn reset_disk(&self, node: usize) {
        self.disk(node)
            .set_sync_delay(self.inner.options.sync_delay);
    }

    /// Adds a host for each node. Member nodes start immediately.
    pub(crate) fn add_hosts(&self, sim: &mut turmoil::Sim<'_>, oracle: &Oracle) {
        for node in 0..self.hosts() {
            let (cluster, oracle) = (self.clone(), oracle.clone());
            sim.host(node_name(node), move || {
                let (cluster, oracle) = (cluster.clone(), oracle.clone());
                async move {
                    if !cluster.members().contains(&node) {
                        return Ok(());
                    }
                    match cluster.run(node, &oracle).await {
                        Ok(ExitReason::Stopped) => {}
                        Ok(ExitReason::Damaged) => cluster.recover_from_corruption(node, &oracle),
                        Ok(ExitReason::RolledBack(remedy)) => {
                            cluster.recover_from_rollback(node, remedy, &oracle)
                        }
                        Err(error) if oracle.is_faulted(node) && !reports_corruption(&*error) => {
                            // A process exits if it cannot use its disk. The fault driver restarts
                            // it when the fault ends.
                            oracle.record(
                                &node_name(node),
                                format_args!("failed to start or exited unexpectedly: {error}"),
                            );
                        }
                        Err(error) => oracle.report_violation(
                            "nodes-start",
                            format_args!(
                                "{} failed to start or exited unexpectedly: {error}",
                                node_name(node)
                            ),
                        ),
                    }
                    Ok(())
                }
            });
        }
    }

    /// Runs one node process from startup to exit.
    async fn run(
        &self,
        number: usize,
        oracle: &Oracle,
    ) -> Result<ExitReason, Box<dyn std::error::Error>> {
        let start = oracle.node_starts(number);
        self.inner.commands.borrow_mut()[number].clear();
        self.inner.damage.borrow_mut()[number].detected = false;
        // The operating system would have closed the previous process's sockets.
        self.inner.networks[number].close_all();
        self.force_if_requested(number, oracle).await?;
        let (storage, network) = (
            Arc::new(self.disk(number).open()),
            Arc::new(self.inner.networks[number].clone()),
        );
        start_clock_drift(self.inner.options.drifts[number]);
        let node = Node::start(
            self.config(number, start),
            storage.clone(),
            network,
            warren_node::Runtimes::current(self.inner.options.threads(number)),
        );
        let node = match (node.await, storage.corruption()) {
            (Err(error), Some(_)) => {
                let description = format!("failed to start: {error}");
                oracle.record(&node_name(number), description);
                return Ok(ExitReason::Damaged);
            }
            (started, _) => started?,
        };
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, AMQP_PORT)).await?;
        let stream_listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, STREAM_PORT)).await?;
        oracle.node_up(number, node.clone());
        let (observed, observer, cluster) = (node.clone(), oracle.clone(), self.clone());
        let mut stop = Box::pin(async move {
            let mut forgotten = None;
            loop {
                observer.observe_node(number, &observed);
                if observed.storage_corruption().is_some() {
                    cluster.inner.damage.borrow_mut()[number].detected = true;
                    if observed.placement().has_quorum_without_self().await {
                        return ExitReason::Damaged;
                    }
                }
                if matches!(
                    observed.metadata().rollback_status(),
                    RollbackStatus::RolledBack { .. }
                ) {
                    cluster.check_rollback_expected(number, &observer);
                }
                if let Some(remedy) = observed.recovery_action() {
                    return ExitReason::RolledBack(remedy);
                }
                if let Some(gone) = cluster.to_forget().filter(|gone| forgotten != Some(*gone)) {
                    forgotten = Some(gone);
                    tokio::spawn(forget(observed.clone(), gone));
                }
                match cluster.next_command(number) {
                    Some(NodeCommand::Stop) => return ExitReason::Stopped,
                    Some(NodeCommand::Jump(by)) => tokio::time::advance(by).await,
                    Some(NodeCommand::Replicate(replicas)) => {
                        let shards = cluster.inner.options.shards;
                        drop(tokio::spawn(replicate(observed.clone(), replicas, shards)));
                    }
                    Some(NodeCommand::Pin(to)) => {
                        tokio::spawn(crate::placement::pin_shards(observed.clone(), to));
                    }
                    Some(NodeCommand::Run(task)) => task.spawn(observed.clone()),
                    Some(NodeCommand::Operate(request)) => {
                        drop(tokio::spawn(request.run(observed.clone())));
                    }
                    Some(NodeCommand::Move { shard, to }) => {
                        if let Some((shard, to)) = shard_and_node(&observed, shard, to) {
                            observer.record_shard_move(shard, to);
                            tokio::spawn(move_shard(observed.clone(), shard, to));
                        }
                    }
                    None => tokio::time::sleep(OBSERVE_INTERVAL).await,
                }
            }
        });
        let end = loop {
            tokio::select! {
                biased;
                end = &mut stop => break end,
                accepted = listener.accept() => {
                    let (stream, peer) = accepted?;
                    tokio::spawn(node.clone().serve(stream, peer));
                }
                accepted = stream_listener.accept() => {
                    let ((stream, peer), node) = (accepted?, node.clone());
                    let origin = warren_node::ConnectionOrigin { peer, local: None, tls: None };
                    tokio::spawn(async move {
                        node.serve_stream_protocol(stream, origin, &Default::default()).await
                    });
                }
            }
        };
        oracle.node_down(number);
        drop((listener, stream_listener));
        node.shutdown().await;
        // The process has exited, so its sockets are closed.
        self.inner.networks[number].close_all();
        oracle.record(&node_name(number), "stopped gracefully");
        Ok(end)
    }

    fn config(&self, number: usize, start: u64) -> Config {
        let options = &self.inner.options;
        let address = |node: usize| format!("{}:{PEER_PORT}", node_name(node));
        let peers = (0..options.nodes)
            .map(|node| PeerAddress {
                name: node_name(node),
                address: address(node),
            })
            .collect();
        // Simulated clients connect from another host, so guest must not be restricted to loopback.
        let settings = Settings {
            loopback_users: Vec::new(),
            logs: options.logs,
            round_trip_max: options.round_trip_max(),
            ring: crate::placement::ring_config(options.seed, number),
            snapshot_bytes_per_second: options.snapshot_bytes_per_second(),
            wall_clock_ms: crate::wall_clock::now_ms,
            ..Settings::default()
        };
        // Without a reserve, a full disk goes unnoticed until a write fails.
        let disk = self.disk(number);
        let free_bytes = move || (disk.reserve_bytes() > 0).then(|| disk.free_bytes());
        Config {
            name: node_name(number),
            cluster_name: "simulated".into(),
            bind: (IpAddr::V4(Ipv4Addr::UNSPECIFIED), PEER_PORT).into(),
            address: address(number),
            amqp: format!("{}:{AMQP_PORT}", node_name(number)),
            http: String::new(),
            listeners: Vec::new(),
            files: Default::default(),
            peers,
            rejoins: self.inner.damage.borrow()[number].rejoins,
            may_be_restored: options.awaits_all(),
            shards: options.shards,
            tls: self.inner.certificates.for_node(number),
            seed: Some(
                options.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)
                    ^ (number as u64) << 48
                    ^ start << 56,
            ),
            settings,
            log: None,
            free_disk: Some(FreeDiskProbe::new(free_bytes)),
            max_feature_level: self.inner.supported_levels.borrow()[number],
            first_user: Some(("guest".into(), "guest".into())),
            first_vhost: "/".into(),
        }
    }
}

/// Returns a node's initial feature level. In an upgrade run the initial members start at the first
/// level; a node that joins always runs the newest release.
fn initial_level(options: &Options, node: usize) -> FeatureLevel {
    if options.kinds.contains(&FaultKind::Upgrade) && node < options.nodes {
        FeatureLevel::FIRST
    } else {
        FeatureLevel::NEWEST
    }
}

fn new_disk(options: &Options) -> Disk {
    let disk = Disk::new();
    disk.set_completion(Completion::Spawned(Arc::new(
        |after: Duration, job: Job| {
            // Spawn on the disk's host, so that the job uses that host's clock and dies with its
            // process.
            tokio::spawn(async move {
                tokio::time::sleep(after).await;
                job();
            });
        },
    )));
    disk.set_sync_delay(options.sync_delay);
    disk
}

/// Returns whether a startup error reports corrupt data. No injected fault may cause such an error.
fn reports_corruption(error: &(dyn std::error::Error + 'static)) -> bool {
    let Some(NodeError::Storage(error) | NodeError::Metadata(OpenError::Storage(error))) =
        error.downcast_ref()
    else {
        return false;
    };
    matches!(error.root(), StorageError::Corrupt { .. })
}

/// Makes this host's clock run faster than simulated time by the fraction `rate`, by periodically
/// skipping a tick.
fn start_clock_drift(rate: f64) {
    if rate <= 0.0 {
        return;
    }
    let period = TICK.div_f64(rate);
    tokio::task::spawn_local(async move {
        loop {
            tokio::time::sleep(period).await;
            // Advancing by two ticks ends one tick past the current step.
            tokio::time::advance(TICK * 2).await;
        }
    });
}

/// Resolves a shard number (modulo the shard count) and a node index to their ids, if the routing
/// table has both.
fn shard_and_node(node: &Node, shard: u64, to: usize) -> Option<(ShardId, NodeId)> {
    let table = node.metadata().table().read();
    let (_, shards) = table.cluster()?;
    let name = node_name(to);
    let to = table.nodes().find(|known| known.name == name)?;
    let shard = u16::try_from(shard % u64::from(shards)).unwrap_or_default();
    Some((ShardId(shard), to.id))
}

/// Moves a shard to another node, as an operator would.
async fn move_shard(node: Arc<Node>, shard: ShardId, to: NodeId) {
    let command = Command::MoveShard { shard, to };
    // The command may be refused if the target node is down.
    let _ = node
        .metadata()
        .propose(command, Duration::from_secs(5))
        .await;
}

/// Gives every shard `replicas` replicas by declaring a quorum queue of that size in it. A policy
/// would not apply to the classic queues that clients declare.
async fn replicate(node: Arc<Node>, replicas: u32, shards: u16) {
    let mut arguments = OwnedTable::new();
    arguments
        .put("x-queue-type", "quorum")
        .put("x-quorum-initial-group-size", i64::from(replicas));
    for shard in 0..shards {
        let declare = DeclareQueue {
            vhost: "/".into(),
            name: format!("replicas.{shard}"),
            durable: true,
            exclusive: false,
            auto_delete: false,
            server_named: false,
            arguments: arguments.to_bytes(),
            session: node.own_session(),
            location: QueueLocation::Shard(ShardId(shard)),
        };
        // If this fails, the shard keeps the default number of replicas.
        let _ = node
            .metadata()
            .propose(Command::DeclareQueue(declare), Duration::from_secs(5))
            .await;
    }
}

/// Removes a node from the cluster, retrying until it is gone.
async fn forget(node: Arc<Node>, gone: usize) {
    let (name, timeout) = (node_name(gone), Duration::from_secs(5));
    loop {
        // Wait for a read barrier, as the HTTP API does. A node that has just started may not have
        // the lost node in its table yet.
        if node.metadata().barrier(timeout).await.is_err() {
            continue;
        }
        let known = {
            let table = node.metadata().table().read();
            table
                .nodes()
                .find(|known| known.name == name)
                .map(|known| known.id)
        };
        let Some(known) = known else {
            return;
        };
        // The command may be refused or time out while there is no leader.
        let _ = node
            .metadata()
            .propose(Command::NodeForgotten { node: known }, timeout)
            .await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

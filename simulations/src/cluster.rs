//! The simulated hosts that run nodes: disks that outlive them, and what each start does.

use crate::certificates::Certificates;
use crate::faults::FaultKind;
use crate::network::HostNetwork;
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
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::{Command, FeatureLevel, NodeId, ShardId};
use warren_node::{Config, Node, RecoveryAction, RollbackStatus, Settings};
use warren_protocol::OwnedTable;
use warren_storage::Storage;
use warren_storage::memory::{Completion, Disk, InjectedCorruption, Job};
use warren_transport::PeerAddress;

/// UDP port of the links between nodes.
const PEER_PORT: u16 = 25_672;
/// TCP port of AMQP.
pub(crate) const AMQP_PORT: u16 = 5_672;
/// How often a node is looked at.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(2);
/// Setting damaged data aside is as good as a fault for so long.
const QUARANTINE_FAULT_DURATION: Duration = Duration::from_secs(1);

/// The nodes of a run.
#[derive(Clone)]
pub(crate) struct Cluster {
    inner: Rc<Inner>,
}

struct Inner {
    options: Options,
    certificates: Certificates,
    disks: RefCell<Vec<Disk>>,
    /// Copies of disks that are to be put back, by node.
    backups: RefCell<Vec<Option<Disk>>>,
    networks: Vec<HostNetwork>,
    /// Pending orders, by node.
    commands: RefCell<Vec<VecDeque<NodeCommand>>>,
    /// The further node has been told to join.
    joined: Cell<bool>,
    /// The node that is gone for good.
    gone: Cell<Option<usize>>,
    /// The cluster is to forget it.
    forget_requested: Cell<bool>,
    /// Damage of the disks, by node.
    damage: RefCell<Vec<DiskDamage>>,
    /// Nodes that have set damaged data aside and are to be started again.
    pending_restarts: RefCell<Vec<usize>>,
    /// The level that each node knows at its next start.
    supported_levels: RefCell<Vec<FeatureLevel>>,
}

/// The state of a disk that rots.
#[derive(Default)]
struct DiskDamage {
    corrupted: Vec<InjectedCorruption>,
    /// The process that runs has read some of it.
    detected: bool,
    /// Data was set aside: the node founds no cluster any more.
    rejoins: bool,
    /// An older copy was put back.
    rolled_back: bool,
}

/// How a process's life ended.
enum ExitReason {
    Stopped,
    /// Its stored data is damaged, and the others can do without it.
    Damaged,
    /// Its stored data is older than it was.
    RolledBack(RecoveryAction),
}

/// An order to a node.
#[derive(Clone, Debug)]
pub(crate) enum NodeCommand {
    /// To stop in good order.
    Stop,
    /// To give a shard, counted from 0 and around, to another node.
    Move { shard: u64, to: usize },
    /// To have its clock leap.
    Jump(Duration),
    /// To ask for so many replicas of each queue.
    Replicate(u32),
    /// To act on a queue.
    Operate(OperatorRequest),
}

impl Cluster {
    /// Disks and certificates; hosts come with [`Self::add_hosts`].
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
                supported_levels: RefCell::new(
                    (0..hosts)
                        .map(|node| initial_level(options, node))
                        .collect(),
                ),
            }),
        }
    }

    /// Hosts of nodes, one that has not joined included.
    pub(crate) fn hosts(&self) -> usize {
        self.inner.options.hosts()
    }

    /// Nodes that belong to the cluster, or are to.
    pub(crate) fn members(&self) -> Vec<usize> {
        let joined = usize::from(self.inner.joined.get());
        let all = 0..(self.inner.options.nodes + joined).min(self.hosts());
        all.filter(|node| !self.is_gone(*node)).collect()
    }

    /// From now on a node is gone: it does not run any more.
    pub(crate) fn mark_lost(&self, node: usize) {
        self.inner.gone.set(Some(node));
    }

    /// Whether a node is gone for good.
    pub(crate) fn is_gone(&self, node: usize) -> bool {
        self.inner.gone.get() == Some(node)
    }

    /// From now on each node that runs, now or later, has the cluster forget the one that is gone.
    pub(crate) fn forget_gone(&self) {
        self.inner.forget_requested.set(true);
    }

    /// The node that the cluster is to forget.
    fn to_forget(&self) -> Option<usize> {
        self.inner
            .gone
            .get()
            .filter(|_| self.inner.forget_requested.get())
    }

    /// From now on the further node is to run.
    pub(crate) fn join(&self) {
        self.inner.joined.set(true);
    }

    /// From its next start on a node runs the newer release.
    pub(crate) fn upgrade(&self, node: usize) {
        self.inner.supported_levels.borrow_mut()[node] = FeatureLevel::NEWEST;
    }

    /// Tells a node to do something, if it runs.
    pub(crate) fn send_command(&self, node: usize, order: NodeCommand) {
        self.inner.commands.borrow_mut()[node].push_back(order);
    }

    fn next_command(&self, node: usize) -> Option<NodeCommand> {
        self.inner.commands.borrow_mut()[node].pop_front()
    }

    /// Has packets that a node sends doubled and delayed, or not any more.
    pub(crate) fn garble(&self, node: usize, seed: Option<u64>) {
        self.inner.networks[node].garble(seed);
    }

    pub(crate) fn disk(&self, node: usize) -> Disk {
        self.inner.disks.borrow()[node].clone()
    }

    /// A node gets a new, empty disk.
    pub(crate) fn replace_disk(&self, node: usize) {
        self.inner.disks.borrow_mut()[node] = new_disk(&self.inner.options);
    }

    /// Whether a copy may be put back while other nodes are away.
    pub(crate) fn awaits_all(&self) -> bool {
        self.inner.options.awaits_all()
    }

    /// Makes a copy of a node's disk, to be put back later.
    pub(crate) fn back_up_disk(&self, node: usize) {
        let copy = self.disk(node).copy();
        self.inner.backups.borrow_mut()[node] = Some(copy);
    }

    /// Puts the copy of a node's disk in its place.
    pub(crate) fn restore_disk(&self, node: usize) {
        if let Some(copy) = self.inner.backups.borrow_mut()[node].take() {
            self.inner.disks.borrow_mut()[node] = copy;
            self.inner.damage.borrow_mut()[node].rolled_back = true;
        }
    }

    /// So many of a node's log entries rot.
    pub(crate) fn corrupt_log(&self, node: usize, entries: u64, draw: &mut impl FnMut(u64) -> u64) {
        let entries = usize::try_from(entries).unwrap_or_default();
        let corrupted = self.disk(node).corrupt_entries(entries, draw);
        self.inner.damage.borrow_mut()[node]
            .corrupted
            .extend(corrupted);
    }

    /// Heals the rot on a node's disk. Returns whether its process has read some of it meanwhile.
    pub(crate) fn repair_log(&self, node: usize) -> bool {
        let damage = &mut self.inner.damage.borrow_mut()[node];
        self.disk(node)
            .undo_corruption(&std::mem::take(&mut damage.corrupted));
        std::mem::take(&mut damage.detected)
    }

    /// Nodes that have set damaged data aside, and are to be started again.
    pub(crate) fn take_pending_restarts(&self) -> Vec<usize> {
        std::mem::take(&mut self.inner.pending_restarts.borrow_mut())
    }

    /// A node has found that its data is older than it was.
    fn check_rollback_expected(&self, node: usize, oracle: &Oracle) {
        if !self.inner.damage.borrow()[node].rolled_back {
            let description = format!("{} takes its data for older than it was", node_name(node));
            oracle.report_violation("nodes-start", description);
        }
    }

    /// Does with data that is older than it was as the shipped program does.
    fn recover_from_rollback(&self, node: usize, remedy: RecoveryAction, oracle: &Oracle) {
        match remedy {
            RecoveryAction::Quarantine => self.quarantine(node, oracle),
            RecoveryAction::Restart => self.inner.pending_restarts.borrow_mut().push(node),
        }
    }

    /// Does with damaged data as the shipped program does.
    fn recover_from_corruption(&self, node: usize, oracle: &Oracle) {
        if self.inner.damage.borrow()[node].corrupted.is_empty() {
            let description = format!("{} finds damage where nothing rots", node_name(node));
            oracle.report_violation("nodes-start", description);
        }
        self.quarantine(node, oracle);
    }

    /// The node starts again without any data.
    fn quarantine(&self, node: usize, oracle: &Oracle) {
        oracle.record_disturbance(format_args!("{} sets its data aside", node_name(node)));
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

    /// The disk is as fast again as the run's options say.
    pub(crate) fn reset_disk(&self, node: usize) {
        self.disk(node)
            .set_sync_delay(self.inner.options.sync_delay);
    }

    /// Adds a host for each node. It starts at once.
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
                            // A process that cannot use its disk ends; it is started again when the disk is well.
                            oracle.record(
                                &node_name(node),
                                format_args!("does not start or stops by itself: {error}"),
                            );
                        }
                        Err(error) => oracle.report_violation(
                            "nodes-start",
                            format_args!(
                                "{} does not start or stops by itself: {error}",
                                node_name(node)
                            ),
                        ),
                    }
                    Ok(())
                }
            });
        }
    }

    /// One process's life.
    async fn run(
        &self,
        number: usize,
        oracle: &Oracle,
    ) -> Result<ExitReason, Box<dyn std::error::Error>> {
        let start = oracle.node_starts(number);
        self.inner.commands.borrow_mut()[number].clear();
        self.inner.damage.borrow_mut()[number].detected = false;
        // The system has closed an earlier process's sockets.
        self.inner.networks[number].close_all();
        let (storage, network) = (
            Arc::new(self.disk(number).open()),
            Arc::new(self.inner.networks[number].clone()),
        );
        start_clock_drift(self.inner.options.drifts[number]);
        let node = Node::start(
            self.config(number, start),
            storage.clone(),
            network,
            tokio::runtime::Handle::current(),
        );
        let node = match (node.await, storage.corruption()) {
            (Err(error), Some(_)) => {
                let description = format!("cannot be started: {error}");
                oracle.record(&node_name(number), description);
                return Ok(ExitReason::Damaged);
            }
            (started, _) => started?,
        };
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, AMQP_PORT)).await?;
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
            }
        };
        oracle.node_down(number);
        drop(listener);
        node.shutdown().await;
        // The process is gone, and so are its sockets.
        self.inner.networks[number].close_all();
        oracle.record(&node_name(number), "has stopped in good order");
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
        // Simulated clients are on hosts of their own.
        let settings = Settings {
            loopback_users: Vec::new(),
            logs: options.logs,
            wall_clock_ms: crate::wall_clock::now_ms,
            ..Settings::default()
        };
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
            free_disk: None,
            max_feature_level: self.inner.supported_levels.borrow()[number],
            first_user: Some(("guest".into(), "guest".into())),
        }
    }
}

/// The level that a node knows at first. One that joins a cluster is of its newest release.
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
            // On the host that has the disk: its clock, and gone with its process.
            tokio::spawn(async move {
                tokio::time::sleep(after).await;
                job();
            });
        },
    )));
    disk.set_sync_delay(options.sync_delay);
    disk
}

/// Whether a node that does not start has found its disk's contents wrong: no fault that there is may lead to that.
fn reports_corruption(error: &dyn std::error::Error) -> bool {
    error.to_string().contains("corrupt")
}

/// Has this host's clock run faster than the true time: a part of a step is passed over now and then.
fn start_clock_drift(rate: f64) {
    if rate <= 0.0 {
        return;
    }
    let period = TICK.div_f64(rate);
    tokio::task::spawn_local(async move {
        loop {
            tokio::time::sleep(period).await;
            // Beyond the end of this step by one.
            tokio::time::advance(TICK * 2).await;
        }
    });
}

/// One of the cluster's shards, and the node of that number, if both are known.
fn shard_and_node(node: &Node, shard: u64, to: usize) -> Option<(ShardId, NodeId)> {
    let table = node.metadata().table().read();
    let (_, shards) = table.cluster()?;
    let name = node_name(to);
    let to = table.nodes().find(|known| known.name == name)?;
    let shard = u16::try_from(shard % u64::from(shards)).unwrap_or_default();
    Some((ShardId(shard), to.id))
}

/// Gives a shard to another node, as an operator would.
async fn move_shard(node: Arc<Node>, shard: ShardId, to: NodeId) {
    let command = Command::MoveShard { shard, to };
    // It may be refused, if that node is down.
    let _ = node
        .metadata()
        .propose(command, Duration::from_secs(5))
        .await;
}

/// Gives each shard so many replicas, by a queue of its own that asks for them. A policy would pass
/// over the classic queues that clients declare.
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
        // Without it, the shard goes on with as many as usual.
        let _ = node
            .metadata()
            .propose(Command::DeclareQueue(declare), Duration::from_secs(5))
            .await;
    }
}

/// Has the cluster forget a node, as an operator would that does not give up.
async fn forget(node: Arc<Node>, gone: usize) {
    let (name, timeout) = (node_name(gone), Duration::from_secs(5));
    loop {
        // As the HTTP API does: a node that has just started may not know yet that there was one of that name.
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
        // It may be refused or time out while there is no leader.
        let _ = node
            .metadata()
            .propose(Command::NodeForgotten { node: known }, timeout)
            .await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

//! The simulated hosts that run Warren nodes.
//!
//! Each host has a disk that survives process restarts. On every start the host runs a real `Node`
//! with a supervisor loop that stands in for the server's `main`: it quarantines corrupt or
//! rolled-back data, executes `NodeCommand`s from the fault driver and the workloads, and lets the
//! oracle observe the node.

mod config;
pub(crate) mod dialer;
pub(crate) mod network;
pub(crate) mod node_task;
pub(crate) mod roster;
pub(crate) mod strays;
pub(crate) mod wall_clock;

use crate::certificates::Certificates;
use crate::faults::Fault;
use crate::invariants::MessageSpans;
use crate::operator::OperatorRequest;
use crate::options::{Options, node_name};
use crate::oracle::{Oracle, Phase};
use crate::run::{TICK, shard_probe};
use network::HostNetwork;
use node_task::NodeTask;
use roster::Roster;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use turmoil::net::TcpListener;
use warren_amqp091::OwnedTable;
use warren_model::{Command, NodeId, ShardId};
use warren_node::{
    Carrier, ConnectionOrigin, Node, PeerAccess, RecoveryEvent, RecoveryHost, RollbackStatus,
    StoredCluster, Survivor,
};
use warren_storage::memory::{Completion, Disk, InjectedCorruption, Job};

/// TCP port for AMQP.
pub(crate) const AMQP_PORT: u16 = 5_672;
/// The port of the stream protocol.
pub(crate) const STREAM_PORT: u16 = 5_552;
/// The ports of MQTT and STOMP.
pub(crate) const MQTT_PORT: u16 = 1_883;
pub(crate) const STOMP_PORT: u16 = 61_613;
/// Interval at which the oracle observes each node.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(2);
/// A node counts as faulted for this long after it quarantines its data.
const QUARANTINE_FAULT_DURATION: Duration = Duration::from_secs(1);

/// The free space that a node needs to restart after a failed write.
const RESTART_FREE_BYTES_MIN: u64 = 32 << 20;
/// How long a node whose storage may not respond takes to shut down for a restart.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A shared handle to the hosts and disks of one run.
#[derive(Clone)]
pub(crate) struct Cluster {
    inner: Rc<Inner>,
}

struct Inner {
    options: Options,
    certificates: Certificates,
    spans: Arc<MessageSpans>,
    disks: RefCell<Vec<Disk>>,
    /// Disk backups waiting to be restored, by node.
    backups: RefCell<Vec<Option<Disk>>>,
    /// How often all disks have been rolled back.
    site_rollbacks: Cell<usize>,
    networks: Vec<HostNetwork>,
    /// Pending commands, by node.
    commands: RefCell<Vec<VecDeque<NodeCommand>>>,
    roster: RefCell<Roster>,
    /// Whether the random operator has yet to finish.
    is_operating: Cell<bool>,
    /// Whether the random operator has suspended the scheduled faults.
    holds_faults: Cell<bool>,
    /// Faults that the random operator wants injected now.
    requested_faults: RefCell<Vec<Fault>>,
    /// The node that has been lost permanently, if any.
    gone: Cell<Option<usize>>,
    /// Whether the lost node should be removed from the cluster.
    forget_requested: Cell<bool>,
    /// Injected disk damage, by node.
    damage: RefCell<Vec<DiskDamage>>,
    /// The node whose disk was backed up and restored without any other fault, so that its peers know.
    evident_rollback: Cell<Option<usize>>,
    /// Nodes that exited to recover their data and must be restarted.
    pending_restarts: RefCell<Vec<usize>>,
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
    /// Whether records have been removed from the state store.
    lost_state: bool,
}

/// Answers the questions of a node's recovery supervisor, as the server does.
struct SimulatedHost(Disk);

impl RecoveryHost for SimulatedHost {
    fn has_quarantined_data(&self) -> bool {
        false
    }

    fn has_space_to_restart(&self) -> bool {
        self.0.free_bytes() >= RESTART_FREE_BYTES_MIN
    }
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
                spans: Arc::default(),
                disks: RefCell::new((0..hosts).map(|_| new_disk(options)).collect()),
                backups: RefCell::new(vec![None; hosts]),
                site_rollbacks: Cell::new(0),
                networks: (0..hosts).map(|_| HostNetwork::default()).collect(),
                commands: RefCell::new(vec![VecDeque::new(); hosts]),
                roster: RefCell::new(Roster::new(options)),
                is_operating: Cell::new(options.operator.is_some()),
                holds_faults: Cell::new(false),
                requested_faults: RefCell::default(),
                gone: Cell::new(None),
                forget_requested: Cell::new(false),
                damage: RefCell::new((0..hosts).map(|_| DiskDamage::default()).collect()),
                evident_rollback: Cell::new(None),
                pending_restarts: RefCell::default(),
                founder: RefCell::default(),
            }),
        }
    }

    /// Returns the collector to which the nodes export spans.
    pub(crate) fn spans(&self) -> Arc<MessageSpans> {
        self.inner.spans.clone()
    }

    /// Returns the number of node hosts, including those that may join later.
    pub(crate) fn hosts(&self) -> usize {
        self.inner.options.hosts()
    }

    /// Returns the nodes that are, or are about to become, cluster members.
    pub(crate) fn members(&self) -> Vec<usize> {
        self.inner.roster.borrow().members()
    }

    /// Returns the nodes that clients connect to. They keep dialling a lost node until it is removed.
    pub(crate) fn client_nodes(&self) -> Vec<usize> {
        match self.inner.options.operator {
            Some(_) => self.members(),
            None => (0..self.inner.options.nodes)
                .filter(|node| Some(*node) != self.to_forget())
                .collect(),
        }
    }

    pub(crate) fn roster(&self) -> RefMut<'_, Roster> {
        self.inner.roster.borrow_mut()
    }

    /// Returns whether the run has a random operator that has yet to finish.
    pub(crate) fn is_operating(&self) -> bool {
        self.inner.is_operating.get()
    }

    pub(crate) fn finish_operating(&self) {
        self.inner.is_operating.set(false);
    }

    /// Sets whether the fault driver skips the faults that become due.
    pub(crate) fn hold_faults(&self, holds: bool) {
        self.inner.holds_faults.set(holds);
    }

    pub(crate) fn holds_faults(&self) -> bool {
        self.inner.holds_faults.get()
    }

    /// Makes the fault driver inject a fault at its next step.
    pub(crate) fn request_fault(&self, fault: Fault) {
        self.inner.requested_faults.borrow_mut().push(fault);
    }

    pub(crate) fn take_requested_faults(&self) -> Vec<Fault> {
        self.inner.requested_faults.take()
    }

    /// Makes the fault driver start a node, unless a fault keeps it down.
    pub(crate) fn request_start(&self, node: usize) {
        self.inner.pending_restarts.borrow_mut().push(node);
    }

    /// Marks a node as permanently lost. It never runs again.
    pub(crate) fn mark_lost(&self, node: usize) {
        self.inner.gone.set(Some(node));
        self.roster().nodes[node].is_member = false;
    }

    /// Makes every running node, including those started later, propose removing the lost node from
    /// the cluster.
    pub(crate) fn forget_gone(&self) {
        self.inner.forget_requested.set(true);
    }

    /// Starts an empty node with the name of the lost one, instead of removing that.
    pub(crate) fn replace_lost(&self, node: usize) {
        self.inner.gone.set(None);
        self.roster().nodes[node].is_member = true;
        self.replace_disk(node);
        self.request_start(node);
    }

    /// Returns the node that should be removed from the cluster.
    pub(crate) fn to_forget(&self) -> Option<usize> {
        self.inner
            .gone
            .get()
            .filter(|_| self.inner.forget_requested.get())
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

    /// Limits the rate of all nodes' packets to one host, or to none.
    pub(crate) fn slow_down(&self, destination: Option<std::net::IpAddr>) {
        for network in &self.inner.networks {
            network.slow_down(destination);
        }
    }

    /// Returns the number of datagrams that all nodes have sent.
    #[cfg(test)]
    pub(crate) fn datagrams_sent(&self) -> u64 {
        self.inner.networks.iter().map(HostNetwork::sent).sum()
    }

    /// Drops the packets of a node's shard threads with these numbers, modulo its thread count.
    pub(crate) fn block_threads(&self, node: usize, numbers: impl Iterator<Item = u64>) {
        let count = self.inner.options.machines[node].threads as u64;
        let threads = numbers.map(|number| (number % count) as usize);
        self.inner.networks[node].block_threads(threads.collect());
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
        self.inner.options.tuning.awaits_all
    }

    /// Takes a backup of a node's disk for [`Self::restore_disk`].
    pub(crate) fn back_up_disk(&self, node: usize) {
        let copy = self.disk(node).copy();
        // A node that has rejoined after an earlier restore must not be taken for restored again.
        if self.inner.damage.borrow()[node].rolled_back {
            self.set_evident_rollback(None);
        }
        self.inner.backups.borrow_mut()[node] = Some(copy);
    }

    /// Replaces a node's disk with its backup.
    pub(crate) fn restore_disk(&self, node: usize) {
        if let Some(copy) = self.inner.backups.borrow_mut()[node].take() {
            self.inner.disks.borrow_mut()[node] = copy;
            self.inner.damage.borrow_mut()[node].rolled_back = true;
        }
    }

    /// Replaces all disks with copies from one moment. They agree, so no node may detect a rollback.
    pub(crate) fn roll_back_site(&self, copies: Vec<Disk>) {
        *self.inner.disks.borrow_mut() = copies;
        self.inner.site_rollbacks.update(|count| count + 1);
    }

    pub(crate) fn site_rollbacks(&self) -> usize {
        self.inner.site_rollbacks.get()
    }

    /// Corrupts `entries` of a node's log entries.
    pub(crate) fn corrupt_log(&self, node: usize, entries: u64, draw: &mut impl FnMut(u64) -> u64) {
        let entries = usize::try_from(entries).unwrap_or_default();
        let corrupted = self.disk(node).corrupt_entries(entries, draw);
        self.inner.damage.borrow_mut()[node]
            .corrupted
            .extend(corrupted);
    }

    /// Removes records from the state store of a stopped node.
    pub(crate) fn lose_state(&self, node: usize, draw: &mut impl FnMut(u64) -> u64) {
        self.disk(node).lose_state(draw);
        self.inner.damage.borrow_mut()[node].lost_state = true;
    }

    /// Removes a binding from the stored table of a stopped node.
    pub(crate) fn lose_binding(&self, node: usize) {
        crate::faults::lose_binding(&self.disk(node));
        self.inner.damage.borrow_mut()[node].lost_state = true;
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
        let requested = self
            .inner
            .founder
            .borrow_mut()
            .take_if(|(founder, _)| *founder == node);
        let Some((_, others)) = requested else {
            return Ok(());
        };
        let survivor = |node| Survivor {
            name: node_name(node),
            storage: Arc::new(self.disk(node).open()),
        };
        let stored =
            StoredCluster::read(survivor(node), others.into_iter().map(survivor).collect())?;
        let config = self.config(node, 0);
        let access = PeerAccess {
            bind: config.bind,
            tls: config.tls,
            peers: config.peers,
            round_trip_max: config.settings.round_trip_max,
            rng_seed: Some([node as u8; 32]),
        };
        let network = &self.inner.networks[node];
        let checked = stored.check_replaceable(access, network).await;
        network.close_all();
        if let Err(refusal) = checked {
            oracle.record(&node_name(node), refusal);
            return Ok(());
        }
        let (old_cluster, _) = stored.table().read().cluster().unwrap_or_default();
        let (report, next_publisher) = (stored.shards().to_vec(), oracle.new_publisher());
        oracle.record_disturbance(format_args!("{} forces a new cluster", node_name(node)));
        oracle
            .state()
            .forced_recovery
            .recovered(old_cluster, report, next_publisher);
        Ok(stored
            .force_new_cluster(
                &config.address,
                self.inner.options.seed as u32,
                (config.settings.wall_clock_ms)(),
            )
            .await?)
    }

    /// Takes the list of nodes that must be restarted to recover their data.
    pub(crate) fn take_pending_restarts(&self) -> Vec<usize> {
        std::mem::take(&mut self.inner.pending_restarts.borrow_mut())
    }

    /// Names the node that must detect a rollback before it routes with a restored disk, if any.
    pub(crate) fn set_evident_rollback(&self, node: Option<usize>) {
        self.inner.evident_rollback.set(node);
    }

    /// Reports a violation if a node detects a rollback although no backup was restored, or routes
    /// without having detected an evident one.
    fn check_rollback(&self, number: usize, node: &Node, oracle: &Oracle) {
        let is_restored = self.inner.damage.borrow()[number].rolled_back;
        let is_evident = is_restored && self.inner.evident_rollback.get() == Some(number);
        let status = node.metadata().rollback_status();
        let problem = match matches!(status, RollbackStatus::RolledBack { .. }) {
            true if !is_restored => "detected a data rollback, but no backup was restored",
            true if is_evident => return self.set_evident_rollback(None),
            false if is_evident && node.metadata().may_route() => "routes with rolled-back data",
            true | false => return,
        };
        let description = format_args!("{} {problem}", node_name(number));
        oracle.report_violation("nodes-start", description);
    }

    /// Returns whether a fault has corrupted a node's disk, or rolled it back.
    pub(crate) fn is_damaged(&self, node: usize) -> bool {
        let damage = &self.inner.damage.borrow()[node];
        !damage.corrupted.is_empty() || damage.rolled_back || damage.lost_state
    }

    /// Discards a node's data and schedules a restart with an empty disk.
    fn quarantine(&self, node: usize, oracle: &Oracle) {
        oracle.record_disturbance(format_args!("{} quarantines its data", node_name(node)));
        oracle.node_faulted(node, oracle.now() + QUARANTINE_FAULT_DURATION);
        oracle.set_table_damaged(node, false);
        let mut damage = self.inner.damage.borrow_mut();
        damage[node] = DiskDamage {
            rejoins: true,
            ..DiskDamage::default()
        };
        drop(damage);
        self.inner.backups.borrow_mut()[node] = None;
        self.replace_disk(node);
        self.request_start(node);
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
                        Ok(None) => {}
                        Ok(Some(RecoveryEvent::Restart)) => cluster.request_start(node),
                        Ok(Some(RecoveryEvent::Quarantine { .. })) => {
                            cluster.quarantine(node, &oracle);
                        }
                        Err(error) if oracle.is_faulted(node) => {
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

    /// Runs one node process from startup to exit. Returns the recovery that made it exit, if any.
    async fn run(
        &self,
        number: usize,
        oracle: &Oracle,
    ) -> Result<Option<RecoveryEvent>, Box<dyn std::error::Error>> {
        let start = oracle.node_starts(number);
        self.inner.commands.borrow_mut()[number].clear();
        self.inner.damage.borrow_mut()[number].detected = false;
        // The operating system would have closed the previous process's sockets.
        self.inner.networks[number].close_all();
        self.force_if_requested(number, oracle).await?;
        let mut config = self.config(number, start);
        if oracle.phase() > Phase::Forming && self.disk(number).used_bytes() == 0 {
            // This process replays the whole metadata log. With an extreme limit, hundreds of those entries
            // would be large, and their simulated durations alone would exceed the time for a recovery.
            config.settings.entry_records_max = warren_node::Settings::default().entry_records_max;
        }
        let (storage, network) = (
            Arc::new(self.disk(number).open()),
            Arc::new(self.inner.networks[number].clone()),
        );
        start_clock_drift(self.inner.options.machines[number].drift);
        let node = Node::start(
            config,
            storage.clone(),
            network,
            warren_node::Runtimes::current(self.inner.options.machines[number].threads),
        );
        let node = match node.await {
            Ok(node) => node,
            Err(error) => {
                let Some(corruption) = error.corruption(&*storage) else {
                    return Err(error.into());
                };
                let reason = corruption.to_string();
                oracle.record(
                    &node_name(number),
                    format_args!("failed to start: {reason}"),
                );
                oracle.check_quarantine(number, &reason, self);
                return Ok(Some(RecoveryEvent::Quarantine { reason }));
            }
        };
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, AMQP_PORT)).await?;
        let stream_listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, STREAM_PORT)).await?;
        let mqtt_listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, MQTT_PORT)).await?;
        let stomp_listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, STOMP_PORT)).await?;
        oracle.node_up(number, node.clone());
        if self.inner.options.operator.is_some() {
            tokio::task::spawn_local(shard_probe::run(number, node.clone(), oracle.clone()));
        }
        let (observed, observer, cluster) = (node.clone(), oracle.clone(), self.clone());
        let mut stop = Box::pin(async move {
            let mut forgotten = None;
            loop {
                observer.observe_node(number, &observed);
                if observed.storage_corruption().is_some() {
                    cluster.inner.damage.borrow_mut()[number].detected = true;
                }
                cluster.check_rollback(number, &observed, &observer);
                if let Some(gone) = cluster.to_forget().filter(|gone| forgotten != Some(*gone)) {
                    forgotten = Some(gone);
                    tokio::task::spawn_local(forget(cluster.clone(), observed.clone(), gone));
                }
                match cluster.next_command(number) {
                    Some(NodeCommand::Stop) => return,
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
        let host = SimulatedHost(self.disk(number));
        let mut recovery = Box::pin(node.wait_for_recovery(&host));
        let end = loop {
            tokio::select! {
                biased;
                () = &mut stop => break None,
                event = &mut recovery => break Some(event),
                accepted = listener.accept() => {
                    let (stream, peer) = accepted?;
                    tokio::spawn(node.clone().serve(stream, peer));
                }
                accepted = stream_listener.accept() => {
                    let ((stream, peer), node) = (accepted?, node.clone());
                    tokio::spawn(async move {
                        node.serve_stream_protocol(stream, origin(peer), &Default::default()).await
                    });
                }
                accepted = mqtt_listener.accept() => {
                    let (stream, peer) = accepted?;
                    tokio::spawn(node.clone().serve_mqtt(stream, origin(peer), Carrier::Socket));
                }
                accepted = stomp_listener.accept() => {
                    let (stream, peer) = accepted?;
                    tokio::spawn(node.clone().serve_stomp(stream, origin(peer), Carrier::Socket));
                }
            }
        };
        if let Some(RecoveryEvent::Quarantine { reason }) = &end {
            oracle.check_quarantine(number, reason, self);
        }
        oracle.node_stops(number);
        drop((listener, stream_listener, mqtt_listener, stomp_listener));
        if end == Some(RecoveryEvent::Restart) {
            let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, node.shutdown()).await;
        } else {
            node.shutdown().await;
        }
        // The process has exited, so its sockets are closed.
        self.inner.networks[number].close_all();
        oracle.node_stopped(number);
        oracle.record(&node_name(number), "stopped gracefully");
        Ok(end)
    }
}

fn origin(peer: SocketAddr) -> ConnectionOrigin {
    ConnectionOrigin {
        peer,
        local: None,
        tls: None,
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
        // If this fails, the shard keeps the default number of replicas.
        let name = format!("replicas.{shard}");
        shard_probe::declare_in_shard(&node, ShardId(shard), name, &arguments).await;
    }
}

/// Removes a node from the cluster, retrying until it is gone or replaced.
async fn forget(cluster: Cluster, node: Arc<Node>, gone: usize) {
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
        let Some(known) = known.filter(|_| cluster.to_forget() == Some(gone)) else {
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

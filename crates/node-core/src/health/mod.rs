//! This node's faults, and its reactions to them.
//!
//! [`Health`] runs the [detectors](detect) on a timer, and sends the result to all peers when it changes.
//! It names each finding as a [`Fault`], and the [`policy`] derives the node's stance from
//! those. This module then moves the metadata leadership, and the placer the shards. The Raft groups act
//! on hung disks and stalled threads through [`NodeHealth`].
//!
//! Invariants:
//! - Leadership moves only to a node without the fault, so it moves once however long that lasts.
//! - A node asks for its shards back only after the fault has been absent for a [`hold_down`].
//!
//! Cost: four wake-ups per second, and one small log write every two seconds while the log is idle.
//! Nothing is sent while nothing changes.

pub mod detect;
pub mod faults;
mod fitness;
mod hold_down;
mod link_findings;
mod lost_elections;
mod policy;

use crate::cluster::Cluster;
use crate::cluster::broadcast::StateBroadcaster;
use crate::cluster::wire::{NodeCondition, NodeMessage};
use detect::disk::{DiskMonitor, DiskReport};
use detect::lossy_links::LossReports;
use detect::threads::ThreadMonitor;
use detect::timed_storage::TimedStorage;
use faults::Fault;
use link_findings::{LinkExaminer, LinkFindings};
use lost_elections::LostElections;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{DiskState, HeartbeatSchedule, NodeHealth, TransferReason};
use warren_model::{NodeId, ShardId};
use warren_storage::Storage;
use warren_transport::ShardThreads;

const TICK: Duration = HeartbeatSchedule::CHECK_INTERVAL;
/// Minimum interval between two transfers of the metadata leadership.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(2);

/// A node's partial failures and recent elections, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthReport {
    /// The state of the node's disk.
    pub disk: DiskReport,
    /// The names of the peers that report a hung disk. Such a node is soon marked down, and is then
    /// no longer asked for its own report.
    pub hung_peers: Vec<String>,
    /// The names of the members to which the node has no link, although other nodes reach them.
    pub broken_links: Vec<String>,
    /// The names of the members to which the node keeps losing packets, with the loss in percent.
    pub lossy_links: Vec<(String, u64)>,
    /// The recent unplanned elections that the node has recorded, by shard. `None` stands for the
    /// metadata group.
    pub recent_elections: Vec<(Option<u16>, u64)>,
    /// The unplanned elections that the node has recorded since it started.
    pub elections: u64,
    /// The seconds until the node asks for its shards again, if its slow disk has cost it an election.
    pub leadership_retry_s: Option<u64>,
}

/// This node's partial failures, and those that its peers report.
pub struct Health {
    cluster: Arc<Cluster>,
    /// The timed storage, below the data generations: a probe is no Raft write.
    storage: Arc<dyn Storage>,
    disk: Arc<DiskMonitor>,
    /// The part that the Raft groups read.
    pub shared: Arc<NodeHealth>,
    /// The last report of each linked peer.
    peers: Mutex<BTreeMap<NodeId, NodeCondition>>,
    /// When the link to each linked peer came up.
    linked_at: Mutex<BTreeMap<NodeId, Instant>>,
    findings: Mutex<LinkFindings>,
    lost_elections: Mutex<LostElections>,
    broadcaster: StateBroadcaster<NodeCondition>,
    loss_reports: Mutex<LossReports>,
    loss_broadcaster: StateBroadcaster<Vec<NodeId>>,
}

/// The parts of [`Health`] that the storage and the Raft groups need before the node exists.
pub struct HealthHandles {
    /// The node's storage, with its operations timed.
    pub storage: Arc<dyn Storage>,
    disk: Arc<DiskMonitor>,
    pub shared: Arc<NodeHealth>,
}

impl HealthHandles {
    pub fn new(engine: Arc<dyn Storage>) -> Self {
        let disk = Arc::<DiskMonitor>::default();
        Self {
            storage: Arc::new(TimedStorage::new(engine, disk.clone())),
            disk,
            shared: Arc::default(),
        }
    }
}

impl Health {
    pub fn new(cluster: Arc<Cluster>, handles: HealthHandles) -> Self {
        let HealthHandles {
            storage,
            disk,
            shared,
        } = handles;
        Self {
            cluster,
            storage,
            disk,
            shared,
            peers: Mutex::default(),
            linked_at: Mutex::default(),
            findings: Mutex::default(),
            lost_elections: Mutex::default(),
            broadcaster: StateBroadcaster::default(),
            loss_reports: Mutex::default(),
            loss_broadcaster: StateBroadcaster::default(),
        }
    }

    /// Returns this node's partial failures and recent elections.
    pub fn report(&self) -> HealthReport {
        let broken = self.findings.lock().broken.clone();
        let mut hung: Vec<NodeId> = self.peers.lock().keys().copied().collect();
        hung.retain(|peer| self.has_hung_disk(*peer));
        let elections = self.shared.elections();
        let recent = elections.recent().into_iter();
        let loss = self.cluster.packet_loss.read().clone();
        let with_name = |(node, percent)| Some((self.names([&node]).pop()?, percent));
        let retry_in = self.lost_elections.lock().retry_in(Instant::now());
        HealthReport {
            leadership_retry_s: retry_in.map(|time| time.as_secs() + 1),
            disk: self.disk.report(),
            hung_peers: self.names(&hung),
            broken_links: self.names(&broken),
            lossy_links: loss.into_iter().filter_map(with_name).collect(),
            recent_elections: recent
                .map(|(shard, count)| (shard.map(|shard| shard.0), count as u64))
                .collect(),
            elections: elections.total(),
        }
    }

    /// Whether a linked peer routes while this node does not. The cluster may then have made changes
    /// that this node lacks.
    pub fn is_behind_peers(&self) -> bool {
        !self.cluster.metadata().may_route()
            && self.peers.lock().values().any(|peer| peer.may_route)
    }

    /// Returns the linked peers that report a lease.
    pub fn routing_peers(&self) -> Vec<NodeId> {
        let peers = self.peers.lock();
        let routing = peers.iter().filter(|(_, peer)| peer.may_route);
        routing.map(|(node, _)| *node).collect()
    }

    /// Describes the failure of the storage, or of a disk that hangs.
    pub fn storage_failure(&self) -> Option<String> {
        let stance = self.stance();
        let is_of_storage =
            |fault: &&Fault| matches!(fault, Fault::FailedStorage(_) | Fault::HungDisk { .. });
        stance
            .unhealthy()
            .filter(is_of_storage)
            .map(Fault::to_string)
    }

    /// Whether this node gives up its leaderships because of packet loss.
    pub fn is_lossy(&self) -> bool {
        self.findings.lock().is_lossy
    }

    /// Returns the shards to ask for now, among the `wanted` ones that another node leads in the given
    /// terms. A node with a slow disk backs off after it has lost their elections.
    pub fn select_leadership_requests(&self, wanted: Vec<(ShardId, u64)>) -> Vec<ShardId> {
        // A candidate syncs twice before its first heartbeat.
        let is_disk_slow = self.disk.recent_sync_time() >= self.cluster.timing().shard_lease / 4;
        let mut lost = self.lost_elections.lock();
        lost.select(wanted, is_disk_slow, Instant::now())
    }

    /// Whether `from`, which may be this node, reports that its link to `to` is broken.
    pub fn is_link_broken(&self, from: NodeId, to: NodeId) -> bool {
        if from == self.cluster.id() {
            return self.findings.lock().broken.contains(&to);
        }
        let lacks_link = |peer: &NodeCondition| peer.has_broken_link && !peer.linked.contains(&to);
        from != to && self.peers.lock().get(&from).is_some_and(lacks_link)
    }

    /// Whether a node, which may be this one, is reachable and not known to have a hung disk.
    pub fn is_usable(&self, node: NodeId) -> bool {
        let is_reachable = node == self.cluster.id() || self.cluster.linked_peers().contains(&node);
        is_reachable && !self.has_hung_disk(node)
    }

    /// Whether `voters` could commit entries by themselves: one of the usable ones is linked to
    /// enough others for a majority. A node that has not reported its links is assumed to have all.
    pub fn could_commit(&self, voters: &[NodeId]) -> bool {
        let usable = voters.iter().copied().filter(|node| self.is_usable(*node));
        let usable: Vec<NodeId> = usable.collect();
        let peers = self.peers.lock();
        usable.iter().any(|leader| {
            let report = peers.get(leader);
            let is_linked = |node: &&NodeId| {
                *node == leader || report.is_none_or(|report| report.linked.contains(*node))
            };
            usable.iter().filter(is_linked).count() * 2 > voters.len()
        })
    }

    fn has_hung_disk(&self, node: NodeId) -> bool {
        if node == self.cluster.id() {
            return self.disk.state() == DiskState::Hung;
        }
        self.shared.is_peer_disk_hung(node)
    }

    /// Records a peer's report, or forgets it when the link is lost.
    pub fn set_peer_condition(&self, peer: NodeId, condition: Option<NodeCondition>) {
        match &condition {
            Some(condition) => {
                let accepts = condition.accepts_leadership && condition.disk != DiskState::Hung;
                self.cluster.queue_hosts.record_report(peer, accepts);
            }
            None => {
                self.loss_reports.lock().remove(&peer);
                self.linked_at.lock().remove(&peer);
            }
        }
        let mut peers = self.peers.lock();
        let disk = condition.as_ref().map(|condition| condition.disk);
        self.shared.set_peer_disk(peer, disk);
        match condition {
            Some(condition) => peers.insert(peer, condition),
            None => peers.remove(&peer),
        };
        drop(peers);
        self.publish_fitness();
    }

    fn publish_fitness(&self) {
        let fully_linked = self.findings.lock().fully_linked.clone();
        let peers = self.peers.lock();
        self.shared
            .set_peer_fitness(fitness::of_peers(&peers, &fully_linked));
    }

    /// Records the nodes to which `from` keeps losing packets.
    pub fn set_lossy_links(&self, from: NodeId, to: Vec<NodeId>) {
        self.loss_reports.lock().insert(from, to);
    }

    /// Records that a peer has just been linked, and sends it this node's last reports.
    pub fn send_condition_to(&self, peer: NodeId) {
        self.linked_at.lock().insert(peer, Instant::now());
        self.broadcaster.resend(|condition| {
            let message = NodeMessage::Condition(Box::new(condition.clone()));
            self.cluster.send_to_node(peer, message);
        });
        self.loss_broadcaster.resend(|lossy| {
            self.cluster
                .send_to_node(peer, NodeMessage::LossyLinks(lossy.clone()));
        });
    }

    /// Reports at once that this node is stopping, so that it gets no more leaderships or queues.
    pub fn announce_stop(&self) {
        self.cluster.local.announce_stop();
        self.broadcast();
    }

    /// Examines the node until it is dropped. Must run on a thread that never waits for the disk.
    pub async fn run(health: Weak<Self>, threads: ShardThreads, schedule: Arc<HeartbeatSchedule>) {
        let mut threads = ThreadMonitor::new(threads);
        let (mut examiner, mut next_transfer) = (LinkExaminer::default(), Instant::now());
        loop {
            schedule.sleep_aligned(TICK).await;
            let Some(health) = health.upgrade() else {
                return;
            };
            let now = Instant::now();
            health.disk.examine(now, &health.shared);
            let local = &health.cluster.local;
            threads.examine(&health.shared, |thread| local.is_opening_queues(thread));
            health.examine_links(&mut examiner, now);
            // A node that has yet to join has no work to hand over.
            if health.cluster.metadata().table().has_served_level() {
                health.broadcast();
                if !health.cluster.local.is_stopping() {
                    health.disk.probe_if_idle(&*health.storage, now);
                }
            }
            if now >= next_transfer && health.transfer_metadata_leadership() {
                next_transfer = now + TRANSFER_INTERVAL;
            }
        }
    }

    fn broadcast(&self) {
        let stance = self.stance();
        let mut condition = NodeCondition {
            disk: self.disk.state(),
            linked: self.reportable_links(),
            has_broken_link: stance.shard_transfer(TransferReason::BrokenLink).is_some(),
            led_shards: self.led_shards(),
            accepts_leadership: stance.accepts_leadership(),
            may_route: self.cluster.metadata().may_route(),
        };
        self.broadcaster.update(
            || {
                // Read under the lock, or a concurrent report could undo the announcement.
                condition.accepts_leadership &= !self.cluster.local.has_announced_stop();
                condition
            },
            |condition| {
                let message = NodeMessage::Condition(Box::new(condition.clone()));
                self.cluster.send_to_linked(&message);
            },
        );
    }

    fn reportable_links(&self) -> Vec<NodeId> {
        let mut linked = self.cluster.linked_peers();
        let linked_at = self.linked_at.lock();
        linked.retain(|peer| {
            let age = linked_at.get(peer).map_or(Duration::MAX, Instant::elapsed);
            let silence = self.cluster.silent_for(*peer).unwrap_or_default();
            detect::links::is_reportable(age, silence, self.cluster.timing())
        });
        linked
    }

    /// Starts a transfer of the metadata leadership if a fault calls for one, and returns whether it
    /// did.
    fn transfer_metadata_leadership(&self) -> bool {
        let metadata = self.cluster.metadata();
        if metadata.leader() != Some(self.cluster.id()) {
            return false;
        }
        let stance = self.stance();
        let Some((reason, cause)) = stance.metadata_transfer() else {
            return false;
        };
        let to = metadata.begin_transfer(reason);
        if let Some(to) = to {
            tracing::warn!(%to, cause = cause.to_string(), "transferring the metadata leadership");
        }
        to.is_some()
    }

    fn led_shards(&self) -> Vec<ShardId> {
        let led = self.cluster.leaders().led_by(self.cluster.id());
        led.into_iter().map(|(shard, _)| shard).collect()
    }

    fn names<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<String> {
        let table = self.cluster.metadata().table().read();
        let records = nodes.into_iter().filter_map(|node| table.node(*node));
        records.map(|record| record.name.clone()).collect()
    }
}

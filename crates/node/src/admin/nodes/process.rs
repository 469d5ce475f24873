//! Information about a node's process and peer links, for the admin API.

use super::certificates::Certificate;
use super::identity::IdentityReport;
use super::integrity::IntegrityReport;
use super::process_usage::ProcessUsage;
use crate::admin::Admin;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use warren_memory::PoolUsage;
use warren_node_clients::registry::ConsumerLeak;
use warren_node_core::alarms::status::DiskAlarmScope;
use warren_node_core::cluster::clock::ClockStatus;
use warren_node_core::config::ProcessFiles;
use warren_node_core::health::HealthReport;
use warren_node_core::stats::deleted_queues::StuckDeadLetters;
use warren_node_core::stats::losses::Loss;
use warren_node_core::stats::meter::MessageStats;
use warren_node_core::stats::unroutable::UnroutableMessages;
use warren_node_shards::placement::lag::ReplicaLag;
use warren_node_shards::placement::moves::ReplicaMove;
use warren_transport::ClassTraffic;

/// The state and resource usage of a node's process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeInfo {
    /// Milliseconds since the node was started.
    pub uptime_ms: u64,
    /// How the node's wall clock compares with the cluster's time.
    pub clock: ClockStatus,
    /// See [`Admin::backup_stored_ms`].
    pub backup_stored_ms: Option<u64>,
    /// Operating system process id.
    pub os_pid: u32,
    /// Number of CPUs available to the process.
    pub processors: u64,
    /// Resident memory in bytes.
    pub memory_used: u64,
    /// File descriptors in use.
    pub fd_used: u64,
    /// File descriptor limit.
    pub fd_total: u64,
    /// Maximum number of client sockets; `None` if only `fd_total` limits them.
    pub sockets_max: Option<u64>,
    /// Whether the node's memory alarm is active.
    pub alarm: bool,
    /// Whether that alarm blocks only the virtual hosts that hold a large share.
    pub spares_small_holders: bool,
    /// Whether the node's disk alarm is active.
    pub low_on_disk: bool,
    /// The publishers that the cluster's disk alarms block, as far as the node knows.
    pub disk_alarm_scope: DiskAlarmScope,
    /// Message bytes held in memory.
    pub queued_bytes: u64,
    /// The value of `queued_bytes` that raises the memory alarm.
    pub queued_bytes_limit: u64,
    /// The limit on all memory pools together.
    pub memory_ceiling: u64,
    /// The state of each memory pool.
    pub memory_pools: Vec<PoolUsage>,
    /// Open client connections.
    pub connections: u64,
    /// Churn since startup, keyed by RabbitMQ's names.
    pub churn: MessageStats,
    /// Bytes received from clients.
    pub received_bytes: u64,
    /// Bytes sent to clients.
    pub sent_bytes: u64,
    /// Whether clients are offered a login without credentials.
    pub offers_anonymous_login: bool,
    /// Message statistics of the node's clients.
    pub stats: MessageStats,
    /// Protocol and address of listeners other than those in the routing table.
    pub listeners: Vec<(String, String)>,
    /// The paths of the WebSocket listeners.
    pub websocket_paths: warren_node_core::config::WebSocketPaths,
    /// Whether the node can route and therefore serves clients.
    #[serde(rename = "serves")]
    pub is_serving: bool,
    /// The storage failure, if one has occurred or the disk hangs.
    pub storage_failure: Option<String>,
    /// The state of the disk, broken links and recent elections.
    pub health: HealthReport,
    /// Describes a local replica that failed to open or has stopped, if there is one.
    pub replica_failure: Option<String>,
    /// Number of shards with a replica on this node; `None` until the stored replicas have been
    /// scanned after startup.
    #[serde(rename = "shards_held")]
    pub replicas: Option<u64>,
    /// Number of shards that the node leads.
    pub shards_led: u64,
    /// Replicas of those shards that are not yet where the ring places them.
    pub replica_moves: Vec<ReplicaMove>,
    /// Replicas of those shards that lack log entries.
    pub replica_lags: Vec<ReplicaLag>,
    /// Exchanges to which the node's clients recently published unroutable messages.
    pub unroutable: Vec<UnroutableMessages>,
    /// Exchanges that did not exist when the node's clients recently published to them.
    pub missing_exchanges: Vec<UnroutableMessages>,
    /// The queues to which the node's clients keep adding consumers.
    pub consumer_leaks: Vec<ConsumerLeak>,
    /// The largest deleted queues whose dead letters make no progress.
    pub stuck_dead_letters: Vec<StuckDeadLetters>,
    /// The messages that the node's queue leaders have discarded, by the name of the reason.
    pub discarded: BTreeMap<String, u64>,
    /// The recent losses that no setting or request called for.
    pub losses: Vec<Loss>,
    /// Corrupt, differing and quarantined data.
    pub integrity: IntegrityReport,
    /// Refused links, and other conflicts with the peers.
    pub identity: IdentityReport,
    /// Warren version.
    pub version: String,
    /// Number of threads.
    pub threads: u64,
    /// Thread limit of the process's user, or else of the host.
    pub threads_total: Option<u64>,
    /// Tasks waiting for a thread on the runtime that serves clients and queues.
    pub run_queue: u64,
    /// Free bytes on the data volume, if known.
    pub disk_free: Option<u64>,
    /// The value of `disk_free` below which the disk alarm is raised.
    pub disk_free_limit: u64,
    /// The part of `disk_free` that counts as used: messages in flight, planned moves and the reserve.
    pub disk_pending: u64,
    /// Whether the disk alarm lasts only because the node's replicas have fallen behind.
    pub is_disk_alarm_held: bool,
    /// The shards whose replicas on the node have recently had no room to catch up.
    pub shards_without_room: Vec<u16>,
    /// The configured `disk_free_limit`, if an operator has replaced it at run time.
    pub overridden_disk_limit: Option<u64>,
    /// The size of the page files of in-memory queues.
    pub paged_bytes: u64,
    /// The free inodes, if they are too few for publishers.
    pub scarce_inodes: Option<u64>,
    /// The connections with the most channels, if they have suspiciously many.
    pub crowded_connections: Vec<CrowdedConnection>,
    /// Traffic on each peer link.
    pub links: Vec<PeerTraffic>,
    /// Paths that the process reads and writes.
    pub files: ProcessFiles,
    /// The current log level, unless the node does not control its process's log.
    pub log_level: Option<String>,
    /// The certificates that the node presents.
    pub certificates: Vec<Certificate>,
    /// The CAs that the node trusts on peer links.
    pub authorities: Vec<Certificate>,
}

/// A connection with at least [`Self::CHANNELS_MIN`] open channels.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CrowdedConnection {
    /// The connection's name.
    pub name: String,
    /// The name that the application has given to it.
    pub client_name: Option<String>,
    /// Its user.
    pub user: String,
    /// Its open channels.
    pub channels: u64,
}

impl CrowdedConnection {
    /// More than the usual channel pools have, and a quarter of the default `channel_max`.
    pub const CHANNELS_MIN: u64 = 500;
    const LISTED_MAX: usize = 5;
}

/// Traffic on one peer link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerTraffic {
    /// The peer's name.
    pub peer: String,
    /// Bytes received from the peer.
    pub received_bytes: u64,
    /// Bytes sent to the peer.
    pub sent_bytes: u64,
}

/// The status of one peer link.
#[derive(Clone, Debug)]
pub struct PeerConnectionStatus {
    /// The peer's name.
    pub peer: String,
    /// Round-trip time.
    pub rtt: Duration,
    /// Time since the link was established.
    pub age: Duration,
    /// Bytes waiting to be sent.
    pub queued_bytes: usize,
    /// Datagram bytes received.
    pub received_bytes: u64,
    /// Datagram bytes sent.
    pub sent_bytes: u64,
    /// Packets that were lost and retransmitted.
    pub lost_packets: u64,
    /// Open connections between the shard threads of the two nodes.
    pub thread_links: usize,
    /// Frame counts per traffic class.
    pub classes: Vec<ClassTraffic>,
}

impl Admin {
    /// Returns the status of all peer links.
    pub fn links(&self) -> Vec<PeerConnectionStatus> {
        let links = self.cluster.links();
        links
            .into_iter()
            .map(|link| PeerConnectionStatus {
                peer: link.hello.name,
                rtt: link.rtt,
                age: link.since.elapsed(),
                queued_bytes: link.queued_bytes,
                received_bytes: link.received_bytes,
                sent_bytes: link.sent_bytes,
                lost_packets: link.lost_packets,
                thread_links: link.thread_links,
                classes: link.classes.into(),
            })
            .collect()
    }

    fn link_traffic(&self) -> Vec<PeerTraffic> {
        let links = self.cluster.links();
        let traffic = links.into_iter().map(|link| PeerTraffic {
            peer: link.hello.name,
            received_bytes: link.received_bytes,
            sent_bytes: link.sent_bytes,
        });
        traffic.collect()
    }

    fn crowded_connections(&self) -> Vec<CrowdedConnection> {
        let mut found = self.registry.with_channels(CrowdedConnection::CHANNELS_MIN);
        found.sort_by_key(|(_, channels)| std::cmp::Reverse(*channels));
        let listed = found.into_iter().take(CrowdedConnection::LISTED_MAX);
        let described = listed.map(|(entry, channels)| CrowdedConnection {
            name: entry.info.name.clone(),
            client_name: entry.info.client_name(),
            user: entry.info.user.clone(),
            channels,
        });
        described.collect()
    }

    /// Returns information about this node's process.
    pub fn process(&self) -> NodeInfo {
        let (received_bytes, sent_bytes) = self.registry.traffic();
        let unopened = *self.placement.inbox.unopened.lock();
        let health = &self.placement.health;
        // Peers receive these figures, and a seeded run must send the same packets each time.
        let usage = match self.cluster.local.config.seed {
            Some(_) => ProcessUsage::default(),
            None => ProcessUsage::read(),
        };
        let disk = self.alarms.disk_status();
        let scarce_inodes = disk.and_then(|disk| {
            let free = disk.volume.free.files;
            (free < (disk.pending() + disk.watermark()).files).then_some(free)
        });
        NodeInfo {
            disk_pending: disk.map_or(0, |disk| disk.pending().bytes),
            is_disk_alarm_held: self.alarms.low().disk
                && disk.is_some_and(|disk| disk.publisher_headroom().is_some()),
            shards_without_room: self.alarms.shards_without_room(),
            overridden_disk_limit: self.alarms.overridden_disk_limit(),
            paged_bytes: self.counters.paged_bytes.load(Ordering::Relaxed),
            scarce_inodes,
            crowded_connections: self.crowded_connections(),
            uptime_ms: u64::try_from(self.cluster.local.started.elapsed().as_millis())
                .unwrap_or(u64::MAX),
            clock: self.cluster.clock.status(),
            backup_stored_ms: self.backup_stored_ms(),
            os_pid: usage.pid,
            processors: usage.processors,
            memory_used: usage.memory,
            fd_used: usage.descriptors,
            fd_total: usage.descriptors_max,
            sockets_max: self.registry.sockets.limit(),
            alarm: self.alarms.low().memory,
            spares_small_holders: self.alarms.spares_small_holders(),
            low_on_disk: self.alarms.low().disk,
            disk_alarm_scope: self.alarms.disk_alarm_scope(),
            queued_bytes: self.alarms.memory.message_bytes(),
            queued_bytes_limit: self.alarms.memory.alarm_threshold(),
            memory_ceiling: self.alarms.memory.ceiling(),
            memory_pools: self.alarms.memory.usage(),
            connections: self.registry.open_count() as u64,
            churn: self.counters.churn.stats(),
            received_bytes,
            sent_bytes,
            offers_anonymous_login: self.cluster.settings().auth.anonymous.is_some(),
            stats: self.counters.message_stats(),
            listeners: self.cluster.local.listeners.lock().clone(),
            websocket_paths: self.cluster.settings().websocket_paths.clone(),
            is_serving: self.cluster.metadata().may_route()
                && !*self.cluster.local.importing_definitions.borrow()
                && !self.cluster.local.is_stopping()
                && health.stance().not_serving().is_none(),
            storage_failure: health.storage_failure(),
            health: health.report(),
            replica_failure: self.placement.replica_failure(),
            replicas: unopened.map(|more| (self.shards.shards().len() + more) as u64),
            shards_led: self.cluster.leaders().led_by(self.cluster.id()).len() as u64,
            replica_moves: self.placement.replica_moves(),
            replica_lags: self.placement.replica_lags(),
            consumer_leaks: self.registry.consumer_leaks(),
            stuck_dead_letters: self.counters.deleted_queues.stuck(),
            discarded: (self.counters.discarded().nonzero())
                .map(|(reason, messages)| (reason.name().to_owned(), messages))
                .collect(),
            losses: self.counters.losses.recent(Instant::now()),
            missing_exchanges: self.counters.missing_exchanges.recent(Instant::now()),
            unroutable: self.counters.unroutable.recent(Instant::now()),
            integrity: self.integrity(),
            identity: self.identity(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            threads: usage.threads,
            threads_total: usage.threads_max,
            run_queue: self.cluster.local.run_queue_depth() as u64,
            disk_free: disk.map(|disk| disk.volume.free.bytes),
            disk_free_limit: self.alarms.disk_free_limit(),
            links: self.link_traffic(),
            files: self.cluster.local.config.files.clone(),
            log_level: self.log_level(),
            certificates: self.certificates.read().clone(),
            authorities: self.authorities.read().clone(),
        }
    }
}

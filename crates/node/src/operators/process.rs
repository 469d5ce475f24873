//! A node's process and its links, as operators see them.

use crate::config::ProcessFiles;
use crate::node::counters::meter::MessageStats;
use crate::operators::Admin;
use crate::sessions::alarms::FreeDiskProbe;
use crate::shards::moves::ReplicaMove;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use warren_transport::{ClassTraffic, Transport};

/// A node's process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeInfo {
    /// Milliseconds since the node was started.
    pub uptime_ms: u64,
    /// The process's id.
    pub os_pid: u32,
    /// Processors that it may use.
    pub processors: u64,
    /// Resident memory in bytes.
    pub memory_used: u64,
    /// File descriptors in use.
    pub fd_used: u64,
    /// File descriptors that it may use.
    pub fd_total: u64,
    /// Publishers are blocked.
    pub alarm: bool,
    /// Too little disk space is free.
    pub low_on_disk: bool,
    /// Record bytes in its queues.
    pub queued_bytes: u64,
    /// So many raise the alarm.
    pub queued_bytes_limit: u64,
    /// Open client connections.
    pub connections: u64,
    /// Churn since its start, by RabbitMQ's names.
    pub churn: MessageStats,
    /// Bytes from its clients.
    pub received_bytes: u64,
    /// Bytes to its clients.
    pub sent_bytes: u64,
    /// Messages of its clients.
    pub stats: MessageStats,
    /// Listeners beside those that the table shows: protocol and address.
    pub listeners: Vec<(String, String)>,
    /// Whether it may route, so that it serves clients.
    pub serves: bool,
    /// How its storage has failed, if it has.
    pub storage_failure: Option<String>,
    /// Shards of which it has a replica now; none until it knows those from before its start.
    #[serde(rename = "shards_held")]
    pub replicas: Option<u64>,
    /// Shards that it leads now.
    pub shards_led: u64,
    /// Replicas of these that are not yet where the ring wants them.
    pub replica_moves: Vec<ReplicaMove>,
    /// Its release.
    pub version: String,
    /// Threads.
    pub threads: u64,
    /// Threads that its user may have, or the machine.
    pub threads_total: Option<u64>,
    /// Tasks that wait for a thread of those that serve clients and queues.
    pub run_queue: u64,
    /// Bytes that are free where its data lies, if that can be told.
    pub disk_free: Option<u64>,
    /// Fewer than so many raise the alarm.
    pub disk_free_limit: u64,
    /// Its links to other nodes.
    pub links: Vec<LinkTraffic>,
    /// The files that it reads and writes.
    pub files: ProcessFiles,
}

/// The traffic of a node's link to another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkTraffic {
    /// The other node's name.
    pub peer: String,
    /// Bytes that came over it.
    pub received_bytes: u64,
    /// Bytes that went over it.
    pub sent_bytes: u64,
}

/// A link to another node.
#[derive(Clone, Debug)]
pub struct LinkStatus {
    /// The other node's name.
    pub peer: String,
    /// Round trip.
    pub rtt: Duration,
    /// How long it is up.
    pub age: Duration,
    /// Bytes that wait to be written.
    pub queued_bytes: usize,
    /// Bytes of datagrams that came over it.
    pub received_bytes: u64,
    /// Bytes of datagrams that went over it.
    pub sent_bytes: u64,
    /// Packets that were lost and sent again.
    pub lost_packets: u64,
    /// Frames by class of traffic.
    pub classes: Vec<ClassTraffic>,
}

impl Admin<'_> {
    /// The links to other nodes.
    pub fn links(self) -> Vec<LinkStatus> {
        let links = self
            .node
            .transport()
            .map_or_else(Vec::new, Transport::links);
        links
            .into_iter()
            .map(|link| LinkStatus {
                peer: link.hello.name,
                rtt: link.rtt,
                age: link.since.elapsed(),
                queued_bytes: link.queued_bytes,
                received_bytes: link.received_bytes,
                sent_bytes: link.sent_bytes,
                lost_packets: link.lost_packets,
                classes: link.classes.into(),
            })
            .collect()
    }

    fn link_traffic(self) -> Vec<LinkTraffic> {
        let links = self
            .node
            .transport()
            .map_or_else(Vec::new, Transport::links);
        let traffic = links.into_iter().map(|link| LinkTraffic {
            peer: link.hello.name,
            received_bytes: link.received_bytes,
            sent_bytes: link.sent_bytes,
        });
        traffic.collect()
    }

    /// This node's own process.
    pub fn process(self) -> NodeInfo {
        let (received_bytes, sent_bytes) = self.node.registry().traffic();
        let unopened = *self.node.placer_inbox.unopened.lock();
        NodeInfo {
            uptime_ms: u64::try_from(self.node.started().elapsed().as_millis()).unwrap_or(u64::MAX),
            os_pid: std::process::id(),
            processors: std::thread::available_parallelism().map_or(1, |n| n.get() as u64),
            memory_used: memory_used().unwrap_or(0),
            fd_used: std::fs::read_dir("/proc/self/fd").map_or(0, |all| all.count() as u64),
            fd_total: resource_limit("Max open files").unwrap_or(0),
            alarm: self.node.alarms().low().memory,
            low_on_disk: self.node.alarms().low().disk,
            queued_bytes: self.node.alarms().queued_bytes(),
            queued_bytes_limit: self.node.watermarks.memory_limit(),
            connections: self.node.registry().len() as u64,
            churn: self.node.counters().churn.stats(),
            received_bytes,
            sent_bytes,
            stats: self.node.counters().message_stats(),
            listeners: self.node.config().listeners.clone(),
            serves: self.node.metadata().may_route() && !self.node.is_stopping(),
            storage_failure: self.node.storage_failure().map(|error| error.to_string()),
            replicas: unopened.map(|more| (self.node.shards().shards().len() + more) as u64),
            shards_led: self.node.leaders().led_by(self.node.id()).len() as u64,
            replica_moves: self.node.placement().replica_moves(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            threads: threads().unwrap_or(0),
            threads_total: resource_limit("Max processes").or_else(host_thread_limit),
            run_queue: self.node.run_queue_depth() as u64,
            disk_free: self
                .node
                .config()
                .free_disk
                .as_ref()
                .and_then(FreeDiskProbe::free_bytes),
            disk_free_limit: self.node.watermarks.disk_free_limit(),
            links: self.link_traffic(),
            files: self.node.config().files.clone(),
        }
    }
}

/// Resident memory of this process.
fn memory_used() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    let kibibytes: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kibibytes * 1024)
}

/// Threads of this process.
fn threads() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("Threads:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// Threads that all processes of this machine may have.
fn host_thread_limit() -> Option<u64> {
    let most = std::fs::read_to_string("/proc/sys/kernel/threads-max").ok()?;
    most.trim().parse().ok()
}

/// This process's limit on a resource; none if it is unlimited.
fn resource_limit(resource: &str) -> Option<u64> {
    let limits = std::fs::read_to_string("/proc/self/limits").ok()?;
    let line = limits
        .lines()
        .find_map(|line| line.strip_prefix(resource))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_usage_is_read_from_procfs() {
        assert!(memory_used().unwrap() > 1 << 20);
        assert!(resource_limit("Max open files").unwrap() >= 64);
        assert!(threads().unwrap() >= 1);
        assert!(host_thread_limit().unwrap() > 1);
        assert_eq!(resource_limit("Max moons"), None);
    }
}

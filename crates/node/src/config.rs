//! A node's configuration.

use crate::sessions::alarms::FreeDiskProbe;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;
use warren_model::FeatureLevel;
use warren_model::command::PasswordHashing;
use warren_session::Limits;
use warren_transport::{PeerAddress, Tls};

/// A node's configuration; files and defaults are the server binary's business.
#[derive(Clone, Debug)]
pub struct Config {
    /// Name, unique in the cluster.
    pub name: String,
    /// Name of the cluster, to show to clients until it is given another one.
    pub cluster_name: String,
    /// Local UDP address of the links between nodes.
    pub bind: SocketAddr,
    /// `host:port` at which the other nodes reach that.
    pub address: String,
    /// `host:port` of AMQP, to show to people.
    pub amqp: String,
    /// `host:port` of HTTP, to show to people.
    pub http: String,
    /// Listeners beside those two, to show to people: protocol (`amqp/ssl`, `https`) and `host:port`.
    pub listeners: Vec<(String, String)>,
    /// The files that the process reads and writes, to show to people.
    pub files: ProcessFiles,
    /// The nodes that the cluster is founded with, this one among them.
    pub peers: Vec<PeerAddress>,
    /// This node has belonged to a cluster and lost its data: it joins one again, under a new identity, and founds none.
    pub rejoins: bool,
    /// Its data may be a copy of an earlier moment: it takes part only once all other nodes have
    /// said how far they have come.
    pub may_be_restored: bool,
    /// Shards of a cluster that this node founds.
    pub shards: u16,
    /// The newest level that this node knows: [`Level::NEWEST`], unless it plays an older release in a simulation.
    pub max_feature_level: FeatureLevel,
    /// Certificates for the links between nodes.
    pub tls: Tls,
    /// Where randomness comes from; `None`: the system. Given in simulation.
    pub seed: Option<u64>,
    /// Free space where the data lies; `None`: never low.
    pub free_disk: Option<FreeDiskProbe>,
    /// The settings that bound clients.
    pub settings: Settings,
    /// A user that the founder makes, with all permissions in vhost `/`: name and password.
    pub first_user: Option<(String, String)>,
}

/// Files of a node's process, by their whole paths.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessFiles {
    /// The folder of its data, if that lies in one.
    pub data_dir: Option<String>,
    /// The configuration files that it has read.
    pub config: Vec<String>,
    /// Where it logs to; `<stderr>` stands for standard error.
    pub log: Vec<String>,
}

/// Limits and waits.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The limits offered to clients.
    pub limits: Limits,
    /// How long a publish waits on a node that may not route before it is nacked, or its connection closed.
    pub unroutable_wait: Duration,
    /// Memory that the process may take.
    pub memory_bytes: u64,
    /// Record bytes that this node's queues may hold before publishers are blocked.
    pub memory_limit_bytes: u64,
    /// Bytes that must be free where the data lies, else publishers are blocked.
    pub disk_free_limit_bytes: u64,
    /// Users that may log in from loopback addresses only.
    pub loopback_users: Vec<String>,
    /// How passwords are hashed that are set from now on. The default is quick, for simulations and tests: servers take Argon2id.
    pub password_hashing: PasswordHashing,
    /// How many wrong logins a minute, from one address or as one user, are answered at once; later
    /// ones are answered late. 0: any number.
    pub login_failures_per_minute: u32,
    /// A user who publishes to an exchange needs write permission on each queue that a message goes
    /// to as well: queues without are left out.
    pub queue_write_checks: bool,
    /// Queues that `/metrics/per-object` may show; 0: it shows none.
    pub metrics_objects_max: usize,
    /// How much of the shards' logs is kept.
    pub logs: ShardLogLimits,
    /// Milliseconds since the Unix epoch, by which messages expire: the system's, or a
    /// simulation's.
    pub wall_clock_ms: fn() -> u64,
}

fn system_clock_ms() -> u64 {
    let since_epoch = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    since_epoch.as_millis() as u64
}

/// How much of a shard's log is kept. The usual sizes suit disks; a simulation takes smaller ones, so that checkpoints, purges and transfers of whole states
/// happen within its short time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShardLogLimits {
    /// Bytes of entries between checkpoints: what a restart has to apply again.
    pub checkpoint_bytes: u64,
    /// Bytes of entries that a shard's log may have before old messages move to the store.
    pub log_bytes_max: u64,
}

impl ShardLogLimits {
    /// The sizes that suit a disk of so many bytes: the logs of all shards take a third of it at
    /// most, and no more than is usual.
    pub fn for_disk(bytes: u64, shards: u16) -> Self {
        let (defaults, share) = (Self::default(), bytes / u64::from(shards.max(1)));
        Self {
            checkpoint_bytes: defaults.checkpoint_bytes.min(share / 8),
            log_bytes_max: defaults.log_bytes_max.min(share / 5),
        }
    }
}

impl Default for ShardLogLimits {
    fn default() -> Self {
        Self {
            checkpoint_bytes: 16 << 20,
            log_bytes_max: 64 << 20,
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            unroutable_wait: Duration::from_secs(5),
            memory_bytes: 2 << 30,
            memory_limit_bytes: 1 << 30,
            disk_free_limit_bytes: 50_000_000,
            loopback_users: vec!["guest".into()],
            password_hashing: PasswordHashing::SaltedSha256,
            login_failures_per_minute: 0,
            queue_write_checks: false,
            metrics_objects_max: 0,
            logs: ShardLogLimits::default(),
            wall_clock_ms: system_clock_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_logs_use_at_most_a_third_of_disk() {
        assert_eq!(
            ShardLogLimits::for_disk(4 << 30, 12),
            ShardLogLimits::default()
        );
        for (bytes, shards) in [(320 << 20, 12), (1 << 30, 12), (4 << 30, 64), (1 << 20, 0)] {
            let logs = ShardLogLimits::for_disk(bytes, shards);
            let all = (logs.checkpoint_bytes + logs.log_bytes_max) * u64::from(shards);
            assert!(all <= bytes / 3, "{bytes} {shards}: {logs:?}");
        }
    }
}

//! Node configuration, which the server binary or the simulator passes to `Node::start`.

use crate::spans::{SpanExport, SpanSink};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use warren_amqp091_session::Limits;
use warren_auth::AuthSettings;
use warren_consensus::LeaseClock;
use warren_memory::Amount;
use warren_model::QueueSettings;
use warren_model::command::PasswordHashing;
use warren_model::ring::NodeProfile;
use warren_model::{FeatureLevel, NodeId};
use warren_routing::{QueueView, Table};
use warren_shard_store::ShardLogLimits;
use warren_transport::{PeerAddress, RoundTripMax, ShardThreads, Tls};

/// Configuration of a node. The server binary handles configuration files and defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// Node name, unique within the cluster.
    pub name: String,
    /// Cluster name reported to clients, unless the `cluster_name` global parameter overrides it.
    pub cluster_name: String,
    /// Local UDP address for peer links.
    pub bind: SocketAddr,
    /// `host:port` at which peers reach `bind`.
    pub address: String,
    /// `host:port` of the AMQP listener, for display only.
    pub amqp: String,
    /// `host:port` of the HTTP listener, for display only.
    pub http: String,
    /// Additional listeners, for display only: protocol (`amqp/ssl`, `https`) and `host:port`.
    pub listeners: Vec<(String, String)>,
    /// Paths that the process reads and writes, for display only.
    pub files: ProcessFiles,
    /// The cluster's bootstrap members, including this node.
    pub peers: Vec<PeerAddress>,
    /// Whether this node was a cluster member and lost its data. If so, it joins under a new
    /// identity and never bootstraps a cluster.
    pub rejoins: bool,
    /// Whether the data may have been restored from a backup. If so, the node participates in Raft
    /// only after every peer has reported its progress.
    pub may_be_restored: bool,
    /// Number of shards, if this node bootstraps the cluster.
    pub shards: u16,
    /// Highest feature level that this node supports. This is [`FeatureLevel::NEWEST`] except when
    /// simulating the previous release.
    pub max_feature_level: FeatureLevel,
    /// Certificates for peer links.
    pub tls: Tls,
    /// Random seed, set in simulations. `None` uses the operating system's entropy.
    pub seed: Option<u64>,
    /// The process's log. `None` if the node does not own it, as in simulations.
    pub log: Option<Arc<dyn LogControl>>,
    /// Limits and timeouts that apply to clients.
    pub settings: Settings,
    /// The user that is created at bootstrap.
    pub first_user: Option<FirstUser>,
    /// The virtual host that is created at bootstrap.
    pub first_vhost: String,
    /// The virtual host that gets the event exchange at bootstrap, in place of `first_vhost`.
    pub event_vhost: Option<String>,
    /// The JSON value that the global parameter `default_vhost_limits` gets at bootstrap.
    pub default_vhost_limits: Option<String>,
}

/// The paths in the URLs of a node's WebSocket listeners.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct WebSocketPaths {
    /// The path for MQTT.
    pub mqtt: String,
    /// The path for STOMP.
    pub stomp: String,
}

/// The user of a new cluster, with its permissions in the first virtual host.
#[derive(Clone, Debug)]
pub struct FirstUser {
    /// The user's name.
    pub name: String,
    /// Without one, the password is `guest`, and works only where the user `guest` may log in.
    pub password: Option<String>,
    /// The user's tags.
    pub tags: Vec<String>,
    /// The pattern of the names that the user may configure.
    pub configure: String,
    /// The pattern of the names that the user may write to.
    pub write: String,
    /// The pattern of the names that the user may read from.
    pub read: String,
}

impl FirstUser {
    /// The default name, which is also the default password.
    pub const GUEST: &str = "guest";
}

impl Default for FirstUser {
    fn default() -> Self {
        Self {
            name: Self::GUEST.into(),
            password: None,
            tags: vec!["administrator".into()],
            configure: ".*".into(),
            write: ".*".into(),
            read: ".*".into(),
        }
    }
}

/// The runtimes that a node uses besides the one that starts it.
#[derive(Clone, Debug)]
pub struct Runtimes {
    /// Runs client connections and background tasks.
    pub work: Handle,
    /// Run the shards' Raft groups, their replication and the queue workers.
    pub shards: ShardThreads,
    /// Reports stalls of the runtime that starts the node. It must have a thread of its own.
    pub standby: Option<Handle>,
}

impl Runtimes {
    /// Runs everything on the caller's runtime, divided as if there were `threads` shard threads.
    pub fn current(threads: usize) -> Self {
        Self {
            work: Handle::current(),
            shards: ShardThreads::on_current_runtime(threads),
            standby: None,
        }
    }
}

/// Absolute paths of the files that a node's process uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessFiles {
    /// The data directory, if the storage uses one.
    pub data_dir: Option<String>,
    /// The configuration files that were loaded.
    pub config: Vec<String>,
    /// Log destinations; `<stderr>` means standard error.
    pub log: Vec<String>,
}

/// Tunable limits and timeouts of a node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Protocol limits offered to clients.
    pub limits: Limits,
    /// How long a publish waits on a node that cannot route before it is nacked or its connection
    /// is closed.
    pub unroutable_wait: Duration,
    /// How long a silent node keeps its in-memory queues and its connections.
    pub grace_period: Duration,
    /// Whether non-durable exchanges survive a restart of all nodes. One node with this setting suffices.
    pub keep_non_durable_exchanges: bool,
    /// The prefetch count of a quorum queue's consumers that set no limit. 0 means unlimited.
    pub quorum_default_prefetch: u32,
    /// The consumer timeout of queues that have none of their own.
    pub consumer_timeout_ms: Option<u64>,
    /// The default queue type of virtual hosts that have none of their own.
    pub default_queue_type: &'static str,
    /// Memory available to the process at its start, in bytes.
    pub memory_bytes: u64,
    /// Memory that messages may occupy on this node before publishers are blocked.
    pub memory_watermark: Amount,
    /// An upper bound on the memory of idle stream readers, which otherwise follows the watermark.
    /// Simulations lower it, so that short streams cause evictions.
    pub evictable_bytes_max: u64,
    /// The largest body that a queue delivers without a reservation of memory. Simulations lower it.
    pub unreserved_bytes_max: u32,
    /// An upper bound on the memory for unread deliveries, which otherwise follows the watermark.
    /// Simulations lower it, so that deliveries wait.
    pub unread_bytes_max: u64,
    /// An upper bound on the allowance of messages that wait for one silent peer, which otherwise
    /// follows the watermark. Simulations lower it, so that light traffic exceeds it.
    pub retained_bytes_max: u64,
    /// Minimum free bytes on the data volume. Below this, publishers are blocked.
    pub disk_free_limit_bytes: u64,
    /// When in-memory queues move their messages to disk.
    pub paging: PagingLimits,
    /// Users that may log in from loopback addresses only.
    pub loopback_users: Vec<String>,
    /// The backends that check logins.
    pub auth: AuthSettings,
    /// Hash algorithm for new passwords. The default is fast, for simulations and tests; servers
    /// use Argon2id.
    pub password_hashing: PasswordHashing,
    /// Failed logins per minute, from one address or for one user, that are rejected immediately.
    /// Further failures are rejected after a delay. 0 means unlimited.
    pub login_failures_per_minute: u32,
    /// Whether publishers also need write permission on each destination queue. Queues without that
    /// permission are skipped.
    pub queue_write_checks: bool,
    /// Whether binding to the event exchange needs only read permission, and no user tag.
    pub open_event_exchange: bool,
    /// When publishes get their arrival time in `timestamp` and `timestamp_in_ms`.
    pub stamp_timestamp: Stamping,
    /// When publishes get this node's name in `x-routed-by`.
    pub stamp_routing_node: Stamping,
    /// The settings of MQTT connections.
    pub mqtt: warren_model::mqtt::MqttSettings,
    /// The settings of STOMP connections.
    pub stomp: warren_model::stomp::StompSettings,
    /// The paths of the WebSocket listeners, for display only.
    pub websocket_paths: WebSocketPaths,
    /// What shovels and federation links may connect to.
    pub links: warren_links::Settings,
    /// Maximum objects of each kind in per-object metrics; 0 disables them. If it is unset, a
    /// default applies and metrics omit the causes of failed links.
    pub metrics_objects_max: Option<usize>,
    /// Whether metrics need a user with the monitoring tag.
    pub metrics_require_login: bool,
    /// This machine's name, under which a local HTTP client may reach the node. Empty if unknown.
    pub host_name: String,
    /// A path such as `/warren` under which the HTTP listeners also serve every route, or empty.
    pub http_path_prefix: String,
    /// How long a consumer may leave its oldest delivery unsettled before a warning is logged. Zero
    /// disables the warning.
    pub stuck_consumer_after: Duration,
    /// `None` if the process exports no spans.
    pub span_export: Option<SpanExport>,
    /// Rate limit for all shard snapshots that this node sends; 0 means unlimited.
    pub snapshot_bytes_per_second: u64,
    /// The time between the starts of two passes of the scrub. `None` disables the scrub.
    pub scrub_interval: Option<Duration>,
    /// Rate limit for the scrub's reads; 0 means unlimited.
    pub scrub_bytes_per_second: u64,
    /// The most entries in one append to a shard. Simulations lower it, so that a short log takes
    /// many appends to copy.
    pub append_entries_max: u64,
    /// The smallest run of messages for several shards that is sent to each node only once.
    /// Simulations lower it, so that most of their fanouts are shared.
    pub shared_body_bytes_min: usize,
    /// A change of the routing table that visits more records than this is large. See
    /// [`warren_consensus::Config::entry_records_max`]. Simulations lower it.
    pub entry_records_max: usize,
    /// The bytes that a virtual host may add to the routing table through this node in one burst,
    /// during a disk alarm. Simulations lower it.
    pub table_allowance_bytes: u64,
    /// [`warren_consensus::Config::snapshot_every`]. Simulations lower it.
    pub metadata_snapshot_every: u64,
    /// The round-trip time between nodes that heartbeats, elections and leases allow for.
    pub round_trip_max: RoundTripMax,
    /// The UDP port of the first shard thread, which the others follow. With 0, the system chooses.
    pub first_thread_port: u16,
    /// Whether packets for peers are passed to the kernel in batches, where the network allows it.
    pub segmentation_offload: bool,
    /// This node's input to shard placement.
    pub ring: RingConfig,
    /// How long a node must be down until its replicas are restored on spare nodes. `None` disables
    /// that. The metadata leader's value applies.
    pub restore_replicas_after: Option<Duration>,
    /// Retention limits for shard logs.
    pub logs: ShardLogLimits,
    /// Returns this node's wall clock in milliseconds since the Unix epoch. Simulations replace the
    /// system clock here. Decisions use the cluster's time instead; see `Node::now_ms`.
    pub wall_clock_ms: fn() -> u64,
    /// The clock on which this node measures its leases. Simulations replace it.
    pub lease_clock: LeaseClock,
}

/// The limits on the paging of in-memory queues. Simulations lower all but the first.
#[derive(Clone, Copy, Debug)]
pub struct PagingLimits {
    /// The size of all page files. 0 turns paging off.
    pub bytes_max: u64,
    /// An upper bound on the memory of messages at which paging starts, which otherwise follows the
    /// watermark.
    pub memory_bytes_max: u64,
    /// Queues with fewer bytes in memory are paged only if there are many.
    pub backlog_bytes_min: u64,
    /// The size of a full page file.
    pub file_bytes: u64,
}

impl Default for PagingLimits {
    fn default() -> Self {
        Self {
            bytes_max: u64::MAX,
            memory_bytes_max: u64::MAX,
            backlog_bytes_min: 256 << 10,
            file_bytes: 4 << 20,
        }
    }
}

/// When an interceptor writes a field of an incoming message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stamping {
    /// Never.
    #[default]
    Off,
    /// Unless the publisher has set the field.
    IfMissing,
    /// Replacing the publisher's value.
    Always,
}

/// A node's input to shard placement.
#[derive(Clone, Debug, Default)]
pub struct RingConfig {
    /// The node's zone and weight.
    pub profile: NodeProfile,
    /// The default replica count, if this node records the cluster's first settings.
    pub replicas: Option<u8>,
    /// The number of shards per node, if this node records the cluster's first settings.
    pub shards_per_node: Option<u16>,
}

fn system_clock_ms() -> u64 {
    let since_epoch = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    since_epoch.as_millis() as u64
}

impl Settings {
    /// Returns the exporter and its [rate](SpanExport::messages_per_second), if messages get spans.
    #[inline]
    pub fn message_spans(&self) -> Option<(&dyn SpanSink, NonZeroU32)> {
        let export = self.span_export.as_ref()?;
        Some((&*export.sink, export.messages_per_second?))
    }

    /// Returns a queue's settings, completed with this node's defaults.
    pub fn of_queue(&self, table: &Table, queue: &QueueView<'_>) -> QueueSettings {
        let mut settings = table.queue_settings(queue);
        settings.default_prefetch =
            Some(self.quorum_default_prefetch).filter(|prefetch| settings.quorum && *prefetch > 0);
        settings.exempt_bytes = table.exempt_bytes(queue.id, &settings);
        table.fit_segments(queue.vhost, &mut settings);
        if settings.stream.is_none() {
            settings.consumer_timeout_ms =
                settings.consumer_timeout_ms.or(self.consumer_timeout_ms);
        }
        settings
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            unroutable_wait: Duration::from_secs(5),
            grace_period: warren_transport::Timing::GRACE_PERIOD,
            keep_non_durable_exchanges: false,
            quorum_default_prefetch: 2000,
            consumer_timeout_ms: None,
            default_queue_type: "classic",
            memory_bytes: 2 << 30,
            memory_watermark: Amount::Bytes(1 << 30),
            evictable_bytes_max: u64::MAX,
            unreserved_bytes_max: 1 << 20,
            unread_bytes_max: u64::MAX,
            retained_bytes_max: 64 << 20,
            disk_free_limit_bytes: 50_000_000,
            paging: PagingLimits::default(),
            loopback_users: vec!["guest".into()],
            auth: AuthSettings::default(),
            password_hashing: PasswordHashing::SaltedSha256,
            login_failures_per_minute: 0,
            queue_write_checks: false,
            open_event_exchange: false,
            stamp_timestamp: Stamping::Off,
            stamp_routing_node: Stamping::Off,
            mqtt: Default::default(),
            stomp: Default::default(),
            websocket_paths: WebSocketPaths::default(),
            links: warren_links::Settings::default(),
            metrics_objects_max: None,
            metrics_require_login: false,
            host_name: String::new(),
            http_path_prefix: String::new(),
            stuck_consumer_after: Duration::from_secs(60),
            span_export: None,
            snapshot_bytes_per_second: 100 << 20,
            scrub_interval: Some(Duration::from_secs(24 * 3600)),
            scrub_bytes_per_second: 4 << 20,
            append_entries_max: warren_consensus::ShardsConfig::APPEND_ENTRIES_MAX,
            shared_body_bytes_min: 1024,
            entry_records_max: warren_consensus::Config::ENTRY_RECORDS_MAX,
            table_allowance_bytes: 256 << 10,
            metadata_snapshot_every: warren_consensus::Config::SNAPSHOT_EVERY,
            round_trip_max: RoundTripMax::default(),
            first_thread_port: 0,
            segmentation_offload: true,
            ring: RingConfig::default(),
            restore_replicas_after: Some(Duration::from_secs(600)),
            logs: ShardLogLimits::default(),
            wall_clock_ms: system_clock_ms,
            lease_clock: LeaseClock::SYSTEM,
        }
    }
}

/// The log of the process that runs a node.
pub trait LogControl: fmt::Debug + Send + Sync {
    /// Returns the most verbose level that is logged.
    fn level(&self) -> tracing::Level;

    /// Changes the level until the process restarts.
    fn set_level(&self, level: tracing::Level);

    /// Returns the name of each sink, with the number of lines or spans that it has dropped.
    fn dropped(&self) -> Vec<(&'static str, u64)>;

    /// Makes the log show `name` wherever a line mentions `node`. Most subsystems, and the errors
    /// of libraries, know nodes only by their ids.
    fn name_node(&self, node: NodeId, name: &str);
}

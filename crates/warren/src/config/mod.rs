//! The configuration: its sections and keys, and loading them from a TOML file and the environment.
//!
//! Unknown keys in the file are rejected. Errors name the line or the variable. To add a key, add a
//! field to a section and document it; `schema` derives its environment variable.

mod addresses;
mod auth;
mod disk_limit;
mod environment;
mod first_boot;
mod links;
mod mqtt;
mod node_name;
mod rabbitmq;
mod schema;
mod sources;
mod stomp;
#[cfg(test)]
mod tests;
mod units;
mod validate;
mod websocket;

pub use addresses::{ListenAddresses, Peer};
pub use environment::Environment;
pub use mqtt::CertificateName;
pub use node_name::host_name;
pub use sources::Sources;
pub use warren_memory::Amount;

use crate::listen::path_prefix::PathPrefix;
use crate::listen::proxy::TrustedProxies;
use serde::Deserialize;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use warren_transport::RoundTripMax;

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// RabbitMQ's configuration cannot be converted.
    #[error(transparent)]
    Rabbitmq(#[from] warren_rabbitmq_conf::Error),
    /// The file cannot be read.
    #[error("failed to read the configuration file {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The file is not valid TOML, or a key is unknown, missing or of the wrong type. The message
    /// includes the line.
    #[error("{path}: {message}")]
    Parse {
        /// The file.
        path: PathBuf,
        /// The error and its position.
        message: String,
    },
    /// A value is out of range or conflicts with another.
    #[error("{origin}: {key} = {value}: {allowed}")]
    Value {
        /// The variable, or the file's path and the key's line number.
        origin: String,
        /// The key.
        key: &'static str,
        /// The configured value.
        value: String,
        /// The allowed values.
        allowed: String,
    },
    /// A key's value, or a file that it names, cannot be used.
    #[error("{origin}: {key}: {problem}")]
    Key {
        /// The variable, or the file's path and the key's line number.
        origin: String,
        /// The key.
        key: String,
        /// The cause.
        problem: String,
    },
}

/// The complete configuration. Every key has a default, so an empty or absent file describes a
/// standalone node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConfigFile {
    /// The node's name and data directory.
    pub node: NodeSection,
    /// The AMQP listeners.
    pub amqp: AmqpSection,
    /// The listeners for the stream protocol.
    pub stream: StreamSection,
    /// MQTT.
    pub mqtt: mqtt::MqttSection,
    /// STOMP.
    pub stomp: stomp::StompSection,
    /// The listeners for MQTT over WebSockets.
    pub web_mqtt: websocket::WebMqttSection,
    /// The listeners for STOMP over WebSockets.
    pub web_stomp: websocket::WebStompSection,
    /// The HTTP API listeners.
    pub http: HttpSection,
    /// The listeners that serve only metrics.
    pub metrics: MetricsSection,
    /// RabbitMQ's configuration files.
    pub rabbitmq: rabbitmq::RabbitmqSection,
    /// Cluster membership and peer links.
    pub cluster: ClusterSection,
    /// Certificates for peer links; required if there are other nodes.
    pub tls: Option<TlsSection>,
    /// Certificates for client connections; required if a `tls_listen` is set.
    pub client_tls: Option<ClientTlsSection>,
    /// The user and virtual host of a new cluster.
    pub default: first_boot::DefaultSection,
    /// Definitions to import at startup.
    pub definitions: DefinitionsSection,
    /// The use of the machine's cores.
    pub runtime: RuntimeSection,
    /// Protocol and resource limits.
    pub limits: LimitsSection,
    /// The backends that check logins.
    pub auth: auth::AuthSection,
    /// Restrictions on clients in addition to RabbitMQ's permissions.
    pub authorization: AuthorizationSection,
    /// Fields that are added to incoming messages.
    pub interceptors: InterceptorsSection,
    /// Shovels and federation.
    pub links: links::LinksSection,
    /// The log.
    pub log: LogSection,
    /// The audit log.
    pub audit: AuditSection,
    /// Span export.
    pub tracing: TracingSection,
    /// Where the values came from.
    #[serde(skip)]
    pub sources: Sources,
}

/// `[node]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeSection {
    /// The node's name, which must be unique in the cluster. [`ConfigFile::load`] chooses one if
    /// it is not configured.
    pub name: String,
    /// The data directory, relative to the working directory.
    pub data_dir: PathBuf,
    /// Treat the data as a possible restored copy at every start, and wait for all other nodes.
    pub await_all_at_start: bool,
    /// The node's failure domain. Each shard's replicas are spread over the zones.
    pub zone: Option<String>,
    /// The node's share of leaders and replicas, relative to the other nodes.
    pub weight: u16,
}

impl Default for NodeSection {
    fn default() -> Self {
        Self {
            name: node_name::FORMER_DEFAULT.into(),
            data_dir: "warren-data".into(),
            await_all_at_start: false,
            zone: None,
            weight: 1,
        }
    }
}

/// `[amqp]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AmqpSection {
    /// TCP addresses.
    pub listen: ListenAddresses,
    /// TCP addresses for clients with TLS (AMQPS).
    pub tls_listen: ListenAddresses,
    /// The addresses whose connections begin with a PROXY protocol header.
    pub trusted_proxies: TrustedProxies,
}

impl Default for AmqpSection {
    fn default() -> Self {
        Self {
            listen: ListenAddresses::loopback(5672),
            tls_listen: ListenAddresses::default(),
            trusted_proxies: TrustedProxies::default(),
        }
    }
}

/// `[stream]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StreamSection {
    /// TCP addresses. There is none by default.
    pub listen: ListenAddresses,
    /// TCP addresses for clients with TLS.
    pub tls_listen: ListenAddresses,
    /// The addresses whose connections begin with a PROXY protocol header.
    pub trusted_proxies: TrustedProxies,
    /// The host that clients are told to use, in place of the address that they connected to.
    pub advertised_host: Option<String>,
    /// The host that clients with TLS are told to use, in place of `advertised_host`.
    pub advertised_tls_host: Option<String>,
    /// The port that clients without TLS are told to use, in place of the one they connected to.
    pub advertised_port: Option<u16>,
    /// The port that clients with TLS are told to use.
    pub advertised_tls_port: Option<u16>,
    /// Maximum frame size in bytes, from 8 KiB to 512 MiB.
    #[serde(deserialize_with = "units::bytes")]
    pub frame_max: u32,
}

impl Default for StreamSection {
    fn default() -> Self {
        Self {
            listen: ListenAddresses::default(),
            tls_listen: ListenAddresses::default(),
            trusted_proxies: TrustedProxies::default(),
            advertised_host: None,
            advertised_tls_host: None,
            advertised_port: None,
            advertised_tls_port: None,
            frame_max: warren_node::StreamListener::default().frame_max,
        }
    }
}

/// `[http]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HttpSection {
    /// TCP addresses.
    pub listen: ListenAddresses,
    /// TCP addresses for HTTPS.
    pub tls_listen: ListenAddresses,
    /// Maximum objects of each kind in per-object metrics; 0 disables them. If it is unset, a
    /// default applies and metrics omit the causes of failed links.
    pub metrics_objects_max: Option<usize>,
    /// The addresses whose connections begin with a PROXY protocol header.
    pub trusted_proxies: TrustedProxies,
    /// A path under which every route is also served.
    pub path_prefix: PathPrefix,
}

impl Default for HttpSection {
    fn default() -> Self {
        Self {
            listen: ListenAddresses::loopback(15672),
            tls_listen: ListenAddresses::default(),
            metrics_objects_max: None,
            trusted_proxies: TrustedProxies::default(),
            path_prefix: PathPrefix::default(),
        }
    }
}

/// `[metrics]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsSection {
    /// TCP addresses. There is none by default.
    pub listen: ListenAddresses,
    /// TCP addresses for HTTPS.
    pub tls_listen: ListenAddresses,
    /// Whether metrics need a user with the monitoring tag, also on the HTTP listeners.
    pub require_login: bool,
}

/// `[cluster]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterSection {
    /// The cluster name shown to clients, until an operator sets another.
    pub name: String,
    /// UDP address for peer links.
    #[serde(deserialize_with = "addresses::address")]
    pub listen: SocketAddr,
    /// The nodes that bootstrap the cluster, including this one. Empty for a standalone node.
    pub peers: Vec<Peer>,
    /// A DNS name whose SRV records list the nodes, in place of `peers`.
    pub peers_dns: Option<String>,
    /// How many nodes `peers_dns` must list before a new node bootstraps or joins a cluster.
    pub initial_size: Option<usize>,
    /// The round-trip time between nodes that all timers allow for. Must be equal on all nodes.
    #[serde(deserialize_with = "units::milliseconds")]
    pub round_trip_max_ms: u64,
    /// The first of the consecutive UDP ports of the shard threads. With 0, the system chooses.
    pub first_thread_port: u16,
    /// Whether packets for peers are passed to the kernel in batches, where the network allows it.
    pub segmentation_offload: bool,
    /// The number of shards, from 1 to 4096, with which a new cluster starts.
    pub shards: u16,
    /// A new cluster's setting for the number of shards that it keeps per node as it grows.
    pub shards_per_node: Option<u16>,
    /// A new cluster's default number of replicas: 1, 3 or 5.
    pub replicas: Option<u8>,
    /// How long a node must be down until its replicas are restored on spare nodes. 0 disables that.
    pub restore_replicas_after_s: u32,
    /// How long a silent node keeps its in-memory queues and its connections.
    #[serde(deserialize_with = "units::milliseconds")]
    pub grace_period_ms: u64,
    /// Whether non-durable exchanges survive a restart of all nodes. One node with this setting suffices.
    pub keep_non_durable_exchanges: bool,
}

impl Default for ClusterSection {
    fn default() -> Self {
        Self {
            name: warren_node::DEFAULT_CLUSTER_NAME.into(),
            listen: ([127, 0, 0, 1], 7671).into(),
            peers: Vec::new(),
            peers_dns: None,
            initial_size: None,
            round_trip_max_ms: (*RoundTripMax::MILLISECONDS.start()).into(),
            grace_period_ms: warren_transport::Timing::GRACE_PERIOD.as_millis() as u64,
            first_thread_port: 0,
            segmentation_offload: true,
            shards: 12,
            shards_per_node: None,
            replicas: None,
            restore_replicas_after_s: 600,
            keep_non_durable_exchanges: false,
        }
    }
}

impl ClusterSection {
    /// Returns the number of nodes that the configuration expects; 0 or 1 for a standalone node.
    pub fn size(&self) -> usize {
        self.initial_size.unwrap_or(self.peers.len())
    }
}

/// `[runtime]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RuntimeSection {
    /// The number of threads for shards, and of threads for clients.
    pub threads: usize,
}

impl Default for RuntimeSection {
    fn default() -> Self {
        Self {
            threads: crate::threads::available(),
        }
    }
}

/// `[definitions]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DefinitionsSection {
    /// A definitions file or a directory of them, relative to the configuration file.
    pub file: Option<PathBuf>,
}

/// `[tls]`: paths are relative to the configuration file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsSection {
    /// The cluster's CA.
    pub ca: PathBuf,
    /// The node's certificate.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// Whether each peer's certificate must contain its node name.
    #[serde(default = "yes")]
    pub check_names: bool,
}

fn yes() -> bool {
    true
}

/// `[client_tls]`: paths are relative to the configuration file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientTlsSection {
    /// The chain presented to clients: the node's certificate, followed by any intermediates.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The password of an encrypted key.
    pub key_password: Option<String>,
    /// The CAs that client certificates are verified against.
    pub ca: Option<PathBuf>,
    /// Whether clients must present a certificate.
    #[serde(default)]
    pub verify: VerifyMode,
    /// The minimum TLS version.
    #[serde(default)]
    pub min_version: TlsVersion,
    /// The part of a client certificate that names the user in `EXTERNAL` logins.
    #[serde(default)]
    pub login_from: LoginFrom,
}

/// `client_tls.verify`
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VerifyMode {
    /// No client certificate is requested.
    None,
    /// A client certificate is optional, but must be valid if presented. Without `ca`, none is
    /// requested.
    #[default]
    Optional,
    /// A valid client certificate is required.
    Required,
}

/// `client_tls.min_version`
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
pub enum TlsVersion {
    /// TLS 1.2 and 1.3.
    #[default]
    #[serde(rename = "1.2")]
    V1_2,
    /// TLS 1.3 only.
    #[serde(rename = "1.3")]
    V1_3,
}

/// `client_tls.login_from`
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoginFrom {
    /// `CN=name,O=organisation`, the most specific part first.
    #[default]
    DistinguishedName,
    /// Only the common name.
    CommonName,
}

/// `[limits]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsSection {
    /// Maximum channels per connection; 0 means unlimited.
    pub channel_max: u16,
    /// Maximum AMQP frame size in bytes, at least 8192; 0 means unlimited.
    #[serde(deserialize_with = "units::bytes")]
    pub frame_max: u32,
    /// Maximum frame size before login, from 4 to 128 KiB.
    #[serde(deserialize_with = "units::bytes")]
    pub initial_frame_max: u32,
    /// Whether to offer the `RABBIT-CR-DEMO` login mechanism.
    pub rabbit_cr_demo: bool,
    /// The heartbeat interval proposed to clients, in seconds; 0 proposes no heartbeats.
    #[serde(deserialize_with = "units::seconds")]
    pub heartbeat_s: u16,
    /// Maximum message body size in bytes, at most 512 MiB.
    #[serde(deserialize_with = "units::bytes")]
    pub message_bytes_max: u64,
    /// The memory that queued messages may use before publishers are blocked. A fraction refers to
    /// the memory of the machine, container or service.
    #[serde(deserialize_with = "units::fraction_or_size")]
    pub memory_watermark: Amount,
    /// Minimum free space on the data disk. Below this, the node raises its disk alarm.
    #[serde(deserialize_with = "disk_limit::deserialize")]
    pub disk_free_bytes_min: Amount,
    /// Maximum disk space for the messages of non-durable and exclusive queues; 0 keeps them in memory.
    #[serde(deserialize_with = "units::bytes_or_percentage")]
    pub paging_bytes_max: Amount,
    /// How long a publish waits on a node without contact to a quorum before it is refused, in
    /// milliseconds.
    #[serde(deserialize_with = "units::milliseconds")]
    pub unroutable_wait_ms: u64,
    /// The prefetch count of a quorum queue's consumers that set no limit; 0 means unlimited.
    pub quorum_default_prefetch: u32,
    /// The consumer timeout of queues that have none of their own; 0 means unlimited.
    #[serde(deserialize_with = "units::milliseconds")]
    pub consumer_timeout_ms: u64,
    /// The default queue type of virtual hosts that have none of their own.
    pub default_queue_type: QueueType,
    /// Rate limit for all snapshots that this node sends to lagging replicas; 0 means unlimited.
    #[serde(deserialize_with = "units::bytes")]
    pub snapshot_bytes_per_second: u64,
    /// Seconds between the starts of two passes of the scrub; 0 disables the scrub.
    #[serde(deserialize_with = "units::seconds")]
    pub scrub_interval_s: u32,
    /// Rate limit for the scrub's reads; 0 means unlimited.
    #[serde(deserialize_with = "units::bytes")]
    pub scrub_bytes_per_second: u64,
    /// Users that may connect from loopback addresses only.
    pub loopback_users: Vec<String>,
    /// Failed logins per minute, per address or user, after which responses are delayed; 0 means
    /// unlimited.
    pub login_failures_per_minute: u32,
}

impl Default for LimitsSection {
    fn default() -> Self {
        Self {
            channel_max: 2047,
            frame_max: 131_072,
            initial_frame_max: 65_536,
            rabbit_cr_demo: false,
            heartbeat_s: 60,
            message_bytes_max: 16 << 20,
            memory_watermark: Amount::Fraction(0.6),
            disk_free_bytes_min: Amount::Bytes(50_000_000),
            paging_bytes_max: Amount::Fraction(1.0),
            unroutable_wait_ms: 5_000,
            quorum_default_prefetch: 2000,
            consumer_timeout_ms: 0,
            default_queue_type: QueueType::Classic,
            snapshot_bytes_per_second: 100 << 20,
            scrub_interval_s: 24 * 3600,
            scrub_bytes_per_second: 4 << 20,
            loopback_users: vec!["guest".into()],
            login_failures_per_minute: 60,
        }
    }
}

/// `limits.default_queue_type`
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QueueType {
    /// A classic queue.
    Classic,
    /// A quorum queue.
    Quorum,
    /// A stream.
    Stream,
}

impl QueueType {
    /// Returns the value of `x-queue-type`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }
}

/// `[authorization]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuthorizationSection {
    /// Whether publishers also need write permission on each destination queue. Queues without that
    /// permission are skipped. Must be the same on all nodes.
    pub queue_write_checks: bool,
    /// Whether binding to `amq.rabbitmq.event` needs only read permission, and no user tag.
    pub open_event_exchange: bool,
}

/// `[interceptors]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct InterceptorsSection {
    /// When publishes get their arrival time in `timestamp` and the header `timestamp_in_ms`.
    pub timestamp: warren_node::Stamping,
    /// When publishes get the node's name in the header `x-routed-by`.
    pub routing_node: warren_node::Stamping,
}

/// `[log]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogSection {
    /// The minimum level that is logged.
    pub level: LogLevel,
    /// The format of log lines.
    pub format: LogFormat,
    /// Seconds after which a consumer that does not acknowledge is logged as stuck; 0 means never.
    #[serde(deserialize_with = "units::seconds")]
    pub stuck_consumer_s: u32,
}

impl Default for LogSection {
    fn default() -> Self {
        Self {
            level: LogLevel::Info,
            format: LogFormat::Text,
            stuck_consumer_s: 60,
        }
    }
}

/// `[audit]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditSection {
    /// The file that records logins, connections and changes as one JSON object per line, relative
    /// to the working directory. Disabled by default.
    pub file: Option<PathBuf>,
}

/// `[tracing]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TracingSection {
    /// The URL of an OTLP/HTTP collector, such as `http://127.0.0.1:4318`. Export is disabled by
    /// default.
    pub otlp_endpoint: Option<String>,
    /// For an `https:` endpoint, the CA that signed the collector's certificate, relative to the
    /// configuration file. By default, the system's CAs are trusted.
    pub otlp_ca: Option<PathBuf>,
    /// The most copies of messages per second for which this node starts spans; 0 disables them.
    pub messages_per_second: u32,
}

impl Default for TracingSection {
    fn default() -> Self {
        Self {
            otlp_endpoint: None,
            otlp_ca: None,
            messages_per_second: 100,
        }
    }
}

/// Log levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Failures.
    Error,
    /// Events that may need an operator's attention.
    Warn,
    /// Normal operational events.
    Info,
    /// Details for troubleshooting.
    Debug,
    /// Everything.
    Trace,
}

/// Log formats.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// JSON, for log collectors.
    Json,
}

impl ConfigFile {
    /// Reads and validates the configuration. `data_dir` overrides `node.data_dir`.
    pub fn load(
        path: Option<&Path>,
        environment: &Environment,
        data_dir: Option<PathBuf>,
    ) -> Result<Self, ConfigError> {
        let (mut file, sources) = Sources::read::<Self>(path, environment)?;
        file.sources = sources;
        file.node.data_dir = data_dir.unwrap_or(file.node.data_dir);
        file.resolve_node_name(&host_name());
        file.validate()?;
        let mut warnings = file.rabbitmq_data_warnings();
        warnings.extend(file.first_user_warning());
        file.sources.warnings.extend(warnings);
        Ok(file)
    }

    /// Builds and validates a configuration from pairs of a key and its value. Reads no file and no
    /// variable. Errors name `origin`.
    pub fn from_pairs(pairs: &[(&str, &str)], origin: &str) -> Result<Self, ConfigError> {
        let (mut file, sources) = Sources::from_pairs::<Self>(pairs, origin)?;
        file.sources = sources;
        file.validate()?;
        Ok(file)
    }

    /// Returns the key, the protocol name in the HTTP API and the addresses of each TCP listener.
    pub fn listeners(&self) -> [(&'static str, &'static str, &ListenAddresses); 16] {
        let (web_mqtt, web_stomp) = (&self.web_mqtt, &self.web_stomp);
        [
            ("amqp.listen", "amqp", &self.amqp.listen),
            ("amqp.tls_listen", "amqp/ssl", &self.amqp.tls_listen),
            ("http.listen", "http", &self.http.listen),
            ("http.tls_listen", "https", &self.http.tls_listen),
            ("stream.listen", "stream", &self.stream.listen),
            ("stream.tls_listen", "stream/ssl", &self.stream.tls_listen),
            ("metrics.listen", "http/prometheus", &self.metrics.listen),
            (
                "metrics.tls_listen",
                "https/prometheus",
                &self.metrics.tls_listen,
            ),
            ("mqtt.listen", "mqtt", &self.mqtt.listen),
            ("mqtt.tls_listen", "mqtt/ssl", &self.mqtt.tls_listen),
            ("stomp.listen", "stomp", &self.stomp.listen),
            ("stomp.tls_listen", "stomp/ssl", &self.stomp.tls_listen),
            ("web_mqtt.listen", "http/web-mqtt", &web_mqtt.listen),
            (
                "web_mqtt.tls_listen",
                "https/web-mqtt",
                &web_mqtt.tls_listen,
            ),
            ("web_stomp.listen", "http/web-stomp", &web_stomp.listen),
            (
                "web_stomp.tls_listen",
                "https/web-stomp",
                &web_stomp.tls_listen,
            ),
        ]
    }

    /// Returns `vhost`, or else the virtual host of a new cluster.
    pub fn vhost_or_default(&self, vhost: Option<&str>) -> String {
        let vhost = vhost.or(self.default.vhost.as_deref());
        vhost.unwrap_or("/").to_owned()
    }
}

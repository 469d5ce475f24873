//! Parses and validates the TOML configuration file. Unknown keys are rejected, and errors include
//! the line number.

#[cfg(test)]
mod tests;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use toml::de::DeTable;

/// Why a configuration file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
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
    #[error("{path}: {key} = {value}: {allowed}")]
    Value {
        /// The file's path and the key's line number.
        path: String,
        /// The key.
        key: &'static str,
        /// The configured value.
        value: String,
        /// The allowed values.
        allowed: String,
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
    /// The HTTP API listeners.
    pub http: HttpSection,
    /// Cluster membership and peer links.
    pub cluster: ClusterSection,
    /// Certificates for peer links; required if there are other nodes.
    pub tls: Option<TlsSection>,
    /// Certificates for client connections; required if a `tls_listen` is set.
    pub client_tls: Option<ClientTlsSection>,
    /// Protocol and resource limits.
    pub limits: LimitsSection,
    /// Restrictions on clients in addition to RabbitMQ's permissions.
    pub authorization: AuthorizationSection,
    /// The log.
    pub log: LogSection,
    /// The audit log.
    pub audit: AuditSection,
    /// Span export.
    pub tracing: TracingSection,
    /// Whether a file was given but contains no keys.
    #[serde(skip)]
    pub is_empty: bool,
}

/// `[node]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeSection {
    /// The node's name, which must be unique in the cluster.
    pub name: String,
    /// The data directory, relative to the working directory.
    pub data_dir: PathBuf,
    /// Treat the data as a possible restored copy at every start, and wait for all other nodes.
    pub await_all_at_start: bool,
}

impl Default for NodeSection {
    fn default() -> Self {
        Self {
            name: "node1".into(),
            data_dir: "warren-data".into(),
            await_all_at_start: false,
        }
    }
}

/// `[amqp]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AmqpSection {
    /// TCP address.
    #[serde(deserialize_with = "address")]
    pub listen: SocketAddr,
    /// TCP address for clients with TLS (AMQPS).
    #[serde(deserialize_with = "some_address")]
    pub tls_listen: Option<SocketAddr>,
}

impl Default for AmqpSection {
    fn default() -> Self {
        Self {
            listen: ([127, 0, 0, 1], 5672).into(),
            tls_listen: None,
        }
    }
}

/// `[http]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HttpSection {
    /// TCP address.
    #[serde(deserialize_with = "address")]
    pub listen: SocketAddr,
    /// TCP address for HTTPS.
    #[serde(deserialize_with = "some_address")]
    pub tls_listen: Option<SocketAddr>,
    /// Maximum queues shown by `/metrics/per-object`; 0 shows none.
    pub metrics_objects_max: usize,
}

impl Default for HttpSection {
    fn default() -> Self {
        Self {
            listen: ([127, 0, 0, 1], 15672).into(),
            tls_listen: None,
            metrics_objects_max: 0,
        }
    }
}

/// `[cluster]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterSection {
    /// The cluster name shown to clients, until an operator sets another.
    pub name: String,
    /// UDP address for peer links.
    #[serde(deserialize_with = "address")]
    pub listen: SocketAddr,
    /// The nodes that bootstrap the cluster, including this one. Empty for a standalone node.
    pub peers: Vec<Peer>,
    /// The number of shards, from 1 to 4096. It is fixed when the cluster is bootstrapped.
    pub shards: u16,
}

impl Default for ClusterSection {
    fn default() -> Self {
        Self {
            name: "warren".into(),
            listen: ([127, 0, 0, 1], 7671).into(),
            peers: Vec::new(),
            shards: 12,
        }
    }
}

/// An element of `cluster.peers`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Peer {
    /// The node's name.
    pub name: String,
    /// The `host:port` of the node's peer links.
    pub address: String,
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
    pub frame_max: u32,
    /// Maximum frame size before login, from 4 to 128 KiB.
    pub initial_frame_max: u32,
    /// Whether to offer the `RABBIT-CR-DEMO` login mechanism.
    pub rabbit_cr_demo: bool,
    /// The heartbeat interval proposed to clients, in seconds; 0 proposes no heartbeats.
    pub heartbeat_s: u16,
    /// Maximum message body size in bytes, at most 512 MiB.
    pub message_bytes_max: u64,
    /// The fraction of the machine's, container's or service's memory that queued messages may use
    /// before publishers are blocked; above 0 and at most 1.
    pub memory_watermark: f64,
    /// Minimum free bytes on the data disk. Below this, publishers are blocked on all nodes.
    pub disk_free_bytes_min: u64,
    /// How long a publish waits on a node without contact to a quorum before it is refused, in
    /// milliseconds.
    pub unroutable_wait_ms: u64,
    /// The prefetch count of a quorum queue's consumers that set no limit; 0 means unlimited.
    pub quorum_default_prefetch: u32,
    /// Rate limit for all snapshots that this node sends to lagging replicas; 0 means unlimited.
    pub snapshot_bytes_per_second: u64,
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
            memory_watermark: 0.6,
            disk_free_bytes_min: 50_000_000,
            unroutable_wait_ms: 5_000,
            quorum_default_prefetch: 2000,
            snapshot_bytes_per_second: 100 << 20,
            loopback_users: vec!["guest".into()],
            login_failures_per_minute: 60,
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
}

/// `[log]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogSection {
    /// The minimum level that is logged.
    pub level: LogLevel,
    /// The format of log lines.
    pub format: LogFormat,
}

impl Default for LogSection {
    fn default() -> Self {
        Self {
            level: LogLevel::Info,
            format: LogFormat::Text,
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
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TracingSection {
    /// The URL of an OTLP/HTTP collector, such as `http://127.0.0.1:4318`. Export is disabled by
    /// default.
    pub otlp_endpoint: Option<String>,
    /// For an `https:` endpoint, the CA that signed the collector's certificate, relative to the
    /// configuration file.
    pub otlp_ca: Option<PathBuf>,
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

/// Formats a TOML error, and appends a hint for the most common mistakes.
fn with_hint(error: &toml::de::Error) -> String {
    let hint = match error.message() {
        message if message.ends_with("expected struct Peer") => {
            r#"write each peer as { name = "a", address = "10.0.0.1:7671" }"#
        }
        message
            if message.starts_with("invalid float") || message.starts_with("invalid boolean") =>
        {
            "strings must be enclosed in quotes"
        }
        _ => "",
    };
    format!("{error}{hint}")
}

impl ConfigFile {
    /// Reads and validates a configuration file.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read {
            path: path.to_owned(),
            source,
        })?;
        let mut file: Self = toml::from_str(&text).map_err(|e| ConfigError::Parse {
            path: path.to_owned(),
            message: with_hint(&e),
        })?;
        file.is_empty = DeTable::parse(&text).is_ok_and(|table| table.get_ref().is_empty());
        file.validate(path, &text)?;
        Ok(file)
    }

    fn validate(&self, path: &Path, text: &str) -> Result<(), ConfigError> {
        let invalid = |key: &'static str, value: String, allowed: String| {
            let line = line_of(text, key).map_or_else(String::new, |line| format!(":{line}"));
            Err(ConfigError::Value {
                path: format!("{}{line}", path.display()),
                key,
                value,
                allowed,
            })
        };
        let name = &self.node.name;
        if name.is_empty() || name.len() > 255 {
            return invalid(
                "node.name",
                format!("\"{name}\""),
                "must be 1 to 255 bytes long".into(),
            );
        }
        let peers = &self.cluster.peers;
        if !peers.is_empty() && !peers.iter().any(|p| p.name == *name) {
            let names: Vec<&str> = peers.iter().map(|p| p.name.as_str()).collect();
            return invalid(
                "node.name",
                format!("\"{name}\""),
                format!(
                    "the name must be one of cluster.peers: {}",
                    names.join(", ")
                ),
            );
        }
        for (i, peer) in peers.iter().enumerate() {
            if peers[..i].iter().any(|p| p.name == peer.name) {
                return invalid(
                    "cluster.peers",
                    format!("\"{}\"", peer.name),
                    "node names must be unique".into(),
                );
            }
            if peer
                .address
                .rsplit_once(':')
                .is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err())
            {
                return invalid(
                    "cluster.peers",
                    format!("\"{}\"", peer.address),
                    "the address must have the form host:port".into(),
                );
            }
        }
        if !(1..=4096).contains(&self.cluster.shards) {
            return invalid(
                "cluster.shards",
                self.cluster.shards.to_string(),
                "must be in the range 1 to 4096".into(),
            );
        }
        if peers.len() > 1 && self.tls.is_none() {
            return invalid(
                "tls",
                "(missing)".into(),
                "peer links require TLS; set ca, certificate and key in [tls]".into(),
            );
        }
        let listens = [
            ("amqp.tls_listen", self.amqp.tls_listen),
            ("http.tls_listen", self.http.tls_listen),
        ];
        let first = listens
            .into_iter()
            .find_map(|(key, address)| Some((key, address?)));
        if let (Some((key, address)), None) = (first, &self.client_tls) {
            return invalid(
                key,
                format!("\"{address}\""),
                "a TLS listener requires a certificate; set certificate and key in [client_tls]"
                    .into(),
            );
        }
        if let Some(section) = &self.client_tls
            && section.verify == VerifyMode::Required
            && section.ca.is_none()
        {
            return invalid(
                "client_tls.verify",
                "\"required\"".into(),
                "verifying client certificates requires client_tls.ca".into(),
            );
        }
        if let Some(endpoint) = &self.tracing.otlp_endpoint
            && !crate::telemetry::traces::is_valid_endpoint(endpoint)
        {
            return invalid(
                "tracing.otlp_endpoint",
                format!("\"{endpoint}\""),
                "must be a URL of the form http://host:port or https://host:port".into(),
            );
        }
        let is_https = |endpoint: &String| endpoint.starts_with("https:");
        let with_tls = self.tracing.otlp_endpoint.as_ref().is_some_and(is_https);
        if with_tls != self.tracing.otlp_ca.is_some() {
            let value = match &self.tracing.otlp_ca {
                Some(ca) => format!("\"{}\"", ca.display()),
                None => "missing".into(),
            };
            return invalid(
                "tracing.otlp_ca",
                value,
                "must be set if otlp_endpoint has the form https://host:port, and only then".into(),
            );
        }
        let limits = &self.limits;
        if !(4096..=131_072).contains(&limits.initial_frame_max) {
            return invalid(
                "limits.initial_frame_max",
                limits.initial_frame_max.to_string(),
                "must be in the range 4096 to 131072 bytes".into(),
            );
        }
        if limits.frame_max != 0 && limits.frame_max < 8192 {
            return invalid(
                "limits.frame_max",
                limits.frame_max.to_string(),
                "must be 0 (unlimited) or at least 8192 bytes".into(),
            );
        }
        if limits.message_bytes_max == 0 || limits.message_bytes_max > 512 << 20 {
            return invalid(
                "limits.message_bytes_max",
                limits.message_bytes_max.to_string(),
                "must be in the range 1 to 536870912 bytes".into(),
            );
        }
        if !(limits.memory_watermark > 0.0 && limits.memory_watermark <= 1.0) {
            return invalid(
                "limits.memory_watermark",
                limits.memory_watermark.to_string(),
                "must be above 0 and at most 1".into(),
            );
        }
        Ok(())
    }
}

/// Deserializes a `host:port` listen address. The host may be a name such as `localhost`.
fn address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    let text = String::deserialize(deserializer)?;
    let addresses = text.to_socket_addrs().map_err(|error| {
        D::Error::custom(format!("\"{text}\" is not a valid listen address: {error}"))
    })?;
    let mut addresses: Vec<SocketAddr> = addresses.collect();
    // Prefer IPv4 if the name resolves to both address families, because most clients use it.
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let first = addresses.first().copied();
    first.ok_or_else(|| D::Error::custom(format!("\"{text}\" does not resolve to any address")))
}

fn some_address<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    address(deserializer).map(Some)
}

/// Returns the line number of a key such as `node.name`, or that of its section if the key is
/// absent.
pub fn line_of(text: &str, key: &str) -> Option<usize> {
    let document = DeTable::parse(text).ok()?;
    let (mut table, mut start) = (Some(document.get_ref()), None);
    for part in key.split('.') {
        let entry = table.and_then(|table| table.iter().find(|(name, _)| name.get_ref() == part));
        let Some((name, value)) = entry else { break };
        start = Some(name.span().start);
        table = value.get_ref().as_table();
    }
    let before = text.bytes().take(start?);
    Some(1 + before.filter(|byte| *byte == b'\n').count())
}

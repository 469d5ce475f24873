//! The configuration file: TOML, every key known, every mistake told with its line.

#[cfg(test)]
mod tests;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use toml::de::DeTable;

/// A configuration file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// It cannot be read.
    #[error("cannot read the configuration file {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// It is not TOML, or a key is unknown, missing or of the wrong type. TOML's message shows the line.
    #[error("{path}: {message}")]
    Parse {
        /// The file.
        path: PathBuf,
        /// The error and its position.
        message: String,
    },
    /// A value is out of its range.
    #[error("{path}: {key} = {value}: {allowed}")]
    Value {
        /// The file, with the line where the key stands.
        path: String,
        /// The key.
        key: &'static str,
        /// The value that it is set to.
        value: String,
        /// The allowed values.
        allowed: String,
    },
}

/// The whole file. Everything has a default: an empty file, or none, is a node on its own.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConfigFile {
    /// The node itself.
    pub node: NodeSection,
    /// Clients.
    pub amqp: AmqpSection,
    /// The HTTP API.
    pub http: HttpSection,
    /// The other nodes.
    pub cluster: ClusterSection,
    /// Certificates for the links between nodes; required where there are other nodes.
    pub tls: Option<TlsSection>,
    /// Certificates for clients; required where there is a `tls_listen`.
    pub client_tls: Option<ClientTlsSection>,
    /// Limits.
    pub limits: LimitsSection,
    /// Restrictions on clients, beyond RabbitMQ's permissions.
    pub authorization: AuthorizationSection,
    /// The log.
    pub log: LogSection,
    /// The audit log.
    pub audit: AuditSection,
    /// Traces.
    pub tracing: TracingSection,
    /// Whether there was a file, and nothing in it.
    #[serde(skip)]
    pub is_empty: bool,
}

/// `[node]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeSection {
    /// Unique in the cluster.
    pub name: String,
    /// Data folder; relative to the working directory.
    pub data_dir: PathBuf,
    /// Each start is taken for one on a copy of the data, and waits for all other nodes.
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
    /// TCP address of HTTPS.
    #[serde(deserialize_with = "some_address")]
    pub tls_listen: Option<SocketAddr>,
    /// Queues that `/metrics/per-object` may show; 0: it shows none.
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
    /// Shown to clients until the cluster is given another one.
    pub name: String,
    /// UDP address of the links between nodes.
    #[serde(deserialize_with = "address")]
    pub listen: SocketAddr,
    /// The nodes that found the cluster, this one among them; none: this node alone.
    pub peers: Vec<Peer>,
    /// Shards, 1 to 4096; fixed when the cluster is founded.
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

/// One of `cluster.peers`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Peer {
    /// The node's name.
    pub name: String,
    /// `host:port` of its links.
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
    /// Its key.
    pub key: PathBuf,
    /// Whether other nodes' certificates must carry their names.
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
    /// The chain that the node shows to clients: its certificate, then those that lead to a CA that
    /// clients trust.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// CAs of clients' certificates.
    pub ca: Option<PathBuf>,
    /// Whether clients have to show a certificate.
    #[serde(default)]
    pub verify: VerifyMode,
    /// The oldest version that is spoken.
    #[serde(default)]
    pub min_version: TlsVersion,
    /// The part of a client's certificate that names the user, for logins with EXTERNAL.
    #[serde(default)]
    pub login_from: LoginFrom,
}

/// `client_tls.verify`
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VerifyMode {
    /// Clients are not asked for one.
    None,
    /// They may show one, which must then be good. Without `ca` there is none that could be.
    #[default]
    Optional,
    /// Without a good one there is no connection.
    Required,
}

/// `client_tls.min_version`
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
pub enum TlsVersion {
    /// TLS 1.2 and 1.3.
    #[default]
    #[serde(rename = "1.2")]
    V1_2,
    /// TLS 1.3 alone.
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
    /// The common name alone.
    CommonName,
}

/// `[limits]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsSection {
    /// How many channels a connection may have open; 0: any number.
    pub channel_max: u16,
    /// Largest AMQP frame in bytes, at least 8192; 0: none.
    pub frame_max: u32,
    /// Largest frame before the client has logged in, from 4 to 128 KiB.
    pub initial_frame_max: u32,
    /// The login mechanism `RABBIT-CR-DEMO` is offered.
    pub rabbit_cr_demo: bool,
    /// Heartbeat suggested to clients, in seconds; 0: none.
    pub heartbeat_s: u16,
    /// Largest message body in bytes, at most 512 MiB.
    pub message_bytes_max: u64,
    /// Part of the memory of the machine, or of the container or service, that queued messages may take before publishers are blocked, above 0 and at most 1.
    pub memory_watermark: f64,
    /// Bytes that must be free where the data lies, else publishers are blocked on all nodes.
    pub disk_free_bytes_min: u64,
    /// How long a publish waits, in milliseconds, on a node without contact to the majority before it is refused.
    pub unroutable_wait_ms: u64,
    /// Users that may connect from loopback addresses only.
    pub loopback_users: Vec<String>,
    /// How many wrong logins a minute, from one address or as one user, are answered at once; later
    /// ones are answered late. 0: any number.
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
            loopback_users: vec!["guest".into()],
            login_failures_per_minute: 60,
        }
    }
}

/// `[authorization]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuthorizationSection {
    /// A user who publishes to an exchange needs write permission on each queue that a message goes
    /// to as well; queues without are left out. The same on all nodes.
    pub queue_write_checks: bool,
}

/// `[log]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogSection {
    /// Least level that is written.
    pub level: LogLevel,
    /// How lines look.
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
    /// Where logins, connections and changes are recorded, one JSON object a line; relative to the working directory. None by default.
    pub file: Option<PathBuf>,
}

/// `[tracing]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TracingSection {
    /// Where spans go: the address of a collector that takes OTLP over HTTP, like `http://127.0.0.1:4318`. Nowhere by default.
    pub otlp_endpoint: Option<String>,
    /// For an `https:` address: the file of the CA that has signed the collector's certificate; relative to the configuration file.
    pub otlp_ca: Option<PathBuf>,
}

/// Log levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Failures.
    Error,
    /// Events that an operator should look at.
    Warn,
    /// Events that an operator wants to know of.
    Info,
    /// For finding faults.
    Debug,
    /// Everything.
    Trace,
}

/// Log formats.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    Text,
    /// For log collectors.
    Json,
}

/// TOML's own words, and for the commonest mistakes what to write instead.
fn with_hint(error: &toml::de::Error) -> String {
    let hint = match error.message() {
        message if message.ends_with("expected struct Peer") => {
            r#"write each peer as { name = "a", address = "10.0.0.1:7671" }"#
        }
        message
            if message.starts_with("invalid float") || message.starts_with("invalid boolean") =>
        {
            "text must stand in quotes"
        }
        _ => "",
    };
    format!("{error}{hint}")
}

impl ConfigFile {
    /// Reads and checks a file.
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
                "1 to 255 bytes are allowed".into(),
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
                    "each node's name may stand there once".into(),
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
                    "an address has the form host:port".into(),
                );
            }
        }
        if !(1..=4096).contains(&self.cluster.shards) {
            return invalid(
                "cluster.shards",
                self.cluster.shards.to_string(),
                "1 to 4096 are allowed".into(),
            );
        }
        if peers.len() > 1 && self.tls.is_none() {
            return invalid(
                "tls",
                "(missing)".into(),
                "nodes talk to each other over TLS only: give [tls] ca, certificate and key".into(),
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
                "a certificate is needed: give [client_tls] certificate and key".into(),
            );
        }
        if let Some(section) = &self.client_tls
            && section.verify == VerifyMode::Required
            && section.ca.is_none()
        {
            return invalid(
                "client_tls.verify",
                "\"required\"".into(),
                "clients' certificates can only be checked with client_tls.ca".into(),
            );
        }
        if let Some(endpoint) = &self.tracing.otlp_endpoint
            && !crate::traces::is_valid_endpoint(endpoint)
        {
            return invalid(
                "tracing.otlp_endpoint",
                format!("\"{endpoint}\""),
                "an address of the form http://host:port or https://host:port is needed".into(),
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
                "the file of a CA goes with an otlp_endpoint of the form https://host:port, and with no other".into(),
            );
        }
        let limits = &self.limits;
        if !(4096..=131_072).contains(&limits.initial_frame_max) {
            return invalid(
                "limits.initial_frame_max",
                limits.initial_frame_max.to_string(),
                "4096 to 131072 bytes are allowed".into(),
            );
        }
        if limits.frame_max != 0 && limits.frame_max < 8192 {
            return invalid(
                "limits.frame_max",
                limits.frame_max.to_string(),
                "0 (no limit) or at least 8192 bytes are allowed".into(),
            );
        }
        if limits.message_bytes_max == 0 || limits.message_bytes_max > 512 << 20 {
            return invalid(
                "limits.message_bytes_max",
                limits.message_bytes_max.to_string(),
                "1 to 536870912 bytes are allowed".into(),
            );
        }
        if !(limits.memory_watermark > 0.0 && limits.memory_watermark <= 1.0) {
            return invalid(
                "limits.memory_watermark",
                limits.memory_watermark.to_string(),
                "above 0 and at most 1 is allowed".into(),
            );
        }
        Ok(())
    }
}

/// `host:port` of this machine; the host may be a name, as `localhost`.
fn address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    let text = String::deserialize(deserializer)?;
    let addresses = text.to_socket_addrs().map_err(|error| {
        D::Error::custom(format!("\"{text}\" is no address to listen on: {error}"))
    })?;
    let mut addresses: Vec<SocketAddr> = addresses.collect();
    // A name may stand for both kinds of addresses; clients mostly mean the older one.
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let first = addresses.first().copied();
    first.ok_or_else(|| D::Error::custom(format!("\"{text}\" has no address")))
}

fn some_address<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    address(deserializer).map(Some)
}

/// The line of a key, like `node.name`, in a file that has been read; that of its section if the key is not there.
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

//! The registry of a node's client connections, for the admin API.
//!
//! The registry has each connection's immutable facts, an [`index`] of them, its [`objects`], its
//! [`load`], and [`totals`]. Any other state is requested from the connection's task on demand. A connection whose
//! client does not read may fail to respond in time, and is then listed without statistics. It can
//! still be closed with [`Registry::abort_after_grace`].
//!
//! Cost: a request wakes only the connections that its [`ConnectionFilter`] selects.

mod index;
mod leaks;
mod load;
mod objects;
mod outline;
mod registration;
#[cfg(test)]
mod tests;
mod totals;

pub use leaks::ConsumerLeak;
pub(crate) use load::ConnectionTraffic;
pub(crate) use objects::ListedObjects;
pub use outline::{ConnectionOutline, ConsumerOutline};
pub(crate) use registration::{QueueUse, Registration};
pub use totals::{ClientGauges, ConnectionCounts};

use index::{ConnectionIndex, Key};
use objects::ObjectTable;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;
use totals::VhostTraffic;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::stats::ByProtocol;
use warren_node_core::stats::connection::ConnectionStatus;
use warren_node_core::stats::connection_filter::ConnectionFilter;
use warren_node_core::stats::meter::{CountAndRate, Meter};
use warren_node_core::stats::protocol::ClientProtocol;
use warren_node_core::tasks;

/// Grace period before a closed connection is aborted. Slightly longer than the client's time to
/// acknowledge the close.
const KILL_AFTER: Duration = Duration::from_secs(6);

/// The endpoints and TLS details of a client connection.
#[derive(Clone, Debug)]
pub struct ConnectionOrigin {
    /// The client's address.
    pub peer: SocketAddr,
    /// The local address that the client connected to; `None` for sessions opened by the HTTP API.
    pub local: Option<SocketAddr>,
    /// TLS details, if the connection uses TLS.
    pub tls: Option<TlsPeer>,
}

impl ConnectionOrigin {
    /// Returns the user that the client's certificate names.
    pub(super) fn certificate_user(&self) -> Option<String> {
        self.tls.as_ref()?.user.clone()
    }
}

/// The TLS details of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsPeer {
    /// Version: `tlsv1.2` or `tlsv1.3`.
    pub protocol: String,
    /// Cipher suite.
    pub cipher: String,
    /// Subject of the client certificate, if the client presented one signed by a trusted CA.
    pub subject: Option<String>,
    /// The certificate's issuer.
    pub issuer: Option<String>,
    /// The certificate's validity period.
    pub validity: Option<String>,
    /// The user that the client may log in as with the EXTERNAL mechanism.
    pub user: Option<String>,
    /// The only MQTT client id that the certificate permits, if it is bound to one. It is empty if the
    /// certificate lacks the configured name.
    #[serde(skip)]
    pub client_id: Option<String>,
}

/// A client connection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectionInfo {
    /// Connection number, unique on its node.
    pub number: u64,
    /// Connection name in RabbitMQ's format.
    pub name: String,
    /// The protocol.
    pub protocol: ClientProtocol,
    /// The protocol with its version, if connections of that protocol differ in it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol_version: Option<String>,
    /// The client's host and port.
    pub peer: Option<SocketAddr>,
    /// The local address that the client connected to; `None` for sessions opened by the HTTP API.
    pub local: Option<SocketAddr>,
    /// TLS details, if the connection uses TLS.
    pub tls: Option<TlsPeer>,
    /// User.
    pub user: String,
    /// Whether the user belongs to an external backend, and is therefore not the internal user of
    /// the same name.
    pub is_external_user: bool,
    /// Virtual host.
    pub vhost: String,
    /// SASL mechanism.
    pub mechanism: String,
    /// The container id of an AMQP 1.0 client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_id: Option<String>,
    /// Client properties, as raw field table entries.
    pub client_properties: Vec<u8>,
    /// Connection time in milliseconds since the Unix epoch.
    pub connected_at: u64,
    /// Maximum number of channels; 0 means unlimited.
    pub channel_max: u16,
    /// Maximum frame size; 0 means unlimited.
    pub frame_max: u32,
    /// Heartbeat interval in seconds; 0 means disabled.
    pub heartbeat_s: u16,
    /// Current status; `None` if the connection's task did not respond in time.
    pub live: Option<ConnectionStatus>,
}

impl ConnectionInfo {
    /// Checks all conditions of `filter` but `queues` and `holds_deliveries`.
    pub fn matches(&self, filter: &ConnectionFilter) -> bool {
        filter.name.as_ref().is_none_or(|name| *name == self.name)
            && filter
                .vhost
                .as_ref()
                .is_none_or(|vhost| *vhost == self.vhost)
            && filter.user.as_ref().is_none_or(|user| *user == self.user)
            && filter
                .is_external_user
                .is_none_or(|wanted| wanted == self.is_external_user)
            && filter
                .protocol
                .is_none_or(|protocol| protocol == self.protocol)
    }
}

/// A registered connection.
pub struct RegistryEntry {
    pub info: ConnectionInfo,
    inbox: mpsc::UnboundedSender<InboxMessage>,
    /// Aborts the connection regardless of its client's behaviour.
    kill: Arc<Notify>,
    /// Open AMQP 0-9-1 channels.
    channels: AtomicU64,
    /// False only if no consumer has an unacknowledged delivery.
    may_hold_deliveries: AtomicBool,
    meter: Mutex<Meter<ConnectionTraffic>>,
}

/// All open connections.
#[derive(Default)]
pub struct Registry {
    suspects: leaks::Suspects,
    state: RwLock<RegistryState>,
    objects: RwLock<ObjectTable>,
    channels: AtomicU64,
    gauges: Mutex<ByProtocol<ClientGauges>>,
    status_requests: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
    pub sockets: Arc<super::sockets::SocketBudget>,
}

#[derive(Default)]
struct RegistryState {
    entries: BTreeMap<u64, Arc<RegistryEntry>>,
    index: ConnectionIndex,
    /// Has the virtual hosts with open connections.
    traffic: BTreeMap<String, Arc<Mutex<VhostTraffic>>>,
}

impl Registry {
    /// Registers a connection that has completed its handshake, and adds its origin to `info`, which
    /// has its [`name`].
    pub(crate) fn insert(
        self: &Arc<Self>,
        info: ConnectionInfo,
        origin: &ConnectionOrigin,
        inbox: mpsc::UnboundedSender<InboxMessage>,
        kill: Arc<Notify>,
    ) -> Registration {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let info = ConnectionInfo {
            peer: Some(origin.peer),
            local: origin.local,
            tls: origin.tls.clone(),
            connected_at: now.map_or(0, |now| u64::try_from(now.as_millis()).unwrap_or(u64::MAX)),
            ..info
        };
        let entry = RegistryEntry {
            info,
            inbox,
            kill,
            channels: AtomicU64::new(0),
            may_hold_deliveries: AtomicBool::new(false),
            meter: Mutex::default(),
        };
        Registration::new(self.clone(), Arc::new(entry))
    }

    pub fn get(&self, number: u64) -> Option<Arc<RegistryEntry>> {
        self.state.read().entries.get(&number).cloned()
    }

    /// Returns the first `limit` matching connections with numbers above `after`.
    pub fn select(
        &self,
        filter: &ConnectionFilter,
        after: u64,
        limit: usize,
    ) -> Vec<Arc<RegistryEntry>> {
        let state = self.state.read();
        let is_match = |entry: &&Arc<RegistryEntry>| {
            entry.info.matches(filter)
                && (!filter.holds_deliveries || entry.may_hold_deliveries.load(Ordering::Relaxed))
        };
        if let Some(numbers) = state.index.find(filter, after) {
            let found = numbers
                .iter()
                .filter_map(|number| state.entries.get(number));
            return found.filter(is_match).take(limit).cloned().collect();
        }
        let later = state.entries.range((Excluded(after), Unbounded));
        let later = later.map(|(_, entry)| entry);
        later.filter(is_match).take(limit).cloned().collect()
    }

    /// Returns the connections that meet a condition for which there is no index.
    pub fn scan(&self, is_match: impl Fn(&ConnectionInfo) -> bool) -> Vec<Arc<RegistryEntry>> {
        let state = self.state.read();
        let all = state.entries.values();
        all.filter(|entry| is_match(&entry.info)).cloned().collect()
    }

    /// Aborts those of the connections that are still open after a grace period. This is needed
    /// because a client that does not read never sees `connection.close`.
    pub fn abort_after_grace(entries: &[Arc<RegistryEntry>]) {
        let kills: Vec<_> = entries.iter().map(|entry| entry.kill.clone()).collect();
        if kills.is_empty() {
            return;
        }
        tasks::spawn(async move {
            tokio::time::sleep(KILL_AFTER).await;
            kills.iter().for_each(|kill| kill.notify_one());
        });
    }

    /// Closes the matching connections, and aborts those that do not end in time.
    pub fn close_all(&self, reason: &str, filter: impl Fn(&ConnectionInfo) -> bool) {
        let entries = self.scan(filter);
        for entry in &entries {
            entry.close(reason);
        }
        Self::abort_after_grace(&entries);
    }

    /// Returns the distinct pairs of a user and a virtual host that have connections.
    pub fn logins(&self) -> Vec<(String, String)> {
        let state = self.state.read();
        let logins = state
            .entries
            .values()
            .map(|entry| (&entry.info.user, &entry.info.vhost));
        let distinct = logins.collect::<BTreeSet<_>>().into_iter();
        distinct
            .map(|(user, vhost)| (user.clone(), vhost.clone()))
            .collect()
    }

    /// Adds to the totals of bytes received from and sent to clients.
    pub(crate) fn count_bytes(&self, received: u64, sent: u64) {
        self.received.fetch_add(received, Ordering::Relaxed);
        self.sent.fetch_add(sent, Ordering::Relaxed);
    }

    /// Returns the bytes received from and sent to clients since startup.
    pub fn traffic(&self) -> (u64, u64) {
        let load = |n: &AtomicU64| n.load(Ordering::Relaxed);
        (load(&self.received), load(&self.sent))
    }

    /// Returns the bytes received and sent in each virtual host that has connections.
    pub fn traffic_by_vhost(&self) -> Vec<(String, CountAndRate, CountAndRate)> {
        let (state, now) = (self.state.read(), Instant::now());
        let rows = state.traffic.iter().map(|(vhost, traffic)| {
            let mut traffic = traffic.lock();
            (
                vhost.clone(),
                traffic.received.read(now),
                traffic.sent.read(now),
            )
        });
        rows.collect()
    }

    pub fn open_count(&self) -> usize {
        self.state.read().entries.len()
    }

    /// Returns the connections that have at least `channels_min` channels, each with their number.
    pub fn with_channels(&self, channels_min: u64) -> Vec<(Arc<RegistryEntry>, u64)> {
        if self.channels.load(Ordering::Relaxed) < channels_min {
            return Vec::new();
        }
        let select = |entry: &Arc<RegistryEntry>| {
            let channels = entry.channels.load(Ordering::Relaxed);
            (channels >= channels_min).then(|| (entry.clone(), channels))
        };
        self.state
            .read()
            .entries
            .values()
            .filter_map(select)
            .collect()
    }

    pub fn count(&self, filter: &ConnectionFilter) -> ConnectionCounts {
        if *filter == ConnectionFilter::default() {
            return ConnectionCounts {
                connections: self.open_count() as u64,
                channels: self.channels.load(Ordering::Relaxed),
            };
        }
        let entries = self.select(filter, 0, usize::MAX);
        let channels = entries
            .iter()
            .map(|entry| entry.channels.load(Ordering::Relaxed));
        ConnectionCounts {
            connections: entries.len() as u64,
            channels: channels.sum(),
        }
    }

    /// Returns the gauges of each protocol, after waiting up to `timeout` for the stale ones.
    pub async fn gauges(&self, timeout: Duration) -> ByProtocol<ClientGauges> {
        let stale: Vec<u64> = self.state.read().index.numbers(&Key::StaleGauges).collect();
        let stale: Vec<_> = stale
            .into_iter()
            .filter_map(|number| self.get(number))
            .collect();
        self.describe(&stale, ConnectionDetail::Connections, timeout)
            .await;
        *self.gauges.lock()
    }

    /// Returns how often a connection has been asked for its status.
    pub fn status_requests(&self) -> u64 {
        self.status_requests.load(Ordering::Relaxed)
    }

    /// Lists connections, including the status of those that respond within `timeout`.
    pub async fn describe(
        &self,
        chosen: &[Arc<RegistryEntry>],
        detail: ConnectionDetail,
        timeout: Duration,
    ) -> Vec<ConnectionInfo> {
        self.status_requests
            .fetch_add(chosen.len() as u64, Ordering::Relaxed);
        let until = Instant::now() + timeout;
        let request_status = |entry: &Arc<RegistryEntry>| {
            let (sender, receiver) = oneshot::channel();
            // A connection that has just ended does not respond.
            let _ = entry.inbox.send(InboxMessage::Describe(detail, sender));
            receiver
        };
        let responses: Vec<_> = chosen.iter().map(request_status).collect();
        let mut infos = Vec::with_capacity(chosen.len());
        for (entry, response) in chosen.iter().zip(responses) {
            let live = tokio::time::timeout_at(until, response).await;
            infos.push(ConnectionInfo {
                live: live.ok().and_then(Result::ok),
                ..entry.info.clone()
            });
        }
        infos
    }
}

impl RegistryEntry {
    /// Requests a graceful close from the connection's task.
    pub fn close(&self, reason: &str) {
        let _ = self.inbox.send(InboxMessage::Close(reason.to_owned()));
    }
}

/// Formats a connection name like RabbitMQ: `127.0.0.1:40000 -> 127.0.0.1:5672`. A connection
/// without a socket has only its number, which is unique in the cluster together with its node.
pub(super) fn name(node: &str, number: u64, origin: &ConnectionOrigin) -> String {
    match origin.local {
        Some(local) => format!("{} -> {}", canonical(origin.peer), canonical(local)),
        None => format!("{} (direct) {node}.{number}", canonical(origin.peer)),
    }
}

/// Converts an IPv4-mapped address from a dual-stack socket to plain IPv4, as RabbitMQ displays it.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

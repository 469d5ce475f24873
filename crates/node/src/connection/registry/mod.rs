//! The registry of a node's client connections, for the admin API.
//!
//! The registry stores only immutable facts. Changing state is requested from the connection's task
//! on demand, so monitoring adds no cost to serving clients. A connection whose client does not
//! read may fail to respond in time, and is then listed without statistics. It can still be closed
//! with [`Registry::abort_after_grace`].

use crate::cluster::inbox::InboxMessage;
use crate::cluster::rpc::ConnectionDetail;
use crate::stats::connection::ConnectionStatus;
use crate::stats::protocol::ClientProtocol;
use crate::tasks;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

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

/// A registered connection.
pub(crate) struct RegistryEntry {
    pub(crate) info: ConnectionInfo,
    inbox: mpsc::UnboundedSender<InboxMessage>,
    /// Aborts the connection regardless of its client's behaviour.
    kill: Arc<Notify>,
}

/// All open connections, keyed by number.
#[derive(Default)]
pub(crate) struct Registry {
    all: RwLock<BTreeMap<u64, Arc<RegistryEntry>>>,
    received: AtomicU64,
    sent: AtomicU64,
    pub(crate) sockets: Arc<super::sockets::SocketBudget>,
}

impl Registry {
    /// Registers a connection that has completed its handshake, and adds its origin to `info`.
    pub(crate) fn insert(
        &self,
        info: ConnectionInfo,
        origin: &ConnectionOrigin,
        inbox: mpsc::UnboundedSender<InboxMessage>,
        kill: Arc<Notify>,
    ) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let number = info.number;
        let info = ConnectionInfo {
            name: name(number, origin),
            peer: Some(origin.peer),
            local: origin.local,
            tls: origin.tls.clone(),
            connected_at: now.map_or(0, |now| u64::try_from(now.as_millis()).unwrap_or(u64::MAX)),
            ..info
        };
        let entry = RegistryEntry { info, inbox, kill };
        self.all.write().insert(number, Arc::new(entry));
    }

    /// Removes a connection and returns whether it was registered.
    pub(crate) fn remove(&self, number: u64) -> bool {
        self.all.write().remove(&number).is_some()
    }

    pub(crate) fn get(&self, number: u64) -> Option<Arc<RegistryEntry>> {
        self.all.read().get(&number).cloned()
    }

    /// Aborts the matching connections that are still open after a grace period. This is needed
    /// because a client that does not read never sees `connection.close`.
    pub(crate) fn abort_after_grace(&self, filter: impl Fn(&ConnectionInfo) -> bool) {
        let kills: Vec<Arc<Notify>> = {
            let all = self.all.read();
            let chosen = all.values().filter(|entry| filter(&entry.info));
            chosen.map(|entry| entry.kill.clone()).collect()
        };
        if kills.is_empty() {
            return;
        }
        tasks::spawn(async move {
            tokio::time::sleep(KILL_AFTER).await;
            kills.iter().for_each(|kill| kill.notify_one());
        });
    }

    /// Closes the matching connections, and aborts those that do not end in time.
    pub(crate) fn close_all(&self, reason: &str, filter: impl Fn(&ConnectionInfo) -> bool) {
        for entry in self.all.read().values().filter(|entry| filter(&entry.info)) {
            entry.close(reason);
        }
        self.abort_after_grace(filter);
    }

    /// Returns the distinct pairs of a user and a virtual host that have connections.
    pub(crate) fn logins(&self) -> Vec<(String, String)> {
        let all = self.all.read();
        let logins = all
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
    pub(crate) fn traffic(&self) -> (u64, u64) {
        let load = |n: &AtomicU64| n.load(Ordering::Relaxed);
        (load(&self.received), load(&self.sent))
    }

    pub(crate) fn len(&self) -> usize {
        self.all.read().len()
    }

    /// Lists up to `limit` connections with numbers above `after`, including the status of those
    /// that respond within `timeout`.
    pub(crate) async fn describe(
        &self,
        after: u64,
        limit: usize,
        detail: ConnectionDetail,
        timeout: Duration,
    ) -> Vec<ConnectionInfo> {
        let range = (std::ops::Bound::Excluded(after), std::ops::Bound::Unbounded);
        let chosen: Vec<Arc<RegistryEntry>> = {
            let all = self.all.read();
            all.range(range)
                .take(limit)
                .map(|(_, k)| k.clone())
                .collect()
        };
        Self::describe_entries(&chosen, detail, timeout).await
    }

    /// Like [`Self::describe`], for those of the numbered connections that are open.
    pub(crate) async fn describe_only(
        &self,
        numbers: impl IntoIterator<Item = u64>,
        detail: ConnectionDetail,
        timeout: Duration,
    ) -> Vec<ConnectionInfo> {
        let chosen: Vec<Arc<RegistryEntry>> = {
            let all = self.all.read();
            numbers
                .into_iter()
                .filter_map(|number| all.get(&number).cloned())
                .collect()
        };
        Self::describe_entries(&chosen, detail, timeout).await
    }

    async fn describe_entries(
        chosen: &[Arc<RegistryEntry>],
        detail: ConnectionDetail,
        timeout: Duration,
    ) -> Vec<ConnectionInfo> {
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
    pub(crate) fn close(&self, reason: &str) {
        let _ = self.inbox.send(InboxMessage::Close(reason.to_owned()));
    }
}

/// Formats a connection name like RabbitMQ: `127.0.0.1:40000 -> 127.0.0.1:5672`.
pub(super) fn name(number: u64, origin: &ConnectionOrigin) -> String {
    match origin.local {
        Some(local) => format!("{} -> {}", canonical(origin.peer), canonical(local)),
        None => format!("{} (direct) {number}", canonical(origin.peer)),
    }
}

/// Converts an IPv4-mapped address from a dual-stack socket to plain IPv4, as RabbitMQ displays it.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_names_match_rabbitmq() {
        let origin = |peer: &str, local: Option<&str>| ConnectionOrigin {
            peer: peer.parse().unwrap(),
            local: local.map(|local| local.parse().unwrap()),
            tls: None,
        };
        assert_eq!(
            name(
                7,
                &origin("[::ffff:192.0.2.1]:4000", Some("127.0.0.1:5672"))
            ),
            "192.0.2.1:4000 -> 127.0.0.1:5672"
        );
        assert_eq!(
            name(7, &origin("[::1]:9", Some("[::1]:1"))),
            "[::1]:9 -> [::1]:1"
        );
        assert_eq!(
            name(7, &origin("127.0.0.1:9", None)),
            "127.0.0.1:9 (direct) 7"
        );
    }
}

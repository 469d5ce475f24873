//! The [`Transport`] handle and the state that its tasks share: the QUIC endpoint and the map of
//! established links.
//!
//! There is at most one link per peer. A new link is installed only after the previous one has been
//! closed and reported to the handler.

use crate::handshake::hello::PeerOptions;
use crate::handshake::validation::{self, PeerRefusal};
use crate::handshake::{self, Established};
use crate::link::close::{CloseCode, Disconnect, SILENCE_REASON};
use crate::link::thread_links::{self, ThreadEndpoint};
use crate::link::{PeerConnection, Streams};
use crate::network::offload::{self, Offload};
use crate::network::quic::{self, EndpointRole, PeerEndpoint};
use crate::network::socket::PeerSocket;
use crate::peers::{self, Peers};
use crate::refusals::{Refusals, RefusedPeer};
use crate::stalls::{self, StallNotices};
use crate::tls::credentials::{self, Credentials};
use crate::watchdog::Watchdog;
use crate::{
    Config, Frame, Handler, Hello, Network, PeerAddress, PeerConnectionId, PeerConnectionInfo,
    RequestError, SendFrameError, StartError, Timing, Tls, TrafficClass, TransportLimits,
};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime,
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};
use warren_model::{NodeId, ShardId};

/// A handle to a node's peer links. Clones share one transport, which runs until
/// [`Transport::shutdown`].
#[derive(Clone)]
pub struct Transport {
    inner: Arc<TransportState>,
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transport({} at {})", self.inner.name, self.inner.local)
    }
}

/// The maximum number of errors remembered for log deduplication. At the limit all are cleared,
/// which at worst repeats a warning.
const REPORTED_ERRORS_MAX: usize = 1_024;
const SHUTTING_DOWN: &str = "the node is shutting down";
const REPLACED: &str = "replaced by a newer link";
/// The time that shutdown waits for close frames to reach the peers.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(300);

/// The state that all tasks of a transport share.
pub(crate) struct TransportState {
    pub node_id: NodeId,
    pub name: String,
    pub local: SocketAddr,
    pub limits: TransportLimits,
    /// Whether a peer's certificate must carry the peer's name.
    pub names_checked: bool,
    pub handshake_timeout: Duration,
    pub idle_timeout: Duration,
    pub timing: Timing,
    pub options: PeerOptions,
    pub credentials: Credentials,
    /// The endpoints of the shard threads, by thread index.
    pub threads: Vec<ThreadEndpoint>,
    pub handler: Arc<dyn Handler>,
    pub network: Arc<dyn Network>,
    pub endpoint: PeerEndpoint,
    /// The endpoint of the standby thread, if there is one.
    pub standby: Option<PeerEndpoint>,
    /// The number of redials that have bound a new port.
    pub redials: AtomicU64,
    pub watchdog: Watchdog,
    pub own_stalls: StallNotices,
    pub runtime: runtime::Handle,
    pub peers: Mutex<Peers>,
    hello: Mutex<Hello>,
    links: RwLock<BTreeMap<NodeId, Arc<PeerConnection>>>,
    /// Incremented on every change to `links`.
    changes: watch::Sender<u64>,
    /// Held while a link is checked and installed, but not while it waits for the previous one to
    /// end. The value is `true` after shutdown.
    install_lock: tokio::sync::Mutex<bool>,
    last_link: AtomicU64,
    /// The last error reported for each peer. Repeats are logged at debug level.
    reported_errors: Mutex<BTreeMap<String, String>>,
    pub refusals: Mutex<Refusals>,
    /// The ids of the processes that were refused as duplicates, newest first.
    pub duplicates: Mutex<Vec<u64>>,
}

impl Transport {
    /// Binds the socket and starts dialling and accepting. The tasks of the main links run on the
    /// caller's runtime.
    // Boxed so that crates that await this future do not compile QUIC again.
    pub fn start(
        config: Config,
        network: Arc<dyn Network>,
        handler: Arc<dyn Handler>,
    ) -> BoxFuture<'static, Result<Transport, StartError>> {
        Self::unboxed_start(config, network, handler).boxed()
    }

    async fn unboxed_start(
        config: Config,
        network: Arc<dyn Network>,
        handler: Arc<dyn Handler>,
    ) -> Result<Transport, StartError> {
        config.hello.validate().map_err(StartError::Hello)?;
        config.validate().map_err(StartError::Config)?;
        let offload = Offload::new(&config);
        let role = EndpointRole::Main;
        let endpoint = quic::bind(&config, &*network, &offload, config.bind, role).await?;
        let local = endpoint.local;
        let threads = thread_links::bind_endpoints(&config, &network, &offload).await?;
        let standby = stalls::bind_endpoint(&config, &network, &offload).await?;
        let options = PeerOptions {
            round_trip_max: config.round_trip_max,
            thread_ports: thread_links::announced_ports(&config, local, &threads),
            claim: None,
            process: Some(handshake::duplicate::new_process_id(&config)),
        };
        let handshake_timeout = handshake::handshake_timeout(config.idle_timeout);
        let runtime = runtime::Handle::current();
        let timing = Timing::new(config.round_trip_max);
        let inner = Arc::new(TransportState {
            credentials: Credentials::new(config.clone()),
            node_id: config.hello.node,
            name: config.hello.name.clone(),
            local,
            idle_timeout: config.idle_timeout,
            timing,
            options,
            threads,
            limits: config.limits,
            names_checked: config.tls.checks_peer_names(&config.hello.name),
            handshake_timeout,
            handler,
            network,
            endpoint,
            standby,
            redials: AtomicU64::new(0),
            watchdog: Watchdog::new(timing.stall_notice, config.standby.is_some()),
            own_stalls: StallNotices::default(),
            runtime,
            peers: Mutex::default(),
            hello: Mutex::new(config.hello),
            links: RwLock::default(),
            changes: watch::Sender::new(0),
            install_lock: tokio::sync::Mutex::new(false),
            last_link: AtomicU64::new(0),
            reported_errors: Mutex::default(),
            refusals: Mutex::new(Refusals::new(handshake_timeout)),
            duplicates: Mutex::default(),
        });
        let accept = |endpoint| handshake::accept_loop(inner.clone(), endpoint);
        inner.runtime.spawn(accept(inner.endpoint.clone()));
        for thread in &inner.threads {
            thread.runtime.spawn(accept(thread.endpoint.clone()));
        }
        if let Some((runtime, endpoint)) = config.standby.as_ref().zip(inner.standby.clone()) {
            runtime.spawn(stalls::watch_ticks(inner.clone(), endpoint));
        }
        peers::set(&inner, config.peers);
        Ok(Transport { inner })
    }

    /// The address that the socket is bound to.
    pub fn local_address(&self) -> SocketAddr {
        self.inner.local
    }

    /// Sets the cluster id that this node sends in future handshakes.
    pub fn set_cluster(&self, cluster: u128) {
        self.inner.hello.lock().cluster = Some(cluster);
        // A node without a cluster links to members of any.
        for link in self.inner.links.read().values() {
            if link.hello.cluster.is_some_and(|theirs| theirs != cluster) {
                link.close(CloseCode::Requested, "the node has joined another cluster");
            }
        }
    }

    /// Replaces the list of peers to connect to. An entry for this node is ignored. If a name
    /// occurs several times, its addresses are tried in rotation. Established links stay up; see
    /// [`Transport::close_link`].
    pub fn set_peers(&self, peers: Vec<PeerAddress>) {
        peers::set(&self.inner, peers);
    }

    /// Returns the certificates in use.
    pub fn tls(&self) -> Tls {
        self.inner.credentials.current()
    }

    /// Replaces this node's certificate and the trusted CAs. Established links stay up, unless they
    /// relied on a CA that is no longer trusted. Whether names are checked does not change.
    pub fn set_tls(&self, tls: Tls) -> Result<(), StartError> {
        credentials::replace(&self.inner, tls, || self.inner.all_links())
    }

    /// Queues a one-way message without waiting. Frames for one node and class arrive in order, or
    /// the link goes down. A node has no link to itself.
    pub fn send(
        &self,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
    ) -> Result<(), SendFrameError> {
        match self.inner.link(to) {
            Some(link) => link.send(class, frame),
            None => Err(SendFrameError::NoLink { node: to }),
        }
    }

    /// Sends a request and waits for the reply. It arrives in order with the messages of its class.
    /// Dropping the future cancels the request.
    pub async fn request(
        &self,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
        request_timeout: Duration,
    ) -> Result<Frame, RequestError> {
        let expires_at = Instant::now() + request_timeout;
        let link = self.inner.link(to).ok_or(RequestError::Unreachable)?;
        request_on(&link, class, frame, expires_at).await
    }

    /// Like [`Transport::request`] on [`TrafficClass::Shard`], but uses the link between the threads
    /// that run `shard` on both nodes, once it is up. Requests can overtake earlier ones at that
    /// moment, and can reach the peer's handler after it has seen the main link go down.
    pub async fn request_for_shard(
        &self,
        to: NodeId,
        shard: ShardId,
        frame: Frame,
        request_timeout: Duration,
    ) -> Result<Frame, RequestError> {
        let (inner, class) = (&self.inner, TrafficClass::Shard);
        let main = inner.link(to);
        let Some(link) = main.and_then(|main| thread_links::for_shard(inner, &main, shard)) else {
            return self.request(to, class, frame, request_timeout).await;
        };
        tokio::select! {
            biased;
            reply = request_on(&link, class, frame, Instant::now() + request_timeout) => reply,
            never = thread_links::close_when_silent(&link, inner.idle_timeout) => match never {},
        }
    }

    /// Returns whether a link to the node is established.
    pub fn is_linked(&self, to: NodeId) -> bool {
        self.inner.link(to).is_some()
    }

    /// Returns the nodes with which a link was recently refused, by either side.
    pub fn refused_peers(&self) -> Vec<RefusedPeer> {
        let mut refused = self.inner.refusals.lock().recent();
        for peer in &mut refused {
            let is_listed = self.inner.peers.lock().lists(&peer.name, &peer.address);
            peer.is_wanted = is_listed && !self.inner.is_linked(&peer.name);
        }
        refused
    }

    /// Returns the established links, sorted by node id.
    pub fn links(&self) -> Vec<PeerConnectionInfo> {
        self.inner
            .links
            .read()
            .values()
            .filter(|l| !l.is_closing())
            .map(|l| l.info())
            .collect()
    }

    /// Returns for how long no datagram or stall notice has arrived from a node, or `None` if there is no
    /// link. Time during which this node could not receive does not count.
    pub fn silent_for(&self, node: NodeId) -> Option<Duration> {
        Some(self.inner.link(node)?.silent_for())
    }

    /// Returns once a node has been silent for `limit` since this call, or has no link by then.
    pub async fn wait_for_silence(&self, node: NodeId, limit: Duration) {
        // This sample keeps earlier datagrams from counting as new ones.
        self.silent_for(node);
        sleep(limit).await;
        while let Some(silence) = self.silent_for(node).filter(|silence| *silence < limit) {
            sleep(limit - silence).await;
        }
    }

    /// Records that the main runtime was running at `at`. Once the last such time is older than
    /// [`Timing::stall_notice`], a stall is reported to the peers.
    pub fn record_tick(&self, at: Instant) {
        self.inner.watchdog.record_tick(at);
    }

    /// Returns whether a node, which may be this one, has just reported a stall of its main runtime.
    /// Even during an endless stall, this is true for less than one second.
    pub fn is_stalled(&self, node: NodeId) -> bool {
        if node == self.inner.node_id {
            return self.inner.own_stalls.is_stalled();
        }
        self.inner
            .link(node)
            .is_some_and(|link| link.stalls.is_stalled())
    }

    /// Returns the number of bytes queued for a node and class. It grows when the node reads more
    /// slowly than this node sends.
    pub fn queued_bytes(&self, to: NodeId, class: TrafficClass) -> usize {
        self.inner
            .link(to)
            .map_or(0, |link| link.queued_bytes(class))
    }

    /// Closes the link to a node, if there is one. The link is reopened if the node is still a peer
    /// and both sides admit each other.
    pub fn close_link(&self, to: NodeId, reason: &str) {
        if let Some(link) = self.inner.link(to) {
            link.close(CloseCode::Requested, reason);
        }
    }

    /// Closes all links, notifies the peers and releases the socket. On return, the handler has
    /// received `link_down` for every link.
    pub async fn shutdown(&self) {
        let inner = &self.inner;
        *inner.install_lock.lock().await = true;
        peers::close(inner);
        for link in inner.links.read().values() {
            link.close(CloseCode::Shutdown, SHUTTING_DOWN);
        }
        let mut changes = inner.changes.subscribe();
        // This cannot fail, because `inner` owns the sender.
        let _ = changes.wait_for(|_| inner.links.read().is_empty()).await;
        let threads = inner.threads.iter().map(|thread| &thread.endpoint);
        let endpoints = threads.chain(&inner.standby).chain([&inner.endpoint]);
        let closed = endpoints.map(|PeerEndpoint { quic, .. }| {
            quic.close(CloseCode::Shutdown.value(), SHUTTING_DOWN.as_bytes());
            quic.wait_idle()
        });
        // Do not wait long for peers that fail to acknowledge the close.
        let _ = timeout(SHUTDOWN_TIMEOUT, futures::future::join_all(closed)).await;
    }
}

async fn request_on(
    link: &PeerConnection,
    class: TrafficClass,
    frame: Frame,
    expires_at: Instant,
) -> Result<Frame, RequestError> {
    let (id, outcome) = link.request(class, frame)?;
    let _guard = RequestGuard { link, id };
    match timeout_at(expires_at, outcome).await {
        Ok(outcome) => outcome.unwrap_or(Err(RequestError::LinkLost)),
        Err(_) => Err(RequestError::TimedOut),
    }
}

/// Cancels a pending request on drop, whether it completed, timed out or was abandoned.
struct RequestGuard<'a> {
    link: &'a PeerConnection,
    id: u64,
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.link.cancel_request(self.id);
    }
}

impl TransportState {
    pub(crate) fn all_links(&self) -> Vec<Arc<PeerConnection>> {
        self.links.read().values().cloned().collect()
    }

    pub(crate) fn hello(&self) -> Hello {
        self.hello.lock().clone()
    }

    /// The link to a node, if it is up.
    pub(crate) fn link(&self, to: NodeId) -> Option<Arc<PeerConnection>> {
        self.links
            .read()
            .get(&to)
            .filter(|l| !l.is_closing())
            .cloned()
    }

    /// Checks that `peer` does not conflict with an established link by name, id or incarnation.
    pub(crate) fn check_conflicts(&self, peer: &Hello) -> Result<(), PeerRefusal> {
        let links = self.links.read();
        let mut open = links.values().filter(|link| !link.is_closing());
        open.try_for_each(|link| validation::check_conflict(&link.hello, peer))
    }

    /// Installs a link after closing any previous link to the peer. Fails if the transport has shut
    /// down or the peer conflicts with another link.
    pub(crate) async fn establish(
        self: &Arc<Self>,
        established: Established,
        dialled: bool,
    ) -> Result<(), Disconnect> {
        let Established {
            connection,
            socket,
            hello,
            thread_ports,
            process,
            streams,
        } = established;
        let mut id = None;
        let (_installing, id) = loop {
            let shut_down = self.install_lock.lock().await;
            if *shut_down {
                connection.close(CloseCode::Shutdown.value(), SHUTTING_DOWN.as_bytes());
                return Err(Disconnect::Lost(SHUTTING_DOWN.into()));
            }
            self.check_conflicts(&hello)
                .map_err(|problem| handshake::refuse(&connection, problem))?;
            let next_id = || PeerConnectionId(self.last_link.fetch_add(1, Ordering::Relaxed) + 1);
            let id = *id.get_or_insert_with(next_id);
            let Some(other) = self.links.read().get(&hello.node).cloned() else {
                break (shut_down, id);
            };
            if other.id > id {
                // Several connections have waited for one link, and a later one was woken first.
                connection.close(CloseCode::Replaced.value(), REPLACED.as_bytes());
                return Err(Disconnect::Lost(REPLACED.into()));
            }
            // The old link ends only when the handler returns from its messages. A suspended shard
            // thread can delay that, and must not keep other peers from linking.
            drop(shut_down);
            other.close(CloseCode::Replaced, REPLACED);
            let is_gone = |_: &u64| {
                self.links
                    .read()
                    .get(&hello.node)
                    .is_none_or(|l| l.id != other.id)
            };
            // This cannot fail, because `self` owns the sender.
            let _ = self.changes.subscribe().wait_for(is_gone).await;
        };
        let mut link = PeerConnection::new(id, hello, connection, dialled, self.limits);
        (link.thread_ports, link.process) = (thread_ports, process);
        let link = Arc::new(link);
        let previous = self.links.write().insert(link.hello.node, link.clone());
        debug_assert!(previous.is_none(), "a peer must never have two links");
        self.changes.send_modify(|n| *n += 1);
        self.clear_errors(&link.hello.name);
        let Hello {
            name,
            node,
            incarnation,
            ..
        } = &link.hello;
        tracing::info!(
            id = node.to_string(),
            "link with node {name:?} is up: {id}, incarnation {}, address {}",
            incarnation.0,
            link.connection.remote_address()
        );
        self.handler.link_up(&link.hello, id);
        self.runtime
            .spawn(self.clone().serve(link, socket, streams));
        Ok(())
    }

    /// Runs a link until it closes, then notifies the handler and removes it from the link map.
    async fn serve(
        self: Arc<Self>,
        link: Arc<PeerConnection>,
        socket: Arc<PeerSocket>,
        streams: Streams,
    ) {
        let run = link.run(streams, self.handler.clone());
        let close_when_silent = async {
            socket
                .wait_for_silence(&link.connection, &link.silence)
                .await;
            link.close(CloseCode::Stalled, SILENCE_REASON);
            std::future::pending::<!>().await
        };
        let reason = tokio::select! {
            biased;
            reason = offload::watch_during(&socket, &link.connection, run) => reason,
            never = close_when_silent => match never {},
        };
        link.thread_links.close();
        tracing::info!(
            "link with node {:?} is down: {}, {reason}",
            link.hello.name,
            link.id
        );
        debug_assert!(
            link.is_finished(),
            "no request may be pending, and no message be handled, after `link_down`"
        );
        self.handler.link_down(&link.hello, link.id);
        let removed = self.links.write().remove(&link.hello.node);
        debug_assert!(
            removed.is_some_and(|removed| removed.id == link.id),
            "a new link's `link_up` must follow the old link's `link_down`"
        );
        self.changes.send_modify(|n| *n += 1);
    }

    /// Closes the link to `peer` if its dial-back request has a newer incarnation, which proves
    /// that the link is dead.
    pub(crate) fn close_if_restarted(&self, peer: &Hello) {
        if let Some(link) = self.link(peer.node)
            && link.hello.incarnation < peer.incarnation
        {
            link.close(CloseCode::Replaced, "the peer was restarted");
        }
    }

    pub(crate) fn is_linked(&self, name: &str) -> bool {
        self.links.read().values().any(|l| l.hello.name == name)
    }

    pub(crate) async fn wait_linked(&self, name: &str) {
        // This cannot fail, because `self` owns the sender.
        let _ = self
            .changes
            .subscribe()
            .wait_for(|_| self.is_linked(name))
            .await;
    }

    pub(crate) async fn wait_unlinked(&self, name: &str) {
        // This cannot fail, because `self` owns the sender.
        let _ = self
            .changes
            .subscribe()
            .wait_for(|_| !self.is_linked(name))
            .await;
    }

    /// Records an error for a peer. Returns whether it differs from the last one recorded since the
    /// peer was last linked.
    pub(crate) fn record_error(&self, peer_key: &str, problem: &str) -> bool {
        let mut problems = self.reported_errors.lock();
        if problems.get(peer_key).is_some_and(|last| last == problem) {
            return false;
        }
        if problems.len() >= REPORTED_ERRORS_MAX {
            problems.clear();
        }
        problems.insert(peer_key.to_owned(), problem.to_owned());
        true
    }

    fn clear_errors(&self, name: &str) {
        self.refusals.lock().clear(name);
        let (to, from) = (format!("to {name}"), format!("from node {name:?} "));
        self.reported_errors
            .lock()
            .retain(|peer_key, _| *peer_key != to && !peer_key.starts_with(&from));
    }
}

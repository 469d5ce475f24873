//! Thread links: additional QUIC connections between the shard threads of two nodes, which let each
//! thread encrypt, send and receive the replication of its own shards.
//!
//! Each shard thread has an endpoint, whose port the node announces in its hello. The first request
//! between a pair of threads dials a thread link, which then carries that thread's requests and
//! their replies.
//!
//! # Invariants
//! - A thread link is only an optimization. While there is none, requests use the main link, so a
//!   firewall that blocks the threads' ports costs throughput but not availability.
//! - Thread links belong to a main link and are closed with it. The handler is not told of them.
//! - Requests may overtake each other when a thread link comes up.
//!
//! # Cost
//! An idle thread link sends one keep-alive per [`crate::Timing::THREAD_KEEP_ALIVE`]. Failures are
//! detected only while a request is waiting.

use crate::handshake::{self, Established};
use crate::link::PeerConnection;
use crate::link::close::{CloseCode, Disconnect};
use crate::network::offload::{self, Offload};
use crate::network::quic::{self, EndpointRole, PeerEndpoint};
use crate::network::silence::Silence;
use crate::transport::TransportState;
use crate::{Config, ConfigError, Network, ShardThreads, StartError};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use warren_model::{Backoff, ShardId};

/// The delay before a failed dial is repeated. It doubles with each failure.
const REDIAL: Backoff = Backoff::from_millis(1_000, 60_000);
/// The maximum number of thread links with one peer: one per pair of threads and direction.
const LINKS_MAX: usize = 2 * ShardThreads::MAX * ShardThreads::MAX;

/// The QUIC endpoint of a shard thread.
pub(crate) struct ThreadEndpoint {
    pub endpoint: PeerEndpoint,
    pub runtime: Handle,
}

/// Binds an endpoint on each shard thread.
pub(crate) async fn bind_endpoints(
    config: &Config,
    network: &Arc<dyn Network>,
    offload: &Arc<Offload>,
) -> Result<Vec<ThreadEndpoint>, StartError> {
    let mut endpoints = Vec::new();
    let runtimes = config.threads.iter().flat_map(ShardThreads::runtimes);
    for (index, runtime) in runtimes.enumerate() {
        let address = thread_address(config.bind, config.first_thread_port, index)?;
        let (config, network, offload) = (config.clone(), network.clone(), offload.clone());
        let role = EndpointRole::Thread(index);
        let bound = runtime
            .spawn(async move { quic::bind(&config, &*network, &offload, address, role).await });
        let endpoint = bound.await.map_err(|error| StartError::Bind {
            address,
            source: error.into(),
        })??;
        endpoints.push(ThreadEndpoint {
            endpoint,
            runtime: runtime.clone(),
        });
    }
    Ok(endpoints)
}

/// Returns the thread ports to announce to peers. If peers reach the main endpoint through a port
/// mapping, then ports that the system chose cannot be mapped, and none are announced.
pub(crate) fn announced_ports(
    config: &Config,
    main: SocketAddr,
    threads: &[ThreadEndpoint],
) -> Vec<u16> {
    let advertised = config.hello.address.rsplit_once(':');
    let advertised = advertised.and_then(|(_, port)| port.parse::<u16>().ok());
    let is_mapped = config.bind.port() != 0 && advertised != Some(main.port());
    if is_mapped && config.first_thread_port == 0 {
        return Vec::new();
    }
    threads
        .iter()
        .map(|thread| thread.endpoint.local.port())
        .collect()
}

/// Returns the address of thread `index`: the main address with consecutive ports from
/// `first_port`, or with any free port if that is 0.
fn thread_address(
    main: SocketAddr,
    first_port: u16,
    index: usize,
) -> Result<SocketAddr, StartError> {
    let port = match first_port {
        0 => 0,
        first => u16::try_from(usize::from(first) + index)
            .map_err(|_| StartError::Config(ConfigError::ThreadPorts(first)))?,
    };
    let mut address = main;
    address.set_port(port);
    Ok(address)
}

/// The local thread's index, and the remote thread's port.
type ThreadPair = (usize, u16);

/// The thread links of one main link.
#[derive(Default)]
pub(crate) struct ThreadConnections(Mutex<State>);

#[derive(Default)]
struct State {
    /// All open thread links, whether dialled or accepted.
    open: Vec<Arc<PeerConnection>>,
    outgoing: BTreeMap<ThreadPair, Outgoing>,
    /// The packets of thread links that have ended, which keep the totals from falling.
    ended: PacketCounts,
    has_warned: bool,
}

enum Outgoing {
    Dialling,
    Up(Arc<PeerConnection>),
    Failed { at: Instant, backoff: Duration },
}

/// UDP statistics of one or more connections.
#[derive(Clone, Copy, Default)]
pub(crate) struct PacketCounts {
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub sent_packets: u64,
    pub lost_packets: u64,
}

impl PacketCounts {
    pub(crate) fn plus(self, link: &PeerConnection) -> Self {
        let stats = link.connection.stats();
        Self {
            received_bytes: self.received_bytes + stats.udp_rx.bytes,
            sent_bytes: self.sent_bytes + stats.udp_tx.bytes,
            sent_packets: self.sent_packets + stats.path.sent_packets,
            lost_packets: self.lost_packets + stats.path.lost_packets,
        }
    }
}

impl ThreadConnections {
    /// Returns the open thread links, and the packets of those that have ended.
    pub(crate) fn snapshot(&self) -> (Vec<Arc<PeerConnection>>, PacketCounts) {
        let state = self.0.lock();
        (state.open.clone(), state.ended)
    }

    /// Closes all thread links. The main link must already be closing, which keeps new ones out.
    pub(crate) fn close(&self) {
        for link in self.snapshot().0 {
            link.close(CloseCode::Requested, "the main link went down");
        }
    }
}

/// Returns the thread link for a shard's requests to the peer of `main`. If there is none, starts
/// dialling it when that is possible.
pub(crate) fn for_shard(
    inner: &Arc<TransportState>,
    main: &Arc<PeerConnection>,
    shard: ShardId,
) -> Option<Arc<PeerConnection>> {
    let pair = pair_of(inner, main, shard)?;
    let mut state = main.thread_links.0.lock();
    let backoff = match state.outgoing.get(&pair) {
        Some(Outgoing::Up(link)) if !link.is_closing() => return Some(link.clone()),
        Some(Outgoing::Dialling) => return None,
        Some(Outgoing::Failed { at, backoff }) if at.elapsed() < *backoff => return None,
        Some(Outgoing::Failed { backoff, .. }) => REDIAL.after(*backoff),
        Some(Outgoing::Up(_)) | None => REDIAL.min,
    };
    state.outgoing.insert(pair, Outgoing::Dialling);
    drop(state);
    let dial = dial(inner.clone(), main.clone(), pair, backoff);
    inner.threads[pair.0].runtime.spawn(dial);
    None
}

fn pair_of(inner: &TransportState, main: &PeerConnection, shard: ShardId) -> Option<ThreadPair> {
    let ports = &main.thread_ports;
    if inner.threads.is_empty() || ports.is_empty() {
        return None;
    }
    let thread = ShardThreads::index_of(shard, inner.threads.len());
    Some((thread, ports[ShardThreads::index_of(shard, ports.len())]))
}

async fn dial(
    inner: Arc<TransportState>,
    main: Arc<PeerConnection>,
    pair: ThreadPair,
    backoff: Duration,
) {
    let mut target = main.connection.remote_address();
    target.set_port(pair.1);
    let dialled = handshake::dial_thread(&inner, pair.0, &main.hello.name, target).await;
    let installed = dialled.and_then(|established| install(&inner, &main, established));
    let mut state = main.thread_links.0.lock();
    let outcome = match installed {
        Ok(link) => Outgoing::Up(link),
        Err(problem) => {
            // The first failure is normal when the peer has just stopped.
            let is_persistent = backoff > REDIAL.min && !main.is_closing();
            if is_persistent && !std::mem::replace(&mut state.has_warned, true) {
                tracing::warn!(
                    peer = main.hello.name,
                    address = %target,
                    cause = problem.into_message(),
                    "failed to reach a peer's shard thread; replication uses the main link, which limits its throughput; set cluster.first_thread_port and allow those UDP ports"
                );
            }
            let at = Instant::now();
            Outgoing::Failed { at, backoff }
        }
    };
    state.outgoing.insert(pair, outcome);
}

/// Adds a connection to the thread links of `main`, and runs it on the caller's runtime.
pub(crate) fn install(
    inner: &TransportState,
    main: &Arc<PeerConnection>,
    established: Established,
) -> Result<Arc<PeerConnection>, Disconnect> {
    let Established {
        connection,
        socket,
        hello,
        streams,
        ..
    } = established;
    let mut state = main.thread_links.0.lock();
    let is_same_process =
        (hello.node, hello.incarnation) == (main.hello.node, main.hello.incarnation);
    if main.is_closing() || !is_same_process || state.open.len() >= LINKS_MAX {
        let problem = "a thread link needs a main link to the same process";
        connection.close(CloseCode::Requested.value(), problem.as_bytes());
        return Err(Disconnect::Lost(problem.into()));
    }
    let link = Arc::new(main.new_thread_link(connection));
    state.open.push(link.clone());
    let (main, running, handler) = (main.clone(), link.clone(), inner.handler.clone());
    tokio::spawn(async move {
        let run = running.run(streams, handler);
        let reason = offload::watch_during(&socket, &running.connection, run).await;
        tracing::debug!(peer = main.hello.name, reason, "thread link is down");
        let mut state = main.thread_links.0.lock();
        state.open.retain(|open| !Arc::ptr_eq(open, &running));
        state.ended = state.ended.plus(&running);
    });
    Ok(link)
}

/// Closes a thread link when the peer stops acknowledging packets, within `timeout`. Never returns.
/// A request polls this while it waits.
pub(crate) async fn close_when_silent(link: &PeerConnection, timeout: Duration) -> ! {
    let step = timeout / 2;
    sleep(step).await;
    let silence = Silence::new(link.datagrams_received());
    loop {
        // A peer that is only slow to reply sends nothing either, until it is asked.
        link.ping();
        silence.listen(step).await;
        if silence.measure(link.datagrams_received()) >= step {
            link.close(CloseCode::Stalled, "the thread link is silent");
        }
    }
}

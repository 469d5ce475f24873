//! Finds a path to a peer: an address of its name that responds, and a local port from which it does.
//!
//! The addresses are tried concurrently with staggered starts, as in RFC 8305. After a failed dial
//! they are also tried from a new port. A NAT translates a flow as it did the flow's first packet,
//! and each redial from the cluster port keeps such a stale entry alive.

use crate::Network;
use crate::link::close::Disconnect;
use crate::network::quic::{self, EndpointRole, PeerEndpoint};
use crate::network::socket::PeerSocket;
use crate::tls::SERVER_NAME;
use crate::transport::TransportState;
use futures::stream::{FuturesUnordered, StreamExt};
use quinn::{Connection, ConnectionError};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time allowed for a name lookup, in addition to the handshake timeout. The system resolver
/// waits 5 s for each name server that does not respond before it tries the next.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay between the starts of two attempts.
const STAGGER: Duration = Duration::from_millis(250);
/// The number of addresses that one dial tries.
const TARGETS_MAX: usize = 4;

/// A QUIC connection, and the socket that it uses.
pub(crate) struct Path {
    pub connection: Connection,
    pub socket: Arc<PeerSocket>,
}

/// Returns the addresses of `address`, starting with those in the family of the `local` socket.
pub(crate) async fn resolve(
    network: &dyn Network,
    local: SocketAddr,
    address: &str,
) -> Result<Vec<SocketAddr>, Disconnect> {
    let mut targets = timeout(RESOLVE_TIMEOUT, network.resolve(address))
        .await
        .unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
        .map_err(|e| Disconnect::Lost(format!("failed to resolve {address:?}: {e}")))?;
    // An IPv4 socket cannot reach IPv6 addresses. If there are no others, the dial reports that.
    if local.is_ipv4() && targets.iter().any(SocketAddr::is_ipv4) {
        targets.retain(SocketAddr::is_ipv4);
    }
    targets.sort_by_key(|target| target.is_ipv4() != local.is_ipv4());
    Ok(targets)
}

/// Returns the addresses to try after `failures` dials of the same name have failed in a row.
pub(crate) fn select(mut targets: Vec<SocketAddr>, failures: usize) -> Vec<SocketAddr> {
    // Each address gets its turn to be first, because one that responds may be another node's.
    let first = failures.checked_rem(targets.len()).unwrap_or(0);
    targets.rotate_left(first);
    targets.truncate(TARGETS_MAX);
    targets
}

/// Connects to any of `targets`, from the cluster port if possible.
pub(crate) async fn find(
    inner: &TransportState,
    targets: &[SocketAddr],
    is_redial: bool,
) -> Result<Path, Disconnect> {
    let from_cluster_port = connect_to_any(inner, &inner.endpoint, targets);
    if !is_redial {
        return from_cluster_port.await;
    }
    let from_new_port = async {
        sleep(STAGGER).await;
        connect_as_new_flow(inner, targets).await
    };
    let new_flow = tokio::select! {
        biased;
        result = from_cluster_port => return result,
        Ok(path) = from_new_port => path,
    };
    // The peer may simply have started just now. The cluster port is better, because the next
    // process on it resets the connection at once, and because it accepts stall notices.
    let preferred = connect(inner, &inner.endpoint, new_flow.connection.remote_address());
    let preferred = timeout(inner.idle_timeout / 2, preferred).await;
    Ok(preferred.ok().and_then(Result::ok).unwrap_or(new_flow))
}

/// Connects to any of `targets` from a port that the system chooses.
pub(crate) async fn connect_as_new_flow(
    inner: &TransportState,
    targets: &[SocketAddr],
) -> Result<Path, Disconnect> {
    let mut address = inner.local;
    address.set_port(0);
    let role = EndpointRole::Redial(inner.redials.fetch_add(1, Ordering::Relaxed));
    let (config, offload) = (inner.credentials.config(), &inner.endpoint.socket.offload);
    // quinn closes the socket when its last connection ends.
    let endpoint = quic::bind(config, &*inner.network, offload, address, role)
        .await
        .inspect_err(|error| tracing::debug!(%error, "failed to bind a port for a redial"))
        .map_err(|error| Disconnect::Lost(error.to_string()))?;
    connect_to_any(inner, &endpoint, targets).await
}

/// Returns the first connection that succeeds. Otherwise it prefers a refusal to other errors.
async fn connect_to_any(
    inner: &TransportState,
    endpoint: &PeerEndpoint,
    targets: &[SocketAddr],
) -> Result<Path, Disconnect> {
    let attempts = targets
        .iter()
        .zip(0..)
        .map(|(&target, position)| async move {
            if position > 0 {
                sleep(STAGGER * position).await;
            }
            connect(inner, endpoint, target).await
        });
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let mut error = Disconnect::Lost("the name has no addresses".into());
    while let Some(result) = attempts.next().await {
        match result {
            Ok(path) => return Ok(path),
            Err(_) if matches!(error, Disconnect::Refused(_)) => {}
            Err(later) => error = later,
        }
    }
    Err(error)
}

/// Opens a QUIC connection from `endpoint` to `target`.
pub(crate) async fn connect(
    inner: &TransportState,
    endpoint: &PeerEndpoint,
    target: SocketAddr,
) -> Result<Path, Disconnect> {
    let failed =
        |e: &dyn std::fmt::Display| Disconnect::Lost(format!("failed to dial {target}: {e}"));
    let client = inner
        .credentials
        .client_config(endpoint.role)
        .map_err(|e| failed(&e))?;
    let connecting = endpoint
        .quic
        .connect_with(client, target, SERVER_NAME)
        .map_err(|e| failed(&e))?;
    Ok(Path {
        connection: complete(connecting, inner.idle_timeout).await?,
        socket: endpoint.socket.clone(),
    })
}

/// Waits up to `limit` for a QUIC handshake. QUIC's longer idle timeout would delay the next attempt.
pub(super) async fn complete(
    connecting: impl IntoFuture<Output = Result<Connection, ConnectionError>>,
    limit: Duration,
) -> Result<Connection, Disconnect> {
    let result = timeout(limit, connecting).await;
    result
        .unwrap_or(Err(ConnectionError::TimedOut))
        .map_err(|e| Disconnect::from_error(&e))
}

//! Probes: one-time queries of a node's state that open no link. A command that works on the data of
//! a stopped node uses them to find out whether its cluster is still running.
//!
//! The prober connects like a dialler, with [`Purpose::Probe`]. The node verifies its certificate,
//! and replies with its own hello and one byte for its [`ServiceState`]. The node's state does not
//! change.

use crate::handshake::hello::PeerOptions;
use crate::handshake::{self, Purpose, paths, statement};
use crate::link::close::{CloseCode, Disconnect};
use crate::network::offload::Offload;
use crate::network::quic::{self, EndpointRole};
use crate::transport::TransportState;
use crate::{Config, Hello, Network, SERVER_NAME, StartError};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use quinn::{Connection, Endpoint, SendStream};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::time::timeout;

/// Whether a running node serves clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServiceState {
    /// The node is in contact with a quorum, and serves clients.
    Serving,
    /// The node is waiting for a quorum.
    Waiting,
    /// The node is fenced, and takes no part in its cluster.
    Fenced,
}

impl ServiceState {
    fn byte(self) -> u8 {
        match self {
            Self::Serving => 1,
            Self::Waiting => 2,
            Self::Fenced => 3,
        }
    }

    fn from_byte(byte: u8) -> Option<Self> {
        let mut all = [Self::Serving, Self::Waiting, Self::Fenced].into_iter();
        all.find(|state| state.byte() == byte)
    }
}

/// The result of probing one address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeResult {
    /// A node reported its identity, its state, and its [statement](crate::Handler::statement) for the
    /// prober.
    Reported(Hello, ServiceState, Vec<u8>),
    /// A node is running there, but one side refused the other.
    Refused,
    /// No node responded in time.
    Unreachable,
}

/// Probes all of `config.peers` at once, and returns the results in their order. The port of
/// `config.bind` is not used.
///
/// # Errors
/// Fails if no UDP socket can be bound.
// Boxed so that crates that await this future do not compile QUIC again.
pub fn probe_peers(
    config: Config,
    network: &dyn Network,
) -> BoxFuture<'_, Result<Vec<ProbeResult>, StartError>> {
    let probe_all = async move {
        // A dropped batch would make a running node appear stopped.
        let config = Config {
            segmentation_offload: false,
            ..config
        };
        let (offload, role) = (Offload::new(&config), EndpointRole::Probe);
        let bind = |ip| quic::bind(&config, network, &offload, SocketAddr::new(ip, 0), role);
        let any: IpAddr = match config.bind {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        // Firewalls may admit only the node's own address, but the data may be on another machine.
        let endpoint = match bind(config.bind.ip()).await {
            Ok(bound) => bound,
            Err(_) => bind(any).await?,
        };
        let mut probes = Vec::new();
        for peer in &config.peers {
            probes.push(async {
                let targets = paths::resolve(network, endpoint.local, &peer.address).await;
                let mut attempts = Vec::new();
                for target in targets.unwrap_or_default() {
                    attempts.push(probe(&config, &endpoint.quic, target));
                }
                let results = join_all(attempts).await.into_iter();
                let most_specific = results.min_by_key(|result| match result {
                    ProbeResult::Reported(hello, ..) if hello.name == peer.name => 0,
                    ProbeResult::Reported(..) => 1,
                    ProbeResult::Refused => 2,
                    ProbeResult::Unreachable => 3,
                });
                most_specific.unwrap_or(ProbeResult::Unreachable)
            });
        }
        let results = join_all(probes).await;
        endpoint.quic.close(CloseCode::Requested.value(), b"");
        Ok(results)
    };
    probe_all.boxed()
}

async fn probe(config: &Config, endpoint: &Endpoint, target: SocketAddr) -> ProbeResult {
    let Ok(connecting) = endpoint.connect(target, SERVER_NAME) else {
        return ProbeResult::Unreachable;
    };
    let limit = handshake::handshake_timeout(config.idle_timeout);
    let connection = match timeout(limit, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) if matches!(Disconnect::from_error(&error), Disconnect::Refused(_)) => {
            return ProbeResult::Refused;
        }
        Ok(Err(_)) | Err(_) => return ProbeResult::Unreachable,
    };
    let report = timeout(limit, request_report(&connection, &config.hello)).await;
    report
        .ok()
        .flatten()
        .map_or(ProbeResult::Refused, |(hello, _, state, statement)| {
            ProbeResult::Reported(hello, state, statement)
        })
}

pub(super) async fn request_report(
    connection: &Connection,
    own: &Hello,
) -> Option<(Hello, PeerOptions, ServiceState, Vec<u8>)> {
    // A node that still runs an old release compares cluster ids before it reads the purpose, and
    // might fence itself.
    let own = Hello {
        cluster: None,
        ..own.clone()
    };
    let (mut send, mut recv) = connection.open_bi().await.ok()?;
    let mut request = vec![Purpose::Probe.byte()];
    request.extend(own.encode(&PeerOptions::default()));
    send.write_all(&request).await.ok()?;
    let (hello, options) = Hello::read(&mut recv, own.version).await.ok()?;
    let mut state = [0];
    recv.read_exact(&mut state).await.ok()?;
    let statement = statement::read(&mut recv).await.ok()?;
    connection.close(CloseCode::Requested.value(), b"");
    Some((
        hello,
        options,
        ServiceState::from_byte(state[0])?,
        statement,
    ))
}

/// Replies to a probe, and waits for the prober to close the connection.
pub(crate) async fn reply(
    inner: &TransportState,
    connection: &Connection,
    mut send: SendStream,
    prober: &Hello,
) -> Result<(), Disconnect> {
    let mut report = inner.hello().encode(&inner.options);
    report.push(inner.handler.service_state().byte());
    send.write_all(&report)
        .await
        .map_err(|error| Disconnect::Lost(error.to_string()))?;
    statement::send(inner, &mut send, prober).await?;
    // Dropping the connection now would discard the report.
    connection.closed().await;
    Ok(())
}

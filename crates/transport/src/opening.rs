//! How a link opens: greetings, their judgement, and the streams.
//!
//! Dialler: connects, opens a stream, sends a purpose byte and its Hello, reads the acceptor's
//! Hello, judges it, opens the streams (each begins with the class's byte). Acceptor: reads,
//! judges, answers with its Hello, takes the classes. The side that refuses closes the connection
//! with the reason. A knock stops after the acceptor's judgement: it closes the connection and
//! dials the knocker.

use crate::{
    Hello, TrafficClass,
    close::{CloseCode, Disconnect},
    frame::CLASSES,
    hello::HelloError,
    holder::CertificateIdentity,
    link::Streams,
    peers,
    places::{HandshakeSlot, HandshakeSlots},
    tls::SERVER_NAME,
    transport::TransportState,
};
use quinn::{Connection, Incoming, RecvStream, SendStream};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::timeout;

/// The purpose that a connection is opened for.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub(crate) enum Purpose {
    /// To be a link. Only the node with the greater name dials.
    Link,
    /// To be dialled: only by the node with the lesser name.
    DialBack,
}

impl Purpose {
    fn byte(self) -> u8 {
        match self {
            Purpose::Link => 1,
            Purpose::DialBack => 2,
        }
    }

    fn from_byte(byte: u8) -> Option<Purpose> {
        match byte {
            1 => Some(Purpose::Link),
            2 => Some(Purpose::DialBack),
            _ => None,
        }
    }
}

/// Dials a peer until the link is up (or the knock was heard).
pub(crate) async fn dial(
    inner: &Arc<TransportState>,
    name: &str,
    address: &str,
    purpose: Purpose,
) -> Result<(), Disconnect> {
    let handshake = async {
        let connection = connect(inner, address).await?;
        let result = dialler_handshake(inner, &connection, name, purpose).await;
        match result {
            Ok((hello, streams)) => inner.establish(connection, hello, streams, true).await,
            Err(problem) => Err(match connection.close_reason() {
                // The peer's reason for closing is the cause of the failure here.
                Some(reason @ quinn::ConnectionError::ApplicationClosed(_)) => {
                    Disconnect::from_error(&reason)
                }
                Some(reason @ quinn::ConnectionError::ConnectionClosed(_)) => {
                    Disconnect::from_error(&reason)
                }
                _ => problem,
            }),
        }
    };
    match timeout(inner.handshake_timeout, handshake).await {
        Ok(Err(Disconnect::DialBackAccepted)) if purpose == Purpose::DialBack => Ok(()),
        Ok(result) => result,
        Err(_) => Err(Disconnect::Lost(format!(
            "no link within {:?}",
            inner.handshake_timeout
        ))),
    }
}

async fn connect(inner: &TransportState, address: &str) -> Result<Connection, Disconnect> {
    let resolved = inner
        .network
        .resolve(address)
        .await
        .map_err(|e| Disconnect::Lost(format!("cannot resolve {address:?}: {e}")))?;
    let target: SocketAddr = resolved
        .iter()
        .copied()
        .find(|a| a.is_ipv4() == inner.local.is_ipv4())
        .or(resolved.first().copied())
        .ok_or_else(|| Disconnect::Lost(format!("{address:?} resolves to nothing")))?;
    let connecting = inner
        .endpoint
        .connect(target, SERVER_NAME)
        .map_err(|e| Disconnect::Lost(format!("cannot dial {target}: {e}")))?;
    connecting.await.map_err(|e| Disconnect::from_error(&e))
}

async fn dialler_handshake(
    inner: &TransportState,
    connection: &Connection,
    name: &str,
    purpose: Purpose,
) -> Result<(Hello, Streams), Disconnect> {
    let lost = |e: &dyn std::fmt::Display| Disconnect::Lost(e.to_string());
    let identity = CertificateIdentity::from_connection(connection)
        .map_err(|problem| refuse(connection, problem))?;
    let (mut send, mut recv) = connection
        .open_bi()
        .await
        .map_err(|e| Disconnect::from_error(&e))?;
    let own = inner.hello();
    let mut opening_bytes = vec![purpose.byte()];
    opening_bytes.extend(own.encode());
    send.write_all(&opening_bytes).await.map_err(|e| lost(&e))?;
    let hello = match Hello::read(&mut recv, own.version).await {
        Ok(hello) => hello,
        Err(HelloError::Lost(problem)) => return Err(Disconnect::Lost(problem)),
        Err(HelloError::Unacceptable(problem)) => return Err(refuse(connection, problem)),
    };
    if hello.name != name {
        let problem = format!(
            "the node at this address calls itself {:?}, but {name:?} was expected there: correct the peers' names or addresses",
            hello.name
        );
        return Err(refuse(connection, problem));
    }
    verify_peer_name(inner, &identity, &hello).map_err(|problem| refuse(connection, problem))?;
    validate_peer(inner, &own, &hello).map_err(|problem| refuse(connection, problem))?;
    let open = async |class: TrafficClass| -> Result<(SendStream, RecvStream), Disconnect> {
        let (mut send, recv) = connection
            .open_bi()
            .await
            .map_err(|e| Disconnect::from_error(&e))?;
        send.set_priority(class.priority()).map_err(|e| lost(&e))?;
        send.write_all(&[class.byte()])
            .await
            .map_err(|e| lost(&e))?;
        Ok((send, recv))
    };
    let mut streams = Vec::with_capacity(CLASSES);
    for class in TrafficClass::ALL {
        streams.push(open(class).await?);
    }
    let streams = streams
        .try_into()
        .map_err(|_| Disconnect::Lost("classes are missing".into()))?;
    Ok((hello, streams))
}

/// Says no to the peer, and why.
pub(crate) fn refuse(connection: &Connection, problem: String) -> Disconnect {
    connection.close(CloseCode::Refused.value(), problem.as_bytes());
    Disconnect::Refused(problem)
}

/// Takes connections until the endpoint is closed.
pub(crate) async fn accept_loop(inner: Arc<TransportState>) {
    let slots = HandshakeSlots::new(inner.limits.handshakes_max);
    while let Some(incoming) = inner.endpoint.accept().await {
        if !incoming.remote_address_validated() {
            // The sender is not known yet. A peer that answers from that address comes again at
            // once, with a token; until then nothing is kept of it. That is a round trip for each
            // link.
            let _ = incoming.retry();
            continue;
        }
        let address = incoming.remote_address();
        let slot = slots.acquire(address.ip());
        inner
            .runtime
            .spawn(handle_incoming(inner.clone(), incoming, address, slot));
    }
}

/// Looks at a connection for as long as it has its place, and says what was wrong with it.
async fn handle_incoming(
    inner: Arc<TransportState>,
    incoming: Incoming,
    address: SocketAddr,
    mut slot: HandshakeSlot,
) {
    let handshake_timeout = inner.handshake_timeout;
    let mut peer_label = None;
    let result = tokio::select! {
        biased;
        ended = timeout(handshake_timeout, accept(&inner, incoming, &mut peer_label)) => ended,
        () = slot.evicted() => {
            let reason = "others came, and it had been silent for longest";
            Ok(Err(Disconnect::Lost(reason.into())))
        }
    };
    drop(slot);
    let problem = match result {
        Ok(Ok(()) | Err(Disconnect::DialBackAccepted)) => return,
        Ok(Err(Disconnect::Lost(problem))) => {
            tracing::debug!(%address, "a connection of another node did not become a link: {problem}");
            return;
        }
        Ok(Err(Disconnect::Refused(problem))) => problem,
        Err(_) => format!("it did not introduce itself within {handshake_timeout:?}"),
    };
    let peer_label = peer_label.unwrap_or_else(|| "a node".to_owned());
    if inner.record_error(&format!("from {peer_label} {}", address.ip()), &problem) {
        tracing::warn!("no link with {peer_label} that connects from {address}: {problem}");
        let address = address.to_string();
        inner
            .handler
            .incoming_refused(&peer_label, &address, &problem);
    } else {
        tracing::debug!("no link with {peer_label} that connects from {address}: {problem}");
    }
}

/// Takes one connection; `who` gets a name for it once there is one.
async fn accept(
    inner: &Arc<TransportState>,
    incoming: Incoming,
    peer_label: &mut Option<String>,
) -> Result<(), Disconnect> {
    let connection = incoming.await.map_err(|e| Disconnect::from_error(&e))?;
    let result = acceptor_handshake(inner, &connection, peer_label).await;
    match result {
        Ok(Some((hello, streams))) => inner.establish(connection, hello, streams, false).await,
        Ok(None) => Ok(()),
        Err(problem @ Disconnect::Refused(_)) => Err(problem),
        Err(problem) => Err(connection
            .close_reason()
            .map_or(problem, |reason| Disconnect::from_error(&reason))),
    }
}

async fn acceptor_handshake(
    inner: &Arc<TransportState>,
    connection: &Connection,
    peer_label: &mut Option<String>,
) -> Result<Option<(Hello, Streams)>, Disconnect> {
    let lost = |e: &dyn std::fmt::Display| Disconnect::Lost(e.to_string());
    // Before anything is read: TLS has only asked for a certificate of the cluster's CA.
    let identity = CertificateIdentity::from_connection(connection)
        .map_err(|problem| refuse(connection, problem))?;
    let (mut send, mut recv) = connection
        .accept_bi()
        .await
        .map_err(|e| Disconnect::from_error(&e))?;
    let mut purpose = [0];
    recv.read_exact(&mut purpose).await.map_err(|e| lost(&e))?;
    let own = inner.hello();
    let hello = match Hello::read(&mut recv, own.version).await {
        Ok(hello) => hello,
        Err(HelloError::Lost(problem)) => return Err(Disconnect::Lost(problem)),
        Err(HelloError::Unacceptable(problem)) => return Err(refuse(connection, problem)),
    };
    verify_peer_name(inner, &identity, &hello).map_err(|problem| refuse(connection, problem))?;
    *peer_label = Some(format!("node {:?}", hello.name));
    validate_peer(inner, &own, &hello).map_err(|problem| refuse(connection, problem))?;
    match (Purpose::from_byte(purpose[0]), hello.name > own.name) {
        (Some(Purpose::Link), true) => {}
        (Some(Purpose::DialBack), false) => {
            connection.close(CloseCode::DialBackAccepted.value(), b"");
            peers::handle_dial_back(inner, &hello);
            return Ok(None);
        }
        (Some(Purpose::Link), false) => {
            return Err(refuse(
                connection,
                "of two nodes the one with the greater name dials".into(),
            ));
        }
        (Some(Purpose::DialBack), true) => {
            return Err(refuse(
                connection,
                "of two nodes the one with the lesser name knocks".into(),
            ));
        }
        (None, _) => {
            return Err(refuse(
                connection,
                format!("unknown purpose {}", purpose[0]),
            ));
        }
    }
    send.write_all(&own.encode()).await.map_err(|e| lost(&e))?;
    // The peer may have refused us and be gone.
    let _ = send.finish();
    Ok(Some((hello, accept_streams(connection).await?)))
}

async fn accept_streams(connection: &Connection) -> Result<Streams, Disconnect> {
    let mut streams = [const { None }; CLASSES];
    while streams.iter().any(Option::is_none) {
        let (send, mut recv) = connection
            .accept_bi()
            .await
            .map_err(|e| Disconnect::from_error(&e))?;
        let mut byte = [0];
        recv.read_exact(&mut byte)
            .await
            .map_err(|e| Disconnect::Lost(e.to_string()))?;
        let class = TrafficClass::from_byte(byte[0])
            .ok_or_else(|| refuse(connection, format!("unknown class {}", byte[0])))?;
        send.set_priority(class.priority())
            .map_err(|e| Disconnect::Lost(e.to_string()))?;
        streams[class.index()] = Some((send, recv));
    }
    let streams: Vec<_> = streams.into_iter().flatten().collect();
    streams
        .try_into()
        .map_err(|_| Disconnect::Lost("classes are missing".into()))
}

/// Whether the peer is who it says it is, by the certificate that it has shown.
fn verify_peer_name(
    inner: &TransportState,
    identity: &CertificateIdentity,
    peer: &Hello,
) -> Result<(), String> {
    if !inner.names_checked || identity.has_name(&peer.name) {
        return Ok(());
    }
    Err(format!(
        "who calls itself node {:?} has shown a certificate that does not carry this name, but {}: each node needs one with its own (until all have theirs: tls.check_names = false)",
        peer.name,
        identity.display_names()
    ))
}

/// Whether this node may be linked with that peer at all.
pub(crate) fn validate_peer(
    inner: &TransportState,
    own: &Hello,
    peer: &Hello,
) -> Result<(), String> {
    if peer.name == own.name {
        return Err(format!(
            "two nodes are called {:?} (at {:?} and {:?}): names must be unique in a cluster, rename one",
            own.name, own.address, peer.address
        ));
    }
    if peer.node == own.node {
        return Err(format!(
            "nodes {:?} and {:?} have the same identity {}: one runs on a copy of the other's data folder",
            own.name, peer.name, own.node
        ));
    }
    if let (Some(ours), Some(theirs)) = (own.cluster, peer.cluster)
        && ours != theirs
    {
        return Err(format!(
            "node {:?} belongs to cluster {ours:032x}, node {:?} to cluster {theirs:032x}",
            own.name, peer.name
        ));
    }
    inner.check_conflicts(peer)?;
    inner.handler.admit(peer)
}

/// Time for a link to open, from the first packet to the last stream.
pub(crate) fn handshake_timeout(idle_timeout: Duration) -> Duration {
    idle_timeout * 2
}

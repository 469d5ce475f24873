//! The handshake that turns a QUIC connection into a peer link.
//!
//! The dialler connects, opens a stream, and sends a purpose byte and its [`Hello`]. The acceptor
//! validates the hello and replies with its own. The dialler validates that, then opens one stream
//! per traffic class, each starting with the class byte. A side that refuses the link closes the
//! connection with the reason. A main link also needs each side's [`statement`].
//!
//! A dial-back request ends after the acceptor's validation: the acceptor closes the connection and
//! dials the requester. A thread link has the same handshake, between the endpoints of two threads.

pub(crate) mod claim;
pub(crate) mod duplicate;
pub(crate) mod hello;
pub(crate) mod paths;
pub(crate) mod probe;
pub(crate) mod slots;
mod statement;
pub(crate) mod succession;
pub(crate) mod validation;

use crate::handshake::claim::MemberClaim;
use crate::handshake::duplicate::Location;
use crate::handshake::hello::{HelloError, PeerOptions};
use crate::handshake::paths::Path;
use crate::handshake::slots::{HandshakeSlot, HandshakeSlots};
use crate::handshake::validation::{validate_peer, verify_peer_name};
use crate::link::close::{CloseCode, Disconnect, SILENCE_REASON};
use crate::link::frame::CLASSES;
use crate::link::{Streams, thread_links};
use crate::network::offload;
use crate::network::quic::{EndpointRole, PeerEndpoint};
use crate::network::silence::Silence;
use crate::network::socket::PeerSocket;
use crate::tls::identity::CertificateIdentity;
use crate::transport::TransportState;
use crate::{Hello, TrafficClass, peers, stalls};
use quinn::{Connection, Incoming, RecvStream, SendStream};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::timeout;

/// The reason for opening a connection.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub(crate) enum Purpose {
    /// Establish a link. Sent only by the node with the greater name.
    PeerConnection,
    /// Ask the peer to dial back. Sent only by the node with the lesser name.
    DialBack,
    /// Establish a thread link. Sent by either node, to a port from the other's hello.
    ThreadConnection,
    /// Query the node's state without opening a link.
    Probe,
    /// Report that the main runtime has stalled, without opening a link.
    StallNotice,
    /// Report that a long computation occupies the main runtime, without opening a link.
    BusyNotice,
}

/// A connection whose handshake is complete.
pub(crate) struct Established {
    pub connection: Connection,
    pub socket: Arc<PeerSocket>,
    pub hello: Hello,
    pub thread_ports: Vec<u16>,
    pub process: Option<u64>,
    pub streams: Streams,
}

impl Purpose {
    pub(crate) fn byte(self) -> u8 {
        match self {
            Purpose::PeerConnection => 1,
            Purpose::DialBack => 2,
            Purpose::ThreadConnection => 3,
            Purpose::Probe => 4,
            Purpose::StallNotice => 5,
            Purpose::BusyNotice => 6,
        }
    }

    fn from_byte(byte: u8) -> Option<Purpose> {
        match byte {
            1 => Some(Purpose::PeerConnection),
            2 => Some(Purpose::DialBack),
            3 => Some(Purpose::ThreadConnection),
            4 => Some(Purpose::Probe),
            5 => Some(Purpose::StallNotice),
            6 => Some(Purpose::BusyNotice),
            _ => None,
        }
    }
}

/// Connects to a peer once. Succeeds when the link is up or the dial-back request was accepted.
/// `failures` is the number of dials of `address` that have failed in a row.
pub(crate) async fn dial(
    inner: &Arc<TransportState>,
    name: &str,
    address: &str,
    purpose: Purpose,
    failures: usize,
) -> Result<(), Disconnect> {
    let targets = paths::resolve(&*inner.network, inner.local, address).await?;
    let (targets, is_redial) = (paths::select(targets, failures), failures > 0);
    let path = paths::find(inner, &targets, is_redial);
    match dial_over(inner, path, name, purpose).await {
        // A stale NAT entry may lead to another node, which has taken over the peer's old address.
        Err(refusal @ Disconnect::Refused(_)) if is_redial => {
            let path = paths::connect_as_new_flow(inner, &targets);
            dial_over(inner, path, name, purpose).await.or(Err(refusal))
        }
        result => result,
    }
}

async fn dial_over(
    inner: &Arc<TransportState>,
    path: impl Future<Output = Result<Path, Disconnect>>,
    name: &str,
    purpose: Purpose,
) -> Result<(), Disconnect> {
    let handshake = async {
        let established = open(inner, &path.await?, name, purpose).await?;
        inner.establish(established, true).await
    };
    match with_timeout(inner, handshake).await {
        Err(Disconnect::DialBackAccepted) if purpose == Purpose::DialBack => Ok(()),
        result => result,
    }
}

/// Connects the endpoint of the local `thread` to a thread of the named peer.
pub(crate) async fn dial_thread(
    inner: &TransportState,
    thread: usize,
    name: &str,
    target: SocketAddr,
) -> Result<Established, Disconnect> {
    let handshake = async {
        let path = paths::connect(inner, &inner.threads[thread].endpoint, target).await?;
        open(inner, &path, name, Purpose::ThreadConnection).await
    };
    with_timeout(inner, handshake).await
}

async fn with_timeout<T>(
    inner: &TransportState,
    handshake: impl Future<Output = Result<T, Disconnect>>,
) -> Result<T, Disconnect> {
    let limit = inner.handshake_timeout;
    let timed_out = |_| Disconnect::Lost(format!("handshake timed out after {limit:?}"));
    timeout(limit, handshake).await.map_err(timed_out)?
}

/// Runs the dialler's side of the handshake on a new connection.
async fn open(
    inner: &TransportState,
    path: &Path,
    name: &str,
    purpose: Purpose,
) -> Result<Established, Disconnect> {
    let handshake = dialler_handshake(inner, path, name, purpose);
    let result = offload::watch_during(&path.socket, &path.connection, handshake).await;
    result.map_err(|problem| match path.connection.close_reason() {
        // The peer's reason for closing is the cause of the failure here.
        Some(
            reason @ (quinn::ConnectionError::ApplicationClosed(_)
            | quinn::ConnectionError::ConnectionClosed(_)),
        ) => Disconnect::from_error(&reason),
        _ => problem,
    })
}

async fn dialler_handshake(
    inner: &TransportState,
    Path { connection, socket }: &Path,
    name: &str,
    purpose: Purpose,
) -> Result<Established, Disconnect> {
    let lost = |e: &dyn std::fmt::Display| Disconnect::Lost(e.to_string());
    let identity = CertificateIdentity::from_connection(connection)
        .map_err(|problem| refuse(connection, problem))?;
    let (mut send, mut recv) = connection
        .open_bi()
        .await
        .map_err(|e| Disconnect::from_error(&e))?;
    let own = inner.hello();
    let mut opening_bytes = vec![purpose.byte()];
    opening_bytes.extend(own.encode(&PeerOptions {
        claim: MemberClaim::for_dial(inner, name),
        ..inner.options.clone()
    }));
    send.write_all(&opening_bytes).await.map_err(|e| lost(&e))?;
    let (hello, options) = match Hello::read(&mut recv, own.version).await {
        Ok(read) => read,
        Err(HelloError::Lost(problem)) => {
            succession::check_closed(inner, connection, name);
            return Err(Disconnect::Lost(problem));
        }
        Err(HelloError::Unacceptable(problem)) => return Err(refuse(connection, problem)),
    };
    if hello.name != name {
        let problem = format!(
            "the node at this address is named {:?}, but {name:?} was expected; correct the peer names or addresses",
            hello.name
        );
        return Err(refuse(connection, problem));
    }
    verify_peer_name(inner, &identity, &hello).map_err(|problem| refuse(connection, problem))?;
    validate_peer(inner, &own, &hello, &options).map_err(|problem| refuse(connection, problem))?;
    if purpose == Purpose::PeerConnection {
        let original = duplicate::find_original(inner, connection, &hello, &options).await;
        duplicate::check(
            inner,
            connection,
            &hello,
            &options,
            &Location::Confirmed,
            original,
        )
        .map_err(|problem| refuse(connection, problem))?;
        statement::verify(inner, connection, &mut recv, &hello).await?;
        statement::send(inner, &mut send, &hello).await?;
    }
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
        .map_err(|_| Disconnect::Lost("traffic class streams are missing".into()))?;
    Ok(Established {
        connection: connection.clone(),
        socket: socket.clone(),
        hello,
        thread_ports: options.thread_ports,
        process: options.process,
        streams,
    })
}

/// Closes the connection and sends `problem` to the peer as the reason.
pub(crate) fn refuse(connection: &Connection, problem: impl std::fmt::Display) -> Disconnect {
    let problem = problem.to_string();
    connection.close(CloseCode::Refused.value(), problem.as_bytes());
    Disconnect::Refused(problem)
}

/// Accepts connections until the endpoint is closed.
pub(crate) async fn accept_loop(inner: Arc<TransportState>, endpoint: PeerEndpoint) {
    let slots = HandshakeSlots::new(inner.limits.handshakes_max);
    while let Some(incoming) = endpoint.quic.accept().await {
        if !incoming.remote_address_validated() {
            // The source address may be spoofed, so send a QUIC retry and keep no state. A real
            // peer reconnects at once with the token. This costs one round trip per link.
            let _ = incoming.retry();
            continue;
        }
        let address = incoming.remote_address();
        let slot = slots.acquire(address.ip());
        tokio::spawn(handle_incoming(
            inner.clone(),
            endpoint.clone(),
            incoming,
            address,
            slot,
        ));
    }
}

/// Runs the handshake of an incoming connection until it completes, times out or loses its slot,
/// and reports any failure.
async fn handle_incoming(
    inner: Arc<TransportState>,
    endpoint: PeerEndpoint,
    incoming: Incoming,
    address: SocketAddr,
    mut slot: HandshakeSlot,
) {
    let handshake_timeout = inner.handshake_timeout;
    let mut peer: Option<Hello> = None;
    let result = tokio::select! {
        biased;
        ended = timeout(handshake_timeout, accept(&inner, &endpoint, incoming, &mut peer)) => ended,
        () = slot.evicted() => {
            let reason = "evicted by a newer connection: too many pending handshakes";
            Ok(Err(Disconnect::Lost(reason.into())))
        }
    };
    drop(slot);
    let problem = match result {
        Ok(Ok(()) | Err(Disconnect::DialBackAccepted)) => return,
        Ok(Err(Disconnect::Lost(problem))) => {
            tracing::debug!(%address, "incoming peer connection failed during the handshake: {problem}");
            return;
        }
        Ok(Err(Disconnect::Refused(problem))) => {
            if let Some(peer) = peer
                .as_ref()
                .filter(|_| endpoint.role == EndpointRole::Main)
            {
                inner
                    .refusals
                    .lock()
                    .set(&peer.name, &peer.address, Some(problem.clone()));
            }
            problem
        }
        Err(_) => format!("handshake timed out after {handshake_timeout:?}"),
    };
    let peer_label = peer.map_or("a node".to_owned(), |peer| format!("node {:?}", peer.name));
    if inner.record_error(&format!("from {peer_label} {}", address.ip()), &problem) {
        tracing::warn!("refused link from {peer_label} at {address}: {problem}");
        let address = address.to_string();
        inner
            .handler
            .incoming_refused(&peer_label, &address, &problem);
    } else {
        tracing::debug!("refused link from {peer_label} at {address}: {problem}");
    }
}

/// Accepts one connection. Sets `peer` as soon as the peer's name is verified.
async fn accept(
    inner: &Arc<TransportState>,
    endpoint: &PeerEndpoint,
    incoming: Incoming,
    peer: &mut Option<Hello>,
) -> Result<(), Disconnect> {
    let connection = paths::complete(incoming, inner.idle_timeout).await?;
    let handshake = acceptor_handshake(inner, endpoint, &connection, peer);
    let silence = Silence::new(0);
    let result = tokio::select! {
        biased;
        result = offload::watch_during(&endpoint.socket, &connection, handshake) => result,
        () = endpoint.socket.wait_for_silence(&connection, &silence) => return Err(Disconnect::Lost(SILENCE_REASON.into())),
    };
    match result {
        Ok(Some(established)) if endpoint.role == EndpointRole::Main => {
            inner.establish(established, false).await
        }
        Ok(Some(established)) => {
            // The main link may have just gone down. That is no fault of the configuration, and
            // dropping the connection closes it.
            let lost = || Disconnect::Lost("the thread link has no main link".into());
            let main = inner.link(established.hello.node).ok_or_else(lost)?;
            thread_links::install(inner, &main, established).map(drop)
        }
        Ok(None) => Ok(()),
        Err(problem @ Disconnect::Refused(_)) => Err(problem),
        Err(problem) => Err(connection
            .close_reason()
            .map_or(problem, |reason| Disconnect::from_error(&reason))),
    }
}

async fn acceptor_handshake(
    inner: &Arc<TransportState>,
    endpoint: &PeerEndpoint,
    connection: &Connection,
    peer: &mut Option<Hello>,
) -> Result<Option<Established>, Disconnect> {
    let lost = |e: &dyn std::fmt::Display| Disconnect::Lost(e.to_string());
    // Check this before reading any data. TLS only verified that the cluster CA signed the
    // certificate.
    let identity = CertificateIdentity::from_connection(connection)
        .map_err(|problem| refuse(connection, problem))?;
    let (mut send, mut recv) = connection
        .accept_bi()
        .await
        .map_err(|e| Disconnect::from_error(&e))?;
    let mut purpose = [0];
    recv.read_exact(&mut purpose).await.map_err(|e| lost(&e))?;
    let own = inner.hello();
    let (hello, options) = match Hello::read(&mut recv, own.version).await {
        Ok(read) => read,
        Err(HelloError::Lost(problem)) => return Err(Disconnect::Lost(problem)),
        Err(HelloError::Unacceptable(problem)) => return Err(refuse(connection, problem)),
    };
    verify_peer_name(inner, &identity, &hello).map_err(|problem| refuse(connection, problem))?;
    *peer = Some(hello.clone());
    let requested = Purpose::from_byte(purpose[0]);
    if requested == Some(Purpose::Probe) {
        return probe::reply(inner, connection, send, &hello)
            .await
            .map(|()| None);
    }
    if requested == Some(Purpose::StallNotice) {
        stalls::receive(inner, connection, &hello);
        return Ok(None);
    }
    if requested == Some(Purpose::BusyNotice) {
        stalls::receive_busy(inner, connection, &hello);
        return Ok(None);
    }
    let mut observed = hello.clone();
    // This comes first, because a duplicate must not fence this node either.
    if endpoint.role == EndpointRole::Main {
        let (location, original) = tokio::join!(
            Location::of(inner, connection, &hello, &options),
            duplicate::find_original(inner, connection, &hello, &options)
        );
        observed = location.observed(connection, &hello);
        *peer = Some(observed.clone());
        duplicate::check(inner, connection, &hello, &options, &location, original)
            .map_err(|problem| refuse(connection, problem))?;
    }
    succession::check(inner, connection, &own, &hello)?;
    if let Some(claim) = &options.claim {
        claim::check(inner, &own, &hello, claim);
    }
    validate_peer(inner, &own, &observed, &options)
        .map_err(|problem| refuse(connection, problem))?;
    if (requested == Some(Purpose::ThreadConnection)) == (endpoint.role == EndpointRole::Main) {
        let problem = "the ports of shard threads accept thread links, and only those";
        return Err(refuse(connection, problem));
    }
    match (requested, hello.name > own.name) {
        (Some(Purpose::PeerConnection), true) | (Some(Purpose::ThreadConnection), _) => {}
        (Some(Purpose::DialBack), false) => {
            connection.close(CloseCode::DialBackAccepted.value(), b"");
            peers::handle_dial_back(inner, &hello);
            return Ok(None);
        }
        (Some(Purpose::PeerConnection), false) => {
            return Err(refuse(
                connection,
                "only the node with the greater name may dial",
            ));
        }
        (Some(Purpose::DialBack), true) => {
            return Err(refuse(
                connection,
                "only the node with the lesser name may request a dial-back",
            ));
        }
        (Some(Purpose::Probe | Purpose::StallNotice | Purpose::BusyNotice) | None, _) => {
            return Err(refuse(
                connection,
                format!("unknown connection purpose {}", purpose[0]),
            ));
        }
    }
    send.write_all(&own.encode(&inner.options))
        .await
        .map_err(|e| lost(&e))?;
    if requested == Some(Purpose::PeerConnection) {
        statement::send(inner, &mut send, &observed).await?;
        statement::verify(inner, connection, &mut recv, &observed).await?;
    }
    // The peer may already have refused the link and closed the connection.
    let _ = send.finish();
    Ok(Some(Established {
        streams: accept_streams(connection).await?,
        connection: connection.clone(),
        socket: endpoint.socket.clone(),
        hello,
        thread_ports: options.thread_ports,
        process: options.process,
    }))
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
            .ok_or_else(|| refuse(connection, format!("unknown traffic class {}", byte[0])))?;
        send.set_priority(class.priority())
            .map_err(|e| Disconnect::Lost(e.to_string()))?;
        streams[class.index()] = Some((send, recv));
    }
    let streams: Vec<_> = streams.into_iter().flatten().collect();
    streams
        .try_into()
        .map_err(|_| Disconnect::Lost("traffic class streams are missing".into()))
}

/// Returns the time allowed for a handshake, from the first packet to the last stream.
pub(crate) fn handshake_timeout(idle_timeout: Duration) -> Duration {
    idle_timeout * 2
}

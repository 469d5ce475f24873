//! TCP listeners. Binds the server's sockets and runs the accept loops, which pass each connection
//! to the node. On all listeners, a connection begins with a proxy's header, if any, and then the
//! TLS handshake, if any.

use crate::listen::bind_error::BindError;
use crate::listen::client_stream::ClientStream;
use crate::listen::mqtt_stomp::{MqttOrStomp, Transport};
use crate::listen::proxy::{Endpoints, ProxyError, ProxyHeader, TrustedProxies};
use crate::listen::tls::ClientTls;
use socket2::{Domain, Protocol, Socket, Type};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::server::TlsStream;
use ureq::http::uri::Scheme;
use warren_management::Routes;
use warren_node::{ConnectionOrigin, Node, SocketKind, SocketPermit, StreamListener};

/// Maximum connections waiting to be accepted.
const BACKLOG: i32 = 4096;

/// Binds a TCP socket for each address of the listener that `key` configures.
pub fn bind_all(
    key: &'static str,
    addresses: &[SocketAddr],
) -> Result<Vec<TcpListener>, BindError> {
    let mut sockets = Vec::new();
    for address in addresses {
        // `[::]` also accepts IPv4 by default, and would then conflict with an IPv4 address.
        let shares_port = |other: &SocketAddr| other.is_ipv4() && other.port() == address.port();
        let only_ipv6 = address.is_ipv6() && addresses.iter().any(shares_port);
        if only_ipv6 && address.ip().is_unspecified() && !has_ipv6() {
            tracing::info!(%address, "not listening on an address: this machine has no IPv6");
            continue;
        }
        let socket = bind(*address, only_ipv6);
        sockets.push(socket.map_err(|cause| BindError::tcp(key, *address, cause))?);
    }
    Ok(sockets)
}

fn has_ipv6() -> bool {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, Some(Protocol::TCP));
    !socket.is_err_and(|error| error.raw_os_error() == Some(libc::EAFNOSUPPORT))
}

/// Returns the addresses that the listeners are bound to, in which port 0 has become a real port.
pub fn local_addresses(listeners: &[TcpListener]) -> std::io::Result<Vec<String>> {
    let addresses = listeners.iter().map(TcpListener::local_addr);
    addresses.map(|address| Ok(address?.to_string())).collect()
}

fn bind(address: SocketAddr, only_ipv6: bool) -> std::io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    if only_ipv6 {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// The messaging protocol that a listener accepts.
#[derive(Clone)]
pub enum Service {
    /// AMQP 0-9-1 and AMQP 1.0.
    Amqp,
    /// The stream protocol.
    Stream(Arc<StreamListener>),
    /// MQTT or STOMP.
    MqttOrStomp(MqttOrStomp),
}

impl Service {
    /// Advertises the name in a client's TLS handshake, unless a host is configured. The client
    /// verifies the certificate against the advertised host, and certificates rarely list addresses.
    fn with_server_name(mut self, name: Option<&str>) -> Self {
        if let Self::Stream(listener) = &mut self
            && listener.advertised_host.is_none()
        {
            Arc::make_mut(listener).advertised_host = name.map(str::to_owned);
        }
        self
    }

    async fn serve(
        self,
        node: Arc<Node>,
        stream: impl Transport + 'static,
        origin: ConnectionOrigin,
        permit: SocketPermit,
    ) {
        match self {
            Self::Amqp => node.serve_from(stream, origin).await,
            Self::Stream(listener) => node.serve_stream_protocol(stream, origin, &listener).await,
            // A separate task keeps each protocol from paying for the size of the others' sessions.
            Self::MqttOrStomp(listener) => {
                tokio::spawn(listener.serve(node, Box::new(stream), origin, permit));
            }
        }
    }
}

/// Accepts clients until the future is dropped. Accepting starts once the node can route, because
/// its users may be missing or stale before that. Clients that connect earlier wait in the backlog.
pub async fn serve(
    node: Arc<Node>,
    listener: TcpListener,
    service: Service,
    tls: Option<Arc<ClientTls>>,
    proxies: TrustedProxies,
) {
    let proxies = Arc::new(proxies);
    while !node.metadata().wait_routable(Duration::from_secs(10)).await {
        tracing::info!("not accepting clients yet: waiting for a cluster quorum");
    }
    node.wait_for_definitions().await;
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let Some(permit) = node.sockets().admit(SocketKind::Amqp, peer) else {
                    continue;
                };
                // Warren batches the data that is already available and never delays a write to
                // fill a packet.
                if let Err(error) = stream.set_nodelay(true) {
                    tracing::debug!(%peer, %error, "failed to set TCP_NODELAY");
                }
                tokio::spawn(serve_connection(
                    node.clone(),
                    stream,
                    peer,
                    service.clone(),
                    tls.clone(),
                    proxies.clone(),
                    permit,
                ));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                // The process is probably out of file descriptors, so an immediate retry would fail
                // again.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Serves the HTTP API until the future is dropped.
pub async fn serve_http(
    node: Arc<Node>,
    listener: TcpListener,
    routes: Routes,
    tls: Option<Arc<ClientTls>>,
    proxies: TrustedProxies,
) {
    let proxies = Arc::new(proxies);
    let find_client = move |mut stream: TcpStream, peer| {
        let proxies = proxies.clone();
        async move {
            let endpoints =
                read_proxy_header(&proxies, &mut stream, peer, ProxyHeader::Optional).await?;
            Some((stream, endpoints.peer))
        }
    };
    match tls {
        None => {
            warren_management::serve_with(node, listener, routes, Scheme::HTTP, find_client).await
        }
        Some(tls) => {
            let handshake = move |stream, peer| {
                let (tls, client) = (tls.clone(), find_client(stream, peer));
                async move {
                    let (stream, peer) = client.await?;
                    Some((accept_tls(&tls, stream, peer).await?, peer))
                }
            };
            warren_management::serve_with(node, listener, routes, Scheme::HTTPS, handshake).await;
        }
    }
}

async fn serve_connection(
    node: Arc<Node>,
    mut stream: TcpStream,
    peer: SocketAddr,
    service: Service,
    tls: Option<Arc<ClientTls>>,
    proxies: Arc<TrustedProxies>,
    permit: SocketPermit,
) {
    let Some(Endpoints { peer, local }) =
        read_proxy_header(&proxies, &mut stream, peer, ProxyHeader::Required).await
    else {
        return;
    };
    let origin = ConnectionOrigin {
        peer,
        local: Some(local),
        tls: None,
    };
    let Some(tls) = tls else {
        return service
            .serve(node, ClientStream::from(stream), origin, permit)
            .await;
    };
    // A TLS stream is large. Unboxed, the handshake and each nested future would hold a copy of it
    // in the task of every connection, with or without TLS.
    let Some(stream) = Box::pin(accept_tls(&tls, stream, peer)).await.map(Box::new) else {
        return;
    };
    let tls = tls.peer(&stream);
    let user = tls.user.as_deref();
    if let Some(Err(reason)) = user.map(|user| node.access().admit(user, peer.ip())) {
        // The quoted reason doubles backslashes. A subject is printable ASCII, and can be copied as it is.
        let subject = tls.subject.as_deref().unwrap_or_default();
        tracing::info!(%peer, reason = reason.to_string(), %subject, "client certificate does not map to a user who may log in; not offering EXTERNAL");
    }
    let tls = Some(tls);
    service
        .with_server_name(stream.get_ref().1.server_name())
        .serve(node, stream, ConnectionOrigin { tls, ..origin }, permit)
        .await;
}

/// Returns the ends of the client's connection, or logs why the connection is refused.
async fn read_proxy_header(
    proxies: &TrustedProxies,
    stream: &mut TcpStream,
    peer: SocketAddr,
    header: ProxyHeader,
) -> Option<Endpoints> {
    let local = stream.local_addr().ok()?;
    match proxies
        .accept(stream, Endpoints { peer, local }, header)
        .await
    {
        Ok(endpoints) => return Some(endpoints),
        // A health check that only connects ends this way.
        Err(error @ ProxyError::Io(_)) => {
            tracing::debug!(%peer, %error, "proxy closed its connection")
        }
        Err(error) => {
            tracing::warn!(%peer, listener = %local, %error, "refused a connection from a trusted proxy")
        }
    }
    None
}

/// Performs the TLS handshake, or logs why it failed.
async fn accept_tls(
    tls: &ClientTls,
    stream: TcpStream,
    peer: SocketAddr,
) -> Option<TlsStream<ClientStream>> {
    let error = match tls.accept(stream).await {
        Ok(stream) => return Some(stream),
        Err(error) => error,
    };
    if matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
    ) {
        // A health check that only connects ends this way.
        tracing::debug!(%peer, %error, "client closed its connection during the TLS handshake");
    } else {
        tracing::warn!(%peer, %error, remedy = tls_remedy(&error), "TLS handshake failed");
    }
    None
}

/// Returns the remedy for an error of rustls whose text leaves the cause unclear.
fn tls_remedy(error: &std::io::Error) -> Option<&'static str> {
    use rustls::CertificateError::{Expired, ExpiredContext};
    use rustls::Error::{AlertReceived, InvalidCertificate};
    let error: &rustls::Error = error.get_ref()?.downcast_ref()?;
    if matches!(error, InvalidCertificate(Expired | ExpiredContext { .. })) {
        Some("the client's certificate has expired; renew it")
    } else if *error == AlertReceived(rustls::AlertDescription::CertificateExpired) {
        Some("this node's certificate has expired; renew client_tls.certificate")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_task_is_small() {
        fn result_size<A, B, C, D, E, F, G, R>(_: impl Fn(A, B, C, D, E, F, G) -> R) -> usize {
            size_of::<R>()
        }
        let bytes = result_size(serve_connection);
        assert!(bytes <= 8 << 10, "{bytes}");
    }
}

//! TCP listeners. Binds the server's sockets and runs the AMQP and AMQPS accept loops, which pass
//! each connection to the node.

use crate::listen::tls::ClientTls;
use anyhow::Context;
use socket2::{Domain, Protocol, Socket, Type};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use warren_node::{ConnectionOrigin, Node, SocketKind, SocketPermit};

/// Maximum connections waiting to be accepted.
const BACKLOG: i32 = 4096;

/// Binds a TCP socket for each address of a listener. The error names the address.
pub fn bind_all(addresses: &[SocketAddr]) -> anyhow::Result<Vec<TcpListener>> {
    let sockets = addresses.iter().map(|address| {
        // `[::]` also accepts IPv4 by default, and would then conflict with an IPv4 address.
        let shares_port = |other: &SocketAddr| other.is_ipv4() && other.port() == address.port();
        bind(
            *address,
            address.is_ipv6() && addresses.iter().any(shares_port),
        )
    });
    sockets.collect()
}

fn bind(address: SocketAddr, only_ipv6: bool) -> anyhow::Result<TcpListener> {
    let listen = || -> std::io::Result<TcpListener> {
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
    };
    listen().with_context(|| {
        format!("failed to listen on {address}; check whether another process is using the port")
    })
}

/// The protocol that a listener accepts.
#[derive(Clone)]
pub enum ListenerKind {
    /// AMQP.
    Plain,
    /// AMQPS.
    Tls(Arc<ClientTls>),
}

/// Accepts clients until the future is dropped. Accepting starts once the node can route, because
/// its users may be missing or stale before that. Clients that connect earlier wait in the backlog.
pub async fn serve(node: Arc<Node>, listener: TcpListener, kind: ListenerKind) {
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
                    kind.clone(),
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

async fn serve_connection(
    node: Arc<Node>,
    stream: TcpStream,
    peer: SocketAddr,
    kind: ListenerKind,
    _permit: SocketPermit,
) {
    let origin = ConnectionOrigin {
        peer,
        local: stream.local_addr().ok(),
        tls: None,
    };
    match kind {
        ListenerKind::Plain => node.serve_from(stream, origin).await,
        ListenerKind::Tls(tls) => match tls.accept(stream).await {
            Ok(stream) => {
                let is_user = |name: &str| node.access().admit(name, peer.ip()).is_ok();
                let tls = tls.peer(&stream, is_user);
                let user = tls.user.as_deref();
                if let Some(Err(reason)) = user.map(|user| node.access().admit(user, peer.ip())) {
                    tracing::info!(%peer, reason, "client certificate does not map to a user who may log in; not offering EXTERNAL");
                }
                let tls = Some(tls);
                node.serve_from(stream, ConnectionOrigin { tls, ..origin })
                    .await;
            }
            Err(error) => tracing::info!(%peer, %error, "TLS handshake failed"),
        },
    }
}

//! The AMQP listeners.

use crate::tls::ClientTls;
use anyhow::Context;
use socket2::{Domain, Protocol, Socket, Type};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use warren_node::{ConnectionOrigin, Node};

/// Connections that may wait to be accepted.
const BACKLOG: i32 = 4096;

/// Binds a TCP socket, with an error that says which.
pub fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let listen = || -> std::io::Result<TcpListener> {
        let socket = Socket::new(
            Domain::for_address(address),
            Type::STREAM,
            Some(Protocol::TCP),
        )?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        TcpListener::from_std(socket.into())
    };
    listen()
        .with_context(|| format!("cannot listen on {address}: is another process using that port?"))
}

/// The kind of listener that clients connect to.
#[derive(Clone)]
pub enum ListenerKind {
    /// AMQP.
    Plain,
    /// AMQPS.
    Tls(Arc<ClientTls>),
}

/// Accepts clients until it is dropped: from when the node routes for the first time. Before, it knows no users, or old ones; clients that
/// connect meanwhile wait.
pub async fn serve(node: Arc<Node>, listener: TcpListener, kind: ListenerKind) {
    while !node.metadata().wait_routable(Duration::from_secs(10)).await {
        tracing::info!(
            "clients are not accepted yet: the node has not found a majority of its cluster"
        );
    }
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // Batching comes from what is there already, never from waiting.
                if let Err(error) = stream.set_nodelay(true) {
                    tracing::debug!(%peer, %error, "TCP_NODELAY could not be set");
                }
                tokio::spawn(serve_connection(node.clone(), stream, peer, kind.clone()));
            }
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                // Out of file descriptors, most likely: accepting at once would only fail again.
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
                    tracing::info!(%peer, reason, "the client's certificate is no login, and EXTERNAL is not offered to it");
                }
                let tls = Some(tls);
                node.serve_from(stream, ConnectionOrigin { tls, ..origin })
                    .await;
            }
            Err(error) => tracing::info!(%peer, %error, "a TLS handshake failed"),
        },
    }
}

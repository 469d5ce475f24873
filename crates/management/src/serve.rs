//! The HTTP listener. It limits the number of connections, their buffer size and their lifetime.
//!
//! A client that sends its request headers slowly or not at all is disconnected after
//! `HEADER_TIMEOUT`. One that reads its response slowly is disconnected after `CONNECTION_LIFETIME`
//! and a grace period, unless it is reading a backup.
//! A full listener evicts such clients much sooner; see [`ConnectionSlots`]. Input that is not HTTP
//! gets a 400 and the connection is closed.
//!
//! Empty path segments are ignored, as in RabbitMQ, because some of its tools rely on that.

use crate::router::Routes;
use crate::server::path_prefix::{self, HadPrefix, Prefixed};
use crate::server::shortage::SOCKETS;
use crate::server::slot::{ConnectionSlot, ConnectionSlots};
use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use axum::http::Uri;
use axum::http::uri::{PathAndQuery, Scheme};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::{Extension, Router};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::borrow::Cow;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use warren_node::{Node, SocketBudget, SocketKind};

/// Maximum number of concurrent connections.
const CONNECTIONS_MAX: usize = 512;
/// Maximum number of additional connections that wait for a password check. Beyond this, waiting
/// connections count towards `CONNECTIONS_MAX`.
const LOGINS_MAX: usize = 4096;
/// Timeout for reading request headers, and for idling between requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// After this time, the connection is closed once its in-flight request completes.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(600);
/// Grace period for a connection's final request.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a new connection waits for another one to release its file descriptor.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(5);
const SOCKET_POLL_INTERVAL: Duration = Duration::from_millis(1);
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Serves a node's API on `listener`. Dropping the future closes all connections.
pub async fn serve(node: Arc<Node>, listener: TcpListener) {
    serve_with(node, listener, Routes::All, Scheme::HTTP, |stream, peer| {
        std::future::ready(Some((stream, peer)))
    })
    .await;
}

/// Like [`serve`], but first runs `handshake` (such as TLS) on each connection. It returns the
/// stream and the client's address, which differs from the socket's behind a proxy. The handshake
/// must enforce its own timeout and log its own failures.
pub async fn serve_with<S, F>(
    node: Arc<Node>,
    listener: TcpListener,
    routes: Routes,
    scheme: Scheme,
    handshake: impl Fn(TcpStream, SocketAddr) -> F,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = Option<(S, SocketAddr)>> + Send + 'static,
{
    // The set aborts the recording task when this future is dropped.
    let mut recorder = JoinSet::new();
    let recorded = node.clone();
    recorder.spawn(async move { recorded.admin().record_history().await });
    let sockets = node.sockets().clone();
    let prefix: Arc<str> = node.settings().http_path_prefix.as_str().into();
    let api = routes.router(node).layer(Extension(scheme));
    let slots = ConnectionSlots::new(CONNECTIONS_MAX, LOGINS_MAX);
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((stream, peer)) => {
                wait_for_socket(&sockets).await;
                let Some(socket_permit) = sockets.admit(SocketKind::Http, peer) else {
                    continue;
                };
                // Responses are written whole, so Nagle's algorithm would only add latency.
                if let Err(error) = stream.set_nodelay(true) {
                    tracing::debug!(%peer, %error, "failed to set TCP_NODELAY");
                }
                let (api, prefix) = (api.clone(), prefix.clone());
                let slot = slots.acquire().await;
                let handshaking = handshake(stream, peer);
                connections.spawn(async move {
                    let _socket_permit = socket_permit;
                    let served = pin!(async {
                        if let Some((stream, peer)) = handshaking.await {
                            serve_connection(api, prefix, stream, peer, slot.clone()).await;
                        }
                    });
                    slot.unless_evicted(served).await;
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept an HTTP API connection");
                // The likely cause is running out of file descriptors, so an immediate retry would
                // fail too.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Evicts a connection of any HTTP listener if the node has no file descriptor for another one.
async fn wait_for_socket(sockets: &SocketBudget) {
    if sockets.has_room(SocketKind::Http) {
        return;
    }
    let room = SOCKETS.make_room(async {
        while !sockets.has_room(SocketKind::Http) {
            tokio::time::sleep(SOCKET_POLL_INTERVAL).await;
        }
    });
    // After a timeout, the budget refuses the connection and logs that.
    let _ = tokio::time::timeout(SOCKET_TIMEOUT, room).await;
}

async fn serve_connection(
    api: Router,
    prefix: Arc<str>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: SocketAddr,
    slot: ConnectionSlot,
) {
    let slot = &slot;
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(ConnectInfo(peer));
        let (api, prefix) = (api.clone(), prefix.clone());
        let handler = move |request| route(api, prefix, request);
        slot.clone().handle(request.map(Body::new), handler)
    });
    let mut server = http1::Builder::new();
    server
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX);
    let mut connection = pin!(server.serve_connection(TokioIo::new(stream), service));
    let result = match tokio::time::timeout(CONNECTION_LIFETIME, connection.as_mut()).await {
        Ok(result) => result,
        Err(_) => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                result = connection => result,
                () = slot.wait_grace_period(LAST_REQUEST_TIMEOUT) => {
                    return tracing::info!(%peer, "closing HTTP API connection: the client is reading too slowly");
                }
            }
        }
    };
    if let Err(error) = result {
        tracing::debug!(%peer, %error, "HTTP API connection closed with an error");
    }
}

/// Normalizes a request's path, and passes the request to the router.
async fn route(api: Router, prefix: Arc<str>, mut request: Request) -> Result<Response, !> {
    match path_prefix::strip(&prefix, request.uri()) {
        Prefixed::No => {}
        Prefixed::Stripped(uri) => {
            *request.uri_mut() = uri;
            request.extensions_mut().insert(HadPrefix);
        }
        Prefixed::Bare => return Ok(Redirect::temporary(&format!("{prefix}/")).into_response()),
    }
    if let Some(uri) = without_empty_segments(request.uri()) {
        *request.uri_mut() = uri;
    }
    TowerToHyperService::new(api).call(request).await
}

/// The prefix of paths that continue with a virtual host and an exchange name.
const EXCHANGES: &str = "/api/exchanges/";

/// Replaces an empty exchange name in a path with `amq.default`, the routes' name for the default
/// exchange.
fn with_default_exchange(path: &str) -> Cow<'_, str> {
    let parts = path.strip_prefix(EXCHANGES);
    match parts.and_then(|parts| parts.split_once("//")) {
        Some((vhost, rest)) if !vhost.is_empty() && !vhost.contains('/') && !rest.is_empty() => {
            format!("{EXCHANGES}{vhost}/amq.default/{rest}").into()
        }
        Some(_) | None => path.into(),
    }
}

/// Removes empty path segments, so that `/api/queues//` becomes `/api/queues`. Returns `None` if
/// there are none.
fn without_empty_segments(uri: &Uri) -> Option<Uri> {
    let path = uri.path();
    let has_empty = path.contains("//") || (path.ends_with('/') && path.len() > 1);
    if !has_empty {
        return None;
    }
    let path = with_default_exchange(path);
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    let query = uri
        .query()
        .map_or(String::new(), |query| format!("?{query}"));
    let normalized = format!("/{}{query}", parts.join("/"));
    let mut all = uri.clone().into_parts();
    all.path_and_query = Some(PathAndQuery::try_from(normalized).ok()?);
    Uri::from_parts(all).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_path_segments_are_ignored() {
        let normalize =
            |uri: &str| without_empty_segments(&uri.parse().unwrap()).map(|uri| uri.to_string());
        for (input, expected) in [
            ("/api/queues//", "/api/queues"),
            ("//api///queues/%2F/?a=//&b", "/api/queues/%2F?a=//&b"),
            ("http://host:1/api/", "http://host:1/api"),
            ("//", "/"),
            (
                "/api/exchanges/%2F//publish",
                "/api/exchanges/%2F/amq.default/publish",
            ),
            ("/api/exchanges/%2F//", "/api/exchanges/%2F"),
            ("/api/exchanges//", "/api/exchanges"),
        ] {
            assert_eq!(normalize(input).as_deref(), Some(expected));
        }
        for fine in ["/", "/api/queues", "/api/queues/%2F/%2F%2F?x=/"] {
            assert_eq!(normalize(fine), None);
        }
    }
}

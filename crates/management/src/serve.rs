//! The HTTP listener. It limits the number of connections, their buffer size and their lifetime.
//!
//! A client that sends its request headers slowly or not at all is disconnected after
//! `HEADER_TIMEOUT`. One that reads its response slowly is disconnected after `CONNECTION_LIFETIME`
//! and a grace period, unless it is reading a backup.
//! Connections waiting for a password check are counted separately, so that a
//! flood of wrong passwords cannot lock out other clients. Input that is not HTTP gets a 400 and
//! the connection is closed.
//!
//! Empty path segments are ignored, as in RabbitMQ, because some of its tools rely on that.

use crate::router::Routes;
use crate::server::path_prefix::{self, Prefixed};
use crate::server::slot::ConnectionSlot;
use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::Uri;
use axum::http::uri::PathAndQuery;
use axum::response::{IntoResponse as _, Redirect};
use futures::future::Either;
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
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use warren_node::{Node, SocketKind};

/// Maximum number of concurrent connections. Further connections wait to be accepted.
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
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Serves a node's API on `listener`. Dropping the future closes all connections.
pub async fn serve(node: Arc<Node>, listener: TcpListener) {
    serve_with(node, listener, Routes::All, |stream, peer| {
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
    let api = routes.router(node).layer(axum::Extension(routes));
    let connection_slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let login_slots = Arc::new(Semaphore::new(LOGINS_MAX));
    let mut connections = JoinSet::new();
    loop {
        let Ok(permit) = connection_slots.clone().acquire_owned().await else {
            return;
        };
        while connections.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((stream, peer)) => {
                let Some(socket_permit) = sockets.admit(SocketKind::Http, peer) else {
                    continue;
                };
                // Responses are written whole, so Nagle's algorithm would only add latency.
                if let Err(error) = stream.set_nodelay(true) {
                    tracing::debug!(%peer, %error, "failed to set TCP_NODELAY");
                }
                let (api, prefix) = (api.clone(), prefix.clone());
                let handshaking = handshake(stream, peer);
                let slot =
                    ConnectionSlot::new(connection_slots.clone(), login_slots.clone(), permit);
                connections.spawn(async move {
                    let _socket_permit = socket_permit;
                    if let Some((stream, peer)) = handshaking.await {
                        serve_connection(api, prefix, stream, peer, slot).await;
                    }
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
        request.extensions_mut().insert(slot.clone());
        match path_prefix::strip(&prefix, request.uri()) {
            Prefixed::No => {}
            Prefixed::Stripped(uri) => *request.uri_mut() = uri,
            Prefixed::Bare => {
                let redirect = Redirect::temporary(&format!("{prefix}/"));
                return Either::Left(std::future::ready(Ok(redirect.into_response())));
            }
        }
        if let Some(uri) = without_empty_segments(request.uri()) {
            *request.uri_mut() = uri;
        }
        Either::Right(TowerToHyperService::new(api.clone()).call(request))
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

    #[tokio::test]
    async fn connection_releases_slot_while_waiting_for_login() {
        let [connection_slots, login_slots] = [1, 1].map(|n| Arc::new(Semaphore::new(n)));
        let permit = connection_slots.clone().try_acquire_owned().unwrap();
        let slot = ConnectionSlot::new(connection_slots.clone(), login_slots.clone(), permit);
        let free = || async { connection_slots.available_permits() };
        assert_eq!(slot.release_during(free()).await, 1);
        assert_eq!(
            connection_slots.available_permits(),
            0,
            "the slot is reacquired"
        );
        let _others = login_slots.try_acquire().unwrap();
        assert_eq!(
            slot.release_during(free()).await,
            0,
            "the slot is kept if too many logins are waiting"
        );
    }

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

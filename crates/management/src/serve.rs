//! The HTTP listener: bounded in connections, in what one may hold, and in how long.
//!
//! A client that sends its request slowly or not at all is dropped after [`HEADER_TIMEOUT`], one
//! that reads its answer slowly after [`CONNECTION_LIFETIME`]. A client that waits for a login is counted
//! apart, so that a flood of wrong passwords keeps nobody out. Input that is not HTTP is answered
//! with 400 and closed. Empty parts of a path are passed over, as RabbitMQ does it and some of its
//! tools rely on.

use crate::router;
use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::Uri;
use axum::http::uri::PathAndQuery;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use warren_node::Node;

/// Connections at a time; more wait to be accepted.
const CONNECTIONS_MAX: usize = 512;
/// Connections that wait for a login, beside the others; any more of them count among those.
const LOGINS_MAX: usize = 4096;
/// For the head of a request, and between requests of one connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// After this, the request under way is the connection's last.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(600);
/// For that last request.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// A connection's place among those that are served at a time.
#[derive(Clone)]
pub(crate) struct ConnectionSlot {
    connection_slots: Arc<Semaphore>,
    login_slots: Arc<Semaphore>,
    permit: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
}

impl ConnectionSlot {
    /// Leaves the place to others until a login is decided.
    pub(crate) async fn release_during<T>(&self, login: impl Future<Output = T>) -> T {
        let Ok(_login_permit) = self.login_slots.try_acquire() else {
            return login.await;
        };
        drop(self.permit.lock().take());
        let result = login.await;
        let permit = self.connection_slots.clone().acquire_owned().await;
        *self.permit.lock() = permit.ok();
        result
    }
}

/// Serves the API of a node until it is dropped, which closes all its connections.
pub async fn serve(node: Arc<Node>, listener: TcpListener) {
    serve_with(node, listener, |stream| std::future::ready(Ok(stream))).await;
}

/// The same over what a handshake makes of each connection; it ends in its own time.
pub async fn serve_with<S, F>(
    node: Arc<Node>,
    listener: TcpListener,
    handshake: impl Fn(TcpStream) -> F,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = std::io::Result<S>> + Send + 'static,
{
    // The set ends its task when the listener is dropped.
    let mut recorder = JoinSet::new();
    let recorded = node.clone();
    recorder.spawn(async move { recorded.admin().record_history().await });
    let api = router(node);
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
                // Answers go out whole: there is nothing to gain from waiting for more.
                if let Err(error) = stream.set_nodelay(true) {
                    tracing::debug!(%peer, %error, "TCP_NODELAY could not be set");
                }
                let (api, handshaking) = (api.clone(), handshake(stream));
                let slot = ConnectionSlot {
                    connection_slots: connection_slots.clone(),
                    login_slots: login_slots.clone(),
                    permit: Arc::new(Mutex::new(Some(permit))),
                };
                connections.spawn(async move {
                    match handshaking.await {
                        Ok(stream) => serve_connection(api, stream, peer, slot).await,
                        Err(error) => {
                            tracing::debug!(%peer, %error, "a handshake with the HTTP API failed");
                        }
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "a connection to the HTTP API could not be accepted");
                // Out of file descriptors, most likely: accepting at once would only fail again.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve_connection(
    api: Router,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: SocketAddr,
    slot: ConnectionSlot,
) {
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(ConnectInfo(peer));
        request.extensions_mut().insert(slot.clone());
        if let Some(uri) = without_empty_segments(request.uri()) {
            *request.uri_mut() = uri;
        }
        TowerToHyperService::new(api.clone()).call(request)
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
            match tokio::time::timeout(LAST_REQUEST_TIMEOUT, connection).await {
                Ok(result) => result,
                Err(_) => {
                    return tracing::info!(%peer, "a connection to the HTTP API was dropped: its client reads too slowly");
                }
            }
        }
    };
    if let Err(error) = result {
        tracing::debug!(%peer, %error, "a connection to the HTTP API ended badly");
    }
}

/// The prefix of paths that name an exchange next, after its virtual host.
const EXCHANGES: &str = "/api/exchanges/";

/// The path without an empty name in the place of an exchange's: the default exchange's, which the
/// routes know as `amq.default`.
fn with_default_exchange(path: &str) -> Cow<'_, str> {
    let parts = path.strip_prefix(EXCHANGES);
    match parts.and_then(|parts| parts.split_once("//")) {
        Some((vhost, rest)) if !vhost.is_empty() && !vhost.contains('/') && !rest.is_empty() => {
            format!("{EXCHANGES}{vhost}/amq.default/{rest}").into()
        }
        Some(_) | None => path.into(),
    }
}

/// The address without empty parts of its path, if it has any: `/api/queues//` is `/api/queues`.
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
        let slot = ConnectionSlot {
            connection_slots: connection_slots.clone(),
            login_slots: login_slots.clone(),
            permit: Arc::new(Mutex::new(Some(permit))),
        };
        let free = || async { connection_slots.available_permits() };
        assert_eq!(slot.release_during(free()).await, 1);
        assert_eq!(connection_slots.available_permits(), 0, "it is taken again");
        let _others = login_slots.try_acquire().unwrap();
        assert_eq!(slot.release_during(free()).await, 0, "too many wait");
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

//! Serves the API to the machine's operator, whom the server's local socket has already authorized.

use crate::api::doctor::credentials::{DefaultPasswordCache, has_default_password};
use crate::auth::access::LocalOperator;
use crate::router::router;
use crate::server::slot::ConnectionSlot;
use axum::Router;
use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use tokio::io::{AsyncRead, AsyncWrite};
use warren_auth::Backend;
use warren_node::Node;

/// A node's API for connections that need no login.
pub struct LocalApi {
    node: Arc<Node>,
    /// Built on first use, because many nodes never get a local request.
    router: OnceLock<Router>,
    default_password: DefaultPasswordCache,
}

impl LocalApi {
    /// Creates the API of `node`.
    pub fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            router: OnceLock::new(),
            default_password: DefaultPasswordCache::default(),
        }
    }

    /// Serves one connection. A request without credentials has every right, so the caller must
    /// have verified that the system user `uid` controls the node's data.
    pub async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        uid: u32,
        slot: &ConnectionSlot,
    ) {
        let api = self.router.get_or_init(|| router(self.node.clone()));
        let api = TowerToHyperService::new(api.clone());
        let service = service_fn(move |mut request: hyper::Request<Incoming>| {
            let peer = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
            request.extensions_mut().insert(ConnectInfo(peer));
            request.extensions_mut().insert(LocalOperator { uid });
            let api = api.clone();
            let handler = move |request: Request| api.call(request);
            slot.clone().handle(request.map(Body::new), handler)
        });
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new());
        let connection = server.serve_connection(TokioIo::new(stream), service);
        if let Some(Err(error)) = slot.unless_evicted(connection).await {
            tracing::debug!(uid, %error, "local API connection closed with an error");
        }
    }

    /// Returns whether `guest` is an administrator who can log in with the default password.
    pub async fn has_default_login(&self) -> bool {
        let auth = &self.node.settings().auth;
        let accepts_internal_users = !auth.disable_basic_auth
            && auth
                .backends
                .iter()
                .any(|entry| matches!(entry.backend, Backend::Internal));
        let is_administrator = self
            .node
            .metadata()
            .table()
            .read()
            .user("guest")
            .is_some_and(|user| user.tags.iter().any(|tag| tag == "administrator"));
        accepts_internal_users
            && is_administrator
            && has_default_password(&self.node, "guest", &self.default_password).await
    }
}

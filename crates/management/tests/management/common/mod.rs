//! Test harness: an in-process single-node cluster with in-memory storage, and a client that calls
//! its router directly.
#![allow(dead_code, clippy::unwrap_used, missing_docs)]

pub mod amqp;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::{HeaderMap, Method, Request, StatusCode};
use base64::Engine;
use http_body_util::BodyExt;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt;
use warren_certificates::EphemeralCa;
use warren_node::{Config, Node, ProcessFiles, Settings};
use warren_storage::memory::Disk;
use warren_transport::{PeerAddress, Tls, TokioNetwork};

const TIMEOUT: Duration = Duration::from_secs(20);

fn tls(name: &str) -> Tls {
    let issued = EphemeralCa::new().unwrap().issue_node(&[name]);
    issued.unwrap().load(Tls::from_pem).unwrap()
}

/// Starts a single node. `peers` names other bootstrap members, which the node waits for before it
/// forms a cluster.
pub async fn start(peers: &[&str]) -> Arc<Node> {
    start_with(peers, Settings::default()).await
}

async fn start_with(peers: &[&str], settings: Settings) -> Arc<Node> {
    let own = PeerAddress {
        name: "node1".into(),
        address: "127.0.0.1:1".into(),
    };
    // No node listens at this address.
    let others = peers.iter().map(|name| PeerAddress {
        name: (*name).to_owned(),
        address: "127.0.0.1:9".into(),
    });
    let config = Config {
        name: "node1".into(),
        cluster_name: "test".into(),
        bind: "127.0.0.1:0".parse().unwrap(),
        address: own.address.clone(),
        amqp: "127.0.0.1:5672".into(),
        http: "127.0.0.1:15672".into(),
        listeners: Vec::new(),
        files: ProcessFiles {
            data_dir: Some("/data".into()),
            config: vec!["/etc/warren.toml".into()],
            log: vec!["<stderr>".into()],
        },
        peers: std::iter::once(own.clone()).chain(others).collect(),
        rejoins: false,
        may_be_restored: false,
        shards: 8,
        tls: tls("node1"),
        seed: None,
        settings,
        log: None,
        max_feature_level: warren_model::FeatureLevel::NEWEST,
        first_user: Some(warren_node::FirstUser::default()),
        first_vhost: "/".into(),
        default_vhost_limits: None,
        event_vhost: None,
    };
    Node::start(
        config,
        Arc::new(Disk::new().open()),
        Arc::new(TokioNetwork::default()),
        warren_node::Runtimes::current(2),
    )
    .await
    .unwrap()
}

/// A client for a node's API, with the credentials, peer address and extra headers that its requests
/// carry.
#[derive(Clone)]
pub struct Api {
    pub node: Arc<Node>,
    router: Router,
    authorization: Option<String>,
    peer: Option<SocketAddr>,
    headers: Vec<(String, String)>,
}

/// Starts a node and waits until it can route and all shards have a leader.
pub async fn ready() -> Api {
    ready_with(Settings::default()).await
}

/// Like `ready`, with custom settings.
pub async fn ready_with(settings: Settings) -> Api {
    let node = start_with(&[], settings).await;
    assert!(
        node.metadata().wait_routable(TIMEOUT).await,
        "the node did not become routable: {:?}",
        node.metadata().status()
    );
    // The bootstrap member creates the first user after it obtains its lease.
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    // The shards then elect their leaders.
    let is_ready = || {
        let table = node.metadata().table().read();
        let ownership = node.queue_leaders(&table);
        let led =
            ownership.shards() > 0 && ownership.shard_leaders().all(|leader| leader.is_some());
        led && table.permission("guest", "/").is_some()
    };
    while !is_ready() {
        assert!(
            tokio::time::Instant::now() < deadline,
            "timed out waiting for the guest user and the shard leaders"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Api::for_node(node)
}

impl Api {
    pub fn for_node(node: Arc<Node>) -> Self {
        Self {
            router: warren_management::router(node.clone()),
            node,
            authorization: None,
            peer: Some("127.0.0.1:40000".parse().unwrap()),
            headers: Vec::new(),
        }
        .user("guest", "guest")
    }

    pub fn user(&self, name: &str, password: &str) -> Self {
        let secret = base64::engine::general_purpose::STANDARD.encode(format!("{name}:{password}"));
        self.authorized(Some(&format!("Basic {secret}")))
    }

    pub fn authorized(&self, authorization: Option<&str>) -> Self {
        Self {
            authorization: authorization.map(str::to_owned),
            ..self.clone()
        }
    }

    pub fn with_peer(&self, peer: Option<&str>) -> Self {
        Self {
            peer: peer.map(|peer| peer.parse().unwrap()),
            ..self.clone()
        }
    }

    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: impl Into<Body>,
    ) -> (StatusCode, HeaderMap, Value) {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("/api/{path}"));
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        if let Some(peer) = self.peer {
            request = request.extension(ConnectInfo(peer));
        }
        let response = self
            .router
            .clone()
            .oneshot(request.body(body.into()).unwrap())
            .await
            .unwrap();
        let (head, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        let content_type = head.headers.get("content-type");
        let is_backup = content_type.is_some_and(|kind| kind == warren_backup::CONTENT_TYPE);
        let value = if bytes.is_empty() || is_backup {
            Value::Null
        } else {
            serde_json::from_slice(&bytes)
                .unwrap_or_else(|_| panic!("response is not JSON: {bytes:?}"))
        };
        (head.status, head.headers, value)
    }

    /// Sends a GET, asserts success and returns the body.
    pub async fn get(&self, path: &str) -> Value {
        let (status, _, body) = self.send(Method::GET, path, "").await;
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    /// Sends a GET and returns the status and body.
    pub async fn try_get(&self, path: &str) -> (u16, Value) {
        let (status, _, body) = self.send(Method::GET, path, "").await;
        (status.as_u16(), body)
    }

    pub async fn put(&self, path: &str, body: Value) -> u16 {
        self.send(Method::PUT, path, body.to_string())
            .await
            .0
            .as_u16()
    }

    /// Sends a PUT, asserts that it fails with 400, and returns the reason.
    pub async fn put_expecting_400(&self, path: &str, body: Value) -> String {
        let (status, _, response) = self.send(Method::PUT, path, body.to_string()).await;
        assert_eq!(
            (status.as_u16(), &response["error"]),
            (400, &Value::from("bad_request")),
            "{path} {body}: {response}"
        );
        response["reason"].as_str().unwrap().to_owned()
    }

    pub async fn post(&self, path: &str, body: Value) -> (u16, HeaderMap, Value) {
        let (status, headers, response) = self.send(Method::POST, path, body.to_string()).await;
        (status.as_u16(), headers, response)
    }

    pub async fn delete(&self, path: &str) -> u16 {
        self.send(Method::DELETE, path, "").await.0.as_u16()
    }

    /// Returns a client whose requests carry an extra header.
    pub fn with_header(&self, header: &str, value: &str) -> Self {
        let mut api = self.clone();
        api.headers.push((header.to_owned(), value.to_owned()));
        api
    }

    /// Sends a DELETE with an extra header.
    pub async fn delete_with(&self, path: &str, header: &str, value: &str) -> u16 {
        self.with_header(header, value).delete(path).await
    }

    /// Sends a GET to an absolute path and returns the status and the body as text.
    pub async fn raw(&self, path: &str) -> (u16, String) {
        let mut request = Request::builder().uri(path);
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let request = request.body(Body::empty()).unwrap();
        let response = self.router.clone().oneshot(request).await.unwrap();
        let (head, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        let text = String::from_utf8(bytes.to_vec()).unwrap();
        (head.status.as_u16(), text)
    }

    /// Sends a GET to an absolute path, asserts success and returns the body as text.
    pub async fn text(&self, path: &str) -> String {
        let (status, text) = self.raw(path).await;
        assert_eq!(status, 200, "{path}: {text}");
        text
    }
}

//! Shared test helpers: generated certificates, nodes on loopback, and a handler that records its
//! calls.

use bytes::Bytes;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep};
use warren_certificates::{EphemeralCa, KeyUsage};
use warren_transport::{
    AdmitError, Config, Frame, Handler, Hello, Incarnation, Network, NodeId, PeerAddress,
    PeerConnectionId, ReplyTo, Tls, TokioNetwork, TrafficClass, Transport,
};

/// A cluster's CA.
pub struct Ca(EphemeralCa);

impl Ca {
    pub fn new() -> Self {
        Self(EphemeralCa::new().unwrap())
    }

    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Issues a node certificate and returns it with its key.
    pub fn issue(&self, name: &str) -> (String, String) {
        let issued = self.0.issue_node(&[name]).unwrap();
        (issued.certificate, issued.key)
    }

    /// Issues a certificate for the given DNS names and key usages, and returns it with its key.
    pub fn issue_for(&self, names: &[&str], uses: &[KeyUsage]) -> (String, String) {
        let issued = self.0.issue(names, uses).unwrap();
        (issued.certificate, issued.key)
    }

    pub fn tls(&self, name: &str) -> Tls {
        self.0
            .issue_node(&[name])
            .unwrap()
            .load(Tls::from_pem)
            .unwrap()
    }
}

/// A recorded handler call.
#[derive(Clone, Debug, PartialEq)]
pub enum HandlerEvent {
    Up(String, PeerConnectionId),
    Down(String, PeerConnectionId),
    Message(NodeId, TrafficClass, Frame),
    Refused(String, String),
}

/// A handler that records its calls. A request's head selects the response: "drop" drops the
/// request, "keep" leaves it pending, and any other head is echoed.
#[derive(Default)]
pub struct RecordingHandler {
    pub events: Mutex<Vec<HandlerEvent>>,
    pub pending_replies: Mutex<Vec<ReplyTo>>,
    /// The peers to refuse, each with a reason.
    pub denied: Mutex<Vec<(String, String)>>,
    /// If set, messages are not recorded.
    pub discard_messages: AtomicBool,
    /// While this is locked, the handler blocks on `Publish` messages. Requires a multi-threaded
    /// runtime.
    pub gate: Mutex<()>,
    /// Set once the handler has blocked at the gate.
    pub has_blocked: AtomicBool,
    pub is_busy: AtomicBool,
    /// The sender of each busy notice.
    pub busy_peers: Mutex<Vec<NodeId>>,
}

impl Handler for RecordingHandler {
    fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
    }

    fn peer_busy(&self, peer: &Hello) {
        self.busy_peers.lock().push(peer.node);
    }

    fn admit(&self, peer: &Hello) -> Result<(), AdmitError> {
        match self
            .denied
            .lock()
            .iter()
            .find(|(name, _)| *name == peer.name)
        {
            Some((_, reason)) => Err(reason.clone().into()),
            None => Ok(()),
        }
    }

    fn link_up(&self, peer: &Hello, link: PeerConnectionId) {
        self.events
            .lock()
            .push(HandlerEvent::Up(peer.name.clone(), link));
    }

    fn link_down(&self, peer: &Hello, link: PeerConnectionId) {
        self.events
            .lock()
            .push(HandlerEvent::Down(peer.name.clone(), link));
    }

    fn message(&self, from: NodeId, class: TrafficClass, frame: Frame) {
        if class == TrafficClass::Publish && self.gate.is_locked() {
            self.has_blocked.store(true, Ordering::Relaxed);
            tokio::task::block_in_place(|| drop(self.gate.lock()));
        }
        if !self.discard_messages.load(Ordering::Relaxed) {
            self.events
                .lock()
                .push(HandlerEvent::Message(from, class, frame));
        }
    }

    fn request(&self, _: NodeId, _: TrafficClass, frame: Frame, reply: ReplyTo) {
        match &frame.head[..] {
            b"drop" => drop(reply),
            b"keep" => self.pending_replies.lock().push(reply),
            _ => reply.send(frame),
        }
    }

    fn dial_refused(&self, peer_address: &str, reason: String) {
        self.events
            .lock()
            .push(HandlerEvent::Refused(peer_address.into(), reason));
    }
}

impl RecordingHandler {
    pub fn ups(&self) -> usize {
        self.events
            .lock()
            .iter()
            .filter(|t| matches!(t, HandlerEvent::Up(..)))
            .count()
    }

    pub fn downs(&self) -> usize {
        self.events
            .lock()
            .iter()
            .filter(|t| matches!(t, HandlerEvent::Down(..)))
            .count()
    }

    pub fn messages(&self) -> Vec<(NodeId, TrafficClass, Frame)> {
        let events = self.events.lock();
        events
            .iter()
            .filter_map(|t| {
                if let HandlerEvent::Message(n, l, f) = t {
                    Some((*n, *l, f.clone()))
                } else {
                    None
                }
            })
            .collect()
    }

    pub fn refusals(&self) -> Vec<String> {
        let events = self.events.lock();
        events
            .iter()
            .filter_map(|t| {
                if let HandlerEvent::Refused(_, r) = t {
                    Some(r.clone())
                } else {
                    None
                }
            })
            .collect()
    }
}

/// A node under test.
pub struct Node {
    pub transport: Transport,
    pub log: Arc<RecordingHandler>,
    pub id: NodeId,
    pub name: String,
}

impl Node {
    pub async fn start(config: Config) -> Node {
        Self::start_on(config, Arc::new(TokioNetwork::default())).await
    }

    pub async fn start_on(config: Config, network: Arc<dyn Network>) -> Node {
        let log = Arc::new(RecordingHandler::default());
        let (id, name) = (config.hello.node, config.hello.name.clone());
        let transport = Transport::start(config, network, log.clone())
            .await
            .unwrap();
        Node {
            transport,
            log,
            id,
            name,
        }
    }

    pub fn peer(&self) -> PeerAddress {
        PeerAddress {
            name: self.name.clone(),
            address: self.transport.local_address().to_string(),
        }
    }

    pub fn is_linked(&self, to: &Node) -> bool {
        self.transport.links().iter().any(|l| l.hello.node == to.id)
    }
}

pub fn config(tls: Tls, name: &str, id: u64, peers: Vec<PeerAddress>) -> Config {
    let hello = Hello {
        cluster: None,
        node: NodeId(id),
        name: name.into(),
        incarnation: Incarnation(1),
        address: "127.0.0.1:1".into(),
        version: 1,
        level: warren_model::FeatureLevel::NEWEST,
    };
    Config::new("127.0.0.1:0".parse().unwrap(), hello, tls, peers)
}

/// Starts two linked nodes, "a" (id 1) and "b" (id 2). Node b dials.
pub async fn pair() -> (Node, Node) {
    let ca = Ca::new();
    let a = Node::start(config(ca.tls("a"), "a", 1, vec![])).await;
    let b = Node::start(config(ca.tls("b"), "b", 2, vec![a.peer()])).await;
    until("both are linked", || a.is_linked(&b) && b.is_linked(&a)).await;
    (a, b)
}

/// Polls until `condition` holds, and panics after 20 seconds.
pub async fn until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "timed out waiting until {description}"
        );
        sleep(Duration::from_millis(5)).await;
    }
}

pub fn text(text: &str) -> Frame {
    Frame::from_head(Bytes::copy_from_slice(text.as_bytes()))
}

//! A simulated network in virtual time. Links come up between nodes when one lists the other as a
//! peer. They have a latency and can be partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use warren_model::{FeatureLevel, Incarnation, NodeId};
use warren_transport::{Frame, Hello, PeerAddress, RequestError, TrafficClass};

use crate::Metadata;
use crate::raft::wire::{ReplySender, Wire};

const LATENCY: Duration = Duration::from_micros(500);
/// Time after which a partitioned link is reported as down.
const IDLE_TIMEOUT: Duration = Duration::from_millis(400);

#[derive(Default)]
pub(crate) struct Net {
    state: Mutex<State>,
}

/// Deliveries in flight in one direction, each with its arrival time and link number.
type Queue = mpsc::UnboundedSender<(tokio::time::Instant, u64, Delivery)>;

#[derive(Default)]
struct State {
    nodes: BTreeMap<NodeId, Peer>,
    /// Partitioned pairs, lower id first.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Connected pairs, with the number of their link.
    links: BTreeMap<(NodeId, NodeId), u64>,
    links_made: u64,
    /// One queue per direction and traffic class, so that each is ordered.
    queues: BTreeMap<(NodeId, NodeId, u8), Queue>,
    /// Extra latency of traffic to each node.
    slow: BTreeMap<NodeId, Duration>,
}

struct Peer {
    hello: Hello,
    peers: BTreeSet<String>,
    metadata: Metadata,
}

enum Delivery {
    Message(TrafficClass, Frame),
    Request(TrafficClass, Frame, oneshot::Sender<Frame>),
}

fn pair(a: NodeId, b: NodeId) -> (NodeId, NodeId) {
    (a.min(b), a.max(b))
}

impl Net {
    /// Returns the transport on which node `me` is to be started.
    pub(crate) fn wire(self: &Arc<Self>, me: NodeId) -> Arc<dyn Wire> {
        Arc::new(Endpoint {
            net: Arc::clone(self),
            me,
        })
    }

    pub(crate) fn add(
        self: &Arc<Self>,
        id: NodeId,
        name: &str,
        incarnation: Incarnation,
        max_level: FeatureLevel,
        seeds: &[PeerAddress],
        metadata: &Metadata,
    ) {
        let hello = Hello {
            cluster: None,
            node: id,
            name: name.into(),
            incarnation,
            address: format!("{name}:1"),
            version: 1,
            level: max_level,
        };
        let peers = seeds.iter().map(|peer| peer.name.clone()).collect();
        self.state.lock().nodes.insert(
            id,
            Peer {
                hello,
                peers,
                metadata: metadata.clone(),
            },
        );
    }

    /// Removes a stopped node. Its peers notice only after the idle timeout.
    pub(crate) fn remove(self: &Arc<Self>, id: NodeId) {
        let others: Vec<NodeId> = {
            let mut state = self.state.lock();
            state.nodes.remove(&id);
            state.nodes.keys().copied().collect()
        };
        for other in others {
            self.schedule_link_loss(pair(id, other));
        }
    }

    pub(crate) fn cut(self: &Arc<Self>, a: NodeId, b: NodeId) {
        self.state.lock().cut.insert(pair(a, b));
        self.schedule_link_loss(pair(a, b));
    }

    pub(crate) fn heal(self: &Arc<Self>) {
        self.state.lock().cut.clear();
        self.relink();
    }

    pub(crate) fn slow_down(&self, node: NodeId, by: Duration) {
        self.state.lock().slow.insert(node, by);
    }

    /// Takes the link down after the idle timeout, unless a newer link has replaced it by then.
    fn schedule_link_loss(self: &Arc<Self>, link: (NodeId, NodeId)) {
        let Some(number) = self.state.lock().links.get(&link).copied() else {
            return;
        };
        let net = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            net.drop_link(link, number);
            net.relink();
        });
    }

    fn drop_link(&self, link: (NodeId, NodeId), number: u64) {
        let mut events = Vec::new();
        {
            let mut state = self.state.lock();
            if state.links.get(&link) != Some(&number) {
                return;
            }
            state.links.remove(&link);
            for (me, other) in [link, (link.1, link.0)] {
                if let Some(peer) = state.nodes.get(&me) {
                    let hello = state.nodes.get(&other).map(|other| other.hello.clone());
                    let gone = Hello {
                        cluster: None,
                        node: other,
                        name: String::new(),
                        incarnation: Incarnation(0),
                        address: String::new(),
                        version: 1,
                        level: warren_model::FeatureLevel::NEWEST,
                    };
                    events.push((peer.metadata.clone(), hello.unwrap_or(gone)));
                }
            }
        }
        for (metadata, hello) in events {
            metadata.on_link_down(&hello);
        }
    }

    /// Connects every pair of nodes that can be connected and is not yet.
    pub(crate) fn relink(self: &Arc<Self>) {
        let mut events = Vec::new();
        {
            let mut state = self.state.lock();
            let ids: Vec<NodeId> = state.nodes.keys().copied().collect();
            for (at, a) in ids.iter().enumerate() {
                for b in &ids[at + 1..] {
                    let link = pair(*a, *b);
                    let (left, right) = (&state.nodes[a], &state.nodes[b]);
                    let known = left.peers.contains(&right.hello.name)
                        || right.peers.contains(&left.hello.name);
                    let admitted = || {
                        left.metadata.admit(&right.hello).is_ok()
                            && right.metadata.admit(&left.hello).is_ok()
                    };
                    if known
                        && !state.links.contains_key(&link)
                        && !state.cut.contains(&link)
                        && admitted()
                    {
                        events.push((left.metadata.clone(), right.hello.clone()));
                        events.push((right.metadata.clone(), left.hello.clone()));
                        state.links_made += 1;
                        let number = state.links_made;
                        state.links.insert(link, number);
                    }
                }
            }
        }
        for (metadata, hello) in events {
            metadata.on_link_up(&hello);
        }
    }

    fn post(self: &Arc<Self>, from: NodeId, to: NodeId, class: TrafficClass, delivery: Delivery) {
        let mut state = self.state.lock();
        let Some(link) = state.links.get(&pair(from, to)).copied() else {
            return;
        };
        let latency = LATENCY + state.slow.get(&to).copied().unwrap_or_default();
        let number = if class == TrafficClass::Raft { 0 } else { 1 };
        let net = Arc::clone(self);
        let queue = state.queues.entry((from, to, number)).or_insert_with(|| {
            let (queue, mut deliveries) = mpsc::unbounded_channel();
            tokio::spawn(async move {
                while let Some((at, link, delivery)) = deliveries.recv().await {
                    tokio::time::sleep_until(at).await;
                    net.deliver(from, to, link, delivery);
                }
            });
            queue
        });
        queue
            .send((tokio::time::Instant::now() + latency, link, delivery))
            .unwrap();
    }

    fn passes(&self, from: NodeId, to: NodeId, link: u64) -> Option<Metadata> {
        let state = self.state.lock();
        let passes =
            state.links.get(&pair(from, to)) == Some(&link) && !state.cut.contains(&pair(from, to));
        state
            .nodes
            .get(&to)
            .filter(|_| passes)
            .map(|peer| peer.metadata.clone())
    }

    fn deliver(self: &Arc<Self>, from: NodeId, to: NodeId, link: u64, delivery: Delivery) {
        let Some(metadata) = self.passes(from, to, link) else {
            return;
        };
        match delivery {
            Delivery::Message(class, frame) => metadata.on_message(from, class, frame),
            Delivery::Request(class, frame, reply) => {
                let net = Arc::clone(self);
                let runtime = tokio::runtime::Handle::current();
                let reply_to = ReplySender::Call(Box::new(move |frame| {
                    drop(runtime.spawn(async move {
                        let latency = LATENCY
                            + net
                                .state
                                .lock()
                                .slow
                                .get(&from)
                                .copied()
                                .unwrap_or_default();
                        tokio::time::sleep(latency).await;
                        if net.passes(to, from, link).is_some() {
                            drop(reply.send(frame));
                        }
                    }));
                }));
                metadata.serve(from, class, frame, reply_to);
            }
        }
    }
}

struct Endpoint {
    net: Arc<Net>,
    me: NodeId,
}

impl Wire for Endpoint {
    fn send(&self, to: NodeId, class: TrafficClass, frame: Frame) {
        self.net
            .post(self.me, to, class, Delivery::Message(class, frame));
    }

    fn request(
        &self,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>> {
        let (reply, received) = oneshot::channel();
        let link = self.net.state.lock().links.get(&pair(self.me, to)).copied();
        if link.is_none() {
            return Box::pin(std::future::ready(Err(RequestError::Unreachable)));
        }
        let (net, me) = (Arc::clone(&self.net), self.me);
        Box::pin(async move {
            net.post(me, to, class, Delivery::Request(class, frame, reply));
            let lost = async {
                while net.state.lock().links.get(&pair(me, to)).copied() == link {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            tokio::select! {
                biased;
                frame = tokio::time::timeout(timeout, received) => match frame {
                    Ok(Ok(frame)) => Ok(frame),
                    // The request or its reply was dropped, so wait for the timeout.
                    Ok(Err(_)) => { tokio::time::sleep(timeout).await; Err(RequestError::TimedOut) }
                    Err(_) => Err(RequestError::TimedOut),
                },
                () = lost => Err(RequestError::LinkLost),
            }
        })
    }

    fn request_for_shard(
        &self,
        to: NodeId,
        _: warren_model::ShardId,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>> {
        self.request(to, TrafficClass::Shard, frame, timeout)
    }

    fn peer_level(&self, node: NodeId) -> Option<warren_model::FeatureLevel> {
        (self.is_linked(node)).then_some(warren_model::FeatureLevel::NEWEST)
    }

    fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.is_linked(node).then_some(Duration::ZERO)
    }

    fn is_linked(&self, to: NodeId) -> bool {
        self.net.state.lock().links.contains_key(&pair(self.me, to))
    }

    fn set_peers(&self, peers: Vec<PeerAddress>) {
        if let Some(peer) = self.net.state.lock().nodes.get_mut(&self.me) {
            peer.peers = peers.into_iter().map(|peer| peer.name).collect();
        }
        let net = Arc::clone(&self.net);
        tokio::spawn(async move { net.relink() });
    }

    fn set_cluster(&self, cluster: u128) {
        if let Some(peer) = self.net.state.lock().nodes.get_mut(&self.me) {
            peer.hello.cluster = Some(cluster);
        }
    }
}

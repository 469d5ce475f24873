//! A simulated network in virtual time, for the tests of both kinds of group.
//!
//! Two nodes get a link if one lists the other as a peer and both admit each other. As on the real
//! transport, each traffic class is ordered, and a link that has lost frames is never used again:
//! it goes down after the idle timeout, or as soon as a new link can replace it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use warren_model::{FeatureLevel, Incarnation, NodeId, ShardId};
use warren_transport::{Frame, Hello, PeerAddress, RequestError, TrafficClass};

use crate::raft::messages::Request;
use crate::raft::wire::{ReplySender, Wire};
use crate::{Metadata, Shards};

const LATENCY: Duration = Duration::from_micros(500);

/// The Raft groups of one node, as the network calls them.
pub(crate) trait Groups: Clone + Send + Sync + 'static {
    /// Time after which a partitioned link, or one to a stopped node, goes down.
    const IDLE_TIMEOUT: Duration;

    fn admits(&self, peer: &Hello) -> bool;
    fn link_up(&self, peer: &Hello);
    fn link_down(&self, peer: &Hello);
    fn message(&self, from: NodeId, class: TrafficClass, frame: Frame);
    fn request(&self, from: NodeId, class: TrafficClass, frame: Frame, reply: ReplySender);
}

pub(crate) struct Net<G> {
    state: Mutex<State<G>>,
}

/// Two nodes, lower id first.
type Pair = (NodeId, NodeId);

struct State<G> {
    nodes: BTreeMap<NodeId, Peer<G>>,
    links: BTreeMap<Pair, Arc<Link>>,
    cut: BTreeSet<Pair>,
    /// Pairs between which entries are dropped. Votes and heartbeats still pass.
    dropping_entries: BTreeSet<Pair>,
    /// The node that receives no requests for its table's digest.
    dropping_digests: Option<NodeId>,
    /// Extra latency of the traffic to each node, and from each node.
    inbound_latency: BTreeMap<NodeId, Duration>,
    outbound_latency: BTreeMap<NodeId, Duration>,
    /// Nodes that report a stall.
    stalled: BTreeSet<NodeId>,
    /// Bytes sent per traffic class, without replies.
    sent: BTreeMap<u8, usize>,
}

struct Peer<G> {
    hello: Hello,
    /// The names of the nodes that it dials, or `None` if it dials all.
    dials: Option<BTreeSet<String>>,
    groups: G,
}

struct Link {
    ends: [Hello; 2],
    /// The frames in flight, by sender and traffic class.
    streams: Mutex<BTreeMap<(NodeId, u8), mpsc::UnboundedSender<InFlight>>>,
    /// Has no permits, and is closed when the link goes down. Unlike a watch channel, it wakes its
    /// waiters in a reproducible order.
    up: Semaphore,
}

struct InFlight {
    arrives_at: Instant,
    frame: Frame,
    /// `None` for a one-way message.
    reply: Option<oneshot::Sender<Frame>>,
}

fn pair(a: NodeId, b: NodeId) -> Pair {
    (a.min(b), a.max(b))
}

pub(crate) fn hello(node: NodeId, name: &str) -> Hello {
    Hello {
        cluster: None,
        node,
        name: name.into(),
        incarnation: Incarnation(1),
        address: format!("{name}:1"),
        version: 1,
        level: FeatureLevel::NEWEST,
    }
}

impl<G: Groups> Net<G> {
    pub(crate) fn new() -> Arc<Self> {
        let state = Mutex::new(State {
            nodes: BTreeMap::new(),
            links: BTreeMap::new(),
            cut: BTreeSet::new(),
            dropping_entries: BTreeSet::new(),
            dropping_digests: None,
            inbound_latency: BTreeMap::new(),
            outbound_latency: BTreeMap::new(),
            stalled: BTreeSet::new(),
            sent: BTreeMap::new(),
        });
        Arc::new(Self { state })
    }

    /// Adds a node that dials `seeds`, or all nodes. `start` starts its groups on their transport.
    pub(crate) fn add(
        self: &Arc<Self>,
        hello: Hello,
        seeds: Option<&[PeerAddress]>,
        groups: &G,
        start: impl FnOnce(&G, Arc<dyn Wire>),
    ) {
        let me = hello.node;
        self.links_of(me)
            .iter()
            .for_each(|link| self.drop_link(link));
        let peer = Peer {
            hello,
            dials: seeds.map(|seeds| seeds.iter().map(|seed| seed.name.clone()).collect()),
            groups: groups.clone(),
        };
        self.state.lock().nodes.insert(me, peer);
        let net = Arc::clone(self);
        start(groups, Arc::new(Endpoint { net, me }));
        self.relink();
    }

    /// Removes a stopped node. Its peers notice only after the idle timeout.
    pub(crate) fn remove(self: &Arc<Self>, node: NodeId) {
        self.state.lock().nodes.remove(&node);
        for link in self.links_of(node) {
            self.drop_when_idle(link);
        }
    }

    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        self.state.lock().nodes.keys().copied().collect()
    }

    pub(crate) fn cut(self: &Arc<Self>, a: NodeId, b: NodeId) {
        self.state.lock().cut.insert(pair(a, b));
        if let Some(link) = self.link(a, b) {
            self.drop_when_idle(link);
        }
    }

    /// Ends all partitions.
    pub(crate) fn heal(&self) {
        let cut = self.state.lock().cut.clone();
        self.reconnect(cut);
    }

    /// Partitions all pairs except `pairs`.
    pub(crate) fn link_only(self: &Arc<Self>, pairs: &[(u64, u64)]) {
        let linked = BTreeSet::from_iter(pairs.iter().map(|(a, b)| pair(NodeId(*a), NodeId(*b))));
        for (a, b) in self
            .pairs()
            .into_iter()
            .filter(|pair| !linked.contains(pair))
        {
            self.cut(a, b);
        }
        self.reconnect(linked);
    }

    /// Drops entries between two nodes from now on. Votes and heartbeats still pass.
    pub(crate) fn drop_entries(&self, a: NodeId, b: NodeId) {
        self.state.lock().dropping_entries.insert(pair(a, b));
    }

    pub(crate) fn stop_dropping_entries(&self) {
        self.state.lock().dropping_entries.clear();
    }

    pub(crate) fn drop_digest_requests(&self, to: NodeId) {
        self.state.lock().dropping_digests = Some(to);
    }

    /// Adds latency to the traffic to `node`.
    pub(crate) fn slow_down(&self, node: NodeId, by: Duration) {
        self.state.lock().inbound_latency.insert(node, by);
    }

    /// Adds latency to the traffic to and from `node`.
    pub(crate) fn set_extra_latency(&self, node: NodeId, by: Duration) {
        self.slow_down(node, by);
        self.state.lock().outbound_latency.insert(node, by);
    }

    /// Sets the nodes that report a stall.
    pub(crate) fn set_stalled(&self, nodes: &[u64]) {
        self.state.lock().stalled = nodes.iter().copied().map(NodeId).collect();
    }

    /// Returns the bytes that have been sent on `class`.
    pub(crate) fn bytes(&self, class: TrafficClass) -> usize {
        let sent = &self.state.lock().sent;
        sent.get(&(class as u8)).copied().unwrap_or(0)
    }

    fn reconnect(&self, pairs: BTreeSet<Pair>) {
        for (a, b) in pairs {
            let was_cut = self.state.lock().cut.remove(&(a, b));
            if let Some(link) = self.link(a, b).filter(|_| was_cut) {
                self.drop_link(&link);
            }
        }
        self.relink();
    }

    /// Links every pair of nodes that can be linked and is not yet.
    fn relink(&self) {
        for (a, b) in self.pairs() {
            let mut state = self.state.lock();
            let (left, right) = (&state.nodes[&a], &state.nodes[&b]);
            let is_due = (left.dials(right) || right.dials(left))
                && !state.links.contains_key(&(a, b))
                && !state.cut.contains(&(a, b));
            if !is_due || !left.groups.admits(&right.hello) || !right.groups.admits(&left.hello) {
                continue;
            }
            let link = Arc::new(Link {
                ends: [left.hello.clone(), right.hello.clone()],
                streams: Mutex::default(),
                up: Semaphore::new(0),
            });
            state.links.insert((a, b), Arc::clone(&link));
            drop(state);
            self.notify_ends(&link, G::link_up);
        }
    }

    fn drop_when_idle(self: &Arc<Self>, link: Arc<Link>) {
        let net = Arc::clone(self);
        tokio::spawn(async move {
            sleep(G::IDLE_TIMEOUT).await;
            net.drop_link(&link);
        });
    }

    fn drop_link(&self, link: &Link) {
        if link.up.is_closed() {
            return;
        }
        link.up.close();
        link.streams.lock().clear();
        self.state
            .lock()
            .links
            .remove(&(link.ends[0].node, link.ends[1].node));
        self.notify_ends(link, G::link_down);
    }

    fn notify_ends(&self, link: &Link, notify: fn(&G, &Hello)) {
        let [a, b] = &link.ends;
        for (own, other) in [(a, b), (b, a)] {
            if let Some(groups) = self.groups(own.node) {
                notify(&groups, other);
            }
        }
    }

    /// Sends a message or a request on `link`.
    fn post(
        self: &Arc<Self>,
        link: &Arc<Link>,
        (from, to): (NodeId, NodeId),
        class: TrafficClass,
        frame: Frame,
        reply: Option<oneshot::Sender<Frame>>,
    ) {
        *self.state.lock().sent.entry(class as u8).or_default() += frame.wire_len();
        let arrives_at = Instant::now() + self.latency(from, to);
        let mut streams = link.streams.lock();
        let stream = streams.entry((from, class as u8)).or_insert_with(|| {
            let (stream, mut frames) = mpsc::unbounded_channel::<InFlight>();
            let (net, link) = (Arc::clone(self), Arc::clone(link));
            tokio::spawn(async move {
                while let Some(next) = frames.recv().await {
                    sleep_until(next.arrives_at).await;
                    net.deliver(&link, (from, to), class, next);
                }
            });
            stream
        });
        drop(stream.send(InFlight {
            arrives_at,
            frame,
            reply,
        }));
    }

    fn deliver(
        self: &Arc<Self>,
        link: &Arc<Link>,
        (from, to): (NodeId, NodeId),
        class: TrafficClass,
        InFlight { frame, reply, .. }: InFlight,
    ) {
        let is_dropped = class == TrafficClass::Shard
            && self.state.lock().dropping_entries.contains(&pair(from, to));
        let is_dropped = is_dropped
            || class == TrafficClass::Control
                && self.state.lock().dropping_digests == Some(to)
                && matches!(
                    Request::decode(&frame.head, FeatureLevel::NEWEST),
                    Ok(Request::TableDigest { .. })
                );
        let Some(groups) = self.groups(to).filter(|_| self.passes(link) && !is_dropped) else {
            return;
        };
        let Some(reply) = reply else {
            return groups.message(from, class, frame);
        };
        let (net, link) = (Arc::clone(self), Arc::clone(link));
        let runtime = tokio::runtime::Handle::current();
        let send_reply = move |frame| {
            runtime.spawn(async move {
                sleep(net.latency(to, from)).await;
                if net.passes(&link) {
                    drop(reply.send(frame));
                }
            });
        };
        groups.request(from, class, frame, ReplySender::Call(Box::new(send_reply)));
    }

    /// Whether `link` carries frames now.
    fn passes(&self, link: &Link) -> bool {
        let (state, [a, b]) = (self.state.lock(), &link.ends);
        let both_run = state.nodes.contains_key(&a.node) && state.nodes.contains_key(&b.node);
        both_run && !link.up.is_closed() && !state.cut.contains(&(a.node, b.node))
    }

    fn latency(&self, from: NodeId, to: NodeId) -> Duration {
        let state = self.state.lock();
        let extra = [
            state.outbound_latency.get(&from),
            state.inbound_latency.get(&to),
        ];
        LATENCY + extra.into_iter().flatten().sum::<Duration>()
    }

    fn groups(&self, node: NodeId) -> Option<G> {
        Some(self.state.lock().nodes.get(&node)?.groups.clone())
    }

    pub(crate) fn is_linked(&self, a: NodeId, b: NodeId) -> bool {
        self.link(a, b).is_some()
    }

    fn link(&self, a: NodeId, b: NodeId) -> Option<Arc<Link>> {
        self.state.lock().links.get(&pair(a, b)).cloned()
    }

    fn links_of(&self, node: NodeId) -> Vec<Arc<Link>> {
        let links = &self.state.lock().links;
        let own = links.iter().filter(|((a, b), _)| node == *a || node == *b);
        own.map(|(_, link)| Arc::clone(link)).collect()
    }

    /// Returns all pairs of running nodes.
    fn pairs(&self) -> Vec<Pair> {
        let nodes = self.nodes();
        let pairs_below = |&b: &NodeId| nodes.range(..b).map(move |&a| (a, b));
        nodes.iter().flat_map(pairs_below).collect()
    }
}

impl<G> Peer<G> {
    fn dials(&self, other: &Self) -> bool {
        self.dials
            .as_ref()
            .is_none_or(|names| names.contains(&other.hello.name))
    }
}

/// One node's transport.
struct Endpoint<G> {
    net: Arc<Net<G>>,
    me: NodeId,
}

impl<G: Groups> Wire for Endpoint<G> {
    fn send(&self, to: NodeId, class: TrafficClass, frame: Frame) {
        if let Some(link) = self.net.link(self.me, to) {
            self.net.post(&link, (self.me, to), class, frame, None);
        }
    }

    fn request(
        &self,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>> {
        let (net, me) = (Arc::clone(&self.net), self.me);
        Box::pin(async move {
            let link = net.link(me, to).ok_or(RequestError::Unreachable)?;
            let (reply, received) = oneshot::channel();
            net.post(&link, (me, to), class, frame, Some(reply));
            tokio::select! {
                biased;
                // If the request or its reply was dropped, the other branches decide.
                Ok(frame) = received => Ok(frame),
                _ = link.up.acquire() => Err(RequestError::LinkLost),
                () = sleep(timeout) => Err(RequestError::TimedOut),
            }
        })
    }

    fn request_for_shard(
        &self,
        to: NodeId,
        _: ShardId,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>> {
        self.request(to, TrafficClass::Shard, frame, timeout)
    }

    fn round_trip(&self, node: NodeId) -> Option<Duration> {
        let Self { net, me } = self;
        self.is_linked(node)
            .then(|| net.latency(*me, node) + net.latency(node, *me))
    }

    fn is_linked(&self, to: NodeId) -> bool {
        self.net.is_linked(self.me, to)
    }

    fn is_stalled(&self, node: NodeId) -> bool {
        self.net.state.lock().stalled.contains(&node)
    }

    fn set_peers(&self, peers: Vec<PeerAddress>) {
        if let Some(peer) = self.net.state.lock().nodes.get_mut(&self.me) {
            peer.dials = Some(peers.into_iter().map(|peer| peer.name).collect());
        }
        let net = Arc::clone(&self.net);
        tokio::spawn(async move { net.relink() });
    }

    fn close_link(&self, to: NodeId, _: &str) {
        if let Some(link) = self.net.link(self.me, to) {
            self.net.drop_link(&link);
        }
        let net = Arc::clone(&self.net);
        tokio::spawn(async move {
            sleep(G::IDLE_TIMEOUT).await;
            net.relink();
        });
    }

    fn set_cluster(&self, cluster: u128) {
        if let Some(peer) = self.net.state.lock().nodes.get_mut(&self.me) {
            peer.hello.cluster = Some(cluster);
        }
    }
}

impl Groups for Metadata {
    const IDLE_TIMEOUT: Duration = Duration::from_millis(400);

    fn admits(&self, peer: &Hello) -> bool {
        self.admit(peer).is_ok()
    }

    fn link_up(&self, peer: &Hello) {
        self.on_link_up(peer);
    }

    fn link_down(&self, peer: &Hello) {
        self.on_link_down(peer);
    }

    fn message(&self, from: NodeId, class: TrafficClass, frame: Frame) {
        self.on_message(from, class, frame);
    }

    fn request(&self, from: NodeId, class: TrafficClass, frame: Frame, reply: ReplySender) {
        self.serve(from, class, frame, reply);
    }
}

impl Groups for Shards {
    const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);

    fn admits(&self, _: &Hello) -> bool {
        true
    }

    fn link_up(&self, peer: &Hello) {
        self.on_link_up(peer.node);
    }

    fn link_down(&self, _: &Hello) {}

    fn message(&self, _: NodeId, class: TrafficClass, _: Frame) {
        panic!("unexpected message on {class:?}: shard groups send only requests");
    }

    fn request(&self, from: NodeId, class: TrafficClass, frame: Frame, reply: ReplySender) {
        let is_for_shards = matches!(class, TrafficClass::Shard | TrafficClass::ShardHeartbeat);
        assert!(is_for_shards, "{class:?} is not for shards");
        self.serve(from, class, frame, reply);
    }
}

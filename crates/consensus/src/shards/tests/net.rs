//! A simulated network in virtual time. Each traffic class between two nodes is ordered, has a
//! latency, and can be partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use warren_model::NodeId;
use warren_transport::{Frame, PeerAddress, RequestError, TrafficClass};

use crate::Shards;
use crate::raft::wire::{ReplySender, Wire};

const LATENCY: Duration = Duration::from_micros(500);
/// Time without traffic after which a link counts as down.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Default)]
pub(super) struct Net {
    state: Mutex<State>,
}

type Queue = mpsc::UnboundedSender<(Instant, TrafficClass, Frame, oneshot::Sender<Frame>)>;

#[derive(Default)]
struct State {
    nodes: BTreeMap<NodeId, Shards>,
    /// Partitioned pairs, lower id first, with the time the partition began.
    cut: BTreeMap<(NodeId, NodeId), Instant>,
    /// Pairs between which entries are dropped. Votes and heartbeats still pass.
    dropping_entries: BTreeSet<(NodeId, NodeId)>,
    /// Stopped nodes, with the time they stopped.
    gone: BTreeMap<NodeId, Instant>,
    queues: BTreeMap<(NodeId, NodeId, u8), Queue>,
    /// Extra one-way latency to and from these nodes.
    extra_latency: BTreeMap<NodeId, Duration>,
    /// Nodes that report a stall.
    stalled: BTreeSet<NodeId>,
    /// Bytes sent per traffic class.
    sent: BTreeMap<u8, usize>,
}

fn pair(a: NodeId, b: NodeId) -> (NodeId, NodeId) {
    (a.min(b), a.max(b))
}

fn number(class: TrafficClass) -> u8 {
    match class {
        TrafficClass::ShardHeartbeat => 0,
        TrafficClass::Shard => 1,
        TrafficClass::Raft
        | TrafficClass::Control
        | TrafficClass::Publish
        | TrafficClass::Delivery => {
            panic!("{class:?} is not for shards")
        }
    }
}

impl Net {
    pub(super) fn add(self: &Arc<Self>, node: NodeId, shards: &Shards) {
        {
            let mut state = self.state.lock();
            state.gone.remove(&node);
            state.nodes.insert(node, shards.clone());
        }
        shards.start_on(Arc::new(Endpoint {
            net: Arc::clone(self),
            me: node,
        }));
        self.link_up(|_, _| true, node);
    }

    /// Removes a stopped node. Its peers notice only after the idle timeout.
    pub(super) fn remove(&self, node: NodeId) {
        let mut state = self.state.lock();
        state.nodes.remove(&node);
        state.gone.insert(node, Instant::now());
    }

    pub(super) fn cut(&self, a: NodeId, b: NodeId) {
        self.state
            .lock()
            .cut
            .entry(pair(a, b))
            .or_insert_with(Instant::now);
    }

    /// Partitions all pairs except `pairs`.
    pub(super) fn link_only(&self, pairs: &[(u64, u64)]) {
        let linked: BTreeSet<_> = pairs
            .iter()
            .map(|(a, b)| pair(NodeId(*a), NodeId(*b)))
            .collect();
        let nodes = self.nodes();
        for a in &nodes {
            for b in nodes
                .range(..a)
                .filter(|b| !linked.contains(&pair(*a, **b)))
            {
                self.cut(*a, *b);
            }
        }
        for (a, b) in linked {
            if self.state.lock().cut.remove(&(a, b)).is_some() {
                self.link_up(|_, other| other == b, a);
            }
        }
    }

    /// Drops entries between two nodes from now on. Votes and heartbeats still pass.
    pub(super) fn drop_entries(&self, a: NodeId, b: NodeId) {
        self.state.lock().dropping_entries.insert(pair(a, b));
    }

    /// Stops dropping entries.
    pub(super) fn stop_dropping_entries(&self) {
        self.state.lock().dropping_entries.clear();
    }

    /// Adds latency to all traffic to and from `node`.
    pub(super) fn set_extra_latency(&self, node: NodeId, by: Duration) {
        self.state.lock().extra_latency.insert(node, by);
    }

    /// Sets the nodes that report a stall.
    pub(super) fn set_stalled(&self, nodes: &[u64]) {
        self.state.lock().stalled = nodes.iter().copied().map(NodeId).collect();
    }

    fn latency(&self, a: NodeId, b: NodeId) -> Duration {
        let state = self.state.lock();
        let extra_latency =
            [a, b].map(|node| state.extra_latency.get(&node).copied().unwrap_or_default());
        LATENCY + extra_latency[0] + extra_latency[1]
    }

    pub(super) fn heal(&self) {
        let cut = std::mem::take(&mut self.state.lock().cut);
        for (a, _) in cut.keys() {
            self.link_up(|x, y| cut.contains_key(&pair(x, y)), *a);
        }
    }

    pub(super) fn bytes(&self, class: TrafficClass) -> usize {
        self.state
            .lock()
            .sent
            .get(&number(class))
            .copied()
            .unwrap_or(0)
    }

    fn link_up(&self, which: impl Fn(NodeId, NodeId) -> bool, node: NodeId) {
        let nodes = self.state.lock().nodes.clone();
        let Some(own) = nodes.get(&node) else { return };
        for (other, shards) in nodes
            .iter()
            .filter(|(other, _)| **other != node && which(node, **other))
        {
            shards.on_link_up(node);
            own.on_link_up(*other);
        }
    }

    fn passes(&self, from: NodeId, to: NodeId) -> Option<Shards> {
        let state = self.state.lock();
        let open = !state.cut.contains_key(&pair(from, to)) && state.nodes.contains_key(&from);
        state.nodes.get(&to).filter(|_| open).cloned()
    }

    /// Whether the link is known to be down.
    fn is_down(&self, from: NodeId, to: NodeId) -> bool {
        let state = self.state.lock();
        let since = [state.cut.get(&pair(from, to)), state.gone.get(&to)];
        since
            .into_iter()
            .flatten()
            .any(|since| since.elapsed() >= IDLE_TIMEOUT)
            || (!state.nodes.contains_key(&to) && !state.gone.contains_key(&to))
    }

    fn post(
        self: &Arc<Self>,
        from: NodeId,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
        reply: oneshot::Sender<Frame>,
    ) {
        let latency = self.latency(from, to);
        let mut state = self.state.lock();
        *state.sent.entry(number(class)).or_default() += frame.wire_len();
        let net = Arc::clone(self);
        let queue = state
            .queues
            .entry((from, to, number(class)))
            .or_insert_with(|| {
                let (queue, mut frames) = mpsc::unbounded_channel();
                tokio::spawn(async move {
                    while let Some((at, class, frame, reply)) = frames.recv().await {
                        tokio::time::sleep_until(at).await;
                        net.deliver(from, to, class, frame, reply);
                    }
                });
                queue
            });
        drop(queue.send((Instant::now() + latency, class, frame, reply)));
    }

    fn deliver(
        self: &Arc<Self>,
        from: NodeId,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
        reply: oneshot::Sender<Frame>,
    ) {
        let Some(shards) = self.passes(from, to) else {
            return;
        };
        if matches!(class, TrafficClass::Shard)
            && self.state.lock().dropping_entries.contains(&pair(from, to))
        {
            return;
        }
        let (net, runtime) = (Arc::clone(self), tokio::runtime::Handle::current());
        let reply_to = ReplySender::Call(Box::new(move |frame| {
            drop(runtime.spawn(async move {
                tokio::time::sleep(net.latency(to, from)).await;
                if net.passes(to, from).is_some() {
                    drop(reply.send(frame));
                }
            }));
        }));
        shards.serve(from, class, frame, reply_to);
    }

    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        self.state.lock().nodes.keys().copied().collect()
    }
}

struct Endpoint {
    net: Arc<Net>,
    me: NodeId,
}

impl Wire for Endpoint {
    fn send(&self, _: NodeId, class: TrafficClass, _: Frame) {
        panic!("unexpected message on {class:?}: shard groups send only requests");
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
            if net.is_down(me, to) {
                return Err(RequestError::Unreachable);
            }
            let (reply, mut received) = oneshot::channel();
            net.post(me, to, class, frame, reply);
            let until = Instant::now() + timeout;
            let mut lost = false;
            while Instant::now() < until {
                let step = (Instant::now() + Duration::from_millis(20)).min(until);
                if lost {
                    tokio::time::sleep_until(step).await;
                } else {
                    match tokio::time::timeout_at(step, &mut received).await {
                        Ok(Ok(frame)) => return Ok(frame),
                        // The request or its reply was dropped, so wait for the timeout.
                        Ok(Err(_)) => lost = true,
                        Err(_) => {}
                    }
                }
                if net.is_down(me, to) {
                    return Err(RequestError::LinkLost);
                }
            }
            Err(RequestError::TimedOut)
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
        (self.is_linked(node)).then(|| self.net.latency(self.me, node) * 2)
    }

    fn is_linked(&self, to: NodeId) -> bool {
        !self.net.is_down(self.me, to)
    }

    fn is_stalled(&self, node: NodeId) -> bool {
        self.net.state.lock().stalled.contains(&node)
    }

    fn set_peers(&self, _: Vec<PeerAddress>) {}

    fn set_cluster(&self, _: u128) {}
}

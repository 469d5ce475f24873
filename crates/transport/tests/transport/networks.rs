//! Tests of links on networks that drop some flows, addresses or batches without an error.

use crate::common::{Ca, Node, config, until};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, ready};
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime, UdpPoller};
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use warren_transport::{
    Config, Frame, Network, PeerAddress, ProbeResult, TokioNetwork, TrafficClass, probe_peers,
};

#[derive(Debug, Default)]
struct Faults {
    /// The addresses of every name.
    addresses: Vec<SocketAddr>,
    /// The local address whose packets are dropped.
    stale_source: Option<SocketAddr>,
    misdirected: Option<NatEntry>,
    drops_batches: bool,
    /// The batches of established connections, whether delivered or not.
    batches: usize,
    bound_sockets: usize,
    open_sockets: usize,
}

/// Sends all packets of `source` to `actual`, whose replies appear to come from `dialled`.
#[derive(Clone, Copy, Debug)]
struct NatEntry {
    source: SocketAddr,
    dialled: SocketAddr,
    actual: SocketAddr,
}

#[derive(Clone, Debug, Default)]
struct FaultyNetwork(Arc<Mutex<Faults>>);

impl Network for FaultyNetwork {
    fn bind_udp(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Arc<dyn AsyncUdpSocket>>> {
        async move {
            let inner = TokioNetwork::default().bind_udp(address).await?;
            let faults = self.0.clone();
            faults.lock().bound_sockets += 1;
            faults.lock().open_sockets += 1;
            Ok(Arc::new(FaultySocket { inner, faults }) as Arc<dyn AsyncUdpSocket>)
        }
        .boxed()
    }

    fn runtime(&self) -> Arc<dyn Runtime> {
        TokioNetwork::default().runtime()
    }

    fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        ready(Ok(self.0.lock().addresses.clone())).boxed()
    }
}

#[derive(Debug)]
struct FaultySocket {
    inner: Arc<dyn AsyncUdpSocket>,
    faults: Arc<Mutex<Faults>>,
}

impl FaultySocket {
    fn nat_entry(&self) -> Option<NatEntry> {
        let entry = self.faults.lock().misdirected;
        entry.filter(|entry| entry.source == self.local_addr().unwrap())
    }
}

impl Drop for FaultySocket {
    fn drop(&mut self) {
        self.faults.lock().open_sockets -= 1;
    }
}

impl AsyncUdpSocket for FaultySocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let destination = self
            .nat_entry()
            .map_or(transmit.destination, |entry| entry.actual);
        let mut faults = self.faults.lock();
        let is_batch = transmit.segment_size.is_some();
        let has_short_header = transmit.contents[0] < 0x80;
        faults.batches += usize::from(is_batch && has_short_header);
        if (is_batch && faults.drops_batches) || faults.stale_source == self.local_addr().ok() {
            return Ok(());
        }
        // Segmenting here makes the tests independent of the kernel's support.
        let size = transmit.segment_size.unwrap_or(usize::MAX);
        transmit.contents.chunks(size).try_for_each(|contents| {
            self.inner.try_send(&Transmit {
                destination,
                contents,
                segment_size: None,
                ..*transmit
            })
        })
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = self.inner.poll_recv(cx, buffers, metas);
        if let Some(entry) = self.nat_entry() {
            for meta in metas {
                meta.addr = entry.dialled;
            }
        }
        received
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        10
    }
}

fn by_name() -> Vec<PeerAddress> {
    vec![PeerAddress {
        name: "a".into(),
        address: "a.invalid:7671".into(),
    }]
}

impl FaultyNetwork {
    /// Starts nodes a and b, which do not know each other yet. The address of a is resolved last.
    async fn start(&self, ca: &Ca, adjust: impl Fn(&mut Config)) -> (Node, Node) {
        let start = |name, id| {
            let mut config = config(ca.tls(name), name, id, vec![]);
            adjust(&mut config);
            Node::start_on(config, Arc::new(self.clone()))
        };
        let (a, b) = (start("a", 1).await, start("b", 2).await);
        self.0.lock().addresses.push(a.transport.local_address());
        (a, b)
    }

    /// Gives every name an address that does not respond while the result exists.
    fn add_silent_address(&self) -> UdpSocket {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        self.0.lock().addresses.push(silent.local_addr().unwrap());
        silent
    }
}

async fn link(a: &Node, b: &Node) {
    b.transport.set_peers(by_name());
    until("both are linked", || a.is_linked(b) && b.is_linked(a)).await;
}

fn send(from: &Node, to: &Node, bytes: usize) {
    let frame = Frame::from_head(Bytes::from(vec![7; bytes]));
    from.transport
        .send(to.id, TrafficClass::Publish, frame)
        .unwrap();
}

async fn transfer(from: &Node, to: &Node) {
    let before = to.log.messages().len();
    send(from, to, 1 << 20);
    until("the message arrives", || to.log.messages().len() > before).await;
}

/// Keeps a busy machine from ending a link.
fn patient(config: &mut Config) {
    config.idle_timeout = Duration::from_secs(10);
}

#[tokio::test]
async fn dial_passes_over_silent_addresses_and_other_nodes() {
    let (ca, network) = (Ca::new(), FaultyNetwork::default());
    let other = Node::start(config(ca.tls("another"), "another", 3, vec![])).await;
    network.0.lock().addresses = vec![other.transport.local_address()];
    let _silent = [(); 4].map(|()| network.add_silent_address());
    let (a, b) = network.start(&ca, |_| ()).await;
    link(&a, &b).await;
    assert!(!b.is_linked(&other));
}

#[tokio::test]
async fn probe_tries_each_address() {
    let (ca, network) = (Ca::new(), FaultyNetwork::default());
    let _silent = network.add_silent_address();
    let (a, _b) = network.start(&ca, |_| ()).await;
    let prober = config(ca.tls("c"), "c", 3, by_name());
    let results = probe_peers(prober, &network).await.unwrap();
    assert!(matches!(&results[..], [ProbeResult::Reported(hello, ..)] if hello.node == a.id));
}

#[tokio::test]
async fn redial_avoids_a_stale_flow_and_releases_its_port() {
    let network = FaultyNetwork::default();
    let (a, b) = network.start(&Ca::new(), |_| ()).await;
    network.0.lock().stale_source = Some(b.transport.local_address());
    link(&a, &b).await;
    assert!(network.0.lock().bound_sockets > 2);

    network.0.lock().stale_source = None;
    b.transport.close_link(a.id, "the flow works again");
    until("only the cluster ports are open", || {
        b.is_linked(&a) && network.0.lock().open_sockets == 2
    })
    .await;
}

#[tokio::test]
async fn redial_avoids_a_stale_flow_that_leads_to_another_node() {
    let (ca, network) = (Ca::new(), FaultyNetwork::default());
    let other = Node::start(config(ca.tls("another"), "another", 3, vec![])).await;
    let (a, b) = network.start(&ca, |_| ()).await;
    network.0.lock().misdirected = Some(NatEntry {
        source: b.transport.local_address(),
        dialled: a.transport.local_address(),
        actual: other.transport.local_address(),
    });
    link(&a, &b).await;
    assert!(!b.is_linked(&other));
}

#[tokio::test]
async fn link_opens_although_batches_are_dropped() {
    let network = FaultyNetwork::default();
    network.0.lock().drops_batches = true;
    let (a, b) = network.start(&Ca::new(), patient).await;
    link(&a, &b).await;
    transfer(&a, &b).await;
    transfer(&b, &a).await;
    assert_eq!(a.log.downs(), 0);
}

#[tokio::test]
async fn link_sends_single_packets_only_while_batches_are_dropped() {
    let network = FaultyNetwork::default();
    let (a, b) = network.start(&Ca::new(), patient).await;
    link(&a, &b).await;
    transfer(&a, &b).await;
    assert!(network.0.lock().batches > 0);

    network.0.lock().drops_batches = true;
    transfer(&a, &b).await;
    network.0.lock().batches = 0;
    transfer(&a, &b).await;
    assert!(network.0.lock().batches < 10, "only b sends batches");

    network.0.lock().drops_batches = false;
    until("batches resume", || {
        send(&a, &b, 4_000);
        network.0.lock().batches > 50
    })
    .await;
    assert_eq!(a.log.downs(), 0);
}

#[tokio::test]
async fn disabled_offload_sends_no_batch() {
    let network = FaultyNetwork::default();
    let disable = |config: &mut Config| {
        patient(config);
        config.segmentation_offload = false;
    };
    let (a, b) = network.start(&Ca::new(), disable).await;
    link(&a, &b).await;
    transfer(&a, &b).await;
    assert_eq!(network.0.lock().batches, 0);
}

//! An in-memory network on tokio's paused clock, with a drop-tail queue in front of some addresses.

use futures::future::{BoxFuture, FutureExt, ready};
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};
use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep_until};
use warren_transport::Network;

/// The Ethernet, IP and UDP headers of a packet.
const HEADER_BYTES: usize = 42;

#[derive(Clone, Copy, Debug)]
pub struct Path {
    pub mtu: usize,
    /// The one-way delay without queueing.
    pub latency: Duration,
    pub bytes_per_second: u32,
    pub buffer_bytes: usize,
    /// Whether a batch is queued or dropped as a whole, as on the sending host.
    pub keeps_batches: bool,
}

impl Path {
    fn time_for(self, bytes: usize) -> Duration {
        Duration::from_secs(bytes as u64) / self.bytes_per_second
    }
}

#[derive(Debug)]
struct Batch {
    source: SocketAddr,
    contents: Vec<u8>,
    stride: usize,
}

#[derive(Debug)]
struct State {
    path: Path,
    wires: BTreeMap<SocketAddr, UnboundedSender<(Instant, Batch)>>,
    throttled: Vec<SocketAddr>,
    /// The time at which the queue is empty.
    drained_at: Instant,
}

impl State {
    /// Returns the time at which the bytes leave the queue, or `None` if they do not fit into it.
    fn enqueue(&mut self, destination: SocketAddr, bytes: usize) -> Option<Instant> {
        let now = Instant::now();
        if !self.throttled.contains(&destination) {
            return Some(now);
        }
        let leaves_at = self.drained_at.max(now) + self.path.time_for(bytes + HEADER_BYTES);
        if leaves_at > now + self.path.time_for(self.path.buffer_bytes) {
            return None;
        }
        self.drained_at = leaves_at;
        Some(leaves_at)
    }
}

#[derive(Clone, Debug)]
pub struct MemoryNetwork(Arc<Mutex<State>>);

impl MemoryNetwork {
    pub fn new(path: Path) -> Self {
        Self(Arc::new(Mutex::new(State {
            path,
            wires: BTreeMap::new(),
            throttled: Vec::new(),
            drained_at: Instant::now(),
        })))
    }

    pub fn set_path(&self, path: Path) {
        self.0.lock().path = path;
    }

    /// Sends all further packets for `address` through the queue.
    pub fn throttle(&self, address: SocketAddr) {
        self.0.lock().throttled.push(address);
    }
}

impl Network for MemoryNetwork {
    fn bind_udp(
        &self,
        mut local: SocketAddr,
    ) -> BoxFuture<'_, io::Result<Arc<dyn AsyncUdpSocket>>> {
        let ((wire, mut in_transit), (arrived, inbox)) = (unbounded_channel(), unbounded_channel());
        let mut state = self.0.lock();
        local.set_port(1 + state.wires.len() as u16);
        state.wires.insert(local, wire);
        tokio::spawn(async move {
            while let Some((arrival, batch)) = in_transit.recv().await {
                sleep_until(arrival).await;
                let _ = arrived.send(batch);
            }
        });
        let (network, inbox) = (self.clone(), Mutex::new(inbox));
        let socket: Arc<dyn AsyncUdpSocket> = Arc::new(MemorySocket {
            network,
            local,
            inbox,
        });
        ready(Ok(socket)).boxed()
    }

    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(TokioRuntime)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        ready(Ok(vec![address.parse().unwrap()])).boxed()
    }
}

#[derive(Debug)]
struct MemorySocket {
    network: MemoryNetwork,
    local: SocketAddr,
    inbox: Mutex<UnboundedReceiver<Batch>>,
}

impl AsyncUdpSocket for MemorySocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut state = self.network.0.lock();
        let stride = transmit.segment_size.unwrap_or(transmit.contents.len());
        if stride > state.path.mtu {
            return Ok(());
        }
        let unit = if state.path.keeps_batches {
            usize::MAX
        } else {
            stride
        };
        for contents in transmit.contents.chunks(unit) {
            if let Some(leaves_at) = state.enqueue(transmit.destination, contents.len()) {
                let batch = Batch {
                    source: self.local,
                    contents: contents.to_vec(),
                    stride,
                };
                let arrival = leaves_at + state.path.latency;
                let _ = state.wires[&transmit.destination].send((arrival, batch));
            }
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.inbox.lock().poll_recv(cx).map(|batch| {
            let batch = batch.ok_or(io::ErrorKind::BrokenPipe)?;
            let meta = &mut metas[0];
            (meta.addr, meta.len, meta.stride) = (batch.source, batch.contents.len(), batch.stride);
            buffers[0][..meta.len].copy_from_slice(&batch.contents);
            Ok(1)
        })
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }

    fn max_transmit_segments(&self) -> usize {
        10
    }

    fn max_receive_segments(&self) -> usize {
        10
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

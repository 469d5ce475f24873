//! [`PeerSocket`], which adds liveness checks and the control of segmentation offload to a UDP socket.
//!
//! The socket also sends and answers the *echo requests* with which [`offload`] tests a path. They
//! take the same flow as a connection's packets. QUIC discards them as malformed, so a release
//! without them simply does not answer. A reply is far smaller than its request.
//!
//! [`offload`]: super::offload

use crate::network::liveness::Liveness;
use crate::network::offload::Offload;
use crate::network::silence::Silence;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Connection, UdpPoller};
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use tokio::sync::{Notify, watch};

/// The bit of a packet's first byte that marks QUIC's long header, which only handshakes use.
const LONG_HEADER: u8 = 0x80;
/// Both prefixes are a long header whose connection id has an invalid length. The id of the echo
/// follows them.
const ECHO_REQUEST: &[u8] = b"\xc0\0\0\0\0\xffwarren?";
const ECHO_REPLY: &[u8] = b"\xc0\0\0\0\0\xffwarren!";
/// The size of an echo request. Every path that QUIC works on carries it.
const ECHO_BYTES: usize = 1_200;

type EchoId = [u8; 8];

/// The socket of a QUIC endpoint.
#[derive(Debug)]
pub(crate) struct PeerSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    pub offload: Arc<Offload>,
    /// Notified whenever QUIC has sent a batch.
    pub batch_sent: Notify,
    liveness: Liveness,
    last_echo: AtomicU64,
    echoes: parking_lot::Mutex<Vec<PendingEcho>>,
}

#[derive(Debug)]
struct PendingEcho {
    id: EchoId,
    peer: SocketAddr,
    is_answered: watch::Sender<bool>,
}

impl PeerSocket {
    pub(crate) fn new(
        inner: Arc<dyn AsyncUdpSocket>,
        offload: Arc<Offload>,
        liveness: Liveness,
    ) -> Self {
        Self {
            inner,
            offload,
            batch_sent: Notify::new(),
            liveness,
            last_echo: AtomicU64::new(0),
            echoes: parking_lot::Mutex::default(),
        }
    }

    /// Shows the connection's peer that this node is running, until that peer falls silent.
    pub(crate) async fn wait_for_silence(&self, connection: &Connection, silence: &Silence) {
        self.liveness.watch(&*self.inner, connection, silence).await;
    }

    /// Sends `copies` of an echo request in one batch. The result becomes `true` when the peer has
    /// answered any of them.
    pub(crate) fn send_echo(
        &self,
        source: Option<IpAddr>,
        peer: SocketAddr,
        copies: usize,
    ) -> io::Result<watch::Receiver<bool>> {
        let id = self.last_echo.fetch_add(1, Ordering::Relaxed).to_le_bytes();
        let (is_answered, answer) = watch::channel(false);
        {
            let mut echoes = self.echoes.lock();
            echoes.retain(|echo| !echo.is_answered.is_closed());
            echoes.push(PendingEcho {
                id,
                peer,
                is_answered,
            });
        }
        let mut request = [ECHO_REQUEST, &id].concat();
        request.resize(ECHO_BYTES, 0);
        let copies = copies.min(self.inner.max_transmit_segments());
        self.inner.try_send(&Transmit {
            destination: peer,
            ecn: None,
            contents: &request.repeat(copies),
            segment_size: (copies > 1).then_some(ECHO_BYTES),
            src_ip: source,
        })?;
        Ok(answer)
    }

    fn handle_echo(&self, datagram: &[u8], meta: &RecvMeta) {
        let id_after = |prefix: &[u8]| -> Option<EchoId> {
            datagram.strip_prefix(prefix)?.first_chunk().copied()
        };
        if let Some(id) = id_after(ECHO_REQUEST).filter(|_| datagram.len() == ECHO_BYTES) {
            // A failed send is equivalent to packet loss.
            let _ = self.inner.try_send(&Transmit {
                destination: meta.addr,
                ecn: None,
                contents: &[ECHO_REPLY, &id].concat(),
                segment_size: None,
                src_ip: meta.dst_ip,
            });
        } else if let Some(id) = id_after(ECHO_REPLY)
            && let Some(echo) = self
                .echoes
                .lock()
                .iter()
                .find(|echo| (echo.id, echo.peer) == (id, meta.addr))
        {
            echo.is_answered.send_replace(true);
        }
    }
}

fn has_long_header(packet: &[u8]) -> bool {
    packet.first().is_some_and(|byte| byte & LONG_HEADER != 0)
}

impl AsyncUdpSocket for PeerSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if !has_long_header(transmit.contents) {
            self.liveness.record(transmit);
        }
        let Some(segment_size) = transmit.segment_size else {
            return self.inner.try_send(transmit);
        };
        if !has_long_header(transmit.contents) {
            self.batch_sent.notify_waiters();
            return self.inner.try_send(transmit);
        }
        // Paths are tested only for authenticated peers, so a handshake must not depend on batches.
        // If a send blocks, quinn repeats all segments and the peer discards the duplicates.
        transmit
            .contents
            .chunks(segment_size)
            .try_for_each(|contents| {
                self.inner.try_send(&Transmit {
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
        let count = ready!(self.inner.poll_recv(cx, buffers, metas))?;
        for (buffer, meta) in buffers.iter().zip(metas.iter()).take(count) {
            let datagrams = buffer[..meta.len].chunks(meta.stride.max(1));
            for datagram in datagrams.filter(|datagram| has_long_header(datagram)) {
                self.handle_echo(datagram, meta);
            }
        }
        Poll::Ready(Ok(count))
    }

    fn max_transmit_segments(&self) -> usize {
        match self.offload.is_enabled() {
            true => self.inner.max_transmit_segments(),
            false => 1,
        }
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}

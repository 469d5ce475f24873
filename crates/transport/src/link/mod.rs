//! An established peer link: its stream readers and writers, and its pending requests.
//!
//! The transport calls [`PeerConnection::run`], which starts one reader and one writer per stream. When any
//! of them exits, the connection is closed, which stops the others. Pending requests then fail, and
//! the transport reports the link as down. Closing the connection is the only way a link ends.

pub(crate) mod close;
pub(crate) mod frame;
pub(crate) mod queue;
pub(crate) mod thread_links;
pub(crate) mod traffic;

use crate::config::TransportLimits;
use crate::handler::ReplyTo;
use crate::link::close::{CloseCode, Disconnect};
use crate::link::frame::{CLASSES, Decoder, Encoder, Envelope, FrameKind};
use crate::link::queue::{PushError, SendQueue};
use crate::link::thread_links::{PacketCounts, ThreadConnections};
use crate::link::traffic::{ClassTraffic, Counters};
use crate::network::silence::Silence;
use crate::stalls::StallNotices;
use crate::{Frame, Handler, Hello, RequestError, SendFrameError, TrafficClass};
use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{Connection, RecvStream, SendStream};
use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{sync::oneshot, task::JoinSet, time::Instant};
use warren_model::NodeId;

/// Identifies a link. Ids start at 1 and are unique within one transport.
#[derive(Copy, Clone, Eq, PartialEq, Ord, PartialOrd, Hash, Debug)]
pub struct PeerConnectionId(pub u64);

impl fmt::Display for PeerConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "link {}", self.0)
    }
}

/// The status of a link that is up.
#[derive(Clone, Debug)]
pub struct PeerConnectionInfo {
    /// The hello that the peer sent when the link opened.
    pub hello: Hello,
    /// The link's id.
    pub link: PeerConnectionId,
    /// QUIC's estimate of the round-trip time.
    pub rtt: Duration,
    /// The time at which the link came up.
    pub since: Instant,
    /// Whether this node dialled.
    pub dialled: bool,
    /// Bytes queued for sending, across all streams.
    pub queued_bytes: usize,
    /// UDP bytes received.
    pub received_bytes: u64,
    /// UDP bytes sent.
    pub sent_bytes: u64,
    /// Packets sent.
    pub sent_packets: u64,
    /// Packets that QUIC declared lost.
    pub lost_packets: u64,
    /// The number of open thread links. The other figures include theirs.
    pub thread_links: usize,
    /// The traffic of each stream.
    pub classes: [ClassTraffic; CLASSES],
}

/// The number of buffered bytes at which a writer flushes.
const WRITE_LEN: usize = 256 * 1024;
/// The maximum number of chunks taken from QUIC per read.
const READ_CHUNKS: usize = 64;

/// The streams of a connection, indexed by [`TrafficClass::index`].
pub(crate) type Streams = [(SendStream, RecvStream); CLASSES];

pub(crate) struct PeerConnection {
    pub id: PeerConnectionId,
    pub hello: Hello,
    pub connection: Connection,
    /// The ports of the peer's shard threads. Empty on a thread link.
    pub thread_ports: Vec<u16>,
    /// The random id of the peer's process, if its release sends one.
    pub process: Option<u64>,
    pub thread_links: ThreadConnections,
    is_thread_link: bool,
    /// A copy of the connection's address. Reading that takes a lock, which a stalled thread may hold.
    pub remote_address: SocketAddr,
    pub stalls: StallNotices,
    /// Sampled only on a main link. An idle thread link is always silent.
    pub silence: Silence,
    dialled: bool,
    since: Instant,
    limits: TransportLimits,
    queues: [SendQueue; CLASSES],
    /// Shared by a main link and its thread links.
    counters: Arc<Counters>,
    requests: Mutex<PendingRequests>,
    /// Set as soon as the link starts closing, before it is removed from the link map.
    closing: AtomicBool,
    /// The close reason, if this node closed the link.
    local_close_reason: OnceLock<String>,
}

#[derive(Default)]
struct PendingRequests {
    last_id: u64,
    pending: BTreeMap<u64, oneshot::Sender<Result<Frame, RequestError>>>,
    closed: bool,
}

impl PeerConnection {
    pub(crate) fn new(
        id: PeerConnectionId,
        hello: Hello,
        connection: Connection,
        dialled: bool,
        limits: TransportLimits,
    ) -> Self {
        Self {
            id,
            hello,
            remote_address: connection.remote_address(),
            stalls: StallNotices::default(),
            silence: Silence::new(0),
            connection,
            thread_ports: Vec::new(),
            process: None,
            thread_links: ThreadConnections::default(),
            is_thread_link: false,
            dialled,
            since: Instant::now(),
            limits,
            queues: Default::default(),
            counters: Arc::default(),
            requests: Mutex::default(),
            closing: AtomicBool::new(false),
            local_close_reason: OnceLock::new(),
        }
    }

    /// Creates a thread link to the same peer.
    pub(crate) fn new_thread_link(&self, connection: Connection) -> Self {
        let hello = self.hello.clone();
        Self {
            counters: self.counters.clone(),
            is_thread_link: true,
            ..Self::new(self.id, hello, connection, self.dialled, self.limits)
        }
    }

    /// Runs the link until it closes and returns the reason. On return, all its tasks have exited
    /// and all its requests have completed.
    pub(crate) async fn run(
        self: &Arc<Self>,
        streams: Streams,
        handler: Arc<dyn Handler>,
    ) -> String {
        let mut tasks = JoinSet::new();
        for (class, (send, recv)) in TrafficClass::ALL.into_iter().zip(streams) {
            let (link, handler) = (self.clone(), handler.clone());
            tasks.spawn(async move { link.read_stream(class, recv, &*handler).await });
            let link = self.clone();
            tasks.spawn(async move { link.write_stream(class, send).await });
        }
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended {
                // The handler panicked and its state is unknown, so the link must close.
                tracing::error!(peer = %self.hello.name, %error, "link task failed; closing the link");
            }
            self.close(CloseCode::Protocol, "a stream ended");
        }
        let pending = {
            let mut requests = self.requests.lock();
            requests.closed = true;
            std::mem::take(&mut requests.pending)
        };
        for requester in pending.into_values() {
            // The requester may have timed out or been cancelled.
            let _ = requester.send(Err(RequestError::LinkLost));
        }
        self.close_reason()
    }

    fn close_reason(&self) -> String {
        match (
            self.connection.close_reason(),
            self.local_close_reason.get(),
        ) {
            (Some(quinn::ConnectionError::LocallyClosed) | None, Some(own)) => own.clone(),
            (Some(error), _) => Disconnect::from_error(&error).into_message(),
            (None, None) => "connection closed".into(),
        }
    }

    /// Closes the link. If it is called more than once, the first reason is kept.
    pub(crate) fn close(&self, code: CloseCode, reason: &str) {
        self.closing.store(true, Ordering::Release);
        // If the connection has already closed, keep its original reason.
        if self.connection.close_reason().is_none()
            && self.local_close_reason.set(reason.to_owned()).is_ok()
        {
            self.connection.close(code.value(), reason.as_bytes());
        }
        for queue in &self.queues {
            queue.close();
        }
    }

    pub(crate) fn datagrams_received(&self) -> u64 {
        self.connection.stats().udp_rx.datagrams
    }

    /// See [`crate::Transport::silent_for`].
    pub(crate) fn silent_for(&self) -> Duration {
        let silence = self.silence.measure(self.datagrams_received());
        self.stalls.age().map_or(silence, |age| age.min(silence))
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Returns whether the link can no longer call the handler or complete a request.
    pub(crate) fn is_finished(&self) -> bool {
        let requests = self.requests.lock();
        requests.closed && requests.pending.is_empty()
    }

    pub(crate) fn info(&self) -> PeerConnectionInfo {
        let (thread_links, ended) = self.thread_links.snapshot();
        let all = || thread_links.iter().map(Arc::as_ref).chain([self]);
        let packets = all().fold(ended, PacketCounts::plus);
        PeerConnectionInfo {
            hello: self.hello.clone(),
            link: self.id,
            rtt: self.connection.rtt(),
            since: self.since,
            dialled: self.dialled,
            queued_bytes: all()
                .flat_map(|link| &link.queues)
                .map(SendQueue::bytes)
                .sum(),
            received_bytes: packets.received_bytes,
            sent_bytes: packets.sent_bytes,
            sent_packets: packets.sent_packets,
            lost_packets: packets.lost_packets,
            thread_links: thread_links.len(),
            classes: self.counters.read(),
        }
    }

    pub(crate) fn queued_bytes(&self, class: TrafficClass) -> usize {
        self.queues[class.index()].bytes()
    }

    /// Queues a message on this link.
    pub(crate) fn send(&self, class: TrafficClass, frame: Frame) -> Result<(), SendFrameError> {
        self.push(class, FrameKind::Message, 0, frame)
    }

    /// Queues a request and returns its id and a receiver for the result. [`PeerConnection::cancel_request`]
    /// abandons it.
    pub(crate) fn request(
        &self,
        class: TrafficClass,
        frame: Frame,
    ) -> Result<(u64, oneshot::Receiver<Result<Frame, RequestError>>), RequestError> {
        let (requester, outcome) = oneshot::channel();
        let id = {
            let mut requests = self.requests.lock();
            if requests.closed {
                return Err(RequestError::Unreachable);
            }
            requests.last_id += 1;
            let id = requests.last_id;
            requests.pending.insert(id, requester);
            id
        };
        if let Err(error) = self.push(class, FrameKind::Request, id, frame) {
            tracing::debug!(peer = %self.hello.name, %error, "failed to send request");
            self.cancel_request(id);
            return Err(RequestError::Unreachable);
        }
        Ok((id, outcome))
    }

    pub(crate) fn cancel_request(&self, id: u64) {
        self.requests.lock().pending.remove(&id);
    }

    pub(crate) fn reply(&self, class: TrafficClass, id: u64, frame: Frame) {
        match self.push(class, FrameKind::Reply, id, frame) {
            Ok(()) | Err(SendFrameError::NoLink { .. }) => {}
            Err(error @ SendFrameError::Stalled { .. }) => {
                tracing::debug!(peer = %self.hello.name, %error, "failed to send reply")
            }
            Err(error @ SendFrameError::TooLarge { .. }) => {
                tracing::warn!(peer = %self.hello.name, %error, "failed to send reply");
                self.send_no_reply(class, id);
            }
        }
    }

    /// Sends a frame that the peer acknowledges in QUIC and otherwise ignores: no request has id 0.
    pub(crate) fn ping(&self) {
        self.send_no_reply(TrafficClass::Control, 0);
    }

    pub(crate) fn send_no_reply(&self, class: TrafficClass, id: u64) {
        // If the link is down, the request fails on the requester's side anyway.
        let _ = self.push(class, FrameKind::NoReply, id, Frame::default());
    }

    fn push(
        &self,
        class: TrafficClass,
        kind: FrameKind,
        id: u64,
        frame: Frame,
    ) -> Result<(), SendFrameError> {
        let node = self.hello.node;
        let (bytes, limit) = (frame.wire_len(), self.limits.frame_bytes_max);
        if bytes > limit {
            return Err(SendFrameError::TooLarge { node, bytes, limit });
        }
        let envelope = Envelope { kind, id, frame };
        match self.queues[class.index()].push(envelope, self.limits.queued_bytes_max) {
            Ok(()) => Ok(()),
            Err(PushError::Closed) => Err(SendFrameError::NoLink { node }),
            Err(PushError::Full(queued)) => {
                self.close(
                    CloseCode::Stalled,
                    &format!("send queue overflow: {queued} bytes queued on class {class:?}"),
                );
                Err(SendFrameError::Stalled { node, queued })
            }
        }
    }

    /// Writes queued frames to the stream. Coalesces the frames that are already queued, but never
    /// waits for more.
    async fn write_stream(&self, class: TrafficClass, mut stream: SendStream) {
        let queue = &self.queues[class.index()];
        let sent = &self.counters.sent[class.index()];
        let (mut encoder, mut frames) = (Encoder::default(), 0);
        while let Some(mut batch) = queue.take().await {
            while let Some(envelope) = batch.pop_front() {
                encoder.push(envelope);
                frames += 1;
                if encoder.len() < WRITE_LEN && !batch.is_empty() {
                    continue;
                }
                let bytes = encoder.len();
                if stream.write_all_chunks(&mut encoder.take()).await.is_err() {
                    return;
                }
                queue.written(bytes);
                sent.add(std::mem::take(&mut frames), bytes);
            }
        }
    }

    async fn read_stream(
        self: &Arc<Self>,
        class: TrafficClass,
        mut stream: RecvStream,
        handler: &dyn Handler,
    ) {
        let mut decoder = Decoder::new(self.limits.frame_bytes_max);
        let mut chunks = vec![Bytes::new(); READ_CHUNKS];
        while let Ok(Some(count)) = stream.read_chunks(&mut chunks).await {
            let (mut frames, mut bytes) = (0, 0);
            for chunk in &mut chunks[..count] {
                bytes += chunk.len();
                decoder.push(&std::mem::take(chunk));
                loop {
                    match decoder.next() {
                        Ok(Some(envelope)) => {
                            frames += 1;
                            self.receive(class, envelope, handler);
                        }
                        Ok(None) => break,
                        Err(problem) => {
                            self.close(
                                CloseCode::Protocol,
                                &format!("on class {class:?}: {problem}"),
                            );
                            return;
                        }
                    }
                }
            }
            self.counters.received[class.index()].add(frames, bytes);
            // A stream that is always readable must not starve the other tasks of its thread.
            tokio::task::consume_budget().await;
        }
    }

    fn receive(self: &Arc<Self>, class: TrafficClass, envelope: Envelope, handler: &dyn Handler) {
        let Envelope { kind, id, frame } = envelope;
        let from: NodeId = self.hello.node;
        match kind {
            FrameKind::Message => handler.message(from, class, frame),
            // Release 1.1.0 asks whether it may send messages here, and otherwise uses the main link.
            FrameKind::Request if class == TrafficClass::Control && self.is_thread_link => {
                self.send_no_reply(class, id);
            }
            FrameKind::Request => handler.request(
                from,
                class,
                frame,
                ReplyTo::for_link(self.clone(), class, id),
            ),
            FrameKind::Reply => self.complete_request(id, Ok(frame)),
            FrameKind::NoReply => self.complete_request(id, Err(RequestError::Refused)),
        }
    }

    fn complete_request(&self, id: u64, outcome: Result<Frame, RequestError>) {
        let requester = self.requests.lock().pending.remove(&id);
        match requester {
            // The requester may have timed out or been cancelled.
            Some(requester) => drop(requester.send(outcome)),
            None => {
                tracing::trace!(peer = %self.hello.name, id, "ignoring reply to a request that is no longer pending")
            }
        }
    }
}

//! A client's socket, whatever its protocol: the read buffer, the output, heartbeats, and the timer
//! of the connection's task.

use super::lifecycle::Timeout;
use super::output::{Output, WRITE_HIGH};
use crate::registry::Registry;
use bytes::{Buf, BytesMut};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{Instant, Sleep};
use warren_node_core::stats::connection::ConnectionStatus;
use warren_node_core::stats::meter::{Meter, count_and_rate};
use warren_queue::MemoryUse;

/// The initial read buffer size. It grows while reads fill the buffer.
const READ_MIN: usize = 8 * 1024;
pub(crate) const READ_MAX: usize = 256 * 1024;
/// Reading stops while this much of the pending output consists of responses to the client's
/// requests.
const WRITE_MAX: usize = 8 * 1024 * 1024;

/// The socket of one connection. The protocol's session owns the output buffer, which the methods
/// receive as `out`.
pub struct ClientSocket<S> {
    stream: S,
    read: BytesMut,
    read_size: usize,
    /// The size of the read buffer's allocation. Its capacity excludes the consumed part.
    read_allocated: usize,
    /// Whether the socket refused part of the output at the last poll.
    is_full: bool,
    output: Output,
    /// Whether the client has closed its side of the socket, or a read has failed.
    eof: bool,
    is_lost: bool,
    /// Nothing is written until this timer fires.
    hold: Option<Pin<Box<Sleep>>>,
    last_read: Instant,
    last_write: Instant,
    deadline: Instant,
    /// May fire before the deadline. Each request moves that forth and back, and making a timer earlier
    /// takes the runtime's lock and can wake another thread.
    timer: Pin<Box<Sleep>>,
    traffic: Meter<SocketTraffic>,
    reported_traffic: SocketTraffic,
}

/// What a poll of the socket found.
#[derive(Default)]
pub(crate) struct Readiness {
    /// Bytes have arrived, or the client has closed its side.
    pub(crate) input: bool,
    /// The last pending byte of the output was written.
    pub(crate) drained: bool,
    /// The socket has taken all output that had waited for the client, and was counted as its memory.
    pub(crate) caught_up: bool,
    /// The deadline has passed.
    pub(crate) timer: bool,
}

/// The rules that keep an idle connection alive.
#[derive(Clone, Copy)]
pub struct Heartbeats {
    /// The time without output after which a heartbeat is sent.
    pub(crate) send_after: Option<Duration>,
    /// The time without input after which the connection ends.
    pub(crate) silence_max: Option<Duration>,
    /// The negotiated interval, for the message that reports missed heartbeats.
    pub(crate) interval_s: u16,
}

impl Heartbeats {
    /// Returns AMQP's rules for an interval that applies to both sides. 0 disables them.
    pub(crate) fn negotiated(interval_s: u16) -> Self {
        let interval = (interval_s > 0).then(|| Duration::from_secs(interval_s.into()));
        Self {
            send_after: interval.map(|interval| interval / 2),
            silence_max: interval.map(|interval| interval * 2),
            interval_s,
        }
    }
}

/// Byte and system call counts of a connection.
#[derive(Clone, Copy, Default)]
struct SocketTraffic {
    received: u64,
    sent: u64,
    reads: u64,
    writes: u64,
}

impl std::ops::Sub for SocketTraffic {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            received: self.received - earlier.received,
            sent: self.sent - earlier.sent,
            reads: self.reads - earlier.reads,
            writes: self.writes - earlier.writes,
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientSocket<S> {
    /// Writes pending output, reads once if `wants_input`, and checks the deadline.
    pub(crate) fn poll(
        &mut self,
        out: &mut Vec<u8>,
        wants_input: bool,
        cx: &mut Context<'_>,
    ) -> io::Result<Readiness> {
        if let Some(hold) = &mut self.hold {
            if hold.as_mut().poll(cx).is_pending() {
                return Ok(Readiness {
                    input: wants_input && self.poll_read(cx)?.is_ready(),
                    drained: false,
                    caught_up: false,
                    timer: self.poll_deadline(cx).is_ready(),
                });
            }
            self.release_output();
        }
        let wrote = match self.is_lost {
            true => self.output.poll_write(&mut tokio::io::sink(), out, cx)?,
            false => self.output.poll_write(&mut self.stream, out, cx)?,
        };
        if wrote.writes > 0 {
            self.traffic.total.sent += wrote.bytes;
            self.traffic.total.writes += wrote.writes;
            self.last_write = Instant::now();
        }
        let is_full = !out.is_empty() || self.output.unflushed() > 0;
        let was_full = std::mem::replace(&mut self.is_full, is_full);
        Ok(Readiness {
            input: wants_input && self.poll_read(cx)?.is_ready(),
            drained: wrote.drained,
            caught_up: was_full && !is_full,
            timer: self.poll_deadline(cx).is_ready(),
        })
    }

    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            std::task::ready!(self.timer.as_mut().poll(cx));
            if self.timer.deadline() >= self.deadline {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset(self.deadline);
        }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.read.capacity() - self.read.len() < self.read_size / 2 {
            self.read.reserve(self.read_size);
            self.read_allocated = self.read_allocated.max(self.read.capacity());
        }
        let read = std::task::ready!(pin!(self.stream.read_buf(&mut self.read)).poll(cx));
        // TLS would repeat its error, and end a connection that still has publishes to finish.
        self.eof = !matches!(read, Ok(1..));
        let read = read?;
        self.traffic.total.received += read as u64;
        self.traffic.total.reads += u64::from(read > 0);
        self.last_read = Instant::now();
        Poll::Ready(Ok(()))
    }
}

impl<S> ClientSocket<S> {
    pub(crate) fn new(stream: S) -> Self {
        let now = Instant::now();
        Self {
            stream,
            read: BytesMut::new(),
            read_size: READ_MIN,
            read_allocated: 0,
            is_full: false,
            output: Output::default(),
            eof: false,
            is_lost: false,
            hold: None,
            last_read: now,
            last_write: now,
            deadline: now,
            timer: Box::pin(tokio::time::sleep_until(now)),
            traffic: Meter::new(now),
            reported_traffic: SocketTraffic::default(),
        }
    }

    pub(crate) fn into_stream(self) -> S {
        self.stream
    }

    /// Writes nothing for this long.
    pub(crate) fn hold_output(&mut self, wait: Duration) {
        self.hold = Some(Box::pin(tokio::time::sleep(wait)));
    }

    pub(crate) fn holds_output(&self) -> bool {
        self.hold.is_some()
    }

    /// Ends the hold. The client had no reason to send heartbeats during it.
    pub(crate) fn release_output(&mut self) {
        (self.hold, self.last_read) = (None, Instant::now());
    }

    /// Discards all pending and future output, after the socket is lost.
    pub(crate) fn discard_output(&mut self) {
        self.is_lost = true;
    }

    /// Returns whether [`Self::discard_output`] has been called.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Sets the deadline of the following polls.
    pub(crate) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
        if deadline < self.timer.deadline() {
            self.timer.as_mut().reset(deadline);
        }
    }

    /// Returns the bytes that the session has not processed.
    pub(crate) fn input(&self) -> &[u8] {
        &self.read
    }

    /// Discards the first `bytes` of the input.
    pub(crate) fn consume(&mut self, bytes: usize) {
        if self.read.len() >= self.read_size && self.read_size < READ_MAX {
            self.read_size *= 2;
        }
        self.read.advance(bytes);
    }

    pub(crate) fn is_at_eof(&self) -> bool {
        self.eof
    }

    /// Returns whether there is room for more input, and for the responses to it.
    pub(crate) fn has_room(&self, out: &[u8], input_max: usize) -> bool {
        !self.eof && self.has_room_for_responses(out) && self.read.len() < input_max
    }

    pub(crate) fn has_room_for_responses(&self, out: &[u8]) -> bool {
        self.output.pending_responses(out) < WRITE_MAX
    }

    /// Returns the number of bytes waiting to be written.
    pub(crate) fn pending(&self, out: &[u8]) -> usize {
        self.output.pending(out)
    }

    /// Returns whether the client is keeping up with its output.
    pub(crate) fn client_is_reading(&self, out: &[u8]) -> bool {
        self.pending(out) < WRITE_HIGH
    }

    /// Returns whether the socket refused part of the output at the last poll.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns the memory of both buffers, and of the stream's. Output is required only while it waits for
    /// the client.
    pub(crate) fn memory(&self, out: &Vec<u8>) -> MemoryUse {
        let is_unread = self.is_full || !self.client_is_reading(out);
        let unread = usize::from(is_unread) * out.len();
        MemoryUse {
            required: (unread + self.output.unflushed()) as u64,
            reclaimable: (self.read_allocated + out.capacity() - unread) as u64,
        }
    }

    /// Returns the size of both buffers, including the growth for the next read.
    pub(crate) fn buffer_bytes(&self, out: &Vec<u8>) -> u64 {
        (self.read_allocated.max(self.read_size) + out.capacity()) as u64
    }

    /// Releases the buffers' capacity, unless they use most of it.
    pub(crate) fn shrink_buffers(&mut self, out: &mut Vec<u8>) {
        if 2 * self.read.len() < self.read_allocated {
            self.read = BytesMut::from(&self.read[..]);
            (self.read_size, self.read_allocated) = (READ_MIN, self.read.capacity());
        }
        if 2 * out.len() < out.capacity() {
            out.shrink_to_fit();
        }
    }

    /// Returns the bytes that the socket has accepted.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.traffic.total.sent
    }

    /// Returns when the client last sent anything.
    pub(crate) fn last_read(&self) -> Instant {
        self.last_read
    }

    /// Returns the bytes that were received and sent.
    pub(crate) fn transferred_bytes(&self) -> u64 {
        self.traffic.total.received + self.traffic.total.sent
    }

    /// Records that `bytes` bytes of deliveries were appended to the output.
    pub(crate) fn record_deliveries(&mut self, bytes: usize) {
        self.output.record_deliveries(bytes);
    }

    /// Returns when [`Self::check_heartbeats`] is next due.
    pub(crate) fn heartbeat_deadline(&self, heartbeats: Heartbeats) -> Instant {
        let deadlines = [
            heartbeats.send_after.map(|after| self.last_write + after),
            heartbeats.silence_max.map(|max| self.last_read + max),
        ];
        let earliest = deadlines.into_iter().flatten().min();
        earliest.unwrap_or_else(|| Instant::now() + Duration::from_secs(3600))
    }

    /// Returns whether a heartbeat must be sent, or fails if the client has been silent.
    /// Missed heartbeats do not count while the server does not want input.
    pub(crate) fn check_heartbeats(
        &mut self,
        out: &[u8],
        heartbeats: Heartbeats,
        wants_input: bool,
    ) -> Result<bool, Timeout> {
        let now = Instant::now();
        if heartbeats
            .silence_max
            .is_some_and(|max| now >= self.last_read + max)
        {
            if wants_input && !self.holds_output() {
                return Err(Timeout::Heartbeats(heartbeats.interval_s));
            }
            self.last_read = now;
        }
        let is_due = heartbeats
            .send_after
            .is_some_and(|after| now >= self.last_write + after);
        if is_due {
            self.last_write = now;
        }
        Ok(is_due && self.pending(out) == 0)
    }

    /// Takes the samples that are due for rates, and returns how many it took.
    pub(crate) fn tick(&mut self, now: Instant) -> usize {
        self.traffic.tick(now)
    }

    /// Adds the bytes that were transferred since the last call to the node's totals. Returns all
    /// bytes received and sent.
    pub(crate) fn report_traffic(&mut self, registry: &Registry) -> (u64, u64) {
        let new = self.traffic.total - self.reported_traffic;
        if new.received + new.sent > 0 {
            registry.count_bytes(new.received, new.sent);
            self.reported_traffic = self.traffic.total;
        }
        (self.traffic.total.received, self.traffic.total.sent)
    }

    /// Returns the socket's part of the connection's status, and the period that its rates cover.
    pub(crate) fn status(&mut self, out: &[u8], now: Instant) -> (ConnectionStatus, Duration) {
        let (recent, over) = self.traffic.recent(now);
        let traffic = self.traffic.total;
        let status = ConnectionStatus {
            received: count_and_rate(traffic.received, recent.received, over),
            sent: count_and_rate(traffic.sent, recent.sent, over),
            reads: traffic.reads,
            writes: traffic.writes,
            pending: self.pending(out) as u64,
            ..ConnectionStatus::default()
        };
        (status, over)
    }
}

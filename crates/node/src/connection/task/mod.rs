//! The task that serves one client connection. It owns the socket and the AMQP session state, so it
//! needs no locks.
//!
//! Each iteration waits until the socket is readable or writable ([`output`]), a message is in the
//! [`inbox`], or a timer fires. It passes the input to the session, sends the resulting work to
//! queue leaders, and writes the output to the client. After the session ends, [`lingering_close`]
//! gives the client time to read the remaining output.
//!
//! Invariants:
//! - Reading stops while too many published bytes are in flight, while the node cannot accept
//!   publishes, or while the client does not read the responses to its requests.
//! - A client that does not read delays only its own deliveries.
//! - Memory per connection is bounded by its flow control windows, and counts towards the memory
//!   alarm. A consumer gets an additional window only when its shard's leader changes.

mod inbox;
mod log;
mod output;
#[cfg(test)]
mod tests;

use crate::auth::principal::Principal;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::rpc::ConnectionDetail;
use crate::cluster::wire::ToSession;
use crate::connection::ConnectionHandles;
use crate::connection::client::Client;
use crate::connection::lingering_close::lingering_close;
use crate::connection::registry::ConnectionOrigin;
use crate::publish::replies;
use crate::stats::churn::ChurnEvent;
use crate::stats::connection::{ChannelInfo, ConnectionStatus};
use crate::stats::meter::{self, MessageStats, Meter, count_and_rate};
use bytes::{Buf, BytesMut};
use inbox::SessionInbox;
use log::LoopEnd;
use output::Output;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, Sleep};
use warren_session::{MessageCounts, Phase, Session};

/// The initial read buffer size. It grows while reads fill the buffer.
const READ_MIN: usize = 8 * 1024;
const READ_MAX: usize = 256 * 1024;
/// With this much pending output, the client is considered not to be reading, and its deliveries
/// wait in the inbox.
const WRITE_HIGH: usize = 512 * 1024;
/// Reading stops while this much of the pending output consists of responses to the client's
/// requests.
const WRITE_MAX: usize = 8 * 1024 * 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a closing connection waits for `connection.close-ok`, or for the client to read the
/// remaining output.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client's close may wait for its resources to be released. Slightly longer than the
/// command timeout.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a connection may hold more than [`UNFINISHED_BYTES_MAX`] of incomplete publishes while
/// a resource alarm blocks it.
const UNFINISHED_TIMEOUT: Duration = Duration::from_secs(15);
/// Bytes of incomplete publishes that a blocked connection may hold indefinitely.
const UNFINISHED_BYTES_MAX: u64 = 1 << 20;
/// Delay before a blocked publish is retried.
const BLOCKED_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Serves one accepted connection until it ends.
pub(crate) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
) {
    serve_as(handles, stream, origin, None).await;
}

/// Like [`serve`]. With an unrestricted principal, the EXTERNAL mechanism logs in as that.
pub(crate) async fn serve_as<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    principal: Option<Principal>,
) {
    // The session is fully released before the lingering close, so a slow client delays nothing
    // else.
    if let Some(stream) = run_session(handles, stream, origin, principal).await {
        lingering_close(stream, CLOSE_TIMEOUT).await;
    }
}

/// Runs the connection's session. Returns the stream if the client may still need to read the final
/// output.
async fn run_session<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    principal: Option<Principal>,
) -> Option<S> {
    let (sender, inbox) = mpsc::unbounded_channel();
    let id = handles.messenger.register_session(sender.clone());
    let mut session = Session::new(
        id,
        handles.cluster.identity(),
        handles.cluster.settings().limits,
    );
    if let Some(user) = origin.tls.as_ref().and_then(|tls| tls.user.clone()) {
        session.set_certificate_user(user);
    }
    let peer = origin.peer;
    let mut client = Client::new(handles.clone(), id, peer, sender.clone());
    if let Some(principal) = principal {
        session.set_certificate_user(principal.name().to_owned());
        client.set_principal(principal);
    }
    let now = Instant::now();
    let kill = Arc::new(Notify::new());
    let mut connection = Connection {
        handles: handles.clone(),
        stream,
        session,
        client,
        inbox: SessionInbox::new(inbox),
        read: BytesMut::new(),
        read_size: READ_MIN,
        output: Output::default(),
        blocked_since: None,
        reported_bytes: 0,
        eof: false,
        handshake_since: now,
        last_read: now,
        last_write: now,
        closing: None,
        registered: false,
        login_reported: false,
        timer: Box::pin(tokio::time::sleep_until(now + HANDSHAKE_TIMEOUT)),
        traffic: Meter::new(now),
        reported: MessageCounts::default(),
        reported_traffic: SocketTraffic::default(),
        origin,
        sender,
        kill: kill.clone(),
        span: tracing::Span::none(),
    };
    let end = tokio::select! {
        biased;
        () = kill.notified() => LoopEnd::Aborted("closed by an operator; the client did not respond".to_owned()),
        end = connection.run() => end,
    };
    connection.report_counters(Instant::now());
    handles.alarms.account_memory(connection.reported_bytes, 0);
    if handles.registry.remove(id.number) {
        handles
            .counters
            .churn
            .count(ChurnEvent::ConnectionClosed, 1);
    }
    connection.client.on_disconnect();
    handles.messenger.unregister_session(id);
    connection.report_closed(end);
    connection.is_finished().then_some(connection.stream)
}

struct Connection<S> {
    handles: Arc<ConnectionHandles>,
    stream: S,
    session: Session,
    client: Client,
    inbox: SessionInbox,
    read: BytesMut,
    read_size: usize,
    output: Output,
    /// When publishing became blocked. Blocked publishes are retried periodically.
    blocked_since: Option<Instant>,
    /// Bytes of incomplete publishes and stalled output last reported for the memory alarm.
    reported_bytes: u64,
    /// Whether the client has closed its side of the socket.
    eof: bool,
    /// When the wait for the client's side of the handshake began.
    handshake_since: Instant,
    last_read: Instant,
    last_write: Instant,
    /// The current closing phase, and when it began.
    closing: Option<(Phase, Instant)>,
    registered: bool,
    /// Whether the login result has been counted and logged.
    login_reported: bool,
    timer: Pin<Box<Sleep>>,
    traffic: Meter<SocketTraffic>,
    /// The session's message counts as last added to the node's counters.
    reported: MessageCounts,
    reported_traffic: SocketTraffic,
    origin: ConnectionOrigin,
    /// The sending end of the inbox.
    sender: mpsc::UnboundedSender<InboxMessage>,
    /// Aborts this connection when notified.
    kill: Arc<Notify>,
    /// The span of the whole connection, if traces are exported.
    span: tracing::Span,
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

/// The event sources that are ready.
#[derive(Default)]
struct Readiness {
    input: bool,
    inbox: bool,
    timer: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Runs the event loop and returns the event that ended it.
    async fn run(&mut self) -> LoopEnd {
        let mut messages = Vec::new();
        loop {
            let ready = match self.wait(&mut messages).await {
                Ok(ready) => ready,
                Err(error) => return LoopEnd::Io(error),
            };
            let now = Instant::now();
            self.tick(now);
            self.client.refresh();
            self.client.check_credentials(&mut self.session, now);
            self.client.follow_event_bindings(&self.session, false);
            let is_reading = self.client_is_reading();
            self.client.set_reading(is_reading);
            for message in messages.drain(..) {
                self.handle_message(message);
            }
            if ready.input {
                self.last_read = now;
            }
            if ready.input || ready.inbox || ready.timer {
                self.process_input();
            }
            self.client.flush();
            if ready.timer {
                self.client.refuse_overdue(&mut self.session);
                self.client.log_stuck_consumers(&self.session);
            }
            if let Some(reason) = self
                .client
                .expire_publishes()
                .or_else(|| self.check_unfinished_publishes())
            {
                self.session.force_close(&reason, &mut self.client);
            } else if ready.timer {
                // Batches that timed out no longer prevent a consumer's cancellation.
                self.client.cancel_unavailable_consumers(&mut self.session);
            }
            self.client.dispatch_outcomes(&mut self.session);
            let before = self.session.out().len();
            self.client.deliver_from_streams(&mut self.session);
            (self.output).record_deliveries(self.session.out().len() - before);
            self.session.flush_confirms();
            self.client.update_usage(&self.session);
            self.report_counters(now);
            if ready.timer
                && let Some(reason) = self.check_timeouts()
            {
                return LoopEnd::Aborted(reason);
            }
            self.track_phase();
            if self.is_finished() {
                return LoopEnd::Finished;
            }
            if self.eof {
                return LoopEnd::Eof;
            }
        }
    }

    /// Adds the session's new counts to the node's counters.
    fn report_counters(&mut self, now: Instant) {
        let new = self.traffic.total - self.reported_traffic;
        if new.received + new.sent > 0 {
            self.handles.registry.count_bytes(new.received, new.sent);
            self.reported_traffic = self.traffic.total;
        }
        self.report_memory();
        let counts = self.session.counts();
        if counts != self.reported {
            self.handles
                .counters
                .count_messages(counts - self.reported, now);
            self.client.publisher().count_traffic(now);
            self.reported = counts;
        }
    }

    /// Reports the message data that this connection holds. The output of a client that keeps up is
    /// small and short-lived, so it is not counted.
    fn report_memory(&mut self) {
        let mut bytes = self.session.unfinished_bytes() + self.inbox.deferred_bytes();
        bytes += self.client.stream_bytes();
        if !self.client_is_reading() {
            bytes += self.session.out().len() as u64;
        }
        if bytes != self.reported_bytes {
            let before = std::mem::replace(&mut self.reported_bytes, bytes);
            self.handles.alarms.account_memory(before, bytes);
        }
    }

    fn tick(&mut self, now: Instant) {
        for _ in 0..self.traffic.tick(now) {
            self.session.sample_counts();
        }
    }

    /// Returns the connection's current status for the admin API.
    fn status(&mut self, detail: ConnectionDetail) -> ConnectionStatus {
        let now = Instant::now();
        self.tick(now);
        let (recent, over) = self.traffic.recent(now);
        let mut stats = MessageStats::new();
        let mut channels = Vec::new();
        for status in self.session.channels() {
            let of_channel = meter::stats(&status.counts, &status.recent, over);
            meter::add_stats(&mut stats, &of_channel);
            if detail == ConnectionDetail::Channels {
                channels.push(ChannelInfo {
                    number: status.number,
                    confirm: status.confirm,
                    unconfirmed: status.unconfirmed,
                    transactional: status.transactional,
                    uncommitted: status.uncommitted,
                    acks_uncommitted: status.acks_uncommitted,
                    unacked: status.unacked,
                    consumers: status.consumers,
                    prefetch: status.prefetch,
                    global_prefetch: status.global_prefetch,
                    closing: status.closing,
                    stats: of_channel,
                });
            }
        }
        let state = match self.session.phase() {
            Phase::Ending | Phase::Closing | Phase::Closed => "closing",
            Phase::Header
            | Phase::StartOk
            | Phase::Login
            | Phase::TuneOk
            | Phase::Open
            | Phase::Running => {
                if self.blocked_since.is_some() {
                    "blocked"
                } else {
                    "running"
                }
            }
        };
        let traffic = self.traffic.total;
        ConnectionStatus {
            state: state.to_owned(),
            channel_count: self.session.channel_count() as u64,
            received: count_and_rate(traffic.received, recent.received, over),
            sent: count_and_rate(traffic.sent, recent.sent, over),
            reads: traffic.reads,
            writes: traffic.writes,
            pending: self.pending_output() as u64,
            stats,
            channels,
            consumers: if detail == ConnectionDetail::Consumers {
                self.client.consumers(&self.session)
            } else {
                Vec::new()
            },
        }
    }

    /// Returns a close reason if the connection has held too many incomplete publishes during an
    /// alarm. They may be the cause of the memory alarm, and their client may be dead.
    fn check_unfinished_publishes(&self) -> Option<String> {
        let since = self
            .blocked_since
            .filter(|_| self.handles.alarms.is_active())?;
        let is_overdue = since.elapsed() >= UNFINISHED_TIMEOUT
            && self.session.unfinished_bytes() > UNFINISHED_BYTES_MAX;
        is_overdue.then(|| {
            format!(
                "incomplete or uncommitted publishes were blocked for {} s because this node is low on memory or disk space",
                UNFINISHED_TIMEOUT.as_secs()
            )
        })
    }

    fn pending_output(&mut self) -> usize {
        self.output.pending(self.session.out())
    }

    /// Returns whether the client is keeping up with its output.
    fn client_is_reading(&mut self) -> bool {
        self.pending_output() < WRITE_HIGH
    }

    /// Returns whether the session is closed and all output has been written.
    fn is_finished(&mut self) -> bool {
        self.session.phase() == Phase::Closed && self.pending_output() == 0
    }

    /// Returns whether to read from the socket. While publishing is blocked, reading continues
    /// until the buffer is full, so that a disconnect is noticed.
    fn wants_input(&mut self) -> bool {
        !self.eof
            && self.client.publisher().has_room()
            && self.output.pending_responses(self.session.out()) < WRITE_MAX
            && self.read.len() < self.read_max()
    }

    /// Returns the limit on unprocessed bytes in the read buffer: a complete single-frame publish
    /// plus a margin.
    fn read_max(&self) -> usize {
        let frame_max = self.handles.cluster.settings().limits.frame_max as usize;
        READ_MAX.max(if frame_max == 0 {
            self.handles.cluster.settings().limits.message_max as usize + READ_MAX
        } else {
            frame_max * 4
        })
    }

    /// Writes pending output and waits for the next event.
    async fn wait(&mut self, messages: &mut Vec<InboxMessage>) -> io::Result<Readiness> {
        let wants_input = self.wants_input();
        let is_reading = self.client_is_reading();
        let deadline = self.next_deadline();
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        if wants_input {
            let spare = self.read.capacity() - self.read.len();
            if spare < self.read_size / 2 {
                self.read.reserve(self.read_size);
            }
        }
        poll_fn(|cx| {
            let mut ready = Readiness::default();
            let wrote = self
                .output
                .poll_write(&mut self.stream, self.session.out(), cx)?;
            if wrote.writes > 0 {
                self.traffic.total.sent += wrote.bytes;
                self.traffic.total.writes += wrote.writes;
                self.last_write = Instant::now();
            }
            if wants_input {
                match pin!(self.stream.read_buf(&mut self.read)).poll(cx) {
                    Poll::Ready(Ok(0)) => {
                        self.eof = true;
                        ready.input = true;
                    }
                    Poll::Ready(Ok(n)) => {
                        self.traffic.total.received += n as u64;
                        self.traffic.total.reads += 1;
                        ready.input = true;
                    }
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                    Poll::Pending => {}
                }
            }
            ready.inbox = self.inbox.poll_take(is_reading, messages, cx);
            if !is_reading {
                // Deferring a delivery does not end the wait.
                self.report_memory();
            }
            ready.timer = self.timer.as_mut().poll(cx).is_ready();
            let is_awaited = !is_reading || self.session.phase() == Phase::Closed;
            if ready.input || ready.inbox || ready.timer || (wrote.drained && is_awaited) {
                Poll::Ready(Ok(ready))
            } else {
                Poll::Pending
            }
        })
        .await
    }

    fn handle_message(&mut self, message: InboxMessage) {
        if let InboxMessage::Describe(detail, reply) = message {
            // The requester may have timed out.
            let _ = reply.send(self.status(detail));
            return;
        }
        let (session, client) = (&mut self.session, &mut self.client);
        match message {
            InboxMessage::Queue(ToSession::Deliveries(deliveries)) => {
                let before = session.out().len();
                client.handle_deliveries(session, &deliveries);
                self.output.record_deliveries(session.out().len() - before);
            }
            InboxMessage::Queue(ToSession::Published {
                shard,
                number,
                refused,
            }) => client.publisher().handle_outcome(shard, number, &refused),
            InboxMessage::Queue(ToSession::Response { id, response }) => {
                client.handle_response(session, id, response)
            }
            InboxMessage::Queue(ToSession::RequestPermits { consumer }) => {
                session.request_permits(consumer, client)
            }
            InboxMessage::Queue(ToSession::ReturnPermits { consumer, unused }) => {
                session.return_permits(consumer, unused, client)
            }
            InboxMessage::Queue(ToSession::Cancelled { consumer }) => {
                client.handle_cancelled(session, consumer)
            }
            InboxMessage::Queue(ToSession::Activity { consumer, active }) => {
                client.set_single_active(consumer, active)
            }
            InboxMessage::Queue(ToSession::TimedOut {
                consumer,
                positions,
                timeout_ms,
            }) => client.handle_ack_timeout(session, consumer, &positions, timeout_ms),
            InboxMessage::Reply { channel, id, reply } => session.reply(channel, id, reply, client),
            InboxMessage::DirectReply(reply) => {
                let (before, head) = (session.out().len(), &reply.head);
                // Other inbox messages flush waiting replies into the output, and unlike
                // deliveries, replies are not bounded by credit.
                if (self.output.pending(session.out()) as u64) < replies::WAITING_BYTES_MAX {
                    session.deliver_reply(
                        reply.consumer,
                        &head.address,
                        &head.properties,
                        &reply.body,
                    );
                }
                self.output.record_deliveries(session.out().len() - before);
            }
            InboxMessage::LoginChecked(verdict) => {
                self.handshake_since = Instant::now();
                session.complete_login(verdict, client);
            }
            InboxMessage::Stream(event) => client.handle_stream_event(*event),
            InboxMessage::RetryRequest(id) => client.retry_request(session, id),
            InboxMessage::NodeLost(node) => client.node_lost(session, node),
            InboxMessage::MembersChanged => client.members_changed(session),
            InboxMessage::LeaderAnnounced(token) => {
                client.leader_announced(session, token.shard, token.leader.term)
            }
            InboxMessage::Alarm(reason) => {
                if reason.is_none() {
                    session.set_blocked(None);
                }
            }
            InboxMessage::Close(reason) => session.force_close(&reason, client),
            // Handled above.
            InboxMessage::Describe(..) => {}
            InboxMessage::UserDeleted(user) => client.user_deleted(session, &user),
            // Every iteration checks the bindings.
            InboxMessage::EventBindingsChanged => {}
            InboxMessage::VhostDeleted(vhost) => session.vhost_deleted(&vhost, client),
            InboxMessage::TableReplaced => client.table_replaced(session),
        }
    }

    /// Passes buffered input to the session.
    fn process_input(&mut self) {
        let was_blocked = self.client.take_replay_wait() || self.blocked_since.is_some();
        if !self.read.is_empty() || was_blocked {
            let before = self.read.len();
            if was_blocked {
                self.session.resume(&mut self.client);
            }
            let done = self.session.input(&self.read, &mut self.client);
            self.read.advance(done);
            // If complete frames remain, the session is waiting for the timer or for an inbox
            // message.
            let is_blocked =
                !self.client.can_publish() && (before > done || self.session.has_backlog());
            self.blocked_since =
                is_blocked.then(|| self.blocked_since.unwrap_or_else(Instant::now));
            if is_blocked && let Some(reason) = self.handles.alarms.alarm_reason() {
                self.session.set_blocked(Some(reason));
            }
            if before >= self.read_size && self.read_size < READ_MAX {
                self.read_size *= 2;
            }
        }
    }

    fn next_deadline(&self) -> Instant {
        if self.blocked_since.is_some() || self.client.awaits_replay {
            return Instant::now() + BLOCKED_RETRY_DELAY;
        }
        match self.session.phase() {
            Phase::Header | Phase::StartOk | Phase::TuneOk | Phase::Open => {
                self.handshake_since + HANDSHAKE_TIMEOUT
            }
            // The client is waiting for the server, so the handshake timeout does not run.
            Phase::Login => Instant::now() + HANDSHAKE_TIMEOUT,
            Phase::Ending => self.closing_since() + CLEANUP_TIMEOUT,
            Phase::Closing | Phase::Closed => self.closing_since() + CLOSE_TIMEOUT,
            Phase::Running => {
                let heartbeat = match self.session.heartbeat_s() {
                    0 => Instant::now() + Duration::from_secs(3600),
                    seconds => {
                        let interval = Duration::from_secs(seconds.into());
                        (self.last_write + interval / 2).min(self.last_read + 2 * interval)
                    }
                };
                let consumer_check = self.client.consumer_check_deadline(&self.session);
                let deadlines = self
                    .client
                    .next_deadline()
                    .into_iter()
                    .chain(consumer_check);
                deadlines.fold(heartbeat, Instant::min)
            }
        }
    }

    fn closing_since(&self) -> Instant {
        self.closing.map_or_else(Instant::now, |(_, since)| since)
    }

    /// Sends heartbeats and enforces timeouts. Returns a reason if the connection must end.
    fn check_timeouts(&mut self) -> Option<String> {
        let now = Instant::now();
        match self.session.phase() {
            Phase::Header | Phase::StartOk | Phase::TuneOk | Phase::Open
                if now >= self.handshake_since + HANDSHAKE_TIMEOUT =>
            {
                Some("handshake timed out".into())
            }
            // A client that fills the read buffer during login is no longer read from, so its
            // disconnect would go unnoticed.
            Phase::Login => (!self.wants_input())
                .then(|| "the client sent too much data before its login completed".into()),
            Phase::Ending => (now >= self.closing_since() + CLEANUP_TIMEOUT)
                .then(|| "timed out waiting for queues to release the connection".into()),
            Phase::Closing | Phase::Closed => (now >= self.closing_since() + CLOSE_TIMEOUT)
                .then(|| "timed out waiting for connection.close-ok".into()),
            Phase::Running if self.session.heartbeat_s() > 0 => {
                let interval = Duration::from_secs(self.session.heartbeat_s().into());
                // Missed heartbeats do not count while the server is not reading from the client.
                if now >= self.last_read + 2 * interval && self.wants_input() {
                    return Some(format!(
                        "missed heartbeats from client, timeout: {}s",
                        self.session.heartbeat_s()
                    ));
                }
                if now >= self.last_write + interval / 2 {
                    if self.pending_output() == 0 {
                        self.session.heartbeat();
                    }
                    self.last_write = now;
                }
                if now >= self.last_read + 2 * interval {
                    self.last_read = now;
                }
                None
            }
            Phase::Header | Phase::StartOk | Phase::TuneOk | Phase::Open | Phase::Running => None,
        }
    }

    fn track_phase(&mut self) {
        let phase = self.session.phase();
        if matches!(phase, Phase::Ending | Phase::Closing | Phase::Closed)
            && self.closing.is_none_or(|(previous, _)| previous != phase)
        {
            self.closing = Some((phase, Instant::now()));
        }
        if !self.login_reported
            && let Some(succeeded) = self.session.login_succeeded()
        {
            self.login_reported = true;
            self.report_login(succeeded);
        }
        if !self.registered && self.session.phase() == Phase::Running {
            self.registered = true;
            self.handles.registry.insert(
                self.client.number(),
                &self.session,
                self.client.principal(),
                &self.origin,
                self.sender.clone(),
                self.kill.clone(),
            );
            self.handles
                .counters
                .churn
                .count(ChurnEvent::ConnectionOpened, 1);
            self.report_opened();
        }
    }
}

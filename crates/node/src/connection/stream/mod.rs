//! The task that serves one connection of the stream protocol.
//!
//! Each iteration waits for the socket, the inbox, the timer or the completion of an operation. It
//! passes the input to the session, which calls the [`host`], and then delivers what the
//! [`readers`] have fetched.
//!
//! Invariants:
//! - Memory is bounded: the session limits unconfirmed bytes and pending requests, the batches of
//!   subscriptions are evictable, and deliveries pause while the client is not reading.
//! - A member of a consumer group receives messages only while this node holds its lease. The
//!   cluster passes on the turn of an unreachable node's member only after that lease has expired.

mod appends;
mod definitions;
mod groups;
mod host;
mod readers;
mod status;

use super::ConnectionHandles;
use super::driver::lifecycle::{CLOSE_TIMEOUT, Lifecycle, LoopEnd, SessionView, Stage};
use super::driver::lingering_close::lingering_close;
use super::driver::output::WRITE_HIGH;
use super::driver::socket::{ClientSocket, READ_MAX, Readiness};
use super::events::ConnectionReporter;
use super::registry::{ClientProtocol, ConnectionOrigin};
use crate::cluster::inbox::InboxMessage;
use crate::stats::meter::Meter;
use crate::streams::output::ReaderOutput;
use host::{Completion, StreamHost};
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::Instant;
use warren_session::{CloseCause, MessageCounts};
use warren_stream_protocol::{Config, Host as _, Phase, Session, Stall};

/// Delay before a blocked frame is retried.
const BLOCKED_RETRY_DELAY: Duration = Duration::from_millis(10);
/// How often a connection with group members checks this node's lease.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum inbox messages per iteration.
const BATCH_MAX: usize = 64;

/// The settings of one listener for the stream protocol.
#[derive(Clone, Debug)]
pub struct StreamListener {
    /// The host that clients are told to use. By default, it is the address that they connected to.
    pub advertised_host: Option<String>,
    /// The port that clients are told to use. By default, it is the port that they connected to.
    pub advertised_port: Option<u16>,
    /// Maximum frame size in bytes.
    pub frame_max: u32,
}

impl Default for StreamListener {
    fn default() -> Self {
        Self {
            advertised_host: None,
            advertised_port: None,
            frame_max: 1 << 20,
        }
    }
}

/// Serves one accepted connection until it ends.
pub(crate) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    listener: &StreamListener,
) {
    if let Some(stream) = run_session(handles, stream, origin, listener).await {
        lingering_close(stream, CLOSE_TIMEOUT).await;
    }
}

/// Runs the connection's session. Returns the stream if the client may still need to read the final
/// output.
async fn run_session<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    listener: &StreamListener,
) -> Option<S> {
    let session = Session::new(session_config(&handles, &origin, listener));
    let (lifecycle, inbox) = Lifecycle::start(handles.clone(), ClientProtocol::Stream, origin);
    let killed = lifecycle.killed();
    let mut connection = Connection {
        host: StreamHost::new(handles.clone(), lifecycle.id, &lifecycle.origin),
        reader_output: ReaderOutput::new(handles.streams.clone()),
        handles,
        socket: ClientSocket::new(stream),
        lifecycle,
        session,
        inbox,
        counts: Meter::default(),
        events: ConnectionReporter::default(),
    };
    let end = tokio::select! {
        biased;
        end = killed => end,
        end = connection.run() => end,
    };
    (connection.events).end(&connection.handles, connection.lifecycle.id);
    let is_finished = connection.is_finished();
    let Connection {
        socket,
        mut lifecycle,
        mut session,
        mut host,
        ..
    } = connection;
    let close = session.close_cause().map(|cause| match cause.by_client {
        true => CloseCause::by_client(cause.code, &cause.reason),
        false => CloseCause::by_server(cause.code, &cause.reason),
    });
    lifecycle.withdraw();
    let stage = view(&session).stage;
    // This makes the session's members leave their groups.
    session.abort("", &mut host);
    host.release_usage();
    let last_view = SessionView {
        stage,
        ..view(&session)
    };
    lifecycle.finish(&last_view, close, end);
    is_finished.then(|| socket.into_stream())
}

fn session_config(
    handles: &ConnectionHandles,
    origin: &ConnectionOrigin,
    listener: &StreamListener,
) -> Config {
    let (identity, limits) = (
        handles.cluster.identity(),
        handles.cluster.settings().limits,
    );
    let properties = [
        ("product", "RabbitMQ".to_owned()),
        ("version", identity.compatible_version),
        ("platform", "Warren".to_owned()),
        ("warren_version", identity.version),
        ("copyright", "The Warren authors".to_owned()),
        (
            "information",
            "Warren, a clustered broker for RabbitMQ clients".to_owned(),
        ),
        ("cluster_name", identity.cluster_name),
    ];
    let local_host = || Some(origin.local?.ip().to_canonical().to_string());
    let local_port = origin.local.map(|local| local.port());
    Config {
        properties: (properties.map(|(key, value)| (key.to_owned(), value))).into(),
        advertised_host: (listener.advertised_host.clone().or_else(local_host)).unwrap_or_default(),
        advertised_port: listener.advertised_port.or(local_port).unwrap_or_default(),
        initial_frame_max: limits.initial_frame_max,
        frame_max: listener.frame_max,
        heartbeat_s: limits.heartbeat_s,
        message_max: limits.message_max,
    }
}

fn view(session: &Session) -> SessionView<'_> {
    let login = session.login_result();
    SessionView {
        stage: match session.phase() {
            Phase::Connected => Stage::Connected,
            Phase::Authenticating | Phase::Tuning | Phase::Opening => Stage::Handshake,
            Phase::Login => Stage::Login,
            Phase::Running => Stage::Running,
            Phase::Ending => Stage::Ending,
            Phase::Closing => Stage::Closing,
            Phase::Closed => Stage::Closed,
        },
        user: session.user(),
        vhost: session.vhost(),
        client: session.client(),
        mechanism: session.mechanism(),
        login_succeeded: login.map(|result| result.is_ok()),
        refused_login: login.and_then(Result::err),
    }
}

struct Connection<S> {
    handles: Arc<ConnectionHandles>,
    socket: ClientSocket<S>,
    lifecycle: Lifecycle,
    session: Session,
    host: StreamHost,
    reader_output: ReaderOutput,
    inbox: mpsc::UnboundedReceiver<InboxMessage>,
    counts: Meter<MessageCounts>,
    events: ConnectionReporter,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Runs the event loop and returns the event that ended it.
    async fn run(&mut self) -> LoopEnd {
        let (mut messages, mut completions) = (Vec::new(), Vec::new());
        loop {
            let ready = match self.wait(&mut messages, &mut completions).await {
                Ok(ready) => ready,
                Err(error) => return LoopEnd::Io(error),
            };
            let now = Instant::now();
            self.socket.tick(now);
            self.counts.tick(now);
            self.host.refresh(&mut self.session, now);
            for message in messages.drain(..) {
                self.handle_message(message);
            }
            for completion in completions.drain(..) {
                self.host.complete(&mut self.session, completion);
            }
            if self.socket.has_room_for_responses(self.session.out()) {
                let used = self.session.input(self.socket.input(), &mut self.host);
                self.socket.consume(used);
            }
            self.deliver(now);
            if ready.timer {
                self.session.check_deadlines(&mut self.host);
            }
            if self.session.phase() == Phase::Ending && self.host.is_idle() {
                self.session.finish();
            }
            self.release_idle_buffers(now);
            self.report(now);
            if let Some(reason) = (self.reader_output).check_stall(now, self.socket.sent_bytes()) {
                return LoopEnd::Aborted(reason);
            }
            if ready.timer
                && let Some(reason) = self.check_timeouts()
            {
                return LoopEnd::Aborted(reason);
            }
            if self.is_finished() {
                return LoopEnd::Finished;
            }
            if self.socket.is_at_eof() && !self.can_continue() {
                return LoopEnd::Eof;
            }
        }
    }

    /// Writes pending output and waits for the next event.
    async fn wait(
        &mut self,
        messages: &mut Vec<InboxMessage>,
        completions: &mut Vec<Completion>,
    ) -> io::Result<Readiness> {
        let (wants_input, can_continue) = (self.wants_input(), self.can_continue());
        let is_output_awaited = !self.socket.client_is_reading(self.session.out())
            || self.session.phase() == Phase::Closed
            || self.reader_output.awaits_empty_output();
        self.socket.set_deadline(self.next_deadline());
        if can_continue {
            tokio::task::yield_now().await;
        }
        poll_fn(|cx| {
            let ready = self.socket.poll(self.session.out(), wants_input, cx)?;
            // Writing does not end the wait.
            self.reader_output
                .record_remaining(self.session.out().len());
            if self.socket.is_full() {
                self.report_memory();
            }
            let _ = self.inbox.poll_recv_many(cx, messages, BATCH_MAX);
            self.host.poll_completions(completions, cx);
            let has_events = !messages.is_empty() || !completions.is_empty();
            let has_room = ready.caught_up || (ready.drained && is_output_awaited);
            if ready.input || ready.timer || has_events || has_room || can_continue {
                Poll::Ready(Ok(ready))
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// Returns whether the session paused its input only to let other tasks run.
    fn can_continue(&mut self) -> bool {
        self.session.stall() == Some(Stall::Yielded)
            && self.socket.has_room_for_responses(self.session.out())
    }

    fn wants_input(&mut self) -> bool {
        let input_max = self.session.frame_limit() + READ_MAX;
        let is_blocked = self.session.stall() == Some(Stall::Blocked);
        let input_max = self.lifecycle.memory.input_max(input_max, is_blocked);
        self.socket.has_room(self.session.out(), input_max)
    }

    fn is_finished(&mut self) -> bool {
        self.session.phase() == Phase::Closed && self.socket.pending(self.session.out()) == 0
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other messages concern AMQP sessions, or the host's stream session"
    )]
    fn handle_message(&mut self, message: InboxMessage) {
        match message {
            InboxMessage::Describe(detail, reply) => self.describe(detail, reply),
            InboxMessage::Close(reason) => self.session.abort(&reason, &mut self.host),
            InboxMessage::ConsumerGroupChanged => self.host.update_roles(&mut self.session),
            InboxMessage::UserDeleted(user) if user == self.session.user() => {
                self.host.user_deleted(&mut self.session)
            }
            InboxMessage::VhostDeleted(vhost) if vhost == self.session.vhost() => {
                self.host.vhost_deleted(&mut self.session)
            }
            InboxMessage::TableReplaced => self.host.table_replaced(&mut self.session),
            _ => {}
        }
    }

    /// Delivers chunks until the client has enough output to read.
    fn deliver(&mut self, now: Instant) {
        let before = self.session.out().len();
        let pending = self.socket.pending(self.session.out());
        let room = WRITE_HIGH.saturating_sub(pending);
        let allowance = self.reader_output.allowance(self.socket.is_full(), room);
        let delivered = self.host.deliver(&mut self.session, allowance);
        self.reader_output.set_waiting(delivered.is_waiting, now);
        self.counts.total.deliver_no_ack += delivered.messages;
        let after = self.session.out().len();
        if after > before {
            self.reader_output.record_written(after);
            self.socket.record_deliveries(after - before);
        }
    }

    fn release_idle_buffers(&mut self, now: Instant) {
        let bytes = self.socket.buffer_bytes(self.session.out());
        if (self.lifecycle.memory).should_release(now, bytes, self.socket.transferred_bytes()) {
            self.socket.shrink_buffers(self.session.out());
        }
    }

    /// Updates the node's view of the connection. This precedes the write of the output, so that a
    /// client that has seen its connection open or close finds the same in the admin API.
    fn report(&mut self, now: Instant) {
        let view = view(&self.session);
        let is_new = self.lifecycle.track(&view);
        if is_new {
            let negotiated = self.negotiated();
            self.lifecycle.open(&view, negotiated);
        }
        (self.events).follow_bindings(&self.handles, self.lifecycle.id, is_new);
        if self.session.phase() != Phase::Running {
            self.host.release_usage();
        }
        (self.counts.total.publish, self.counts.total.confirm) = self.session.publish_totals();
        self.lifecycle.report_counts(self.counts.total, now);
        self.socket.report_traffic(&self.handles.registry);
        self.report_memory();
    }

    fn report_memory(&mut self) {
        let memory = self.socket.memory(self.session.out());
        self.lifecycle.memory.report(memory);
    }

    fn next_deadline(&self) -> Instant {
        self.lifecycle.deadline().unwrap_or_else(|| {
            let after = |delay| Instant::now() + delay;
            let is_blocked = self.session.stall() == Some(Stall::Blocked);
            let update_ms = self.session.next_deadline_ms();
            let deadlines = [
                is_blocked.then(|| after(BLOCKED_RETRY_DELAY)),
                (!self.host.memberships.is_empty()).then(|| after(LEASE_CHECK_INTERVAL)),
                update_ms
                    .map(|at| after(Duration::from_millis(at.saturating_sub(self.host.now_ms())))),
                self.host.principal.expires_at(),
                self.reader_output.deadline(),
                self.lifecycle.memory.deadline(),
            ];
            let heartbeat = self.socket.heartbeat_deadline(self.session.heartbeat_s());
            deadlines
                .into_iter()
                .flatten()
                .fold(heartbeat, Instant::min)
        })
    }

    /// Sends heartbeats and enforces timeouts. Returns a reason if the connection must end.
    fn check_timeouts(&mut self) -> Option<String> {
        let (wants_input, heartbeat_s) = (self.wants_input(), self.session.heartbeat_s());
        if self.session.phase() != Phase::Running {
            return self.lifecycle.check_timeout(wants_input);
        }
        let is_due = (self.socket).check_heartbeats(self.session.out(), heartbeat_s, wants_input);
        if is_due == Ok(true) {
            self.session.heartbeat();
        }
        is_due.err()
    }
}

//! The task that serves one client connection. It owns the socket and the AMQP session state, so it
//! needs no locks.
//!
//! Each iteration waits until the socket is readable or writable ([`ClientSocket`]), a message is in
//! the [`inbox`], or a timer fires. It passes the input to the session, sends the resulting work to
//! queue leaders, and writes the output to the client. After the session ends, [`lingering_close`]
//! gives the client time to read the remaining output.
//!
//! Invariants:
//! - Reading stops while too many published bytes are in flight, while the node cannot accept
//!   publishes, or while the client does not read the responses to its requests.
//! - A client that does not read delays only its own deliveries.
//! - Memory per connection is bounded by its flow control windows, and counts towards the memory
//!   alarm. A consumer gets an additional window only when its shard's leader changes.

#[cfg(test)]
mod tests;

use crate::auth::principal::Principal;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::rpc::ConnectionDetail;
use crate::cluster::wire::ToSession;
use crate::connection::ConnectionHandles;
use crate::connection::driver::inbox::SessionInbox;
use crate::connection::driver::lifecycle::{CLOSE_TIMEOUT, Lifecycle, LoopEnd, SessionView, Stage};
use crate::connection::driver::lingering_close::lingering_close;
use crate::connection::driver::socket::{ClientSocket, READ_MAX, Readiness};
use crate::connection::queues::Client;
use crate::connection::registry::{ClientProtocol, ConnectionInfo, ConnectionOrigin};
use crate::publish::replies;
use crate::stats::connection::{ChannelInfo, ConnectionStatus};
use crate::stats::meter::{self, MessageStats};
use crate::streams::output::ReaderOutput;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use warren_session::{Phase, Session};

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

/// The settings of a shovel's or federation link's session.
pub(crate) struct LinkSession {
    /// The EXTERNAL mechanism logs in as this principal.
    pub(crate) principal: Principal,
    /// The queue that receives every publish, without routing.
    pub(crate) target_queue: Option<String>,
}

/// Like [`serve`], but may serve a link.
pub(crate) async fn serve_as<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    link: Option<LinkSession>,
) {
    // The session is fully released before the lingering close, so a slow client delays nothing
    // else.
    if let Some(stream) = run_session(handles, stream, origin, link).await {
        lingering_close(stream, CLOSE_TIMEOUT).await;
    }
}

/// Runs the connection's session. Returns the stream if the client may still need to read the final
/// output.
async fn run_session<S: AsyncRead + AsyncWrite + Unpin>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    link: Option<LinkSession>,
) -> Option<S> {
    let (lifecycle, inbox) = Lifecycle::start(handles.clone(), ClientProtocol::Amqp091, origin);
    let (id, origin) = (lifecycle.id, &lifecycle.origin);
    let mut session = Session::new(
        id,
        handles.cluster.identity(),
        handles.cluster.settings().limits,
    );
    if let Some(user) = origin.tls.as_ref().and_then(|tls| tls.user.clone()) {
        session.set_certificate_user(user);
    }
    let peer = origin.peer;
    let mut client = Client::new(handles.clone(), id, peer, lifecycle.sender.clone());
    if let Some(LinkSession {
        principal,
        target_queue,
    }) = link
    {
        session.set_certificate_user(principal.name().to_owned());
        client.set_principal(principal);
        client.target_queue = target_queue;
    }
    let killed = lifecycle.killed();
    let mut connection = Connection {
        reader_output: ReaderOutput::new(handles.streams.clone()),
        handles,
        socket: ClientSocket::new(stream),
        lifecycle,
        session,
        client,
        inbox: SessionInbox::new(inbox),
        blocked_since: None,
    };
    let end = tokio::select! {
        biased;
        end = killed => end,
        end = connection.run() => end,
    };
    connection.report_counters(Instant::now());
    connection.lifecycle.withdraw();
    connection.client.on_disconnect();
    let is_finished = connection.is_finished();
    let close = connection.session.close_cause().cloned();
    (connection.lifecycle).finish(&view(&connection.session), close, end);
    is_finished.then(|| connection.socket.into_stream())
}

struct Connection<S> {
    handles: Arc<ConnectionHandles>,
    socket: ClientSocket<S>,
    lifecycle: Lifecycle,
    session: Session,
    client: Client,
    inbox: SessionInbox,
    reader_output: ReaderOutput,
    /// When publishing became blocked. Blocked publishes are retried periodically.
    blocked_since: Option<Instant>,
}

fn view(session: &Session) -> SessionView<'_> {
    SessionView {
        stage: match session.phase() {
            Phase::Header => Stage::Connected,
            Phase::StartOk | Phase::TuneOk | Phase::Open => Stage::Handshake,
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
        login_succeeded: session.login_succeeded(),
        refused_login: session.refused_login(),
    }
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
            let has_messages = !messages.is_empty();
            for message in messages.drain(..) {
                self.handle_message(message);
            }
            if ready.input || has_messages || ready.timer {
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
            self.deliver_from_streams(now);
            self.session.flush_confirms();
            self.client.update_usage(&self.session);
            self.release_idle_buffers(now);
            self.report_counters(now);
            self.track_phase();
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
            if self.socket.is_at_eof() {
                return LoopEnd::Eof;
            }
        }
    }

    fn deliver_from_streams(&mut self, now: Instant) {
        let (before, is_full) = (self.session.out().len(), self.socket.is_full());
        let output = &mut self.reader_output;
        let is_waiting = (self.client).deliver_from_streams(&mut self.session, output, is_full);
        output.set_waiting(is_waiting, now);
        let after = self.session.out().len();
        if after > before {
            output.record_written(after);
            self.socket.record_deliveries(after - before);
        }
    }

    fn release_idle_buffers(&mut self, now: Instant) {
        let publisher = self.client.publisher();
        let bytes = self.socket.buffer_bytes(self.session.out()) + publisher.spare_bytes() as u64;
        if (self.lifecycle.memory).should_release(now, bytes, self.socket.transferred_bytes()) {
            self.socket.shrink_buffers(self.session.out());
            publisher.release_spare_memory();
        }
    }

    /// Adds the session's new counts to the node's counters.
    fn report_counters(&mut self, now: Instant) {
        self.socket.report_traffic(&self.handles.registry);
        self.report_memory();
        if self.lifecycle.report_counts(self.session.counts(), now) {
            self.client.publisher().count_traffic(now);
        }
    }

    /// Reports the memory that this connection holds, apart from its publisher and stream batches.
    fn report_memory(&mut self) {
        let mut memory = self.socket.memory(self.session.out());
        memory.required += self.session.unfinished_bytes() + self.inbox.deferred_bytes();
        self.lifecycle.memory.report(memory);
    }

    fn tick(&mut self, now: Instant) {
        for _ in 0..self.socket.tick(now) {
            self.session.sample_counts();
        }
    }

    /// Returns the connection's current status for the admin API.
    fn status(&mut self, detail: ConnectionDetail) -> ConnectionStatus {
        let now = Instant::now();
        self.tick(now);
        let (of_socket, over) = self.socket.status(self.session.out(), now);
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
        let state = view(&self.session)
            .stage
            .state(self.blocked_since.is_some());
        ConnectionStatus {
            state: state.to_owned(),
            channel_count: self.session.channel_count() as u64,
            stats,
            channels,
            consumers: if detail == ConnectionDetail::Consumers {
                self.client.consumers(&self.session)
            } else {
                Vec::new()
            },
            ..of_socket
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
        self.socket.pending(self.session.out())
    }

    /// Returns whether the client is keeping up with its output.
    fn client_is_reading(&mut self) -> bool {
        self.socket.client_is_reading(self.session.out())
    }

    /// Returns whether the session is closed and all output has been written.
    fn is_finished(&mut self) -> bool {
        self.session.phase() == Phase::Closed && self.pending_output() == 0
    }

    /// Returns whether to read from the socket. While publishing is blocked, reading continues
    /// until the buffer is full, so that a disconnect is noticed.
    fn wants_input(&mut self) -> bool {
        let is_blocked = self.blocked_since.is_some();
        let read_max = self.lifecycle.memory.input_max(self.read_max(), is_blocked);
        !self.client.awaits_window
            && self.client.publisher().has_room()
            && self.socket.has_room(self.session.out(), read_max)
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
        self.socket.set_deadline(self.next_deadline());
        poll_fn(|cx| {
            let ready = self.socket.poll(self.session.out(), wants_input, cx)?;
            let has_messages = self.inbox.poll_take(is_reading, messages, cx);
            // Neither writing nor deferring a delivery ends the wait.
            self.reader_output
                .record_remaining(self.session.out().len());
            if !is_reading || self.socket.is_full() {
                self.report_memory();
            }
            let is_awaited = !is_reading || self.session.phase() == Phase::Closed;
            let has_room = ready.caught_up || (ready.drained && is_awaited);
            if ready.input || has_messages || ready.timer || has_room {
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
                self.socket.record_deliveries(session.out().len() - before);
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
                if (self.socket.pending(session.out()) as u64) < replies::WAITING_BYTES_MAX {
                    session.deliver_reply(
                        reply.consumer,
                        &head.address,
                        &head.properties,
                        &reply.body,
                    );
                }
                self.socket.record_deliveries(session.out().len() - before);
            }
            InboxMessage::LoginChecked(verdict) => session.complete_login(verdict, client),
            InboxMessage::Stream(event) => client.handle_stream_event(*event),
            InboxMessage::RetryRequest(id) => client.retry_request(session, id),
            InboxMessage::NodeLost(node) => client.node_lost(session, node),
            InboxMessage::MembersChanged => client.members_changed(session),
            InboxMessage::LeaderAnnounced(token) => {
                client.leader_announced(session, token.shard, token.leader.term)
            }
            InboxMessage::ShardRecovered(shard) => client.shard_recovered(session, shard),
            InboxMessage::Alarm(reason) => {
                if reason.is_none() {
                    session.set_blocked(None);
                }
            }
            InboxMessage::Close(reason) => session.force_close(&reason, client),
            // AMQP consumers belong to no consumer group.
            InboxMessage::ConsumerGroupChanged => {}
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
        let was_full = std::mem::take(&mut self.client.awaits_window);
        // A reply may have uncovered a publish in a backlog, and found the node blocked.
        let was_blocked = self.client.take_replay_wait()
            || was_full
            || self.blocked_since.is_some()
            || self.session.has_backlog();
        let before = self.socket.input().len();
        if before > 0 || was_blocked {
            if was_blocked {
                self.session.resume(&mut self.client);
            }
            let done = self.session.input(self.socket.input(), &mut self.client);
            self.socket.consume(done);
            // If complete frames remain, the session is waiting for the timer or for an inbox
            // message.
            let is_blocked =
                !self.client.can_publish() && (before > done || self.session.has_backlog());
            self.blocked_since =
                is_blocked.then(|| self.blocked_since.unwrap_or_else(Instant::now));
            if is_blocked && let Some(reason) = self.handles.alarms.alarm_reason() {
                self.session.set_blocked(Some(reason));
            }
        }
    }

    fn next_deadline(&self) -> Instant {
        if self.blocked_since.is_some() || self.client.awaits_replay {
            return Instant::now() + BLOCKED_RETRY_DELAY;
        }
        if self.client.has_window_reopened() {
            return Instant::now();
        }
        self.lifecycle.deadline().unwrap_or_else(|| {
            let heartbeat = self.socket.heartbeat_deadline(self.session.heartbeat_s());
            let consumer_check = self.client.consumer_check_deadline(&self.session);
            let deadlines = self
                .client
                .next_deadline()
                .into_iter()
                .chain(consumer_check)
                .chain(self.reader_output.deadline())
                .chain(self.lifecycle.memory.deadline());
            deadlines.fold(heartbeat, Instant::min)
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

    fn track_phase(&mut self) {
        let view = view(&self.session);
        if self.lifecycle.track(&view) {
            let (channel_max, frame_max) = self.session.negotiated_limits();
            let negotiated = ConnectionInfo {
                is_external_user: !self.client.principal().is_internal(),
                client_properties: self.session.client_properties().to_vec(),
                channel_max,
                frame_max,
                heartbeat_s: self.session.heartbeat_s(),
                ..ConnectionInfo::default()
            };
            self.lifecycle.open(&view, negotiated);
            self.client.start_logging(&self.session);
            self.client.start_events(&self.session);
        }
    }
}

//! The task that serves one client connection of any protocol. It owns the socket and the
//! session, so it needs no locks.
//!
//! Each iteration waits until the [`socket`] is readable or writable, a message is in the
//! [`inbox`], an operation of the [`Protocol`] completes, or a timer fires. The protocol then does
//! its work, and the driver updates the node's view of the connection ([`lifecycle`], [`memory`]).
//! That precedes the write of the output, so a client that has seen its connection open or close
//! finds the same in the admin API. After the session ends, [`mod@lingering_close`] gives the
//! client time to read the remaining output.
//!
//! Invariants:
//! - Reading stops while the protocol wants no input, or while the client does not read the
//!   responses to its requests.
//! - After a client's close, reading stops and the timers continue, so that its work completes even if
//!   it does not wait for the response. A protocol may [treat a lost socket](Protocol::handle_socket_loss)
//!   in the same way.
//! - The publishes that were read when a connection ends no longer wait for their virtual host's rates.
//!   The handshakes of later connections wait for that debt instead.
//! - A client that does not read holds [bounded memory](super::unread).
//! - The connection ends when its credentials expire, or its user or virtual host is deleted.
//! - A change of permissions applies to the running consumers before the next message in the inbox.

mod inbox;
mod lifecycle;
mod lingering_close;
pub mod memory;
pub mod output;
mod protocol;
pub(crate) mod socket;

pub use lifecycle::CLOSE_TIMEOUT;
pub use protocol::{Profile, Protocol, Wakeup};

use super::ConnectionHandles;
use super::identity::{ClientIdentity, Revocation};
use super::registry::{ConnectionInfo, ConnectionOrigin};
use inbox::SessionInbox;
use lifecycle::{Lifecycle, LoopEnd, Timeout};
use lingering_close::lingering_close;
use socket::{ClientSocket, READ_MAX, Readiness};
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::cluster::wire::ToSession;
use warren_node_core::reclaim::spare::SpareUse;
use warren_node_core::stats::connection::ConnectionStatus;
use warren_session_host::{LoginError, ProtocolSession as _, Stage};

/// Delay before blocked input is retried if no event will end its wait, such as the wait for a turn.
pub(super) const BLOCKED_RETRY_DELAY: Duration = Duration::from_millis(10);

/// A connection whose input no protocol has consumed yet.
pub struct Accepted<S> {
    handles: Arc<ConnectionHandles>,
    socket: ClientSocket<S>,
    lifecycle: Lifecycle,
    inbox: SessionInbox,
}

/// Registers one accepted connection, and serves it until it ends. `start` creates the protocol's
/// state.
///
/// Returns the connection if the protocol [declines](Protocol::declines) it. It is then still
/// registered, and must be passed to [`take_over`].
pub(super) fn serve<S: AsyncRead + AsyncWrite + Unpin, P: Protocol>(
    handles: Arc<ConnectionHandles>,
    stream: S,
    origin: ConnectionOrigin,
    start: impl FnOnce(ClientIdentity, &ConnectionOrigin) -> P,
) -> impl Future<Output = Option<Box<Accepted<S>>>> {
    let (lifecycle, inbox) = Lifecycle::start(handles.clone(), P::PROFILE, origin);
    // The box keeps a second copy of these parts out of the connection's future.
    let accepted = Box::new(Accepted {
        handles,
        socket: ClientSocket::new(stream),
        lifecycle,
        inbox: SessionInbox::new(inbox),
    });
    take_over(accepted, start)
}

/// Like [`serve`], but keeps the connection's input, inbox and handshake timeout.
pub(super) async fn take_over<S: AsyncRead + AsyncWrite + Unpin, P: Protocol>(
    accepted: Box<Accepted<S>>,
    start: impl FnOnce(ClientIdentity, &ConnectionOrigin) -> P,
) -> Option<Box<Accepted<S>>> {
    // The session is fully released before the lingering close, so a slow client delays nothing
    // else.
    let stream = {
        // The braces free the box now, instead of when the connection ends.
        let mut connection = Connection::new(*{ accepted }, start);
        let end = tokio::select! {
            biased;
            end = connection.lifecycle.killed() => Some(end),
            end = connection.run() => end,
        };
        let Some(end) = end else {
            return Some(Box::new(connection.hand_over()));
        };
        connection.finish(end)
    };
    if let Some(stream) = stream {
        lingering_close(stream, CLOSE_TIMEOUT).await;
    }
    None
}

struct Connection<S, P> {
    handles: Arc<ConnectionHandles>,
    socket: ClientSocket<S>,
    lifecycle: Lifecycle,
    protocol: P,
    inbox: SessionInbox,
}

impl<S: AsyncRead + AsyncWrite + Unpin, P: Protocol> Connection<S, P> {
    fn new(
        accepted: Accepted<S>,
        start: impl FnOnce(ClientIdentity, &ConnectionOrigin) -> P,
    ) -> Self {
        let mut lifecycle = accepted.lifecycle;
        lifecycle.profile = P::PROFILE;
        let mut protocol = start(lifecycle.initial_identity(), &lifecycle.origin);
        lifecycle.via = protocol.identity().via;
        Self {
            protocol,
            handles: accepted.handles,
            socket: accepted.socket,
            lifecycle,
            inbox: accepted.inbox,
        }
    }

    fn hand_over(self) -> Accepted<S> {
        Accepted {
            handles: self.handles,
            socket: self.socket,
            lifecycle: self.lifecycle,
            inbox: self.inbox,
        }
    }

    /// Runs the event loop. Returns the event that ended the connection, or `None` if the protocol
    /// has declined it.
    async fn run(&mut self) -> Option<LoopEnd> {
        let (mut messages, mut loss) = (Vec::new(), None);
        loop {
            let mut end = match self.wait(&mut messages).await {
                Ok(ready) => {
                    let wakeup = Wakeup {
                        now: Instant::now(),
                        has_input: ready.input || !messages.is_empty(),
                        is_timer: ready.timer,
                    };
                    self.iterate(&mut messages, wakeup);
                    if self.protocol.declines() {
                        return None;
                    }
                    self.check_end(wakeup)
                }
                // The client has left after its close, but its publishes must still complete.
                Err(_) if self.lifecycle.is_ending() => {
                    self.socket.discard_output();
                    continue;
                }
                Err(error) => {
                    // A wait for a count of bytes outlasts the waiver.
                    if self.protocol.throttle().waive() || self.has_released_input() {
                        self.continue_without_socket(&mut messages);
                        // That input may have had the client's close.
                        if self.lifecycle.is_ending() || self.has_released_input() {
                            continue;
                        }
                    }
                    Some(LoopEnd::Io(error))
                }
            };
            if matches!(end, Some(LoopEnd::Eof | LoopEnd::Io(_)))
                && loss.is_none()
                && self.protocol.handle_socket_loss()
            {
                loss = end;
                end = self.continue_without_socket(&mut messages);
            }
            if end.is_some() {
                return loss.or(end);
            }
        }
    }

    /// Runs the iteration that sends the work with which the session has begun to end.
    fn continue_without_socket(&mut self, messages: &mut Vec<InboxMessage>) -> Option<LoopEnd> {
        self.socket.discard_output();
        let wakeup = Wakeup {
            now: Instant::now(),
            has_input: true,
            is_timer: false,
        };
        self.iterate(messages, wakeup);
        self.check_end(wakeup)
    }

    /// Releases the session. Returns the stream if the client may still need to read the final
    /// output.
    fn finish(mut self, end: LoopEnd) -> Option<S> {
        self.report_counters(Instant::now());
        self.lifecycle.withdraw();
        self.protocol.disconnect();
        let is_finished = self.is_finished();
        let refused_vhost = self.protocol.identity().take_refused_vhost();
        let mut session = self.protocol.session().view();
        session.vhost = refused_vhost.as_deref().unwrap_or(session.vhost);
        self.lifecycle.finish(&session, end);
        let id = self.protocol.identity().id;
        match self.protocol.into_unfinished_publisher() {
            Some(publisher) => publisher.finish_settlements(self.inbox.into_receiver()),
            None => self.handles.messenger.unregister_session(id),
        }
        is_finished.then(|| self.socket.into_stream())
    }

    /// Writes pending output and waits for the next event.
    async fn wait(&mut self, messages: &mut Vec<InboxMessage>) -> io::Result<Readiness> {
        let (wants_input, can_continue) = (self.wants_input(), self.can_continue());
        let is_reading = self.client_is_reading();
        let is_output_awaited =
            !is_reading || self.stage() == Stage::Closed || self.protocol.awaits_empty_output();
        let has_unread_deadline = self.protocol.unread().deadline().is_some();
        let deadline = self.next_deadline();
        self.socket.set_deadline(deadline);
        if can_continue {
            tokio::task::yield_now().await;
        }
        poll_fn(|cx| {
            let out = self.protocol.session().out();
            let ready = self.socket.poll(out, wants_input, cx)?;
            let has_messages = self.inbox.poll_take(is_reading, messages, cx);
            // Neither writing nor deferring a delivery ends the wait.
            let is_released = self.lifecycle.memory.release_drained(out);
            if is_released || !is_reading || self.socket.is_full() {
                self.report_memory();
            }
            let has_events = self.protocol.poll_operations(cx) || has_messages;
            let has_room = ready.caught_up || (ready.drained && is_output_awaited);
            // The output may have become unread only in this poll.
            let has_new_deadline =
                !has_unread_deadline && self.protocol.unread().deadline().is_some();
            if ready.input
                || ready.timer
                || has_new_deadline
                || has_events
                || has_room
                || can_continue
            {
                Poll::Ready(Ok(ready))
            } else {
                // No iteration follows the last write.
                self.report_traffic();
                Poll::Pending
            }
        })
        .await
    }

    fn iterate(&mut self, messages: &mut Vec<InboxMessage>, wakeup: Wakeup) {
        let now = wakeup.now;
        self.protocol.tick(now, self.socket.tick(now));
        if self.protocol.identity().has_expired(now) {
            self.revoke(Revocation::Expired);
        }
        let is_reading = self.client_is_reading();
        self.protocol.begin_iteration(now, is_reading);
        self.review_access();
        for message in messages.drain(..) {
            // A closing session ignores its input.
            if matches!(message, InboxMessage::Close(_)) && self.protocol.throttle().waive() {
                self.protocol.process(&mut self.socket, wakeup);
            }
            self.handle_message(message);
        }
        self.protocol.process(&mut self.socket, wakeup);
        let (sent_bytes, heard_at) = (self.socket.sent_bytes(), self.socket.last_read());
        self.protocol
            .unread()
            .record_traffic(now, sent_bytes, heard_at);
        self.deliver_from_streams();
        let is_reading = self.client_is_reading();
        self.protocol.make_reservations(is_reading);
        self.protocol.end_iteration(wakeup);
        let (session, identity) = self.protocol.parts();
        identity.update_usage(&session.view());
        self.release_idle_buffers(now);
        self.report_counters(now);
        self.track_stage();
        if self.socket.is_at_eof() || self.lifecycle.is_ending() {
            self.protocol.throttle().waive();
        }
        if let Some(registration) = &mut self.lifecycle.registration {
            let channels = self.protocol.session().view().channels as u64;
            registration.report_iteration(channels, || self.protocol.gauges());
            registration.report_deliveries(|| self.protocol.holds_deliveries());
        }
    }

    /// Returns the event that ends the connection after this iteration, if there is one.
    fn check_end(&mut self, wakeup: Wakeup) -> Option<LoopEnd> {
        if let Err(stalled) = self.protocol.unread().check(wakeup.now) {
            return Some(LoopEnd::Aborted(stalled.to_string()));
        }
        if wakeup.is_timer
            && let Err(timeout) = self.check_timeouts()
        {
            return Some(LoopEnd::Aborted(timeout.to_string()));
        }
        if self.is_finished() {
            return Some(LoopEnd::Finished);
        }
        (self.socket.is_at_eof()
            && !self.can_continue()
            && !self.lifecycle.is_ending()
            && !self.has_released_input())
        .then_some(LoopEnd::Eof)
    }

    /// Returns whether publishes that a rate has held back are about to be processed.
    fn has_released_input(&mut self) -> bool {
        let awaits_window = self.protocol.input_max().is_none();
        let throttle = self.protocol.throttle();
        throttle.is_releasing() && (awaits_window || throttle.retry_at().is_some())
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the protocol handles all other messages"
    )]
    fn handle_message(&mut self, message: InboxMessage) {
        match message {
            InboxMessage::Describe(detail, reply) => self.describe(detail, reply),
            InboxMessage::Close(reason) => self.protocol.close(&reason),
            InboxMessage::LoginChecked(result) => self.protocol.complete_login(result),
            message => {
                // These waits have deadlines of their own, which progress restarts.
                if let InboxMessage::Queue(ToSession::Held { .. })
                | InboxMessage::ProposalsAwaited = message
                {
                    self.lifecycle.extend_cleanup();
                }
                let (session, identity) = self.protocol.parts();
                if let Some(revocation) = identity.revocation(&message, &session.view()) {
                    self.revoke(revocation);
                } else if let InboxMessage::PermissionsChanged | InboxMessage::TableReplaced =
                    message
                {
                    identity.request_review();
                    self.review_access();
                }
                self.protocol.handle_message(message, &mut self.socket);
            }
        }
    }

    fn revoke(&mut self, revocation: Revocation) {
        match (revocation, self.stage()) {
            (Revocation::UserDeleted(user), Stage::Login) => self
                .protocol
                .complete_login(Err(LoginError::UserDeleted(user))),
            (expired @ Revocation::Expired, _) => self.protocol.close_expired(&expired.to_string()),
            (revocation, _) => self.protocol.close(&revocation.to_string()),
        }
    }

    /// Applies the user's permissions to the running connection, if they may have changed.
    fn review_access(&mut self) {
        if self.protocol.identity().take_due_review()
            && !matches!(self.stage(), Stage::Ending | Stage::Closing | Stage::Closed)
            && let Err(refusal) = self.protocol.review_access()
        {
            let identity = self.protocol.identity();
            let refusal = identity.audit_refusal("connection.review", "", refusal);
            self.protocol.close(&refusal.text);
        }
    }

    /// Sends the connection's status to the admin API.
    fn describe(&mut self, detail: ConnectionDetail, reply: oneshot::Sender<ConnectionStatus>) {
        let now = Instant::now();
        self.protocol.tick(now, self.socket.tick(now));
        let (mut status, period) = self.socket.status(self.protocol.session().out(), now);
        let is_throttled =
            self.protocol.throttle().has_waited_recently() || self.socket.holds_output();
        let state = match self.stage() {
            Stage::Ending | Stage::Closing | Stage::Closed => "closing",
            _ if self.protocol.is_blocked() => "blocked",
            _ if is_throttled => "flow",
            Stage::Connected | Stage::Handshake | Stage::Login | Stage::Running => "running",
        };
        status.state = state.to_owned();
        status.channel_count = self.protocol.session().view().channels as u64;
        if let Some(registration) = &mut self.lifecycle.registration {
            registration.report_on_request(self.protocol.gauges());
        }
        self.protocol.describe(status, period, detail, reply);
    }

    fn deliver_from_streams(&mut self) {
        let before = self.protocol.session().out().len();
        let held = self.protocol.waiting_delivery_bytes();
        let is_behind = self.socket.is_full() || held > 0;
        let waiting = self.protocol.deliver_from_streams(&self.socket, is_behind);
        let written = self.protocol.session().out().len() - before;
        self.socket.record_deliveries(written);
        let newly_held = self.protocol.waiting_delivery_bytes().saturating_sub(held);
        self.protocol
            .unread()
            .record_stream_turn(written + newly_held as usize, waiting);
    }

    fn release_idle_buffers(&mut self, now: Instant) {
        let spare = self.spare_use();
        if !self.lifecycle.memory.should_release(now, spare) {
            return;
        }
        self.socket.shrink_buffers(self.protocol.session().out());
        self.protocol.release_spare_memory();
        // If the socket accepts the new output at once, no iteration follows to release its buffer.
        if !self.socket.is_full() && !self.protocol.session().out().is_empty() {
            let spare = self.spare_use();
            self.lifecycle.memory.review.schedule(now, spare);
        }
    }

    fn spare_use(&mut self) -> SpareUse {
        let buffer_bytes = self.socket.buffer_bytes(self.protocol.session().out());
        SpareUse {
            bytes: buffer_bytes + self.protocol.spare_bytes(),
            transferred: self.socket.transferred_bytes(),
        }
    }

    /// Adds the session's new counts to the node's counters.
    fn report_counters(&mut self, now: Instant) {
        self.report_memory();
        if self.lifecycle.report_counts(self.protocol.counts(), now) {
            self.protocol.report_routing(now);
        }
        self.report_traffic();
    }

    fn report_traffic(&mut self) {
        let bytes = self.socket.report_traffic(&self.handles.registry);
        self.lifecycle.report_traffic(bytes);
    }

    /// Reports the memory that this connection holds, apart from its publisher and stream batches.
    fn report_memory(&mut self) {
        let socket = self.socket.memory(self.protocol.session().out());
        let unread =
            socket.required + self.inbox.deferred_bytes() + self.protocol.waiting_delivery_bytes();
        self.protocol.unread().set_unread(unread);
        let unfinished = self.protocol.unfinished_bytes();
        self.lifecycle.memory.report(unfinished, socket.reclaimable);
    }

    fn track_stage(&mut self) {
        if self.lifecycle.track(&self.protocol.session().view()) {
            let negotiated = ConnectionInfo {
                is_external_user: !self.protocol.identity().principal().is_internal(),
                ..self.protocol.negotiated()
            };
            self.lifecycle
                .open(&self.protocol.session().view(), negotiated);
            let vhost = self.protocol.session().view().vhost;
            let owner = self.handles.alarms.memory.owner(vhost);
            self.lifecycle.memory.assign(&owner);
            let wait = self.handles.publish.quotas.handshake_wait(vhost);
            self.protocol.unread().assign(&owner);
            self.protocol.opened();
            // Links and the sessions of the HTTP API await the outcomes of their publishes.
            if !wait.is_zero() && self.lifecycle.origin.local.is_some() {
                self.socket.hold_output(wait);
            }
        }
        if self.socket.holds_output()
            && matches!(self.stage(), Stage::Ending | Stage::Closing | Stage::Closed)
        {
            self.socket.release_output();
        }
    }

    fn next_deadline(&mut self) -> Instant {
        if let Some(urgent) = self.protocol.retry_at() {
            return urgent;
        }
        let deadlines = match self.lifecycle.deadline() {
            Some(limit) if !self.lifecycle.is_ending() => return limit,
            Some(limit) => [self.protocol.deadline(), Some(limit), None, None],
            None => [
                self.protocol.deadline(),
                self.protocol.identity().principal().expires_at(),
                self.protocol.unread().deadline(),
                self.lifecycle.memory.review.deadline(),
            ],
        };
        let heartbeat = self.socket.heartbeat_deadline(self.protocol.heartbeats());
        deadlines
            .into_iter()
            .flatten()
            .chain(self.protocol.throttle().retry_at())
            .fold(heartbeat, Instant::min)
    }

    /// Sends heartbeats and enforces timeouts.
    fn check_timeouts(&mut self) -> Result<(), Timeout> {
        let wants_input = self.wants_input();
        let is_input_full = !wants_input && !self.socket.is_at_eof();
        if let Err(timeout @ Timeout::Cleanup) = self.lifecycle.check_timeout(is_input_full) {
            let session = self.protocol.session().view();
            self.lifecycle.report_cleanup_timeout(&session);
            // Many clients take a dropped socket for a successful close. For a client that has vanished,
            // this close would only replace the true cause in the log.
            if !self.socket.is_lost() || session.close_cause.is_some() {
                self.protocol.close(&timeout.to_string());
                self.track_stage();
            }
        }
        self.lifecycle.check_timeout(is_input_full)?;
        if !matches!(self.stage(), Stage::Running | Stage::Ending) {
            return Ok(());
        }
        let (heartbeats, session) = (self.protocol.heartbeats(), self.protocol.session());
        match self
            .socket
            .check_heartbeats(session.out(), heartbeats, wants_input)
        {
            Ok(true) => session.heartbeat(),
            Ok(false) => {}
            Err(timeout) => self.protocol.close_silent().ok_or(timeout)?,
        }
        Ok(())
    }

    /// Returns whether to read from the socket. While the protocol is blocked or its login is slow,
    /// reading continues until the buffer is full, so that a disconnect is noticed.
    fn wants_input(&mut self) -> bool {
        if self.lifecycle.is_ending() {
            return false;
        }
        let during_login = || self.lifecycle.is_login_slow().then_some(READ_MAX);
        let input_max = self.protocol.input_max().or_else(during_login);
        input_max.is_some_and(|input_max| {
            let waits = self.protocol.is_blocked() || self.protocol.throttle().retry_at().is_some();
            let input_max = self.lifecycle.memory.input_max(input_max, waits);
            self.socket
                .has_room(self.protocol.session().out(), input_max)
        })
    }

    /// Returns whether the next iteration needs no event.
    fn can_continue(&mut self) -> bool {
        self.protocol.has_yielded()
            && self
                .socket
                .has_room_for_responses(self.protocol.session().out())
    }

    /// Returns whether the client is keeping up with its output.
    fn client_is_reading(&mut self) -> bool {
        self.socket.client_is_reading(self.protocol.session().out())
            && !(self.socket.is_full() && self.protocol.unread().is_congested())
    }

    /// Returns whether the session is closed and all output has been written.
    fn is_finished(&mut self) -> bool {
        self.stage() == Stage::Closed && self.socket.pending(self.protocol.session().out()) == 0
    }

    fn stage(&mut self) -> Stage {
        self.protocol.session().view().stage
    }
}

//! The life of a connection, whatever its protocol: its session id and inbox, the timeouts of its
//! handshake and close, its entry in the registry, its share of the node's counters, and the log
//! and audit records of its login, its opening, and who closed it and why.
//!
//! The driver passes it the session's [`SessionView`] after each iteration.

use super::Profile;
use super::memory::ConnectionMemory;
use crate::ConnectionHandles;
use crate::identity::ClientIdentity;
use crate::registry::{self, ConnectionInfo, ConnectionOrigin, ConnectionTraffic, Registration};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use warren_model::{SessionId, redact};
use warren_node_core::audit::{self, Actor};
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::events::Event;
use warren_node_core::spans;
use warren_node_core::stats::churn::ChurnEvent;
use warren_session_host::{CloseCause, CloseInitiator, MessageCounts, SessionView, Stage};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a closing connection waits for the client's response, or for the client to read the
/// remaining output.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client's close may wait for its resources to be released. Slightly longer than the
/// command timeout.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(12);

/// The event that ended a connection's event loop.
pub(crate) enum LoopEnd {
    /// The session has closed, and its output is written.
    Finished,
    /// The client closed its socket.
    Eof,
    /// Reading or writing failed.
    Io(std::io::Error),
    /// The node dropped the socket for this reason.
    Aborted(String),
}

/// The reason to give up on a client that does not proceed.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Timeout {
    #[error("handshake timed out")]
    Handshake,
    #[error("the client sent too much data before its login completed")]
    LoginInput,
    #[error("missed heartbeats from client, timeout: {0}s")]
    Heartbeats(u16),
    #[error("timed out waiting for queues to release the connection")]
    Cleanup,
    #[error("timed out waiting for {0}")]
    CloseResponse(&'static str),
}

/// One connection's relation to the rest of the node.
pub(crate) struct Lifecycle {
    handles: Arc<ConnectionHandles>,
    pub(crate) profile: &'static Profile,
    /// The protocol in the audit log.
    pub(crate) via: &'static str,
    id: SessionId,
    pub(crate) origin: ConnectionOrigin,
    /// The sending end of the inbox.
    sender: mpsc::UnboundedSender<InboxMessage>,
    /// Aborts this connection when notified.
    kill: Arc<Notify>,
    stage: Stage,
    /// When the timeout of the handshake, or of the current closing stage, began.
    since: Instant,
    registered: bool,
    /// Set from the end of the handshake until [`Self::withdraw`].
    pub(crate) registration: Option<Registration>,
    /// Whether the login result has been counted and logged.
    login_reported: bool,
    pub(crate) memory: ConnectionMemory,
    /// The session's message counts as last added to the node's counters.
    reported_counts: MessageCounts,
    /// The span of the whole connection, if traces are exported.
    span: tracing::Span,
}

impl Lifecycle {
    /// Registers the session of a connection that was just accepted, and returns its inbox.
    pub(crate) fn start(
        handles: Arc<ConnectionHandles>,
        profile: &'static Profile,
        origin: ConnectionOrigin,
    ) -> (Self, mpsc::UnboundedReceiver<InboxMessage>) {
        let (sender, inbox) = mpsc::unbounded_channel();
        let lifecycle = Self {
            id: handles.messenger.register_session(sender.clone()),
            memory: ConnectionMemory::new(handles.alarms.clone()),
            handles,
            profile,
            via: profile.protocol.audit_name(),
            origin,
            sender,
            kill: Arc::default(),
            stage: Stage::Connected,
            since: Instant::now(),
            registered: false,
            registration: None,
            login_reported: false,
            reported_counts: MessageCounts::default(),
            span: tracing::Span::none(),
        };
        (lifecycle, inbox)
    }

    /// Returns the identity with which the connection starts.
    pub(crate) fn initial_identity(&self) -> ClientIdentity {
        let (handles, inbox) = (self.handles.clone(), self.sender.clone());
        ClientIdentity::new(
            handles,
            self.id,
            self.profile.protocol,
            self.origin.peer,
            inbox,
        )
    }

    /// Completes when an operator's close has been ignored for too long.
    pub(crate) fn killed(&self) -> impl Future<Output = LoopEnd> + use<> {
        let kill = self.kill.clone();
        async move {
            kill.notified().await;
            LoopEnd::Aborted("closed by an operator; the client did not respond".to_owned())
        }
    }

    /// Follows the session's stage. Returns true if the connection must now [`Self::open`].
    pub(crate) fn track(&mut self, session: &SessionView<'_>) -> bool {
        let previous = std::mem::replace(&mut self.stage, session.stage);
        // The time that the server spends on the login does not count against the client.
        let restarts = previous == Stage::Login || self.stage != Stage::Handshake;
        if previous != self.stage && restarts {
            self.since = Instant::now();
        }
        if !self.login_reported
            && let Some(succeeded) = session.login_succeeded
        {
            self.login_reported = true;
            self.report_login(session, succeeded);
        }
        // A client that does not wait for responses can open and close within one iteration. Only
        // its virtual host then shows that it was admitted.
        let has_opened = self.stage == Stage::Running || !session.vhost.is_empty();
        !self.registered && has_opened
    }

    /// Returns whether the client waits for the response to its close.
    pub(crate) fn is_ending(&self) -> bool {
        self.stage == Stage::Ending
    }

    /// Restarts the wait of a client's close, because a busy leader still works on its publishes.
    pub(crate) fn extend_cleanup(&mut self) {
        if self.is_ending() {
            self.since = Instant::now();
        }
    }

    /// Returns when [`Self::check_timeout`] is due, unless the connection is running.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self.stage {
            Stage::Connected | Stage::Handshake => Some(self.since + HANDSHAKE_TIMEOUT),
            Stage::Login => Some(Instant::now() + HANDSHAKE_TIMEOUT),
            Stage::Running => None,
            Stage::Ending => Some(self.since + CLEANUP_TIMEOUT),
            Stage::Closing | Stage::Closed => Some(self.since + CLOSE_TIMEOUT),
        }
    }

    /// Returns whether the server has been working on the login for as long as a handshake may take.
    pub(crate) fn is_login_slow(&self) -> bool {
        self.stage == Stage::Login && self.since.elapsed() >= HANDSHAKE_TIMEOUT
    }

    /// Fails if the handshake or the close has taken too long.
    pub(crate) fn check_timeout(&self, is_input_full: bool) -> Result<(), Timeout> {
        let is_overdue = self.deadline().is_some_and(|at| at <= Instant::now());
        match self.stage {
            // A client that fills the read buffer during a slow login is no longer read from, so its
            // disconnect would go unnoticed.
            Stage::Login if is_input_full && self.is_login_slow() => Err(Timeout::LoginInput),
            Stage::Login | Stage::Running => Ok(()),
            _ if !is_overdue => Ok(()),
            Stage::Connected | Stage::Handshake => Err(Timeout::Handshake),
            Stage::Ending => Err(Timeout::Cleanup),
            Stage::Closing | Stage::Closed => {
                Err(Timeout::CloseResponse(self.profile.close_response))
            }
        }
    }

    /// Logs a [`Timeout::Cleanup`], which the client's own close or lost socket can hide in the last line.
    pub(crate) fn report_cleanup_timeout(&self, session: &SessionView<'_>) {
        tracing::warn!(
            peer = %self.origin.peer,
            user = self.logged_user(session),
            vhost = session.vhost,
            client = session.client,
            session = %self.id,
            "timed out finishing the work of a closing connection; any unconfirmed publishes may be lost"
        );
    }

    /// Counts and logs the login result. A refused client is told only that the reason is in the
    /// log.
    fn report_login(&self, session: &SessionView<'_>, succeeded: bool) {
        let (user, reason) = match session.refused_login {
            None => (session.user, String::new()),
            Some(reason) => redact::refused_login(session.user, reason),
        };
        // Sessions opened by the HTTP API reuse a login that it has already counted.
        if let Some(local) = self.origin.local {
            self.handles
                .access
                .count_login(self.profile.login, succeeded);
            self.handles.cluster.events.emit(|| {
                let origin = &self.origin;
                let error = (!succeeded).then_some(reason.as_str());
                Event::login(user, origin.peer, self.profile.protocol.name(), error)
                    .with("connection_name", self.name())
                    .with("connection_type", "network")
                    .with("auth_mechanism", session.mechanism)
                    .with("ssl", origin.tls.is_some())
                    .with_local(local)
            });
        }
        if session.refused_login.is_some() {
            let (actor, reason) = (self.actor(session), reason.as_str());
            audit::login_refused(&actor, reason);
            tracing::warn!(peer = %self.origin.peer, user = actor.user, client = session.client, reason, "{} login refused", self.profile.log_name);
        }
    }

    fn name(&self) -> String {
        let node = &self.handles.cluster.local.config.name;
        registry::name(node, self.id.number, &self.origin)
    }

    /// Lists and logs a connection that has completed its handshake. `negotiated` has the details
    /// that `session` lacks.
    pub(crate) fn open(&mut self, session: &SessionView<'_>, negotiated: ConnectionInfo) {
        self.registered = true;
        let info = ConnectionInfo {
            number: self.id.number,
            name: self.name(),
            protocol: self.profile.protocol,
            heartbeat_s: session.heartbeat_s,
            user: session.user.to_owned(),
            vhost: session.vhost.to_owned(),
            mechanism: session.mechanism.to_owned(),
            ..negotiated
        };
        let (inbox, kill) = (self.sender.clone(), self.kill.clone());
        self.registration = Some(
            self.handles
                .registry
                .insert(info, &self.origin, inbox, kill),
        );
        self.handles
            .counters
            .churn
            .count(ChurnEvent::ConnectionOpened, 1);
        let actor = self.actor(session);
        audit::connected(&actor, session.vhost, session.client);
        let protocol = self.profile.protocol.audit_name();
        self.span = spans::connection(protocol, &actor.user, session.vhost, &actor.peer);
        tracing::info!(
            peer = %self.origin.peer,
            user = session.user,
            vhost = session.vhost,
            client = session.client,
            session = %self.id,
            "connection opened"
        );
    }

    /// Adds the session's new counts to the node's counters. Returns whether there were any.
    pub(crate) fn report_counts(&mut self, counts: MessageCounts, now: Instant) -> bool {
        let before = std::mem::replace(&mut self.reported_counts, counts);
        if counts != before {
            let vhost = self.registration.as_ref().map(Registration::vhost);
            self.handles.counters.count_messages(
                self.profile.protocol,
                vhost,
                counts - before,
                now,
            );
        }
        counts != before
    }

    /// Gives the registry the bytes received and sent, with the counts that were last reported.
    pub(crate) fn report_traffic(&mut self, bytes: (u64, u64)) {
        if let Some(registration) = &mut self.registration {
            registration.report_traffic(ConnectionTraffic::new(&self.reported_counts, bytes));
        }
    }

    /// Removes the connection from the registry, before its session releases its resources.
    pub(crate) fn withdraw(&mut self) {
        self.memory.report(0, 0);
        if self.registration.take().is_some() {
            self.handles
                .counters
                .churn
                .count(ChurnEvent::ConnectionClosed, 1);
        }
    }

    /// Logs the end of the session. The first close that either side sent is its
    /// cause. Many clients then drop the socket instead of completing the exchange, which must not
    /// be mistaken for their own decision.
    pub(crate) fn finish(self, session: &SessionView<'_>, end: LoopEnd) {
        let close = session.close_cause.cloned();
        let is_orderly = close.is_some();
        let cause = close.unwrap_or_else(|| end.into_cause(self.profile.close_request));
        let (closed_by, is_normal) = match cause.initiator {
            CloseInitiator::Client => (
                "client",
                is_orderly && [0, self.profile.success_code].contains(&cause.code),
            ),
            CloseInitiator::Server => (
                "broker",
                cause.code == self.profile.forced_code && self.handles.cluster.local.is_stopping(),
            ),
        };
        macro_rules! log {
            ($level:ident, $message:literal) => {
                tracing::$level!(
                    peer = %self.origin.peer,
                    user = self.logged_user(session),
                    vhost = session.vhost,
                    client = session.client,
                    session = %self.id,
                    closed_by,
                    code = (cause.code != 0).then_some(cause.code),
                    reason = cause.text,
                    $message
                )
            };
        }
        if self.registered {
            let is_by_client = cause.initiator == CloseInitiator::Client;
            let reason = if is_normal && is_by_client {
                "closed"
            } else {
                &cause.text
            };
            self.span.record("reason", reason);
            audit::disconnected(&self.actor(session), session.vhost, reason);
            if is_normal {
                log!(info, "connection closed");
            } else {
                log!(warn, "connection closed");
            }
            return;
        }
        // A load balancer's check connects and sends nothing. A refused login is already logged.
        let is_probe =
            session.stage == Stage::Connected && cause.initiator == CloseInitiator::Client;
        if is_probe || is_normal || session.refused_login.is_some() {
            log!(debug, "connection closed before it was opened");
        } else {
            log!(warn, "connection closed before it was opened");
        }
    }

    /// Returns the user name to log. During the handshake it is unverified client input.
    fn logged_user<'a>(&self, session: &SessionView<'a>) -> &'a str {
        match self.registered {
            true => session.user,
            false => redact::user_name(session.user),
        }
    }

    /// Returns the client's identity for the audit log.
    fn actor(&self, session: &SessionView<'_>) -> Actor {
        Actor::of_client(self.logged_user(session), self.origin.peer, self.via)
    }
}

impl LoopEnd {
    /// Explains the end of a connection on which neither side sent a close.
    fn into_cause(self, close: &str) -> CloseCause {
        match self {
            Self::Finished => CloseCause::by_server(0, "login refused"),
            Self::Eof => {
                CloseCause::by_client(0, format!("client closed the socket without {close}"))
            }
            Self::Io(error) => CloseCause::by_client(0, format!("socket failed: {error}")),
            Self::Aborted(reason) => CloseCause::by_server(0, reason),
        }
    }
}

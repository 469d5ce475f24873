//! Logs and audits the life of a connection: its login, its opening, and who closed it and why.

use super::Connection;
use crate::auth::audit::{self, Actor};
use crate::auth::login::counts::LoginProtocol;
use crate::connection::registry;
use crate::events::Event;
use crate::spans;
use warren_protocol::CONNECTION_FORCED;
use warren_session::{CloseCause, CloseInitiator, Host as _, Phase};

/// The reply code of a close without an error.
const REPLY_SUCCESS: u16 = 200;

/// The event that ended a connection's event loop.
pub(super) enum LoopEnd {
    /// The session has closed, and its output is written.
    Finished,
    /// The client closed its socket.
    Eof,
    /// Reading or writing failed.
    Io(std::io::Error),
    /// The node dropped the socket for this reason.
    Aborted(String),
}

impl<S> Connection<S> {
    /// Counts and logs the login result. A refused client is told only that the reason is in the
    /// log.
    pub(super) fn report_login(&self, succeeded: bool) {
        // Sessions opened by the HTTP API reuse a login that it has already counted.
        if let Some(local) = self.origin.local {
            self.handles
                .access
                .count_login(LoginProtocol::Amqp, succeeded);
            self.handles.cluster.events.emit(|| {
                let (session, origin) = (&self.session, &self.origin);
                let error = (!succeeded).then(|| session.refused_login().unwrap_or_default());
                Event::login(session.user(), origin.peer, "AMQP 0-9-1", error)
                    .with(
                        "connection_name",
                        registry::name(self.client.number(), origin),
                    )
                    .with("connection_type", "network")
                    .with("auth_mechanism", session.mechanism())
                    .with("ssl", origin.tls.is_some())
                    .with_local(local)
            });
        }
        if let Some(reason) = self.session.refused_login() {
            let actor = self.actor();
            audit::login_refused(&actor, reason);
            tracing::warn!(peer = %self.origin.peer, user = actor.user, client = self.session.client(), reason, "AMQP login refused");
        }
    }

    pub(super) fn report_opened(&mut self) {
        let actor = self.actor();
        audit::connected(&actor, self.session.vhost(), self.session.client());
        self.span = spans::connection(&actor.user, self.session.vhost(), &actor.peer);
        self.client.start_logging(&self.session);
        self.client.start_events(&self.session);
        tracing::info!(
            peer = %self.origin.peer,
            user = self.session.user(),
            vhost = self.session.vhost(),
            client = self.session.client(),
            session = %self.client.session(),
            "connection opened"
        );
    }

    pub(super) fn report_closed(&self, end: LoopEnd) {
        let is_orderly = self.session.close_cause().is_some();
        // The first connection.close is the cause. Many clients then drop the socket instead of
        // completing the exchange, which must not be mistaken for their own decision.
        let cause = self.session.close_cause().cloned();
        let cause = cause.unwrap_or_else(|| end.into_cause());
        let (closed_by, is_normal) = match cause.initiator {
            CloseInitiator::Client => (
                "client",
                is_orderly && matches!(cause.code, 0 | REPLY_SUCCESS),
            ),
            CloseInitiator::Server => (
                "broker",
                cause.code == CONNECTION_FORCED && self.handles.cluster.local.is_stopping(),
            ),
        };
        macro_rules! log {
            ($level:ident, $message:literal) => {
                tracing::$level!(
                    peer = %self.origin.peer,
                    user = self.session.user(),
                    vhost = self.session.vhost(),
                    client = self.session.client(),
                    session = %self.client.session(),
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
            audit::disconnected(&self.actor(), self.session.vhost(), reason);
            if is_normal {
                log!(info, "connection closed");
            } else {
                log!(warn, "connection closed");
            }
            return;
        }
        // A load balancer's check connects and sends nothing. A refused login is already logged.
        let is_probe =
            self.session.phase() == Phase::Header && cause.initiator == CloseInitiator::Client;
        if is_probe || is_normal || self.session.refused_login().is_some() {
            log!(debug, "connection closed before it was opened");
        } else {
            log!(warn, "connection closed before it was opened");
        }
    }

    /// Returns the client's identity for the audit log.
    fn actor(&self) -> Actor {
        Actor {
            user: self.session.user().to_owned(),
            peer: self.origin.peer.to_string(),
            via: "amqp",
        }
    }
}

impl LoopEnd {
    /// Explains the end of a connection on which neither side sent connection.close.
    fn into_cause(self) -> CloseCause {
        match self {
            Self::Finished => CloseCause::by_server(0, "login refused"),
            Self::Eof => {
                CloseCause::by_client(0, "client closed the socket without connection.close")
            }
            Self::Io(error) => CloseCause::by_client(0, format!("socket failed: {error}")),
            Self::Aborted(reason) => CloseCause::by_server(0, reason),
        }
    }
}

//! The identity of a client of any protocol: its user and virtual host, its share of
//! the connection and channel limits, and the events that end its access.
//!
//! Sessions log in through [`login`]. The driver checks the expiry, updates the usage counts and
//! asks for a [`Revocation`]. After a change of permissions, it has the protocol review its consumers.

mod login;

use super::ConnectionHandles;
use super::topology::own_bindings::OwnBindings;
use futures::FutureExt as _;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use warren_model::command::UserLimit;
use warren_model::{Refusal, SessionId};
use warren_node_core::audit::{self, Actor};
use warren_node_core::auth::limits::{ApiSession, ConnectionLimits, CountedConnection};
use warren_node_core::auth::principal::Principal;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::stats::churn::ChurnEvent;
use warren_node_core::stats::protocol::ClientProtocol;
use warren_routing::Table;
use warren_session_host::{AdmissionError, AdmissionErrorKind, SessionView, Stage};

/// The identity of one connection.
pub struct ClientIdentity {
    pub(super) handles: Arc<ConnectionHandles>,
    pub(super) id: SessionId,
    pub(super) protocol: ClientProtocol,
    /// The protocol in the audit log. It differs from `protocol` for the sessions of the HTTP API.
    pub(super) via: &'static str,
    /// `None` for a client's own connection and for a link.
    pub(super) api_session: Option<ApiSession>,
    pub(super) peer: SocketAddr,
    pub(super) inbox: mpsc::UnboundedSender<InboxMessage>,
    /// The user who has logged in. Until then, it is a user without a name or permissions.
    pub principal: Principal,
    /// Receives the principal of a login or renewal that is being checked.
    next_principal: Option<oneshot::Receiver<Principal>>,
    /// The generation of an authorization backend's answers at the last check.
    answer_generation: u64,
    /// Whether the permissions may have changed since the consumers were last reviewed.
    is_review_due: bool,
    pub(super) own_bindings: OwnBindings,
    /// Empty until the connection is open.
    pub vhost: String,
    /// The existing virtual host that the client was not allowed to open, for the log.
    refused_vhost: Option<Box<str>>,
    /// This connection's entry in the usage counts, while it is open.
    usage: Option<CountedConnection>,
}

/// The reason why a connection has lost its access.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum Revocation {
    #[error("credential expired")]
    Expired,
    #[error("user '{0}' is deleted")]
    UserDeleted(String),
    #[error("vhost '{0}' is deleted")]
    VhostDeleted(String),
}

impl ClientIdentity {
    pub fn new(
        handles: Arc<ConnectionHandles>,
        id: SessionId,
        protocol: ClientProtocol,
        peer: SocketAddr,
        inbox: mpsc::UnboundedSender<InboxMessage>,
    ) -> Self {
        Self {
            handles,
            id,
            protocol,
            via: protocol.audit_name(),
            api_session: None,
            peer,
            inbox,
            principal: Principal::internal(""),
            next_principal: None,
            answer_generation: 0,
            is_review_due: false,
            own_bindings: OwnBindings::default(),
            vhost: String::new(),
            refused_vhost: None,
            usage: None,
        }
    }

    /// Sets the principal of a client inside the broker, which needs no credentials.
    pub fn set_principal(&mut self, principal: Principal) {
        self.principal = principal;
    }

    pub(super) fn principal(&self) -> &Principal {
        &self.principal
    }

    pub(super) fn user(&self) -> &str {
        self.principal.name()
    }

    pub(super) fn vhost(&self) -> &str {
        &self.vhost
    }

    pub(super) fn take_refused_vhost(&mut self) -> Option<Box<str>> {
        self.refused_vhost.take()
    }

    /// Returns the client's identity for the audit log.
    pub(super) fn actor(&self) -> Actor {
        self.principal.actor(self.peer, self.via)
    }

    /// Records a permission refusal in the audit log, unless it is provisional, and returns it.
    pub(super) fn audit_refusal(&self, action: &str, object: &str, refusal: Refusal) -> Refusal {
        if !self.principal.has_open_questions() {
            audit::change_refused(&self.actor(), action, &self.vhost, object, &refusal.text);
        }
        refusal
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        self.principal.expires_at().is_some_and(|at| now >= at)
    }

    /// Lets an authorization backend's answers expire. Returns true if the results of earlier
    /// permission checks may no longer be used.
    pub(super) fn expire_answers(&mut self, now: Instant) -> bool {
        // The review at the end of a renewal needs the answers that the renewal has obtained.
        if self.next_principal.is_some() {
            return false;
        }
        let generation = self.principal.expire_answers(now);
        let has_expired = std::mem::replace(&mut self.answer_generation, generation) != generation;
        self.is_review_due |= has_expired;
        has_expired
    }

    pub(super) fn request_review(&mut self) {
        self.is_review_due = true;
    }

    /// Authorizes (403) receiving the messages of `queue`.
    pub(super) fn check_receiving(&self, table: &Table, queue: &str) -> Result<(), Refusal> {
        let access = &self.handles.access;
        access.check_receiving(table, &self.principal, &self.vhost, queue)
    }

    /// Returns whether the connection's consumers must be reviewed now. A link's permissions are
    /// followed by its [`warren_node_core::auth::link_check::LinkCheck`], which also pauses it.
    pub(super) fn take_due_review(&mut self) -> bool {
        std::mem::take(&mut self.is_review_due)
            && !self.vhost.is_empty()
            && !self.principal.is_preauthenticated()
    }

    /// Returns a 403 refusal if the user may no longer use the connection's virtual host.
    pub(super) fn check_vhost(&self) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        self.principal.check_vhost(&table, &self.vhost)
    }

    /// Returns whether the refusals of a review are final. Otherwise an authorization backend is
    /// asked, and the review is repeated. A backend that does not respond revokes nothing.
    pub(super) fn conclude_review(&self) -> bool {
        if self.principal.has_open_questions() {
            let answers = self.principal.ask_open_questions();
            self.spawn_for_inbox(answers.map(|()| InboxMessage::PermissionsChanged));
            return false;
        }
        !self.principal.is_backend_unavailable()
    }

    /// Returns the reason to end the connection, if `message` reports the deletion of its user or
    /// virtual host.
    #[inline]
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other message reports a deletion"
    )]
    pub fn revocation(
        &self,
        message: &InboxMessage,
        session: &SessionView<'_>,
    ) -> Option<Revocation> {
        let is_logged_in = session.login_succeeded == Some(true);
        let (is_user_deleted, is_vhost_deleted) = match message {
            InboxMessage::UserDeleted(user) => {
                let has_user = is_logged_in || session.stage == Stage::Login;
                (has_user && user == session.user, false)
            }
            InboxMessage::VhostDeleted(vhost) => (false, vhost == session.vhost),
            // A snapshot reports no events. A user who is still logging in may be an external one,
            // whom the table never had.
            InboxMessage::TableReplaced => {
                let table = self.handles.cluster.metadata().table().read();
                let lacks_user = is_logged_in && table.user(session.user).is_none();
                (lacks_user, !table.vhost_exists(session.vhost))
            }
            _ => return None,
        };
        if is_user_deleted && self.principal.is_internal() {
            return Some(Revocation::UserDeleted(session.user.to_owned()));
        }
        (is_vhost_deleted && session.stage == Stage::Running)
            .then(|| Revocation::VhostDeleted(session.vhost.to_owned()))
    }

    /// Checks the connection limits and the user's access, and counts the connection.
    fn admit(&self, vhost: &str) -> Result<Option<CountedConnection>, AdmissionError> {
        let table = self.handles.cluster.metadata().table().read();
        if !table.vhost_exists(vhost) {
            let text = format!("vhost {vhost} not found");
            return Err(AdmissionErrorKind::UnknownVhost.with_text(text));
        }
        // Such a connection has no socket, and must not take the place of a client.
        if self.principal.is_unrestricted_link(&table) {
            return Ok(None);
        }
        let permitted = self.principal.check_vhost(&table, vhost);
        let is_counted = match self.api_session {
            None => true,
            Some(ApiSession::OneRequest) => false,
            Some(ApiSession::ManyRequests) => !self.principal.is_administrator(&table),
        };
        let limits = ConnectionLimits::lookup(&table, vhost, self.user());
        drop(table);
        let access = &self.handles.access;
        let counted = if is_counted {
            access
                .usage
                .open(vhost, self.user(), limits, permitted.is_ok())
                .map_err(|refusal| AdmissionErrorKind::ConnectionLimit.with_text(refusal.text))?
        } else {
            None
        };
        if let Err(Refusal { text: reason, .. }) = permitted {
            if !self.principal.has_open_questions() {
                audit::change_refused(&self.actor(), "connection.open", vhost, "", &reason);
            }
            return Err(AdmissionErrorKind::Forbidden.with_text(reason));
        }
        access.usage_changed();
        Ok(counted)
    }

    /// Checks the user's channel limit, and counts a channel in addition to the `open` ones.
    fn admit_channel(&mut self, open: u64) -> Result<(), Refusal> {
        let handles = &self.handles;
        let limit = {
            let table = handles.cluster.metadata().table().read();
            table.effective_user_limit(self.user(), UserLimit::MaxChannels)
        };
        if let Some(used) = &mut self.usage {
            let closed = used.channels().saturating_sub(open);
            let opened = handles.access.usage.open_channel(used, open, limit);
            handles
                .counters
                .churn
                .count(ChurnEvent::ChannelClosed, closed);
            opened?;
            handles.counters.churn.count(ChurnEvent::ChannelOpened, 1);
            handles.access.usage_changed();
        }
        Ok(())
    }

    /// Updates the connection and channel counts. Called before output is written, so that a close
    /// is counted before the client learns of it.
    pub(super) fn update_usage(&mut self, session: &SessionView<'_>) {
        let Some(used) = self
            .usage
            .as_mut()
            .filter(|_| session.stage == Stage::Running)
        else {
            return self.release_usage();
        };
        let (handles, open) = (&self.handles, session.channels as u64);
        let closed = used.channels().saturating_sub(open);
        handles
            .counters
            .churn
            .count(ChurnEvent::ChannelClosed, closed);
        if handles.access.usage.count_channels(used, open) {
            handles.access.usage_changed();
        }
    }

    /// Removes the connection and its channels from the usage counts.
    pub(super) fn release_usage(&mut self) {
        if let Some(used) = self.usage.take() {
            self.handles
                .counters
                .churn
                .count(ChurnEvent::ChannelClosed, used.channels());
            self.handles.access.usage.close(used);
            self.handles.access.usage_changed();
        }
    }
}

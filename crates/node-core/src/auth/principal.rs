//! The authenticated user of a connection or request, whatever the protocol and the backend.
//!
//! A login returns a [`Principal`], and every permission check is a method on it; see
//! [`super::permissions`]. Only an internal principal reads its rights from the routing table, so
//! an external user never inherits those of an internal user with the same name.
//!
//! The owner of a principal has three duties:
//! - End the connection at [`Principal::expires_at`].
//! - End it when its user is deleted, if [`Principal::is_internal`].
//! - Run checks through [`Principal::decide`], because a backend may have to be asked first.
//!   Otherwise such a backend's users are refused. An owner that asks the open questions itself
//!   must call `Principal::expire_answers` before its checks.

use super::decisions::Decisions;
use super::permissions::PatternCache;
use crate::audit::Actor;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_auth::{Grants, Identity, Scopes};
use warren_links::End;
use warren_model::change::Via;
use warren_routing::Table;

/// The backend name of [`Principal::local_operator`].
const LOCAL_BACKEND: &str = "local";
/// The backend name of [`Principal::internal`].
const INTERNAL_BACKEND: &str = Via::INTERNAL;

/// An authenticated user with tags and permissions. Clones are cheap and share their caches.
#[derive(Clone, Debug)]
pub struct Principal {
    name: Arc<str>,
    backend: &'static str,
    expires_at: Option<Instant>,
    /// The tags of an external user.
    tags: Arc<[String]>,
    pub(super) rights: Rights,
    /// See [`Identity::can_be_looked_up`].
    pub(super) can_be_looked_up: bool,
    /// The client id of an MQTT connection.
    pub(super) client_id: Option<Arc<str>>,
}

/// Where a principal's permissions come from.
#[derive(Clone, Debug)]
pub(super) enum Rights {
    /// The routing table's current permissions for the principal's name.
    Internal(Arc<PatternCache>),
    Scopes(Arc<Scopes>),
    Remote(Arc<Decisions>),
    Link(Arc<LinkRights>),
}

/// The rights of a link's session: those that all of its authors have.
#[derive(Debug)]
pub(super) struct LinkRights {
    /// Empty if only administrators or unknown authors have defined the link.
    pub(super) authors: Vec<Principal>,
    pub(super) end: End,
    pub(super) has_unknown_author: bool,
    pub(super) has_local_source: bool,
}

impl LinkRights {
    /// Returns the authors who restrict the link, which are those who are not administrators now.
    pub(super) fn restricting<'a>(
        &'a self,
        table: &'a Table,
    ) -> impl Iterator<Item = &'a Principal> {
        self.authors
            .iter()
            .filter(|author| !author.is_administrator(table))
    }
}

impl Principal {
    /// Returns the principal of an internal user, without authenticating anybody.
    pub fn internal(name: &str) -> Self {
        Self {
            name: name.into(),
            backend: INTERNAL_BACKEND,
            expires_at: None,
            tags: Arc::default(),
            rights: Rights::Internal(Arc::default()),
            can_be_looked_up: false,
            client_id: None,
        }
    }

    /// Returns an administrator with every permission, for a system user who controls the node's
    /// data directory. The caller must have verified that.
    pub fn local_operator(uid: u32) -> Self {
        let mut scopes = Scopes::default();
        for scope in ["configure:*/*/*", "write:*/*/*", "read:*/*/*"] {
            let added = scopes.add(scope, &|_| None);
            debug_assert!(added.is_ok(), "{scope}");
        }
        Self {
            backend: LOCAL_BACKEND,
            rights: Rights::Scopes(Arc::new(scopes)),
            ..Self::administrator(&format!("uid {uid}"))
        }
    }

    /// Returns a principal that may publish anything, for a message whose permissions are already checked.
    pub(crate) fn authorized_publisher() -> Self {
        Self {
            rights: Self::local_operator(0).rights,
            ..Self::without_rights("")
        }
    }

    /// Sets the value of `{client_id}` in topic permissions.
    pub fn set_client_id(&mut self, client_id: &str) {
        let client_id = self.client_id.insert(client_id.into());
        if let Rights::Internal(patterns) = &mut self.rights {
            *patterns = Arc::new(PatternCache::of_client(client_id.clone()));
        }
    }

    /// Returns whether this is a [`Principal::local_operator`].
    pub fn is_local_operator(&self) -> bool {
        self.backend == LOCAL_BACKEND
    }

    /// Returns whether the broker itself assigns this principal to a session, without credentials.
    pub fn is_preauthenticated(&self) -> bool {
        self.is_link() || self.is_local_operator()
    }

    /// Returns the principal of a link's session.
    pub(super) fn link(name: &str, rights: LinkRights) -> Self {
        Self {
            rights: Rights::Link(Arc::new(rights)),
            ..Self::without_rights(name)
        }
    }

    /// Returns a principal that has the administrator tag and no permissions of its own.
    pub(super) fn administrator(name: &str) -> Self {
        Self {
            tags: ["administrator".to_owned()].into(),
            ..Self::without_rights(name)
        }
    }

    /// Returns a principal without tags or permissions.
    pub fn without_rights(name: &str) -> Self {
        Self {
            name: name.into(),
            backend: "broker",
            expires_at: None,
            tags: Arc::default(),
            rights: Rights::Scopes(Arc::default()),
            can_be_looked_up: false,
            client_id: None,
        }
    }

    /// Returns whether this is the principal of a shovel or federation link.
    pub(crate) fn is_link(&self) -> bool {
        matches!(self.rights, Rights::Link(_))
    }

    /// Returns whether this is the principal of a link that no author's permissions restrict.
    pub fn is_unrestricted_link(&self, table: &Table) -> bool {
        matches!(&self.rights, Rights::Link(link) if link.restricting(table).next().is_none())
    }

    /// Returns the principal for an identity that `backend` has accepted.
    pub(super) fn external(backend: &'static str, identity: Identity, now_ms: u64) -> Self {
        let lifetime = |at_ms: u64| Duration::from_millis(at_ms.saturating_sub(now_ms));
        let expires_at = identity.expires_at_ms.map(lifetime);
        Self {
            name: identity.name.into(),
            backend,
            expires_at: expires_at.and_then(|lifetime| Instant::now().checked_add(lifetime)),
            tags: identity.tags.into(),
            can_be_looked_up: identity.can_be_looked_up,
            client_id: None,
            rights: match identity.grants {
                Grants::Scopes(scopes) => Rights::Scopes(scopes),
                Grants::Remote(authorizer) => {
                    Rights::Remote(Arc::new(Decisions::new(backend, authorizer)))
                }
            },
        }
    }

    /// Replaces the tags and permissions with those of `other`. An internal user's are found by its
    /// name, so the name takes that spelling.
    pub(super) fn with_rights_of(self, other: Self) -> Self {
        Self {
            name: if other.is_internal() {
                other.name
            } else {
                self.name
            },
            tags: other.tags,
            rights: other.rights,
            can_be_looked_up: other.can_be_looked_up,
            ..self
        }
    }

    /// Returns the user name. It may differ from the one that the client sent.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the name of the backend that authenticated the user.
    pub fn backend(&self) -> &'static str {
        self.backend
    }

    /// Returns the backend in which the name identifies this user, unless there was no login. A user
    /// who has the permissions of an internal user is that user.
    pub fn owning_backend(&self) -> Option<&'static str> {
        match self.is_internal() {
            true => Some(INTERNAL_BACKEND),
            false => (!self.is_preauthenticated()).then_some(self.backend),
        }
    }

    /// Returns the user as the audit log and the routing history record it.
    pub fn actor(&self, peer: SocketAddr, via: &'static str) -> Actor {
        Actor {
            backend: self.owning_backend().map(Into::into),
            ..Actor::of_client(self.name(), peer, via)
        }
    }

    /// Returns whether the tags and permissions are those of a user in the routing table.
    pub fn is_internal(&self) -> bool {
        matches!(self.rights, Rights::Internal(_))
    }

    /// Returns whether the login was checked against a user in the routing table.
    pub(super) fn has_internal_login(&self) -> bool {
        self.backend == INTERNAL_BACKEND
    }

    /// Returns when the credentials expire.
    pub fn expires_at(&self) -> Option<Instant> {
        self.expires_at
    }

    /// Returns the user's current tags.
    pub fn tags<'a>(&'a self, table: &'a Table) -> &'a [String] {
        match self.rights {
            Rights::Internal(_) => table.user(&self.name).map_or(&[], |user| &user.tags),
            Rights::Scopes(_) | Rights::Remote(_) | Rights::Link(_) => &self.tags,
        }
    }

    pub(super) fn has_tag(&self, table: &Table, tag: &str) -> bool {
        self.tags(table).iter().any(|own| own == tag)
    }

    /// Returns whether the user currently has the administrator tag.
    pub fn is_administrator(&self, table: &Table) -> bool {
        self.has_tag(table, "administrator")
    }

    /// Returns whether two external users have the same tags and scopes.
    pub(super) fn has_same_scopes(&self, other: &Self) -> bool {
        let sorted = |user: &Self| {
            let scopes = user.scopes().into_iter().flat_map(Scopes::permissions);
            let all = scopes.chain(user.tags.iter().cloned());
            all.collect::<BTreeSet<_>>()
        };
        sorted(self) == sorted(other)
    }

    /// Returns the scopes, if the permissions were determined at login.
    pub fn scopes(&self) -> Option<&Scopes> {
        match &self.rights {
            Rights::Scopes(scopes) => Some(scopes),
            Rights::Internal(_) | Rights::Remote(_) | Rights::Link(_) => None,
        }
    }

    /// Runs `check`, which makes permission checks on this principal, until the backend has
    /// answered everything that it needs. Only then is its result final, so `check` must have no
    /// effect when a permission is missing. Most backends never make this wait.
    pub async fn decide<T>(&self, mut check: impl FnMut() -> T) -> T {
        self.expire_answers(Instant::now());
        loop {
            let result = check();
            if !self.has_open_questions() {
                return result;
            }
            self.ask_open_questions().await;
        }
    }

    /// Returns whether checks may have to wait for a backend.
    pub fn asks_backend(&self) -> bool {
        self.decisions().next().is_some()
    }

    /// Returns whether a check has failed only because the backend could not be asked.
    pub fn is_backend_unavailable(&self) -> bool {
        self.decisions().any(|d| d.is_unavailable())
    }

    /// Returns whether a check has failed only because the backend has not been asked yet.
    pub fn has_open_questions(&self) -> bool {
        self.decisions().any(|d| d.has_open_questions())
    }

    /// Takes the open questions, and returns a future that gets them answered.
    pub fn ask_open_questions(&self) -> impl Future<Output = ()> + Send + use<> {
        let all: Vec<_> = self
            .decisions()
            .map(Decisions::ask_open_questions)
            .collect();
        async move {
            for answers in all {
                answers.await;
            }
        }
    }

    /// Lets the backend's answers expire that are due at `now`. Returns a number that changes when
    /// the results of earlier checks may no longer be used.
    pub fn expire_answers(&self, now: Instant) -> u64 {
        self.decisions().map(|d| d.expire(now)).sum()
    }

    /// Returns the remote answers that this principal's checks depend on.
    fn decisions(&self) -> impl Iterator<Item = &Arc<Decisions>> {
        let users = match &self.rights {
            Rights::Link(link) => &link.authors[..],
            Rights::Internal(_) | Rights::Scopes(_) | Rights::Remote(_) => {
                std::slice::from_ref(self)
            }
        };
        users.iter().filter_map(|user| match &user.rights {
            Rights::Remote(decisions) => Some(decisions),
            Rights::Internal(_) | Rights::Scopes(_) | Rights::Link(_) => None,
        })
    }
}

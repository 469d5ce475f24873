//! Checks that the authors of a shovel or federation link meet its requirements.
//!
//! Invariant: a directory that does not respond neither grants nor revokes anything. A running link
//! keeps the rights that were last looked up, and a new one waits.
//!
//! Cost: an internal author is checked again only after the routing table has changed.

use super::AccessControl;
use super::permissions::Access;
use super::principal::Principal;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_auth::BackendError;
use warren_links::{Denial, Permission, PermissionCheck, PermissionError, Requirement, UserDenial};
use warren_model::author::{Author, ExternalRights};
use warren_model::command::Destination;
use warren_routing::Table;

/// How often an author is looked up in a directory. The backend's cache may answer instead.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// The repeated check of one link.
pub struct LinkCheck {
    access: Arc<AccessControl>,
    authors: Vec<TrackedAuthor>,
    requirements: Vec<Requirement>,
    /// Counts the lookups that found other scopes than the one before.
    scope_changes: u64,
    /// The latest result with its table version, if it depends on nothing else.
    cached: Option<(u64, Result<(), PermissionError>)>,
}

struct TrackedAuthor {
    author: Author,
    /// The result of the latest lookup that had one, and the time of the latest attempt.
    found: Option<(Result<Principal, PermissionError>, Instant)>,
}

impl LinkCheck {
    pub fn new(
        access: Arc<AccessControl>,
        authors: &[Author],
        requirements: Vec<Requirement>,
    ) -> Self {
        let track = |author: &Author| TrackedAuthor {
            author: author.clone(),
            found: None,
        };
        Self {
            access,
            authors: authors.iter().map(track).collect(),
            requirements,
            scope_changes: 0,
            cached: None,
        }
    }

    async fn check_authors(&mut self) -> Result<(), PermissionError> {
        for tracked in &mut self.authors {
            let (user, has_changed) = tracked.refresh(&self.access).await?;
            self.scope_changes += u64::from(has_changed);
            self.access.check_link(&user, &self.requirements).await?;
        }
        Ok(())
    }
}

impl PermissionCheck for LinkCheck {
    fn verify(&mut self) -> BoxFuture<'_, Result<u64, PermissionError>> {
        Box::pin(async move {
            let version = self.access.cluster.metadata().table().version();
            let result = match self.cached.take() {
                Some((checked, result)) if checked == version => result,
                Some(_) | None => self.check_authors().await,
            };
            let is_external = |one: &TrackedAuthor| matches!(one.author, Author::External(_));
            if !self.authors.iter().any(is_external) {
                self.cached = Some((version, result.clone()));
            }
            result.map(|()| self.scope_changes)
        })
    }
}

impl TrackedAuthor {
    /// Returns the author's principal, and whether its scopes have just changed.
    async fn refresh(
        &mut self,
        access: &AccessControl,
    ) -> Result<(Principal, bool), PermissionError> {
        let is_looked_up =
            matches!(&self.author, Author::External(a) if a.rights == ExternalRights::LookedUp);
        let before = match self.found.take() {
            Some((found, at)) if !is_looked_up || at.elapsed() < LOOKUP_INTERVAL => {
                self.found = Some((found.clone(), at));
                return Ok((found?, false));
            }
            Some((found, _)) => found.ok(),
            None => None,
        };
        let found = match (access.author_principal(&self.author).await, &before) {
            (Ok(user), _) => Ok(user),
            (Err(BackendError::Unavailable(_)), Some(before)) => Ok(before.clone()),
            (Err(error), _) => Err(PermissionError::Lookup(error.to_string())),
        };
        self.found = Some((found.clone(), Instant::now()));
        let user = found?;
        let has_changed = before.is_some_and(|before| !before.has_same_scopes(&user));
        Ok((user, has_changed))
    }
}

impl AccessControl {
    /// Checks that `user` meets the requirements of a link.
    ///
    /// # Errors
    /// Describes the first requirement that is not met.
    pub async fn check_link(
        &self,
        user: &Principal,
        requirements: &[Requirement],
    ) -> Result<(), PermissionError> {
        let check = || {
            let table = self.cluster.metadata().table().read();
            // Administrators can grant themselves any permission.
            if user.is_administrator(&table) {
                return Ok(());
            }
            requirements.iter().try_for_each(|requirement| {
                let checked = self.check_requirement(&table, user, requirement);
                let uri_key = requirement.uri_key;
                checked.map_err(|denial| PermissionError::Denied { uri_key, denial })
            })
        };
        user.decide(check).await
    }

    /// Returns whether a stored author is known not to meet the requirements of a link. That is not
    /// known while the author's backend is unavailable.
    pub async fn is_author_refused(&self, author: &Author, requirements: &[Requirement]) -> bool {
        match self.author_principal(author).await {
            Ok(user) => {
                let checked = self.check_link(&user, requirements).await;
                checked.is_err() && !user.is_backend_unavailable()
            }
            Err(BackendError::Refused(_) | BackendError::Rejected(_)) => true,
            Err(BackendError::Unavailable(_)) => false,
        }
    }

    fn check_requirement(
        &self,
        table: &Table,
        user: &Principal,
        Requirement {
            vhost, permission, ..
        }: &Requirement,
    ) -> Result<(), Denial> {
        let require = |is_met: bool, denial| match is_met {
            true => Ok(()),
            false => Err(Denial::User(user.name().to_owned(), denial)),
        };
        let on_queue = |access, name: &str| user.check(table, vhost, access, "queue", name);
        let on_exchange = |access, name: &str, key: &Option<String>| {
            user.check(table, vhost, access, "exchange", name)?;
            let mut keys = key.iter();
            keys.try_for_each(|key| user.check_topic(table, vhost, access, name, key.as_bytes()))
        };
        let checked = match permission {
            Permission::DefineLinks => {
                let exists = !user.is_internal() || table.user(user.name()).is_some();
                require(exists, UserDenial::Deleted)?;
                return require(
                    user.has_tag(table, "policymaker"),
                    UserDenial::NotPolicymaker,
                );
            }
            Permission::Connect => {
                let denial = UserDenial::Vhost(vhost.clone());
                return require(user.may_access_vhost(table, vhost), denial);
            }
            Permission::Impersonate => {
                return require(user.may_impersonate(table), UserDenial::NotImpersonator);
            }
            Permission::KeepRoute => {
                return require(user.is_administrator(table), UserDenial::NotAdministrator);
            }
            Permission::LogInAs(name) => {
                let anonymous = self.cluster.settings().auth.anonymous.as_ref();
                let Some(name) = name.as_ref().or(anonymous.map(|login| &login.user)) else {
                    return Ok(());
                };
                // A directory ignores letter case and surrounding spaces.
                let folded = |name: &str| name.trim().to_lowercase();
                let mut restricted = self.cluster.settings().loopback_users.iter();
                let is_restricted = restricted.any(|other| folded(other) == folded(name))
                    || table
                        .user(name)
                        .is_some_and(|user| self.is_local_password(&user.password_hash));
                return require(!is_restricted, UserDenial::LoopbackUser);
            }
            Permission::ConfigureQueue(name) => on_queue(Access::Configure, name),
            Permission::ReadQueue(name) => self.check_receiving(table, user, vhost, name),
            Permission::WriteQueue(_) if !self.cluster.settings().queue_write_checks => Ok(()),
            Permission::WriteQueue(name) => on_queue(Access::Write, name),
            Permission::ReadExchange(name, key) => on_exchange(Access::Read, name, key)
                .and_then(|()| self.check_event_source(table, user, name))
                .and_then(|()| {
                    let source = Destination::Exchange(name.clone());
                    self.check_declared_bindings(table, user, vhost, &source)
                }),
            Permission::WriteExchange(name, key) => on_exchange(Access::Write, name, key),
        };
        checked.map_err(Denial::Resource)
    }
}

//! The entry points for logins over every protocol. They try the configured backends in order.
//!
//! The first backend that accepts the credentials decides who the user is. A token goes only to
//! backends that check tokens, so it is never hashed, or sent to a service as a password.
//!
//! An external backend that hangs does not hold up the others: the next backend is then tried as
//! well. [`super::responsiveness`] decides when.

use super::FAILURE_DELAY;
use super::refusal::UserRefusal;
use crate::auth::AccessControl;
use crate::auth::principal::Principal;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::{Instant, sleep};
use warren_auth::{Backend, BackendEntry, BackendError, Credentials, as_token};

/// What each backend made of a login.
#[derive(Debug, Default)]
pub struct LoginReport {
    /// The backends that did not accept the login, with their reasons.
    pub refusals: Vec<(&'static str, BackendError)>,
    /// The user, if a backend accepted the login.
    pub principal: Option<Principal>,
    /// How that backend arrived at its result.
    pub notes: Vec<String>,
}

/// The reasons why all backends refused a login. They contain no secret, but they are meant for the
/// log: they reveal whether a user exists.
#[derive(Debug, PartialEq, Eq)]
pub struct LoginError(pub Vec<(&'static str, BackendError)>);

impl std::error::Error for LoginError {}

impl fmt::Display for LoginError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0[..] {
            [] => UserRefusal::NoBackend.fmt(f),
            [("internal", reason)] => reason.fmt(f),
            all => {
                let reasons = all.iter().map(|(name, reason)| format!("{name}: {reason}"));
                f.write_str(&reasons.collect::<Vec<_>>().join("; "))
            }
        }
    }
}

/// Why a new secret was refused. The text is for the client, and the cause is logged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RenewalError {
    /// The secret does not have the form of a token.
    #[error("Secret update failed")]
    NotAToken,
    /// The token is invalid, or belongs to another user.
    #[error("New secret was refused by one of the backends")]
    Refused,
}

impl LoginReport {
    fn into_result(self) -> Result<Principal, LoginError> {
        self.principal.ok_or(LoginError(self.refusals))
    }
}

impl AccessControl {
    /// Authenticates a client by its user name and a password or token. Cached logins complete on
    /// the first poll.
    ///
    /// # Errors
    /// See [`LoginError`].
    pub async fn authenticate(
        self: &Arc<Self>,
        user: &[u8],
        secret: &[u8],
        peer: IpAddr,
    ) -> Result<Principal, LoginError> {
        let report = self.explain_login(self.credentials(user, secret), peer);
        report.await.into_result()
    }

    /// Authenticates a client without credentials as the user that is configured for such clients.
    pub async fn authenticate_anonymous(
        self: &Arc<Self>,
        peer: IpAddr,
    ) -> Result<Principal, LoginError> {
        let Some(login) = &self.cluster.settings().auth.anonymous else {
            return Err(LoginError(Vec::new()));
        };
        self.authenticate(login.user.as_bytes(), login.password.as_bytes(), peer)
            .await
    }

    /// Authenticates the user that a verified client certificate names.
    ///
    /// # Errors
    /// See [`LoginError`].
    pub async fn authenticate_certificate(
        self: &Arc<Self>,
        user: &str,
        peer: IpAddr,
    ) -> Result<Principal, LoginError> {
        let credentials = Credentials::Verified(user);
        let order = self.backends_for(credentials);
        let report = self.try_backends(&order, credentials, peer).await;
        report.into_result()
    }

    /// Returns the principal with which a connection continues after its client has sent a new
    /// secret. The secret matters only if the connection logged in with a token.
    ///
    /// # Errors
    /// See [`RenewalError`].
    pub async fn renew(
        self: &Arc<Self>,
        current: &Principal,
        secret: &[u8],
        peer: IpAddr,
    ) -> Result<Principal, RenewalError> {
        if !self.uses_token(current) {
            return Ok(current.clone());
        }
        let (error, reason) = match as_token(secret) {
            None => (RenewalError::NotAToken, "it is not a token".to_owned()),
            Some(_) => match self.authenticate(b"", secret, peer).await {
                Ok(new) if new.name() == current.name() => return Ok(new),
                Ok(new) => (
                    RenewalError::Refused,
                    format!("it belongs to user '{}'", new.name()),
                ),
                Err(error) => (RenewalError::Refused, error.to_string()),
            },
        };
        tracing::warn!(%peer, user = current.name(), reason, "new secret refused");
        Err(error)
    }

    /// Returns whether the principal logged in with a token.
    pub fn uses_token(&self, principal: &Principal) -> bool {
        let mut entries = self.backends().iter();
        entries.any(|entry| {
            entry.backend.name() == principal.backend() && handles(entry, Credentials::Token(""))
        })
    }

    /// Interprets a secret as a token if it has that form and a backend checks tokens.
    pub fn credentials<'a>(&self, user: &'a [u8], password: &'a [u8]) -> Credentials<'a> {
        let mut entries = self.backends().iter();
        let checks_tokens = entries.any(|entry| handles(entry, Credentials::Token("")));
        let token = checks_tokens.then(|| as_token(password)).flatten();
        token.map_or(Credentials::Password { user, password }, Credentials::Token)
    }

    /// Checks that a client certificate for `user` could log in, without asking any service.
    pub fn admit(&self, user: &str, peer: IpAddr) -> Result<(), UserRefusal> {
        let order = self.backends_for(Credentials::Verified(user));
        if order.iter().any(|&index| !self.is_internal(index)) {
            return self.check_source_address(user, peer);
        }
        if order.is_empty() {
            return Err(UserRefusal::NoBackend);
        }
        self.admit_internal(user, peer)
    }

    /// Tries a login and reports each backend's result. Guessing is slowed down as for any login.
    /// [`Credentials::Verified`] looks the user up in every backend that checks passwords.
    pub async fn explain_login(
        self: &Arc<Self>,
        credentials: Credentials<'_>,
        peer: IpAddr,
    ) -> LoginReport {
        let (user, password) = match credentials {
            Credentials::Password { user, password } => (user, password),
            Credentials::Token(_) => {
                let order = self.backends_for(credentials);
                return self.try_backends(&order, credentials, peer).await;
            }
            Credentials::Verified(_) => {
                let (user, password) = (&b""[..], &b""[..]);
                let order = self.backends_for(Credentials::Password { user, password });
                return self.try_backends(&order, credentials, peer).await;
            }
        };
        let mut order = self.backends_for(credentials);
        let report = if order.iter().all(|&index| self.is_internal(index)) {
            self.try_backends(&order, credentials, peer).await
        } else {
            // An unknown user costs the internal backend a dummy hash, which only has to disguise
            // a failure. Users of other backends need not wait for it.
            if !self.has_internal_user(user) {
                order.sort_by_key(|&index| self.is_internal(index));
            }
            let login = self.try_backends(&order, credentials, peer);
            self.count_guess(user, password, peer, login).await
        };
        let source = self.logins.recent_failures.source(user, peer);
        if report.principal.is_none() && self.exceeds_failure_limit(source, Instant::now()) {
            sleep(FAILURE_DELAY).await;
        }
        report
    }

    /// Runs a login that involves external backends, and accounts for it as the internal backend
    /// does for its own: it is one failure until it succeeds.
    async fn count_guess(
        &self,
        user: &[u8],
        password: &[u8],
        peer: IpAddr,
        login: impl Future<Output = LoginReport>,
    ) -> LoginReport {
        let (failures, guesses) = (&self.logins.recent_failures, &self.logins.guesses);
        let source = failures.source(user, peer);
        let attempt = guesses.attempt(&self.logins.fingerprint(user, password, b""), user, peer);
        failures.count(source, Instant::now());
        guesses.count(attempt, Instant::now());
        let report = login.await;
        let now = Instant::now();
        let is_counted_twice = report.refusals.iter().any(|(name, _)| *name == "internal");
        if is_counted_twice {
            failures.uncount(source, now);
            guesses.uncount(attempt, now);
        }
        let Some(principal) = &report.principal else {
            return report;
        };
        failures.uncount(source, now);
        if !is_counted_twice {
            guesses.uncount(attempt, now);
        }
        let per_minute = self.cluster.settings().login_failures_per_minute;
        if principal.backend() != "internal"
            && let Some(delay) = guesses.delay(attempt, per_minute, now)
        {
            sleep(delay).await;
        }
        guesses.record_accepted(attempt, Instant::now());
        report
    }

    async fn try_backends(
        self: &Arc<Self>,
        order: &[usize],
        credentials: Credentials<'_>,
        peer: IpAddr,
    ) -> LoginReport {
        let mut report = LoginReport::default();
        let mut running = FuturesUnordered::new();
        for (position, &newest) in order.iter().enumerate() {
            running.push(async move {
                let (started, backend) = (Instant::now(), &self.logins.responsiveness[newest]);
                let result = self.try_entry(newest, credentials, peer).await;
                match result {
                    Ok(_) | Err(BackendError::Refused(_) | BackendError::Rejected(_)) => {
                        backend.record_answer()
                    }
                    Err(BackendError::Unavailable(_)) => backend.record_failure(started.elapsed()),
                }
                (newest, result)
            });
            let is_last = position + 1 == order.len();
            let collect = async {
                while let Some((index, result)) = running.next().await {
                    match result {
                        Ok((principal, notes)) => {
                            (report.principal, report.notes) = (Some(principal), notes);
                            return;
                        }
                        Err(error) => {
                            let name = self.backends()[index].backend.name();
                            report.refusals.push((name, error));
                        }
                    }
                    if index == newest && !is_last {
                        return;
                    }
                }
            };
            if is_last || self.is_internal(newest) {
                collect.await;
            } else {
                self.logins.responsiveness[newest].wait_for(collect).await;
            }
            if report.principal.is_some() {
                break;
            }
        }
        // Backends that ran concurrently may have answered in any order.
        let position = |name| {
            self.backends()
                .iter()
                .position(|e| e.backend.name() == name)
        };
        report.refusals.sort_by_key(|(name, _)| position(*name));
        report
    }

    async fn try_entry(
        self: &Arc<Self>,
        index: usize,
        credentials: Credentials<'_>,
        peer: IpAddr,
    ) -> Result<(Principal, Vec<String>), BackendError> {
        let entry = &self.backends()[index];
        let (principal, mut notes) = self.try_backend(&entry.backend, credentials, peer).await?;
        let Some(other) = &entry.permissions_from else {
            return Ok((principal, notes));
        };
        let user = Credentials::Verified(principal.name());
        let mut looked_up = self.try_backend(other, user, peer).await;
        // A directory ignores case, so the other backend may know the user by the client's spelling.
        if let (
            Err(BackendError::Refused(_) | BackendError::Rejected(_)),
            Credentials::Password { user, .. },
        ) = (&looked_up, credentials)
            && let Ok(typed) = std::str::from_utf8(user)
            && typed != principal.name()
            && typed.to_lowercase() == principal.name().to_lowercase()
        {
            let user = Credentials::Verified(typed);
            looked_up = self.try_backend(other, user, peer).await;
        }
        let (source, other_notes) = looked_up.map_err(|error| match error {
            BackendError::Refused(reason) | BackendError::Rejected(reason) => {
                BackendError::Refused(format!(
                    "the credentials are valid, but {} has no permissions for them: {reason}",
                    other.name()
                ))
            }
            BackendError::Unavailable(_) => error,
        })?;
        notes.push(format!("tags and permissions come from {}", other.name()));
        notes.extend(other_notes);
        Ok((principal.with_rights_of(source), notes))
    }

    async fn try_backend(
        self: &Arc<Self>,
        backend: &Backend,
        credentials: Credentials<'_>,
        peer: IpAddr,
    ) -> Result<(Principal, Vec<String>), BackendError> {
        let refused = |refusal: UserRefusal| BackendError::Refused(refusal.to_string());
        let Backend::External(external) = backend else {
            let principal = self.try_internal(credentials, peer).await;
            return Ok((principal.map_err(refused)?, Vec::new()));
        };
        let result = external.log_in(credentials, peer).await;
        if let Err(BackendError::Unavailable(reason)) = &result {
            let backend = backend.name();
            tracing::warn!(backend, reason, "authentication backend is unavailable");
        }
        let mut identity = result?;
        self.check_source_address(&identity.name, peer)
            .map_err(refused)?;
        let notes = std::mem::take(&mut identity.notes);
        let now_ms = self.cluster.clock.now_ms();
        Ok((Principal::external(backend.name(), identity, now_ms), notes))
    }

    async fn try_internal(
        self: &Arc<Self>,
        credentials: Credentials<'_>,
        peer: IpAddr,
    ) -> Result<Principal, UserRefusal> {
        match credentials {
            Credentials::Password { user, password } => {
                self.verify_password(user, password, peer).await?;
                Ok(Principal::internal(&String::from_utf8_lossy(user)))
            }
            Credentials::Verified(user) => {
                self.admit_internal(user, peer)?;
                Ok(Principal::internal(user))
            }
            Credentials::Token(_) => Err(UserRefusal::Token),
        }
    }

    fn backends(&self) -> &[BackendEntry] {
        &self.cluster.settings().auth.backends
    }

    /// Returns the indexes of the backends that handle this kind of credentials.
    fn backends_for(&self, credentials: Credentials<'_>) -> Vec<usize> {
        let entries = self.backends().iter().enumerate();
        let suitable = entries.filter(|(_, entry)| handles(entry, credentials));
        suitable.map(|(index, _)| index).collect()
    }

    fn is_internal(&self, index: usize) -> bool {
        matches!(self.backends()[index].backend, Backend::Internal)
    }

    fn has_internal_user(&self, user: &[u8]) -> bool {
        let table = self.cluster.metadata().table().read();
        std::str::from_utf8(user).is_ok_and(|name| table.user(name).is_some())
    }
}

fn handles(entry: &BackendEntry, credentials: Credentials<'_>) -> bool {
    match &entry.backend {
        Backend::Internal => !matches!(credentials, Credentials::Token(_)),
        Backend::External(backend) => backend.handles(credentials),
    }
}

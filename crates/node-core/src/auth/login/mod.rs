//! Authentication: decides which users may log in from where, and verifies passwords without
//! blocking other work. [`backends`] has the entry points, and this module is the internal backend.
//!
//! [`super::AccessControl::begin_login`] immediately accepts a password that is cached as correct.
//! Every other login goes to [`super::AccessControl::check_login`] and waits for one of a few
//! hashing permits. Hashing runs on blocking threads, and the permits limit it to a share of the
//! CPUs.
//!
//! Invariants:
//! - A correct password is always accepted, whatever other attempts came from its address or for
//!   its user. No login is rejected unchecked, and a cached password never waits for a permit.
//! - Guessing is slow. A guess waits for a permit behind all logins with fewer recent failures
//!   ([`crate::auth::login::failed_logins`]), and failures above the per-minute limit are delayed by
//!   [`FAILURE_DELAY`]. While a user's password is being guessed, the correct password is delayed
//!   too ([`crate::auth::login::guesses`]).
//! - Neither the response nor its timing reveals whether a user exists: if there is no stored hash,
//!   a dummy hash is computed.
//! - Results are cached, because HTTP basic authentication sends the password with every request
//!   and misconfigured clients retry constantly. The cache holds no passwords, only fingerprints:
//!   hashes of the user, the password and the stored hash under a random per-process key. Changing
//!   the password or the user therefore changes the fingerprint. Memory is bounded, with one
//!   correct fingerprint per user.

pub mod backends;
mod cache;
pub mod counts;
pub(crate) mod failed_logins;
mod guesses;
pub(crate) mod priority_semaphore;
pub mod refusal;
mod responsiveness;

use crate::auth::AccessControl;
use crate::auth::login::cache::LoginCache;
use crate::auth::login::failed_logins::{FailedLogins, LoginSource};
use crate::auth::login::guesses::{GuessTracker, LoginAttempt};
use crate::auth::login::priority_semaphore::PrioritySemaphore;
use crate::auth::login::refusal::UserRefusal;
use crate::auth::login::responsiveness::Responsiveness;
use crate::config::FirstUser;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::command::{PasswordHashing, User};
use warren_passwords::{dummy_hash, generate_salt, hash_password, is_unchosen, verify_password};

/// Delay before rejecting a login once the failure limit is exceeded. It is shorter than the login
/// timeout of clients.
const FAILURE_DELAY: Duration = Duration::from_secs(1);
/// Cached logins of deleted users are pruned when the cache reaches this size, and at each further
/// power of two.
const PRUNE_THRESHOLD: usize = 1024;
/// Maximum number of characters of an unknown user name that are logged.
const LOGGED_NAME_MAX: usize = 255;

/// Cached login results, recent failures and hashing permits.
pub struct Logins {
    /// Limits the number of concurrent password hashes.
    hash_permits: Arc<PrioritySemaphore>,
    key: [u8; 32],
    /// For each user, the [`Logins::fingerprint`] of the correct password.
    correct: Mutex<HashMap<String, [u8; 32]>>,
    wrong: LoginCache,
    recent_failures: FailedLogins,
    guesses: GuessTracker,
    /// For each configured backend, whether it has been answering.
    responsiveness: Vec<Responsiveness>,
}

/// The result of [`super::AccessControl::begin_login`].
pub(crate) enum LoginStep {
    /// The login was decided without hashing.
    Done(Result<(), UserRefusal>),
    /// The password must be verified with [`super::AccessControl::check_login`].
    Check(Box<PendingLogin>),
}

/// A login that awaits verification.
pub(crate) struct PendingLogin {
    user: String,
    password: Vec<u8>,
    expected: StoredCredential,
    fingerprint: [u8; 32],
    source: LoginSource,
    attempt: LoginAttempt,
    /// If set, the password is already known to be correct, and the login is accepted after this
    /// delay.
    delay: Option<Duration>,
}

/// The credential that a password is compared with.
#[derive(Clone)]
enum StoredCredential {
    /// The user's stored hash.
    Hash(PasswordHashing, Vec<u8>),
    /// No password can succeed, for the given reason.
    Denied(UserRefusal),
}

impl StoredCredential {
    fn hash(&self) -> &[u8] {
        match self {
            Self::Hash(_, hash) => hash,
            Self::Denied(_) => &[],
        }
    }

    /// Returns whether the password matches a hash that is cheap to verify. Always false for
    /// Argon2id.
    fn matches_cheap_hash(&self, password: &[u8]) -> bool {
        match self {
            Self::Hash(PasswordHashing::Argon2id, _) | Self::Denied(_) => false,
            Self::Hash(hashing, hash) => verify_password(*hashing, hash, password),
        }
    }

    /// Verifies the password. Every failure takes as long as an Argon2id hash.
    fn is_correct(&self, password: &[u8]) -> bool {
        let (is_correct, is_cheap) = match self {
            Self::Hash(hashing @ PasswordHashing::Argon2id, hash) => {
                (verify_password(*hashing, hash, password), false)
            }
            Self::Hash(
                hashing @ (PasswordHashing::SaltedSha256 | PasswordHashing::SaltedSha512),
                hash,
            ) => (verify_password(*hashing, hash, password), true),
            Self::Denied(_) => (false, true),
        };
        if is_cheap && !is_correct {
            dummy_hash(password);
        }
        is_correct
    }

    /// Returns the reason to log for a failed login.
    fn refusal(self, user: &str) -> UserRefusal {
        match self {
            Self::Hash(..) => UserRefusal::WrongPassword(user.to_owned()),
            Self::Denied(reason) => reason,
        }
    }
}

impl Logins {
    pub(crate) fn new(key: [u8; 32], backends: usize) -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, |n| n.get());
        Self {
            hash_permits: PrioritySemaphore::new((cpus / 2).max(1)),
            key,
            correct: Mutex::default(),
            wrong: LoginCache::default(),
            recent_failures: FailedLogins::default(),
            guesses: GuessTracker::default(),
            responsiveness: (0..backends).map(|_| Responsiveness::default()).collect(),
        }
    }

    fn fingerprint(&self, user: &[u8], password: &[u8], hash: &[u8]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        for part in [user, password, hash] {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        hasher.finalize().into()
    }

    /// Returns the cached result for a fingerprint, if any.
    fn cached_result(&self, user: &str, fingerprint: &[u8; 32], now: Instant) -> Option<bool> {
        if self.correct.lock().get(user) == Some(fingerprint) {
            return Some(true);
        }
        self.wrong.touch(fingerprint, now).then_some(false)
    }

    /// Caches a correct login. When pruning, entries for which `is_user` is false are dropped.
    fn cache_correct(&self, user: String, fingerprint: [u8; 32], is_user: impl Fn(&str) -> bool) {
        let mut correct = self.correct.lock();
        if correct.len() >= PRUNE_THRESHOLD && correct.len().is_power_of_two() {
            correct.retain(|user, _| is_user(user));
        }
        correct.insert(user, fingerprint);
    }
}

impl AccessControl {
    /// Checks an internal user's password.
    async fn verify_password(
        self: &Arc<Self>,
        user: &[u8],
        password: &[u8],
        peer: IpAddr,
    ) -> Result<(), UserRefusal> {
        match self.begin_login(user, password, peer) {
            LoginStep::Done(verdict) => verdict,
            LoginStep::Check(check) => self.check_login(check).await,
        }
    }

    /// Decides a login immediately if that needs no expensive hash and no delay.
    fn begin_login(&self, user: &[u8], password: &[u8], peer: IpAddr) -> LoginStep {
        let (logins, now) = (&self.logins, Instant::now());
        let expected = self.stored_credential(user, password, peer);
        let name = String::from_utf8_lossy(user).into_owned();
        if self.uses_cheap_hashing()
            && !matches!(
                expected,
                StoredCredential::Hash(PasswordHashing::Argon2id, _)
            )
        {
            let is_correct = expected.matches_cheap_hash(password);
            return LoginStep::Done(
                is_correct
                    .then_some(())
                    .ok_or_else(|| expected.refusal(&name)),
            );
        }
        let fingerprint = logins.fingerprint(user, password, expected.hash());
        let source = logins.recent_failures.source(user, peer);
        let is_correct = logins.cached_result(&name, &fingerprint, now) == Some(true)
            || expected.matches_cheap_hash(password);
        let attempt = logins.guesses.attempt(&fingerprint, user, peer);
        let per_minute = self.cluster.settings().login_failures_per_minute;
        let mut delay = None;
        if is_correct {
            delay = logins.guesses.delay(attempt, per_minute, now);
            if delay.is_none() {
                logins.guesses.record_accepted(attempt, now);
                return LoginStep::Done(Ok(()));
            }
        }
        LoginStep::Check(Box::new(PendingLogin {
            user: name,
            password: password.to_vec(),
            expected,
            fingerprint,
            source,
            attempt,
            delay,
        }))
    }

    /// True in simulations and on development nodes, which have no real secrets.
    fn uses_cheap_hashing(&self) -> bool {
        self.cluster.settings().password_hashing != PasswordHashing::Argon2id
    }

    fn exceeds_failure_limit(&self, source: LoginSource, now: Instant) -> bool {
        let per_minute = self.cluster.settings().login_failures_per_minute;
        let wrong = &self.logins.recent_failures;
        wrong.reaches_limit(source, per_minute, now)
    }

    fn stored_credential(&self, user: &[u8], password: &[u8], peer: IpAddr) -> StoredCredential {
        let Ok(name) = std::str::from_utf8(user) else {
            return StoredCredential::Denied(UserRefusal::NameNotUtf8);
        };
        let (hashing, hash) = {
            let table = self.cluster.metadata().table().read();
            let Some(record) = table.user(name) else {
                // Truncate, so that a client cannot flood the log with a long name.
                let shown = warren_model::redact::user_name(name).chars();
                let shown: String = shown.take(LOGGED_NAME_MAX).collect();
                return StoredCredential::Denied(UserRefusal::UnknownUser(shown));
            };
            (record.hashing, record.password_hash.clone())
        };
        if let Err(reason) = self.check_source_address(name, peer) {
            return StoredCredential::Denied(reason);
        }
        if !peer.to_canonical().is_loopback() && self.is_local_password(&hash) {
            return StoredCredential::Denied(UserRefusal::UnchosenPassword(name.to_owned()));
        }
        if hash.is_empty() || password.is_empty() {
            return StoredCredential::Denied(UserRefusal::NoPassword(name.to_owned()));
        }
        StoredCredential::Hash(hashing, hash)
    }

    /// Completes a login, waiting for a hashing permit if needed.
    async fn check_login(self: &Arc<Self>, check: Box<PendingLogin>) -> Result<(), UserRefusal> {
        if let Some(delay) = check.delay {
            tokio::time::sleep(delay).await;
        } else if !self.verify_counted(&check).await {
            return Err(check.expected.refusal(&check.user));
        }
        let guesses = &self.logins.guesses;
        guesses.record_accepted(check.attempt, Instant::now());
        self.check_unchanged(&check.user, check.expected.hash())
    }

    /// Verifies the password. The attempt counts as a failure until it is found to be correct.
    async fn verify_counted(self: &Arc<Self>, check: &PendingLogin) -> bool {
        let (logins, started) = (&self.logins, Instant::now());
        let rank = logins.recent_failures.rank(check.source, started);
        logins.recent_failures.count(check.source, started);
        // A cached failure can be returned regardless of the client's address.
        if logins.wrong.touch(&check.fingerprint, started) {
            return false;
        }
        logins.guesses.count(check.attempt, started);
        let is_correct = self.is_correct(check, rank).await;
        if is_correct {
            logins.recent_failures.uncount(check.source, Instant::now());
            logins.guesses.uncount(check.attempt, Instant::now());
        }
        is_correct
    }

    async fn is_correct(self: &Arc<Self>, check: &PendingLogin, rank: u64) -> bool {
        let permit = self.logins.hash_permits.acquire(rank).await;
        // Another login with the same password may have been verified during the wait.
        let logins = &self.logins;
        if let Some(cached) = logins.cached_result(&check.user, &check.fingerprint, Instant::now())
        {
            return cached;
        }
        let (access, user, fingerprint) = (self.clone(), check.user.clone(), check.fingerprint);
        let (expected, password) = (check.expected.clone(), check.password.clone());
        let hash = move || {
            let is_correct = expected.is_correct(&password);
            let logins = &access.logins;
            if is_correct {
                let table = access.cluster.metadata().table().read();
                logins.cache_correct(user, fingerprint, |user| table.user(user).is_some());
            } else {
                logins.wrong.insert(fingerprint, Instant::now());
            }
            // Hold the permit until hashing ends, even if the client has disconnected.
            drop(permit);
            is_correct
        };
        tokio::task::spawn_blocking(hash).await.unwrap_or(false)
    }

    /// Refuses the login if the user was changed or deleted during verification.
    fn check_unchanged(&self, user: &str, hash: &[u8]) -> Result<(), UserRefusal> {
        let table = self.cluster.metadata().table().read();
        let same = table.user(user).is_some_and(|u| u.password_hash == hash);
        if same {
            Ok(())
        } else {
            Err(UserRefusal::Modified(user.to_owned()))
        }
    }

    /// Checks that an internal user exists and may connect from `peer`.
    fn admit_internal(&self, user: &str, peer: IpAddr) -> Result<(), UserRefusal> {
        if self.cluster.metadata().table().read().user(user).is_none() {
            return Err(UserRefusal::UnknownUser(user.to_owned()));
        }
        self.check_source_address(user, peer)
    }

    /// Whether nobody chose the password with this hash, and it shares the restriction of `guest`.
    pub(super) fn is_local_password(&self, hash: &[u8]) -> bool {
        let mut restricted = self.cluster.settings().loopback_users.iter();
        is_unchosen(hash) && restricted.any(|user| user == FirstUser::GUEST)
    }

    fn check_source_address(&self, user: &str, peer: IpAddr) -> Result<(), UserRefusal> {
        let only_loopback = self
            .cluster
            .settings()
            .loopback_users
            .iter()
            .any(|u| u == user);
        if only_loopback && !peer.to_canonical().is_loopback() {
            return Err(UserRefusal::LoopbackOnly(user.to_owned()));
        }
        Ok(())
    }

    /// Returns a user record without a password, for [`warren_model::Command::PutUser`].
    pub fn new_user(&self, name: &str, tags: Vec<String>) -> User {
        User {
            name: name.to_owned(),
            password_hash: Vec::new(),
            hashing: self.cluster.settings().password_hashing,
            tags,
        }
    }

    /// Sets a user's password. An empty password disables password login.
    pub async fn set_password(&self, user: &mut User, password: &str) {
        user.hashing = self.cluster.settings().password_hashing;
        user.password_hash = Vec::new();
        if password.is_empty() {
            return;
        }
        let (hashing, password) = (user.hashing, password.as_bytes().to_vec());
        let salt = generate_salt(hashing, &mut *self.cluster.local.random.lock());
        let hash = move || hash_password(hashing, salt, &password);
        user.password_hash = match hashing {
            PasswordHashing::SaltedSha256 | PasswordHashing::SaltedSha512 => hash(),
            PasswordHashing::Argon2id => {
                let permit = self.logins.hash_permits.acquire(0).await;
                let hash = move || {
                    let hash = hash();
                    drop(permit);
                    hash
                };
                // If hashing fails, the hash stays empty and matches no password.
                tokio::task::spawn_blocking(hash).await.unwrap_or_default()
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::login::cache::CACHE_TTL;

    #[test]
    fn cache_matches_exact_fingerprint_and_failures_expire() {
        let (logins, now) = (Logins::new([1; 32], 1), Instant::now());
        let [right, wrong] =
            [b"p", b"w"].map(|password| logins.fingerprint(b"u", password, b"hash"));
        let known = |fingerprint, at| logins.cached_result("u", &fingerprint, at);
        assert_eq!([known(right, now), known(wrong, now)], [None; 2]);
        logins.cache_correct("u".into(), right, |_| true);
        logins.wrong.insert(wrong, now);
        for (user, password, hash) in [
            ("v", "p", "hash"),
            ("u", "q", "hash"),
            ("u", "p", "other"),
            ("up", "", "hash"),
        ] {
            let [user, password, hash] = [user, password, hash].map(str::as_bytes);
            assert_eq!(known(logins.fingerprint(user, password, hash), now), None);
        }
        assert_ne!(
            right,
            Logins::new([2; 32], 1).fingerprint(b"u", b"p", b"hash")
        );
        assert_eq!(known(wrong, now + CACHE_TTL / 2), Some(false));
        assert_eq!(
            known(wrong, now + CACHE_TTL),
            Some(false),
            "a hit extends the lifetime"
        );
        assert_eq!(known(wrong, now + 3 * CACHE_TTL), None);
        assert_eq!(known(right, now + 1000 * CACHE_TTL), Some(true));
    }

    #[test]
    fn cached_logins_of_deleted_users_are_pruned() {
        let logins = Logins::new([1; 32], 1);
        for n in 0..3 * PRUNE_THRESHOLD {
            logins.cache_correct(n.to_string(), [0; 32], |user| user == "0");
        }
        let right = logins.correct.lock();
        assert!(right.len() <= PRUNE_THRESHOLD && right.contains_key("0"));
    }
}

//! Logins: who may log in from where, with a password that is checked where that does not hold anybody up.
//!
//! Flow: [`crate::AccessControl::begin_login`] lets in a login that was right a moment ago;
//! everybody else goes on to [`crate::AccessControl::check_login`], and waits for one of a few
//! places where passwords are hashed, on threads of their own, so that logins take no more than a
//! part of the machine.
//! Invariants:
//! - A right password gets in, whatever else came from its address or in its user's name. Nothing
//!   is refused unseen.
//! - Guessing is slow: it takes turns at those places, behind everybody with fewer wrong logins of
//!   late ([`crate::access::wrong_logins`]), and wrong passwords beyond so many a minute are
//!   answered [`LATE`]. For a user with so many, the places are the only way in, also for logins
//!   that are remembered: else a guesser who gets no answer at once could try the next. Guesses at
//!   other names hold no remembered login up, even from its own address.
//! - Neither what is answered nor when tells whether there is a user: where there is no password to
//!   check, as much work is done for nothing.
//! - Logins are remembered for a short time, since HTTP's basic authentication sends the password
//!   with each request, and clients with a wrong one try again and again: not the password, but a
//!   hash of user, password and stored hash under a key that this process has drawn, so that a
//!   changed password or user is another login. Memory is bounded.

use crate::access::AccessControl;
use crate::access::credentials::{draw_salt, hash_in_vain, hash_password, verify_password};
use crate::access::turns::Turns;
use crate::access::wrong_logins::{Source, WrongLogins};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::command::{PasswordHashing, User};

/// How long a login is remembered after it was last seen.
const REMEMBERED: Duration = Duration::from_secs(60);
const REMEMBERED_MAX: usize = 10_000;
/// How much later a wrong login is answered when there were too many. Less than clients wait for an
/// answer.
const LATE: Duration = Duration::from_secs(1);
/// Characters of an unknown user's name that the log shows.
const NAME_SHOWN: usize = 255;

/// Remembered logins and recent failures.
pub(crate) struct Logins {
    /// Places for password hashing.
    places: Arc<Turns>,
    key: [u8; 32],
    right: Remembered,
    wrong: Remembered,
    wrong_of_late: WrongLogins,
}

/// Logins, by what [`Logins::entry`] makes of them, and until when they are remembered.
#[derive(Default)]
struct Remembered(Mutex<HashMap<[u8; 32], Instant>>);

/// The immediate outcome of a login.
pub(crate) enum Begun {
    /// It is decided.
    Done(Result<(), String>),
    /// The password has to be checked with [`crate::AccessControl::check_login`].
    Check(Check),
}

/// A login that is to be checked.
pub(crate) struct Check {
    user: String,
    password: Vec<u8>,
    expected: Expected,
    entry: [u8; 32],
    source: Source,
}

/// The value that a password is compared with.
#[derive(Clone)]
enum Expected {
    /// The user's stored hash.
    Hash(PasswordHashing, Vec<u8>),
    /// Nobody gets in with any password, and why.
    Nothing(String),
}

impl Expected {
    fn hash(&self) -> &[u8] {
        match self {
            Self::Hash(_, hash) => hash,
            Self::Nothing(_) => &[],
        }
    }

    /// Whether the password is right. One that is not takes as long as any other.
    fn is_right(&self, password: &[u8]) -> bool {
        let (is_right, is_quick) = match self {
            Self::Hash(hashing @ PasswordHashing::Argon2id, hash) => {
                (verify_password(*hashing, hash, password), false)
            }
            Self::Hash(
                hashing @ (PasswordHashing::SaltedSha256 | PasswordHashing::SaltedSha512),
                hash,
            ) => (verify_password(*hashing, hash, password), true),
            Self::Nothing(_) => (false, true),
        };
        if is_quick && !is_right {
            hash_in_vain(password);
        }
        is_right
    }

    /// Why a wrong login is refused, for the log.
    fn refusal(self, user: &str) -> String {
        match self {
            Self::Hash(..) => format!("wrong password for user '{user}'"),
            Self::Nothing(why) => why,
        }
    }
}

impl Remembered {
    /// Whether a login is remembered; it is for longer then.
    fn has(&self, entry: &[u8; 32], now: Instant) -> bool {
        let mut logins = self.0.lock();
        let known = logins.get_mut(entry).filter(|until| now < **until);
        known.map(|until| *until = now + REMEMBERED).is_some()
    }

    fn add(&self, entry: [u8; 32], now: Instant) {
        let mut logins = self.0.lock();
        if logins.len() >= REMEMBERED_MAX {
            logins.retain(|_, until| now < *until);
        }
        if logins.len() >= REMEMBERED_MAX {
            // A forgotten login is checked again.
            logins.clear();
        }
        logins.insert(entry, now + REMEMBERED);
    }
}

impl Logins {
    pub(crate) fn new(key: [u8; 32]) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, |n| n.get());
        Self {
            places: Turns::new((processors / 2).max(1)),
            key,
            right: Remembered::default(),
            wrong: Remembered::default(),
            wrong_of_late: WrongLogins::default(),
        }
    }

    fn entry(&self, user: &[u8], password: &[u8], hash: &[u8]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        for part in [user, password, hash] {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        hasher.finalize().into()
    }

    /// The remembered verdict on a login.
    fn known(&self, entry: &[u8; 32], now: Instant) -> Option<bool> {
        if self.right.has(entry, now) {
            return Some(true);
        }
        self.wrong.has(entry, now).then_some(false)
    }

    fn remember(&self, entry: [u8; 32], is_right: bool, now: Instant) {
        let of_its_kind = if is_right { &self.right } else { &self.wrong };
        of_its_kind.add(entry, now);
    }
}

impl AccessControl<'_> {
    /// Checks a login. The error says why not, for the log.
    pub async fn authenticate(
        self,
        user: &[u8],
        password: &[u8],
        peer: IpAddr,
    ) -> Result<(), String> {
        match self.begin_login(user, password, peer) {
            Begun::Done(verdict) => verdict,
            Begun::Check(check) => self.check_login(check).await,
        }
    }

    /// Begins a login.
    pub(crate) fn begin_login(self, user: &[u8], password: &[u8], peer: IpAddr) -> Begun {
        let (logins, now) = (&self.node.access.logins, Instant::now());
        let expected = self.expected_of(user, password, peer);
        let name = String::from_utf8_lossy(user).into_owned();
        if self.hashes_quickly()
            && !matches!(expected, Expected::Hash(PasswordHashing::Argon2id, _))
        {
            let is_right = matches!(&expected, Expected::Hash(hashing, hash) if verify_password(*hashing, hash, password));
            return Begun::Done(
                is_right
                    .then_some(())
                    .ok_or_else(|| expected.refusal(&name)),
            );
        }
        let entry = logins.entry(user, password, expected.hash());
        let source = logins.wrong_of_late.source(user, peer);
        if !self.has_many_wrong(source.user_alone(), now) && logins.right.has(&entry, now) {
            return Begun::Done(Ok(()));
        }
        Begun::Check(Check {
            user: name,
            password: password.to_vec(),
            expected,
            entry,
            source,
        })
    }

    /// In simulations, whose passwords are no secrets, and which have one thread.
    fn hashes_quickly(self) -> bool {
        self.node.settings().password_hashing != PasswordHashing::Argon2id
    }

    fn has_many_wrong(self, source: Source, now: Instant) -> bool {
        let a_minute = self.node.settings().login_failures_a_minute;
        let wrong = &self.node.access.logins.wrong_of_late;
        wrong.are_many(source, a_minute, now)
    }

    fn expected_of(self, user: &[u8], password: &[u8], peer: IpAddr) -> Expected {
        let Ok(name) = std::str::from_utf8(user) else {
            return Expected::Nothing("the user name is not UTF-8".to_owned());
        };
        let (hashing, hash) = {
            let table = self.node.metadata().table().read();
            let Some(record) = table.user(name) else {
                // A made-up name must not fill the log.
                let shown: String = name.chars().take(NAME_SHOWN).collect();
                return Expected::Nothing(format!("there is no user '{shown}'"));
            };
            (record.hashing, record.password_hash.clone())
        };
        if let Err(why) = self.may_come_from(name, peer) {
            return Expected::Nothing(why);
        }
        if hash.is_empty() || password.is_empty() {
            return Expected::Nothing(format!("user '{name}' cannot log in without a password"));
        }
        Expected::Hash(hashing, hash)
    }

    /// Checks a login, when there is room for that. The error says why not, for the log.
    pub(crate) async fn check_login(self, check: Check) -> Result<(), String> {
        let (wrong, source) = (&self.node.access.logins.wrong_of_late, check.source);
        let begun = Instant::now();
        let rank = wrong.rank(source, begun);
        wrong.count(source, begun);
        // That a password is wrong may be told from memory wherever it comes from.
        let is_right = !self.node.access.logins.wrong.has(&check.entry, begun)
            && self.is_right(&check, rank).await;
        if is_right {
            wrong.forgive(source, Instant::now());
            return self.is_still(&check.user, check.expected.hash());
        }
        if self.has_many_wrong(source, Instant::now()) {
            tokio::time::sleep(LATE).await;
        }
        Err(check.expected.refusal(&check.user))
    }

    async fn is_right(self, check: &Check, rank: u64) -> bool {
        let turn = self.node.access.logins.places.wait(rank).await;
        // Many may have waited with the same login.
        if let Some(known) = self.node.access.logins.known(&check.entry, Instant::now()) {
            return known;
        }
        let (node, entry) = (self.node.clone(), check.entry);
        let (expected, password) = (check.expected.clone(), check.password.clone());
        let hash = move || {
            let is_right = expected.is_right(&password);
            node.access.logins.remember(entry, is_right, Instant::now());
            // The place is taken until here, also if the client has left.
            drop(turn);
            is_right
        };
        tokio::task::spawn_blocking(hash).await.unwrap_or(false)
    }

    /// Refuses a user who was changed while the password was checked.
    fn is_still(self, user: &str, hash: &[u8]) -> Result<(), String> {
        let table = self.node.metadata().table().read();
        let same = table.user(user).is_some_and(|u| u.password_hash == hash);
        if same {
            Ok(())
        } else {
            Err(format!("user '{user}' was changed meanwhile"))
        }
    }

    /// Checks a login of a client whose certificate stands for the user. The error says why not, for the log.
    pub fn admit(self, user: &str, peer: IpAddr) -> Result<(), String> {
        if self.node.metadata().table().read().user(user).is_none() {
            return Err(format!("there is no user '{user}'"));
        }
        self.may_come_from(user, peer)
    }

    fn may_come_from(self, user: &str, peer: IpAddr) -> Result<(), String> {
        let only_loopback = self
            .node
            .settings()
            .loopback_users
            .iter()
            .any(|u| u == user);
        if only_loopback && !peer.to_canonical().is_loopback() {
            return Err(format!("user '{user}' can only connect via localhost"));
        }
        Ok(())
    }

    /// A record of a user who cannot log in with a password, for [`warren_model::Command::PutUser`].
    pub fn new_user(self, name: &str, tags: Vec<String>) -> User {
        User {
            name: name.to_owned(),
            password_hash: Vec::new(),
            hashing: self.node.settings().password_hashing,
            tags,
        }
    }

    /// Gives a user this password; an empty one takes it away.
    pub async fn set_password(self, user: &mut User, password: &str) {
        user.hashing = self.node.settings().password_hashing;
        user.password_hash = Vec::new();
        if password.is_empty() {
            return;
        }
        let (hashing, password) = (user.hashing, password.as_bytes().to_vec());
        let salt = draw_salt(hashing, &mut *self.node.random().lock());
        let hash = move || hash_password(hashing, salt, &password);
        user.password_hash = match hashing {
            PasswordHashing::SaltedSha256 | PasswordHashing::SaltedSha512 => hash(),
            PasswordHashing::Argon2id => {
                let turn = self.node.access.logins.places.wait(0).await;
                let hash = move || {
                    let hash = hash();
                    drop(turn);
                    hash
                };
                // One that could not be made stays empty: nobody logs in with it.
                tokio::task::spawn_blocking(hash).await.unwrap_or_default()
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_remembered_is_one_password_of_one_hash_for_a_while() {
        let (logins, now) = (Logins::new([1; 32]), Instant::now());
        let entry = logins.entry(b"u", b"p", b"hash");
        for is_right in [false, true] {
            assert_ne!(logins.known(&entry, now), Some(is_right));
            logins.remember(entry, is_right, now);
            assert_eq!(logins.known(&entry, now), Some(is_right));
        }
        for (user, password, hash) in [
            ("v", "p", "hash"),
            ("u", "q", "hash"),
            ("u", "p", "other"),
            ("up", "", "hash"),
        ] {
            let [user, password, hash] = [user, password, hash].map(str::as_bytes);
            let other = logins.entry(user, password, hash);
            assert_eq!(logins.known(&other, now), None);
        }
        assert_ne!(entry, Logins::new([2; 32]).entry(b"u", b"p", b"hash"));
        let later = now + REMEMBERED / 2;
        assert!(logins.right.has(&entry, later));
        assert!(logins.right.has(&entry, now + REMEMBERED), "it was used");
        assert!(!logins.right.has(&entry, now + 3 * REMEMBERED));
    }

    #[test]
    fn memory_is_bounded() {
        let (remembered, now) = (Remembered::default(), Instant::now());
        let entry = |n: usize, kind| {
            let mut entry = [kind; 32];
            entry[..8].copy_from_slice(&n.to_le_bytes());
            entry
        };
        for n in 0..=REMEMBERED_MAX {
            remembered.add(entry(n, 0), now);
        }
        assert_eq!(remembered.0.lock().len(), 1);
        let later = now + REMEMBERED;
        for n in 0..REMEMBERED_MAX {
            remembered.add(entry(n, 1), later);
        }
        assert_eq!(remembered.0.lock().len(), REMEMBERED_MAX);
    }
}

//! Logins: who may log in from where, with a password that is checked where that does not hold anybody up.
//!
//! Flow: [`crate::AccessControl::begin_login`] lets in a login whose password this node has seen to
//! be right; everybody else goes on to [`crate::AccessControl::check_login`], and waits for one of a
//! few places where passwords are hashed, on threads of their own, so that logins take no more than
//! a part of the machine.
//! Invariants:
//! - A right password gets in, whatever else came from its address or in its user's name. Nothing
//!   is refused unseen. Once it is known, it waits in no line.
//! - Guessing is slow: it takes turns at those places, behind everybody with fewer wrong logins of
//!   late ([`crate::access::wrong_logins`]), and wrong passwords beyond so many a minute are
//!   answered [`LATE`]. Where a user's password is being guessed at, the right one is late, too
//!   ([`crate::access::guesses`]).
//! - Neither what is answered nor when tells whether there is a user: where there is no password to
//!   check, as much work is done for nothing.
//! - Logins are remembered, since HTTP's basic authentication sends the password with each request,
//!   and clients with a wrong one try again and again: not the password, but a hash of user,
//!   password and stored hash under a key that this process has drawn, so that a changed password
//!   or user is another login. Memory is bounded: each user has one right login.

use crate::access::AccessControl;
use crate::access::credentials::{draw_salt, hash_in_vain, hash_password, verify_password};
use crate::access::guesses::{Attempt, Guesses};
use crate::access::remembered::Remembered;
use crate::access::turns::Turns;
use crate::access::wrong_logins::{Source, WrongLogins};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::command::{PasswordHashing, User};

/// How much later a wrong login is answered when there were too many. Less than clients wait for an
/// answer.
const LATE: Duration = Duration::from_secs(1);
/// Right logins of users who are gone are looked for when there are as many, or twice as many, and so on.
const PRUNED_FROM: usize = 1024;
/// Characters of an unknown user's name that the log shows.
const NAME_SHOWN: usize = 255;

/// Remembered logins and recent failures.
pub(crate) struct Logins {
    /// Places for password hashing.
    places: Arc<Turns>,
    key: [u8; 32],
    /// By user, what [`Logins::entry`] makes of its right password.
    right: Mutex<HashMap<String, [u8; 32]>>,
    wrong: Remembered,
    wrong_of_late: WrongLogins,
    guesses: Guesses,
}

/// The immediate outcome of a login.
pub(crate) enum Begun {
    /// It is decided.
    Done(Result<(), String>),
    /// The password has to be checked with [`crate::AccessControl::check_login`].
    Check(Box<Check>),
}

/// A login that is to be checked.
pub(crate) struct Check {
    user: String,
    password: Vec<u8>,
    expected: Expected,
    entry: [u8; 32],
    source: Source,
    attempt: Attempt,
    /// The password is known to be right, and this is to be told only after so long.
    pause: Option<Duration>,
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

    /// Whether the password is right, as far as that takes no time to tell.
    fn is_plainly_right(&self, password: &[u8]) -> bool {
        match self {
            Self::Hash(PasswordHashing::Argon2id, _) | Self::Nothing(_) => false,
            Self::Hash(hashing, hash) => verify_password(*hashing, hash, password),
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

impl Logins {
    pub(crate) fn new(key: [u8; 32]) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, |n| n.get());
        Self {
            places: Turns::new((processors / 2).max(1)),
            key,
            right: Mutex::default(),
            wrong: Remembered::default(),
            wrong_of_late: WrongLogins::default(),
            guesses: Guesses::default(),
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
    fn known(&self, user: &str, entry: &[u8; 32], now: Instant) -> Option<bool> {
        if self.right.lock().get(user) == Some(entry) {
            return Some(true);
        }
        self.wrong.has(entry, now).then_some(false)
    }

    /// `is_user` tells whose logins are worth keeping.
    fn remember_right(&self, user: String, entry: [u8; 32], is_user: impl Fn(&str) -> bool) {
        let mut right = self.right.lock();
        if right.len() >= PRUNED_FROM && right.len().is_power_of_two() {
            right.retain(|user, _| is_user(user));
        }
        right.insert(user, entry);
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
            let is_right = expected.is_plainly_right(password);
            return Begun::Done(
                is_right
                    .then_some(())
                    .ok_or_else(|| expected.refusal(&name)),
            );
        }
        let entry = logins.entry(user, password, expected.hash());
        let source = logins.wrong_of_late.source(user, peer);
        let is_right =
            logins.known(&name, &entry, now) == Some(true) || expected.is_plainly_right(password);
        let attempt = logins.guesses.attempt(&entry, user, peer);
        let a_minute = self.node.settings().login_failures_a_minute;
        let mut pause = None;
        if is_right {
            pause = logins.guesses.pause(attempt, a_minute, now);
            if pause.is_none() {
                logins.guesses.let_in(attempt, now);
                return Begun::Done(Ok(()));
            }
        }
        Begun::Check(Box::new(Check {
            user: name,
            password: password.to_vec(),
            expected,
            entry,
            source,
            attempt,
            pause,
        }))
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
    pub(crate) async fn check_login(self, check: Box<Check>) -> Result<(), String> {
        if let Some(pause) = check.pause {
            tokio::time::sleep(pause).await;
        } else if !self.turns_out_right(&check).await {
            if self.has_many_wrong(check.source, Instant::now()) {
                tokio::time::sleep(LATE).await;
            }
            return Err(check.expected.refusal(&check.user));
        }
        let guesses = &self.node.access.logins.guesses;
        guesses.let_in(check.attempt, Instant::now());
        self.is_still(&check.user, check.expected.hash())
    }

    /// The login counts as a wrong one until then.
    async fn turns_out_right(self, check: &Check) -> bool {
        let (logins, begun) = (&self.node.access.logins, Instant::now());
        let rank = logins.wrong_of_late.rank(check.source, begun);
        logins.wrong_of_late.count(check.source, begun);
        // That a password is wrong may be told from memory wherever it comes from.
        if logins.wrong.has(&check.entry, begun) {
            return false;
        }
        logins.guesses.count(check.attempt, begun);
        let is_right = self.is_right(check, rank).await;
        if is_right {
            logins.wrong_of_late.forgive(check.source, Instant::now());
            logins.guesses.forgive(check.attempt, Instant::now());
        }
        is_right
    }

    async fn is_right(self, check: &Check, rank: u64) -> bool {
        let turn = self.node.access.logins.places.wait(rank).await;
        // Many may have waited with the same login.
        let logins = &self.node.access.logins;
        if let Some(known) = logins.known(&check.user, &check.entry, Instant::now()) {
            return known;
        }
        let (node, user, entry) = (self.node.clone(), check.user.clone(), check.entry);
        let (expected, password) = (check.expected.clone(), check.password.clone());
        let hash = move || {
            let is_right = expected.is_right(&password);
            let logins = &node.access.logins;
            if is_right {
                let table = node.metadata().table().read();
                logins.remember_right(user, entry, |user| table.user(user).is_some());
            } else {
                logins.wrong.add(entry, Instant::now());
            }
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
    use crate::access::remembered::REMEMBERED;

    #[test]
    fn what_is_remembered_is_one_password_of_one_hash_and_a_wrong_one_for_a_while() {
        let (logins, now) = (Logins::new([1; 32]), Instant::now());
        let [right, wrong] = [b"p", b"w"].map(|password| logins.entry(b"u", password, b"hash"));
        let known = |entry, at| logins.known("u", &entry, at);
        assert_eq!([known(right, now), known(wrong, now)], [None; 2]);
        logins.remember_right("u".into(), right, |_| true);
        logins.wrong.add(wrong, now);
        for (user, password, hash) in [
            ("v", "p", "hash"),
            ("u", "q", "hash"),
            ("u", "p", "other"),
            ("up", "", "hash"),
        ] {
            let [user, password, hash] = [user, password, hash].map(str::as_bytes);
            assert_eq!(known(logins.entry(user, password, hash), now), None);
        }
        assert_ne!(right, Logins::new([2; 32]).entry(b"u", b"p", b"hash"));
        assert_eq!(known(wrong, now + REMEMBERED / 2), Some(false));
        assert_eq!(known(wrong, now + REMEMBERED), Some(false), "it was used");
        assert_eq!(known(wrong, now + 3 * REMEMBERED), None);
        assert_eq!(known(right, now + 1000 * REMEMBERED), Some(true));
    }

    #[test]
    fn right_logins_of_users_who_are_gone_do_not_pile_up() {
        let logins = Logins::new([1; 32]);
        for n in 0..3 * PRUNED_FROM {
            logins.remember_right(n.to_string(), [0; 32], |user| user == "0");
        }
        let right = logins.right.lock();
        assert!(right.len() <= PRUNED_FROM && right.contains_key("0"));
    }
}

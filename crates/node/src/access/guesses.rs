//! Whether a user's password is being guessed at, and how late the right one is answered then.
//!
//! A password that is known to be right is not hashed again. If it were answered at once, a guesser
//! who gets no answer at once could try the next. With a pause, each of its connections has one try
//! in that time. A password that is known to be wrong is no guess.

use super::remembered::LoginCache;
use super::wrong_logins::{FailedLogins, LoginSource, network};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

const DELAY_MIN: Duration = Duration::from_secs(1);
/// Less than clients wait for an answer.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// The pause is longer by [`DELAY_MIN`] for so many guesses a minute, which one processor can hash.
const GUESSES_PER_STEP: f64 = 3000.0;
/// A count below this is what is left of guesses that have faded.
const DECAYED: f64 = 0.5;

/// A login from an address.
#[derive(Clone, Copy)]
pub(super) struct LoginAttempt {
    login: [u8; 32],
    source: LoginSource,
}

#[derive(Default)]
pub(super) struct GuessTracker {
    accepted: LoginCache,
    counts: FailedLogins,
}

impl GuessTracker {
    /// `entry` stands for user and password.
    pub(super) fn attempt(
        &self,
        fingerprint: &[u8; 32],
        user: &[u8],
        peer: IpAddr,
    ) -> LoginAttempt {
        let address = match network(peer) {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        LoginAttempt {
            login: blake3::keyed_hash(fingerprint, &address.octets()).into(),
            source: self.counts.source(user, peer),
        }
    }

    /// Counts a password that is neither known to be right nor to be wrong: also one that was tried
    /// before by a client that left before it was hashed.
    pub(super) fn count(&self, attempt: LoginAttempt, now: Instant) {
        self.counts.count(attempt.source, now);
    }

    /// One that was counted was right.
    pub(super) fn uncount(&self, attempt: LoginAttempt, now: Instant) {
        self.counts.uncount(attempt.source, now);
    }

    /// The client was told that its password is right.
    pub(super) fn record_accepted(&self, attempt: LoginAttempt, now: Instant) {
        self.accepted.insert(attempt.login, now);
    }

    /// How long a right password is not answered; `a_minute` guesses at a user go without that.
    pub(super) fn delay(
        &self,
        attempt: LoginAttempt,
        per_minute: u32,
        now: Instant,
    ) -> Option<Duration> {
        let user = attempt.source.user_only();
        if !self.counts.reaches_limit(user, per_minute, now) {
            return None;
        }
        // Any other address may be one of a guesser who has many.
        let is_trusted = self.counts.get(attempt.source, now) < DECAYED
            && self.accepted.touch(&attempt.login, now);
        let steps = 1.0 + self.counts.get(user, now) / GUESSES_PER_STEP;
        (!is_trusted).then(|| DELAY_MIN.mul_f64(steps).min(DELAY_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT: u32 = u32::MAX;

    fn attempt(guesses: &GuessTracker, user: u8, password: u32, host: u8) -> LoginAttempt {
        let mut entry = [user; 32];
        entry[..4].copy_from_slice(&password.to_le_bytes());
        guesses.attempt(&entry, &[user], [192, 0, 2, host].into())
    }

    fn pause(guesses: &GuessTracker, user: u8, host: u8, now: Instant) -> Option<u64> {
        let pause = guesses.delay(attempt(guesses, user, RIGHT, host), 60, now);
        pause.map(|pause| pause.as_secs())
    }

    fn guess(guesses: &GuessTracker, passwords: u32, host: u8, now: Instant) {
        for password in 0..passwords {
            guesses.count(attempt(guesses, 1, password, host), now);
        }
    }

    #[test]
    fn correct_login_delay_grows_with_guess_count() {
        let (guesses, now) = (GuessTracker::default(), Instant::now());
        guess(&guesses, 59, 1, now);
        assert_eq!(pause(&guesses, 1, 1, now), None);
        guess(&guesses, 1, 1, now);
        assert_eq!(pause(&guesses, 1, 1, now), Some(1));
        assert_eq!(pause(&guesses, 2, 1, now), None, "another user");
        guess(&guesses, 20_000, 1, now);
        assert_eq!(pause(&guesses, 1, 1, now), Some(5));
    }

    #[test]
    fn only_previously_accepted_address_without_guesses_is_exempt() {
        let (guesses, now) = (GuessTracker::default(), Instant::now());
        guesses.record_accepted(attempt(&guesses, 1, RIGHT, 2), now);
        guess(&guesses, 60, 1, now);
        assert_eq!(pause(&guesses, 1, 2, now), None);
        assert_eq!(pause(&guesses, 1, 3, now), Some(1), "it is new");
        guess(&guesses, 1, 2, now);
        assert_eq!(pause(&guesses, 1, 2, now), Some(1), "it guesses, too");
    }
}

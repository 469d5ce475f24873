//! Detects password guessing against a user, and decides how long to delay a correct login during
//! it.
//!
//! A password that is cached as correct is not hashed again. If it were accepted immediately, an
//! attacker could treat any slow response as a failure and move on to the next guess. The delay
//! limits each of the attacker's connections to one guess per delay. A password that is cached as
//! wrong does not count as a guess.

use super::cache::LoginCache;
use super::failed_logins::{FailedLogins, LoginSource, network};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

const DELAY_MIN: Duration = Duration::from_secs(1);
/// Shorter than the login timeout of clients.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// The delay grows by [`DELAY_MIN`] for each multiple of this many guesses per minute, which is
/// what one CPU can hash.
const GUESSES_PER_STEP: f64 = 3000.0;
/// A count below this is the residue of old guesses and is treated as zero.
const DECAYED: f64 = 0.5;

/// A user and password presented from one address.
#[derive(Clone, Copy)]
pub(super) struct LoginAttempt {
    login: [u8; 32],
    source: LoginSource,
}

/// Recent password guesses, and the addresses that recently logged in successfully.
#[derive(Default)]
pub(super) struct GuessTracker {
    accepted: LoginCache,
    counts: FailedLogins,
}

impl GuessTracker {
    /// Identifies an attempt. `fingerprint` is the keyed hash of the user and password.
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

    /// Counts a guess: a password that is not cached as correct or as wrong. This includes repeats
    /// by a client that disconnected before its password was hashed.
    pub(super) fn count(&self, attempt: LoginAttempt, now: Instant) {
        self.counts.count(attempt.source, now);
    }

    /// Reverts the count for a guess that turned out to be correct.
    pub(super) fn uncount(&self, attempt: LoginAttempt, now: Instant) {
        self.counts.uncount(attempt.source, now);
    }

    /// Records that the client's login was accepted.
    pub(super) fn record_accepted(&self, attempt: LoginAttempt, now: Instant) {
        self.accepted.insert(attempt.login, now);
    }

    /// Returns how long to delay a correct login. There is no delay below `per_minute` guesses
    /// against the user.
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
        // Exempt only addresses that have logged in and are not guessing. Any other address may
        // belong to an attacker who has many.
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
        assert_eq!(pause(&guesses, 1, 3, now), Some(1), "unknown address");
        guess(&guesses, 1, 2, now);
        assert_eq!(
            pause(&guesses, 1, 2, now),
            Some(1),
            "this address is also guessing"
        );
    }
}

//! Counts recent failed logins per address, per user, and per pair of both.
//!
//! Counts decay exponentially, so at a steady rate a count equals the failures per minute. Every
//! login that needs verification counts as a failure until it is found to be correct, so a flood is
//! detected before its first hash completes. No login is refused because of a count;
//! [`crate::auth::login`] uses the counts for ordering and delays. Memory is bounded: when the
//! table is full, the lowest counts are evicted.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;
use tokio::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);
const COUNTS_MAX: usize = 30_000;
/// Weight of the user's own failures from an address, relative to all failures from that address.
const OWN_WEIGHT: f64 = 8.0;

/// The address and user of a login. User names are hashed, so their length does not matter.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct LoginSource {
    address: Option<IpAddr>,
    user: Option<u64>,
}

/// A decaying count and the time of its last update.
#[derive(Clone, Copy, Debug)]
struct DecayingCount {
    value: f64,
    at: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct FailedLogins {
    counts: Mutex<HashMap<LoginSource, DecayingCount>>,
    name_hasher: RandomState,
}

impl FailedLogins {
    pub(crate) fn source(&self, user: &[u8], peer: IpAddr) -> LoginSource {
        LoginSource {
            address: Some(network(peer)),
            user: Some(self.name_hasher.hash_one(user)),
        }
    }

    /// Counts a login that may fail.
    pub(crate) fn count(&self, source: LoginSource, now: Instant) {
        let mut counts = self.counts.lock();
        if counts.len() + 3 > COUNTS_MAX {
            drop_lower_half(&mut counts, now);
        }
        for part in source.keys() {
            add(&mut counts, part, 1.0, now);
        }
    }

    /// Reverts the count for a login that turned out to be correct.
    pub(crate) fn uncount(&self, source: LoginSource, now: Instant) {
        let mut counts = self.counts.lock();
        for part in source.keys() {
            if counts.contains_key(&part) {
                add(&mut counts, part, -1.0, now);
            }
        }
    }

    /// Returns whether the address or the user has reached `per_minute` failures. Always false if
    /// `per_minute` is 0.
    pub(crate) fn reaches_limit(&self, source: LoginSource, per_minute: u32, now: Instant) -> bool {
        let counts = self.counts.lock();
        let [address, user, _] = source.keys().map(|part| current_count(&counts, part, now));
        per_minute > 0 && address.max(user) >= f64::from(per_minute)
    }

    /// Returns the current count for `source`.
    pub(crate) fn get(&self, source: LoginSource, now: Instant) -> f64 {
        current_count(&self.counts.lock(), source, now)
    }

    /// Returns a login's rank for a hashing permit; lower ranks go first. A user with few failures
    /// overtakes a flood, even one from the same address against another user.
    pub(crate) fn rank(&self, source: LoginSource, now: Instant) -> u64 {
        let counts = self.counts.lock();
        let [address, _, both] = source.keys().map(|part| current_count(&counts, part, now));
        (address + OWN_WEIGHT * both) as u64
    }
}

impl LoginSource {
    /// Returns the source that stands for this user at any address.
    pub(crate) fn user_only(self) -> Self {
        Self {
            address: None,
            ..self
        }
    }

    /// Returns the three keys that a login counts under: address, user, and both.
    fn keys(self) -> [Self; 3] {
        [Self { user: None, ..self }, self.user_only(), self]
    }
}

impl DecayingCount {
    fn value_at(&self, now: Instant) -> f64 {
        let minutes = now.saturating_duration_since(self.at).as_secs_f64() / MINUTE.as_secs_f64();
        self.value * (-minutes).exp()
    }
}

fn current_count(
    counts: &HashMap<LoginSource, DecayingCount>,
    source: LoginSource,
    now: Instant,
) -> f64 {
    counts.get(&source).map_or(0.0, |count| count.value_at(now))
}

fn add(
    counts: &mut HashMap<LoginSource, DecayingCount>,
    source: LoginSource,
    more: f64,
    now: Instant,
) {
    let value = (current_count(counts, source, now) + more).max(0.0);
    counts.insert(source, DecayingCount { value, at: now });
}

/// Evicts the lower half of the counts, which amortizes the cost over many insertions.
fn drop_lower_half(counts: &mut HashMap<LoginSource, DecayingCount>, now: Instant) {
    let mut values: Vec<f64> = counts.values().map(|count| count.value_at(now)).collect();
    let middle = values.len() / 2;
    let (_, median, _) = values.select_nth_unstable_by(middle, f64::total_cmp);
    let median = *median;
    counts.retain(|_, count| count.value_at(now) > median);
}

/// Maps an IPv6 address to its /64 network, because a client can use any address in it.
pub(crate) fn network(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(n: u32) -> IpAddr {
        IpAddr::V4(n.into())
    }

    #[test]
    fn failures_count_per_address_and_user_and_decay() {
        let (wrong, now) = (FailedLogins::default(), Instant::now());
        let source = |user: &str, n| wrong.source(user.as_bytes(), address(n));
        let after = |seconds| now + Duration::from_secs(seconds);
        for _ in 0..10 {
            wrong.count(source("u", 1), now);
        }
        for (user, n, many) in [
            ("u", 1, true),
            ("v", 1, true),
            ("u", 2, true),
            ("v", 2, false),
        ] {
            assert_eq!(
                wrong.reaches_limit(source(user, n), 10, now),
                many,
                "{user} {n}"
            );
        }
        assert!(!wrong.reaches_limit(source("u", 1), 11, now));
        assert!(
            !wrong.reaches_limit(source("u", 1), 0, now),
            "0 means unlimited"
        );
        assert!(wrong.reaches_limit(source("u", 1), 4, after(50)));
        assert!(!wrong.reaches_limit(source("u", 1), 4, after(60)));

        // Correct logins count only while they are being verified.
        wrong.count(source("w", 3), now);
        assert!(wrong.reaches_limit(source("w", 3), 1, now));
        wrong.uncount(source("w", 3), now);
        assert!(!wrong.reaches_limit(source("w", 3), 1, now));
    }

    #[test]
    fn source_with_fewer_failures_ranks_first() {
        let (wrong, now) = (FailedLogins::default(), Instant::now());
        let rank = |user: &str, n| wrong.rank(wrong.source(user.as_bytes(), address(n)), now);
        for _ in 0..100 {
            wrong.count(wrong.source(b"u", address(1)), now);
        }
        assert_eq!((rank("u", 2), rank("v", 2)), (0, 0), "another address");
        assert!(
            rank("v", 1) < rank("u", 1) / 2,
            "another user at the flooding address"
        );
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_network() {
        let wrong = FailedLogins::default();
        let source = |peer: &str| wrong.source(b"u", peer.parse().unwrap());
        assert_eq!(source("2001:db8::1"), source("2001:db8::ffff:1:2:3"));
        assert_ne!(source("2001:db8::1"), source("2001:db8:0:1::1"));
        assert_eq!(source("::ffff:192.0.2.1"), source("192.0.2.1"));
        assert_ne!(source("192.0.2.2"), source("192.0.2.1"));
    }

    #[test]
    fn eviction_keeps_highest_counts() {
        let (wrong, now) = (FailedLogins::default(), Instant::now());
        let worst = wrong.source(b"u", address(0));
        for _ in 0..5 {
            wrong.count(worst, now);
        }
        for n in 1..=COUNTS_MAX as u32 {
            wrong.count(wrong.source(&n.to_le_bytes(), address(n)), now);
        }
        assert!(wrong.counts.lock().len() <= COUNTS_MAX);
        assert!(wrong.reaches_limit(worst, 5, now));
    }
}

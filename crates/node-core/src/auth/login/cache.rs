//! A bounded, expiring set of login fingerprints. Authentication uses it to cache wrong passwords
//! and recently accepted logins.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long an entry stays cached after its last use.
pub(super) const CACHE_TTL: Duration = Duration::from_secs(60);
const CACHE_CAPACITY: usize = 10_000;

/// Login fingerprints with their expiry times.
#[derive(Default)]
pub(super) struct LoginCache(Mutex<HashMap<[u8; 32], Instant>>);

impl LoginCache {
    /// Returns whether a fingerprint is cached, and if so extends its lifetime.
    pub(super) fn touch(&self, fingerprint: &[u8; 32], now: Instant) -> bool {
        let mut logins = self.0.lock();
        let expiry = logins.get_mut(fingerprint).filter(|until| now < **until);
        expiry.map(|until| *until = now + CACHE_TTL).is_some()
    }

    pub(super) fn insert(&self, fingerprint: [u8; 32], now: Instant) {
        let mut logins = self.0.lock();
        if logins.len() >= CACHE_CAPACITY {
            logins.retain(|_, until| now < *until);
        }
        if logins.len() >= CACHE_CAPACITY {
            // This is safe: an evicted login is verified again.
            logins.clear();
        }
        logins.insert(fingerprint, now + CACHE_TTL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded() {
        let (cache, now) = (LoginCache::default(), Instant::now());
        let entry = |n: usize, kind| {
            let mut entry = [kind; 32];
            entry[..8].copy_from_slice(&n.to_le_bytes());
            entry
        };
        for n in 0..=CACHE_CAPACITY {
            cache.insert(entry(n, 0), now);
        }
        assert_eq!(cache.0.lock().len(), 1);
        let later = now + CACHE_TTL;
        for n in 0..CACHE_CAPACITY {
            cache.insert(entry(n, 1), later);
        }
        assert_eq!(cache.0.lock().len(), CACHE_CAPACITY);
    }
}

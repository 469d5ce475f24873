//! Logins that were seen a moment ago, as hashes. Memory is bounded.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long a login is remembered after it was last seen.
pub(super) const CACHE_TTL: Duration = Duration::from_secs(60);
const CACHE_CAPACITY: usize = 10_000;

/// Logins, and until when they are remembered.
#[derive(Default)]
pub(super) struct LoginCache(Mutex<HashMap<[u8; 32], Instant>>);

impl LoginCache {
    /// Whether a login is remembered; it is for longer then.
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
            // A forgotten login is checked again.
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

//! Logins that were seen a moment ago, as hashes. Memory is bounded.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long a login is remembered after it was last seen.
pub(super) const REMEMBERED: Duration = Duration::from_secs(60);
const REMEMBERED_MAX: usize = 10_000;

/// Logins, and until when they are remembered.
#[derive(Default)]
pub(super) struct Remembered(Mutex<HashMap<[u8; 32], Instant>>);

impl Remembered {
    /// Whether a login is remembered; it is for longer then.
    pub(super) fn has(&self, entry: &[u8; 32], now: Instant) -> bool {
        let mut logins = self.0.lock();
        let known = logins.get_mut(entry).filter(|until| now < **until);
        known.map(|until| *until = now + REMEMBERED).is_some()
    }

    pub(super) fn add(&self, entry: [u8; 32], now: Instant) {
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

#[cfg(test)]
mod tests {
    use super::*;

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

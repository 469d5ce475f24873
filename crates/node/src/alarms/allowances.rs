//! The bytes that each virtual host may still add to the routing table through this node, while a disk
//! is [exhausted](super::exhaustion). A client that floods the table then stops only its own virtual host.

use std::collections::BTreeMap;
use tokio::time::Instant;

/// The rate at which an allowance refills. It suffices for about ten temporary queues per second.
const REFILL_BYTES_PER_SECOND: u64 = 4 << 10;

#[derive(Debug)]
pub(super) struct Allowances {
    full_bytes: u64,
    /// The virtual hosts that have added something since a disk became exhausted.
    used: BTreeMap<String, Allowance>,
}

#[derive(Debug)]
struct Allowance {
    bytes: u64,
    refilled_at: Instant,
    was_exceeded: bool,
}

impl Allowances {
    pub(super) fn new(full_bytes: u64) -> Self {
        Self {
            full_bytes,
            used: BTreeMap::new(),
        }
    }

    /// Makes every allowance full again.
    pub(super) fn reset(&mut self) {
        self.used.clear();
    }

    /// Takes `bytes` from a virtual host's allowance. Returns false if it has fewer.
    pub(super) fn take(&mut self, vhost: &str, bytes: u64, refills: bool, now: Instant) -> bool {
        let allowance = self.used.entry(vhost.to_owned()).or_insert(Allowance {
            bytes: self.full_bytes,
            refilled_at: now,
            was_exceeded: false,
        });
        let elapsed = now - allowance.refilled_at;
        let earned = (elapsed.as_secs_f64() * REFILL_BYTES_PER_SECOND as f64) as u64;
        if earned > 0 {
            allowance.refilled_at = now;
            allowance.bytes = (allowance.bytes + earned * u64::from(refills)).min(self.full_bytes);
        }
        let Some(left) = allowance.bytes.checked_sub(bytes) else {
            if !std::mem::replace(&mut allowance.was_exceeded, true) {
                tracing::warn!(
                    vhost,
                    "a node's disk is nearly full; holding back this virtual host's new queues, exchanges and bindings; free up disk space"
                );
            }
            return false;
        };
        allowance.bytes = left;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const FULL: u64 = 4 * REFILL_BYTES_PER_SECOND;

    #[test]
    fn used_allowance_stops_only_its_virtual_host_until_the_reset() {
        let (mut allowances, now) = (Allowances::new(FULL), Instant::now());
        let later = now + Duration::from_secs(3600);
        assert!(allowances.take("greedy", FULL - 1, false, now));
        assert!(!allowances.take("greedy", 2, false, later));
        assert!(allowances.take("greedy", 1, false, later));
        assert!(allowances.take("other", FULL, false, later));
        allowances.reset();
        assert!(allowances.take("greedy", FULL, false, later));
    }

    #[test]
    fn allowance_refills_up_to_its_full_size() {
        let (mut allowances, start) = (Allowances::new(FULL), Instant::now());
        let mut take = |bytes, seconds| {
            allowances.take("/", bytes, true, start + Duration::from_secs(seconds))
        };
        assert!(take(FULL, 0) && !take(1, 0));
        assert!(take(REFILL_BYTES_PER_SECOND, 1) && !take(1, 1));
        assert!(take(FULL, 3600) && !take(1, 3600));
    }
}

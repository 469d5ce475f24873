//! The bytes that each virtual host may still add to the routing table through this node, while a disk
//! is short of space. A client that floods the table then stops only its own virtual host.
//!
//! The active virtual hosts divide the allowance, so that many floods add little more than one.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_admission::TableShortage;

/// An allowance is at least this fraction of its full size, however many virtual hosts are active.
const SHARES_MAX: usize = 16;
/// Unless a disk is exhausted, a virtual host that has added nothing for this long is no longer active.
const IDLE_TIME: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Allowances {
    full_bytes: f64,
    used: BTreeMap<String, DeclareAllowance>,
}

#[derive(Debug)]
struct DeclareAllowance {
    /// Negative after a change that was larger than a full allowance.
    bytes: f64,
    /// The time of the last refill, and the shortage that decides the next one.
    refilled: (Instant, TableShortage),
    has_warned: bool,
}

fn refill_bytes_per_second(shortage: TableShortage, sharing: usize) -> f64 {
    match shortage {
        TableShortage::Alarm => f64::from(1 << 20) / sharing as f64,
        // This suffices for about ten temporary queues per second.
        TableShortage::Exhausted => f64::from(4 << 10),
        TableShortage::Critical => 0.0,
    }
}

impl DeclareAllowance {
    fn is_idle(&self, now: Instant) -> bool {
        let (used_at, shortage) = self.refilled;
        shortage == TableShortage::Alarm && now - used_at >= IDLE_TIME
    }
}

impl Allowances {
    pub(super) fn new(full_bytes: u64) -> Self {
        Self {
            full_bytes: full_bytes as f64,
            used: BTreeMap::new(),
        }
    }

    /// Makes every allowance full again.
    pub(super) fn reset(&mut self) {
        self.used.clear();
    }

    /// Takes `bytes` from a virtual host's allowance. Returns false if it has fewer, unless it is full.
    pub(super) fn take(
        &mut self,
        vhost: &str,
        bytes: usize,
        shortage: TableShortage,
        now: Instant,
    ) -> bool {
        if !self.used.contains_key(vhost) {
            self.used.retain(|_, allowance| !allowance.is_idle(now));
        }
        let sharing = self.used.len() + usize::from(!self.used.contains_key(vhost));
        let full_bytes = self.full_bytes / sharing.min(SHARES_MAX) as f64;
        let allowance = self
            .used
            .entry(vhost.to_owned())
            .or_insert(DeclareAllowance {
                bytes: full_bytes,
                refilled: (now, shortage),
                has_warned: false,
            });
        let (refilled_at, before) = std::mem::replace(&mut allowance.refilled, (now, shortage));
        let earned = (now - refilled_at).as_secs_f64() * refill_bytes_per_second(before, sharing);
        allowance.bytes = (allowance.bytes + earned).min(full_bytes);
        let fits = allowance.bytes >= full_bytes.min(bytes as f64);
        if fits {
            allowance.bytes -= bytes as f64;
        } else if shortage != TableShortage::Alarm
            && !std::mem::replace(&mut allowance.has_warned, true)
        {
            tracing::warn!(
                vhost,
                "a node's disk is nearly full; holding back this virtual host's new queues, exchanges and bindings; free up disk space"
            );
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::TableShortage::{Alarm, Critical, Exhausted};
    use super::*;

    const FULL: usize = 16 << 10;

    #[test]
    fn used_allowance_stops_only_its_virtual_host_until_the_reset() {
        let (mut allowances, now) = (Allowances::new(FULL as u64), Instant::now());
        let later = now + Duration::from_secs(3600);
        assert!(allowances.take("greedy", FULL - 1, Critical, now));
        assert!(!allowances.take("greedy", 2, Critical, later));
        assert!(allowances.take("greedy", 1, Critical, later));
        assert!(allowances.take("other", FULL / 2, Critical, later));
        assert!(!allowances.take("other", 1, Critical, later));
        allowances.reset();
        assert!(allowances.take("greedy", FULL, Critical, later));
    }

    #[test]
    fn active_virtual_hosts_share_the_refill_of_an_alarm() {
        let (mut allowances, start) = (Allowances::new(256 << 10), Instant::now());
        let mut total = 0;
        for tick in 0..100 {
            let now = start + Duration::from_millis(100) * tick;
            for vhost in (0..50).map(|number| format!("vhost{number}")) {
                while allowances.take(&vhost, 1000, Alarm, now) {
                    total += 1000;
                }
            }
        }
        assert!(
            (10 << 20..12 << 20).contains(&total),
            "{total} bytes in 10 s"
        );
        let later = start + Duration::from_secs(20);
        assert!((0..256).all(|_| allowances.take("alone", 1000, Alarm, later)));
    }

    #[test]
    fn allowance_refills_up_to_its_full_size() {
        let (mut allowances, start) = (Allowances::new(FULL as u64), Instant::now());
        let mut take = |bytes, shortage, seconds| {
            allowances.take("/", bytes, shortage, start + Duration::from_secs(seconds))
        };
        assert!(take(FULL, Alarm, 0) && !take(1, Alarm, 0));
        assert!(take(FULL, Exhausted, 1) && !take(1, Exhausted, 1));
        assert!(take(FULL / 4, Exhausted, 2) && !take(1, Exhausted, 2));
        // A larger change needs a full allowance, and leaves a debt.
        assert!(!take(2 * FULL, Exhausted, 5) && take(2 * FULL, Exhausted, 6));
        assert!(!take(1, Exhausted, 10) && take(1, Exhausted, 11));
    }
}

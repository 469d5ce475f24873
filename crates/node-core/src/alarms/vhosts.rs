//! Blocks the publishers of a virtual host that has reached its `max-bytes`, and no others.
//!
//! Every node decides this by itself, from the counts that its `admin::vhost_bytes` collects. The
//! publishes that are still [uncounted](super::uncounted) block nobody, and only make later ones wait for a count.

use super::Alarms;
use super::uncounted::{Meter, slack};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use warren_model::FeatureLevel;

/// The state of a virtual host that has a byte limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VhostUsage {
    /// The bytes that count towards the limit.
    pub bytes: u64,
    /// The value of `max-bytes`.
    pub limit: u64,
    /// Whether publishers are blocked.
    pub is_blocked: bool,
}

impl VhostUsage {
    /// Returns whether the usage exceeds the limit by all that one node may add between two counts.
    pub fn is_far_beyond_limit(&self) -> bool {
        self.bytes >= self.limit.saturating_add(slack(self.limit))
    }

    /// A block lasts until the usage is down to 90 %, or the limit changes.
    fn new(bytes: u64, limit: u64, before: Option<&Self>) -> Self {
        let was_blocked = before.is_some_and(|before| before.is_blocked && before.limit == limit);
        Self {
            bytes,
            limit,
            is_blocked: bytes >= limit || (was_blocked && bytes > limit - limit / 10),
        }
    }
}

/// The result of a count for one virtual host.
#[derive(Clone, Copy, Debug)]
pub struct VhostCount {
    /// The bytes that count towards its limit.
    pub bytes: u64,
    /// The part of those in in-memory queues.
    pub in_memory_bytes: u64,
    /// Its `max-bytes`. One without is counted only while it is blocked as a large holder.
    pub limit: Option<u64>,
}

/// The state of the virtual hosts that were last counted.
#[derive(Default)]
pub(super) struct CountedVhosts {
    usage: BTreeMap<String, VhostUsage>,
    in_memory_bytes: BTreeMap<String, u64>,
    meters: BTreeMap<String, Arc<Meter>>,
}

impl CountedVhosts {
    fn is_blocked(&self, vhost: &str) -> bool {
        self.usage.get(vhost).is_some_and(|usage| usage.is_blocked)
    }

    fn blocked(&self) -> BTreeSet<String> {
        let blocked = |vhost: &&String| self.is_blocked(vhost);
        self.usage.keys().filter(blocked).cloned().collect()
    }

    fn log_changes(&self, before: &Self) {
        for (vhost, usage) in &self.usage {
            if usage.is_blocked && !before.is_blocked(vhost) {
                tracing::warn!(
                    vhost,
                    bytes = usage.bytes,
                    limit = usage.limit,
                    "blocking the publishers of a virtual host that has reached its max-bytes; `warrenctl doctor` names its largest queues"
                );
            }
        }
        for (vhost, usage) in &before.usage {
            if usage.is_blocked && !self.is_blocked(vhost) {
                tracing::info!(vhost, "unblocking the publishers of a virtual host");
            }
        }
    }
}

impl Alarms {
    /// Returns the state of a virtual host, once its byte limit is in force.
    pub fn vhost_usage(&self, vhost: &str) -> Option<VhostUsage> {
        self.vhosts.read().usage.get(vhost).copied()
    }

    /// Returns the state of every virtual host that has a byte limit.
    pub fn all_vhost_usage(&self) -> BTreeMap<String, VhostUsage> {
        self.vhosts.read().usage.clone()
    }

    /// Returns the bytes in all in-memory queues of a blocked virtual host, or 0 until they are counted.
    pub fn in_memory_bytes(&self, vhost: &str) -> u64 {
        let counted = self.vhosts.read();
        counted.in_memory_bytes.get(vhost).copied().unwrap_or(0)
    }

    /// Records that a count begins.
    pub fn begin_vhost_count(&self) {
        (self.vhosts.read().meters.values()).for_each(|meter| meter.begin_count());
    }

    /// Replaces the counted virtual hosts. Unless the count `is_current`, peers have sent their last ones.
    pub fn finish_vhost_count(&self, counts: &BTreeMap<String, VhostCount>, is_current: bool) {
        // Older nodes cannot count on request.
        let has_meters = self.cluster.level() >= FeatureLevel::RESOURCE_SHARES;
        // One lock covers both, so that a block is in force before the API shows it.
        let (mut before, mut after) = (self.vhosts.write(), CountedVhosts::default());
        for (vhost, count) in counts {
            (after.in_memory_bytes).insert(vhost.clone(), count.in_memory_bytes);
            let Some(limit) = count.limit else {
                continue;
            };
            let usage = VhostUsage::new(count.bytes, limit, before.usage.get(vhost));
            after.usage.insert(vhost.clone(), usage);
            if has_meters {
                let new = || Meter::new(vhost, self.recount.clone()).into();
                let meter = before.meters.get(vhost).cloned().unwrap_or_else(new);
                after.meters.insert(vhost.clone(), meter);
            }
        }
        after.log_changes(&before);
        if !after.meters.keys().eq(before.meters.keys()) {
            self.meters_version.fetch_add(1, Ordering::Relaxed);
        }
        self.set_blocked_vhosts(after.blocked());
        // A publish that waits for this count must find the block before its new allowance.
        for (vhost, meter) in &after.meters {
            let VhostUsage { bytes, limit, .. } = after.usage[vhost];
            meter.finish_count(bytes, limit, is_current);
        }
        *before = after;
    }

    pub(super) fn meter(&self, vhost: &str) -> Option<Arc<Meter>> {
        self.vhosts.read().meters.get(vhost).cloned()
    }

    fn set_blocked_vhosts(&self, blocked: BTreeSet<String>) {
        self.update(|resources| {
            if *resources.blocked_vhosts() != blocked {
                Arc::make_mut(resources).set_blocked_vhosts(blocked);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_lasts_until_ninety_percent_or_a_new_limit() {
        let mut usage = None;
        for (bytes, limit, is_blocked) in [
            (99, 100, false),
            (100, 100, true),
            (91, 100, true),
            (90, 100, false),
            (99, 100, false),
            (120, 100, true),
            (120, 121, false),
            (0, 0, true),
        ] {
            let next = VhostUsage::new(bytes, limit, usage.as_ref());
            assert_eq!(next.is_blocked, is_blocked, "{bytes} of {limit}");
            usage = Some(next);
        }
    }
}

//! Blocks the publishers of a virtual host that has reached its `max-bytes`, and no others.
//!
//! Every node decides this by itself, from the counts that its `admin::vhost_bytes` collects.

use super::Alarms;
use std::collections::BTreeMap;
use std::sync::Arc;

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

impl Alarms {
    /// Returns the state of a virtual host, once its byte limit is in force.
    pub fn vhost_usage(&self, vhost: &str) -> Option<VhostUsage> {
        self.vhosts.read().get(vhost).copied()
    }

    /// Returns the state of every virtual host that has a byte limit.
    pub fn all_vhost_usage(&self) -> BTreeMap<String, VhostUsage> {
        self.vhosts.read().clone()
    }

    /// Replaces the limited virtual hosts. Each is given with its bytes and its limit.
    pub fn set_vhost_usage(&self, counted: impl Iterator<Item = (String, u64, u64)>) {
        let before = self.all_vhost_usage();
        let after = BTreeMap::from_iter(counted.map(|(vhost, bytes, limit)| {
            let usage = VhostUsage::new(bytes, limit, before.get(&vhost));
            (vhost, usage)
        }));
        let is_blocked = |all: &BTreeMap<String, VhostUsage>, vhost: &str| {
            all.get(vhost).is_some_and(|usage| usage.is_blocked)
        };
        let mut has_changed = false;
        for (vhost, usage) in &after {
            if usage.is_blocked && !is_blocked(&before, vhost) {
                has_changed = true;
                tracing::warn!(
                    vhost,
                    bytes = usage.bytes,
                    limit = usage.limit,
                    "blocking the publishers of a virtual host that has reached its max-bytes; `warrenctl doctor` names its largest queues"
                );
            }
        }
        for (vhost, usage) in &before {
            if usage.is_blocked && !is_blocked(&after, vhost) {
                has_changed = true;
                tracing::info!(vhost, "unblocking the publishers of a virtual host");
            }
        }
        let blocked = after
            .keys()
            .filter(|vhost| is_blocked(&after, vhost))
            .cloned()
            .collect();
        // A block must be in force before the API shows it.
        if has_changed {
            self.update(|resources| Arc::make_mut(resources).set_blocked_vhosts(blocked));
        }
        *self.vhosts.write() = after;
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

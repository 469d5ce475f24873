//! Tracks queues that messages skip because the publisher lacks write permission on them. Denials
//! are counted, and written to the audit log at a limited rate.
//!
//! Each combination of user, exchange and queue is logged once per [`LOG_INTERVAL`], and at most
//! [`LOGGED_MAX`] combinations are logged in that time, however many a client produces.
//!
//! Cost: a publish on a cached route increments a counter if any queue was skipped. If auditing is
//! enabled, a route lookup takes a lock for each skipped queue.

use crate::audit::{self, Actor};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Minimum time between audit records of the same denial.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of distinct denials logged per interval.
const LOGGED_MAX: usize = 1024;

/// User, virtual host, exchange, queue.
type DenialKey = (String, String, String, String);

/// A node's denial count and its recently logged denials.
#[derive(Debug, Default)]
pub struct Denials {
    total: AtomicU64,
    logged: Mutex<BTreeMap<DenialKey, Instant>>,
}

impl Denials {
    /// Counts a message that skipped `queues` queues.
    #[inline]
    pub(crate) fn count(&self, queues: u32) {
        if queues > 0 {
            self.total.fetch_add(u64::from(queues), Ordering::Relaxed);
        }
    }

    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Writes an audit record for a skipped queue, unless one was written recently.
    pub(crate) fn log(&self, actor: &dyn Fn() -> Actor, vhost: &str, exchange: &str, queue: &str) {
        if !audit::is_enabled() {
            return;
        }
        let actor = actor();
        if self.should_log(&actor.user, [vhost, exchange, queue], Instant::now()) {
            audit::queue_write_denied(&actor, vhost, exchange, queue);
        }
    }

    fn should_log(&self, user: &str, names: [&str; 3], now: Instant) -> bool {
        let [vhost, exchange, queue] = names.map(str::to_owned);
        let denied = (user.to_owned(), vhost, exchange, queue);
        let mut logged = self.logged.lock();
        let is_old = |at: &Instant| now.saturating_duration_since(*at) >= LOG_INTERVAL;
        if logged.get(&denied).is_some_and(|at| !is_old(at)) {
            return false;
        }
        if logged.len() >= LOGGED_MAX {
            logged.retain(|_, at| !is_old(at));
        }
        let has_room = logged.len() < LOGGED_MAX;
        if has_room {
            logged.insert(denied, now);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denials_are_logged_once_per_interval_up_to_limit() {
        let denials = Denials::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(denials.should_log("u", ["/", "x", "q"], at(0)));
        assert!(!denials.should_log("u", ["/", "x", "q"], at(59)));
        assert!(denials.should_log("v", ["/", "x", "q"], at(59)));
        assert!(denials.should_log("u", ["/", "x", "q"], at(60)));
        let logged = (0..2 * LOGGED_MAX)
            .filter(|n| denials.should_log("u", ["/", "x", &n.to_string()], at(61)));
        assert_eq!(logged.count(), LOGGED_MAX - 2);
        assert!(
            denials.should_log("u", ["/", "y", "q"], at(200)),
            "expired entries are evicted"
        );
        denials.count(0);
        denials.count(3);
        assert_eq!(denials.total(), 3);
    }
}

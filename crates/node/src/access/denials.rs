//! Queues that messages do not go to, because their publisher may not write to them: a count, and a bounded number of lines in the audit log.
//!
//! Each publisher, exchange and queue is told once in [`LOG_INTERVAL`], and [`LOGGED_MAX`] of them at most in that time, however many a client makes up.
//! Cost: a publish whose route is remembered adds to a counter, if anything was left out; a route that is looked for takes a lock for each queue left out,
//! if there is an audit log.

use crate::access::audit::{self, Actor};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// A denial that was told is not told again within this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// So many are told in that time.
const LOGGED_MAX: usize = 1024;

/// User, virtual host, exchange, queue.
type DenialKey = (String, String, String, String);

/// A node's record of denials.
#[derive(Debug, Default)]
pub(crate) struct Denials {
    total: AtomicU64,
    logged: Mutex<BTreeMap<DenialKey, Instant>>,
}

impl Denials {
    /// A message did not go to so many queues.
    #[inline]
    pub(crate) fn count(&self, queues: u32) {
        if queues > 0 {
            self.total.fetch_add(u64::from(queues), Ordering::Relaxed);
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Writes to the audit log that a queue is left out, unless that was said of late.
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
            "the old ones make room"
        );
        denials.count(0);
        denials.count(3);
        assert_eq!(denials.total(), 3);
    }
}

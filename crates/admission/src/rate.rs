//! [`RateQuota`], one node's account of a virtual host's publish rates.
//!
//! Every node has a bucket for the *whole* rate. It subtracts its own publishes at once, and those of its
//! peers when they report them. A publish that leaves the bucket in debt waits until the debt is repaid, so
//! publishes pass in the order of their arrival, and one that is larger than the bucket passes too.
//!
//! A full bucket loses tokens, so a node that learns of usage late would owe more than its peers. That gap
//! would never close while they use the whole rate, and its clients would starve. A report therefore also
//! has the sender's debt, and the recipient owes at most that and the usage that the sender cannot know yet.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::time::Duration;
use warren_model::NodeId;

/// The shortest time between two reports of a node.
pub const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// A bucket holds the tokens of this time, which bridges a late report.
const BURST: Duration = Duration::from_millis(250);
/// Publishes that do not wait add no debt beyond this time, or short connections could stop all others for hours.
const FORCED_DEBT_MAX: Duration = Duration::from_secs(60);
/// The longest wait for the reply to a handshake. Consumers wait too, and Celery gives up after 4 s.
const HANDSHAKE_WAIT_MAX: Duration = Duration::from_secs(3);
/// Usage that was reported this long ago is assumed to have reached all nodes.
const SPREAD_TIME: Duration = REPORT_INTERVAL.saturating_mul(4);
/// Balances are in billionths of a token, so that each nanosecond adds a whole number.
const SCALE: i128 = 1_000_000_000;

/// An amount of publishes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Cost {
    /// Their number.
    pub messages: u64,
    /// Their size, with the properties.
    pub bytes: u64,
}

impl Cost {
    /// Returns the cost of one publish.
    #[inline]
    pub fn of_message(bytes: u64) -> Self {
        Self { messages: 1, bytes }
    }

    /// Adds both amounts.
    #[must_use]
    pub fn saturating_add(self, other: Self) -> Self {
        Self {
            messages: self.messages.saturating_add(other.messages),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    /// Subtracts both amounts, each down to zero.
    #[must_use]
    pub fn saturating_sub(self, other: Self) -> Self {
        Self {
            messages: self.messages.saturating_sub(other.messages),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

/// The limits of a virtual host, per second. The default has none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PublishRate {
    /// `max-publish-rate`.
    pub messages: Option<NonZeroU64>,
    /// `max-publish-byte-rate`.
    pub bytes: Option<NonZeroU64>,
}

/// A node's report to its peers about one virtual host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UsageReport {
    /// Its publishes since its last report.
    pub used: Cost,
    /// The debt of its buckets.
    pub debt: Cost,
}

/// The buckets of one virtual host on one node. All times are measured from one origin.
#[derive(Debug)]
pub struct RateQuota {
    messages: Bucket,
    bytes: Bucket,
    refilled_at: Duration,
    unreported: Cost,
    /// The reports of the last [`SPREAD_TIME`] with their senders, of which `None` is this node.
    recent: VecDeque<(Duration, Option<NodeId>, Cost)>,
    /// The end of the longest wait, and the time for which publishes will have waited by then.
    waits_until: Duration,
    waited: Duration,
    /// The time by which the debt of this node's last publish that did not wait must have been repaid.
    forced_until: Duration,
}

impl RateQuota {
    /// Creates full buckets.
    pub fn new(rate: PublishRate, now: Duration) -> Self {
        Self {
            messages: Bucket::full(rate.messages),
            bytes: Bucket::full(rate.bytes),
            refilled_at: now,
            unreported: Cost::default(),
            recent: VecDeque::new(),
            waits_until: now,
            waited: Duration::ZERO,
            forced_until: Duration::ZERO,
        }
    }

    /// Returns the limits.
    pub fn rate(&self) -> PublishRate {
        PublishRate {
            messages: self.messages.per_second,
            bytes: self.bytes.per_second,
        }
    }

    /// Replaces the limits, which clears the debt and ends all waits.
    pub fn set_rate(&mut self, rate: PublishRate, now: Duration) {
        *self = Self {
            waited: self.throttled_time(now),
            ..Self::new(rate, now)
        };
    }

    /// Charges a publish, and returns how long it must wait. Charges nothing if that exceeds `wait_max`.
    pub fn reserve(&mut self, cost: Cost, now: Duration, wait_max: Duration) -> Option<Duration> {
        self.refill(now);
        let wait = (self.messages.wait_for(cost.messages)).max(self.bytes.wait_for(cost.bytes));
        if wait > wait_max {
            return None;
        }
        self.record(cost, now);
        let until = now.saturating_add(wait);
        self.waited += until.saturating_sub(self.waits_until.max(now));
        self.waits_until = self.waits_until.max(until);
        Some(wait)
    }

    /// Charges a publish that does not wait.
    pub fn charge(&mut self, cost: Cost, now: Duration) {
        self.refill(now);
        let affordable = Cost {
            messages: cost.messages.min(self.messages.forced_max()),
            bytes: cost.bytes.min(self.bytes.forced_max()),
        };
        self.record(affordable, now);
        self.forced_until = now.saturating_add(FORCED_DEBT_MAX);
    }

    /// Returns how long a new connection waits for the reply to its handshake. That is the only reply which a
    /// client awaits if it sends and disconnects. Without such clients here, publishers pace themselves.
    pub fn handshake_wait(&mut self, now: Duration) -> Duration {
        if now >= self.forced_until {
            return Duration::ZERO;
        }
        self.refill(now);
        let debt = self.messages.wait_for(0).max(self.bytes.wait_for(0));
        debt.saturating_sub(BURST).min(HANDSHAKE_WAIT_MAX)
    }

    fn record(&mut self, cost: Cost, now: Duration) {
        self.subtract(cost, now);
        self.unreported = self.unreported.saturating_add(cost);
    }

    /// Returns the total time during which any publish has waited.
    pub fn throttled_time(&self, now: Duration) -> Duration {
        self.waited
            .saturating_sub(self.waits_until.saturating_sub(now))
    }

    /// Returns whether anything was charged since the last report.
    pub fn has_unreported(&self) -> bool {
        self.unreported != Cost::default()
    }

    /// Returns the next report for the peers.
    pub fn take_report(&mut self, now: Duration) -> UsageReport {
        self.refill(now);
        let used = std::mem::take(&mut self.unreported);
        self.remember(now, None, used);
        let debt = Cost {
            messages: self.messages.debt(),
            bytes: self.bytes.debt(),
        };
        UsageReport { used, debt }
    }

    /// Charges the publishes of a peer.
    pub fn apply_report(&mut self, peer: NodeId, report: UsageReport, now: Duration) {
        self.subtract(report.used, now);
        self.remember(now, Some(peer), report.used);
        let unknown = self.recent.iter().filter(|(_, of, _)| *of != Some(peer));
        let debt_max = unknown.fold(
            report.debt.saturating_add(self.unreported),
            |sum, (.., used)| sum.saturating_add(*used),
        );
        self.messages.limit_debt(debt_max.messages);
        self.bytes.limit_debt(debt_max.bytes);
    }

    fn remember(&mut self, now: Duration, sender: Option<NodeId>, used: Cost) {
        let is_known = |(at, ..): &mut (Duration, _, _)| now.saturating_sub(*at) >= SPREAD_TIME;
        while self.recent.pop_front_if(is_known).is_some() {}
        self.recent.push_back((now, sender, used));
    }

    fn subtract(&mut self, cost: Cost, now: Duration) {
        self.refill(now);
        self.messages.subtract(cost.messages);
        self.bytes.subtract(cost.bytes);
    }

    fn refill(&mut self, now: Duration) {
        // Threads read the clock before they take their turn.
        let elapsed = now.saturating_sub(self.refilled_at);
        self.refilled_at += elapsed;
        self.messages.refill(elapsed);
        self.bytes.refill(elapsed);
    }
}

/// A token bucket that may go into debt. Without a rate, its balance stays at zero.
#[derive(Debug)]
struct Bucket {
    per_second: Option<NonZeroU64>,
    balance: i128,
}

impl Bucket {
    fn full(per_second: Option<NonZeroU64>) -> Self {
        let mut bucket = Self {
            per_second,
            balance: 0,
        };
        bucket.refill(Duration::from_secs(1));
        bucket
    }

    fn refill(&mut self, elapsed: Duration) {
        let Some(rate) = self.per_second else { return };
        let tokens =
            |time: Duration| i128::from(rate.get()).saturating_mul(time.as_nanos() as i128);
        // A lone publish must pass at once even at the lowest rate.
        let capacity = tokens(BURST).max(SCALE);
        self.balance = self.balance.saturating_add(tokens(elapsed)).min(capacity);
    }

    fn subtract(&mut self, tokens: u64) {
        if self.per_second.is_some() {
            self.balance = self.balance.saturating_sub(scaled(tokens));
        }
    }

    fn limit_debt(&mut self, tokens: u64) {
        self.balance = self.balance.max(-scaled(tokens));
    }

    fn debt(&self) -> u64 {
        self.shortfall(0, SCALE as u64)
    }

    /// Returns the tokens that would raise the debt to [`FORCED_DEBT_MAX`].
    fn forced_max(&self) -> u64 {
        let rate = self.per_second.map_or(0, NonZeroU64::get);
        let debt_max = rate.saturating_mul(FORCED_DEBT_MAX.as_secs());
        debt_max.saturating_sub(self.debt())
    }

    fn wait_for(&self, tokens: u64) -> Duration {
        let nanos = self
            .per_second
            .map(|rate| self.shortfall(tokens, rate.get()));
        Duration::from_nanos(nanos.unwrap_or(0))
    }

    /// Returns the balance that is missing for `tokens`, in whole multiples of `unit`.
    fn shortfall(&self, tokens: u64, unit: u64) -> u64 {
        match u128::try_from(scaled(tokens).saturating_sub(self.balance)) {
            Ok(missing) => missing.div_ceil(unit.into()).try_into().unwrap_or(u64::MAX),
            Err(_) => 0,
        }
    }
}

fn scaled(tokens: u64) -> i128 {
    i128::from(tokens) * SCALE
}

#[cfg(test)]
mod tests;

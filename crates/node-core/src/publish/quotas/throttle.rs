//! [`Throttle`], which paces the publishes of one session.
//!
//! A publish is charged when it first asks, and the session keeps that payment until it has published. A
//! publish that is retried for any reason is therefore charged once.
//!
//! A publish also waits here while its virtual host has too many uncounted bytes for its `max-bytes`.

use super::{PublishQuotas, SharedQuota, reserve};
use crate::alarms::uncounted::MeteredPublishes;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use warren_admission::{Cost, PublishRate, RateQuota};

/// How long after a wait a connection still shows the state `flow`, as in RabbitMQ.
const FLOW_SHOWN_FOR: Duration = Duration::from_secs(1);
/// How often a publish that waits for a count asks again. Counts are at least as far apart.
const COUNT_RETRY_DELAY: Duration = Duration::from_millis(10);

/// One session's use of its virtual host's quotas.
pub struct Throttle {
    quotas: Arc<PublishQuotas>,
    /// The version of the limits that `quota` reflects, or 0 before the first publish.
    version: u64,
    /// The virtual host's quota, with the rate at which `for_rate` was paid.
    quota: Option<(SharedQuota, PublishRate)>,
    for_rate: Payment,
    for_reserve: Payment,
    /// Only read. The session's publisher adds the bytes.
    meter: MeteredPublishes,
    /// The first and the last time at which a publish had to wait for a count.
    count_waits: Option<(Instant, Instant)>,
    retry_at: Option<Instant>,
    wait_max: Duration,
    is_waived: bool,
}

impl Throttle {
    pub fn new(quotas: Arc<PublishQuotas>) -> Self {
        Self::with_wait_max(quotas, Duration::MAX)
    }

    /// Creates a throttle that neither charges nor schedules a publish which would wait for longer.
    pub(crate) fn with_wait_max(quotas: Arc<PublishQuotas>, wait_max: Duration) -> Self {
        Self {
            quotas,
            version: 0,
            quota: None,
            for_rate: Payment::default(),
            for_reserve: Payment::default(),
            meter: MeteredPublishes::default(),
            count_waits: None,
            retry_at: None,
            wait_max,
            is_waived: false,
        }
    }

    /// Returns whether the quotas let a publish proceed. If not, it must ask again at [`Self::retry_at`].
    #[inline]
    pub fn admit(&mut self, vhost: &str, cost: Cost) -> bool {
        if self.awaits_count(vhost) {
            return false;
        }
        let version = self.quotas.version.load(Ordering::Acquire);
        (self.version == version && self.quota.is_none()) || self.pay_rate(vhost, cost, version)
    }

    /// Returns whether the virtual host's bytes must be counted before it gets more. If so, the caller must
    /// ask again at [`Self::retry_at`]. The wait is short, so the end of a connection does not waive it.
    #[inline]
    pub fn awaits_count(&mut self, vhost: &str) -> bool {
        let is_exhausted = self.meter.is_exhausted(&self.quotas.alarms, vhost);
        if is_exhausted {
            let now = Instant::now();
            let first = self.count_waits.map_or(now, |(first, _)| first);
            self.count_waits = Some((first, now));
            self.retry_at = (now - first < self.wait_max).then(|| now + COUNT_RETRY_DELAY);
        }
        is_exhausted
    }

    /// Like [`Self::admit`], for the bytes that a publish takes from a blocked virtual host's reserve.
    pub fn admit_to_reserve(&mut self, vhost: &str, bytes: u64) -> bool {
        let quotas = &self.quotas;
        let paid = self
            .for_reserve
            .pay(Cost { messages: 0, bytes }, |missing| {
                let (mut reserves, now) = (quotas.reserves.lock(), quotas.now());
                let bucket = reserves.entry(vhost.to_owned());
                let bucket = bucket.or_insert_with(|| RateQuota::new(reserve::RATE, now));
                bucket.reserve(missing, now, self.wait_max)
            });
        self.schedule(paid)
    }

    /// Records that an admitted publish was taken.
    #[inline]
    pub fn record_publish(&mut self, cost: Cost) {
        self.for_rate.credit = self.for_rate.credit.saturating_sub(cost);
        self.for_reserve.credit = Cost::default();
    }

    /// Returns when a publish that was not admitted must ask again.
    #[inline]
    pub fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Clears [`Self::retry_at`], before the session retries its publishes.
    #[inline]
    pub fn take_retry(&mut self) -> Option<Instant> {
        self.retry_at.take()
    }

    /// Admits all further publishes as debt, because their connection is ending. Returns whether one was
    /// waiting, which is now due.
    pub fn waive(&mut self) -> bool {
        let ends_wait = !std::mem::replace(&mut self.is_waived, true) && self.retry_at.is_some();
        if ends_wait {
            self.retry_at = Some(Instant::now());
        }
        ends_wait
    }

    /// Returns whether a quota has held back publishes that will pass shortly.
    pub fn is_releasing(&self) -> bool {
        let has_waited = self.for_rate.due.is_some() || self.count_waits.is_some();
        self.is_waived && has_waited && self.for_reserve.due.is_none()
    }

    /// Returns whether a publish waits, or has just waited.
    pub fn has_waited_recently(&self) -> bool {
        let last = self.for_rate.due.max(self.for_reserve.due);
        let last = last.max(self.count_waits.map(|(_, last)| last));
        last.is_some_and(|due| due.elapsed() < FLOW_SHOWN_FOR)
    }

    fn pay_rate(&mut self, vhost: &str, cost: Cost, version: u64) -> bool {
        if std::mem::replace(&mut self.version, version) != version {
            self.follow_limits(vhost);
        }
        let (Some((shared, _)), quotas) = (&self.quota, &self.quotas) else {
            return true;
        };
        if self.is_waived {
            let missing = cost.saturating_sub(self.for_rate.credit);
            quotas.charge(vhost, shared, |quota| quota.charge(missing, quotas.now()));
            self.for_rate.credit = self.for_rate.credit.saturating_add(missing);
            return true;
        }
        let paid = self.for_rate.pay(cost, |missing| {
            quotas.charge(vhost, shared, |quota| {
                quota.reserve(missing, quotas.now(), self.wait_max)
            })
        });
        self.schedule(paid)
    }

    #[cold]
    fn follow_limits(&mut self, vhost: &str) {
        let quota = self.quotas.current_quota(vhost).map(|quota| {
            let rate = quota.lock().rate();
            (quota, rate)
        });
        let rate_of = |quota: &Option<(_, PublishRate)>| quota.as_ref().map(|(_, rate)| *rate);
        if rate_of(&quota) != rate_of(&self.quota) {
            self.for_rate = Payment::default();
        }
        self.quota = quota;
    }

    fn schedule(&mut self, paid: Result<(), Option<Instant>>) -> bool {
        if let Err(due) = paid {
            self.retry_at = due;
        }
        paid.is_ok()
    }
}

/// What a session has paid to one quota in advance.
#[derive(Default)]
struct Payment {
    credit: Cost,
    /// The end of the last wait. The credit is usable from then on.
    due: Option<Instant>,
}

impl Payment {
    /// Raises the credit to `cost`. `reserve` charges an amount and returns its wait, or refuses it.
    ///
    /// # Errors
    /// Returns the end of the wait, or `None` after a refusal.
    fn pay(
        &mut self,
        cost: Cost,
        reserve: impl FnOnce(Cost) -> Option<Duration>,
    ) -> Result<(), Option<Instant>> {
        if self.due.is_some_and(|due| due > Instant::now()) {
            return Err(self.due);
        }
        let missing = cost.saturating_sub(self.credit);
        if missing == Cost::default() {
            return Ok(());
        }
        let wait = reserve(missing).ok_or(None)?;
        self.credit = self.credit.saturating_add(missing);
        if wait.is_zero() {
            return Ok(());
        }
        self.due = Some(Instant::now() + wait);
        Err(self.due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retry_is_charged_only_for_what_it_adds() {
        let (mut payment, second) = (Payment::default(), Duration::from_secs(1));
        let (due, mut charged) = (Instant::now() + second, Vec::new());
        let mut pay = |bytes, wait| {
            payment.pay(Cost::of_message(bytes), |missing| {
                charged.push((missing.messages, missing.bytes));
                wait
            })
        };
        assert_eq!(pay(10, None), Err(None));
        assert_eq!(pay(10, Some(second)), Err(Some(due)));
        assert_eq!(pay(10, Some(second)), Err(Some(due)));
        tokio::time::advance(second).await;
        assert_eq!(pay(10, Some(second)), Ok(()));
        assert_eq!(pay(25, Some(Duration::ZERO)), Ok(()));
        assert_eq!(charged, [(1, 10), (1, 10), (0, 15)]);
    }
}

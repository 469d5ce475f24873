//! Limits a queue's deliveries to its [`DeliveryRate`], with a token bucket.
//!
//! Every delivery and successful get takes a token. Without one the queue acts as if it were paused,
//! and its tick schedules the next token while a consumer may want it.
//!
//! Timers and round trips take longer than the interval of a high rate. A bucket therefore holds
//! [`LATENESS_MS`] of tokens beyond its burst, but only while its tokens are taken as they become due.
//!
//! Nothing is logged. A new leader's bucket is empty at its election, when its predecessor has stopped
//! delivering, or full if the queue has never delivered. The bucket runs on the monotonic clock.
//!
//! Invariant: in any interval t, across leaders, deliveries ≤ burst + rate × (t + [`LATENESS_MS`]).
//!
//! Cost: a queue without a rate has one null pointer, which each check tests.

use crate::queue::{Queue, QueueEnv};
use warren_model::delivery_rate::DeliveryRate;
use warren_model::mutant;

/// How late a token may be taken without delaying the following ones.
const LATENESS_MS: u64 = 20;
/// A queue that has denied a delivery counts as throttled until this long after its next token. At a
/// high rate, it has a new one at almost any moment.
const THROTTLED_MS: u64 = 1000;

/// The tokens of one queue. All times are monotonic milliseconds.
#[derive(Debug)]
pub(in crate::queue) struct TokenBucket {
    rate: DeliveryRate,
    /// The tokens times the rate's period, so that each millisecond adds a whole number.
    level: u64,
    refilled_ms: u64,
    /// Until when the bucket may exceed its burst.
    forgives_until_ms: u64,
    /// Until when a denied delivery makes the queue count as throttled.
    throttled_until_ms: u64,
    /// Whether the queue itself delays the next delivery: it waits for a token, an answer or the disk.
    is_awaited: bool,
}

impl TokenBucket {
    pub(in crate::queue) fn full(rate: DeliveryRate) -> Box<Self> {
        Box::new(Self {
            rate,
            level: rate.burst() * rate.period_ms(),
            refilled_ms: 0,
            forgives_until_ms: 0,
            throttled_until_ms: 0,
            is_awaited: false,
        })
    }

    fn refill(&mut self, now_ms: u64) {
        let rate = self.rate;
        let forgives = self.is_awaited || now_ms < self.forgives_until_ms;
        let surplus = match forgives {
            true => LATENESS_MS * rate.messages(),
            false => 0,
        };
        let elapsed_ms = now_ms.saturating_sub(self.refilled_ms);
        self.level = (self.level)
            .saturating_add(elapsed_ms.saturating_mul(rate.messages()))
            .min(rate.burst() * rate.period_ms() + surplus);
        self.refilled_ms += elapsed_ms;
    }

    fn take(&mut self, now_ms: u64) {
        self.refill(now_ms);
        debug_assert!(self.has_token(), "delivery without a token");
        self.level = self.level.saturating_sub(self.rate.period_ms());
        self.forgives_until_ms = now_ms + self.next_token_in_ms() + LATENESS_MS;
    }

    #[inline]
    fn has_token(&self) -> bool {
        self.level >= self.rate.period_ms()
    }

    fn next_token_in_ms(&self) -> u64 {
        let missing = self.rate.period_ms().saturating_sub(self.level);
        missing.div_ceil(self.rate.messages())
    }

    /// Keeps the tokens, up to the new burst, so that a change grants none.
    fn set_rate(&mut self, rate: DeliveryRate) {
        let level = u128::from(self.level) * u128::from(rate.period_ms())
            / u128::from(self.rate.period_ms());
        self.level = level.min((rate.burst() * rate.period_ms()).into()) as u64;
        self.forgives_until_ms = self.forgives_until_ms.min(self.refilled_ms + LATENESS_MS);
        self.throttled_until_ms = self.throttled_until_ms.min(self.refilled_ms + THROTTLED_MS);
        self.rate = rate;
    }
}

impl Queue {
    /// Adds the tokens that have become due. The leader calls this before it uses the queue.
    #[inline]
    pub(crate) fn refill_tokens(&mut self, context: &impl QueueEnv) {
        if let Some(bucket) = &mut self.bucket {
            bucket.refill(context.monotonic_ms());
        }
    }

    /// Assumes that an earlier leader took all tokens just before this one was elected.
    pub(crate) fn empty_bucket(&mut self, elected_ms: u64) {
        if let Some(bucket) = self.bucket.as_mut().filter(|_| !mutant!(TokensRefilled)) {
            (bucket.level, bucket.refilled_ms) = (0, elected_ms);
        }
    }

    /// Adapts the bucket to changed settings.
    pub(in crate::queue) fn update_bucket(&mut self) {
        match (self.settings.delivery_rate, &mut self.bucket) {
            (Some(rate), Some(bucket)) if bucket.rate == rate => {}
            (Some(rate), Some(bucket)) => bucket.set_rate(rate),
            (rate, _) => self.bucket = rate.map(TokenBucket::full),
        }
    }

    #[inline]
    pub(in crate::queue) fn has_token(&self) -> bool {
        self.bucket.as_deref().is_none_or(TokenBucket::has_token)
    }

    /// Returns how many of `messages` the rate allows now.
    pub(in crate::queue) fn within_rate(&self, messages: u64) -> u64 {
        let tokens = |bucket: &TokenBucket| bucket.level / bucket.rate.period_ms();
        messages.min(self.bucket.as_deref().map_or(u64::MAX, tokens))
    }

    #[inline]
    pub(super) fn take_token(&mut self, context: &impl QueueEnv) {
        if let Some(bucket) = &mut self.bucket {
            bucket.take(context.monotonic_ms());
        }
    }

    /// Ends a dispatch, which may have left a free consumer without a message.
    #[inline]
    pub(super) fn record_denied_consumer(&mut self) {
        if !self.has_token() && self.consumers.next_in_turn().is_some() {
            self.record_denial();
        }
    }

    /// Records that a consumer or get has received no message, if the rate is the reason.
    pub(super) fn record_denial(&mut self) {
        if let Some(bucket) = &mut self.bucket
            && !bucket.has_token()
            && self.ready.len() > 0
        {
            bucket.throttled_until_ms =
                bucket.refilled_ms + bucket.next_token_in_ms() + THROTTLED_MS;
        }
    }

    /// Ends a tick. Returns the time of the next token, if messages and consumers wait for it.
    #[inline]
    pub(in crate::queue) fn schedule_token(&mut self, now_ms: u64) -> Option<u64> {
        let lacks_token = !self.bucket.as_ref()?.has_token();
        let is_held_up = self.permit_wait.until_ms.is_some()
            || self.consumers.reservations_due_ms().is_some()
            || self.awaits_horizon()
            || !self.awaited().is_empty();
        let is_awaited =
            (lacks_token || is_held_up) && self.ready.len() > 0 && self.consumers.len() > 0;
        let bucket = self.bucket.as_mut()?;
        if std::mem::replace(&mut bucket.is_awaited, is_awaited) && !lacks_token {
            // A consumer may be about to acknowledge its last message.
            bucket.forgives_until_ms = bucket.refilled_ms + LATENESS_MS;
        }
        let needs_timer = is_awaited && lacks_token && !mutant!(TokenUnscheduled);
        needs_timer.then(|| now_ms + bucket.next_token_in_ms())
    }

    /// Whether the rate holds ready messages back from clients that want them.
    pub(in crate::queue) fn is_throttled(&self) -> bool {
        let has_denied = |bucket: &TokenBucket| bucket.refilled_ms < bucket.throttled_until_ms;
        self.bucket.as_deref().is_some_and(has_denied) && self.ready.len() > 0 && !self.paused
    }
}

//! A queue's rules: its arguments, its policy and its operator policy as one typed value.
//!
//! The routing table merges them; the queue's leader obeys them. The default is a queue without
//! any.

/// How a queue treats its messages and consumers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueueSettings {
    /// A quorum queue shows delivery counts in headers, and always has priorities.
    pub quorum: bool,
    /// How long a message may wait.
    pub message_ttl_ms: Option<u64>,
    /// A message expires on time anywhere in the queue, and not only at its head.
    pub exact_expiry: bool,
    /// How long the queue may be unused before it is deleted.
    pub expires_ms: Option<u64>,
    /// Ready messages at most.
    pub length_max: Option<u64>,
    /// Body bytes of ready messages at most.
    pub bytes_max: Option<u64>,
    /// The queue's behaviour at those two limits.
    pub overflow: Overflow,
    /// Ready messages at most that a replicated queue keeps in memory as they arrive.
    pub memory_length_max: Option<u64>,
    /// The same in body bytes.
    pub memory_bytes_max: Option<u64>,
    /// Where messages go that die.
    pub dead_letters: Option<DeadLetterTarget>,
    /// The highest priority of a classic queue that has priorities.
    pub priority_max: Option<u8>,
    /// Failed deliveries that a message survives.
    pub delivery_limit: Option<u32>,
    /// The pause before a message that was given back is ready again.
    pub retry: Option<DelayedRetry>,
    /// How long a consumer may hold a message.
    pub consumer_timeout_ms: Option<u64>,
    /// How long the messages of a consumer wait whose node is out of reach.
    pub disconnected_timeout_ms: Option<u64>,
    /// One consumer at a time gets messages.
    pub single_active_consumer: bool,
}

/// The behaviour of a full queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Overflow {
    /// The message that would be delivered next dies.
    #[default]
    DropHead,
    /// The publish is refused.
    RejectPublish,
    /// The publish is refused, and its message dies.
    RejectPublishDlx,
}

/// Where a queue's dead letters go.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DeadLetterTarget {
    /// The exchange; empty for the default exchange.
    pub exchange: Vec<u8>,
    /// The routing key, in place of the message's own.
    pub routing_key: Option<Vec<u8>>,
    /// The strategy, if one is named. Without one, dead letters arrive at least once.
    pub strategy: Option<DeadLetterStrategy>,
}

/// The treatment of dead letters that their targets do not take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeadLetterStrategy {
    /// They are dropped.
    AtMostOnce,
    /// They wait, and count for the length of a queue that rejects publishes.
    AtLeastOnce,
}

/// Delayed retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DelayedRetry {
    /// A message pauses after a delivery that failed.
    pub after_failure: bool,
    /// A message pauses after it was given back in any other way.
    pub after_return: bool,
    /// The first pause.
    pub min_ms: u64,
    /// The longest pause.
    pub max_ms: u64,
    /// Each pause in thousandths of the one before. Without it, pauses grow by `min_ms`.
    pub multiplier_thousandths: Option<u32>,
}

/// The priority in a quorum queue of a message that has none.
const QUORUM_DEFAULT_PRIORITY: u8 = 4;
const QUORUM_PRIORITY_MAX: u8 = 31;

impl QueueSettings {
    /// Whether a message may stay in memory that arrives behind so many ready ones.
    #[inline]
    #[must_use]
    pub fn fits_in_memory(&self, length: u64, bytes: u64) -> bool {
        self.memory_length_max.is_none_or(|max| length < max)
            && self.memory_bytes_max.is_none_or(|max| bytes < max)
    }

    /// The priority that a message with this property has in the queue, counted from that of one
    /// without it. So messages that came before the queue had its rules stay in line with later
    /// ones.
    #[inline]
    pub fn priority(&self, property: Option<u8>) -> i16 {
        match (self.quorum, self.priority_max) {
            (true, _) => property.map_or(0, |own| {
                i16::from(own.min(QUORUM_PRIORITY_MAX)) - i16::from(QUORUM_DEFAULT_PRIORITY)
            }),
            (false, Some(max)) => property.unwrap_or(0).min(max).into(),
            (false, None) => 0,
        }
    }

    /// Whether so many ready messages of so many body bytes are too much.
    #[inline]
    pub fn exceeds_limits(&self, length: u64, bytes: u64) -> bool {
        self.length_max.is_some_and(|max| length > max)
            || self.bytes_max.is_some_and(|max| bytes > max)
    }

    /// Whether the queue refuses publishes when it is full.
    #[inline]
    pub fn rejects_publishes(&self) -> bool {
        self.overflow != Overflow::DropHead
            && (self.length_max.is_some() || self.bytes_max.is_some())
    }

    /// The dead-letter strategy, if one is named.
    pub fn strategy(&self) -> Option<DeadLetterStrategy> {
        self.dead_letters.as_ref()?.strategy
    }
}

impl DelayedRetry {
    /// The pause of a message that has come back `returns` times, `failures` of them as failed.
    pub fn delay_ms(&self, failures: u32, returns: u32) -> u64 {
        let delay = match self.multiplier_thousandths {
            None => self.min_ms.saturating_mul(u64::from(failures.max(1))),
            Some(thousandths) => {
                let attempts = if self.after_return { returns } else { failures };
                let steps = i32::try_from(attempts.saturating_sub(1)).unwrap_or(i32::MAX);
                (self.min_ms as f64 * (f64::from(thousandths) / 1000.0).powi(steps)).round() as u64
            }
        };
        delay.min(self.max_ms)
    }
}

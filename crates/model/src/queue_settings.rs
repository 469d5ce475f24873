//! A queue's effective settings: its arguments, policy and operator policy merged into one typed
//! value.
//!
//! The routing table computes the settings and the queue's leader enforces them. The default value
//! describes a queue without arguments or policies.

/// How a queue treats its messages and consumers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueueSettings {
    /// Whether this is a quorum queue, which adds delivery count headers and always has priorities.
    pub quorum: bool,
    /// How long a message may wait before it expires.
    pub message_ttl_ms: Option<u64>,
    /// Whether messages expire anywhere in the queue, rather than only at its head.
    pub exact_expiry: bool,
    /// How long the queue may be unused before it is deleted.
    pub expires_ms: Option<u64>,
    /// Maximum number of ready messages.
    pub length_max: Option<u64>,
    /// Maximum body bytes of ready messages.
    pub bytes_max: Option<u64>,
    /// The behaviour when `length_max` or `bytes_max` is reached.
    pub overflow: Overflow,
    /// Maximum number of ready messages that a replicated queue keeps in memory on arrival.
    pub memory_length_max: Option<u64>,
    /// Maximum body bytes of ready messages that a replicated queue keeps in memory on arrival.
    pub memory_bytes_max: Option<u64>,
    /// The dead-letter exchange, if any.
    pub dead_letters: Option<DeadLetterTarget>,
    /// The highest priority of a classic priority queue.
    pub priority_max: Option<u8>,
    /// The number of failed deliveries that a message may have before it is dead-lettered.
    pub delivery_limit: Option<u32>,
    /// The delay before a requeued message becomes ready again.
    pub retry: Option<DelayedRetry>,
    /// How long a message may stay unacked.
    pub consumer_timeout_ms: Option<u64>,
    /// How long a consumer's messages are delayed after its node becomes unreachable.
    pub disconnected_timeout_ms: Option<u64>,
    /// The prefetch count of a consumer that acknowledges its messages and has no prefetch limit.
    /// It comes from the configuration of the leader's node.
    pub default_prefetch: Option<u32>,
    /// How fast the queue may deliver, to all its consumers and getters together.
    pub delivery_rate: Option<crate::delivery_rate::DeliveryRate>,
    /// Whether only one consumer at a time receives messages.
    pub single_active_consumer: bool,
    /// Selects the key of each message, if those with the same key are delivered one at a time.
    pub group_by: Option<crate::group_by::GroupBy>,
    /// Set if the queue is a stream. No other setting applies then.
    pub stream: Option<crate::stream::StreamSettings>,
    /// How the queue recognizes duplicates, if it drops them.
    pub deduplication: Option<Deduplication>,
    /// The header that holds a message's key, if that is not [`Deduplication::HEADER`].
    pub deduplication_header: Option<Box<str>>,
    /// Whether a message replaces the previous one with the same routing key. Only the history queue of
    /// an `x-lvc` exchange and the stores have this setting.
    pub keeps_last_values: bool,
    /// Set if the queue is a [store](crate::mqtt::Store).
    pub store: Option<crate::mqtt::StoreLimits>,
    /// Whether the queue is a restored copy, in which not even a message's own TTL applies.
    pub is_inert: bool,
    /// The bytes that do not count towards the virtual host's `max-bytes`. The leader's node sets it.
    pub exempt_bytes: u64,
}

/// The name and the value of the argument that marks a restored copy of a queue.
pub const RESTORED_COPY: (&str, &str) = ("x-internal-purpose", "restored-copy");

/// How long a queue remembers the keys of its messages, and how many.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deduplication {
    /// How long a key counts after its message arrived. Without this, it counts while the message
    /// is in the queue.
    pub ttl_ms: Option<u64>,
    /// Maximum number of keys.
    pub keys_max: u32,
}

impl Deduplication {
    /// The header that holds a message's key, unless the queue names another.
    pub const HEADER: &str = "x-deduplication-header";
    /// The default of `keys_max`.
    pub const DEFAULT_KEYS: u32 = 100_000;
    /// The highest value of `keys_max`.
    pub const KEYS_MAX: u32 = 1_000_000;
}

/// The behaviour of a full queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Overflow {
    /// Drop or dead-letter the message that would be delivered next.
    #[default]
    DropHead,
    /// Refuse the publish.
    RejectPublish,
    /// Refuse the publish and dead-letter its message.
    RejectPublishDlx,
}

/// Where and how a queue's dead letters are published.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DeadLetterTarget {
    /// The exchange; empty for the default exchange.
    pub exchange: Vec<u8>,
    /// A routing key that replaces the message's own.
    pub routing_key: Option<Vec<u8>>,
    /// The configured strategy. Without one, dead letters arrive at least once.
    pub strategy: Option<DeadLetterStrategy>,
}

/// How to handle dead letters that their targets do not accept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeadLetterStrategy {
    /// Drop them.
    AtMostOnce,
    /// Keep them. They count towards the length of a queue that rejects publishes.
    AtLeastOnce,
}

/// Delayed retry settings: how long a requeued message waits before it becomes ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DelayedRetry {
    /// Whether to delay a message after a failed delivery.
    pub after_failure: bool,
    /// Whether to delay a message that was requeued in any other way.
    pub after_return: bool,
    /// The first delay.
    pub min_ms: u64,
    /// The maximum delay.
    pub max_ms: u64,
    /// The factor between successive delays, in thousandths. Without it, delays grow by `min_ms`.
    pub multiplier_thousandths: Option<u32>,
}

/// The default message priority in a quorum queue.
const QUORUM_DEFAULT_PRIORITY: u8 = 4;
const QUORUM_PRIORITY_MAX: u8 = 31;

/// The priorities that a queue distinguishes.
#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum PriorityScale {
    /// From 0 to this maximum.
    Classic(u8),
    /// Those of a quorum queue.
    Quorum,
}

impl PriorityScale {
    /// Whether some messages of equal priority under `before` have different ones under this scale.
    pub fn separates_more_than(self, before: Self) -> bool {
        match (before, self) {
            (Self::Classic(old), Self::Classic(new)) => new > old,
            (Self::Quorum, Self::Quorum | Self::Classic(0)) => false,
            // The types differ in the priority of a message that has none.
            (Self::Quorum, Self::Classic(_)) | (Self::Classic(_), Self::Quorum) => true,
        }
    }

    /// See [`QueueSettings::priority`].
    #[inline]
    pub fn priority(self, property: Option<u8>) -> i16 {
        match self {
            Self::Classic(max) => property.unwrap_or(0).min(max).into(),
            Self::Quorum => property.map_or(0, |own| {
                i16::from(own.min(QUORUM_PRIORITY_MAX)) - i16::from(QUORUM_DEFAULT_PRIORITY)
            }),
        }
    }
}

impl QueueSettings {
    /// Whether the queue is a stream with a size limit.
    #[must_use]
    pub fn is_bounded_stream(&self) -> bool {
        self.stream.is_some_and(|stream| stream.bytes_max.is_some())
    }

    /// Whether a message may stay in memory if it arrives after `length` ready messages with
    /// `bytes` body bytes.
    #[inline]
    #[must_use]
    pub fn fits_in_memory(&self, length: u64, bytes: u64) -> bool {
        self.memory_length_max.is_none_or(|max| length < max)
            && self.memory_bytes_max.is_none_or(|max| bytes < max)
    }

    /// Maps a `priority` property to the queue's priority, relative to a message without the
    /// property. Messages that arrived before the settings took effect therefore stay in order with
    /// later ones.
    #[inline]
    pub fn priority(&self, property: Option<u8>) -> i16 {
        self.priority_scale().priority(property)
    }

    /// Returns how the queue maps `priority` properties.
    #[inline]
    pub fn priority_scale(&self) -> PriorityScale {
        match self.quorum {
            true => PriorityScale::Quorum,
            false => PriorityScale::Classic(self.priority_max.unwrap_or(0)),
        }
    }

    /// Whether `length` ready messages with `bytes` body bytes exceed a length limit.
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

    /// Returns the dead-letter strategy, if one is configured.
    pub fn strategy(&self) -> Option<DeadLetterStrategy> {
        self.dead_letters.as_ref()?.strategy
    }
}

impl DelayedRetry {
    /// Returns the delay of a message that has been requeued `returns` times, of which `failures`
    /// were failed deliveries.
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

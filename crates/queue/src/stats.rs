//! Queue statistics for clients and operators: current counts, and cumulative counters from which
//! the management API derives rates.

use rkyv::{Archive, Deserialize, Serialize};
use std::time::Duration;

/// The minimum interval between two samples of a [`FlowMeter`].
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// The counts shown in `queue.declare-ok` and in queue listings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MessageCounts {
    /// Messages that are ready for delivery.
    pub ready: u64,
    /// Messages that are delivered but not yet settled.
    pub unacked: u64,
    /// Total record bytes of the queue's messages.
    pub bytes: u64,
    /// The number of consumers.
    pub consumers: u32,
}

/// Additional current values of a queue, for operators.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueGauges {
    /// Messages that are waiting for a delay to end.
    pub delayed: u64,
    /// Messages that are waiting for their dead-letter targets to confirm.
    pub dead_lettering: u64,
    /// Parked messages.
    pub parked: u64,
    /// Body bytes of ready messages.
    pub ready_bytes: u64,
    /// Body bytes of unacked messages.
    pub unacked_bytes: u64,
    /// Bytes used in the leader's memory.
    pub memory_bytes: u64,
    /// How long the oldest ready message has waited.
    pub oldest_age_ms: u64,
    /// Unix time of the last client activity, or at which the leader opened the queue.
    pub active_ms: u64,
    /// Whether an operator has paused the queue.
    pub paused: bool,
    /// Whether a consumer could take a message immediately.
    pub has_capacity: bool,
    /// Whether a consumer whose priority is not negative is waiting for a message. It is not sent
    /// to other nodes.
    #[rkyv(with = rkyv::with::Skip)]
    pub has_demand: bool,
    /// The `timestamp` property of the first ready message. The released encoding of this type
    /// does not include it.
    #[rkyv(with = rkyv::with::Skip)]
    pub head_timestamp: Option<u64>,
    /// Set if the queue drops duplicates. The released encoding of this type does not include it.
    #[rkyv(with = rkyv::with::Skip)]
    pub deduplication: Option<DeduplicationStats>,
    /// Set for a stream, on its leader's node only.
    #[rkyv(with = rkyv::with::Skip)]
    pub stream: Option<StreamGauges>,
}

/// The statistics of a queue that drops duplicates.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DeduplicationStats {
    /// Keys that the queue remembers.
    pub keys: u64,
    /// Duplicates dropped since the leader opened the queue.
    pub duplicates: u64,
}

/// The current values of a stream, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamGauges {
    /// The number of segments.
    pub segments: u64,
    /// The messages that the slowest reader has yet to receive.
    pub consumer_lag: u64,
    /// The messages after the lowest stored offset.
    pub stored_offset_lag: u64,
}

macro_rules! flow {
    ($($name:ident $doc:literal,)+) => {
        /// Cumulative message counters of a queue, named as in `message_stats`.
        #[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct Flow {
            $(#[doc = $doc] pub $name: u64,)+
        }

        impl Flow {
            /// Returns each counter with its name.
            pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
                [$((stringify!($name), self.$name),)+].into_iter()
            }

            fn since(&self, earlier: &Self) -> Self {
                Self { $($name: self.$name - earlier.$name,)+ }
            }
        }
    };
}

flow! {
    publish "Messages published to the queue.",
    deliver "Deliveries that require an acknowledgement.",
    deliver_no_ack "Deliveries in no-ack mode.",
    get "Gets that require an acknowledgement.",
    get_no_ack "Gets in no-ack mode.",
    get_empty "Gets that found the queue empty.",
    redeliver "Deliveries and gets flagged as redelivered.",
    ack "Acknowledgements.",
    dead_letter "Dead letters confirmed by their targets.",
    drop "Messages discarded without being dead-lettered.",
}

impl Flow {
    /// Returns the total of all deliveries and gets.
    pub fn deliver_get(&self) -> u64 {
        self.deliver + self.deliver_no_ack + self.get + self.get_no_ack
    }
}

/// A queue's counters and gauges, as measured by its current leader.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FlowStats {
    /// Counters since the leader opened the queue.
    pub total: Flow,
    /// Counters over the last `over_ms`.
    pub recent: Flow,
    /// The length of the `recent` window: 5 to 10 seconds while the queue is active or being
    /// polled.
    pub over_ms: u64,
    /// Current values.
    pub details: QueueGauges,
}

/// Keeps the two latest samples of a queue's counters. Samples are taken on demand, so an idle
/// queue needs no timer.
#[derive(Debug)]
pub(crate) struct FlowMeter {
    last: (Duration, Flow),
    previous: (Duration, Flow),
}

impl FlowMeter {
    pub(crate) fn new(now: Duration) -> Self {
        let start = (now, Flow::default());
        Self {
            last: start,
            previous: start,
        }
    }

    #[inline]
    pub(crate) fn tick(&mut self, now: Duration, total: &Flow) {
        if now.saturating_sub(self.last.0) >= SAMPLE_INTERVAL {
            self.previous = std::mem::replace(&mut self.last, (now, *total));
        }
    }

    pub(crate) fn stats(&mut self, now: Duration, total: Flow, details: QueueGauges) -> FlowStats {
        self.tick(now, &total);
        FlowStats {
            total,
            recent: total.since(&self.previous.1),
            over_ms: now.saturating_sub(self.previous.0).as_millis() as u64,
            details,
        }
    }
}

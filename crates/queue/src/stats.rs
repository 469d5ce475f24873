//! Queue statistics for clients and operators: current counts, and cumulative counters from which
//! the management API derives rates.

use crate::types::discard::DiscardCounts;
use crate::types::load::LoadProgress;
use crate::types::wait_times::WaitTimes;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::{AddAssign, SubAssign};
use std::sync::Arc;
use std::time::Duration;
use warren_model::QueueId;

/// The minimum interval between two samples of a [`FlowMeter`].
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Counters that have not changed for this long are still. It exceeds the period of the history, so
/// that a sample sees each change before the queue becomes idle.
const STILL_TIME: Duration = Duration::from_secs(8);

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
    /// [`Self::consumer_capacity`] in thousandths. The released encoding of this type does not
    /// include it.
    #[rkyv(with = rkyv::with::Skip)]
    pub capacity_permille: Option<u16>,
    /// Whether a client wants a message that only a new arrival could provide. It is not sent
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
    /// Set if the queue has message groups. The released encoding of this type does not include it.
    #[rkyv(with = rkyv::with::Skip)]
    pub groups: Option<GroupStats>,
    /// Set for a stream, on its leader's node only.
    #[rkyv(with = rkyv::with::Skip)]
    pub stream: Option<StreamGauges>,
    /// Set while a restore uses the queue. The released encoding of this type does not include it.
    #[rkyv(with = rkyv::with::Skip)]
    pub restore: Option<LoadProgress>,
    /// The messages discarded since the leader opened the queue. The released encoding of this type
    /// does not include them.
    #[rkyv(with = rkyv::with::Skip)]
    pub discarded: DiscardCounts,
    /// The publishes refused since the leader opened the queue. The released encoding of this type
    /// includes neither this nor the next two fields.
    #[rkyv(with = rkyv::with::Skip)]
    pub refused: u64,
    /// Whether a length limit makes the queue refuse publishes.
    #[rkyv(with = rkyv::with::Skip)]
    pub is_full: bool,
    /// Whether the delivery rate holds ready messages back.
    #[rkyv(with = rkyv::with::Skip)]
    pub is_throttled: bool,
    /// For how long messages waited for their first delivery, since the queue was last closed. It is
    /// not sent to other nodes.
    #[rkyv(with = rkyv::with::Skip)]
    pub waits: Option<WaitTimes>,
}

impl QueueGauges {
    /// Returns the number of a queue's messages, in any state.
    pub fn all_messages(&self, counts: &MessageCounts) -> u64 {
        counts.ready + counts.unacked + self.delayed + self.parked + self.dead_lettering
    }

    /// Whether an operator should learn of the dead letters that wait in a queue.
    pub fn has_dead_letter_backlog(&self, counts: &MessageCounts) -> bool {
        let average = counts.bytes / self.all_messages(counts).max(1);
        self.dead_lettering >= QueueSelection::BACKLOG_MIN
            || self.dead_lettering * average >= QueueSelection::DEAD_LETTER_BYTES_MIN
    }

    /// Returns the share of the recent time in which no message waited for a busy consumer, or 0
    /// without consumers. An older release reports only [`Self::has_capacity`].
    pub fn consumer_capacity(&self) -> f64 {
        let current = 1000 * u16::from(self.has_capacity);
        f64::from(self.capacity_permille.unwrap_or(current)) / 1000.0
    }
}

/// The statistics of a queue that drops duplicates.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DeduplicationStats {
    /// Keys that the queue remembers.
    pub keys: u64,
    /// Duplicates dropped since the leader opened the queue.
    pub duplicates: u64,
}

/// The statistics of a queue with message groups.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct GroupStats {
    /// Groups that have an unacked message, or whose first message is delayed.
    pub blocked: u64,
    /// The other messages of those groups, as far as the leader has scanned.
    pub waiting: u64,
    /// Deliveries without a key, since the leader opened the queue or the setting changed.
    pub ungrouped: u64,
    /// Deliveries with a key in the same period.
    pub grouped: u64,
    /// Whether later messages wait because the leader cannot skip any more.
    pub is_at_skip_limit: bool,
}

impl GroupStats {
    /// Whether the queue has delivered messages, none of which had a key.
    pub fn lacks_keys(&self) -> bool {
        self.ungrouped > 0 && self.grouped == 0
    }

    pub(crate) fn is_notable(self) -> bool {
        self.is_at_skip_limit || self.lacks_keys()
    }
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
                Self { $($name: self.$name.wrapping_sub(earlier.$name),)+ }
            }

            fn plus(&self, more: &Self) -> Self {
                Self { $($name: self.$name.wrapping_add(more.$name),)+ }
            }

            #[inline]
            fn sum(&self) -> u64 {
                0_u64$(.wrapping_add(self.$name))+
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

    /// Returns the counters that the history records: publishes, deliveries and gets,
    /// acknowledgements, and redeliveries.
    pub fn recorded(&self) -> [u64; 4] {
        [self.publish, self.deliver_get(), self.ack, self.redeliver]
    }

    /// Returns the sum of the counters that show a client's use of the queue.
    #[inline]
    pub(crate) fn moved(&self) -> u64 {
        self.publish + self.deliver_get() + self.ack
    }
}

/// A queue's counters and gauges, as measured by its current leader.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FlowStats {
    /// Counters since the leader opened the queue.
    pub total: Flow,
    /// Counters over the last `over_ms`.
    pub recent: Flow,
    /// The length of the `recent` window: 5 to 10 seconds.
    pub over_ms: u64,
    /// Current values.
    pub details: QueueGauges,
    /// [`Flow::recorded`] when the queue was last idle. It is not sent to other nodes.
    #[rkyv(with = rkyv::with::Skip)]
    pub when_idle: [u64; 4],
}

macro_rules! sums {
    ($($name:ident $doc:literal,)+) => {
        /// The statistics of queues that can be added up.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct QueueSums {
            $(#[doc = $doc] pub $name: u64,)+
            /// Counters since the leaders opened the queues.
            pub flow: Flow,
        }

        impl AddAssign for QueueSums {
            fn add_assign(&mut self, more: Self) {
                $(self.$name += more.$name;)+
                self.flow = self.flow.plus(&more.flow);
            }
        }

        impl SubAssign for QueueSums {
            fn sub_assign(&mut self, less: Self) {
                $(self.$name -= less.$name;)+
                self.flow = self.flow.since(&less.flow);
            }
        }
    };
}

sums! {
    queues "The number of queues.",
    ready "Messages that are ready for delivery.",
    unacked "Messages that are delivered but not yet settled.",
    bytes "Record bytes of the messages.",
    consumers "The number of consumers.",
    delayed "Messages that are waiting for a delay to end.",
    dead_lettering "Messages that are waiting for their dead-letter targets to confirm.",
    parked "Parked messages.",
    paused "The number of paused queues.",
    segments "The segments of streams.",
    groups_blocked "See [`GroupStats::blocked`].",
    waiting_for_group "See [`GroupStats::waiting`].",
    ungrouped "See [`GroupStats::ungrouped`].",
}

impl QueueSums {
    /// Returns the share of one queue.
    pub fn of(counts: &MessageCounts, gauges: &QueueGauges, flow: Flow) -> Self {
        let groups = gauges.groups.unwrap_or_default();
        Self {
            queues: 1,
            ready: counts.ready,
            unacked: counts.unacked,
            bytes: counts.bytes,
            consumers: counts.consumers.into(),
            delayed: gauges.delayed,
            dead_lettering: gauges.dead_lettering,
            parked: gauges.parked,
            paused: gauges.paused.into(),
            segments: gauges.stream.map_or(0, |stream| stream.segments),
            groups_blocked: groups.blocked,
            waiting_for_group: groups.waiting,
            ungrouped: groups.ungrouped,
            flow,
        }
    }
}

/// The statistics of queues of which the greatest value counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueMaxima {
    /// See [`QueueGauges::oldest_age_ms`].
    pub oldest_age_ms: u64,
    /// See [`StreamGauges::consumer_lag`].
    pub consumer_lag: u64,
    /// See [`StreamGauges::stored_offset_lag`].
    pub stored_offset_lag: u64,
}

impl QueueMaxima {
    /// Returns the values of one queue.
    pub fn of(gauges: &QueueGauges) -> Self {
        Self {
            oldest_age_ms: gauges.oldest_age_ms,
            consumer_lag: gauges.stream.map_or(0, |stream| stream.consumer_lag),
            stored_offset_lag: gauges.stream.map_or(0, |stream| stream.stored_offset_lag),
        }
    }

    /// Raises each value to at least that of `other`.
    pub fn include(&mut self, other: Self) {
        self.oldest_age_ms = self.oldest_age_ms.max(other.oldest_age_ms);
        self.consumer_lag = self.consumer_lag.max(other.consumer_lag);
        self.stored_offset_lag = self.stored_offset_lag.max(other.stored_offset_lag);
    }
}

/// The statistics of a leader's idle queues, all of whose rates are zero.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IdleSummary {
    /// The sums of each virtual host.
    pub vhosts: BTreeMap<Arc<str>, QueueSums>,
    /// The bytes that count towards the `max-bytes` of each virtual host. Unlike the other values, they
    /// include the histories of exchanges.
    pub limited_bytes: BTreeMap<Arc<str>, u64>,
    /// The greatest values in any virtual host.
    pub maxima: QueueMaxima,
    /// The queues with the most ready and unacked messages, longest first.
    pub longest: Vec<(QueueId, MessageCounts)>,
}

/// The queues whose individual statistics are wanted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QueueSelection {
    /// All queues that have been used.
    All,
    /// The queues that an [`IdleSummary`] does not cover.
    Active,
    /// The queues that have parked messages.
    Parked,
    /// The queues that may need an operator: those that are paused or full, have parked messages, redeliver,
    /// have a backlog without a consumer or of dead letters, or have a problem with their message groups.
    Notable,
}

impl QueueSelection {
    /// A queue without consumers has a backlog from this length, even if it has stopped growing.
    pub const BACKLOG_MIN: u64 = 1000;
    /// A growing queue has one from this length, or once a message has waited for
    /// [`Self::GROWING_AGE_MIN_MS`]. Below both, its consumers may just be restarting.
    pub const GROWING_BACKLOG_MIN: u64 = 100;
    /// See [`Self::GROWING_BACKLOG_MIN`].
    pub const GROWING_AGE_MIN_MS: u64 = 60_000;
    /// Fewer dead letters than [`Self::BACKLOG_MIN`] are a backlog from this size.
    const DEAD_LETTER_BYTES_MIN: u64 = 4 << 20;

    /// Whether a queue that its leader has listed for this selection belongs to it.
    pub fn includes(self, counts: &MessageCounts, stats: &FlowStats) -> bool {
        let gauges = &stats.details;
        match self {
            Self::All | Self::Active => true,
            Self::Parked => gauges.parked > 0,
            Self::Notable => {
                let is_growing = stats.recent.publish > 0
                    && (counts.ready >= Self::GROWING_BACKLOG_MIN
                        || gauges.oldest_age_ms >= Self::GROWING_AGE_MIN_MS);
                let has_backlog = is_growing || counts.ready >= Self::BACKLOG_MIN;
                gauges.paused
                    || gauges.is_full
                    || gauges.restore.is_some()
                    || gauges.parked > 0
                    || gauges.has_dead_letter_backlog(counts)
                    || gauges.groups.is_some_and(GroupStats::is_notable)
                    || stats.recent.redeliver > 0
                    || (counts.consumers == 0 && has_backlog)
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct FlowSample {
    at: Duration,
    flow: Flow,
    /// See [`FlowMeter::saturated_time`].
    saturated: Duration,
}

/// Keeps the two latest samples of an active queue's counters, and measures for how long the queue
/// is *saturated*: messages wait because none of its consumers can take one.
#[derive(Debug)]
pub(crate) struct FlowMeter {
    last: FlowSample,
    previous: FlowSample,
    started_at: Duration,
    /// The sum of the counters at the last tick.
    sum: u64,
    /// When that sum last changed, unless the queue has been idle since.
    changed_at: Option<Duration>,
    when_idle: [u64; 4],
    /// The total length of the periods of saturation that have ended.
    saturated: Duration,
    saturated_since: Option<Duration>,
}

impl FlowMeter {
    pub(crate) fn new(now: Duration) -> Self {
        let start = FlowSample {
            at: now,
            flow: Flow::default(),
            saturated: Duration::ZERO,
        };
        Self {
            last: start,
            previous: start,
            started_at: now,
            sum: 0,
            changed_at: None,
            when_idle: [0; 4],
            saturated: Duration::ZERO,
            saturated_since: None,
        }
    }

    pub(crate) fn started_at(&self) -> Duration {
        self.started_at
    }

    /// Continues after the queue was idle, as if it had been sampled meanwhile.
    pub(crate) fn resume(&mut self, now: Duration, total: &Flow) {
        let earlier = now.saturating_sub(SAMPLE_INTERVAL).max(self.started_at);
        (self.previous, self.last) = (self.sample(earlier, total), self.sample(now, total));
        (self.sum, self.changed_at) = (total.sum(), None);
        self.when_idle = total.recorded();
    }

    #[inline]
    pub(crate) fn tick(&mut self, now: Duration, total: &Flow, is_saturated: bool) {
        if std::mem::replace(&mut self.sum, total.sum()) != self.sum {
            self.changed_at = Some(now);
        }
        if is_saturated != self.saturated_since.is_some() {
            self.saturated = self.saturated_time(now);
            self.saturated_since = is_saturated.then_some(now);
        }
        if now.saturating_sub(self.last.at) >= SAMPLE_INTERVAL {
            (self.previous, self.last) = (self.last, self.sample(now, total));
        }
    }

    fn sample(&self, at: Duration, total: &Flow) -> FlowSample {
        FlowSample {
            at,
            flow: *total,
            saturated: self.saturated_time(at),
        }
    }

    /// Returns for how long the queue has been saturated in all.
    fn saturated_time(&self, until: Duration) -> Duration {
        self.saturated + until.saturating_sub(self.saturated_since.unwrap_or(until))
    }

    /// Whether no counter has changed recently, as of the last tick.
    #[inline]
    pub(crate) fn is_still(&self, now: Duration) -> bool {
        self.changed_at
            .is_none_or(|at| now.saturating_sub(at) >= STILL_TIME)
    }

    pub(crate) fn stats(
        &mut self,
        now: Duration,
        total: Flow,
        mut details: QueueGauges,
        has_consumers: bool,
    ) -> FlowStats {
        self.tick(now, &total, self.saturated_since.is_some());
        let over = now.saturating_sub(self.previous.at);
        let saturated = self
            .saturated_time(now)
            .saturating_sub(self.previous.saturated);
        let available = match has_consumers {
            true => over.saturating_sub(saturated),
            false => Duration::ZERO,
        };
        let permille = (1000 * available.as_micros()).checked_div(over.as_micros());
        details.capacity_permille = permille.and_then(|share| u16::try_from(share).ok());
        FlowStats {
            total,
            recent: total.since(&self.previous.flow),
            over_ms: over.as_millis() as u64,
            details,
            when_idle: self.when_idle,
        }
    }
}

//! Checks deliveries against publishes and counts lost, duplicated, reordered and misrouted
//! messages.
//!
//! Each consumer records its deliveries in its own [`DeliveryChecker`], without locks. At the end
//! of a run they are combined with [`DeliveryChecker::merge`] and compared with the producers'
//! totals by [`DeliveryChecker::verify`].
//!
//! One bit per message and queue records its arrival. Order is checked per stream (producer), queue
//! and consumer, which is what AMQP guarantees. A message is reordered if it first arrives after a
//! later one and is not marked as redelivered.

use std::sync::Arc;

use crate::verify::bitmap::Bitmap;
use crate::verify::confirms::Confirms;
use crate::verify::plan::Plan;
use crate::verify::stamp::Stamp;

/// Records the deliveries of one consumer or, after merging, of all consumers.
#[derive(Debug)]
pub struct DeliveryChecker {
    plan: Arc<Plan>,
    size: u64,
    /// Indexed by queue, then by stream. Each bitmap allocates on its first message.
    arrivals: Vec<StreamArrivals>,
    counts: AnomalyCounts,
}

/// The arrivals of one stream in one queue.
#[derive(Clone, Debug, Default)]
struct StreamArrivals {
    seen: Bitmap,
    next: u64,
}

/// Counts of irregular deliveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AnomalyCounts {
    /// Delivered more than once.
    pub duplicated: u64,
    /// Delivered after a later message of the same stream.
    pub reordered: u64,
    /// Marked as redelivered.
    pub redelivered: u64,
    /// Delivered from the wrong queue.
    pub misrouted: u64,
    /// From another run, or corrupt: wrong size or unknown stream.
    pub foreign: u64,
}

/// The publishes of one stream.
#[derive(Debug)]
pub struct SentStream<'a> {
    /// Number of messages written.
    pub count: u64,
    /// The broker's acks and nacks, if confirms were enabled.
    pub confirms: Option<&'a Confirms>,
}

/// Result of checking a run's deliveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryVerdict {
    /// Number of deliveries expected.
    pub expected: u64,
    /// Number of distinct deliveries received.
    pub received: u64,
    /// Number of expected deliveries that did not arrive.
    pub missing: u64,
    /// Number of missing deliveries whose message the broker had confirmed.
    pub missing_confirmed: u64,
    /// Counts of irregular deliveries.
    pub counts: AnomalyCounts,
}

impl DeliveryChecker {
    /// Creates an empty checker. `size` is the expected body size.
    pub fn new(plan: Arc<Plan>, size: u32) -> Self {
        let arrivals =
            vec![StreamArrivals::default(); plan.queues.len() * usize::from(plan.streams)];
        Self {
            plan,
            size: u64::from(size),
            arrivals,
            counts: AnomalyCounts::default(),
        }
    }

    /// Records a delivery from `queue`.
    #[inline]
    pub fn record(&mut self, queue: u32, stamp: Stamp, size: u64, redelivered: bool) {
        if stamp.run != self.plan.run || size != self.size || stamp.stream >= self.plan.streams {
            self.counts.foreign += 1;
            return;
        }
        let Some(position) = self.plan.position(queue, stamp.seq) else {
            self.counts.misrouted += 1;
            return;
        };
        self.counts.redelivered += u64::from(redelivered);
        let arrived = &mut self.arrivals
            [queue as usize * usize::from(self.plan.streams) + usize::from(stamp.stream)];
        if !arrived.seen.insert(position) {
            self.counts.duplicated += 1;
        } else if position >= arrived.next {
            arrived.next = position + 1;
        } else if !redelivered {
            self.counts.reordered += 1;
        }
    }

    /// Returns a lower bound on the number of distinct valid deliveries, given the total number
    /// recorded.
    pub fn distinct_lower_bound(&self, deliveries: u64) -> u64 {
        let counts = &self.counts;
        deliveries
            - (counts.duplicated + counts.redelivered + counts.misrouted + counts.foreign)
                .min(deliveries)
    }

    /// Adds another consumer's deliveries. Messages that both received count as duplicates.
    pub fn merge(&mut self, other: &Self) {
        for (mine, theirs) in self.arrivals.iter_mut().zip(&other.arrivals) {
            self.counts.duplicated += mine.seen.merge(&theirs.seen);
        }
        self.counts.duplicated += other.counts.duplicated;
        self.counts.reordered += other.counts.reordered;
        self.counts.redelivered += other.counts.redelivered;
        self.counts.misrouted += other.counts.misrouted;
        self.counts.foreign += other.counts.foreign;
    }

    /// Compares the deliveries with the publishes of each stream.
    pub fn verify(mut self, streams: &[SentStream<'_>]) -> DeliveryVerdict {
        if self.plan.broker_chooses_queue() {
            self.pool_queues();
        }
        let mut verdict = DeliveryVerdict {
            counts: self.counts,
            ..DeliveryVerdict::default()
        };
        for (stream, sent) in streams.iter().enumerate() {
            verdict.expected += sent.count * self.plan.deliveries_per_message();
            verdict.received += self
                .arrivals
                .iter()
                .skip(stream)
                .step_by(streams.len())
                .map(|arrived| arrived.seen.count())
                .sum::<u64>();
        }
        // The totals do not show whether a missing message was confirmed, so check every sequence
        // number.
        for (stream, sent) in streams.iter().enumerate() {
            for seq in 0..sent.count {
                let missing = self.missing(stream, seq);
                verdict.missing += missing;
                if missing > 0 && sent.confirms.is_some_and(|confirms| confirms.is_acked(seq)) {
                    verdict.missing_confirmed += missing;
                }
            }
        }
        verdict
    }

    /// Returns how many of a message's expected deliveries did not arrive.
    #[inline]
    fn missing(&self, stream: usize, seq: u64) -> u64 {
        let streams = usize::from(self.plan.streams);
        let queues = if self.plan.broker_chooses_queue() {
            0..1
        } else {
            self.plan.expected_queues(seq)
        };
        let was_delivered = |queue: u32| {
            let arrived = &self.arrivals[queue as usize * streams + stream];
            self.plan
                .position(queue, seq)
                .is_some_and(|position| arrived.seen.contains(position))
        };
        queues.map(|queue| u64::from(!was_delivered(queue))).sum()
    }

    /// Merges all queues into the first, for plans in which the broker chooses the queue. A message
    /// found in several queues counts as a duplicate.
    fn pool_queues(&mut self) {
        let streams = usize::from(self.plan.streams);
        for index in streams..self.arrivals.len() {
            let arrived = std::mem::take(&mut self.arrivals[index]);
            self.counts.duplicated += self.arrivals[index % streams].seen.merge(&arrived.seen);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::plan::tests::plan;

    fn stamp(stream: u16, seq: u64) -> Stamp {
        Stamp {
            run: 7,
            stream,
            sent_us: 0,
            seq,
        }
    }

    fn received(arguments: &str) -> DeliveryChecker {
        DeliveryChecker::new(Arc::new(plan(arguments)), 16)
    }

    const fn sent(count: u64) -> SentStream<'static> {
        SentStream {
            count,
            confirms: None,
        }
    }

    #[test]
    fn complete_ordered_run_has_no_anomalies() {
        let mut checker = received("--queues 2 --producers 2");
        for seq in 0..100 {
            for stream in [0, 1] {
                checker.record(
                    u32::try_from(seq % 2).unwrap(),
                    stamp(stream, seq),
                    16,
                    false,
                );
            }
        }
        let verdict = checker.verify(&[sent(100), sent(100)]);
        assert_eq!(
            verdict,
            DeliveryVerdict {
                expected: 200,
                received: 200,
                ..DeliveryVerdict::default()
            }
        );
    }

    #[test]
    fn missing_confirmed_message_is_counted() {
        let mut checker = received("");
        for seq in [0, 1, 3, 4] {
            checker.record(0, stamp(0, seq), 16, false);
        }
        let mut confirms = Confirms::default();
        confirms.record_confirm(3, true, true, 7).unwrap();
        confirms.record_confirm(6, false, false, 7).unwrap();
        let verdict = checker.verify(&[SentStream {
            count: 7,
            confirms: Some(&confirms),
        }]);
        assert_eq!(
            (verdict.missing, verdict.missing_confirmed),
            (3, 1),
            "2 is acked, 5 nacked, 6 unconfirmed"
        );
        assert_eq!((verdict.expected, verdict.received), (7, 4));
    }

    #[test]
    fn duplicate_is_not_counted_as_reordered() {
        let mut checker = received("");
        for seq in [0, 1, 0, 2] {
            checker.record(0, stamp(0, seq), 16, false);
        }
        let counts = checker.verify(&[sent(3)]).counts;
        assert_eq!(
            counts,
            AnomalyCounts {
                duplicated: 1,
                ..AnomalyCounts::default()
            }
        );
    }

    #[test]
    fn late_message_is_reordered_unless_redelivered() {
        let mut checker = received("");
        for (seq, redelivered) in [
            (0, false),
            (2, false),
            (1, false),
            (5, false),
            (3, true),
            (4, true),
        ] {
            checker.record(0, stamp(0, seq), 16, redelivered);
        }
        let verdict = checker.verify(&[sent(6)]);
        assert_eq!(
            verdict.counts,
            AnomalyCounts {
                reordered: 1,
                redelivered: 2,
                ..AnomalyCounts::default()
            }
        );
        assert_eq!(verdict.missing, 0);
    }

    #[test]
    fn order_is_checked_per_stream() {
        let mut checker = received("--producers 2");
        for (stream, seq) in [(0, 5), (1, 0), (0, 6), (1, 1)] {
            checker.record(0, stamp(stream, seq), 16, false);
        }
        assert_eq!(checker.counts, AnomalyCounts::default());
    }

    #[test]
    fn misrouted_and_foreign_messages_are_counted() {
        let mut checker = received("--queues 2");
        checker.record(1, stamp(0, 0), 16, false);
        checker.record(
            0,
            Stamp {
                run: 8,
                ..stamp(0, 0)
            },
            16,
            false,
        );
        checker.record(0, stamp(1, 0), 16, false);
        checker.record(0, stamp(0, 0), 15, false);
        let verdict = checker.verify(&[sent(1)]);
        assert_eq!(
            verdict.counts,
            AnomalyCounts {
                misrouted: 1,
                foreign: 3,
                ..AnomalyCounts::default()
            }
        );
        assert_eq!(verdict.missing, 1);
    }

    #[test]
    fn merge_detects_duplicate_across_consumers() {
        let (mut first, mut second) = (received(""), received(""));
        for seq in [0, 2, 4] {
            first.record(0, stamp(0, seq), 16, false);
        }
        for seq in [1, 3, 4] {
            second.record(0, stamp(0, seq), 16, false);
        }
        first.merge(&second);
        let verdict = first.verify(&[sent(5)]);
        assert_eq!((verdict.missing, verdict.received), (0, 5));
        assert_eq!(
            verdict.counts,
            AnomalyCounts {
                duplicated: 1,
                ..AnomalyCounts::default()
            }
        );
    }

    #[test]
    fn fanout_expects_delivery_from_every_queue() {
        let mut checker = received("--queues 3 --exchange-type fanout");
        for (queue, seq) in [(0, 0), (1, 0), (2, 0), (0, 1), (2, 1)] {
            checker.record(queue, stamp(0, seq), 16, false);
        }
        let verdict = checker.verify(&[sent(2)]);
        assert_eq!((verdict.expected, verdict.missing), (6, 1));
    }

    #[test]
    fn consistent_hash_expects_one_delivery_from_any_queue() {
        let mut checker = received("--queues 3 --exchange-type x-consistent-hash");
        for (queue, seq) in [(0, 0), (2, 1), (1, 1)] {
            checker.record(queue, stamp(0, seq), 16, false);
        }
        let verdict = checker.verify(&[sent(3)]);
        assert_eq!((verdict.missing, verdict.received), (1, 2));
        assert_eq!(verdict.counts.duplicated, 1);
    }
}

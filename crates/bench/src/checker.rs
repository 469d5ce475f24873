//! Checks deliveries against publishes: lost, duplicated, reordered, misrouted.
//!
//! Flow: each consumer notes its deliveries in a [`Received`] of its own, without locks; at the end they are put together
//! ([`Received::merge`]) and compared with the streams' ends ([`Received::verify`]).
//!
//! A bit per message and queue says that it came. Reordering is seen per stream, queue and consumer, which is what AMQP promises: a message
//! that stands before one that has already come, for the first time and not marked as redelivered.

use std::sync::Arc;

use crate::bitmap::Bitmap;
use crate::body::Stamp;
use crate::confirms::Confirms;
use crate::plan::Plan;

/// The deliveries that one consumer, or all of them, received.
#[derive(Debug)]
pub struct DeliveryChecker {
    plan: Arc<Plan>,
    size: u64,
    /// By queue, then stream; allocated when the first message comes.
    arrivals: Vec<StreamArrivals>,
    counts: AnomalyCounts,
}

/// One stream in one queue.
#[derive(Clone, Debug, Default)]
struct StreamArrivals {
    seen: Bitmap,
    next: u64,
}

/// Deliveries that are not simply right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AnomalyCounts {
    /// Came more than once.
    pub duplicated: u64,
    /// Came after a later one.
    pub reordered: u64,
    /// Marked as perhaps delivered before.
    pub redelivered: u64,
    /// Came to a queue where they do not belong.
    pub misrouted: u64,
    /// Of another run, or damaged: wrong size, or no such stream.
    pub foreign: u64,
}

/// The messages sent in one stream.
#[derive(Debug)]
pub struct SentStream<'a> {
    /// Messages written.
    pub count: u64,
    /// The broker's answers, if it was asked for any.
    pub confirms: Option<&'a Confirms>,
}

/// The result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryVerdict {
    /// Deliveries that are due.
    pub expected: u64,
    /// Different deliveries that came.
    pub received: u64,
    /// Deliveries that did not come.
    pub missing: u64,
    /// Of those, of messages that the broker had confirmed.
    pub missing_confirmed: u64,
    /// Counts of faulty deliveries.
    pub counts: AnomalyCounts,
}

impl DeliveryChecker {
    /// Nothing yet. `size` is the bodies' size.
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

    /// A delivery from a queue.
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

    /// How many of `deliveries`, all that were noted, are certainly no repetition of another one.
    pub fn distinct_lower_bound(&self, deliveries: u64) -> u64 {
        let counts = &self.counts;
        deliveries
            - (counts.duplicated + counts.redelivered + counts.misrouted + counts.foreign)
                .min(deliveries)
    }

    /// Adds what another consumer received; what both did is duplicated.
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

    /// Compares with what was sent, stream by stream.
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
        // Messages of a write that failed half-way may come without having been counted as sent, so equal counts alone prove nothing.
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

    /// How many of a message's deliveries did not come.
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

    /// Where the broker chooses the queue, a message must be in one of them: puts all into the first, and counts what is in several.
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
    use crate::plan::tests::plan;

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
            "2 is confirmed, 5 refused, 6 unanswered"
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

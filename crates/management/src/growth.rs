//! How fast queues grow and shrink: RabbitMQ's `messages_details` and its two companions.
//!
//! A rate compares the lengths with those that this node told before, at least [`PERIOD`] ago once
//! it has been asked for that long. So it holds however messages leave, and nothing is sampled
//! while nobody looks; the first look says 0. Cost: about 100 bytes an object that was looked at.

use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::QueueId;

/// The fields of all messages, of ready ones and of unacknowledged ones.
pub(crate) const FIELDS: [&str; 3] = [
    "messages_details",
    "messages_ready_details",
    "messages_unacknowledged_details",
];
/// Between two samples that are kept.
const PERIOD: Duration = Duration::from_secs(5);
/// Samples of this age are forgotten, those of deleted objects among them.
const KEPT: Duration = Duration::from_secs(600);

/// Something that holds messages.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Object {
    Queue(QueueId),
    Vhost(String),
    /// All queues that the user of this name sees.
    Overview(String),
}

/// Messages a second; negative while they get fewer.
#[derive(Serialize)]
pub(crate) struct Details {
    rate: f64,
}

/// The lengths that this node has told lately.
#[derive(Clone, Default)]
pub(crate) struct Growth(Arc<Mutex<Samples>>);

#[derive(Default)]
struct Samples {
    /// The earlier sample and the later one.
    objects: BTreeMap<Object, [Sample; 2]>,
    swept: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    lengths: [u64; 2],
}

impl Growth {
    /// Notes how many messages were ready and unacknowledged at a time, and gives the [`FIELDS`].
    pub(crate) fn details(
        &self,
        object: Object,
        lengths: [u64; 2],
        at: Instant,
    ) -> impl Iterator<Item = (&'static str, Details)> + use<> {
        let earlier = self.0.lock().note(object, Sample { at, lengths });
        // Two looks in quick succession must not make a flood of one message.
        let seconds = (at - earlier.at).max(PERIOD).as_secs_f64();
        let [ready, unacked] =
            [0, 1].map(|kind| (lengths[kind] as f64 - earlier.lengths[kind] as f64) / seconds);
        FIELDS
            .into_iter()
            .zip([ready + unacked, ready, unacked].map(|rate| Details { rate }))
    }
}

impl Samples {
    /// Gives the sample to compare with.
    fn note(&mut self, object: Object, now: Sample) -> Sample {
        if self.swept.is_none_or(|swept| now.at - swept >= KEPT) {
            self.objects
                .retain(|_, [_, later]| now.at - later.at < KEPT);
            self.swept = Some(now.at);
        }
        let [earlier, later] = self.objects.entry(object).or_insert([now; 2]);
        if now.at - later.at >= PERIOD {
            *earlier = std::mem::replace(later, now);
        }
        *earlier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_follow_the_lengths_and_old_samples_are_forgotten() {
        let (growth, start) = (Growth::default(), Instant::now());
        let rates = |queue, lengths, second| -> Vec<f64> {
            let at = start + Duration::from_secs(second);
            let details = growth.details(Object::Queue(QueueId(queue)), lengths, at);
            details.map(|(_, details)| details.rate).collect()
        };
        assert_eq!(rates(1, [100, 0], 0), [0.0; 3]);
        assert_eq!(rates(1, [50, 20], 10), [-3.0, -5.0, 2.0]);
        assert_eq!(
            rates(1, [50, 20], 10),
            [-3.0, -5.0, 2.0],
            "for a second client, too"
        );
        assert_eq!(rates(1, [50, 20], 15), [0.0; 3]);
        assert_eq!(rates(2, [7, 7], 1000), [0.0; 3]);
        assert_eq!(growth.0.lock().objects.len(), 1);
    }
}

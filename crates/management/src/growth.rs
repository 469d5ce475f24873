//! How fast queues grow and shrink: RabbitMQ's `messages_details` and its two companions.
//!
//! A rate compares the lengths with those that this node told before, at least [`SAMPLE_PERIOD`] ago once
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
pub(crate) const RATE_FIELDS: [&str; 3] = [
    "messages_details",
    "messages_ready_details",
    "messages_unacknowledged_details",
];
/// Between two samples that are kept.
const SAMPLE_PERIOD: Duration = Duration::from_secs(5);
/// Samples of this age are forgotten, those of deleted objects among them.
const SAMPLE_RETENTION: Duration = Duration::from_secs(600);

/// Something that holds messages.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RateScope {
    Queue(QueueId),
    Vhost(String),
    /// All queues that the user of this name sees.
    Overview(String),
}

/// Messages a second; negative while they get fewer.
#[derive(Serialize)]
pub(crate) struct RateDetails {
    rate: f64,
}

/// The lengths that this node has told lately.
#[derive(Clone, Default)]
pub(crate) struct GrowthTracker(Arc<Mutex<LengthSamples>>);

#[derive(Default)]
struct LengthSamples {
    /// The earlier sample and the later one.
    objects: BTreeMap<RateScope, [LengthSample; 2]>,
    last_sweep: Option<Instant>,
}

#[derive(Clone, Copy)]
struct LengthSample {
    at: Instant,
    lengths: [u64; 2],
}

impl GrowthTracker {
    /// Notes how many messages were ready and unacknowledged at a time, and gives the [`RATE_FIELDS`].
    pub(crate) fn record_and_compute_rates(
        &self,
        scope: RateScope,
        lengths: [u64; 2],
        at: Instant,
    ) -> impl Iterator<Item = (&'static str, RateDetails)> + use<> {
        let earlier = self.0.lock().record(scope, LengthSample { at, lengths });
        // Two looks in quick succession must not make a flood of one message.
        let seconds = (at - earlier.at).max(SAMPLE_PERIOD).as_secs_f64();
        let [ready, unacked] =
            [0, 1].map(|kind| (lengths[kind] as f64 - earlier.lengths[kind] as f64) / seconds);
        RATE_FIELDS
            .into_iter()
            .zip([ready + unacked, ready, unacked].map(|rate| RateDetails { rate }))
    }
}

impl LengthSamples {
    /// Gives the sample to compare with.
    fn record(&mut self, scope: RateScope, now: LengthSample) -> LengthSample {
        if self
            .last_sweep
            .is_none_or(|swept| now.at - swept >= SAMPLE_RETENTION)
        {
            self.objects
                .retain(|_, [_, later]| now.at - later.at < SAMPLE_RETENTION);
            self.last_sweep = Some(now.at);
        }
        let [earlier, later] = self.objects.entry(scope).or_insert([now; 2]);
        if now.at - later.at >= SAMPLE_PERIOD {
            *earlier = std::mem::replace(later, now);
        }
        *earlier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_track_lengths_and_old_samples_expire() {
        let (growth, start) = (GrowthTracker::default(), Instant::now());
        let rates = |queue, lengths, second| -> Vec<f64> {
            let at = start + Duration::from_secs(second);
            let details =
                growth.record_and_compute_rates(RateScope::Queue(QueueId(queue)), lengths, at);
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

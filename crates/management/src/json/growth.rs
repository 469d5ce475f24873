//! Computes how fast queue lengths change, for RabbitMQ's `messages_details`,
//! `messages_ready_details` and `messages_unacknowledged_details` fields.
//!
//! A rate compares the current lengths with lengths that this node reported earlier. Once an object
//! has been polled for `SAMPLE_PERIOD`, the earlier sample is at least that old. Rates therefore
//! account for every way in which messages leave a queue, and need no background sampling. The
//! first request for an object reports 0. Each requested object costs about 100 bytes.

use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::QueueId;
use warren_node::RateWindow;

/// The JSON keys for the rates of all, ready and unacknowledged messages.
pub(crate) const RATE_FIELDS: [&str; 3] = [
    "messages_details",
    "messages_ready_details",
    "messages_unacknowledged_details",
];
/// Minimum interval between two stored samples.
const SAMPLE_PERIOD: Duration = RateWindow::<Lengths>::PERIOD;
/// Age at which samples are discarded. This also cleans up after deleted objects.
const SAMPLE_RETENTION: Duration = Duration::from_secs(600);

/// The numbers of ready and of unacknowledged messages.
type Lengths = [u64; 2];

/// The set of queues that a rate covers.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RateScope {
    Queue(QueueId),
    Vhost(String),
    /// All queues visible to the named user.
    Overview(String),
}

/// A change in length, in messages per second. Negative while the length decreases.
#[derive(Serialize)]
pub(crate) struct RateDetails {
    rate: f64,
}

/// The queue lengths that this node reported recently.
#[derive(Clone, Default)]
pub(crate) struct GrowthTracker(Arc<Mutex<LengthSamples>>);

#[derive(Default)]
struct LengthSamples {
    objects: BTreeMap<RateScope, RateWindow<Lengths>>,
    last_sweep: Option<Instant>,
}

impl GrowthTracker {
    /// Records the ready and unacknowledged counts at time `at`, and returns the rate for each key
    /// in `RATE_FIELDS`.
    pub(crate) fn record_and_compute_rates(
        &self,
        scope: RateScope,
        lengths: Lengths,
        at: Instant,
    ) -> impl Iterator<Item = (&'static str, RateDetails)> + use<> {
        let (since, earlier) = self.0.lock().record(scope, lengths, at);
        // Without a minimum interval, one message between two quick requests would give a huge
        // rate.
        let seconds = (at - since).max(SAMPLE_PERIOD).as_secs_f64();
        let [ready, unacked] =
            [0, 1].map(|kind| (lengths[kind] as f64 - earlier[kind] as f64) / seconds);
        RATE_FIELDS
            .into_iter()
            .zip([ready + unacked, ready, unacked].map(|rate| RateDetails { rate }))
    }
}

impl LengthSamples {
    /// Records a sample and returns the earlier one to compare it with.
    fn record(&mut self, scope: RateScope, lengths: Lengths, at: Instant) -> (Instant, Lengths) {
        if self
            .last_sweep
            .is_none_or(|swept| at - swept >= SAMPLE_RETENTION)
        {
            self.objects
                .retain(|_, window| at - window.last_sampled() < SAMPLE_RETENTION);
            self.last_sweep = Some(at);
        }
        let window = self
            .objects
            .entry(scope)
            .or_insert(RateWindow::new(at, lengths));
        window.advance(at, &lengths);
        window.start()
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
            "a second client sees equal rates"
        );
        assert_eq!(rates(1, [50, 20], 15), [0.0; 3]);
        assert_eq!(rates(2, [7, 7], 1000), [0.0; 3]);
        assert_eq!(growth.0.lock().objects.len(), 1);
    }
}

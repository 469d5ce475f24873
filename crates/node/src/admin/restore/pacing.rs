//! Slows restores down while clients use the cluster, and only then.
//!
//! Cost: while it loads, a node requests the counters of all nodes twice a second.

use crate::admin::Admin;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_model::NodeId;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The longest pause after a load. A sample that is twice as old is from an earlier restore.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A slower load has waited for an election, not used resources.
const LOAD_TIME_MAX: Duration = Duration::from_millis(1000);
/// The client traffic, in bytes per second, from which a cluster is busy.
const BUSY_RATE: f64 = (1 << 20) as f64;
/// The traffic that a message counts as, in addition to its bytes.
const MESSAGE_BYTES: u64 = 1024;

/// How much of a shard a load may take.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Pace {
    /// Log entries are as large as those of a busy publisher.
    #[default]
    Full,
    /// Log entries are small, because the publishes of clients wait for them.
    Yielding,
}

/// The pace of the loads that one node receives.
#[derive(Default)]
pub(crate) struct Pacer {
    traffic: Mutex<Traffic>,
    /// Each load holds a clone until its pause ends.
    loads: Arc<()>,
}

#[derive(Default)]
struct Traffic {
    requested: Option<Instant>,
    /// The time of the last sample, and each node's total in it.
    sample: Option<(Instant, BTreeMap<NodeId, u64>)>,
    pace: Pace,
}

/// Runs `load` at the current pace. On a busy cluster it then pauses, so that all concurrent loads
/// together take half of the time.
///
/// # Errors
/// Fails with the error of `load`.
pub async fn paced<E, F: Future<Output = Result<(), E>>>(
    admin: &Arc<Admin>,
    load: impl FnOnce(Pace) -> F,
) -> Result<(), E> {
    let (pacer, started) = (&admin.backups.restore_pacer, Instant::now());
    let loads = pacer.loads.clone();
    if pacer.traffic.lock().begin_sample(started) {
        tokio::spawn(sample(admin.clone()));
    }
    let pace = pacer.traffic.lock().pace;
    load(pace).await?;
    if pacer.traffic.lock().pace == Pace::Yielding {
        let concurrent = Arc::strong_count(&loads) as u32 - 1;
        sleep((started.elapsed().min(LOAD_TIME_MAX) * (2 * concurrent - 1)).min(PAUSE_MAX)).await;
    }
    Ok(())
}

async fn sample(admin: Arc<Admin>) {
    let nodes = admin.processes(SAMPLE_INTERVAL).await.responses;
    let totals = nodes.iter().map(|(node, info)| {
        let counters = ["publish", "deliver_get"].map(|name| info.stats.get(name));
        let messages: u64 = counters.iter().flatten().map(|count| count.total).sum();
        (
            *node,
            info.received_bytes + info.sent_bytes + messages * MESSAGE_BYTES,
        )
    });
    admin
        .backups
        .restore_pacer
        .traffic
        .lock()
        .add_sample(Instant::now(), totals.collect());
}

impl Traffic {
    /// Returns whether the caller must take a sample.
    fn begin_sample(&mut self, now: Instant) -> bool {
        let age = self.requested.map_or(Duration::MAX, |at| now - at);
        if age > 2 * PAUSE_MAX {
            *self = Self::default();
        }
        if age >= SAMPLE_INTERVAL {
            self.requested = Some(now);
        }
        age >= SAMPLE_INTERVAL
    }

    fn add_sample(&mut self, now: Instant, totals: BTreeMap<NodeId, u64>) {
        if let Some((since, before)) = &self.sample {
            let added = totals
                .iter()
                .filter_map(|(node, total)| total.checked_sub(*before.get(node)?));
            self.pace = match added.sum::<u64>() as f64 > BUSY_RATE * (now - *since).as_secs_f64() {
                true => Pace::Yielding,
                false => Pace::Full,
            };
        }
        self.sample = Some((now, totals));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pace_follows_only_current_traffic() {
        let (mut traffic, start) = (Traffic::default(), Instant::now());
        for (second, total_mib, pace) in [
            (0, 900, Pace::Full),
            (1, 910, Pace::Yielding),
            (2, 910, Pace::Full),
            (3, 920, Pace::Yielding),
            (60, 5000, Pace::Full),
            (61, 0, Pace::Full),
        ] {
            let now = start + Duration::from_secs(second);
            assert!(traffic.begin_sample(now) && !traffic.begin_sample(now));
            traffic.add_sample(now, [(NodeId(1), total_mib << 20)].into());
            assert_eq!(traffic.pace, pace, "{second}");
        }
    }
}

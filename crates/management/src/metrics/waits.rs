//! The histogram of the time for which messages wait in their queues.

use crate::exposition::Exposition;
use warren_node::{Latency, Node};
use warren_queue::WaitTimes;

pub(super) const NAME: &str = "warren_queue_wait_seconds";
pub(super) const HELP: &str = "Time from the arrival of a message to its first delivery";

/// Writes the total of the queues that this node has led.
pub(super) fn write(out: &mut Exposition, node: &Node) {
    out.family(NAME, "histogram", HELP);
    out.histogram(NAME, &[], &in_seconds(&node.counters().waits()));
}

pub(super) fn in_seconds(waits: &WaitTimes) -> Latency {
    let seconds = |ms: u64| ms as f64 / 1000.0;
    let [bounded @ .., count] = waits.cumulative_counts();
    Latency {
        buckets: WaitTimes::BOUNDS_MS
            .map(seconds)
            .into_iter()
            .zip(bounded)
            .collect(),
        count,
        sum: seconds(waits.sum_ms()),
        last: 0.0,
    }
}

//! The metric of this node's wall clock.

use crate::exposition::Exposition;
use warren_node::Node;

pub(super) fn write(out: &mut Exposition, node: &Node) {
    out.gauge(
        "warren_clock_offset_seconds",
        "How far this node's wall clock is ahead of the cluster's time; negative if it is behind",
        node.clock_status().offset_ms as f64 / 1000.0,
    );
}

//! The metric of a continuous backup. Only the nodes that its follower has used report it.

use crate::exposition::Exposition;
use warren_node::Node;

pub(super) fn write(out: &mut Exposition, node: &Node) {
    if let Some(stored_ms) = node.admin().backup_stored_ms() {
        out.gauge(
            "warren_backup_stored_timestamp_seconds",
            "Time of the newest complete instant that a continuous backup has stored; 0 before the first",
            stored_ms as f64 / 1000.0,
        );
    }
}

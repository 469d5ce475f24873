//! Metrics of partial failures: a slow or hung disk, broken links and unplanned elections.

use crate::exposition::Exposition;
use std::time::Duration;
use warren_node::Node;

pub(super) fn write(out: &mut Exposition, node: &Node) {
    let report = node.health().report();
    out.gauge(
        "warren_disk_hung",
        "Whether an operation on this node's disk has been pending for so long that the disk counts as failed",
        u8::from(report.disk.hung_s.is_some()),
    );
    out.gauge(
        "warren_disk_sync_seconds",
        "Median time until a recent write to the Raft logs was durable",
        Duration::from_micros(report.disk.sync_us).as_secs_f64(),
    );
    out.gauge(
        "warren_links_broken",
        "Running nodes to which this node has no connection, although other nodes reach them",
        report.broken_links.len(),
    );
    out.counter(
        "warren_unplanned_elections_total",
        "Leader changes caused by a fault; each is counted by one node",
        report.elections,
    );
}

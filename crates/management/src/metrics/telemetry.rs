//! The metric of log lines and spans that did not reach their destination.

use crate::exposition::Exposition;
use warren_node::Node;

pub(super) fn write(out: &mut Exposition, node: &Node) {
    let name = "warren_telemetry_dropped_total";
    let help = "Log lines, audit lines and spans that were dropped because their destination was slow or failed";
    out.family(name, "counter", help);
    for (sink, dropped) in node.admin().dropped_telemetry() {
        out.sample(name, &[("sink", sink)], dropped);
    }
}

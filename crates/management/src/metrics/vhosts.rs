//! The metrics that name virtual hosts or users, which tenants must not see: their limits, holdings and blocks.

use crate::exposition::Exposition;
use std::collections::{BTreeMap, BTreeSet};
use warren_node::{CountLimit, Node, Resource, VhostUsage};

pub(super) fn write(out: &mut Exposition, node: &Node) {
    let usages = node.alarms().all_vhost_usage();
    write_limits(out, node, &usages);
    write_counts(out, node);
    write_holdings(out, node);
    write_blocks(out, node, &usages);
}

/// Writes the state of each virtual host that has a byte limit or a publish rate.
fn write_limits(out: &mut Exposition, node: &Node, usages: &BTreeMap<String, VhostUsage>) {
    let mut write = |name: &str, help: &str, value: fn(&VhostUsage) -> u64| {
        out.family(name, "gauge", help);
        for (vhost, usage) in usages {
            out.sample(name, &[("vhost", vhost)], value(usage));
        }
    };
    let help = "Bytes of the virtual host's messages that count towards its max-bytes";
    write("warren_vhost_bytes", help, |usage| usage.bytes);
    let help = "The virtual host's max-bytes";
    write("warren_vhost_bytes_limit", help, |usage| usage.limit);
    let name = "warren_vhost_throttled_seconds_total";
    let help =
        "Time during which publishes on this node waited for the virtual host's publish rates";
    out.family(name, "counter", help);
    for (vhost, time) in node.throttled_times() {
        out.sample(name, &[("vhost", &vhost)], time.as_secs_f64());
    }
}

/// Writes the usage of each limit on connections, channels and queues.
fn write_counts(out: &mut Exposition, node: &Node) {
    let usages = node.access().limit_usages();
    for (limit, label, objects) in [
        (CountLimit::VhostConnections, "vhost", "connections"),
        (CountLimit::VhostQueues, "vhost", "queues"),
        (CountLimit::UserConnections, "user", "connections"),
        (CountLimit::UserChannels, "user", "channels"),
    ] {
        let of_limit = || usages.iter().filter(|usage| usage.limit == limit);
        let name = format!("warren_{label}_{objects}");
        let help =
            format!("The cluster's {objects} that count towards the {label}'s max-{objects}");
        out.family(&name, "gauge", &help);
        for usage in of_limit() {
            out.sample(&name, &[(label, &usage.owner)], usage.used);
        }
        let name = format!("{name}_limit");
        out.family(&name, "gauge", &format!("The {label}'s max-{objects}"));
        for usage in of_limit() {
            out.sample(&name, &[(label, &usage.owner)], usage.max);
        }
    }
}

fn write_holdings(out: &mut Exposition, node: &Node) {
    let (name, held) = ("warren_vhost_held_bytes", node.alarms().holdings());
    let help = "Approximate bytes that the virtual host holds on this node";
    out.family(name, "gauge", help);
    for (resource, holdings) in [(Resource::Memory, held.memory), (Resource::Disk, held.disk)] {
        for (vhost, bytes) in holdings {
            let labels = [("vhost", &*vhost), ("resource", resource.name())];
            out.sample(name, &labels, bytes);
        }
    }
}

/// Writes which virtual hosts are blocked on their own account, and why.
fn write_blocks(out: &mut Exposition, node: &Node, usages: &BTreeMap<String, VhostUsage>) {
    let mut reasons = BTreeMap::<String, BTreeSet<&str>>::new();
    for (vhost, usage) in usages {
        let of_vhost = reasons.entry(vhost.clone()).or_default();
        of_vhost.extend(usage.is_blocked.then_some("max-bytes"));
    }
    for block in node.alarms().share_blocks() {
        let of_vhost = reasons.entry(block.vhost.to_string()).or_default();
        of_vhost.insert(block.resource.name());
    }
    let name = "warren_vhost_blocked";
    let help = "1 if the virtual host's publishers are blocked for what it holds";
    out.family(name, "gauge", help);
    for (vhost, of_vhost) in &reasons {
        out.sample(name, &[("vhost", vhost)], u8::from(!of_vhost.is_empty()));
    }
    let name = "warren_vhost_blocked_reason";
    let help = "1 for each reason for which the virtual host is blocked";
    out.family(name, "gauge", help);
    for (vhost, of_vhost) in &reasons {
        for reason in of_vhost {
            out.sample(name, &[("vhost", vhost), ("reason", reason)], 1_u8);
        }
    }
}

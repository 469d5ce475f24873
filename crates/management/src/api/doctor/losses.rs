//! Checks for the losses of the last hour that no setting or request called for.

use super::finding::{Check, Finding, Findings};
use super::text::{command, count, list};
use crate::api::cluster::availability::Availability;
use std::collections::{BTreeMap, BTreeSet};
use warren_node::{Loss, LossKind, Node};
use warren_routing::{BindingFilter, BindingScan};

/// A virtual host, and the name of a queue or exchange in it.
type ObjectName<'a> = (&'a str, &'a str);

pub(super) fn check(
    node: &Node,
    cluster: &Availability,
    vhosts: &BTreeSet<String>,
    findings: &mut Findings,
) {
    let reported = cluster.running().flat_map(|(_, report)| &report.losses);
    let losses = Vec::from_iter(reported.filter(|loss| vhosts.contains(&loss.vhost)));
    for (queue, messages) in messages_by_object(&losses, LossKind::Cycle) {
        if node
            .metadata()
            .table()
            .read()
            .queue(queue.0, queue.1)
            .is_some()
        {
            findings.add(cycle(queue, messages));
        }
    }
    check_queues(&losses, findings);
    for exchange in messages_by_object(&losses, LossKind::BoundExchange).into_keys() {
        // Clients declare the exchange again at once, but that does not restore its bindings.
        if !has_bindings(node, exchange) {
            findings.add(lost_exchange(exchange));
        }
    }
}

/// Adds up the reports of all nodes.
fn messages_by_object<'a>(losses: &[&'a Loss], kind: LossKind) -> BTreeMap<ObjectName<'a>, u64> {
    let mut totals = BTreeMap::new();
    for &loss in losses.iter().filter(|loss| loss.kind == kind) {
        *totals.entry((&*loss.vhost, &*loss.name)).or_default() += loss.messages;
    }
    totals
}

fn cycle((vhost, queue): ObjectName<'_>, messages: u64) -> Finding {
    let summary = format!(
        "Queue '{queue}' in vhost '{vhost}' has discarded {} in a dead-letter cycle.",
        count(messages, "message")
    );
    let remedy = format!(
        "Route its dead letters to a queue that they have not passed through, or have a consumer \
         reject them. {} shows its dead-letter settings.",
        command("queue show", vhost, &[queue])
    );
    Finding::warning(Check::DeadLetterCycle, summary, remedy)
        .on_queue(vhost, queue)
        .with_weight(messages)
}

/// Adds one finding for the queues that a virtual host has lost with a node.
fn check_queues(losses: &[&Loss], findings: &mut Findings) {
    let discarded = messages_by_object(losses, LossKind::Messages);
    let mut groups: BTreeMap<(&str, Option<&str>), BTreeSet<&str>> = BTreeMap::new();
    for &loss in losses.iter().filter(|loss| loss.kind == LossKind::Queue) {
        let names = groups.entry((&loss.vhost, loss.node.as_deref()));
        names.or_default().insert(&loss.name);
    }
    for ((vhost, node), names) in groups {
        let quoted = Vec::from_iter(names.iter().map(|name| format!("'{name}'")));
        let quoted = Vec::from_iter(quoted.iter().map(String::as_str));
        let counts = names
            .iter()
            .filter_map(|name| discarded.get(&(vhost, *name)));
        let messages: u64 = counts.sum();
        let contents = match messages {
            0 => String::new(),
            _ => format!(" They held at least {}.", count(messages, "message")),
        };
        let cause = node.map_or_else(
            || "in a restart of all nodes".to_owned(),
            |node| format!("with {node}"),
        );
        let summary = format!(
            "Vhost '{vhost}' has lost non-durable queues {cause} in the last hour: {}.{contents}",
            list(&quoted)
        );
        let remedy = "Declare the queues as durable if their messages must survive a node.";
        let mut finding =
            Finding::warning(Check::QueuesLost, summary, remedy).with_weight(messages);
        finding.report.vhost = Some(vhost.to_owned());
        findings.add(finding);
    }
}

fn has_bindings(node: &Node, (vhost, exchange): ObjectName<'_>) -> bool {
    let mut scan = BindingScan::new(vhost, BindingFilter::From(exchange));
    let has_more = node.metadata().table().read().copy_bindings(&mut scan, 1);
    has_more || !scan.into_bindings().is_empty()
}

fn lost_exchange((vhost, exchange): ObjectName<'_>) -> Finding {
    let summary = format!(
        "A restart of all nodes has deleted the non-durable exchange '{exchange}' in vhost \
         '{vhost}' and its bindings."
    );
    let remedy = "Declare and bind it again. To keep it in the next restart, declare it as durable, \
                  or set cluster.keep_non_durable_exchanges = true on the nodes.";
    Finding::warning(Check::ExchangeLost, summary, remedy).on_exchange(vhost, exchange)
}

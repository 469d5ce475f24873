//! Checks of the virtual hosts that are blocked on their own account, leak consumers, or have streams that
//! their byte limit does not count.

use super::finding::{Check, Finding, Findings};
use super::text::{count, quote, size};
use crate::api::cluster::availability::Availability;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::QueueId;
use warren_model::command::VhostLimit;
use warren_node::{Node, Resource};

/// The number of streams and histories that a finding names.
const NAMED_MAX: usize = 5;

pub(super) fn check(
    node: &Node,
    cluster: &Availability,
    vhosts: &BTreeSet<String>,
    findings: &mut Findings,
) {
    check_limits(node, vhosts, findings);
    check_shares(node, |vhost| vhosts.contains(vhost), findings);
    check_consumers(node, cluster, vhosts, findings);
    check_exemptions(node, vhosts, findings);
}

fn check_limits(node: &Node, vhosts: &BTreeSet<String>, findings: &mut Findings) {
    for (vhost, usage) in node.alarms().all_vhost_usage() {
        if usage.is_blocked && vhosts.contains(&vhost) {
            let summary = format!(
                "The publishers of vhost '{vhost}' are blocked: its messages take {}, and its \
                 max-bytes is {}.{}",
                size(usage.bytes),
                size(usage.limit),
                describe_histories(node, &vhost)
            );
            let remedy = format!(
                "Consume or purge its largest queues until 90 % of the limit is used, or raise the \
                 limit with `warrenctl limit set max-bytes BYTES --vhost {}`. A stream frees only \
                 whole segments, so lower its retention and its segment size. Deleting an exchange \
                 frees its history.",
                quote(&vhost)
            );
            let finding = Finding::error(Check::VhostBlocked, summary, remedy).on_vhost(&vhost);
            findings.add(finding.with_weight(usage.bytes));
        }
    }
}

/// Names the histories that count towards a limit. They have no statistics, so no list of queues has them.
fn describe_histories(node: &Node, vhost: &str) -> String {
    let table = node.metadata().table().read();
    let counted = table.history_queues().filter(|queue| {
        queue.vhost == vhost && table.exempt_bytes(queue.id, &table.queue_settings(queue)) == 0
    });
    let mut names = counted.map(|queue| format!("'{}'", queue.name));
    let named = Vec::from_iter(names.by_ref().take(NAMED_MAX)).join(", ");
    let more = names.next().map_or("", |_| " and others");
    match named.is_empty() {
        true => named,
        false => format!(
            " That includes exchange histories, which consumers do not free: {named}{more}."
        ),
    }
}

/// Reports each large holder once for each resource, with the node on which it holds most.
pub(super) fn check_shares(node: &Node, may_see: impl Fn(&str) -> bool, findings: &mut Findings) {
    let blocks = node.alarms().share_blocks();
    let table = node.metadata().table().read();
    let groups = blocks.chunk_by(|a, b| (&a.vhost, a.resource) == (&b.vhost, b.resource));
    let largest = groups.filter_map(|group| group.iter().max_by_key(|block| block.bytes));
    for block in largest.filter(|block| may_see(&block.vhost)) {
        let name = table.node(block.node).map_or("a node", |node| &node.name);
        let (shortage, advice) = match block.resource {
            Resource::Memory => (
                "is low on memory",
                "commit or end its open transactions, and close its clients that do not read",
            ),
            Resource::Disk => ("is low on disk space", "or free up disk space"),
        };
        let summary = format!(
            "The publishers of vhost '{}' are blocked: {name} {shortage}, of which it holds a \
             large share ({} when the block began).",
            block.vhost,
            size(block.bytes)
        );
        let remedy = format!("Consume or purge its largest queues, {advice}.");
        let finding = Finding::error(Check::VhostBlocked, summary, remedy).on_vhost(&block.vhost);
        findings.add(finding.on_node(name).with_weight(block.bytes));
    }
}

fn check_consumers(
    node: &Node,
    cluster: &Availability,
    vhosts: &BTreeSet<String>,
    findings: &mut Findings,
) {
    let table = node.metadata().table().read();
    for (member, report) in cluster.running() {
        let leaks = report.consumer_leaks.iter();
        for leak in leaks.filter(|leak| vhosts.contains(&leak.vhost)) {
            let queue = table.queue_by_id(QueueId(leak.queue));
            let connection = leak.connection.as_ref().map(|name| format!(" ('{name}')"));
            let mut summary = format!(
                "One connection{} to {} has started {} on {} in vhost '{}'.",
                findings.for_monitor(connection.unwrap_or_default()),
                member.name,
                count(leak.consumers.into(), "consumer"),
                queue.map_or("a deleted queue".to_owned(), |q| format!(
                    "queue '{}'",
                    q.name
                )),
                leak.vhost
            );
            if leak.was_refused {
                summary += " The node has refused a consumer of that vhost for lack of memory.";
            }
            let remedy = "Make the application cancel the consumers that it no longer needs, or \
                          use one consumer for all its requests.";
            let finding = Finding::warning(Check::ConsumerLeak, summary, remedy);
            let finding = finding.on_vhost(&leak.vhost).on_node(&member.name);
            findings.add(finding.with_weight(leak.consumers.into()));
        }
    }
}

fn check_exemptions(node: &Node, vhosts: &BTreeSet<String>, findings: &mut Findings) {
    let table = node.metadata().table().read();
    let mut exempt = BTreeMap::<&str, Vec<String>>::new();
    for queue in table.exempt_queues().filter_map(|id| table.queue_by_id(id)) {
        let limit = table.effective_vhost_limit(queue.vhost, VhostLimit::MaxBytes);
        if limit.is_some()
            && vhosts.contains(queue.vhost)
            && table.exempt_bytes(queue.id, &table.queue_settings(&queue)) > 0
        {
            let kind = match table.is_history(queue.id) {
                true => "the history of exchange",
                false => "stream",
            };
            let names = exempt.entry(queue.vhost).or_default();
            names.push(format!("{kind} '{}'", queue.name));
        }
    }
    for (vhost, mut names) in exempt {
        let total = names.len();
        names.truncate(NAMED_MAX);
        names.extend((total > NAMED_MAX).then(|| format!("{} more", total - NAMED_MAX)));
        let summary = format!(
            "The max-bytes of vhost '{vhost}' does not count {}, up to the size limit that each had \
             before the upgrade.",
            names.join(", ")
        );
        let remedy = "Leave room for them, or delete and declare them again so that they count.";
        let finding = Finding::warning(Check::BytesUncounted, summary, remedy).on_vhost(vhost);
        findings.add(finding.with_weight(total as u64));
    }
}

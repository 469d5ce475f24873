//! Checks for deleted queues that keep memory and disk space for their dead letters.

use super::finding::{Check, Finding, Findings};
use super::text::count;
use crate::api::cluster::availability::Availability;
use std::collections::BTreeSet;

/// Only for users with the monitoring tag, because the virtual host of that name may be a new one.
pub(super) fn check(cluster: &Availability, vhosts: &BTreeSet<String>, findings: &mut Findings) {
    for (member, report) in cluster.running() {
        let queues = report.stuck_dead_letters.iter();
        for stuck in queues.filter(|stuck| vhosts.contains(&stuck.vhost)) {
            let key = stuck
                .routing_key
                .as_ref()
                .map(|key| format!(" with routing key '{key}'"));
            let summary = format!(
                "The deleted queue '{}' in vhost '{}' still holds {} for exchange '{}'{}.",
                stuck.queue,
                stuck.vhost,
                count(stuck.messages, "dead letter"),
                stuck.exchange,
                key.unwrap_or_default()
            );
            let remedy = "Make room in the target queue, or unbind or delete it to drop them. They \
                          are dropped after 24 hours without progress.";
            let finding = Finding::warning(Check::DeadLettersStuck, summary, remedy.to_owned());
            findings.add(finding.on_node(&member.name).with_weight(stuck.messages));
        }
    }
}

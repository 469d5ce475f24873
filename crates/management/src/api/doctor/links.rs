//! The check of shovels and federation links.

use super::finding::{Check, Finding, Findings};
use super::text::command;
use crate::api::links::failures::{self, FailedLink};
use crate::auth::access::Access;
use crate::auth::rights::AccessRule;
use std::collections::BTreeSet;
use warren_links::LinkKind;
use warren_node::Node;

/// Returns the failed and stuck links, if the user's tags permit reading the status of links.
pub(super) async fn find(node: &Node, access: &Access) -> Vec<FailedLink> {
    match AccessRule::MonitorOrPolicymaker.check_tags(access, None) {
        Ok(()) => failures::find_with_stuck(node).await,
        Err(_) => Vec::new(),
    }
}

pub(super) fn check(failed: &[FailedLink], vhosts: &BTreeSet<String>, findings: &mut Findings) {
    for link in failed.iter().filter(|link| vhosts.contains(&link.id.vhost)) {
        let (vhost, name) = (&link.id.vhost, &link.id.name);
        let finding = match link.is_stuck {
            true => stuck(link),
            false => failure(link),
        };
        findings.add(match link.id.kind {
            LinkKind::Shovel => finding.on_shovel(vhost, name),
            LinkKind::Exchange => finding.on_exchange(vhost, name),
            LinkKind::Queue => finding.on_queue(vhost, name),
        });
    }
}

fn stuck(link: &FailedLink) -> Finding {
    let check = match link.id.kind {
        LinkKind::Shovel => Check::ShovelStuck,
        LinkKind::Exchange | LinkKind::Queue => Check::FederationLinkStuck,
    };
    let remedy = match link.status.is_blocked {
        true => "End the destination's memory or disk alarm, or raise its virtual host's limit.",
        false => "Make room in the destination's queue: start its consumers, or raise its limit.",
    };
    let summary = format!("{} is stuck: {}.", subject(link), link.reason);
    let remedy = format!("{remedy} The link then continues by itself.");
    Finding::warning(check, summary, remedy).with_weight(link.status.stuck_s.unwrap_or(0))
}

fn failure(link: &FailedLink) -> Finding {
    let (check, restart) = match link.id.kind {
        LinkKind::Shovel => (
            Check::ShovelFailed,
            command("shovel restart", &link.id.vhost, &[&link.id.name]),
        ),
        LinkKind::Exchange | LinkKind::Queue => (
            Check::FederationLinkFailed,
            format!("`warrenctl federation restart {:08x}`", link.id.short()),
        ),
    };
    let (state, remedy) = match (link.end, link.status.is_halted) {
        ("source" | "destination", true) => (
            "has halted",
            format!(
                "Remove the cause, or the message that the link cannot forward, then run {restart}."
            ),
        ),
        ("source" | "destination", false) => (
            "has failed",
            format!(
                "Correct the {} or the link's definition. The link retries by itself.",
                link.end
            ),
        ),
        _ => ("cannot run", format!("Correct the link's {}.", link.end)),
    };
    let summary = format!("{} {state}: {}: {}.", subject(link), link.end, link.reason);
    Finding::error(check, summary, remedy).with_weight(link.status.is_halted.into())
}

fn subject(link: &FailedLink) -> String {
    match link.id.kind {
        LinkKind::Shovel => format!("The {link}"),
        LinkKind::Exchange | LinkKind::Queue => format!("The federation link of {link}"),
    }
}

//! The check of shovels and federation links.

use super::finding::{Check, Finding, Findings};
use super::text::command;
use crate::api::links::failures::FailedLink;
use std::collections::BTreeSet;
use warren_links::LinkKind;

pub(super) fn check(failed: &[FailedLink], vhosts: &BTreeSet<String>, findings: &mut Findings) {
    for link in failed.iter().filter(|link| vhosts.contains(&link.id.vhost)) {
        let (vhost, name) = (&link.id.vhost, &link.id.name);
        let (check, subject, restart) = match link.id.kind {
            LinkKind::Shovel => (
                Check::ShovelFailed,
                "The",
                command("shovel restart", vhost, &[name]),
            ),
            LinkKind::Exchange | LinkKind::Queue => (
                Check::FederationLinkFailed,
                "The federation link of",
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
        let summary = format!("{subject} {link} {state}: {}: {}.", link.end, link.reason);
        let mut finding = Finding::error(check, summary, remedy);
        finding = match link.id.kind {
            LinkKind::Shovel => finding.on_shovel(vhost, name),
            LinkKind::Exchange => finding.on_exchange(vhost, name),
            LinkKind::Queue => finding.on_queue(vhost, name),
        };
        findings.add(finding.with_weight(link.status.is_halted.into()));
    }
}

//! Checks for virtual hosts and users that have as many connections, channels or queues as their
//! limits allow.

use super::finding::{Check, Finding, Findings};
use super::text::{count, quote};
use crate::auth::access::Access;
use std::collections::BTreeSet;
use warren_node::{CountLimit, LimitUsage, Node};

pub(super) fn check(
    node: &Node,
    vhosts: &BTreeSet<String>,
    access: &Access,
    findings: &mut Findings,
) {
    // An operator sets a limit of 0 in order to refuse everything.
    let is_reached = |usage: &LimitUsage| usage.max > 0 && usage.used >= usage.max;
    for usage in node.access().limit_usages().into_iter().filter(is_reached) {
        let is_of_vhost = usage.limit.is_of_vhost();
        if is_of_vhost && vhosts.contains(&usage.owner) {
            findings.add(reached(&usage, "Vhost").on_vhost(&usage.owner));
        } else if !is_of_vhost && (access.is_monitor() || access.name == usage.owner) {
            findings.add(reached(&usage, "User"));
        }
    }
}

fn reached(usage: &LimitUsage, kind: &str) -> Finding {
    // With the equals sign, a name may start with a hyphen.
    let owner = quote(&usage.owner);
    let (noun, remedy) = match usage.limit {
        CountLimit::VhostConnections => (
            "connection",
            format!(
                "Look for a client that leaks connections with `warrenctl connection list \
                 --vhost={owner}`, or raise the limit with `warrenctl limit set max-connections \
                 NUMBER --vhost={owner}`."
            ),
        ),
        CountLimit::VhostQueues => (
            "queue",
            format!(
                "Look for unused queues with `warrenctl queue list --vhost={owner}`, or raise the \
                 limit with `warrenctl limit set max-queues NUMBER --vhost={owner}`."
            ),
        ),
        CountLimit::UserConnections => (
            "connection",
            format!(
                "Look for a client that leaks connections with `warrenctl connection list \
                 --of-user={owner}`, or raise the limit with `warrenctl limit set max-connections \
                 NUMBER --of-user={owner}`."
            ),
        ),
        CountLimit::UserChannels => (
            "channel",
            format!(
                "Look for a client that leaks channels with `warrenctl connection list \
                 --of-user={owner}`, or raise the limit with `warrenctl limit set max-channels \
                 NUMBER --of-user={owner}`."
            ),
        ),
    };
    let summary = format!(
        "{kind} '{}' has {}, and its max-{noun}s limit is {}. Further {noun}s are refused.",
        usage.owner,
        count(usage.used, noun),
        usage.max
    );
    Finding::warning(Check::LimitReached, summary, remedy).with_weight(usage.used)
}

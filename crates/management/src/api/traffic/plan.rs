//! Compares a plan with real traffic: the bindings in use that it removes, and the recent keys that it
//! sends elsewhere. The result is advice, and is not part of the plan's id.

use super::dead_letters::{DeadLetterChanges, KeyFuture};
use super::recent_keys::{Gap, RecentKeys, shown_name};
use crate::api::doctor::text::{count, duration};
use crate::auth::access::Access;
use crate::limits::PEER_TIMEOUT;
use crate::server::listing::run_blocking;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_api_types::plan::DefinitionsPlan;
use warren_api_types::traffic::{ReroutedKey, TrafficCheck};
use warren_model::Definition;
use warren_model::topology::TopologyChange;
use warren_node::Node;
use warren_node::traffic::{BindingScope, KEY_RETENTION, UncountedUse};
use warren_routing::plan::{KeyDestinations, RoutingForecast};
use warren_routing::{BindingCopy, Table};

/// Maximum number of bindings in use that get a warning, and of the queues in a list.
const NAMED_MAX: usize = 20;
const KEYS_MAX: usize = 200;
/// The comparison ends once the routes have had this many queues in all.
const ROUTED_QUEUES_MAX: usize = 2_000_000;

/// Adds the findings to `plan`, which describes `change`.
pub(crate) async fn check(
    node: &Arc<Node>,
    access: &Access,
    change: &TopologyChange,
    plan: &mut DefinitionsPlan,
) {
    let may_reroute = |definition: &Definition| !matches!(definition, Definition::Queue(_));
    if change.remove.is_empty() && !change.put.iter().any(may_reroute) {
        return;
    }
    let ((warnings, partitions), recent) = tokio::join!(
        warn_of_used_bindings(node, change),
        RecentKeys::collect(node, access, &change.vhost, None),
    );
    plan.warnings.extend(warnings);
    let changes_settings =
        change.put.iter().chain(&change.remove).any(|definition| {
            matches!(definition, Definition::Policy(_) | Definition::Arguments(_))
        });
    // A plan that only adds to an idle virtual host needs no note on the period.
    let needs_notes =
        !(recent.counts.is_empty() && recent.gaps.is_empty() && change.remove.is_empty());
    if !recent.counts.is_empty() || !recent.published.is_empty() || changes_settings {
        let (node, change) = (node.clone(), change.clone());
        let (traffic, warnings) = run_blocking(move || {
            let table = node.metadata().table().cloned();
            compare(&RoutingForecast::new(table), &change, recent, needs_notes)
        })
        .await;
        plan.traffic = traffic;
        plan.warnings.extend(warnings);
    } else if needs_notes {
        plan.traffic.not_judged = recent.gaps.describe(&recent.observation);
    }
    plan.traffic.not_judged.extend(partitions);
}

/// Returns the warnings, and a note on the removed bindings that stream clients may use.
async fn warn_of_used_bindings(
    node: &Node,
    change: &TopologyChange,
) -> (Vec<String>, Option<String>) {
    if !change
        .remove
        .iter()
        .any(|definition| matches!(definition, Definition::Binding(_)))
    {
        return (Vec::new(), None);
    }
    let scope = BindingScope::Vhost(change.vhost.clone());
    let traffic = node.admin().binding_traffic(&scope, PEER_TIMEOUT).await;
    let (mut used, mut partitions) = (Vec::new(), Vec::new());
    for definition in &change.remove {
        tokio::task::consume_budget().await;
        let table = node.metadata().table().read();
        if let Definition::Binding(binding) = definition
            && let Some(copy) = table.binding(binding)
        {
            match traffic.matches(&copy) {
                Some(matches) if matches.idle_s < KEY_RETENTION.as_secs() => {
                    used.push((copy, matches))
                }
                _ if UncountedUse::of(&table, &copy) == Some(UncountedUse::Partition) => {
                    partitions.push(copy)
                }
                Some(_) | None => {}
            }
        }
    }
    let partitions = partitions.first().map(|first| {
        let others = match partitions.len() as u64 - 1 {
            0 => String::new(),
            others => format!(" and {}", count(others, "other")),
        };
        format!(
            "whether stream clients use binding {}{others}, because they publish to the stream directly",
            describe_binding(first)
        )
    });
    used.sort_by_key(|(_, matches)| Reverse(matches.count));
    let named = used.iter().take(NAMED_MAX).map(|(binding, matches)| {
        format!(
            "binding {} is in use: it has matched {}, most recently {} ago",
            describe_binding(binding),
            count(matches.count, "message"),
            duration(matches.idle_s),
        )
    });
    let more = used.len().saturating_sub(NAMED_MAX) as u64;
    let more =
        (more > 0).then(|| format!("the plan removes {} in use", count(more, "further binding")));
    (named.chain(more).collect(), partitions)
}

fn describe_binding(binding: &BindingCopy) -> String {
    let key = String::from_utf8_lossy(&binding.key);
    format!("{} -> {} [{key}]", binding.source, binding.destination)
}

/// Warns of the removed exchanges to which clients publish. They need not have any bindings.
fn warn_of_used_exchanges(
    [before, after]: [&Table; 2],
    vhost: &str,
    recent: &RecentKeys,
) -> Vec<String> {
    let removed = recent.published.iter().filter(|(name, _)| {
        before.exchange(vhost, name).is_some() && after.exchange(vhost, name).is_none()
    });
    let warnings = removed.map(|(name, messages)| {
        format!(
            "exchange '{name}' is in use: it has recently received {}, and its publishers would get 404",
            count(*messages, "message")
        )
    });
    warnings.collect()
}

/// Returns the comparison and further warnings. `needs_notes` is whether to describe the gaps.
fn compare(
    before: &RoutingForecast,
    change: &TopologyChange,
    recent: RecentKeys,
    needs_notes: bool,
) -> (TrafficCheck, Vec<String>) {
    let Some(after) = before.after(change) else {
        let note = "all routing keys, because the plan does not apply to the present table";
        let check = TrafficCheck {
            not_judged: Vec::from_iter(needs_notes.then(|| note.to_owned())),
            ..TrafficCheck::default()
        };
        return (check, Vec::new());
    };
    let dead_letters = DeadLetterChanges::new(before.table(), after.table(), change);
    let (mut warnings, mut not_judged) = dead_letters.judge([before, &after], &change.vhost);
    warnings.extend(warn_of_used_exchanges(
        [before.table(), after.table()],
        &change.vhost,
        &recent,
    ));
    let RecentKeys {
        counts,
        dead_lettered,
        mut gaps,
        observation,
        ..
    } = recent;
    let (mut rerouted, mut routed_queues) = (Vec::new(), 0);
    for (exchange, keys) in counts {
        for (key, messages) in keys {
            let future = match dead_lettered.contains(&(exchange.clone(), key.clone())) {
                true => dead_letters.future_of(&exchange, &key),
                false => KeyFuture::Continues,
            };
            if future == KeyFuture::Ends {
                continue;
            }
            if routed_queues >= ROUTED_QUEUES_MAX {
                gaps.add(Gap::MoreKeys, &exchange);
                break;
            }
            let queues = |routing: &RoutingForecast| match routing.destinations(
                &change.vhost,
                &exchange,
                key.as_bytes(),
            ) {
                KeyDestinations::Queues(queues) => Some(queues),
                KeyDestinations::NoExchange => Some(BTreeSet::new()),
                KeyDestinations::DependsOnMessage => None,
            };
            let Some((old, new)) = queues(before).zip(queues(&after)) else {
                gaps.add(Gap::DependsOnMessage, &exchange);
                continue;
            };
            routed_queues += old.len() + new.len();
            if old != new && future == KeyFuture::Unknown {
                gaps.add(Gap::DeadLetterSource, &exchange);
            } else if old != new {
                rerouted.push(ReroutedKey {
                    exchange: shown_name(&exchange).to_owned(),
                    routing_key: key,
                    messages,
                    lost_queues: old.difference(&new).take(NAMED_MAX).cloned().collect(),
                    new_queues: new.difference(&old).take(NAMED_MAX).cloned().collect(),
                    unroutable: new.is_empty(),
                });
            }
        }
    }
    rerouted.sort_by_key(|key| {
        (
            !key.unroutable,
            key.lost_queues.is_empty(),
            Reverse(key.messages),
        )
    });
    let more_rerouted_keys = rerouted.len().saturating_sub(KEYS_MAX) as u64;
    rerouted.truncate(KEYS_MAX);
    if needs_notes {
        not_judged.extend(gaps.describe(&observation));
    }
    let check = TrafficCheck {
        rerouted_keys: rerouted,
        more_rerouted_keys,
        not_judged,
    };
    (check, warnings)
}

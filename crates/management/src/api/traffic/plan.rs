//! Compares a plan with real traffic: the bindings in use that it removes, and the recent keys that it
//! sends elsewhere. The result is advice, and is not part of the plan's id.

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
use warren_node::traffic::{BindingScope, KEY_RETENTION};
use warren_routing::plan::{KeyDestinations, RoutingForecast};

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
    let (warnings, recent) = tokio::join!(
        warn_of_used_bindings(node, change),
        RecentKeys::collect(node, access, &change.vhost, None),
    );
    plan.warnings.extend(warnings);
    if recent.counts.is_empty() {
        // A plan that only adds to an idle virtual host needs no note on the period.
        if !change.remove.is_empty() || !recent.gaps.is_empty() {
            plan.traffic.not_judged = recent.gaps.describe(&recent.observation);
        }
        return;
    }
    let (node, change) = (node.clone(), change.clone());
    plan.traffic = run_blocking(move || {
        let table = node.metadata().table().read().clone();
        compare(&RoutingForecast::new(table), &change, recent)
    })
    .await;
}

async fn warn_of_used_bindings(node: &Node, change: &TopologyChange) -> Vec<String> {
    if !change
        .remove
        .iter()
        .any(|definition| matches!(definition, Definition::Binding(_)))
    {
        return Vec::new();
    }
    let scope = BindingScope::Vhost(change.vhost.clone());
    let traffic = node.admin().binding_traffic(&scope, PEER_TIMEOUT).await;
    let mut used = Vec::new();
    for definition in &change.remove {
        tokio::task::consume_budget().await;
        if let Definition::Binding(binding) = definition
            && let Some(copy) = node.metadata().table().read().binding(binding)
            && let Some(matches) = traffic.matches(&copy)
            && matches.idle_s < KEY_RETENTION.as_secs()
        {
            used.push((copy, matches));
        }
    }
    used.sort_by_key(|(_, matches)| Reverse(matches.count));
    let named = used.iter().take(NAMED_MAX).map(|(binding, matches)| {
        format!(
            "binding {} -> {} [{}] is in use: it has matched {}, most recently {} ago",
            binding.source,
            binding.destination,
            String::from_utf8_lossy(&binding.key),
            count(matches.count, "message"),
            duration(matches.idle_s),
        )
    });
    let more = used.len().saturating_sub(NAMED_MAX) as u64;
    let more =
        (more > 0).then(|| format!("the plan removes {} in use", count(more, "further binding")));
    named.chain(more).collect()
}

fn compare(before: &RoutingForecast, change: &TopologyChange, recent: RecentKeys) -> TrafficCheck {
    let RecentKeys {
        counts,
        mut gaps,
        observation,
    } = recent;
    let Some(after) = before.after(change) else {
        return TrafficCheck {
            not_judged: vec![
                "all routing keys, because the plan does not apply to the present table".to_owned(),
            ],
            ..TrafficCheck::default()
        };
    };
    let (mut rerouted, mut routed_queues) = (Vec::new(), 0);
    for (exchange, keys) in counts {
        for (key, messages) in keys {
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
            if old != new {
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
    TrafficCheck {
        rerouted_keys: rerouted,
        more_rerouted_keys,
        not_judged: gaps.describe(&observation),
    }
}

//! Describes a plan: its objects, its losses, and what an undo would not reverse.

use super::file::TopologyFile;
use super::missing_exchanges;
use crate::api::preview::{ChangeSet, preview_in_scope};
use crate::api::routing::history::describe_object;
use std::collections::BTreeSet;
use warren_api_types::plan::{DefinitionsPlan, KeptObject, PrunedStore};
use warren_model::Definition;
use warren_model::command::Destination;
use warren_model::topology::TopologyChange;
use warren_node::Node;
use warren_routing::changes::ObjectChange;
use warren_routing::plan::{Reference, TopologyPlan};
use warren_routing::{ImportEffect, Pattern};

pub(super) async fn describe(
    node: &Node,
    planned: &TopologyPlan,
    file: &mut TopologyFile,
    scope: Option<&Pattern>,
) -> DefinitionsPlan {
    let (put, remove) = (&planned.change.put, &planned.change.remove);
    let kept = Vec::from_iter(planned.kept.iter().map(|(definition, reason)| {
        let (kind, name) = kind_and_name(definition);
        let reason = reason.to_string();
        KeptObject { kind, name, reason }
    }));
    let (mut preview, outside_match) =
        preview_in_scope(node, ChangeSet { put, remove }, scope).await;
    let mut plan = DefinitionsPlan {
        id: planned.id.clone(),
        vhost: planned.change.vhost.clone(),
        warnings: std::mem::take(&mut preview.warnings),
        preview,
        outside_match,
        pruned: pruned_stores(node, remove).await,
        kept,
        without_effect: std::mem::take(&mut file.without_effect),
        ..DefinitionsPlan::default()
    };
    for definition in put {
        tokio::task::consume_budget().await;
        if matches!(definition, Definition::Queue(queue) if file.temporary_queues.contains(&queue.name))
        {
            plan.warnings.push(format!(
                "{definition} is temporary: if its subscriber has gone, it collects messages without a consumer"
            ));
        }
    }
    for Reference {
        object,
        key,
        exchange,
    } in &planned.dangling
    {
        plan.warnings.push(format!(
            "exchange '{exchange}' is pruned, but remains the {key} of {object}"
        ));
    }
    let missing = missing_exchanges::warnings(node, &planned.change).await;
    plan.warnings.extend(missing);
    let listed = plan
        .preview
        .objects
        .iter()
        .filter(|object| !object.before.is_null())
        .count();
    plan.further_objects = further_objects(node, &planned.change, listed).await;
    // Pruned queues are listed once, with their consumers.
    let pruned: BTreeSet<_> = plan
        .pruned
        .iter()
        .filter_map(|store| (store.kind == "queue").then_some(&store.name))
        .collect();
    plan.preview
        .queues
        .retain(|loss| !pruned.contains(&loss.name));
    let has_losses = plan.message_losses().next().is_some();
    plan.needs_allow_loss = has_losses || !plan.outside_match.is_empty();
    plan.irreversible = irreversible(planned, has_losses);
    plan
}

/// Names the removed and then the changed objects, except for the first `listed`.
async fn further_objects(node: &Node, change: &TopologyChange, listed: usize) -> Vec<String> {
    let line = |mark: char, object: Option<ObjectChange<'static>>| {
        let object = describe_object(&object?)?;
        Some(format!("{mark} {} {}", object.kind, object.name))
    };
    let mut lines = Vec::new();
    for definition in &change.remove {
        tokio::task::consume_budget().await;
        lines.extend(line('-', ObjectChange::removal(definition)));
    }
    for definition in &change.put {
        if let Definition::Arguments(_) | Definition::Policy(_) = definition {
            tokio::task::consume_budget().await;
            let table = node.metadata().table().read();
            if table.import_effect(definition) == ImportEffect::Update {
                lines.extend(line('~', table.describe_put(definition)));
            }
        }
    }
    lines.split_off(listed.min(lines.len()))
}

async fn pruned_stores(node: &Node, removed: &[Definition]) -> Vec<PrunedStore> {
    let (mut stores, mut ids) = (Vec::new(), Vec::new());
    for definition in removed {
        tokio::task::consume_budget().await;
        let table = node.metadata().table().read();
        let store = if let Definition::Queue(queue) = definition {
            table.queue(&queue.vhost, &queue.name)
        } else if let Definition::Exchange(exchange) = definition {
            table.history_queue(&exchange.vhost, &exchange.name)
        } else {
            None
        };
        if let Some(store) = store {
            stores.push(kind_and_name(definition));
            ids.push(store.id);
        }
    }
    let usages = node.admin().queue_usage(ids).await;
    let rows = stores
        .into_iter()
        .zip(usages)
        .map(|((kind, name), usage)| PrunedStore {
            kind,
            name,
            messages: usage.map(|usage| usage.messages),
            consumers: usage.map(|usage| usage.consumers),
        });
    rows.collect()
}

fn irreversible(planned: &TopologyPlan, has_losses: bool) -> Vec<String> {
    if !planned.is_reversible {
        return vec!["the whole change, which is too large for the routing history".to_owned()];
    }
    let change = &planned.change;
    let adds_queues = change
        .put
        .iter()
        .any(|new| matches!(new, Definition::Queue(_)));
    let effects = [
        (adds_queues, "added queues stay, unbound"),
        (
            !change.pruned_queues.is_empty(),
            "pruned queues return empty",
        ),
        (
            has_losses,
            "lost messages and cancelled consumers do not return",
        ),
    ];
    let effects = effects.into_iter().filter(|(applies, _)| *applies);
    effects.map(|(_, text)| text.to_owned()).collect()
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "only these kinds are listed by name"
)]
fn kind_and_name(definition: &Definition) -> (String, String) {
    let (kind, name) = match definition {
        Definition::Queue(queue) => ("queue", queue.name.clone()),
        Definition::Exchange(exchange) => ("exchange", exchange.name.clone()),
        Definition::Policy(policy) => ("policy", policy.name.clone()),
        Definition::Binding(binding) => {
            let (Destination::Queue(to) | Destination::Exchange(to)) = &binding.destination;
            let key = String::from_utf8_lossy(&binding.key);
            ("binding", format!("{} -> {to} [{key}]", binding.source))
        }
        _ => ("object", definition.to_string()),
    };
    (kind.to_owned(), name)
}

//! Computes the effects of a set of changes: the objects that it adds, changes and removes, the effective
//! settings that differ afterwards, and the messages that each queue would lose. Policies, updates,
//! plans, imports, restores and undo use [`preview`].
//! [`restore`] adds the messages that a backup brings.
//!
//! A preview changes nothing and reserves nothing, so clients can make the outcome differ.
//!
//! Cost: one lookup per definition. If policies change, they are matched against every queue and
//! exchange of their virtual host, and the leaders of the queues that they restrict are asked. A change of
//! bindings, dead-letter routes or full queues also visits every queue, to find [`waiting`] dead letters.

mod dead_letters;
mod displacement;
mod losses;
mod parameters;
mod policies;
mod proposal;
mod reach;
mod restore;
pub(super) mod routes;
mod settings;
mod unroutable;
mod waiting;

use crate::api::links::backlogs;
use crate::api::routing::history::describe_object;
use crate::json::arguments;
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use displacement::Displacement;
use proposal::{Proposal, removed_keys};
use settings::SettingsReport;
use std::sync::Arc;
use tokio::time::Instant;
use warren_api_types::preview::{Preview, QueueLoss};
use warren_model::Definition;
use warren_node::Node;
use warren_routing::changes::{ObjectChange, ObjectPage};
use warren_routing::{ImportEffect, Pattern, Table};

/// Changes that take effect together. The caller validates them.
#[derive(Clone, Copy, Default)]
pub(crate) struct ChangeSet<'a> {
    /// The objects to create or update, as an import would.
    pub(crate) put: &'a [Definition],
    /// The existing objects to remove, including the bindings that go with them.
    pub(crate) remove: &'a [Definition],
}

/// Returns the effects that `changes` would have now.
pub(crate) async fn preview(node: &Node, changes: ChangeSet<'_>) -> Preview {
    preview_in_scope(node, changes, None).await.0
}

/// Like [`preview`], but also describes the settings that are removed from objects whose names do not
/// match `scope`.
pub(crate) async fn preview_in_scope(
    node: &Node,
    changes: ChangeSet<'_>,
    scope: Option<&Pattern>,
) -> (Preview, Vec<String>) {
    let mut preview = Preview {
        removed: changes.remove.len() as u64,
        ..Preview::default()
    };
    let removals = changes.remove.iter().take(Preview::OBJECTS_MAX);
    let mut listed: Vec<_> = removals.filter_map(ObjectChange::removal).collect();
    let (mut added, mut settings) = (Vec::new(), Vec::new());
    for chunk in changes.put.chunks(CHUNK_SIZE) {
        tokio::task::yield_now().await;
        let table = node.metadata().table().read();
        for definition in chunk {
            let (count, list) = match (definition, table.import_effect(definition)) {
                (Definition::Author(_), _) | (_, ImportEffect::Unchanged) => continue,
                (Definition::VhostDetails { vhost, .. }, _) if !table.vhost_exists(vhost) => {
                    continue;
                }
                (_, ImportEffect::Create) => (&mut preview.added, &mut added),
                (_, ImportEffect::Update) => (&mut preview.changed, &mut listed),
            };
            *count += 1;
            if list.len() < Preview::OBJECTS_MAX {
                list.extend(table.describe_put(definition));
                preview
                    .warnings
                    .extend(ended_declaration(&table, definition));
            }
            if let Definition::Policy(_) | Definition::Arguments(_) | Definition::Binding(_) =
                definition
            {
                settings.push(definition);
            }
        }
    }
    listed.append(&mut added);
    let page = ObjectPage::new(&listed, 0).objects;
    preview.objects = page.iter().filter_map(describe_object).collect();
    let mut report = SettingsReport::default();
    if let Some(scope) = scope {
        add_foreign_policies(node, &settings, scope, &mut report).await;
    }
    let proposals = proposal::by_vhost(node, &settings, changes, scope).await;
    preview.queues = forecast(node, changes, &proposals, &mut report).await;
    backlogs::forecast(node, changes.put, changes.remove, &mut preview).await;
    preview
        .queues
        .sort_by_key(|loss| std::cmp::Reverse(loss.total()));
    let outside_scope = report.finish(&mut preview);
    (preview, outside_scope)
}

/// Adds the changed settings to `report`, and returns the losses.
async fn forecast(
    node: &Node,
    changes: ChangeSet<'_>,
    proposals: &[Arc<Proposal>],
    report: &mut SettingsReport,
) -> Vec<QueueLoss> {
    let (mut candidates, mut by_vhost, mut unroutable) = (Vec::new(), Vec::new(), Vec::new());
    for proposal in proposals {
        let (found, may_release) = proposal.compare(node, report).await;
        let released = match may_release {
            true => waiting::released(node, proposal, changes, report).await,
            false => waiting::Released::default(),
        };
        unroutable.extend(unroutable::forecast(node, proposal, changes, &released, report).await);
        let queues = Vec::from_iter(found.iter().map(|one| one.queue.id));
        by_vhost.push((queues, released.sources));
        candidates.extend(found);
    }
    let mut losses = losses::ask_leaders(node, candidates).await;
    let is_route = |definition: &Definition| {
        matches!(
            definition,
            Definition::Binding(_) | Definition::Exchange(_) | Definition::Queue(_)
        )
    };
    let reroutes =
        report.changes_alternates() || changes.put.iter().chain(changes.remove).any(is_route);
    let deadline = Instant::now() + 2 * PEER_TIMEOUT;
    let mut rows = Vec::new();
    for (proposal, (queues, waiting)) in proposals.iter().zip(by_vhost) {
        if Instant::now() < deadline {
            let displacement = Displacement::new(node, proposal, changes, deadline);
            rows.extend(
                displacement
                    .follow(queues, waiting, reroutes, &mut losses)
                    .await,
            );
        }
    }
    rows.extend(losses.into_values().filter_map(losses::to_row));
    unroutable::merge(&mut rows, unroutable);
    rows
}

/// Reports the keys that are removed from the policies whose names do not match `scope`.
async fn add_foreign_policies(
    node: &Node,
    settings: &[&Definition],
    scope: &Pattern,
    report: &mut SettingsReport,
) {
    for definition in settings {
        tokio::task::consume_budget().await;
        if let Definition::Policy(new) = definition
            && !scope.is_match(&new.name)
        {
            let table = node.metadata().table().read();
            if let Some(old) = table.policy(&new.vhost, new.operator, &new.name) {
                report.add_foreign_policy(new, &removed_keys(&old.definition, &new.definition));
            }
        }
    }
}

/// Warns if an update replaces previous arguments, which applications may still declare.
fn ended_declaration(table: &Table, definition: &Definition) -> Option<String> {
    let Definition::Arguments(update) = definition else {
        return None;
    };
    let ended = arguments::to_json(table.arguments_ended_by(update)?);
    Some(format!(
        "{update} stops accepting declarations with the arguments {ended}"
    ))
}

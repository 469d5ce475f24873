//! Computes the effects of a set of changes: the objects that it adds, changes and removes, and the
//! messages that each queue would lose. Policies, updates, imports, restores and undo use [`preview`].
//! [`restore`] adds the messages that a backup brings.
//!
//! A preview changes nothing and reserves nothing, so clients can make the outcome differ.
//!
//! Cost: one lookup per definition. If policies change, they are matched against every queue of their
//! virtual host, and the leaders of the queues that they restrict are asked.

mod dead_letters;
mod losses;
mod parameters;
mod policies;
mod restore;
pub(super) mod routes;

use crate::api::links::backlogs;
use crate::api::routing::history::describe_object;
use crate::json::arguments;
use crate::limits::CHUNK_SIZE;
use warren_api_types::preview::Preview;
use warren_model::Definition;
use warren_node::Node;
use warren_routing::changes::{ObjectChange, ObjectPage};
use warren_routing::{ImportEffect, Table};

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
            if let Definition::Policy(_) | Definition::Arguments(_) = definition {
                settings.push(definition);
            }
        }
    }
    listed.append(&mut added);
    let page = ObjectPage::new(&listed, 0).objects;
    preview.objects = page.iter().filter_map(describe_object).collect();
    preview.queues = losses::forecast(node, &settings, changes.remove).await;
    preview
        .queues
        .extend(backlogs::forecast(node, changes.put, changes.remove).await);
    preview
        .queues
        .sort_by_key(|loss| std::cmp::Reverse(loss.total()));
    preview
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

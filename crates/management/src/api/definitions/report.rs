//! Builds the report of an import or dry run: how many objects of each kind are listed, created and
//! changed, which users change, and which parts have no effect.

use super::parse::Definitions;
use crate::api::preview::{ChangeSet, preview};
use crate::api::topology::effects::without_effect;
use crate::api::topology::vhosts;
use crate::limits::CHUNK_SIZE;
use std::collections::{BTreeMap, BTreeSet};
use warren_api_types::definitions::{ChangedUser, ImportReport, ObjectCounts, WithoutEffect};
use warren_model::Definition;
use warren_model::command::User;
use warren_node::Node;
use warren_routing::ImportEffect;

fn kind(definition: &Definition) -> &'static str {
    match definition {
        Definition::Vhost { .. } | Definition::VhostDetails { .. } => "vhosts",
        Definition::User(_) => "users",
        Definition::Permission(_) => "permissions",
        Definition::TopicPermission(_) => "topic_permissions",
        Definition::Exchange(_) => "exchanges",
        Definition::Queue(_) => "queues",
        Definition::Binding(_) => "bindings",
        // RabbitMQ's exports list operator policies under `parameters`.
        Definition::Policy(policy) if policy.operator => "parameters",
        Definition::Policy(_) => "policies",
        Definition::Parameter { parameter, .. } if parameter.component == vhosts::COMPONENT => {
            "vhosts"
        }
        Definition::Parameter { .. } => "parameters",
        Definition::GlobalParameter { .. } => "global_parameters",
        Definition::VhostLimit { .. } | Definition::UserLimit { .. } => "limits",
        // The report has no count for these.
        Definition::Author(_) => "authors",
        Definition::Arguments(_) => "arguments",
    }
}

/// Returns whether a definition only clears a limit that a `vhost-limits` parameter omits.
fn only_clears_limit(definition: &Definition) -> bool {
    matches!(definition, Definition::VhostLimit { value: None, .. })
}

/// Builds the report. Must be called before the import is applied.
pub(super) async fn build_report(node: &Node, definitions: &Definitions) -> ImportReport {
    let mut counts: BTreeMap<&str, [u64; 3]> = BTreeMap::new();
    let mut changed_vhosts = BTreeSet::new();
    let entry = |object: &str, note: &str| WithoutEffect {
        object: object.to_owned(),
        what: note.to_owned(),
    };
    let dropped = definitions.dropped.iter();
    let mut ineffective: Vec<_> = dropped.map(|(object, note)| entry(object, note)).collect();
    let with_password = definitions.users_with_password();
    let mut users = Vec::new();
    for (number, chunk) in definitions.all.chunks(CHUNK_SIZE).enumerate() {
        {
            let table = node.metadata().table().read();
            for (index, definition) in (number * CHUNK_SIZE..).zip(chunk) {
                let [listed, created, changed] = counts.entry(kind(definition)).or_default();
                let metadata_vhost = vhost_of_metadata(definition);
                *listed += u64::from(metadata_vhost.is_none() && !only_clears_limit(definition));
                let mut effect = table.import_effect(definition);
                if let Definition::User(user) = definition
                    && let Some(before) = table.user(&user.name)
                {
                    let parts = changed_user_fields(before, user, with_password.contains(&index));
                    effect = if parts.is_empty() {
                        ImportEffect::Unchanged
                    } else {
                        users.push(ChangedUser {
                            name: user.name.clone(),
                            changes: parts,
                        });
                        ImportEffect::Update
                    };
                }
                match (effect, metadata_vhost) {
                    (ImportEffect::Unchanged, _) => {}
                    // A new virtual host is already counted as created.
                    (ImportEffect::Create | ImportEffect::Update, Some(vhost)) => {
                        let is_changed = table.vhost_exists(vhost) && changed_vhosts.insert(vhost);
                        *changed += u64::from(is_changed);
                    }
                    (ImportEffect::Create, None) => *created += 1,
                    (ImportEffect::Update, None) => *changed += 1,
                }
            }
        }
        let level = node.metadata().table().level();
        let ineffective_entries = |definition: &Definition| {
            let object = definition.to_string();
            let parts = without_effect(definition, level).into_iter();
            parts.map(|key| entry(&object, &key)).collect::<Vec<_>>()
        };
        ineffective.extend(chunk.iter().flat_map(ineffective_entries));
        tokio::task::yield_now().await;
    }
    let changes = ChangeSet {
        put: &definitions.all,
        remove: &[],
    };
    let preview = Some(preview(node, changes).await);
    let counts_by_kind = |column: usize| {
        let count = |kind: &str| counts.get(kind).map_or(0, |counts| counts[column]);
        ObjectCounts {
            vhosts: count("vhosts"),
            users: count("users"),
            permissions: count("permissions"),
            topic_permissions: count("topic_permissions"),
            exchanges: count("exchanges"),
            queues: count("queues"),
            bindings: count("bindings"),
            policies: count("policies"),
            parameters: count("parameters"),
            global_parameters: count("global_parameters"),
            limits: count("limits"),
        }
    };
    ImportReport {
        listed: counts_by_kind(0),
        creates: counts_by_kind(1),
        changes: counts_by_kind(2),
        changed_users: users,
        without_effect: ineffective,
        skipped: definitions.skipped,
        preview,
    }
}

/// Returns the virtual host whose metadata a definition sets. Such a definition counts as part of
/// that virtual host.
fn vhost_of_metadata(definition: &Definition) -> Option<&str> {
    if let Definition::VhostDetails { vhost, .. } = definition {
        Some(vhost)
    } else if let Definition::Parameter { parameter, .. } = definition
        && parameter.component == vhosts::COMPONENT
    {
        Some(&parameter.vhost)
    } else {
        None
    }
}

/// Returns the fields of a user that change. A plaintext password always counts as a change,
/// because it is not checked against the stored hash.
fn changed_user_fields(before: &User, after: &User, new_password: bool) -> Vec<String> {
    let new_password = new_password || before.password_hash != after.password_hash;
    let password = new_password.then_some("password");
    let tags = (before.tags != after.tags).then_some("tags");
    password
        .into_iter()
        .chain(tags)
        .map(str::to_owned)
        .collect()
}

//! The report of a dry run: how much of each kind is given, made and changed, which users are
//! changed, and which parts are kept without having an effect here.

use super::read::Definitions;
use crate::effects::without_effect;
use crate::{CHUNK, vhosts};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use warren_model::Definition;
use warren_model::command::User;
use warren_node::Node;
use warren_routing::Effect;

/// Kinds of objects, in the order of a report.
const KINDS: [&str; 11] = [
    "vhosts",
    "users",
    "permissions",
    "topic_permissions",
    "exchanges",
    "queues",
    "bindings",
    "policies",
    "parameters",
    "global_parameters",
    "limits",
];

fn kind(definition: &Definition) -> &'static str {
    match definition {
        Definition::Vhost { .. } | Definition::VhostDetails { .. } => "vhosts",
        Definition::User(_) => "users",
        Definition::Permission(_) => "permissions",
        Definition::TopicPermission(_) => "topic_permissions",
        Definition::Exchange(_) => "exchanges",
        Definition::Queue(_) => "queues",
        Definition::Binding(_) => "bindings",
        // RabbitMQ's exports have operator policies among the parameters.
        Definition::Policy(policy) if policy.operator => "parameters",
        Definition::Policy(_) => "policies",
        Definition::Parameter { parameter, .. } if parameter.component == vhosts::COMPONENT => {
            "vhosts"
        }
        Definition::Parameter { .. } => "parameters",
        Definition::GlobalParameter { .. } => "global_parameters",
        Definition::VhostLimit { .. } | Definition::UserLimit { .. } => "limits",
    }
}

/// Whether it only takes a limit away that a parameter does not name.
fn is_nothing(definition: &Definition) -> bool {
    matches!(definition, Definition::VhostLimit { value: None, .. })
}

/// The report of an import that has not been carried out yet.
pub(super) async fn of(node: &Node, definitions: &Definitions) -> Value {
    let mut counts: BTreeMap<&str, [u64; 3]> = BTreeMap::new();
    let mut changed_vhosts = BTreeSet::new();
    let told = |object: &str, what: &str| json!({"object": object, "what": what});
    let dropped = definitions.dropped.iter();
    let mut idle: Vec<Value> = dropped.map(|(of, what)| told(of, what)).collect();
    let with_password = definitions.with_password();
    let mut users = Vec::new();
    for (number, chunk) in definitions.all.chunks(CHUNK).enumerate() {
        {
            let table = node.metadata().table().read();
            for (place, definition) in (number * CHUNK..).zip(chunk) {
                let [given, created, changed] = counts.entry(kind(definition)).or_default();
                let described = described_vhost(definition);
                *given += u64::from(described.is_none() && !is_nothing(definition));
                let mut effect = table.effect(definition);
                if let Definition::User(user) = definition
                    && let Some(before) = table.user(&user.name)
                {
                    let parts = changes(before, user, with_password.contains(&place));
                    effect = if parts.is_empty() {
                        Effect::Nothing
                    } else {
                        users.push(json!({"name": user.name, "changes": parts}));
                        Effect::Changes
                    };
                }
                match (effect, described) {
                    (Effect::Nothing, _) => {}
                    // One that comes new is counted as such.
                    (Effect::Creates | Effect::Changes, Some(vhost)) => {
                        let is_changed = table.vhost_exists(vhost) && changed_vhosts.insert(vhost);
                        *changed += u64::from(is_changed);
                    }
                    (Effect::Creates, None) => *created += 1,
                    (Effect::Changes, None) => *changed += 1,
                }
            }
        }
        let named = |definition: &Definition| {
            let of = definition.to_string();
            let parts = without_effect(definition).into_iter();
            parts.map(|what| told(&of, &what)).collect::<Vec<_>>()
        };
        idle.extend(chunk.iter().flat_map(named));
        tokio::task::yield_now().await;
    }
    let of = |which: usize| {
        let count = |kind: &&str| counts.get(*kind).map_or(0, |counts| counts[which]);
        let fields = KINDS
            .iter()
            .map(|kind| (kind.to_string(), count(kind).into()));
        fields.collect::<Map<_, _>>()
    };
    let mut report = of(0);
    report.insert("creates".into(), of(1).into());
    report.insert("changes".into(), of(2).into());
    report.insert("changed_users".into(), users.into());
    report.insert("without_effect".into(), idle.into());
    report.into()
}

/// The virtual host of which a definition says something: that belongs to it.
fn described_vhost(definition: &Definition) -> Option<&str> {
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

/// The fields of a user that change. A password that is given is taken for a new one: it is
/// compared with none.
fn changes(before: &User, after: &User, new_password: bool) -> Vec<&'static str> {
    let new_password = new_password || before.password_hash != after.password_hash;
    let password = new_password.then_some("password");
    let tags = (before.tags != after.tags).then_some("tags");
    password.into_iter().chain(tags).collect()
}

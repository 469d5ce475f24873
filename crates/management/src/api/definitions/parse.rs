//! Parses the JSON of an import into definitions. An invalid entry is recorded and parsing
//! continues, so that all errors are reported together.
//!
//! Entries with no equivalent in Warren (any list with an unknown name) are never dropped silently:
//! they are refused unless the request lists them in `ignore`. Global parameters that describe the
//! exporting RabbitMQ cluster are skipped and listed in the report.

use super::authors::parse_author;
use super::pairs;
use super::refusals::Refusals;
use super::skip::skip_unsupported_fields;
use crate::api::topology::policies::{self, PolicyKind, PolicySource};
use crate::api::topology::{globals, limits, parameters, vhosts};
use crate::api::users;
use crate::api::users::{permissions, topic_permissions};
use crate::auth::administrators::{has_administrator_tag, is_administrator};
use crate::error::Error;
use crate::server::extract::JsonBody;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_definitions::objects::{is_native_export, parse_binding, parse_exchange, parse_queue};
use warren_model::author::policy_key;
use warren_model::command::{ParameterKey, VhostDetails};
use warren_model::{Command, Definition};
use warren_node::Node;

/// Lists that do not apply to an import into one virtual host.
const CLUSTER_WIDE: [&str; 5] = [
    "topic_permissions",
    "users",
    "vhosts",
    "permissions",
    "global_parameters",
];
/// Lists whose entries belong to a virtual host.
const PER_VHOST: [&str; 5] = ["exchanges", "queues", "bindings", "policies", "parameters"];
/// Lists whose entries name the source virtual host even in RabbitMQ's single-vhost exports.
const LISTS_WITH_SOURCE_VHOST: [&str; 2] = ["policies", "parameters"];
/// Global parameters that describe one specific RabbitMQ cluster. The cluster name is not among
/// them: users set it, and it moves with the definitions.
const CLUSTER_IDENTITY_PARAMETERS: [&str; 2] = ["internal_cluster_id", "cluster_tags"];
/// The prefix of the global parameters that record which files a cluster imported at startup. They
/// describe one cluster too.
pub(crate) const IMPORT_MARKER_PREFIX: &str = "imported_definitions_";

/// Whether an import reads the list `name`.
pub(super) fn is_known_list(name: &str) -> bool {
    CLUSTER_WIDE.contains(&name) || PER_VHOST.contains(&name)
}

/// The definitions to import, in dependency order.
#[derive(Debug, Default)]
pub(super) struct Definitions {
    /// The definitions. Queue locations are placeholders until the import is committed.
    pub(super) all: Vec<Definition>,
    /// Plaintext passwords, each with the index of its user in `all`.
    pub(super) passwords: Vec<(usize, String)>,
    /// Objects that were skipped completely or in part, each with a note for the report.
    pub(super) dropped: Vec<(String, String)>,
    /// The number of those that were skipped completely.
    pub(super) skipped: u64,
    /// Whether RabbitMQ or Warren exported the file. Its objects ignored any of LavinMQ's spellings
    /// that have no translation beside them.
    pub(super) is_native_export: bool,
}

struct ImportParser<'a> {
    lists: serde_json::Map<String, Value>,
    /// The target virtual host, if the path names one.
    vhost: Option<&'a str>,
    /// The number of entries in each unsupported list.
    unsupported: BTreeMap<String, usize>,
    refusals: Refusals,
}

/// Parses an import and records its errors. Lists named in `ignored` are not read.
pub(super) fn parse_definitions(
    node: &Arc<Node>,
    body: JsonBody,
    vhost: Option<&str>,
    ignored: &[&str],
) -> (Definitions, Refusals) {
    let mut parser = ImportParser {
        lists: body.0,
        vhost,
        unsupported: BTreeMap::new(),
        refusals: Refusals::default(),
    };
    parser.check_has_lists();
    pairs::restore_objects(&mut parser.lists);
    // The tests describe the file, and nothing of them is stored.
    parser.lists.remove(warren_definitions::routing_tests::LIST);
    for name in ignored {
        parser.lists.remove(*name);
    }
    if vhost.is_some() {
        for name in CLUSTER_WIDE {
            parser.record_unsupported(name);
        }
    }
    let mut definitions = Definitions {
        is_native_export: is_native_export(&parser.lists),
        dropped: skip_unsupported_fields(&node.metadata().table().read(), &mut parser.lists),
        ..Definitions::default()
    };
    // Limits are applied last, so that they do not block the import's own objects.
    let mut limits = definitions.add_vhosts(&mut parser);
    limits.extend(definitions.add_users(&mut parser, node));
    let all = &mut definitions.all;
    let after_users = all.len();
    parser.add(all, "permissions", |body| {
        let (user, vhost) = (
            body.required_str("user")?.to_owned(),
            body.required_str("vhost")?.to_owned(),
        );
        permissions::parse_permission(user, vhost, body).map(Definition::Permission)
    });
    parser.add(all, "topic_permissions", |body| {
        topic_permissions::parse_topic_permission(
            checked_name(body, "user")?,
            checked_name(body, "vhost")?,
            body,
        )
        .map(Definition::TopicPermission)
    });
    parser.add(all, "exchanges", |body| {
        let exchange = parse_exchange(checked_name(body, "vhost")?, body.fields())?;
        Ok(Definition::Exchange(exchange))
    });
    let session = node.own_session();
    parser.add(all, "queues", |body| {
        let queue = parse_queue(session, checked_name(body, "vhost")?, body.fields())?;
        Ok(Definition::Queue(queue))
    });
    parser.add(all, "bindings", |body| {
        let binding = parse_binding(session, checked_name(body, "vhost")?, body.fields())?;
        Ok(Definition::Binding(binding))
    });
    for (name, value) in parser.parse_list("global_parameters", globals::parse_global_parameter) {
        let is_cluster_identity = CLUSTER_IDENTITY_PARAMETERS.contains(&name.as_str())
            // A refused import could not bring back the bindings that a change of this one deletes.
            || name == warren_model::global_parameter::EVENT_EXCHANGE_VHOST
            || name.starts_with(IMPORT_MARKER_PREFIX);
        let global = Definition::GlobalParameter { name, value };
        if is_cluster_identity {
            let dropped = (global.to_string(), "not imported".to_owned());
            definitions.dropped.push(dropped);
            definitions.skipped += 1;
        } else {
            all.push(global);
        }
    }
    let policies = parser.parse_list("policies", |body| {
        let (vhost, name) = (checked_name(body, "vhost")?, name_field(body)?);
        let author = parse_author(policy_key(&vhost, &name), body)?;
        let policy =
            policies::parse_policy(PolicyKind::Policy, PolicySource::Export, vhost, name, body)?;
        Ok([Definition::Policy(policy)].into_iter().chain(author))
    });
    all.extend(policies.into_iter().flatten());
    all.extend(commands_to_definitions(limits));
    let parameters = parser.parse_list("parameters", |body| {
        let parameter = ParameterKey {
            vhost: checked_name(body, "vhost")?,
            component: checked_name(body, "component")?,
            name: name_field(body)?,
        };
        let author = parse_author(parameter.clone(), body)?;
        let commands = parameters::parse_parameter(parameter, PolicySource::Export, body)?;
        let commands = limits::without_unknown_clears(node, commands);
        Ok(commands_to_definitions(commands).chain(author))
    });
    all.extend(parameters.into_iter().flatten());
    lift_default_queue_limits(&node.metadata().table().read(), all, after_users);
    (definitions, parser.finish(ignored))
}

/// Inserts definitions at `index` that clear the default `max-queues` of each new virtual host for which the
/// import has its own. That applies last, so the default could refuse the import's queues.
fn lift_default_queue_limits(
    table: &warren_routing::Table,
    all: &mut Vec<Definition>,
    index: usize,
) {
    let limit = warren_model::command::VhostLimit::MaxQueues;
    let has_default = |vhost: &str| {
        let defaults = table.default_limits_for(vhost);
        !table.vhost_exists(vhost) && defaults.is_some_and(|limits| limits.contains_key(&limit))
    };
    let lifted = Vec::from_iter(all.iter().filter_map(|definition| {
        let Definition::VhostLimit {
            vhost, limit: own, ..
        } = definition
        else {
            return None;
        };
        (*own == limit && has_default(vhost)).then(|| Definition::VhostLimit {
            vhost: vhost.clone(),
            limit,
            value: None,
        })
    }));
    all.splice(index..index, lifted);
}

/// Converts commands that each set one value into definitions.
fn commands_to_definitions(
    commands: impl IntoIterator<Item = Command>,
) -> impl Iterator<Item = Definition> {
    let definitions = commands.into_iter().map(Definition::try_from);
    definitions.filter_map(Result::ok)
}

impl Definitions {
    /// Returns each user's name and whether that user will be an administrator who can log in.
    pub(super) fn users(&self) -> impl Iterator<Item = (&str, bool)> {
        let with_password = self.users_with_password();
        self.all
            .iter()
            .enumerate()
            .filter_map(move |(index, definition)| {
                let Definition::User(user) = definition else {
                    return None;
                };
                let has_password = with_password.contains(&index);
                let after = is_administrator(user) || has_password && has_administrator_tag(user);
                Some((user.name.as_str(), after))
            })
    }

    /// Returns the indexes in `all` of users with a non-empty plaintext password. Passwords are
    /// hashed only after the import has passed its checks.
    pub(super) fn users_with_password(&self) -> BTreeSet<usize> {
        let passwords = self.passwords.iter();
        let passwords = passwords.filter(|(_, password)| !password.is_empty());
        passwords.map(|(index, _)| *index).collect()
    }

    /// Adds the virtual hosts and returns the commands that set their limits.
    fn add_vhosts(&mut self, parser: &mut ImportParser<'_>) -> Vec<Command> {
        let vhosts = parser.parse_list("vhosts", |body| {
            let name = name_field(body)?;
            let limits =
                limits::parse_vhost_limits(&name, body.0.get("limits").unwrap_or(&Value::Null))?;
            let metadata = parse_vhost_metadata(&name, body)?;
            Ok((Definition::Vhost { name }, metadata, limits))
        });
        let mut all = Vec::new();
        for (vhost, metadata, limits) in vhosts {
            self.all.push(vhost);
            self.all.extend(metadata);
            all.extend(limits);
        }
        all
    }

    /// Adds the users and returns the commands that set their limits.
    fn add_users(&mut self, parser: &mut ImportParser<'_>, node: &Arc<Node>) -> Vec<Command> {
        let users = parser.parse_list("users", |body| {
            let (user, password) = users::parse_user(node, name_field(body)?, body)?;
            let limits_json = body.0.get("limits").unwrap_or(&Value::Null);
            let limits = limits::parse_user_limits(&user.name, limits_json)?;
            Ok((user, password, limits))
        });
        let mut all = Vec::new();
        for (user, password, limits) in users {
            let index = self.all.len();
            self.passwords
                .extend(password.map(|secret| (index, secret)));
            self.all.push(Definition::User(user));
            all.extend(limits);
        }
        all
    }
}

impl ImportParser<'_> {
    /// Refuses a file that is not a definitions export, such as a saved error response. `{}` is
    /// accepted, as in RabbitMQ, because templates start out empty.
    fn check_has_lists(&mut self) {
        if !self.lists.is_empty() && !self.lists.keys().any(|list| is_known_list(list)) {
            let found: Vec<&str> = self.lists.keys().take(5).map(String::as_str).collect();
            let reason = format!(
                "not a definitions file: expected lists such as queues or users, found {}",
                found.join(", ")
            );
            self.refusals.add(reason, None);
        }
    }

    /// Parses each entry of `list` and appends the definitions to `to`.
    fn add(
        &mut self,
        to: &mut Vec<Definition>,
        list: &str,
        read: impl Fn(&JsonBody) -> Result<Definition, Error>,
    ) {
        to.extend(self.parse_list(list, read));
    }

    /// Parses each entry of an optional list, recording the invalid ones.
    fn parse_list<T>(
        &mut self,
        list: &str,
        read: impl Fn(&JsonBody) -> Result<T, Error>,
    ) -> Vec<T> {
        let items = match self.lists.remove(list) {
            None | Some(Value::Null) => return Vec::new(),
            Some(Value::Array(items)) => items,
            Some(other) => {
                let reason = format!("{list} must be a list, not {other}");
                self.refusals.add(reason, None);
                return Vec::new();
            }
        };
        let mut all = Vec::with_capacity(items.len());
        for (position, item) in items.into_iter().enumerate() {
            let entry_label = format!("{list}[{position}]");
            let Value::Object(fields) = item else {
                let reason = format!("{entry_label}: must be an object, not {item}");
                self.refusals.add(reason, None);
                continue;
            };
            let mut body = JsonBody(fields);
            match self
                .put_in_vhost(list, &mut body)
                .and_then(|()| read(&body))
            {
                Ok(parsed) => all.push(parsed),
                Err(error) => {
                    let error = error
                        .with_context(&format!("{entry_label}{}", describe_entry(list, &body)));
                    let object = object_label(list, &body);
                    self.refusals.add(error.into_reason(), object);
                }
            }
        }
        all
    }

    /// Assigns an entry to the target virtual host, if there is one.
    fn put_in_vhost(&self, list: &str, item: &mut JsonBody) -> Result<(), Error> {
        if let Some(vhost) = self.vhost {
            let fields = &mut item.0;
            match fields.get("vhost") {
                Some(other) if other != vhost && !LISTS_WITH_SOURCE_VHOST.contains(&list) => {
                    return Err(Error::bad_request(format!(
                        "belongs to vhost {other}, not to '{vhost}'"
                    )));
                }
                Some(_) | None => fields.insert("vhost".into(), vhost.into()),
            };
        }
        Ok(())
    }

    /// Removes an unsupported list and records its length.
    fn record_unsupported(&mut self, name: &str) {
        if let Some(Value::Array(items)) = self.lists.remove(name)
            && !items.is_empty()
        {
            self.unsupported.insert(name.to_owned(), items.len());
        }
    }

    /// Refuses the unsupported lists that are not in `ignored`, and returns all refusals.
    fn finish(mut self, ignored: &[&str]) -> Refusals {
        let names: Vec<String> = self.lists.keys().cloned().collect();
        for name in names {
            self.record_unsupported(&name);
        }
        self.unsupported
            .retain(|name, _| !ignored.contains(&name.as_str()));
        if self.unsupported.is_empty() {
            return self.refusals;
        }
        let list = |format_entry: &dyn Fn((&String, &usize)) -> String, separator: &str| {
            let texts: Vec<String> = self.unsupported.iter().map(format_entry).collect();
            texts.join(separator)
        };
        let reason = format!(
            "unsupported definitions: {}; to import the rest, add ?ignore={}",
            list(&|(name, count)| format!("{name} ({count})"), ", "),
            list(&|(name, _)| name.clone(), ","),
        );
        self.refusals.add(reason, None);
        self.refusals
    }
}

/// Formats the names in an entry so that it can be found in a large file, such as
/// ` (queue 'orders', vhost 'shop')`. Returns an empty string if it has none.
pub(super) fn describe_entry(list: &str, row: &JsonBody) -> String {
    let name_label = match list {
        "vhosts" => "vhost",
        "users" => "user",
        "exchanges" => "exchange",
        "queues" => "queue",
        "policies" => "policy",
        _ => "name",
    };
    let keys = [
        ("name", name_label),
        ("user", "user"),
        ("source", "source"),
        ("destination", "destination"),
        ("vhost", "vhost"),
    ];
    let parts = keys.iter().filter_map(|(key, label)| {
        let name = row.0.get(*key)?.as_str()?;
        Some(format!("{label} '{name}'"))
    });
    let parts: Vec<String> = parts.collect();
    if parts.is_empty() {
        return String::new();
    }
    format!(" ({})", parts.join(", "))
}

/// Returns an entry's object as `Definition` displays it, if other definitions can depend on that
/// object.
fn object_label(list: &str, row: &JsonBody) -> Option<String> {
    let text = |key| row.0.get(key).and_then(Value::as_str);
    let (name, vhost) = (text("name")?, text("vhost"));
    match list {
        "vhosts" => Some(format!("vhost '{name}'")),
        "users" => Some(format!("user '{name}'")),
        "exchanges" => Some(format!("exchange '{name}' in vhost '{}'", vhost?)),
        "queues" => Some(format!("queue '{name}' in vhost '{}'", vhost?)),
        _ => None,
    }
}

fn name_field(body: &JsonBody) -> Result<String, Error> {
    checked_name(body, "name")
}

fn checked_name(body: &JsonBody, key: &str) -> Result<String, Error> {
    Ok(body.fields().name(key)?)
}

/// Parses a virtual host's metadata. RabbitMQ exports it next to the name, under `metadata`, or in
/// both places.
fn parse_vhost_metadata(vhost: &str, body: &JsonBody) -> Result<Vec<Definition>, Error> {
    let mut merged = body.0.clone();
    if let Some(Value::Object(metadata)) = body.0.get("metadata") {
        for (key, value) in metadata {
            merged.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }
    let merged = JsonBody(merged);
    let details = vhosts::parse_details(&merged, VhostDetails::default())?;
    let details = details.map(|details| Definition::VhostDetails {
        vhost: vhost.to_owned(),
        details,
    });
    let protection = vhosts::parse_protection(&merged)?;
    let protection = protection.map(|wanted| vhosts::set_protection(vhost, wanted));
    Ok(details
        .into_iter()
        .chain(commands_to_definitions(protection))
        .collect())
}

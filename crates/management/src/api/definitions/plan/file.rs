//! Reads the topology of one virtual host from a definitions file.
//!
//! This is stricter than an import, because pruning would remove an object whose entry was skipped.

use super::{UNCHANGED, fields};
use crate::api::definitions::authors::parse_author;
use crate::api::definitions::parse::{describe_entry, is_known_list};
use crate::api::definitions::refusals::Refusals;
use crate::api::topology::policies::{self, PolicyKind, PolicySource};
use crate::error::Error;
use crate::server::extract::JsonBody;
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use warren_api_types::definitions::WithoutEffect;
use warren_definitions::objects::{
    is_built_in, is_native_export, normalize_queue_type, parse_binding, parse_exchange,
    parse_queue, translate,
};
use warren_definitions::routing_tests;
use warren_model::author::policy_key;
use warren_model::command::{Binding, DeclareQueue, Destination};
use warren_model::{Definition, Refusal, SessionId};
use warren_node::Node;
use warren_routing::plan::is_link_internal;

const LISTS: [&str; 4] = ["exchanges", "queues", "bindings", "policies"];
/// The lists in which RabbitMQ's export of a virtual host describes the virtual host itself.
const VHOST_LISTS: [&str; 2] = ["limits", "tags"];

#[derive(Default)]
pub(super) struct TopologyFile {
    pub(super) definitions: Vec<Definition>,
    /// The list of each definition, and its position there.
    places: Vec<(&'static str, usize)>,
    pub(super) authors: Vec<Definition>,
    pub(super) left_out: Vec<WithoutEffect>,
    /// The queues and exchanges of federation links, which an export includes.
    link_objects: BTreeSet<Destination>,
    /// The lists and names of the fields that `left_out` reports.
    ignored_fields: BTreeSet<(&'static str, String)>,
}

impl TopologyFile {
    pub(super) fn parse(
        node: &Node,
        vhost: &str,
        JsonBody(mut lists): JsonBody,
    ) -> Result<Self, Error> {
        let (mut file, mut refusals) = (Self::default(), Refusals::default());
        file.check_lists(&lists, &mut refusals);
        let (selects, mut foreign) = (names_vhost(&lists, vhost), 0);
        let declared = lists
            .get("vhosts")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        let declared: BTreeSet<_> = declared
            .filter_map(|entry| entry["name"].as_str())
            .map(str::to_owned)
            .collect();
        for list in LISTS {
            let Some(Value::Array(entries)) = lists.remove(list) else {
                continue;
            };
            for (position, entry) in entries.into_iter().enumerate() {
                let other = entry.get("vhost").filter(|named| **named != vhost);
                let added = match other {
                    // Any other name may be a typo, whose object would be pruned.
                    Some(Value::String(other)) if selects && declared.contains(other) => {
                        foreign += 1;
                        continue;
                    }
                    // RabbitMQ's export of one virtual host still names it in policies.
                    Some(other) if selects || list != "policies" => {
                        Err(format!(": belongs to vhost {other}, not to '{vhost}'"))
                    }
                    Some(_) | None => file.add(vhost, (list, position), entry),
                };
                if let Err(reason) = added {
                    refusals.add(format!("{list}[{position}]{reason}"), None);
                }
            }
        }
        if !refusals.is_empty() {
            return Err(refusals.into_error(UNCHANGED));
        }
        if foreign > 0 {
            file.leave_out(
                format!("entries ({foreign})"),
                "they belong to other virtual hosts",
            );
        }
        file.adapt_to(node, is_native_export(&lists));
        Ok(file)
    }

    /// Returns the error for refusals of definitions, which are given by their indexes.
    pub(super) fn refuse(&self, refused: Vec<(usize, Refusal)>) -> Error {
        let mut refusals = Refusals::default();
        for (index, refusal) in refused {
            let (list, position) = self.places[index];
            refusals.add(format!("{list}[{position}]: {}", refusal.text), None);
        }
        refusals.into_error(UNCHANGED)
    }

    fn check_lists(&mut self, lists: &Map<String, Value>, refusals: &mut Refusals) {
        let expected = LISTS.join(", ");
        if !LISTS.iter().any(|list| lists.contains_key(*list)) {
            refusals.add(format!("the file has none of the lists {expected}"), None);
        }
        for (name, value) in lists {
            let (name, len) = (name.as_str(), value.as_array().map(Vec::len));
            match (LISTS.contains(&name), len) {
                (true, None) => {
                    refusals.add(
                        format!("{name} must be a list; write [] if it is empty"),
                        None,
                    );
                }
                (true, Some(_)) | (false, None | Some(0)) => {}
                (false, Some(_)) if name == routing_tests::LIST => {}
                (false, Some(len)) if is_known_list(name) || VHOST_LISTS.contains(&name) => {
                    self.leave_out(format!("{name} ({len})"), "only an import sets them");
                }
                (false, Some(_)) => {
                    refusals.add(
                        format!("{name}[0]: unknown list; expected {expected}"),
                        None,
                    );
                }
            }
        }
    }

    /// Adds an entry. An error is the text that follows the entry's label.
    fn add(
        &mut self,
        vhost: &str,
        place: (&'static str, usize),
        mut entry: Value,
    ) -> Result<(), String> {
        let (list, _) = place;
        if list == "queues" && entry.is_object() {
            normalize_queue_type(&mut entry);
        }
        let Value::Object(fields) = entry else {
            return Err(": must be an object".to_owned());
        };
        let body = JsonBody(fields);
        let definition = self
            .parse_entry(list, vhost.to_owned(), &body)
            .map_err(|error| format!("{}: {}", describe_entry(list, &body), error.into_reason()))?;
        for name in fields::ignored(list, &body.0).map_err(|reason| format!(": {reason}"))? {
            if self.ignored_fields.insert((list, name.to_owned())) {
                self.leave_out(format!("field '{name}' of {list}"), "it is not read");
            }
        }
        if let Definition::Binding(binding) = &definition
            && !self.link_objects.is_empty()
            && binding
                .ends()
                .iter()
                .any(|end| self.link_objects.contains(end))
        {
            return Ok(());
        }
        if is_link_internal(&definition) {
            self.link_objects.extend(definition.as_destination());
            self.leave_out(
                definition.to_string(),
                "a federation link manages it and its bindings",
            );
        } else if is_of_server_named_queue(&definition) {
            self.leave_out(
                definition.to_string(),
                "a server-named queue belongs to its client",
            );
        } else if !is_built_in(&definition) {
            self.definitions.push(definition);
            self.places.push(place);
        } else if let Definition::Exchange(exchange) = &definition
            && !warren_routing::is_predeclared(&exchange.name)
        {
            self.leave_out(
                definition.to_string(),
                "names that start with amq. are reserved",
            );
        }
        Ok(())
    }

    fn parse_entry(
        &mut self,
        list: &str,
        vhost: String,
        body: &JsonBody,
    ) -> Result<Definition, Error> {
        let (session, fields) = (SessionId::default(), body.fields());
        Ok(match list {
            "exchanges" => Definition::Exchange(parse_exchange(vhost, fields)?),
            "queues" => Definition::Queue(parse_queue(session, vhost, fields)?),
            "bindings" => Definition::Binding(parse_binding(session, vhost, fields)?),
            _ => {
                let (name, source) = (fields.name("name")?, PolicySource::Export);
                self.authors
                    .extend(parse_author(policy_key(&vhost, &name), body)?);
                Definition::Policy(policies::parse_policy(
                    PolicyKind::Policy,
                    source,
                    vhost,
                    name,
                    body,
                )?)
            }
        })
    }

    /// Translates aliases and adds the node's default queue type, as for an import.
    fn adapt_to(&mut self, node: &Node, is_native_export: bool) {
        for definition in &mut self.definitions {
            let table = node.metadata().table().read();
            // The planner refuses the exchanges for which this returns a note.
            translate(&table, definition, is_native_export);
            if let Definition::Queue(queue) = definition {
                table.add_node_default_type(queue, node.settings().default_queue_type);
            }
        }
    }

    fn leave_out(&mut self, object: String, reason: &str) {
        let what = format!("not applied: {reason}");
        self.left_out.push(WithoutEffect { object, what });
    }
}

/// Returns whether a file names `vhost`. Otherwise it was not written for it, and selecting that
/// virtual host's entries would prune everything.
fn names_vhost(lists: &Map<String, Value>, vhost: &str) -> bool {
    let mut fields = LISTS
        .iter()
        .map(|list| (*list, "vhost"))
        .chain([("vhosts", "name")]);
    fields.any(|(list, field)| {
        let mut entries = lists
            .get(list)
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        entries.any(|entry| entry[field] == vhost)
    })
}

/// An export includes the server-named queues that existed at its time.
fn is_of_server_named_queue(definition: &Definition) -> bool {
    matches!(definition,
        Definition::Queue(DeclareQueue { name, .. })
        | Definition::Binding(Binding { destination: Destination::Queue(name), .. })
            if name.starts_with("amq.gen-"))
}

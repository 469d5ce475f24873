//! Reads the topology of one virtual host from a definitions file.
//!
//! This is stricter than an import, because pruning would remove an object whose entry was skipped.

use super::UNCHANGED;
use crate::api::definitions::authors::parse_author;
use crate::api::definitions::parse::{describe_entry, is_known_list};
use crate::api::definitions::refusals::Refusals;
use crate::api::topology::effects::without_effect;
use crate::api::topology::policies::{self, PolicyKind, PolicySource};
use crate::error::Error;
use crate::server::extract::JsonBody;
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use warren_api_types::definitions::WithoutEffect;
use warren_definitions::objects::{
    is_built_in, is_native_export, parse_binding, parse_exchange, parse_queue, translate,
};
use warren_definitions::strict::{self, LISTS};
use warren_definitions::{QueueLifetime, dependent_exchanges, routing_tests};
use warren_model::author::policy_key;
use warren_model::command::Destination;
use warren_model::{Definition, Refusal, SessionId};
use warren_node::Node;
use warren_routing::plan::Purpose;

/// The lists in which RabbitMQ's export of a virtual host describes the virtual host itself.
const VHOST_LISTS: [&str; 2] = ["limits", "tags"];

#[derive(Default)]
pub(super) struct TopologyFile {
    pub(super) definitions: Vec<Definition>,
    /// The list of each definition, and its position there.
    places: Vec<(&'static str, usize)>,
    pub(super) authors: Vec<Definition>,
    /// The parts of the file that are left out, or stored without effect.
    pub(super) without_effect: Vec<WithoutEffect>,
    /// The queues that belong to a client, but are applied because the file is not an export.
    pub(super) temporary_queues: BTreeSet<String>,
    /// The queues and exchanges of federation links, which an export includes.
    link_objects: BTreeSet<Destination>,
    /// The lists and names of the fields that `without_effect` reports.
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
                        strict::check_entry_layout(&entry).map_err(|error| format!(": {error}"))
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
        let is_export = is_native_export(&lists);
        file.leave_out_client_objects(is_export);
        file.adapt_to(node, is_export);
        let level = node.metadata().table().level();
        for definition in &file.definitions {
            let notes = without_effect(definition, level).into_iter().map(|what| {
                let object = definition.to_string();
                WithoutEffect { object, what }
            });
            file.without_effect.extend(notes);
        }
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
        if let Err(error) = strict::check_layout(lists) {
            refusals.add(error.to_string(), None);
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
        let ignored =
            strict::prepare_entry(list, &mut entry).map_err(|error| format!(": {error}"))?;
        let Value::Object(fields) = entry else {
            return Err(": must be an object".to_owned());
        };
        let body = JsonBody(fields);
        let definition = self
            .parse_entry(list, vhost.to_owned(), &body)
            .map_err(|error| format!("{}: {}", describe_entry(list, &body), error.into_reason()))?;
        for name in ignored {
            if self.ignored_fields.insert((list, name.clone())) {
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
        if let Some(purpose) = Purpose::of(&definition) {
            self.link_objects.extend(definition.as_destination());
            self.leave_out(
                definition.to_string(),
                &format!("{purpose}, so its bindings are left out too"),
            );
        } else if !is_built_in(&definition) {
            self.definitions.push(definition);
            self.places.push(place);
        } else if matches!(&definition, Definition::Exchange(exchange) if exchange.name.is_empty())
            || matches!(&definition, Definition::Binding(_))
        {
            // A template may have left the name or the source empty.
            if self.ignored_fields.insert((list, String::new())) {
                let object = format!("{list} with an empty exchange name");
                self.leave_out(object, "the default exchange is built in");
            }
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

    /// Leaves out the objects that belong to a client, with their bindings. An export has those of the
    /// subscribers that were connected at its time. In another file they may be intended, unless the
    /// broker has named them.
    fn leave_out_client_objects(&mut self, is_export: bool) {
        let (mut temporary, mut auto_delete) = (BTreeSet::new(), BTreeSet::new());
        let mut bindings = Vec::new();
        for definition in &self.definitions {
            if let Definition::Queue(queue) = definition
                && QueueLifetime::of(queue).belongs_to_client()
            {
                if is_export || queue.server_named {
                    temporary.extend(definition.as_destination());
                } else {
                    self.temporary_queues.insert(queue.name.clone());
                }
            } else if let Definition::Exchange(exchange) = definition
                && exchange.auto_delete
            {
                auto_delete.insert(&exchange.name);
            } else if let Definition::Binding(binding) = definition {
                // The file may lack the queue itself, if that was exclusive.
                if matches!(&binding.destination, Destination::Queue(name) if name.starts_with("amq.gen-"))
                {
                    temporary.insert(binding.destination.clone());
                }
                bindings.extend(
                    auto_delete
                        .contains(&binding.source)
                        .then(|| binding.ends()),
                );
            }
        }
        let dependent = dependent_exchanges(&temporary, bindings);
        temporary.extend(dependent);
        let places = std::mem::take(&mut self.places);
        for (definition, place) in std::mem::take(&mut self.definitions)
            .into_iter()
            .zip(places)
        {
            let is_temporary = |end: &Destination| temporary.contains(end);
            if definition.as_destination().iter().any(is_temporary)
                || matches!(&definition, Definition::Binding(new) if new.ends().iter().any(is_temporary))
            {
                self.leave_out(
                    definition.to_string(),
                    "it is temporary, and belongs to a client",
                );
            } else {
                self.definitions.push(definition);
                self.places.push(place);
            }
        }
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
        self.without_effect.push(WithoutEffect { object, what });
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

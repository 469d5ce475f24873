//! Builds the routing table that a definitions file describes.

use super::{entries, for_each_entry};
use crate::objects::{
    is_built_in, is_native_export, parse_binding, parse_exchange, parse_queue, translate,
};
use crate::policies::{PolicyKind, PolicySource, parse_policy};
use crate::scratch::{PLACEHOLDER_SESSION, cluster_commands};
use crate::{Fields, Invalid, strict};
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use warren_amqp091::NOT_FOUND;
use warren_model::{Command, CommandOutcome, Definition, FeatureLevel};
use warren_routing::plan::RoutingForecast;
use warren_routing::{ApplyOutput, Table};

pub(super) struct Topology {
    pub(super) routing: RoutingForecast,
    /// For an export: the routing without the clients' temporary queues, which a plan leaves out.
    pub(super) permanent: Option<RoutingForecast>,
    /// The virtual host of the entries that name none.
    pub(super) default_vhost: String,
    pub(super) skipped_bindings: Vec<String>,
}

/// The table while the file's objects are added to it.
#[derive(Default)]
struct Builder {
    table: Table,
    skipped_bindings: Vec<String>,
}

impl Topology {
    pub(super) fn new(file: &Map<String, Value>, vhost: Option<&str>) -> Result<Self, Invalid> {
        strict::check_layout(file)?;
        let mut named = BTreeSet::new();
        for list in ["exchanges", "queues", "bindings"] {
            named.extend(
                entries(file, list)?
                    .iter()
                    .filter_map(|entry| entry["vhost"].as_str()),
            );
        }
        let only = named.first().copied().filter(|_| named.len() == 1);
        let default_vhost = vhost.or(only).unwrap_or("/");
        let mut topology = Builder::default();
        let level = FeatureLevel::NEWEST.0;
        for command in cluster_commands()
            .into_iter()
            .chain([Command::RaiseLevel { level }])
        {
            topology.apply(command);
        }
        topology.add_vhost(default_vhost);
        // Policies come first, so that each object is matched against them only once.
        for list in ["policies", "exchanges", "queues", "bindings"] {
            for_each_entry(entries(file, list)?, list, |position, fields| {
                // In an export of one virtual host, only the policies name the source.
                let vhost = fields.optional_str("vhost")?.filter(|_| !named.is_empty());
                let vhost = vhost.unwrap_or(default_vhost);
                topology.add_vhost(vhost);
                let mut definition = parse_entry(list, vhost.to_owned(), fields)?;
                translate(&topology.table, &mut definition, is_native_export(file));
                topology.add(position, definition)
            })?;
        }
        let routing = RoutingForecast::new(topology.table);
        let permanent = file.contains_key("rabbit_version").then(|| {
            let mut permanent = routing.clone();
            for vhost in routing.table().vhosts() {
                permanent.remove_client_queues(vhost);
            }
            permanent
        });
        Ok(Self {
            routing,
            permanent,
            default_vhost: default_vhost.to_owned(),
            skipped_bindings: topology.skipped_bindings,
        })
    }
}

impl Builder {
    fn add_vhost(&mut self, name: &str) {
        if !self.table.vhost_exists(name) {
            let name = name.to_owned();
            self.apply(Command::PutVhost { name });
        }
    }

    fn add(&mut self, position: usize, definition: Definition) -> Result<(), Invalid> {
        if is_built_in(&definition) {
            return Ok(());
        }
        let is_binding = matches!(definition, Definition::Binding(_));
        let definitions = vec![definition];
        if let Some(CommandOutcome::Refused(refusal)) = self.apply(Command::Import { definitions })
        {
            // A team's file may bind to objects that another file defines.
            if !(is_binding && refusal.code == NOT_FOUND) {
                return Err(Invalid::new(refusal.text));
            }
            self.skipped_bindings
                .push(format!("bindings[{position}]: {}", refusal.text));
        }
        Ok(())
    }

    fn apply(&mut self, command: Command) -> Option<CommandOutcome> {
        let index = self.table.index() + 1;
        self.table
            .apply(index, &[command], &mut ApplyOutput::default())
            .pop()
    }
}

fn parse_entry(list: &str, vhost: String, fields: Fields<'_>) -> Result<Definition, Invalid> {
    let mut entry = Value::Object(fields.0.clone());
    strict::prepare_entry(list, &mut entry)?;
    let fields = entry.as_object().map_or(fields, Fields);
    match list {
        "exchanges" => parse_exchange(vhost, fields).map(Definition::Exchange),
        "queues" => parse_queue(PLACEHOLDER_SESSION, vhost, fields).map(Definition::Queue),
        "bindings" => parse_binding(PLACEHOLDER_SESSION, vhost, fields).map(Definition::Binding),
        _ => {
            let name = fields.name("name")?;
            parse_policy(
                PolicyKind::Policy,
                PolicySource::Export,
                vhost,
                name,
                fields,
            )
            .map(Definition::Policy)
        }
    }
}

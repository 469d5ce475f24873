//! The routing table that a virtual host would have after an import, for routing in previews.
//!
//! It is a scratch table with the imported definitions. The cluster's own objects are added on demand.

use super::parse::parse_definitions;
use super::validate::{PLACEHOLDER_SESSION, SeedBuilder, apply, apply_in_chunks, with_policies};
use crate::error::Error;
use crate::limits::CHUNK_SIZE;
use crate::server::extract::JsonBody;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::command::{Binding, Destination, VhostDetails};
use warren_model::{Command, Definition};
use warren_node::Node;
use warren_routing::{BindingFilter, BindingScan, Table};

/// Maximum bindings that are copied from the cluster.
const BINDINGS_MAX: usize = 100_000;

pub(crate) struct ProposedTopology<'a> {
    pub(crate) table: Table,
    /// The queues and exchanges that [`Self::reach`] has visited. They need not exist.
    pub(crate) reached: BTreeSet<Destination>,
    node: &'a Node,
    vhost: &'a str,
    /// The destinations of each exchange, including those that the table lacks.
    destinations: BTreeMap<String, BTreeSet<Destination>>,
    copied_bindings: usize,
}

impl<'a> ProposedTopology<'a> {
    /// Leaves out invalid definitions.
    pub(crate) async fn new(node: &'a Arc<Node>, vhost: &'a str, import: JsonBody) -> Self {
        let (definitions, mut refusals) = parse_definitions(node, import, None, &[]);
        let mut table = with_policies(node, &definitions.all, &mut refusals).await;
        // A default queue type must not apply to the existing queues that are added later.
        let reset = Command::SetVhostDetails {
            vhost: vhost.to_owned(),
            details: VhostDetails::default(),
        };
        apply(&mut table, &[reset]);
        let mut destinations = BTreeMap::<_, BTreeSet<_>>::new();
        for definition in definitions.all {
            if let Definition::Binding(binding) = definition {
                destinations
                    .entry(binding.source)
                    .or_default()
                    .insert(binding.destination);
            }
        }
        Self {
            table,
            reached: BTreeSet::new(),
            node,
            vhost,
            destinations,
            copied_bindings: 0,
        }
    }

    /// Adds the cluster's objects that a message can reach from `start`, and returns all such objects.
    pub(crate) async fn reach(
        &mut self,
        start: Destination,
    ) -> Result<BTreeSet<Destination>, Error> {
        let (mut pending, mut visited, mut bindings) = (vec![start], BTreeSet::new(), Vec::new());
        while let Some(object) = pending.pop() {
            tokio::task::consume_budget().await;
            if !visited.insert(object.clone()) {
                continue;
            }
            if self.reached.insert(object.clone()) {
                let mut seed = SeedBuilder::new(self.node);
                seed.add_destination(self.vhost, &object).await;
                apply(&mut self.table, &seed.commands);
                if let Destination::Exchange(name) = &object {
                    bindings.extend(self.copy_bindings(name).await?);
                }
            }
            if let Destination::Exchange(name) = &object {
                pending.extend(self.destinations.get(name).into_iter().flatten().cloned());
                let alternate = self.table.alternate_name(self.vhost, name);
                pending.extend(alternate.map(|name| Destination::Exchange(name.to_owned())));
            }
        }
        apply_in_chunks(&mut self.table, &bindings).await;
        Ok(visited)
    }

    async fn copy_bindings(&mut self, exchange: &str) -> Result<Vec<Command>, Error> {
        let live = self.node.metadata().table();
        self.copied_bindings += live.read().source_binding_count(self.vhost, exchange);
        if self.copied_bindings > BINDINGS_MAX {
            return Err(Error::bad_request(format!(
                "the routes have more than {BINDINGS_MAX} bindings"
            )));
        }
        let mut scan = BindingScan::new(self.vhost, BindingFilter::From(exchange));
        while live.read().copy_bindings(&mut scan, CHUNK_SIZE) {
            tokio::task::yield_now().await;
        }
        let destinations = self.destinations.entry(exchange.to_owned()).or_default();
        let mut commands = Vec::new();
        for copy in scan.into_bindings() {
            let binding = Binding {
                session: PLACEHOLDER_SESSION,
                ..Binding::from(&copy)
            };
            destinations.insert(binding.destination.clone());
            commands.push(Command::Bind(binding));
        }
        Ok(commands)
    }
}

//! The routing table that a virtual host would have after an import or a plan, for routing in previews.
//!
//! It is a scratch table with the imported definitions. The cluster's own objects are added on demand.

use super::parse::parse_definitions;
use super::refusals::Refusals;
use super::validate::{PLACEHOLDER_SESSION, SeedBuilder, apply, apply_in_chunks, with_policies};
use crate::error::Error;
use crate::limits::CHUNK_SIZE;
use crate::server::extract::JsonBody;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::command::{Binding, Destination, VhostDetails};
use warren_model::{Command, Definition};
use warren_node::Node;
use warren_routing::{BindingFilter, BindingScan, Table, binding_record_key};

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
    /// The record keys of the cluster's bindings that are not copied.
    removed_bindings: BTreeSet<Vec<u8>>,
}

impl<'a> ProposedTopology<'a> {
    /// Leaves out invalid definitions.
    pub(crate) async fn new(node: &'a Arc<Node>, vhost: &'a str, import: JsonBody) -> Self {
        let (definitions, mut refusals) = parse_definitions(node, import, None, &[]);
        Self::with_definitions(node, vhost, definitions.all, &mut refusals).await
    }

    /// Returns the topology in which `put` has been imported and `remove` has been removed. A removed
    /// queue or exchange only loses its bindings.
    pub(crate) async fn after(
        node: &'a Node,
        vhost: &'a str,
        put: &[Definition],
        remove: &[Definition],
    ) -> Self {
        let name = vhost.to_owned();
        let mut definitions = vec![Definition::Vhost { name }];
        for definition in put {
            tokio::task::consume_budget().await;
            if vhost_of_topology(definition) == Some(vhost) {
                definitions.push(definition.clone());
            }
        }
        let mut refusals = Refusals::default();
        let mut topology = Self::with_definitions(node, vhost, definitions, &mut refusals).await;
        for definition in remove {
            tokio::task::consume_budget().await;
            if let Definition::Binding(binding) = definition {
                topology
                    .removed_bindings
                    .extend(binding_record_key(binding));
            } else if let Definition::Policy(policy) = definition {
                let delete = Command::DeletePolicy {
                    vhost: policy.vhost.clone(),
                    operator: policy.operator,
                    name: policy.name.clone(),
                };
                apply(&mut topology.table, &[delete]);
            }
        }
        topology
    }

    async fn with_definitions(
        node: &'a Node,
        vhost: &'a str,
        definitions: Vec<Definition>,
        refusals: &mut Refusals,
    ) -> Self {
        let mut table = with_policies(node, &definitions, refusals).await;
        // A default queue type must not apply to the existing queues that are added later.
        let reset = Command::SetVhostDetails {
            vhost: vhost.to_owned(),
            details: VhostDetails::default(),
        };
        apply(&mut table, &[reset]);
        let mut destinations = BTreeMap::<_, BTreeSet<_>>::new();
        for definition in definitions {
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
            removed_bindings: BTreeSet::new(),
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
            if binding_record_key(&binding).is_ok_and(|key| self.removed_bindings.contains(&key)) {
                continue;
            }
            destinations.insert(binding.destination.clone());
            commands.push(Command::Bind(binding));
        }
        Ok(commands)
    }
}

/// Returns the virtual host of a definition that can affect a route.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other definition routes")]
fn vhost_of_topology(definition: &Definition) -> Option<&str> {
    match definition {
        Definition::Exchange(exchange) => Some(&exchange.vhost),
        Definition::Queue(queue) => Some(&queue.vhost),
        Definition::Binding(binding) => Some(&binding.vhost),
        Definition::Policy(policy) => Some(&policy.vhost),
        Definition::Arguments(update) => Some(&update.vhost),
        _ => None,
    }
}

//! Dry runs: whether all of an import would succeed. It is carried out on a table of its own.
//!
//! That table is given what the cluster has of all that the import names. Since it is the same code that carries imports out, only what others change
//! meanwhile can make an import that passes fail.

use super::refusals::Refusals;
use crate::CHUNK_SIZE;
use std::collections::BTreeSet;
use warren_model::command::{
    DeclareExchange, DeclareQueue, Destination, NodeUp, QueueLocation, VhostLimit,
};
use warren_model::{
    Command, CommandOutcome, Definition, Incarnation, NodeId, Refusal, SessionId, ShardId,
};
use warren_node::Node;
use warren_routing::{ApplyOutput, Table};

/// The node that stands for all nodes of the cluster in the table that is tried on.
const PLACEHOLDER_NODE: (NodeId, Incarnation) = (NodeId(1), Incarnation(1));
const SHARD: QueueLocation = QueueLocation::Shard(ShardId(0));

/// Tries definitions, and notes what of them would be refused.
pub(super) async fn validate_import(
    node: &Node,
    definitions: &[Definition],
    refusals: &mut Refusals,
) {
    check_queue_limits(&node.metadata().table().read(), definitions, refusals);
    let mut table = Table::new();
    let seed = seed_commands(node, definitions).await;
    for chunk in seed.chunks(CHUNK_SIZE) {
        apply(&mut table, chunk);
        tokio::task::yield_now().await;
    }
    for chunk in definitions.chunks(CHUNK_SIZE) {
        if refusals.is_full() {
            return;
        }
        if try_import(&mut table, chunk).is_some() {
            // Nothing of it has come about: one by one they show which are refused.
            for definition in chunk {
                if let Some(refusal) = try_import(&mut table, std::slice::from_ref(definition)) {
                    refusals.add_definition(definition, &refusal);
                }
            }
        }
        tokio::task::yield_now().await;
    }
}

/// Carries definitions out, all or none; why it was none.
fn try_import(table: &mut Table, definitions: &[Definition]) -> Option<Refusal> {
    let definitions = definitions
        .iter()
        .cloned()
        .map(with_scratch_location)
        .collect();
    let outcomes = apply(table, &[Command::Import { definitions }]);
    match outcomes.into_iter().next() {
        Some(CommandOutcome::Refused(refusal)) => Some(refusal),
        Some(CommandOutcome::Done | CommandOutcome::Queue { .. } | CommandOutcome::Retry)
        | None => None,
    }
}

/// With a place that the table knows.
fn with_scratch_location(mut definition: Definition) -> Definition {
    if let Definition::Queue(queue) = &mut definition {
        queue.location = SHARD;
    }
    definition
}

/// Notes virtual hosts that would have more queues than their limit allows. The table that is tried on has not all of their queues, so this is counted here.
fn check_queue_limits(table: &Table, definitions: &[Definition], refusals: &mut Refusals) {
    for (vhost, _) in table.all_vhost_limits() {
        let Some(limit) = table.effective_vhost_limit(vhost, VhostLimit::MaxQueues) else {
            continue;
        };
        let is_new = |definition: &&Definition| {
            matches!(definition, Definition::Queue(queue)
                if queue.vhost == vhost && table.queue(vhost, &queue.name).is_none())
        };
        let new = definitions.iter().filter(is_new).count();
        let existing = table.queue_count_of(vhost);
        if new > 0 && (existing + new) as u64 > limit {
            let reason = format!(
                "vhost '{vhost}' has {existing} queues, {new} more are given, and its limit is {limit}: raise that first"
            );
            refusals.add(reason, None);
        }
    }
}

fn apply(table: &mut Table, commands: &[Command]) -> Vec<CommandOutcome> {
    table.apply(table.index() + 1, commands, &mut ApplyOutput::default())
}

/// Commands that recreate every named object that the cluster has.
async fn seed_commands(node: &Node, definitions: &[Definition]) -> Vec<Command> {
    let mut builder = SeedBuilder {
        node,
        looked_up: 0,
        commands: vec![
            Command::BootstrapCluster {
                cluster: 1,
                shards: 1,
            },
            Command::NodeUp(NodeUp {
                node: PLACEHOLDER_NODE.0,
                name: "stand-in".into(),
                address: String::new(),
                amqp: String::new(),
                http: String::new(),
                incarnation: PLACEHOLDER_NODE.1,
            }),
        ],
    };
    {
        let table = node.metadata().table().read();
        let level = table.level().0;
        builder.commands.push(Command::RaiseLevel { level });
        let vhosts = table.vhosts().map(str::to_owned);
        builder
            .commands
            .extend(vhosts.map(|name| Command::PutVhost { name }));
        let users: BTreeSet<&str> = definitions.iter().filter_map(required_user).collect();
        let users = users
            .into_iter()
            .filter_map(|user| table.user(user).cloned());
        builder.commands.extend(users.map(Command::PutUser));
    }
    for definition in definitions {
        builder.add_referenced(definition).await;
    }
    // After the queues that are there, whose type does not change any more.
    let table = node.metadata().table().read();
    for vhost in table.vhosts() {
        let details = table.vhost_details(vhost).cloned().unwrap_or_default();
        let vhost = vhost.to_owned();
        builder
            .commands
            .push(Command::SetVhostDetails { vhost, details });
    }
    drop(table);
    builder.commands
}

/// The user that a definition is about, if it has to be there.
fn required_user(definition: &Definition) -> Option<&str> {
    if let Definition::Permission(permission) = definition {
        Some(&permission.user)
    } else if let Definition::TopicPermission(permission) = definition {
        Some(&permission.user)
    } else if let Definition::UserLimit { user, .. } = definition {
        Some(user)
    } else {
        None
    }
}

/// The cluster's own, as commands that make the like.
struct SeedBuilder<'a> {
    node: &'a Node,
    looked_up: usize,
    commands: Vec<Command>,
}

impl SeedBuilder<'_> {
    /// The exchanges and queues that a definition names.
    async fn add_referenced(&mut self, definition: &Definition) {
        if let Definition::Exchange(exchange) = definition {
            self.add_exchange(&exchange.vhost, &exchange.name).await;
        }
        if let Definition::Queue(queue) = definition {
            self.add_queue(&queue.vhost, &queue.name).await;
        }
        if let Definition::Binding(binding) = definition {
            self.add_exchange(&binding.vhost, &binding.source).await;
            match &binding.destination {
                Destination::Queue(name) => self.add_queue(&binding.vhost, name).await,
                Destination::Exchange(name) => self.add_exchange(&binding.vhost, name).await,
            }
        }
    }

    async fn add_exchange(&mut self, vhost: &str, name: &str) {
        // Built-in exchanges come with the virtual host.
        if !name.is_empty() && !name.starts_with("amq.") {
            let table = self.node.metadata().table().read();
            self.commands
                .extend(table.exchange(vhost, name).map(|existing| {
                    Command::DeclareExchange(DeclareExchange {
                        vhost: vhost.to_owned(),
                        name: name.to_owned(),
                        kind: existing.kind.to_owned(),
                        durable: existing.durable,
                        auto_delete: existing.auto_delete,
                        internal: existing.internal,
                        arguments: existing.arguments.to_vec(),
                    })
                }));
        }
        self.yield_periodically().await;
    }

    async fn add_queue(&mut self, vhost: &str, name: &str) {
        {
            let table = self.node.metadata().table().read();
            self.commands
                .extend(table.queue(vhost, name).map(|existing| {
                    Command::DeclareQueue(DeclareQueue {
                        vhost: vhost.to_owned(),
                        name: name.to_owned(),
                        durable: existing.durable,
                        exclusive: existing.exclusive.is_some(),
                        auto_delete: existing.auto_delete,
                        server_named: true,
                        arguments: existing.arguments.to_vec(),
                        session: SessionId {
                            node: PLACEHOLDER_NODE.0,
                            incarnation: PLACEHOLDER_NODE.1,
                            number: 1,
                        },
                        location: match existing.exclusive {
                            Some(_) => QueueLocation::Node(PLACEHOLDER_NODE.0, PLACEHOLDER_NODE.1),
                            None => SHARD,
                        },
                    })
                }));
        }
        self.yield_periodically().await;
    }

    async fn yield_periodically(&mut self) {
        self.looked_up += 1;
        if self.looked_up.is_multiple_of(CHUNK_SIZE) {
            tokio::task::yield_now().await;
        }
    }
}

//! Validates an import by applying it to a scratch routing table. Used for dry runs, and to list
//! every error of a refused import.
//!
//! The scratch table is seeded with the cluster's current version of each object that the import
//! refers to. Real imports run the same code, so an import that passes validation can fail only
//! because of a concurrent change.

use super::parse::Definitions;
use super::parse::parse_definitions;
use super::refusals::Refusals;
use crate::limits::CHUNK_SIZE;
use crate::server::extract::JsonBody;
use std::collections::BTreeSet;
use std::sync::Arc;
pub(super) use warren_definitions::scratch::PLACEHOLDER_SESSION;
use warren_definitions::scratch::{PLACEHOLDER_NODE, cluster_commands};
use warren_model::command::{
    DeclareExchange, DeclareQueue, Destination, QueueLocation, VhostLimit,
};
use warren_model::{Command, CommandOutcome, Definition, Refusal, ShardId};
use warren_node::Node;
use warren_routing::{ApplyOutput, Table, group_by_argument};

const SHARD: QueueLocation = QueueLocation::Shard(ShardId(0));

/// Applies `definitions` to a scratch table and records the refusals.
pub(super) async fn validate_import(
    node: &Node,
    definitions: &[Definition],
    refusals: &mut Refusals,
) {
    check_queue_limits(&node.metadata().table().read(), definitions, refusals);
    let mut seed = seed_commands(node, definitions).await;
    seed.extend(default_limits(&node.metadata().table().read()));
    build_scratch_table(&seed, definitions, refusals).await;
}

/// Returns the command that sets the default limits. It must follow the existing virtual hosts.
fn default_limits(table: &Table) -> Option<Command> {
    let name = warren_model::global_parameter::DEFAULT_VHOST_LIMITS.to_owned();
    let value = table.global_parameter(&name)?.to_owned();
    Some(Command::PutGlobalParameter { name, value })
}

/// Returns a scratch table in which the import's queues have the settings that they would get in the
/// cluster. Invalid definitions are left out.
pub(crate) async fn preview_import(node: &Arc<Node>, body: JsonBody) -> Table {
    let (definitions, mut refusals) = parse_definitions(node, body, None, &[]);
    with_policies(node, &definitions.all, &mut refusals).await
}

/// Like [`preview_import`], but ignores the cluster's queues and policies.
pub(crate) async fn isolated_import(node: &Arc<Node>, body: JsonBody) -> Table {
    let (definitions, mut refusals) = parse_definitions(node, body, None, &[]);
    let seed = seed_commands(node, &[]).await;
    build_scratch_table(&seed, &definitions.all, &mut refusals).await
}

/// Builds a scratch table that also has the cluster's policies for the imported queues.
pub(super) async fn with_policies(
    node: &Node,
    definitions: &[Definition],
    refusals: &mut Refusals,
) -> Table {
    let (mut seed, mut vhosts) = (seed_commands(node, definitions).await, BTreeSet::new());
    for definition in definitions {
        if let Definition::Queue(DeclareQueue { vhost, .. }) | Definition::Vhost { name: vhost } =
            definition
            && vhosts.insert(vhost)
        {
            let table = node.metadata().table().read();
            let policies = table
                .policies(vhost, false)
                .chain(table.policies(vhost, true));
            seed.extend(policies.cloned().map(Command::PutPolicy));
        }
    }
    build_scratch_table(&seed, definitions, refusals).await
}

async fn build_scratch_table(
    seed: &[Command],
    definitions: &[Definition],
    refusals: &mut Refusals,
) -> Table {
    let mut table = Table::new();
    apply_in_chunks(&mut table, seed).await;
    for chunk in definitions.chunks(CHUNK_SIZE) {
        if refusals.is_full() {
            break;
        }
        if try_import(&mut table, chunk).is_some() {
            // The whole chunk was rolled back. Apply its definitions one by one to find the refused
            // ones.
            for definition in chunk {
                if let Some(refusal) = try_import(&mut table, std::slice::from_ref(definition)) {
                    refusals.add_definition(definition, &refusal);
                }
            }
        }
        tokio::task::yield_now().await;
    }
    table
}

/// Records the queues whose message groups or delivery rate would not take effect. Applying an
/// import does not check that.
pub(super) async fn check_grouping(
    node: &Node,
    definitions: &Definitions,
    refusals: &mut Refusals,
) {
    // The source ignored an invalid argument too, and its export must be restorable.
    let was_ignored = |queue: &DeclareQueue| {
        let arguments = warren_amqp091::Table::parse(&queue.arguments).unwrap_or_default();
        definitions.is_native_export && group_by_argument(arguments).is_err()
    };
    for chunk in definitions.all.chunks(CHUNK_SIZE) {
        tokio::task::yield_now().await;
        let table = node.metadata().table().read();
        for definition in chunk {
            let Definition::Queue(queue) = definition else {
                continue;
            };
            let grouping = table.check_queue_grouping(queue).err();
            let rate = table.check_delivery_rate(queue).err();
            let refusal = (grouping.filter(|_| !was_ignored(queue)))
                .or(rate.filter(|_| !definitions.is_native_export));
            if let Some(refusal) = refusal {
                refusals.add_definition(definition, &refusal);
            }
        }
    }
}

/// Applies definitions atomically and returns the refusal, if any.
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

/// Places a queue in the scratch table's only shard.
fn with_scratch_location(mut definition: Definition) -> Definition {
    if let Definition::Queue(queue) = &mut definition {
        queue.location = SHARD;
    }
    definition
}

/// Records the virtual hosts that would exceed their queue limit. The scratch table lacks most of
/// their queues, so this check uses the live table.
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
                "vhost '{vhost}' has {existing} queues, the import adds {new}, and its limit is {limit}; raise the limit first"
            );
            refusals.add(reason, None);
        }
    }
}

pub(super) async fn apply_in_chunks(table: &mut Table, commands: &[Command]) {
    for chunk in commands.chunks(CHUNK_SIZE) {
        apply(table, chunk);
        tokio::task::yield_now().await;
    }
}

pub(super) fn apply(table: &mut Table, commands: &[Command]) -> Vec<CommandOutcome> {
    table.apply(table.index() + 1, commands, &mut ApplyOutput::default())
}

/// Returns the commands that seed the scratch table with the existing objects that `definitions`
/// refer to.
async fn seed_commands(node: &Node, definitions: &[Definition]) -> Vec<Command> {
    let mut builder = SeedBuilder {
        node,
        looked_up: 0,
        commands: cluster_commands(),
    };
    {
        let table = node.metadata().table().read();
        let level = table.level().0;
        builder.commands.push(Command::RaiseLevel { level });
        let event_vhost = table.event_vhost();
        builder
            .commands
            .extend(event_vhost.as_deref().map(Table::event_vhost_command));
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
    // Set the default queue types last, so that they do not change the type of existing queues.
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

/// Returns the user that a definition requires to exist, if any.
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

/// Collects commands that recreate the cluster's existing objects in the scratch table.
pub(super) struct SeedBuilder<'a> {
    node: &'a Node,
    looked_up: usize,
    pub(super) commands: Vec<Command>,
}

impl<'a> SeedBuilder<'a> {
    pub(super) fn new(node: &'a Node) -> Self {
        Self {
            node,
            looked_up: 0,
            commands: Vec::new(),
        }
    }

    /// Adds the exchanges and queues that `definition` refers to.
    async fn add_referenced(&mut self, definition: &Definition) {
        if let Definition::Exchange(exchange) = definition {
            self.add_exchange(&exchange.vhost, &exchange.name).await;
        }
        if let Definition::Queue(queue) = definition {
            self.add_queue(&queue.vhost, &queue.name).await;
        }
        if let Definition::Arguments(update) = definition {
            self.add_destination(&update.vhost, &update.target).await;
        }
        if let Definition::Binding(binding) = definition {
            self.add_exchange(&binding.vhost, &binding.source).await;
            self.add_destination(&binding.vhost, &binding.destination)
                .await;
        }
    }

    pub(super) async fn add_destination(&mut self, vhost: &str, destination: &Destination) {
        match destination {
            Destination::Queue(name) => self.add_queue(vhost, name).await,
            Destination::Exchange(name) => self.add_exchange(vhost, name).await,
        }
    }

    async fn add_exchange(&mut self, vhost: &str, name: &str) {
        // Built-in exchanges are created with the virtual host.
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
            self.add_last_update(&table, vhost, Destination::Exchange(name.to_owned()));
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
                        session: PLACEHOLDER_SESSION,
                        location: match existing.exclusive {
                            Some(_) => QueueLocation::Node(PLACEHOLDER_NODE.0, PLACEHOLDER_NODE.1),
                            None => SHARD,
                        },
                    })
                }));
            self.add_last_update(&table, vhost, Destination::Queue(name.to_owned()));
        }
        self.yield_periodically().await;
    }

    fn add_last_update(&mut self, table: &Table, vhost: &str, target: Destination) {
        let update = table.last_update(vhost, target).map(Box::new);
        self.commands.extend(update.map(Command::UpdateArguments));
    }

    async fn yield_periodically(&mut self) {
        self.looked_up += 1;
        if self.looked_up.is_multiple_of(CHUNK_SIZE) {
            tokio::task::yield_now().await;
        }
    }
}

//! Applies committed metadata log entries to the table.
//!
//! The metadata state machine calls [`Table::apply`] once per entry, in log order. Each command
//! yields one outcome, plus record changes to persist and events for the rest of the node. Queue
//! ids are derived from the log index and the position in the entry, so all nodes assign identical
//! ids.

use crate::command::import;
use crate::sweep::HiddenRecords;
use crate::table::Table;
use std::borrow::Cow;
use std::collections::BTreeMap;
use warren_model::change::Attribution;
use warren_model::command::QueueLocation;
use warren_model::{
    Command, CommandOutcome, Definition, FeatureLevel, NodeId, QueueId, Refusal, ShardId,
};

/// Maximum number of queue ids that one log entry can assign.
const QUEUE_IDS_PER_ENTRY: usize = 1 << 16;

/// Side effects of applying entries. [`Table::apply`] only appends, so one value can collect the
/// effects of several entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplyOutput {
    /// Record changes in the order they were made. A key may occur more than once.
    pub changes: Vec<RecordChange>,
    /// Events for other subsystems to handle.
    pub events: Vec<TableEvent>,
    /// For each command, the range of `changes` that it made.
    pub changes_by_command: Vec<std::ops::Range<usize>>,
    /// The records that commands have hidden, by the command's position.
    pub(crate) hidden: BTreeMap<usize, HiddenRecords>,
    /// How many of a command's first changes removed hidden records, by the command's position.
    swept: BTreeMap<usize, usize>,
}

impl ApplyOutput {
    /// Returns whether objects were deleted whose records are not among [`Self::changes`].
    pub fn has_hidden_records(&self) -> bool {
        !self.hidden.is_empty()
    }

    /// Returns how many of the first changes of the command at `position` removed objects that another
    /// command had deleted.
    pub fn swept_by(&self, position: usize) -> usize {
        self.swept.get(&position).copied().unwrap_or(0)
    }

    /// Returns the records that the current command has hidden.
    pub(crate) fn hidden_records(&mut self) -> &mut HiddenRecords {
        self.hidden
            .entry(self.changes_by_command.len())
            .or_default()
    }
}

/// A write or deletion of one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordChange {
    /// The record's key.
    pub key: Vec<u8>,
    /// The new value, or `None` if the record was deleted.
    pub value: Option<Vec<u8>>,
    /// The value before the change, or `None` if the record is new.
    pub previous: Option<Vec<u8>>,
}

/// A table change that other subsystems must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableEvent {
    /// A queue was created.
    QueueCreated {
        /// The queue's id.
        id: QueueId,
        /// The shard or node that stores the queue's messages.
        place: QueueLocation,
    },
    /// A queue was deleted. Its messages must be dropped and its consumers cancelled.
    QueueDeleted {
        /// The queue's id.
        id: QueueId,
        /// The queue's virtual host.
        vhost: String,
        /// The queue's name.
        name: String,
        /// The shard or node that stored the queue's messages.
        place: QueueLocation,
    },
    /// A non-durable or exclusive queue was lost with a node. Its `QueueDeleted` event follows.
    QueueLost {
        /// The queue's id.
        id: QueueId,
        /// The queue's virtual host.
        vhost: String,
        /// The queue's name.
        name: String,
        /// The node's name, or `None` if all nodes had stopped.
        node: Option<String>,
        /// Whether the queue belonged to one connection.
        is_exclusive: bool,
    },
    /// A restart of all nodes deletes a non-durable exchange. Its `ExchangeDeleted` event follows.
    ExchangeLost {
        /// The exchange's virtual host.
        vhost: String,
        /// The exchange's name.
        name: String,
        /// Whether it was the source of a binding to a durable queue or to another exchange.
        was_bound: bool,
    },
    /// A client has declared a silent node's queue on another node. The queue's deletion follows.
    QueueTakenOver {
        /// The queue's id.
        id: QueueId,
        /// The queue's name.
        name: String,
        /// The silent node. If it returns, it must close the connections that used the queue.
        node: NodeId,
        /// The owner of an exclusive queue.
        owner: Option<warren_model::SessionId>,
    },
    /// An exchange was deleted.
    ExchangeDeleted {
        /// The exchange's virtual host.
        vhost: String,
        /// The exchange's name.
        name: String,
    },
    /// A virtual host was deleted, and its connections must be closed. The events for the queues and
    /// exchanges of a large one follow in later entries.
    VhostDeleted {
        /// The virtual host's name.
        name: String,
    },
    /// A node joined, left or changed state, so the placement ring must be rebuilt.
    MembersChanged {
        /// The new ring epoch.
        epoch: u64,
    },
    /// A user and its permissions were deleted. The user's connections must be closed.
    UserDeleted {
        /// The user's name.
        name: String,
    },
    /// A user or its permissions changed, so sessions must drop their cached permissions.
    UserChanged {
        /// The user's name.
        name: String,
    },
    /// A user was recorded as the declarer of a binding. Its permission may have ended since the check.
    BindingDeclared {
        /// The user's name.
        user: String,
        /// The binding's virtual host.
        vhost: String,
    },
    /// A user or virtual host limit changed. Nodes may have to start exchanging connection counts.
    LimitsChanged,
    /// The settings of some queues must be recomputed, for example because a policy changed.
    QueueSettingsChanged {
        /// Those queues, with their locations.
        queues: Vec<(QueueId, warren_model::command::QueueLocation)>,
    },
    /// The feature level rose, so the settings of all queues must be recomputed.
    LevelRaised,
    /// The state of a shovel or federation upstream changed.
    LinksChanged,
    /// A shard's preferred leader was changed.
    ShardMoved {
        /// The shard.
        shard: ShardId,
        /// The previous override, or `None` if the shard followed the placement ring.
        from: Option<NodeId>,
        /// The new preferred leader.
        to: NodeId,
    },
    /// The replica placement of one or more shards changed, or an input of the placement did.
    ShardsPlaced,
    /// A store or an exchange with a history was deleted, so the messages of its queue must be dropped.
    HistoryDeleted {
        /// The history queue's id.
        id: QueueId,
    },
    /// A new binding waits for the history of its exchange.
    ReplayNeeded,
    /// The record of an MQTT connection was written or deleted, or a will of its client id is gone.
    MqttClientChanged {
        /// The connection.
        session: warren_model::SessionId,
    },
    /// A consumer group changed. The session of its active member must check whether that member
    /// has gained the turn, or must give it up.
    ConsumerGroupChanged {
        /// That session.
        active: warren_model::SessionId,
    },
}

/// Returns the definitions that an import, an apply or an undo sets, or `None` for another command.
pub fn created_definitions(command: &Command) -> Option<Cow<'_, [Definition]>> {
    if let Command::Import { definitions } = command {
        Some(definitions.into())
    } else if let Command::Apply(change) = command {
        Some(change.put.as_slice().into())
    } else if let Command::Undo(undo) = command {
        Some(crate::changes::undo::restored_definitions(undo).into())
    } else {
        None
    }
}

impl Table {
    /// Applies the commands of one log entry in order and returns one outcome per command. The
    /// result depends only on the table and the entry.
    ///
    /// An import that needs more queue ids than the entry has left yields [`CommandOutcome::Retry`].
    ///
    /// # Panics
    /// If `index` is not greater than [`Table::index`], or the entry has more than 65536 commands.
    /// Either would make queue ids collide.
    pub fn apply(
        &mut self,
        index: u64,
        commands: &[Command],
        applied: &mut ApplyOutput,
    ) -> Vec<CommandOutcome> {
        self.apply_attributed(index, commands, &[], applied)
    }

    /// Like [`Self::apply`], with the attribution of each command.
    ///
    /// # Panics
    /// Like [`Self::apply`].
    pub fn apply_attributed(
        &mut self,
        index: u64,
        commands: &[Command],
        attributions: &[Option<Attribution>],
        applied: &mut ApplyOutput,
    ) -> Vec<CommandOutcome> {
        assert!(
            index > self.index,
            "cannot apply log index {index} after {}: entries must be applied once and in order",
            self.index
        );
        assert!(
            commands.len() <= QUEUE_IDS_PER_ENTRY,
            "entry has {} commands, but the maximum is 65536",
            commands.len()
        );
        self.index = index;
        // Each command reserves one queue id. Imports share the remaining ids.
        let (mut next, mut spare) = (0u16, QUEUE_IDS_PER_ENTRY - commands.len());
        let mut outcomes = Vec::with_capacity(commands.len());
        for (position, command) in commands.iter().enumerate() {
            let first_change = applied.changes.len();
            let freed = self.remove_predecessors(command, applied);
            if let swept @ 1.. = applied.changes.len() - first_change {
                applied
                    .swept
                    .insert(applied.changes_by_command.len(), swept);
            }
            outcomes.push(if let Err(refusal) = freed {
                CommandOutcome::Refused(refusal)
            } else if let Some(definitions) = &created_definitions(command) {
                let queues = import::queue_count(definitions, self.level());
                if queues > spare {
                    CommandOutcome::Retry
                } else {
                    let first = next;
                    spare -= queues;
                    next = next.wrapping_add(queues as u16);
                    if let Command::Undo(undo) = command {
                        self.undo(undo, first, definitions, applied)
                    } else if let Command::Apply(change) = command {
                        self.apply_topology(change, first, applied)
                    } else {
                        self.import(index, first, definitions, applied)
                    }
                }
            } else {
                self.apply_one(QueueId::new(index, next), command, applied)
            });
            if let Some(Some(by)) = attributions.get(position)
                && outcomes.last() == Some(&CommandOutcome::Done)
            {
                self.record_declarer(command, &by.origin, applied);
            }
            // Not part of `delete_user`, with which a refused import also removes its new users.
            if let Command::DeleteUser { name } = command {
                self.mark_deleted_author(name, applied);
                self.erase_deleted_declarer(name, applied);
                self.erase_exposures_if(|binding| binding.user == *name, applied);
            }
            applied
                .changes_by_command
                .push(first_change..applied.changes.len());
            next = next.wrapping_add(1);
        }
        self.report_policy_changes(applied);
        outcomes
    }

    /// Applies a command without [`created_definitions`]. If the command creates a queue, `id`
    /// becomes its id.
    pub(crate) fn apply_one(
        &mut self,
        id: QueueId,
        command: &Command,
        applied: &mut ApplyOutput,
    ) -> CommandOutcome {
        let result = match command {
            Command::BootstrapCluster { cluster, shards } => {
                self.bootstrap_cluster(*cluster, *shards, applied)
            }
            Command::NodeUp(up) => self.node_up(up, applied),
            Command::NodeDown { node, incarnation } => self.node_down(*node, *incarnation, applied),
            Command::NodeForgotten { node } => self.node_forgotten(*node, applied),
            Command::DrainNode { node, draining } => self.drain_node(*node, *draining, applied),
            Command::MoveShard { shard, to } => {
                return self
                    .move_shard(*shard, *to, applied)
                    .unwrap_or_else(CommandOutcome::Refused);
            }
            Command::PlaceShards { placements } => self.place_shards(placements, applied),
            Command::Ring(command) => self.change_ring(command, applied),
            Command::PutVhost { name } => self.put_vhost(name, applied),
            Command::DeleteVhost { name } => self.delete_vhost(name, applied),
            Command::PutUser(user) => self.put_user(user, applied),
            Command::DeleteUser { name } => self.delete_user(name, applied),
            Command::SetPermission(permission) => self.set_permission(permission, applied),
            Command::ClearPermission { user, vhost } => self.clear_permission(user, vhost, applied),
            Command::DeclareExchange(declare) => self
                .check_history_bound(declare)
                .and_then(|()| self.declare_exchange(declare, applied))
                .map(|()| self.create_history(id, declare, applied)),
            Command::DeleteExchange {
                vhost,
                name,
                if_unused,
            } => self.delete_exchange_command(vhost, name, *if_unused, applied),
            Command::DeclareQueue(declare) => {
                return self
                    .check_declared_bound(declare)
                    .and_then(|()| self.declare_queue(id, declare, applied))
                    .unwrap_or_else(CommandOutcome::Refused);
            }
            Command::DeleteQueue {
                vhost,
                name,
                only,
                session,
            } => {
                return self
                    .delete_queue_command(vhost, name, *only, *session, applied)
                    .unwrap_or_else(CommandOutcome::Refused);
            }
            Command::UpdateArguments(update) => self.update_arguments(update, applied),
            Command::Bind(binding) => self.bind(binding, applied),
            Command::Unbind(binding) => self.unbind(binding, applied),
            Command::SessionClosed { session } => self.session_closed(*session, applied),
            Command::PutPolicy(policy) => self
                .check_policy_bound(policy)
                .and_then(|()| self.put_policy(policy, applied)),
            Command::DeletePolicy {
                vhost,
                operator,
                name,
            } => self.delete_policy(vhost, *operator, name, applied),
            Command::PutGlobalParameter { name, value } => self.put_global(name, value, applied),
            Command::DeleteGlobalParameter { name } => self.delete_global(name, applied),
            Command::SetTopicPermission(permission) => {
                self.set_topic_permission(permission, applied)
            }
            Command::ClearTopicPermissions {
                user,
                vhost,
                exchange,
            } => self.clear_topic_permissions(user, vhost, exchange.as_deref(), applied),
            Command::SetVhostDetails { vhost, details } => {
                self.set_vhost_details(vhost, details, applied)
            }
            Command::PutParameter { parameter, value } => {
                self.put_parameter(parameter, value, applied)
            }
            Command::DeleteParameter(parameter) => self.delete_parameter(parameter, applied),
            Command::ChangeLink(change) => self.change_link(change, applied),
            Command::Authored(authored) => self.apply_authored(authored, applied),
            Command::SetVhostLimit {
                vhost,
                limit,
                value,
            } => self.set_vhost_limit(vhost, *limit, *value, applied),
            Command::SetUserLimit { user, limit, value } => {
                self.set_user_limit(user, *limit, *value, applied)
            }
            Command::RaiseLevel { level } => {
                self.raise_feature_level(FeatureLevel(*level), applied);
                Ok(())
            }
            Command::Barrier => Ok(()),
            Command::CreateStore(create) => self.create_store(id, create, applied),
            Command::Replay(step) => {
                self.apply_replay_step(step, applied);
                Ok(())
            }
            Command::Sweep(command) => {
                self.apply_sweep(command, applied);
                Ok(())
            }
            Command::RecordExposures(exposures) => {
                self.record_exposures(exposures, applied);
                Ok(())
            }
            Command::ChangeMqttClient(change) => self.change_mqtt_client(change, applied),
            Command::ChangeConsumerGroup(change) => self.change_consumer_group(change, applied),
            // The state machine removes every wrapper that is well formed.
            Command::Attributed(_) => Err(Refusal::precondition_failed("malformed command")),
            Command::Import { .. } | Command::Undo(_) | Command::Apply(_) => {
                unreachable!("`apply` handles these because it allocates their queue ids")
            }
        };
        if let Command::NodeUp(_) | Command::NodeDown { .. } | Command::NodeForgotten { .. } =
            command
        {
            self.reassign_links(applied);
        }
        result.map_or_else(CommandOutcome::Refused, |()| CommandOutcome::Done)
    }
}

//! Converts the table to records and back. Used for Raft snapshots and for loading a node's storage
//! at startup.
//!
//! Indexes are not stored. They are rebuilt by the functions that `apply` uses.
//!
//! Cost: restoring a million bindings takes one or two seconds, mostly to hash records for the
//! digest.

use crate::arguments;
use crate::exchange::Exchange;
use crate::record::{self, BindingKey, Record, RoutingRecordError};
use crate::sweep::EndKind;
use crate::table::Table;
use crate::table::bindings::{BindingList, DestinationSlot, ListHead};
use crate::table::digest::Digest;
use crate::table::queue::Queue;

const NO_USER: &str = "its user is missing";

/// Rebuilds a table like [`Table::restore`], one record at a time, so that the records need no copy.
#[derive(Debug, Default)]
pub struct TableLoader {
    table: Table,
    /// The greatest key so far.
    last_key: Vec<u8>,
    /// Reported last, so that the caller's checksum detects damage first.
    failure: Option<RoutingRecordError>,
}

impl TableLoader {
    /// Adds the next record in the order of the keys.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        if self.failure.is_none() {
            self.failure = self.try_add(key, value).err();
        }
    }

    /// Returns the table as of log index `index`.
    ///
    /// # Errors
    /// As for [`Table::restore`].
    pub fn finish(mut self, index: u64) -> Result<Table, RoutingRecordError> {
        self.failure.map_or(Ok(()), Err)?;
        self.table.index = index;
        self.table.recompile_policies();
        Ok(self.table)
    }

    fn try_add(&mut self, key: &[u8], value: &[u8]) -> Result<(), RoutingRecordError> {
        let is_new_key = *key > *self.last_key;
        if is_new_key {
            key.clone_into(&mut self.last_key);
        }
        let loaded = self.table.load(Record::decode(key, value)?, is_new_key);
        loaded.map_err(|reason| RoutingRecordError::Inconsistent {
            key: key.escape_ascii().to_string(),
            reason,
        })?;
        self.table.update_digests(key, value, Digest::add);
        Ok(())
    }
}

impl Table {
    /// Returns the key of the record that holds the cluster's id.
    #[must_use]
    pub fn cluster_record_key() -> Vec<u8> {
        record::cluster_key()
    }

    /// Returns all records, sorted by key. They include the hidden ones and their marks.
    pub fn records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let cluster = self
            .cluster
            .iter()
            .map(|(id, shards)| (record::cluster_key(), record::cluster_value(*id, *shards)));
        let epoch =
            (self.epoch > 0).then(|| (record::epoch_key(), record::number_value(self.epoch)));
        let nodes = self
            .members
            .iter()
            .map(|node| (record::node_key(node.id), record::node_value(node)));
        let shards = self
            .shard_overrides
            .iter()
            .map(|(shard, node)| (record::shard_key(*shard), record::shard_value(*node)));
        let placements = self.placements.iter().map(|(shard, placed)| {
            (
                record::placement_key(*shard),
                record::placement_value(placed),
            )
        });
        let draining = self
            .members
            .draining()
            .map(|node| (record::draining_key(node), record::empty_value()));
        let level = self
            .level
            .map(|level| (record::level_key(), record::level_value(level)));
        let users = self
            .users()
            .map(|user| (record::user_key(&user.name), record::user_value(user)));
        let vhosts = self
            .vhost_numbers
            .keys()
            .map(|name| (record::vhost_key(name), record::empty_value()));
        let permissions = self.permissions().map(|permission| {
            (
                record::permission_key(&permission.user, &permission.vhost),
                record::permission_value(permission),
            )
        });
        cluster
            .chain(epoch)
            .chain(nodes)
            .chain(shards)
            .chain(users)
            .chain(vhosts)
            .chain(permissions)
            .chain(self.topology_records())
            .chain(self.policy_records())
            .chain(self.global_records())
            .chain(self.topic_permission_records())
            .chain(placements)
            .chain(draining)
            .chain(self.limit_records())
            .chain(self.vhost_details_records())
            .chain(self.parameter_records())
            .chain(level)
            .chain(self.ring.records())
            .chain(self.history_records())
            .chain(self.ring.former_member_records())
            .chain(self.ring.lagging_records())
            .chain(self.link_records())
            .chain(self.author_records())
            .chain(self.link_progress_records())
            .chain(self.vhost_creation_records())
            .chain(self.previous_argument_records())
            .chain(self.store_records())
            .chain(self.consumer_group_records())
            .chain(self.ring.exchange_keeper_records())
            .chain(self.sweep_records())
            .chain(self.mqtt_clients.records())
            .chain(self.declarer_records())
            .chain(self.exposure_records())
            .chain(self.exemption_records())
    }

    fn topology_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let numbers = || self.vhost_numbers.values().copied();
        let exchanges = numbers().flat_map(|number| {
            let vhost = &self.vhosts[number];
            self.stored_ends(EndKind::Exchange, number)
                .map(|(name, slot)| {
                    (
                        record::exchange_key(&vhost.name, name),
                        self.exchanges[*slot].to_value(),
                    )
                })
        });
        let queues = numbers().flat_map(|number| {
            let vhost = &self.vhosts[number];
            self.stored_ends(EndKind::Queue, number)
                .map(|(name, slot)| {
                    (
                        record::queue_key(&vhost.name, name),
                        record::queue_value(&self.queues[*slot].as_record()),
                    )
                })
        });
        let bindings = self.stored_bindings();
        exchanges
            .chain(queues)
            .chain(bindings.map(|number| (self.binding_record_key(number), record::empty_value())))
    }

    /// Returns the slots of all bindings, including the hidden ones, in the order of their records.
    pub(crate) fn stored_bindings(&self) -> impl Iterator<Item = u32> + '_ {
        let vhosts = self.vhost_numbers.values();
        let sources = vhosts.flat_map(|number| self.stored_ends(EndKind::Exchange, *number));
        sources.flat_map(|(_, slot)| {
            let head = self.exchanges[*slot].outgoing.head;
            self.sort_bindings(
                self.bindings
                    .iter_stored(BindingList::Source, head)
                    .collect(),
            )
        })
    }

    /// Rebuilds the table as of log index `index` from `records`, which must be sorted by key.
    ///
    /// # Errors
    /// If a record is corrupt, has an unknown version, is a duplicate, or refers to a record that
    /// does not precede it.
    pub fn restore(
        records: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
        index: u64,
    ) -> Result<Self, RoutingRecordError> {
        let mut loader = TableLoader::default();
        records.for_each(|(key, value)| loader.add(&key, &value));
        loader.finish(index)
    }

    /// Adds a stored record, or returns why it is inconsistent with the table. With `is_new_key`, it
    /// cannot be a duplicate, which saves three lookups for a binding.
    fn load(&mut self, record: Record<'_>, is_new_key: bool) -> Result<(), &'static str> {
        match record {
            Record::Cluster { id, shards } => {
                reject_duplicate(self.cluster.replace((id, shards)).is_some())
            }
            Record::Epoch(epoch) => reject_duplicate(std::mem::replace(&mut self.epoch, epoch) > 0),
            Record::Level(level) => reject_duplicate(self.level.replace(level).is_some()),
            Record::Node(node) => self.members.load(node),
            Record::Shard(shard, node) => {
                reject_duplicate(self.shard_overrides.insert(shard, node).is_some())
            }
            Record::Placement(shard, placed) => {
                reject_duplicate(self.placements.insert(shard, placed).is_some())
            }
            Record::Ring(record) => reject_duplicate(self.ring.load(record)),
            Record::Draining(node) => {
                self.node(node).ok_or("its node is missing")?;
                reject_duplicate(!self.members.set_draining(node, true))
            }
            Record::User(user) => reject_duplicate(self.accounts.put_user(user).is_some()),
            Record::Vhost(name) => {
                reject_duplicate(self.find_vhost(&name).is_some())?;
                self.index_vhost(&name);
                Ok(())
            }
            Record::Permission(permission) => {
                let before = self.accounts.grant(permission).map_err(|_| NO_USER)?;
                reject_duplicate(before.is_some())
            }
            Record::Exchange(declare) => {
                let number = self.loaded_vhost(&declare.vhost)?;
                reject_duplicate(
                    self.find_exchange(number, declare.name.as_bytes())
                        .is_some(),
                )?;
                let exchange = Exchange::declared(number, &declare).map_err(
                    |_| "this release does not support the exchange's type or arguments",
                )?;
                self.index_exchange(exchange);
                Ok(())
            }
            Record::Queue { vhost, name, queue } => {
                let number = self.loaded_vhost(&vhost)?;
                reject_duplicate(
                    self.find_queue(number, name.as_bytes()).is_some()
                        || self.find_queue_id(queue.id).is_some(),
                )?;
                self.index_queue(Queue {
                    id: queue.id,
                    place: queue.place,
                    vhost: number,
                    name: name.into(),
                    durable: queue.durable,
                    auto_delete: queue.auto_delete,
                    exclusive: queue.exclusive,
                    arguments: queue.arguments.into(),
                    group_size: 0,
                    incoming: ListHead::default(),
                });
                Ok(())
            }
            Record::Binding(binding) => self.load_binding(&binding, is_new_key),
            Record::Declarer(binding, user) => self.load_declarer(&binding, &user),
            Record::Exemption(queue, bytes) => self.load_exemption(queue, bytes),
            Record::Exposure(exposure) => self.load_exposure(exposure),
            Record::History {
                vhost,
                exchange,
                id,
                shard,
            } => self
                .index_history(&vhost, &exchange, id, shard)
                .ok_or("it is a duplicate, or its exchange has no history"),
            Record::Store {
                vhost,
                store,
                id,
                shard,
            } => self
                .index_store(&vhost, store, id, shard)
                .ok_or("it is a duplicate, or its virtual host is missing"),
            Record::Replay(binding, round) => self
                .load_replay(&binding, round)
                .ok_or("it is a duplicate, or its binding is missing"),
            Record::LinkProgress(parameter, progress) => {
                if self.links.state(&parameter).is_none() {
                    return Err("its link was never started");
                }
                if progress == crate::LinkProgress::default() {
                    return Err("it is empty");
                }
                reject_duplicate(
                    self.links
                        .set_progress(&parameter, Some(progress))
                        .is_some(),
                )
            }
            Record::MqttClient(session, client) => self.mqtt_clients.load(session, client),
            Record::ConsumerGroup(group) => self.load_consumer_group(group),
            Record::Hidden(vhost, end) => self.load_hidden(&vhost, end),
            Record::SweepStep(step) => {
                reject_duplicate(self.hidden.replace_step(Some(step)).is_some())
            }
            Record::Policy(policy) => self.load_policy(policy),
            Record::TopicPermission(permission) => {
                let before = self.accounts.grant_topic(permission).map_err(|_| NO_USER)?;
                reject_duplicate(before.is_some())
            }
            Record::VhostLimits(vhost, limits) => {
                let number = self.loaded_vhost(&vhost)?;
                let before = std::mem::replace(&mut self.vhosts[number].limits, limits);
                reject_duplicate(!before.is_empty())
            }
            Record::UserLimits(user, limits) => {
                let before = self
                    .accounts
                    .set_limits(&user, limits)
                    .map_err(|_| NO_USER)?;
                reject_duplicate(!before.is_empty())
            }
            Record::VhostDetails(vhost, details) => self.load_vhost_details(&vhost, details),
            Record::VhostCreation(vhost, index) => self.load_vhost_creation(&vhost, index),
            Record::PreviousArguments(vhost, target, arguments) => {
                self.load_previous_arguments(&vhost, &target, arguments)
            }
            Record::Parameter(parameter, value) => {
                self.loaded_vhost(&parameter.vhost)?;
                reject_duplicate(self.parameters.insert(parameter, value).is_some())
            }
            Record::Link(parameter, state) => {
                if self.parameter(&parameter).is_none() {
                    return Err("its parameter is missing");
                }
                reject_duplicate(self.links.set_state(&parameter, Some(state)).is_some())
            }
            Record::Author(key, authorship) => {
                if self.authored_value_hash(&key).is_none() {
                    return Err("its parameter or policy is missing");
                }
                reject_duplicate(self.links.set_author(&key, Some(authorship)).is_some())
            }
            Record::Global { name, value } => {
                reject_duplicate(self.globals.insert(name, value).is_some())
            }
        }
    }

    pub(crate) fn loaded_vhost(&self, name: &str) -> Result<u32, &'static str> {
        self.find_vhost(name).ok_or("its virtual host is missing")
    }

    fn load_binding(
        &mut self,
        binding: &BindingKey<'_>,
        is_new_key: bool,
    ) -> Result<(), &'static str> {
        let vhost = self.loaded_vhost(&binding.vhost)?;
        let source = self
            .find_exchange(vhost, binding.source.as_bytes())
            .ok_or("its source is missing")?;
        let name = binding.destination.as_bytes();
        let destination = match binding.to_exchange {
            false => self.find_queue(vhost, name).map(DestinationSlot::queue),
            true => self
                .find_exchange(vhost, name)
                .map(DestinationSlot::exchange),
        };
        let destination = destination.ok_or("its destination is missing")?;
        let arguments =
            arguments::parse(&binding.arguments).map_err(|_| "its arguments are malformed")?;
        if !arguments.is_empty() && arguments::canonical(arguments) != *binding.arguments {
            return Err("its arguments are not in canonical order");
        }
        self.exchanges[source]
            .matcher
            .check_binding(&binding.key, arguments)
            .map_err(|_| "it is not valid for its exchange's type")?;
        if !is_new_key
            && let (Some(key), Some(arguments)) = (
                self.names.find(&binding.key),
                self.names.find(&binding.arguments),
            )
            && self
                .bindings
                .find(source, destination, key, arguments)
                .is_some()
        {
            return Err("it is a duplicate");
        }
        self.index_binding(source, destination, &binding.key, &binding.arguments);
        Ok(())
    }
}

pub(crate) fn reject_duplicate(existed: bool) -> Result<(), &'static str> {
    if existed {
        return Err("it is a duplicate");
    }
    Ok(())
}

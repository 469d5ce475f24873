//! The [`Table`] type: its definitions, its indexes, and the basic lookups that the other modules
//! build on.
//!
//! Every change to a record must go through `update_record`, or its shorthands `put` and `erase`.
//! It updates the digest and reports the change for storage.

pub(crate) mod accounts;
mod backed_up;
pub(crate) mod binding_id;
pub(crate) mod binding_scan;
pub(crate) mod bindings;
pub(crate) mod change_counts;
pub(crate) mod declarers;
pub(crate) mod dependencies;
pub(crate) mod digest;
pub(crate) mod exposures;
pub(crate) mod forbidden_routes;
pub(crate) mod hash;
pub(crate) mod links;
pub(crate) mod members;
pub(crate) mod names;
pub(crate) mod queue;
pub(crate) mod ring;
pub(crate) mod slab;
pub(crate) mod split_table;
pub(crate) mod view;

use crate::command::apply::{ApplyOutput, RecordChange};
use crate::command::members::PlacementRecord;
use crate::exchange::Exchange;
use crate::policy::Policies;
use crate::sweep::HiddenObjects;
use crate::table::accounts::Accounts;
use crate::table::bindings::{Bindings, DestinationSlot};
use crate::table::digest::Digest;
use crate::table::links::Links;
use crate::table::members::Members;
use crate::table::names::Interner;
use crate::table::queue::Queue;
use crate::table::ring::RingState;
use crate::table::slab::Slab;
use crate::table::split_table::SplitTable;
use crate::text;
use crate::vhost::creation::VhostCreation;
use crate::vhost::limits::Limits;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::command::{ParameterKey, QueueLocation, VhostDetails, VhostLimit};
use warren_model::{FeatureLevel, Incarnation, NodeId, QueueId, Refusal, SessionId, ShardId};

/// The replicated routing table of one node.
///
/// Clones are independent, and stay equal if they apply the same entries. They share the memory of their
/// bindings, queues and exchanges page by page. A clone copies the pages that it changes, and the ids of
/// all exclusive and in-memory queues.
#[derive(Clone, Debug, Default)]
pub struct Table {
    pub(crate) index: u64,
    pub(crate) epoch: u64,
    /// The cluster's feature level, or `None` if it has never been raised.
    pub(crate) level: Option<FeatureLevel>,
    pub(crate) digest: Digest,
    /// The digest of the records that a backup depends on.
    backup_digest: Digest,
    /// The cluster's id, set at bootstrap, and its shard count.
    pub(crate) cluster: Option<(u128, u16)>,
    pub(crate) members: Members,
    /// Preferred shard leaders that override the placement ring.
    pub(crate) shard_overrides: BTreeMap<ShardId, NodeId>,
    pub(crate) placements: BTreeMap<ShardId, PlacementRecord>,
    pub(crate) ring: RingState,
    pub(crate) accounts: Accounts,
    /// Virtual host parameters and their JSON values.
    pub(crate) parameters: BTreeMap<ParameterKey, String>,
    pub(crate) links: Links,
    pub(crate) globals: BTreeMap<String, String>,
    pub(crate) default_limits: crate::vhost::default_limits::CachedDefaultLimits,
    /// Includes the hidden virtual hosts.
    pub(crate) vhost_numbers: BTreeMap<Arc<str>, u32>,
    pub(crate) vhosts: Slab<Vhost, 1>,
    pub(crate) exchanges: Slab<Exchange, 4>,
    pub(crate) exchange_index: SplitTable<u32>,
    pub(crate) queues: Slab<Queue>,
    pub(crate) queue_index: SplitTable<u32>,
    pub(crate) queue_ids: SplitTable<u32>,
    /// Exclusive queues by owning session. Sorted, so that the sessions of one incarnation form a
    /// range.
    pub(crate) session_queues: BTreeMap<SessionId, BTreeSet<QueueId>>,
    /// Queues stored in a node's memory, by incarnation.
    pub(crate) memory_queues: BTreeMap<(NodeId, Incarnation), BTreeSet<QueueId>>,
    /// The number of queues that request each `(shard, replica count)`.
    pub(crate) group_sizes: BTreeMap<(ShardId, u32), u32>,
    /// The slot of each exchange that has a history, by the id of its history queue.
    pub(crate) histories: BTreeMap<QueueId, u32>,
    pub(crate) stores: crate::history::stores::Stores,
    /// The histories that some binding has yet to receive.
    pub(crate) pending_replays: BTreeSet<QueueId>,
    /// The single active consumer groups of streams, by stream and name.
    pub(crate) consumer_groups: BTreeMap<(QueueId, String), crate::ConsumerGroup>,
    /// The arguments of updated queues and exchanges before their last update, by their record keys.
    pub(crate) previous_arguments: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) mqtt_clients: crate::command::mqtt_clients::MqttClients,
    pub(crate) group_members: crate::command::mqtt_groups::GroupMembers,
    pub(crate) names: Interner,
    pub(crate) bindings: Bindings,
    pub(crate) declarers: declarers::Declarers,
    pub(crate) exposures: exposures::Exposures,
    /// The bytes of streams and histories that do not count towards `max-bytes`.
    pub(crate) exemptions: BTreeMap<QueueId, u64>,
    pub(crate) change_counts: change_counts::ChangeCounts,
    pub(crate) changed_patterns: crate::policy::affected::ChangedPatterns,
    pub(crate) hidden: HiddenObjects,
}

/// A virtual host, with the slots of its exchanges and queues sorted by name.
#[derive(Clone, Debug)]
pub(crate) struct Vhost {
    pub name: Arc<str>,
    pub exchanges: BTreeMap<Arc<str>, u32>,
    pub queues: BTreeMap<Arc<str>, u32>,
    pub policies: Policies,
    pub limits: Limits<VhostLimit>,
    pub details: VhostDetails,
    pub creation: VhostCreation,
}

fn name_hash(vhost: u32, name: &[u8]) -> u64 {
    hash::mix(hash::bytes(name) ^ u64::from(vhost))
}

/// Sets the replica count that `queue` requests and updates the per-shard counts in `sizes`.
pub(crate) fn set_group_size(
    sizes: &mut BTreeMap<(ShardId, u32), u32>,
    queue: &mut Queue,
    group_size: u32,
) {
    let QueueLocation::Shard(shard) = queue.place else {
        return;
    };
    let before = std::mem::replace(&mut queue.group_size, group_size);
    if group_size > 0 {
        *sizes.entry((shard, group_size)).or_default() += 1;
    }
    if let Some(queues) = sizes.get_mut(&(shard, before)) {
        *queues -= 1;
        if *queues == 0 {
            sizes.remove(&(shard, before));
        }
    }
}

fn id_hash(id: QueueId) -> u64 {
    hash::mix(id.0)
}

impl Table {
    /// Creates an empty table at index 0, with no cluster and no virtual hosts.
    pub fn new() -> Self {
        Self::default()
    }

    /// Index of the last log entry applied.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Advances the applied index past an entry without commands, such as a blank entry or a Raft
    /// membership change.
    ///
    /// # Panics
    /// If `index` is less than the current index.
    pub fn set_index(&mut self, index: u64) {
        assert!(
            index >= self.index,
            "cannot move to log index {index} after {}: entries must be applied in order",
            self.index
        );
        self.index = index;
    }

    /// Returns the sum of the hashes of all records. Tables with equal records have equal digests,
    /// regardless of their history.
    pub fn digest(&self) -> [u8; 32] {
        self.digest.to_bytes()
    }

    /// Returns the ring epoch, which increases whenever membership, shard placement or a preferred
    /// leader changes.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the cluster's feature level, which all nodes support. It never decreases.
    pub fn level(&self) -> FeatureLevel {
        self.level.unwrap_or(FeatureLevel::FIRST)
    }

    /// Returns the largest replica count that any queue in `shard` requests through
    /// `x-quorum-initial-group-size` or the policy key `target-group-size`, or 0 if none does.
    pub fn group_size(&self, shard: ShardId) -> u32 {
        let of_shard = self.group_sizes.range((shard, 0)..=(shard, u32::MAX));
        of_shard.last().map_or(0, |((_, size), _)| *size)
    }

    /// Returns the number of bindings in all virtual hosts.
    pub fn binding_count(&self) -> usize {
        self.bindings.len() - self.binding_count_of_hidden_vhosts()
    }

    /// Returns the number of bindings whose source is `exchange`.
    pub fn source_binding_count(&self, vhost: &str, exchange: &str) -> usize {
        self.find_vhost(vhost)
            .and_then(|number| self.find_exchange(number, exchange.as_bytes()))
            .map_or(0, |slot| self.exchanges[slot].outgoing.len as usize)
    }

    /// Returns the number of bindings in a virtual host. This visits its exchanges.
    pub fn binding_count_of(&self, vhost: &str) -> usize {
        self.find_vhost(vhost)
            .map_or(0, |number| self.binding_count_in(number))
    }

    pub(crate) fn binding_count_in(&self, vhost: u32) -> usize {
        let slots = self.vhosts[vhost].exchanges.values();
        slots
            .map(|slot| self.exchanges[*slot].outgoing.len as usize)
            .sum()
    }

    /// Returns the number of queues in all virtual hosts.
    pub fn queue_count(&self) -> usize {
        self.queues.len() - self.histories.len() - self.stores.len() - self.hidden_queue_count()
    }

    #[inline]
    pub(crate) fn find_vhost(&self, name: &str) -> Option<u32> {
        self.stored_vhost(name)
            .filter(|number| !self.hidden.has_vhost(*number))
    }

    pub(crate) fn vhost(&self, name: &str) -> Result<u32, Refusal> {
        self.find_vhost(name).ok_or_else(|| text::no_vhost(name))
    }

    #[inline]
    pub(crate) fn find_exchange(&self, vhost: u32, name: &[u8]) -> Option<u32> {
        let is_match = |slot: &u32| {
            let exchange = &self.exchanges[*slot];
            exchange.vhost == vhost && exchange.name.as_bytes() == name
        };
        self.exchange_index
            .find(name_hash(vhost, name), is_match)
            .copied()
    }

    #[inline]
    pub(crate) fn find_queue(&self, vhost: u32, name: &[u8]) -> Option<u32> {
        let is_match = |slot: &u32| {
            let queue = &self.queues[*slot];
            queue.vhost == vhost && queue.name.as_bytes() == name
        };
        self.queue_index
            .find(name_hash(vhost, name), is_match)
            .copied()
    }

    #[inline]
    pub(crate) fn find_queue_id(&self, id: QueueId) -> Option<u32> {
        self.queue_ids
            .find(id_hash(id), |slot| self.queues[*slot].id == id)
            .copied()
    }

    pub(crate) fn vhost_name(&self, vhost: u32) -> &Arc<str> {
        &self.vhosts[vhost].name
    }

    pub(crate) fn destination_name(&self, end: DestinationSlot) -> &Arc<str> {
        match (end.as_queue(), end.as_exchange()) {
            (Some(queue), _) => &self.queues[queue].name,
            (None, Some(exchange)) => &self.exchanges[exchange].name,
            (None, None) => unreachable!("a destination is either a queue or an exchange"),
        }
    }

    /// Returns whether this incarnation of a node is up or silent.
    pub fn is_alive(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.live_incarnation(node) == Some(incarnation)
    }

    /// Returns the incarnation of a node that is up or silent.
    pub fn live_incarnation(&self, node: NodeId) -> Option<Incarnation> {
        let member = self.members.get(node).filter(|member| member.is_alive());
        member.map(|member| member.incarnation)
    }

    /// Returns whether a node is in its grace period. See [`crate::NodeRecord::is_silent`].
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.members
            .get(node)
            .is_some_and(|member| member.is_silent)
    }

    /// Returns whether this incarnation of a node is up.
    pub fn is_up(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.members
            .get(node)
            .is_some_and(|member| member.up && member.incarnation == incarnation)
    }

    /// Adds a new exchange, which has no bindings yet, to the indexes.
    pub(crate) fn index_exchange(&mut self, mut exchange: Exchange) -> u32 {
        exchange.policy_alternate = self.vhosts[exchange.vhost]
            .policies
            .alternate(&exchange.name);
        let (vhost, name) = (exchange.vhost, Arc::clone(&exchange.name));
        let slot = self.exchanges.insert(exchange);
        let exchanges = &self.exchanges;
        self.exchange_index
            .insert_unique(name_hash(vhost, name.as_bytes()), slot, |slot| {
                let exchange = &exchanges[*slot];
                name_hash(exchange.vhost, exchange.name.as_bytes())
            });
        self.vhosts[vhost].exchanges.insert(name, slot);
        slot
    }

    /// Removes an exchange from the indexes. It keeps its slot, and may have only hidden bindings.
    pub(crate) fn unindex_exchange(&mut self, slot: u32) {
        let exchange = &self.exchanges[slot];
        debug_assert!(exchange.outgoing.len == 0 && exchange.incoming.len == 0);
        self.exchange_index
            .remove_number(name_hash(exchange.vhost, exchange.name.as_bytes()), slot);
        self.vhosts[exchange.vhost].exchanges.remove(&exchange.name);
    }

    /// Adds a new queue, which has no bindings yet, to the indexes.
    pub(crate) fn index_queue(&mut self, mut queue: Queue) -> u32 {
        let (id, vhost, name) = (queue.id, queue.vhost, Arc::clone(&queue.name));
        if let Some(session) = queue.exclusive {
            self.session_queues.entry(session).or_default().insert(id);
        }
        if let QueueLocation::Node(node, incarnation) = queue.place {
            self.memory_queues
                .entry((node, incarnation))
                .or_default()
                .insert(id);
        }
        self.ring.count_queue(queue.place, 1);
        let policies = &self.vhosts[vhost].policies;
        let group_size = policies.group_size(&name, &queue.arguments, self.level());
        set_group_size(&mut self.group_sizes, &mut queue, group_size);
        let slot = self.queues.insert(queue);
        let queues = &self.queues;
        self.queue_index
            .insert_unique(name_hash(vhost, name.as_bytes()), slot, |slot| {
                let queue = &queues[*slot];
                name_hash(queue.vhost, queue.name.as_bytes())
            });
        self.queue_ids
            .insert_unique(id_hash(id), slot, |slot| id_hash(queues[*slot].id));
        self.vhosts[vhost].queues.insert(name, slot);
        slot
    }

    /// Adds a queue that only lookups by id find.
    pub(crate) fn index_unnamed_queue(&mut self, queue: Queue) -> u32 {
        let hash = id_hash(queue.id);
        let slot = self.queues.insert(queue);
        let queues = &self.queues;
        self.queue_ids
            .insert_unique(hash, slot, |slot| id_hash(queues[*slot].id));
        slot
    }

    pub(crate) fn unindex_unnamed_queue(&mut self, slot: u32) {
        let queue = self.queues.remove(slot);
        self.queue_ids.remove_number(id_hash(queue.id), slot);
    }

    /// Removes a queue from the indexes. It keeps its slot, and may have only hidden bindings.
    pub(crate) fn unindex_queue(&mut self, slot: u32) {
        let queue = &mut self.queues[slot];
        debug_assert!(queue.incoming.len == 0);
        self.queue_index
            .remove_number(name_hash(queue.vhost, queue.name.as_bytes()), slot);
        self.queue_ids.remove_number(id_hash(queue.id), slot);
        self.vhosts[queue.vhost].queues.remove(&queue.name);
        if let Some(session) = queue.exclusive {
            remove_id(&mut self.session_queues, &session, queue.id);
        }
        if let QueueLocation::Node(node, incarnation) = queue.place {
            remove_id(&mut self.memory_queues, &(node, incarnation), queue.id);
        }
        self.ring.count_queue(queue.place, -1);
        set_group_size(&mut self.group_sizes, queue, 0);
    }

    /// Adds a new record to the digest and reports the change.
    pub(crate) fn put(&mut self, applied: &mut ApplyOutput, key: Vec<u8>, value: Vec<u8>) {
        self.update_record(applied, key, None, Some(value));
    }

    /// Removes a record from the digest and reports the deletion.
    pub(crate) fn erase(&mut self, applied: &mut ApplyOutput, key: Vec<u8>, old: &[u8]) {
        self.update_record(applied, key, Some(old.to_vec()), None);
    }

    /// Creates, replaces or deletes a record in the digest and reports the change. `None` means
    /// that the record is absent.
    pub(crate) fn update_record(
        &mut self,
        applied: &mut ApplyOutput,
        key: Vec<u8>,
        previous: Option<Vec<u8>>,
        value: Option<Vec<u8>>,
    ) {
        if let Some(previous) = &previous {
            self.update_digests(&key, previous, Digest::remove);
        }
        if let Some(value) = &value {
            self.update_digests(&key, value, Digest::add);
        }
        if previous.is_some() || value.is_some() {
            self.change_counts.count(&key);
            applied.changes.push(RecordChange {
                key,
                value,
                previous,
            });
        }
    }
}

fn remove_id<K: Ord>(lists: &mut BTreeMap<K, BTreeSet<QueueId>>, key: &K, id: QueueId) {
    if let Some(list) = lists.get_mut(key) {
        list.remove(&id);
        if list.is_empty() {
            lists.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::Command;
    use warren_model::command::{Binding, DeclareQueue, Destination, QueueLocation};

    fn queue(name: &str) -> Command {
        Command::DeclareQueue(DeclareQueue {
            vhost: "/".into(),
            name: name.into(),
            durable: true,
            exclusive: false,
            auto_delete: false,
            server_named: false,
            arguments: Vec::new(),
            session: SessionId::default(),
            location: QueueLocation::Shard(ShardId(0)),
        })
    }

    fn binding(source: &str, key: &str, queue: &str) -> Binding {
        Binding {
            vhost: "/".into(),
            source: source.into(),
            destination: Destination::Queue(queue.into()),
            key: key.into(),
            arguments: Vec::new(),
            session: SessionId::default(),
        }
    }

    /// Creating and deleting objects must not leak interned strings or slots.
    #[test]
    fn unbind_and_delete_release_all_entries() {
        let mut table = Table::new();
        let mut applied = ApplyOutput::default();
        let bootstrap = Command::BootstrapCluster {
            cluster: 1,
            shards: 1,
        };
        table.apply(1, &[bootstrap], &mut applied);
        let digest = table.digest();
        let keys = ["", "a", "a.b.c", "a.#.b", "*.a", "#", "a.b"];
        let bindings = || {
            let sources = ["amq.topic", "amq.direct", "amq.fanout", "amq.headers"];
            sources
                .into_iter()
                .flat_map(|source| keys.map(|key| binding(source, key, "q")))
        };
        for round in 0..3u64 {
            let mut commands = vec![queue("q")];
            commands.extend(bindings().map(Command::Bind));
            table.apply(2 + round * 2, &commands, &mut applied);
            assert_eq!(table.binding_count(), 28);
            let mut commands = Vec::new();
            if round != 1 {
                commands.extend(bindings().map(Command::Unbind));
            }
            commands.push(Command::DeleteQueue {
                vhost: "/".into(),
                name: "q".into(),
                only: None,
                session: SessionId::default(),
            });
            table.apply(3 + round * 2, &commands, &mut applied);
            assert_eq!((table.names.len(), table.binding_count()), (0, 0));
            assert_eq!(table.queue_count(), 0);
            assert_eq!(table.digest(), digest);
        }
    }
}

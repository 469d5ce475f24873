//! Read-only lookups and listings, which return borrowed views sorted by name.
//!
//! Cost: queues and exchanges are kept sorted, so listing a page takes time proportional to its
//! size. Bindings are sorted on demand, one source exchange at a time.

use crate::command::members::{NodeRecord, PlacementRecord};
use crate::policy::queue_arguments;
use crate::table::Table;
use crate::table::accounts::Account;
use crate::table::bindings::{BindingList, DestinationSlot};
use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use warren_model::command::{Destination, Permission, QueueLocation, User};
use warren_model::{NodeId, QueueId, SessionId, ShardId};

/// A borrowed view of an exchange's definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExchangeView<'a> {
    /// Virtual host.
    pub vhost: &'a str,
    /// Name; empty for the default exchange.
    pub name: &'a str,
    /// Type.
    pub kind: &'static str,
    /// Survives a restart of the whole cluster.
    pub durable: bool,
    /// Whether the exchange is deleted when its last outgoing binding is removed.
    pub auto_delete: bool,
    /// Cannot be published to by clients.
    pub internal: bool,
    /// Raw field table entries, as declared.
    pub arguments: &'a [u8],
}

/// A borrowed view of a queue's definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueView<'a> {
    /// The queue's id.
    pub id: QueueId,
    /// Name.
    pub name: &'a str,
    /// Virtual host.
    pub vhost: &'a str,
    /// Survives a restart of the whole cluster.
    pub durable: bool,
    /// The owning session, if the queue is exclusive.
    pub exclusive: Option<SessionId>,
    /// Whether the queue is deleted when it loses its last consumer.
    pub auto_delete: bool,
    /// Raw field table entries, as declared.
    pub arguments: &'a [u8],
    /// The shard or node that stores the queue's messages.
    pub place: QueueLocation,
    /// The queue type: `classic` or `quorum`.
    pub kind: &'static str,
}

/// A borrowed view of a binding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindingView<'a> {
    /// Virtual host.
    pub vhost: &'a str,
    /// Name of the source exchange.
    pub source: &'a str,
    /// The destination queue or exchange.
    pub destination: Destination,
    /// Binding key.
    pub key: &'a [u8],
    /// The raw argument table, sorted by key.
    pub arguments: &'a [u8],
}

impl Table {
    /// Returns the cluster's id and shard count, or `None` before bootstrap.
    pub fn cluster(&self) -> Option<(u128, u16)> {
        self.cluster
    }

    /// Returns all cluster members, up or down, sorted by id.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.members.iter()
    }

    /// Looks up a node by id.
    pub fn node(&self, id: NodeId) -> Option<&NodeRecord> {
        self.members.get(id)
    }

    /// Returns a node's name, or its id if it has been forgotten.
    pub fn name_or_id(&self, id: NodeId) -> String {
        self.node(id)
            .map_or_else(|| id.to_string(), |node| node.name.clone())
    }

    /// Returns whether any non-durable object outlives a single node, that is, a non-durable
    /// exchange or a non-durable queue in a shard.
    pub fn has_replicated_transients(&self) -> bool {
        let mut vhosts = self.visible_vhosts().map(|slot| &self.vhosts[slot]);
        vhosts.any(|vhost| {
            let mut exchanges = vhost.exchanges.values().map(|slot| &self.exchanges[*slot]);
            let mut queues = vhost.queues.values().map(|slot| &self.queues[*slot]);
            exchanges.any(|exchange| !exchange.durable)
                || queues
                    .any(|queue| !queue.durable && matches!(queue.place, QueueLocation::Shard(_)))
        })
    }

    /// Returns whether a node is being drained of replicas and shard leadership.
    pub fn is_draining(&self, id: NodeId) -> bool {
        self.members.is_draining(id)
    }

    /// Counts the queues that would be deleted if the node stopped: its sessions' exclusive queues,
    /// and the other queues in its memory.
    pub fn count_node_local_queues(&self, id: NodeId) -> (usize, usize) {
        let Some(member) = self.members.get(id) else {
            return (0, 0);
        };
        let all = self.memory_queues.get(&(id, member.incarnation));
        let slots = all
            .into_iter()
            .flatten()
            .filter_map(|id| self.visible_queue(*id));
        let others = slots.filter(|slot| self.queues[*slot].exclusive.is_none());
        let exclusive = self.exclusive_queues_of(id, member.incarnation);
        let exclusive = exclusive.filter_map(|id| self.visible_queue(*id));
        (exclusive.count(), others.count())
    }

    /// Returns the queues that are in a node's memory or exclusive to its sessions, sorted by id.
    pub fn node_local_queues(&self, id: NodeId) -> impl Iterator<Item = QueueView<'_>> {
        let member = self.members.get(id);
        let ids = member.map(|member| self.queues_of_incarnation(id, member.incarnation));
        ids.into_iter()
            .flatten()
            .filter_map(|id| self.queue_by_id(id))
    }

    /// Returns the shards whose placement includes a replica on the node.
    pub fn placed_on(&self, id: NodeId) -> impl Iterator<Item = (ShardId, &PlacementRecord)> + '_ {
        let all = self.placements.iter();
        all.filter(move |(_, placed)| placed.replicas.contains(&id))
            .map(|(shard, placed)| (*shard, placed))
    }

    /// Returns the preferred leaders that override the placement ring, sorted by shard.
    pub fn shard_overrides(&self) -> impl Iterator<Item = (ShardId, NodeId)> + '_ {
        self.shard_overrides
            .iter()
            .map(|(shard, node)| (*shard, *node))
    }

    /// Returns the shard's preferred leader if it overrides the placement ring.
    pub fn shard_override(&self, shard: ShardId) -> Option<NodeId> {
        self.shard_overrides.get(&shard).copied()
    }

    /// Returns a shard's target placement, or `None` if it has not been placed yet.
    pub fn placement(&self, shard: ShardId) -> Option<&PlacementRecord> {
        self.placements.get(&shard)
    }

    /// Names of the virtual hosts.
    pub fn vhosts(&self) -> impl Iterator<Item = &str> {
        self.visible_vhosts()
            .map(|number| &**self.vhost_name(number))
    }

    /// Returns whether the virtual host exists.
    pub fn vhost_exists(&self, name: &str) -> bool {
        self.find_vhost(name).is_some()
    }

    /// Looks up a user by name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.accounts.get(name).map(Account::user)
    }

    /// All users.
    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.accounts.iter().map(Account::user)
    }

    /// A user's permissions in a virtual host.
    pub fn permission(&self, user: &str, vhost: &str) -> Option<&Permission> {
        self.accounts.get(user)?.permission(vhost)
    }

    /// All permissions, by user and virtual host.
    pub fn permissions(&self) -> impl Iterator<Item = &Permission> {
        self.accounts.iter().flat_map(Account::permissions)
    }

    /// Returns a virtual host's exchanges, starting with the default exchange. Empty if the virtual
    /// host does not exist.
    pub fn exchanges<'a>(
        &'a self,
        vhost: &str,
    ) -> impl Iterator<Item = ExchangeView<'a>> + use<'a> {
        let slots = self
            .find_vhost(vhost)
            .map(|number| self.vhosts[number].exchanges.values());
        slots
            .into_iter()
            .flatten()
            .map(|slot| self.exchange_view(*slot))
    }

    /// Looks up an exchange by name.
    pub fn exchange(&self, vhost: &str, name: &str) -> Option<ExchangeView<'_>> {
        self.find_exchange(self.find_vhost(vhost)?, name.as_bytes())
            .map(|slot| self.exchange_view(slot))
    }

    /// Returns the name of an exchange's alternate exchange, which need not exist.
    pub fn alternate_name(&self, vhost: &str, name: &str) -> Option<&str> {
        let slot = self.find_exchange(self.find_vhost(vhost)?, name.as_bytes())?;
        self.exchanges[slot].alternate()
    }

    /// Returns a virtual host's exchanges whose names sort after `after`. This never includes the
    /// default exchange.
    pub fn exchanges_after<'a>(
        &'a self,
        vhost: &str,
        after: &str,
    ) -> impl Iterator<Item = ExchangeView<'a>> + use<'a> {
        let range = (Bound::Excluded(after), Bound::Unbounded);
        let slots = self
            .find_vhost(vhost)
            .map(|number| self.vhosts[number].exchanges.range::<str, _>(range));
        slots
            .into_iter()
            .flatten()
            .map(|(_, slot)| self.exchange_view(*slot))
    }

    /// Returns a virtual host's queues. Empty if the virtual host does not exist.
    pub fn queues<'a>(&'a self, vhost: &str) -> impl Iterator<Item = QueueView<'a>> + use<'a> {
        let slots = self
            .find_vhost(vhost)
            .map(|number| self.vhosts[number].queues.values());
        slots
            .into_iter()
            .flatten()
            .map(|slot| self.queue_view(*slot))
    }

    /// Returns a virtual host's queues whose names sort after `after`, for pagination.
    pub fn queues_after<'a>(
        &'a self,
        vhost: &str,
        after: &str,
    ) -> impl Iterator<Item = QueueView<'a>> + use<'a> {
        let range = (Bound::Excluded(after), Bound::Unbounded);
        let slots = self
            .find_vhost(vhost)
            .map(|number| self.vhosts[number].queues.range::<str, _>(range));
        slots
            .into_iter()
            .flatten()
            .map(|(_, slot)| self.queue_view(*slot))
    }

    /// A queue by name.
    pub fn queue(&self, vhost: &str, name: &str) -> Option<QueueView<'_>> {
        self.find_queue(self.find_vhost(vhost)?, name.as_bytes())
            .map(|slot| self.queue_view(slot))
    }

    /// A queue by id.
    pub fn queue_by_id(&self, id: QueueId) -> Option<QueueView<'_>> {
        self.find_queue_id(id).map(|slot| self.queue_view(slot))
    }

    /// Returns the number of bindings whose destination is the queue, or 0 if it does not exist.
    pub fn queue_binding_count(&self, id: QueueId) -> usize {
        self.find_queue_id(id)
            .map_or(0, |slot| self.queues[slot].incoming.len as usize)
    }

    /// Returns the exchanges from which bindings lead to a queue, nearest first and whatever their
    /// keys. Follows at most `bindings_max` bindings.
    pub fn exchanges_leading_to(&self, id: QueueId, bindings_max: usize) -> Vec<ExchangeView<'_>> {
        let (mut found, mut seen, mut remaining) = (Vec::new(), BTreeSet::new(), bindings_max);
        let mut lists = VecDeque::from_iter(
            self.find_queue_id(id)
                .map(|slot| self.queues[slot].incoming),
        );
        while let Some(list) = lists.pop_front() {
            for number in self
                .bindings
                .iter(BindingList::Destination, list.head)
                .take(remaining)
            {
                remaining -= 1;
                let source = self.bindings.get(number).source;
                if seen.insert(source) {
                    found.push(self.exchange_view(source));
                    lists.push_back(self.exchanges[source].incoming);
                }
            }
        }
        found
    }

    /// Returns whether bindings lead from an exchange to a stream, whatever their keys. Follows at most
    /// `bindings_max` bindings.
    pub fn leads_to_stream(&self, vhost: &str, exchange: &str, bindings_max: usize) -> bool {
        let first = self
            .find_vhost(vhost)
            .and_then(|number| self.find_exchange(number, exchange.as_bytes()));
        let (mut sources, mut remaining) = (VecDeque::from_iter(first), bindings_max);
        while let Some(source) = sources.pop_front() {
            let head = self.exchanges[source].outgoing.head;
            for number in self
                .bindings
                .iter(BindingList::Source, head)
                .take(remaining)
            {
                remaining -= 1;
                let destination = self.bindings.get(number).destination;
                let queue = destination.as_queue().map(|slot| self.queue_view(slot));
                if queue.is_some_and(|queue| queue.kind == queue_arguments::STREAM) {
                    return true;
                }
                sources.extend(destination.as_exchange());
            }
        }
        false
    }

    /// Visits the bindings with arguments among `count` slots from `first`, in all virtual hosts.
    /// Returns the slot at which to continue, if any remain.
    pub fn visit_bindings_with_arguments(
        &self,
        first: u32,
        count: u32,
        mut visit: impl FnMut(BindingView<'_>),
    ) -> Option<u32> {
        let end = self.bindings.slot_bound();
        let until = end.min(first.saturating_add(count));
        for number in first..until {
            let binding = self.visible_binding(number);
            if binding.is_some_and(|binding| !self.names.get(binding.arguments).is_empty()) {
                visit(self.binding_view(number));
            }
        }
        (until < end).then_some(until)
    }

    /// Returns the queues stored at a location, including histories and stores. Scans all queues.
    pub fn queues_at(&self, place: QueueLocation) -> impl Iterator<Item = QueueId> {
        let vhosts = self.visible_vhosts();
        let slots = vhosts.flat_map(|vhost| self.vhosts[vhost].queues.values());
        let unnamed = self.histories.keys().copied().chain(self.stores.ids());
        let queues = slots
            .copied()
            .chain(unnamed.filter_map(|id| self.find_queue_id(id)))
            .map(|slot| &self.queues[slot]);
        queues
            .filter(move |queue| queue.place == place)
            .map(|queue| queue.id)
    }

    /// The exclusive queues of a session, in the order in which they were declared.
    pub fn exclusive_queues(&self, session: SessionId) -> impl Iterator<Item = QueueView<'_>> {
        let ids = self.session_queues.get(&session);
        ids.into_iter()
            .flatten()
            .filter_map(|id| self.queue_by_id(*id))
    }

    /// Returns a virtual host's bindings, sorted by source, destination (queues first), key and
    /// arguments. Excludes the default exchange's implicit bindings.
    pub fn bindings<'a>(&'a self, vhost: &str) -> impl Iterator<Item = BindingView<'a>> + use<'a> {
        self.binding_numbers(self.find_vhost(vhost))
            .map(|number| self.binding_view(number))
    }

    /// Returns the bindings whose source is `exchange`.
    pub fn bindings_of_source(
        &self,
        vhost: &str,
        exchange: &str,
    ) -> impl Iterator<Item = BindingView<'_>> {
        let slot = self
            .find_vhost(vhost)
            .and_then(|number| self.find_exchange(number, exchange.as_bytes()));
        let numbers = slot.map_or_else(Vec::new, |slot| {
            self.sorted_bindings(BindingList::Source, self.exchanges[slot].outgoing.head)
        });
        numbers.into_iter().map(|number| self.binding_view(number))
    }

    /// Returns the bindings whose destination is the given queue or exchange.
    pub fn bindings_of_destination(
        &self,
        vhost: &str,
        destination: &Destination,
    ) -> impl Iterator<Item = BindingView<'_>> {
        let head = self.find_vhost(vhost).and_then(|number| match destination {
            Destination::Queue(name) => self
                .find_queue(number, name.as_bytes())
                .map(|slot| self.queues[slot].incoming.head),
            Destination::Exchange(name) => self
                .find_exchange(number, name.as_bytes())
                .map(|slot| self.exchanges[slot].incoming.head),
        });
        let numbers = head.map_or_else(Vec::new, |head| {
            self.sorted_bindings(BindingList::Destination, head)
        });
        numbers.into_iter().map(|number| self.binding_view(number))
    }

    /// A virtual host's bindings in canonical order, sorted one exchange at a time.
    pub(crate) fn binding_numbers(&self, vhost: Option<u32>) -> impl Iterator<Item = u32> + '_ {
        let slots = vhost.map(|number| self.vhosts[number].exchanges.values());
        slots.into_iter().flatten().flat_map(|slot| {
            self.sorted_bindings(BindingList::Source, self.exchanges[*slot].outgoing.head)
        })
    }

    pub(crate) fn sorted_bindings(&self, list: BindingList, head: u32) -> Vec<u32> {
        self.sort_bindings(self.bindings.iter(list, head).collect())
    }

    pub(crate) fn sort_bindings(&self, mut numbers: Vec<u32>) -> Vec<u32> {
        numbers.sort_unstable_by(|a, b| self.compare_bindings(*a, *b));
        numbers
    }

    fn compare_bindings(&self, a: u32, b: u32) -> Ordering {
        let (a, b) = (self.bindings.get(a), self.bindings.get(b));
        let source = |slot: u32| &self.exchanges[slot].name;
        let end = |end: DestinationSlot| (end.as_exchange().is_some(), self.destination_name(end));
        let by_source = if a.source == b.source {
            Ordering::Equal
        } else {
            source(a.source).cmp(source(b.source))
        };
        let by_end = || {
            if a.destination == b.destination {
                Ordering::Equal
            } else {
                end(a.destination).cmp(&end(b.destination))
            }
        };
        let by_key = || self.names.get(a.key).cmp(self.names.get(b.key));
        by_source
            .then_with(by_end)
            .then_with(by_key)
            .then_with(|| self.names.get(a.arguments).cmp(self.names.get(b.arguments)))
    }

    pub(crate) fn exchange_view(&self, slot: u32) -> ExchangeView<'_> {
        let exchange = &self.exchanges[slot];
        ExchangeView {
            vhost: self.vhost_name(exchange.vhost),
            name: &exchange.name,
            kind: exchange.matcher.name(),
            durable: exchange.durable,
            auto_delete: exchange.auto_delete,
            internal: exchange.internal,
            arguments: &exchange.arguments,
        }
    }

    pub(crate) fn queue_view(&self, slot: u32) -> QueueView<'_> {
        let queue = &self.queues[slot];
        QueueView {
            id: queue.id,
            name: &queue.name,
            vhost: self.vhost_name(queue.vhost),
            durable: queue.durable,
            exclusive: queue.exclusive,
            auto_delete: queue.auto_delete,
            arguments: &queue.arguments,
            place: queue.place,
            kind: queue_arguments::type_name(&queue.arguments),
        }
    }

    pub(crate) fn binding_view(&self, number: u32) -> BindingView<'_> {
        let binding = self.bindings.get(number);
        let source = &self.exchanges[binding.source];
        let (key, arguments) = (
            self.names.get(binding.key),
            self.names.get(binding.arguments),
        );
        BindingView {
            vhost: self.vhost_name(source.vhost),
            source: &source.name,
            destination: self.destination(binding.destination),
            key,
            arguments,
        }
    }

    pub(crate) fn destination(&self, end: DestinationSlot) -> Destination {
        let name = self.destination_name(end).to_string();
        if end.as_queue().is_some() {
            Destination::Queue(name)
        } else {
            Destination::Exchange(name)
        }
    }
}

//! The keyed [stores](Store) of virtual hosts.
//!
//! A store is a history queue without an exchange: no name, binding or policy reaches it. It is created
//! on first use, and deleted with its virtual host or its shard.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::record;
use crate::table::Table;
use crate::table::bindings::ListHead;
use crate::table::queue::Queue;
use crate::table::view::QueueView;
use std::collections::BTreeMap;
use warren_model::command::QueueLocation;
use warren_model::mqtt::{CreateStore, Store};
use warren_model::{QueueId, QueueSettings, Refusal, ShardId};

/// The queues of all stores.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stores {
    /// By the slot of their virtual host.
    ids: BTreeMap<(u32, Store), QueueId>,
    kinds: BTreeMap<QueueId, Store>,
}

impl Stores {
    pub fn len(&self) -> usize {
        self.kinds.len()
    }

    pub fn ids(&self) -> impl Iterator<Item = QueueId> {
        self.kinds.keys().copied()
    }
}

impl Table {
    /// Returns the queue of a virtual host's store, if it has been created.
    pub fn store_queue(&self, vhost: &str, store: Store) -> Option<QueueView<'_>> {
        self.queue_by_id(*self.stores.ids.get(&(self.find_vhost(vhost)?, store))?)
    }

    /// Returns the queue of one store in every virtual host that has it.
    pub fn store_queues(&self, store: Store) -> impl Iterator<Item = QueueView<'_>> {
        let all = self.stores.kinds.iter();
        all.filter(move |(_, kind)| **kind == store)
            .filter_map(|(id, _)| self.queue_by_id(*id))
    }

    /// Returns the store whose values a queue holds, if any.
    pub fn store_of(&self, queue: QueueId) -> Option<Store> {
        self.stores.kinds.get(&queue).copied()
    }

    pub(super) fn store_settings(&self, queue: QueueId) -> Option<QueueSettings> {
        Some(QueueSettings {
            store: Some(self.store_of(queue)?.limits()),
            keeps_last_values: true,
            ..QueueSettings::default()
        })
    }

    pub(crate) fn create_store(
        &mut self,
        id: QueueId,
        CreateStore { vhost, store }: &CreateStore,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        self.vhost(vhost)?;
        let shard = self.history_shard(vhost, store.name());
        if self.index_store(vhost, *store, id, shard).is_some() {
            let key = record::store_key(vhost, *store);
            self.put(applied, key, record::history_value(id, shard));
        }
        Ok(())
    }

    /// Adds a store to the indexes. Returns `None` unless the virtual host exists and lacks it.
    pub(crate) fn index_store(
        &mut self,
        vhost: &str,
        store: Store,
        id: QueueId,
        shard: ShardId,
    ) -> Option<()> {
        let vhost = self.find_vhost(vhost)?;
        if self.stores.ids.contains_key(&(vhost, store)) || self.find_queue_id(id).is_some() {
            return None;
        }
        self.index_unnamed_queue(Queue {
            id,
            place: QueueLocation::Shard(shard),
            vhost,
            name: store.name().into(),
            durable: true,
            auto_delete: false,
            exclusive: None,
            arguments: Box::default(),
            group_size: 0,
            incoming: ListHead::default(),
        });
        self.stores.ids.insert((vhost, store), id);
        self.stores.kinds.insert(id, store);
        Some(())
    }

    /// Deletes the stores of a virtual host.
    pub(crate) fn delete_stores(&mut self, vhost: u32, applied: &mut ApplyOutput) {
        for store in Store::ALL {
            if let Some(&id) = self.stores.ids.get(&(vhost, store)) {
                self.delete_store(id, applied);
            }
        }
    }

    /// Deletes a queue if it is a store, and returns whether it was.
    pub(crate) fn delete_store(&mut self, id: QueueId, applied: &mut ApplyOutput) -> bool {
        let Some(((key, value), slot)) = self.store_record(id).zip(self.find_queue_id(id)) else {
            return false;
        };
        self.erase(applied, key, &value);
        if let Some(store) = self.stores.kinds.remove(&id) {
            self.stores.ids.remove(&(self.queues[slot].vhost, store));
        }
        self.unindex_unnamed_queue(slot);
        applied.events.push(TableEvent::HistoryDeleted { id });
        true
    }

    fn store_record(&self, id: QueueId) -> Option<(Vec<u8>, Vec<u8>)> {
        let (store, queue) = (self.store_of(id)?, self.queue_by_id(id)?);
        let QueueLocation::Shard(shard) = queue.place else {
            unreachable!("a store is replicated");
        };
        let key = record::store_key(queue.vhost, store);
        Some((key, record::history_value(id, shard)))
    }

    /// Returns the records of all stores, sorted by key.
    pub(crate) fn store_records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let ids = self.stores.kinds.keys();
        let mut records = Vec::from_iter(ids.filter_map(|id| self.store_record(*id)));
        records.sort_unstable();
        records
    }
}

//! The channels, consumers and stream publishers of all connections, from which outlines are built.
//!
//! They are not part of a registry entry, because a client that pipelines its frames creates them
//! before its connection is registered.

use super::Registry;
use super::outline::{ConnectionOutline, ConsumerOutline};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use warren_node_core::cluster::rpc::ConnectionDetail;

/// A connection's number, and an object's number within that connection.
type ObjectKey = (u64, u32);

fn keys_of(connection: u64) -> RangeInclusive<ObjectKey> {
    (connection, 0)..=(connection, u32::MAX)
}

#[derive(Default)]
pub(super) struct ObjectTable {
    channels: BTreeSet<ObjectKey>,
    consumers: BTreeMap<ObjectKey, ConsumerOutline>,
    /// The name of each publisher's stream.
    publishers: BTreeMap<ObjectKey, String>,
}

impl ObjectTable {
    /// Adds a connection's objects to its outline.
    pub(super) fn fill(&self, outline: &mut ConnectionOutline, detail: ConnectionDetail) {
        let keys = keys_of(outline.number);
        match detail {
            ConnectionDetail::Connections | ConnectionDetail::Sessions => {}
            ConnectionDetail::Channels => {
                let numbers = self.channels.range(keys).map(|key| u16::try_from(key.1));
                outline.channel_numbers = numbers.flatten().collect();
            }
            ConnectionDetail::Consumers => {
                let consumers = self.consumers.range(keys.clone());
                outline.consumers = consumers.map(|(_, consumer)| consumer.clone()).collect();
                outline.publishers = self
                    .publishers
                    .range(keys)
                    .map(|(key, stream)| (key.1, stream.clone()))
                    .collect();
            }
        }
    }
}

/// One connection's part of the [`ObjectTable`], which is removed when this handle is dropped.
pub(crate) struct ListedObjects {
    registry: Arc<Registry>,
    connection: u64,
}

impl ListedObjects {
    pub(crate) fn new(registry: &Arc<Registry>, connection: u64) -> Self {
        Self {
            registry: registry.clone(),
            connection,
        }
    }

    pub(crate) fn add_channel(&self, number: u16) {
        let key = (self.connection, number.into());
        self.registry.objects.write().channels.insert(key);
    }

    pub(crate) fn remove_channel(&self, number: u16) {
        let key = (self.connection, number.into());
        self.registry.objects.write().channels.remove(&key);
    }

    pub(crate) fn add_consumer(&self, number: u32, consumer: ConsumerOutline) {
        let key = (self.connection, number);
        self.registry
            .objects
            .write()
            .consumers
            .insert(key, consumer);
    }

    pub(crate) fn remove_consumer(&self, number: u32) {
        let key = (self.connection, number);
        self.registry.objects.write().consumers.remove(&key);
    }

    pub(crate) fn add_publisher(&self, id: u8, stream: String) {
        let key = (self.connection, id.into());
        self.registry.objects.write().publishers.insert(key, stream);
    }

    pub(crate) fn remove_publisher(&self, id: u8) {
        let key = (self.connection, id.into());
        self.registry.objects.write().publishers.remove(&key);
    }
}

impl Drop for ListedObjects {
    fn drop(&mut self) {
        let (mut table, keys) = (self.registry.objects.write(), || keys_of(self.connection));
        while let Some(&key) = table.channels.range(keys()).next() {
            table.channels.remove(&key);
        }
        while let Some((&key, _)) = table.consumers.range(keys()).next() {
            table.consumers.remove(&key);
        }
        while let Some((&key, _)) = table.publishers.range(keys()).next() {
            table.publishers.remove(&key);
        }
    }
}

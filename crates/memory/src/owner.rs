//! [`Owner`]: the memory that the connections of one virtual host have charged.

use crate::{Ledger, Pool};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The sum of the charges that were [assigned](crate::Charge::assign) to one virtual host.
#[derive(Debug)]
pub struct Owner {
    name: Arc<str>,
    messages: AtomicU64,
    consumers: AtomicU64,
}

impl Owner {
    /// Returns the name of the virtual host.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the bytes of its unread deliveries, and of its incomplete or uncommitted publishes.
    pub fn message_bytes(&self) -> u64 {
        self.messages.load(Relaxed)
    }

    /// Returns its part of [`Pool::Consumers`].
    pub fn consumer_bytes(&self) -> u64 {
        self.consumers.load(Relaxed)
    }

    pub(crate) fn record(&self, pool: Pool, before: u64, after: u64) {
        let total = match pool == Pool::Consumers {
            true => &self.consumers,
            false => &self.messages,
        };
        total.fetch_add(after.wrapping_sub(before), Relaxed);
    }
}

impl Ledger {
    /// Returns the owner with this name.
    pub fn owner(&self, name: &str) -> Arc<Owner> {
        let mut owners = self.owners.lock();
        if let Some(owner) = owners.get(name) {
            return owner.clone();
        }
        if owners.len().is_power_of_two() {
            owners.retain(|_, owner| Arc::strong_count(owner) > 1);
        }
        let owner = Arc::new(Owner {
            name: name.into(),
            messages: AtomicU64::new(0),
            consumers: AtomicU64::new(0),
        });
        owners.insert(owner.name.clone(), owner.clone());
        owner
    }

    /// Returns at least the owners that have charges.
    pub fn owners(&self) -> Vec<Arc<Owner>> {
        self.owners.lock().values().cloned().collect()
    }
}

//! Values that the node may drop while their owner is idle, because the owner can read them again.
//!
//! Idle values of all owners share [`Pool::StreamBatches`]. The value that has been idle longest is
//! dropped first. Its owner is not woken, and finds out when it next needs the value. A value in use is
//! never dropped, so an owner makes progress however small the pool is.
//!
//! Cost: becoming idle and resuming each take one lock and O(log idle values).

use parking_lot::Mutex;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_memory::{Charge, Ledger, Pool};

/// A value that may be dropped between [`Self::set_idle`] and the next [`Self::get`].
pub struct Evictable<T> {
    in_use: Option<T>,
    /// The pool that has the value while it is idle, and the value's key there.
    idle: Option<(Arc<IdleValues>, u64)>,
}

/// A node's idle values.
pub struct IdleValues {
    memory: Arc<Ledger>,
    configured_bytes_max: u64,
    list: Mutex<IdleList>,
}

#[derive(Default)]
struct IdleList {
    /// Oldest first.
    values: BTreeMap<u64, (Box<dyn Any + Send>, Charge)>,
    last_key: u64,
}

impl<T: Send + 'static> Evictable<T> {
    /// Wraps a value that is in use.
    pub fn new(value: T) -> Self {
        Self {
            in_use: Some(value),
            idle: None,
        }
    }

    /// Puts the value in use again. Returns `None` if it was dropped.
    pub fn get(&mut self) -> Option<&mut T> {
        if let Some(value) = self.take_idle() {
            self.in_use = value.downcast().ok().map(|value| *value);
        }
        self.in_use.as_mut()
    }

    /// Lets the node count and drop the value. Does nothing unless it is in use.
    pub fn set_idle(&mut self, pool: &Arc<IdleValues>, bytes_of: impl FnOnce(&T) -> usize) {
        let Some(value) = self.in_use.take() else {
            return;
        };
        let bytes = bytes_of(&value) as u64;
        // A value that does not fit must not displace the others.
        if bytes <= pool.bytes_max() {
            let mut charge = pool.memory.charge(Pool::StreamBatches);
            charge.set(bytes);
            let mut idle = pool.list.lock();
            idle.last_key += 1;
            let key = idle.last_key;
            idle.values.insert(key, (Box::new(value), charge));
            drop(idle);
            pool.evict();
            self.idle = Some((pool.clone(), key));
        }
    }
}

impl<T> Evictable<T> {
    fn take_idle(&mut self) -> Option<Box<dyn Any + Send>> {
        let (pool, key) = self.idle.take()?;
        Some(pool.list.lock().values.remove(&key)?.0)
    }
}

impl<T> Drop for Evictable<T> {
    fn drop(&mut self) {
        self.take_idle();
    }
}

impl IdleValues {
    pub(crate) fn new(memory: Arc<Ledger>, configured_bytes_max: u64) -> Arc<Self> {
        Arc::new(Self {
            memory,
            configured_bytes_max,
            list: Mutex::default(),
        })
    }

    /// Returns the memory that idle values may take at present.
    pub fn bytes_max(&self) -> u64 {
        self.memory
            .limit(Pool::StreamBatches)
            .min(self.configured_bytes_max)
    }

    /// Drops the oldest idle values until the others fit.
    pub fn evict(&self) {
        // Each value is freed after the lock is released.
        let take_oldest = || self.list.lock().values.pop_first();
        let bytes_max = self.bytes_max();
        while self.memory.used(Pool::StreamBatches) > bytes_max && take_oldest().is_some() {}
    }
}

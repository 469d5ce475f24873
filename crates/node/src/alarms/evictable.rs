//! Values that the node may drop while their owner is idle, because the owner can read them again.
//!
//! Idle values of all owners share a quarter of the memory watermark, and half as much while memory
//! is scarce. The value that has been idle longest is dropped first. Its owner is not woken, and
//! finds out when it next needs the value. A value in use is never dropped, so an owner makes
//! progress however small the pool is.
//!
//! Cost: becoming idle and resuming each take one lock and O(log idle values).

use super::Alarms;
use parking_lot::Mutex;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

const WATERMARK_DIVISOR: u64 = 4;
/// The pool's size under even the lowest watermark.
const POOL_BYTES_MIN: u64 = 4 << 20;

/// A value that may be dropped between [`Self::set_idle`] and the next [`Self::get`].
pub(crate) struct Evictable<T> {
    in_use: Option<T>,
    idle: Option<Ticket>,
}

/// Identifies an idle value, and removes it from the pool when dropped.
struct Ticket {
    alarms: Arc<Alarms>,
    key: u64,
}

/// A node's idle values.
#[derive(Default)]
pub(super) struct IdleValues(Mutex<Pool>);

#[derive(Default)]
struct Pool {
    /// The values and their sizes, oldest first.
    values: BTreeMap<u64, (Box<dyn Any + Send>, u64)>,
    bytes: u64,
    last_key: u64,
}

impl<T: Send + 'static> Evictable<T> {
    /// Wraps a value that is in use.
    pub(crate) fn new(value: T) -> Self {
        Self {
            in_use: Some(value),
            idle: None,
        }
    }

    /// Puts the value in use again. Returns `None` if it was dropped.
    pub(crate) fn get(&mut self) -> Option<&mut T> {
        if let Some(mut ticket) = self.idle.take() {
            let value = ticket.redeem().and_then(|value| value.downcast().ok());
            self.in_use = value.map(|value| *value);
        }
        self.in_use.as_mut()
    }

    /// Like [`Self::get`], but returns the value itself.
    pub(crate) fn into_inner(mut self) -> Option<T> {
        self.get()?;
        self.in_use
    }

    /// Lets the node count and drop the value. Does nothing unless it is in use.
    pub(crate) fn set_idle(&mut self, alarms: &Arc<Alarms>, bytes_of: impl FnOnce(&T) -> usize) {
        let Some(value) = self.in_use.take() else {
            return;
        };
        let bytes = bytes_of(&value) as u64;
        // A value that does not fit must not displace the others.
        if bytes <= alarms.idle_bytes_max() {
            let key = alarms.change_pool(|pool| {
                pool.last_key += 1;
                pool.bytes += bytes;
                pool.values.insert(pool.last_key, (Box::new(value), bytes));
                pool.last_key
            });
            let alarms = alarms.clone();
            alarms.evict_idle_values();
            self.idle = Some(Ticket { alarms, key });
        }
    }
}

impl Ticket {
    fn redeem(&mut self) -> Option<Box<dyn Any + Send>> {
        let key = Some(std::mem::take(&mut self.key)).filter(|key| *key != 0)?;
        self.alarms.change_pool(|pool| {
            let (value, bytes) = pool.values.remove(&key)?;
            pool.bytes -= bytes;
            Some(value)
        })
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.redeem();
    }
}

impl Alarms {
    /// Returns the memory that idle values may take at present.
    pub(crate) fn idle_bytes_max(&self) -> u64 {
        let share = POOL_BYTES_MIN.max(self.watermarks.memory_budget() / WATERMARK_DIVISOR);
        let share = share.min(self.cluster.settings().evictable_bytes_max);
        share >> u32::from(self.is_memory_scarce())
    }

    /// Drops the oldest idle values until the others fit.
    pub(crate) fn evict_idle_values(&self) {
        // The values are freed after the lock is released.
        let (bytes_max, mut evicted) = (self.idle_bytes_max(), Vec::new());
        self.change_pool(|pool| {
            while pool.bytes > bytes_max
                && let Some((_, (value, bytes))) = pool.values.pop_first()
            {
                pool.bytes -= bytes;
                evicted.push(value);
            }
        });
    }

    fn change_pool<R>(&self, change: impl FnOnce(&mut Pool) -> R) -> R {
        let mut pool = self.idle_values.0.lock();
        let before = pool.bytes;
        let result = change(&mut pool);
        // Under the lock, so that a removal is never counted before its insertion.
        if pool.bytes != before {
            self.account_reclaimable(before, pool.bytes);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::start;

    #[tokio::test]
    async fn oldest_idle_values_are_dropped_and_never_block_publishers() {
        let node = start().await;
        let (alarms, token) = (&node.alarms, Arc::new(()));
        let third = alarms.idle_bytes_max() as usize / 3;
        let idle = |bytes| {
            let mut value = Evictable::new(token.clone());
            value.set_idle(alarms, |_| bytes);
            value
        };
        let mut values: Vec<_> = (0..3).map(|_| idle(third)).collect();
        assert!(values[0].get().is_some());
        values.extend([idle(third), idle(third), idle(4 * third)]);
        assert_eq!((Arc::strong_count(&token), alarms.queued_bytes()), (5, 0));
        let kept = values.iter_mut().map(|value| value.get().is_some());
        assert!(kept.eq([true, false, true, true, true, false]));
        values[0].set_idle(alarms, |_| third);
        drop(values);
        assert_eq!(Arc::strong_count(&token), 1);
        assert_eq!(alarms.idle_values.0.lock().bytes, 0);
    }
}

//! Delays large writes to the routing table while compactions are behind on a disk with little space.
//!
//! These writes cannot be refused, and RocksDB stalls them only when level 0 is many times the size of
//! the disk reserve. A level 0 that has outgrown the free space can never be compacted.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Smaller writes add little to level 0, and do not wait.
const WRITE_BYTES_MIN: usize = 32 << 10;
/// The longest delay of one write. The node must not take it for a hung disk.
const DELAY_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct WriteThrottle {
    is_active: Mutex<bool>,
    changed: Condvar,
}

impl WriteThrottle {
    pub(crate) fn set(&self, is_active: bool) {
        *self.is_active.lock() = is_active;
        self.changed.notify_all();
    }

    /// Blocks until a write of this size may proceed.
    pub(crate) fn wait(&self, bytes: usize) {
        if bytes >= WRITE_BYTES_MIN {
            let mut is_active = self.is_active.lock();
            self.changed
                .wait_while_for(&mut is_active, |is_active| *is_active, DELAY_MAX);
        }
    }
}

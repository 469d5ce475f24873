//! Counts the bytes in a session's buffers, wherever their owners are dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The total size of one kind of buffer.
#[derive(Debug, Default)]
pub struct BufferedTotal(Arc<AtomicU64>);

impl BufferedTotal {
    /// Returns the total in bytes.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Adds a buffer of `bytes` bytes.
    pub fn charge(&self, bytes: usize) -> BufferedBytes {
        let mut charge = BufferedBytes {
            total: self.0.clone(),
            bytes: 0,
        };
        charge.set(bytes);
        charge
    }
}

/// The size of one buffer. It counts towards a [`BufferedTotal`] until this guard is dropped.
#[derive(Debug, Default)]
pub struct BufferedBytes {
    total: Arc<AtomicU64>,
    bytes: u64,
}

impl BufferedBytes {
    /// Increases the size.
    #[inline]
    pub fn add(&mut self, bytes: usize) {
        self.set(self.bytes as usize + bytes);
    }

    /// Replaces the size.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes as u64);
        // A decrease relies on wrapping addition.
        self.total
            .fetch_add(self.bytes.wrapping_sub(before), Relaxed);
    }
}

impl Drop for BufferedBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

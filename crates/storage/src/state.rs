//! The [`StateStore`] trait: a sorted key-value store for the state that a node has applied from
//! its Raft logs.

use bytes::Bytes;

use crate::{ChunkStore, StorageError};

/// A key space of the applied state. The discriminant is the first byte of each stored key, so it
/// must never change or be reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Space {
    /// The routing table and its applied position. The `routing` crate defines the keys.
    Table = 1,
    /// The node's identity: its id, incarnation, cluster.
    Node = 2,
    /// The queues' indexes. Key: shard, queue, then the index's own order.
    Queue = 3,
    /// Messages that left the log before feature level 7. Key: shard, queue, message.
    Message = 4,
}

impl Space {
    /// All spaces, in key order.
    pub const ALL: [Space; 4] = [Space::Table, Space::Node, Space::Queue, Space::Message];

    /// The first byte of the space's stored keys.
    #[must_use]
    pub fn byte(self) -> u8 {
        self as u8
    }
}

/// One change of the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Sets a key's value.
    Put(Bytes, Bytes),
    /// Removes a key if it exists.
    Delete(Bytes),
    /// Removes all keys from the first one up to, but not including, the second one.
    DeleteRange(Bytes, Bytes),
    /// Removes all keys of the space.
    DeleteAll,
}

/// An iterator over keys and values in key order, reading from a snapshot that later writes do not
/// affect. It keeps the engine's files open, so drop it before reopening the storage.
pub type Scan = Box<dyn Iterator<Item = Result<(Bytes, Bytes), StorageError>> + Send>;

/// The applied state of one node, as sorted keys.
///
/// Writes are visible immediately but durable only after [`StateStore::sync`]. After a crash, a
/// prefix of the unsynced writes may survive, each atomically, and the rest is replayed from the
/// log.
pub trait StateStore: ChunkStore {
    /// Applies the writes atomically and in order.
    fn write(&self, space: Space, batch: Vec<Write>) -> Result<(), StorageError> {
        self.write_spaces(vec![(space, batch)])
    }

    /// Applies writes to several spaces atomically and in order.
    fn write_spaces(&self, batches: Vec<(Space, Vec<Write>)>) -> Result<(), StorageError>;

    /// Returns a key's value.
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Scans all keys of a space, as of this call.
    fn scan(&self, space: Space) -> Result<Scan, StorageError> {
        self.scan_range(space, &[], None)
    }

    /// Scans the keys of a space from `from` (inclusive) to `until` (exclusive, or to the end if
    /// `None`), as of this call.
    fn scan_range(
        &self,
        space: Space,
        from: &[u8],
        until: Option<&[u8]>,
    ) -> Result<Scan, StorageError>;

    /// Evicts the cached records, so that the next read of each one verifies its stored copy. Also
    /// verifies the engine's own records, which belong to no space.
    fn prepare_scrub(&self);

    /// Has the write-ahead log replaced in the background. Never blocks on the disk.
    fn request_flush(&self);

    /// Blocks until all earlier writes are durable.
    fn sync(&self) -> Result<(), StorageError>;
}

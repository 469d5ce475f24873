//! Stores the blocks of the routing history next to the table, and reads them on the blocking pool.

use std::sync::Arc;

use bytes::Bytes;
use warren_routing::changes::{ChangeError, ChangeLog, ChangeReader, LogView};
use warren_storage::{Space, StateStore, Write};

use super::{CHANGES, MetadataMachine};
use crate::raft::entry::Malformed;

/// Maximum number of concurrent queries. Each takes a thread, and memory for its result.
pub(super) const READERS_MAX: usize = 2;

pub(super) fn block_key(first: u64) -> Vec<u8> {
    [&[CHANGES][..], &first.to_be_bytes()].concat()
}

pub(super) fn take_writes(log: &mut ChangeLog) -> impl Iterator<Item = Write> {
    let write = |(first, block): (u64, Option<Bytes>)| match block {
        Some(block) => Write::Put(block_key(first).into(), block),
        None => Write::Delete(block_key(first).into()),
    };
    log.take_writes().into_iter().map(write)
}

pub(super) fn restore(log: &mut ChangeLog, key: &[u8], block: &[u8]) -> Result<(), Malformed> {
    let first = key[1..].try_into().map(u64::from_be_bytes);
    let first = first.map_err(|error| Malformed::new("routing history", error))?;
    (log.restore(first, block)).map_err(|error| Malformed::new("routing history", error))
}

/// Runs `query` on the blocks of `view`.
pub(super) fn read<T>(
    store: &dyn StateStore,
    view: LogView,
    query: impl FnOnce(&mut ChangeReader<'_>) -> T,
) -> T {
    let load = |first| {
        store
            .get(Space::Table, &block_key(first))
            .map_err(store_error)
    };
    query(&mut ChangeReader::new(view, &load))
}

fn store_error(error: impl std::error::Error + Send + Sync + 'static) -> ChangeError {
    ChangeError::Store(Box::new(error))
}

impl MetadataMachine {
    /// Runs `query` on the history as of the last applied entry. Applying continues meanwhile.
    pub(crate) async fn read_changes<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut ChangeReader<'_>) -> Result<T, ChangeError> + Send + 'static,
    ) -> Result<T, ChangeError> {
        let (mirror, position) = (Arc::clone(&self.mirror), Arc::clone(&self.position));
        let permit = Arc::clone(&mirror.readers).acquire_owned().await;
        let run = move || {
            // The query continues if its caller gives up, so it keeps the permit.
            let _permit = permit;
            // During a write, its blocks are neither in memory nor in the store.
            let view = match &*mirror.failure.lock() {
                Some(error) => return Err(store_error(error.clone())),
                None => position.lock().history.view(),
            };
            read(&*mirror.store, view, query)
        };
        self.blocking.run(run).await.map_err(store_error)?
    }
}

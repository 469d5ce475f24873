//! Replaces a damaged chunk by a new one, which is written from its complete patch.
//! The crate's [terms](crate#terms) define patches.
//!
//! Like a rewrite, the replacement takes the order of the old chunk, whose file is deleted after the
//! next checkpoint.

use super::{DamagedSource, Patch};
use crate::chunk::{ChunkBuilder, ChunkSummary};
use crate::{ChunkLayout, Generation, ShardLogLimits, ShardReplica};
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_storage::StorageError;

/// A chunk that has yet to be written.
pub struct Replacement {
    /// The order and number of the damaged chunk.
    replaces: (u64, u64),
    number: u64,
    patch: Arc<Patch>,
    layout: ChunkLayout,
    /// The size of the damaged chunk.
    pub bytes: u64,
}

/// A replacement that is durable no later than the next checkpoint.
pub struct WrittenReplacement {
    replaces: (u64, u64),
    /// `None` if no message was left.
    summary: Option<ChunkSummary>,
}

impl ShardReplica {
    /// Returns the replacement for a chunk whose patch has all its live messages.
    pub fn plan_replacement(&mut self, source: DamagedSource) -> Option<Replacement> {
        let damage = self.store.damage.sources.get(&source)?;
        let replaces = damage
            .chunk
            .filter(|_| !self.failed && !self.store.is_being_replaced)?;
        let bytes = self.store.catalog.read().get(replaces.0)?.bytes;
        self.store.next_chunk += 1;
        Some(Replacement {
            replaces,
            number: self.store.next_chunk - 1,
            patch: damage.patch.clone(),
            layout: self.store.layout.clone(),
            bytes,
        })
    }

    /// Switches to a replacement, unless the damaged chunk has been removed meanwhile.
    pub fn finish_replacement(&mut self, written: WrittenReplacement) {
        let mut catalog = self.store.catalog.write();
        let ((order, _), is_needed) = (written.replaces, catalog.contains(written.replaces));
        if is_needed {
            catalog.remove(order);
        }
        match written.summary {
            Some(summary) if is_needed => catalog.insert(order, summary),
            Some(summary) => catalog.discard(summary.number),
            None => {}
        }
        self.store.plan.request_checkpoint();
    }
}

impl Replacement {
    /// Blocks on the disk.
    pub fn write(
        self,
        generation: &Generation,
        limits: ShardLogLimits,
    ) -> Result<WrittenReplacement, StorageError> {
        let mut builder = ChunkBuilder::default();
        // Queues that shared a value must share it again, whichever replicas it has come from.
        let (mut by_address, mut by_contents) = (BTreeMap::new(), BTreeMap::new());
        for (&(queue, position), value) in &*self.patch {
            let handle = *by_address
                .entry((value.as_ptr(), value.len()))
                .or_insert_with(|| match by_contents.get(value) {
                    Some(&(first_queue, handle)) if first_queue != queue => handle,
                    Some(_) | None => {
                        let source = builder.add_source(value.clone());
                        let handle = builder.add_value(source, 0..value.len(), 0);
                        by_contents.insert(value, (queue, handle));
                        handle
                    }
                });
            builder.add_message(queue, position, handle);
        }
        let (summary, contents) = builder.finish_in_order(self.number, &self.layout).unzip();
        if let Some(contents) = contents {
            generation.put_chunk(self.number, contents, limits)?;
        }
        Ok(WrittenReplacement {
            replaces: self.replaces,
            summary,
        })
    }
}

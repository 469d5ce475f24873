//! Reads paged records for the queues that wait for them, in the order in which they began to wait.
//!
//! A paged message has no other copy. If it is damaged, its queue drops it and continues. After any
//! other error, the queue waits and tries again.

use crate::leader::reads::{BYTES_MAX, QUEUES_MAX};
use crate::leader::{QueueDefinition, QueueLeader, StepContext};
use crate::queue::{
    BlockRead, HeldMessages, PageReadError, PageStorage, RecordWindow, WindowBuilder,
};
use std::collections::{BTreeMap, BTreeSet};
use warren_model::QueueId;

/// A batch of reads from page files.
#[derive(Debug)]
pub struct PageRead {
    queues: Vec<QueueRead>,
    /// The estimated size of the result.
    pub bytes: u64,
}

#[derive(Debug)]
struct QueueRead {
    queue: QueueId,
    awaited: Vec<BlockRead>,
    ahead: Vec<BlockRead>,
    bytes: u64,
}

/// The result of a [`PageRead`]: the records and the failed positions of each queue.
#[derive(Debug)]
pub struct PageReadResult(Vec<(QueueId, RecordWindow, BTreeMap<u64, PageReadError>)>);

/// Messages that a queue has dropped because their page file is damaged.
#[derive(Debug)]
pub struct LostPages {
    /// The queue.
    pub definition: QueueDefinition,
    /// The number of messages.
    pub messages: usize,
}

impl PageRead {
    /// Performs the reads.
    pub fn perform(self, storage: &mut impl PageStorage) -> PageReadResult {
        let results = self.queues.into_iter().map(|part| {
            let (mut window, mut failed) = (
                WindowBuilder::with_capacity(0, part.bytes as usize),
                BTreeMap::new(),
            );
            let awaited = part.awaited.len();
            for (n, read) in part.awaited.into_iter().chain(part.ahead).enumerate() {
                // The sizes are averages, so the estimate may be far too low.
                if n >= awaited && window.bytes() as u64 > 2 * part.bytes {
                    break;
                }
                read.perform(storage, &mut |position, record| match record {
                    Ok((record, arrived_ms)) => window.push(position, record, arrived_ms),
                    Err(error) => drop(failed.insert(position, error)),
                });
            }
            (part.queue, window.finish(), failed)
        });
        PageReadResult(results.collect())
    }
}

impl QueueLeader {
    /// Like [`Self::next_read`], for unreplicated queues.
    pub fn next_page_read(&mut self) -> Option<PageRead> {
        if !self.reads.begin() {
            return None;
        }
        let (mut queues, mut total) = (Vec::new(), 0);
        while total < BYTES_MAX as u64
            && queues.len() < QUEUES_MAX
            && let Some(queue) = self.reads.pop_waiting()
        {
            let wanted = self
                .open_or_deleted_queue(queue)
                .map(|served| served.queue.wanted_pages());
            let (awaited, ahead, bytes) = wanted.unwrap_or_default();
            total += bytes;
            queues.push(QueueRead {
                queue,
                awaited,
                ahead,
                bytes,
            });
        }
        Some(PageRead {
            queues,
            bytes: total,
        })
    }

    /// Passes the result of the read that is in flight to the queues, and returns their losses.
    pub fn complete_page_read(
        &mut self,
        result: PageReadResult,
        step: &mut StepContext<'_>,
    ) -> Vec<LostPages> {
        self.reads.end(result.0.iter().map(|(id, ..)| *id));
        let mut losses = Vec::new();
        for (id, mut window, failed) in result.0 {
            self.with_paged_queue(id, step, |served, context| {
                let queue = &mut served.queue;
                window.retain(|position| queue.is_on_page(position));
                let is_lost = |at: &u64| failed[at] == PageReadError::Lost && queue.is_on_page(*at);
                let lost: BTreeSet<u64> = failed.keys().copied().filter(is_lost).collect();
                queue.complete_read(vec![window], |at| failed.contains_key(&at), context);
                if !lost.is_empty() {
                    let messages = queue.quarantine(&lost, HeldMessages::Keep, context).len();
                    let definition = served.definition.clone();
                    losses.extend((messages > 0).then_some(LostPages {
                        definition,
                        messages,
                    }));
                }
            });
        }
        losses
    }
}

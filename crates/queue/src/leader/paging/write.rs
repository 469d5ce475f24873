//! Writes a page file: either the oldest resident records of the longest queue and of the queues that
//! share their blocks, or the live records of a file that is mostly garbage.
//!
//! Cost: a rewrite frees more than it writes, so rewrites at most double the bytes that are written.

use super::GARBAGE_FILES;
use crate::leader::{QueueLeader, ServedQueue, StepContext};
use crate::queue::{
    BlockRead, FileBuilder, OldestRecords, PageFile, PageReadError, PageStorage, WrittenFile,
};
use bytes::Bytes;
use std::sync::Arc;
use warren_model::QueueId;

/// A page file that the worker must write.
#[derive(Debug)]
pub struct PageWrite {
    vhost: Arc<str>,
    source: WriteSource,
    file_bytes: u64,
    /// The file's number and its estimated size.
    pub file: PageFile,
}

#[derive(Debug)]
enum WriteSource {
    Memory(OldestRecords),
    /// The number of a file, and the live records of each of its queues.
    File(u64, Vec<(QueueId, Vec<BlockRead>)>),
}

/// The result of a [`PageWrite`].
#[derive(Debug)]
pub struct PageWriteResult {
    vhost: Arc<str>,
    written: Option<WrittenFile>,
    /// The file that was rewritten, or is too damaged for that.
    finished: Option<u64>,
}

impl PageWrite {
    /// Whether the write replaces a larger file, and frees no memory.
    pub fn is_rewrite(&self) -> bool {
        matches!(self.source, WriteSource::File(..))
    }

    /// Encodes the file and passes it to `write`, which returns whether it has stored it.
    pub fn perform(
        self,
        storage: &mut impl PageStorage,
        write: impl FnOnce(Bytes) -> bool,
    ) -> PageWriteResult {
        let mut builder = FileBuilder::new(self.file.number, self.file.bytes, self.file_bytes);
        let (mut failure, mut source) = (None, None);
        match self.source {
            WriteSource::Memory(records) => builder.push_all(records.iter()),
            WriteSource::File(number, queues) => {
                source = Some(number);
                for (queue, reads) in queues {
                    let mut copy = |position, record: Result<(&[u8], u64), _>| match record {
                        Ok((record, arrived_ms)) => {
                            builder.push(queue, position, record, arrived_ms)
                        }
                        Err(error) => failure = Some(error),
                    };
                    reads
                        .into_iter()
                        .for_each(|read| read.perform(storage, &mut copy));
                }
            }
        }
        let (contents, written) = builder.finish();
        let written = (failure.is_none() && write(contents)).then_some(written);
        PageWriteResult {
            vhost: self.vhost,
            finished: source.filter(|_| written.is_some() || failure == Some(PageReadError::Lost)),
            written,
        }
    }
}

impl PageWriteResult {
    /// Returns whether the file was written.
    pub fn is_written(&self) -> bool {
        self.written.is_some()
    }
}

impl QueueLeader {
    /// Returns a write for one of the longest queues, if it has at least `bytes_min` of records in
    /// memory. Report its result through [`Self::complete_page_write`].
    pub fn next_page_write(
        &mut self,
        bytes_min: u64,
        step: &mut StepContext<'_>,
    ) -> Option<PageWrite> {
        let paging = self.paging.as_ref().filter(|paging| !paging.is_writing)?;
        let (id, file_bytes) = (paging.longest(bytes_min)?, paging.sizes.file_bytes);
        self.activate(id, step);
        let records = OldestRecords::select(id, file_bytes, |other| {
            let queue = &self.open_or_deleted(other)?.queue;
            (other == id || !queue.is_ttl_clock_stopped(step.now.wall_ms)).then_some(queue)
        });
        let vhost = self.open_or_deleted(id)?.definition.vhost.clone();
        let bytes = records.bytes();
        self.begin_page_write(vhost, WriteSource::Memory(records), bytes)
    }

    /// Like [`Self::next_page_write`], for a file that is mostly garbage.
    pub fn next_page_rewrite(&mut self) -> Option<PageWrite> {
        let paging = self.paging.as_ref().filter(|paging| !paging.is_writing)?;
        let (number, file) = paging
            .files
            .sparsest(GARBAGE_FILES * paging.sizes.file_bytes)?;
        let reads = file.queues.iter().filter_map(|(id, positions)| {
            Some((
                *id,
                self.open_or_deleted(*id)?.queue.full_page_reads(positions),
            ))
        });
        let source = WriteSource::File(number, reads.collect());
        self.begin_page_write(file.vhost.clone(), source, file.live_bytes)
    }

    fn open_or_deleted(&self, id: QueueId) -> Option<&ServedQueue> {
        let open = self.queues.get(&id).map(|served| &**served);
        open.or_else(|| Some(&*self.deleted_queues.get(&id)?.served))
    }

    fn begin_page_write(
        &mut self,
        vhost: Arc<str>,
        source: WriteSource,
        bytes: u64,
    ) -> Option<PageWrite> {
        let paging = self.paging.as_mut()?;
        paging.is_writing = true;
        paging.last_file += 1;
        let number = paging.last_file;
        Some(PageWrite {
            vhost,
            source,
            file_bytes: paging.sizes.file_bytes,
            file: PageFile { number, bytes },
        })
    }

    /// Ends the write that is in flight. If it failed, its records stay where they are.
    pub fn complete_page_write(&mut self, result: PageWriteResult, step: &mut StepContext<'_>) {
        let Some(paging) = &mut self.paging else {
            return;
        };
        paging.is_writing = false;
        if let Some(number) = result.finished {
            paging.files.keep(number);
        }
        let Some(written) = result.written else {
            return;
        };
        paging.files.add(&written, result.vhost);
        for part in written.parts {
            let whole = part.as_released();
            let found =
                self.with_paged_queue(part.queue, step, |served, _| served.queue.add_pages(part));
            if let Some(paging) = self.paging.as_mut().filter(|_| found.is_none()) {
                paging.files.release(whole);
            }
        }
    }
}

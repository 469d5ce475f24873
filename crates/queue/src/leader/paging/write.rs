//! Writes a page file: either the oldest resident records of the longest queue, or the live records of
//! a file that is mostly garbage.
//!
//! Cost: a rewrite frees more than it writes, so rewrites at most double the bytes that are written.

use crate::leader::{QueueLeader, StepContext};
use crate::queue::{
    BlockRead, FileBuilder, PageFile, PageReadError, PageStorage, RecordBuffer, WrittenFile,
};
use bytes::Bytes;
use warren_model::QueueId;

/// A page file that the worker must write.
#[derive(Debug)]
pub struct PageWrite {
    queue: QueueId,
    source: WriteSource,
    file_bytes: u64,
    /// The file's number and its estimated size.
    pub file: PageFile,
}

#[derive(Debug)]
enum WriteSource {
    Memory(RecordBuffer),
    File(Vec<BlockRead>),
}

/// The result of a [`PageWrite`].
#[derive(Debug)]
pub struct PageWriteResult {
    queue: QueueId,
    written: Option<WrittenFile>,
    /// The file that could not be rewritten, because it is damaged.
    damaged: Option<u64>,
}

impl PageWrite {
    /// Whether the write replaces a larger file, and frees no memory.
    pub fn is_rewrite(&self) -> bool {
        matches!(self.source, WriteSource::File(_))
    }

    /// Encodes the file and passes it to `write`, which returns whether it has stored it.
    pub fn perform(
        self,
        storage: &mut impl PageStorage,
        write: impl FnOnce(Bytes) -> bool,
    ) -> PageWriteResult {
        let mut builder = FileBuilder::new(self.file.number, self.file.bytes, self.file_bytes);
        let mut failure = None;
        match self.source {
            WriteSource::Memory(records) => {
                for (position, record) in records.iter() {
                    builder.push(position, record.bytes(), record.arrived_ms);
                }
            }
            WriteSource::File(reads) => {
                for read in reads {
                    let file = read.file();
                    read.perform(storage, &mut |position, record| match record {
                        Ok((record, arrived_ms)) => builder.push(position, record, arrived_ms),
                        Err(error) => failure = Some((file, error)),
                    });
                }
            }
        }
        let (contents, written) = builder.finish();
        PageWriteResult {
            queue: self.queue,
            written: (failure.is_none() && write(contents)).then_some(written),
            damaged: failure
                .and_then(|(file, error)| (error == PageReadError::Lost).then_some(file)),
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
        let &(magnitude, id) = paging.by_magnitude.last()?;
        if magnitude < bytes_min.max(1).ilog2() {
            return None;
        }
        let file_bytes = paging.sizes.file_bytes;
        self.activate(id, step);
        let records = self
            .open_or_deleted_queue(id)?
            .queue
            .oldest_resident(file_bytes);
        let bytes = records.bytes();
        self.begin_page_write(id, WriteSource::Memory(records), bytes)
    }

    /// Like [`Self::next_page_write`], for a file that is mostly garbage.
    pub fn next_page_rewrite(&mut self) -> Option<PageWrite> {
        let paging = self.paging.as_ref().filter(|paging| !paging.is_writing)?;
        let id = *paging.sparse.first()?;
        let (reads, bytes) = self.open_or_deleted_queue(id)?.queue.sparsest_file()?;
        self.begin_page_write(id, WriteSource::File(reads), bytes)
    }

    fn begin_page_write(
        &mut self,
        queue: QueueId,
        source: WriteSource,
        bytes: u64,
    ) -> Option<PageWrite> {
        let paging = self.paging.as_mut()?;
        paging.is_writing = true;
        paging.last_file += 1;
        let number = paging.last_file;
        Some(PageWrite {
            queue,
            source,
            file_bytes: paging.sizes.file_bytes,
            file: PageFile { number, bytes },
        })
    }

    /// Ends the write that is in flight. If it failed, its records stay where they are.
    pub fn complete_page_write(&mut self, result: PageWriteResult, step: &mut StepContext<'_>) {
        let file = result.written.as_ref().map(|written| written.file);
        let found = self.with_paged_queue(result.queue, step, |served, _| {
            if let Some(written) = result.written {
                served.queue.add_page_file(written);
            } else if let Some(number) = result.damaged {
                served.queue.keep_file(number);
            }
        });
        if let Some(paging) = &mut self.paging {
            paging.is_writing = false;
            paging.unused.extend(file.filter(|_| found.is_none()));
        }
    }
}

//! The page files of a [`Rig`], and the worker's part in writing and reading them.

use super::harness::Rig;
use crate::leader::{PageRead, PageReadError, PageStorage, PageWrite, QueueLeader, StepContext};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Default)]
pub(super) struct PageFiles {
    pub(super) files: BTreeMap<u64, Bytes>,
    /// Reads that overlap this range of this file fail with this error.
    pub(super) fault: Option<(u64, Range<u64>, PageReadError)>,
    /// If set, writes wait for [`Rig::write_page_file`].
    pub(super) has_slow_writes: bool,
    pub(super) lost_messages: usize,
    write: Option<PageWrite>,
    read: Option<PageRead>,
}

impl PageStorage for PageFiles {
    fn read(&mut self, number: u64, range: Range<u64>) -> Result<Bytes, PageReadError> {
        match &self.fault {
            Some((file, at, error))
                if *file == number && at.start < range.end && range.start < at.end =>
            {
                Err(*error)
            }
            Some(_) | None => {
                Ok(self.files[&number].slice(range.start as usize..range.end as usize))
            }
        }
    }
}

impl PageFiles {
    pub(super) fn start_io(&mut self, leader: &mut QueueLeader, step: &mut StepContext<'_>) {
        if leader.paging.is_none() {
            return;
        }
        for file in leader.take_unused_page_files() {
            assert!(self.files.remove(&file.number).is_some());
        }
        let write = leader
            .next_page_write(0, step)
            .or_else(|| leader.next_page_rewrite());
        self.write = self.write.take().or(write);
        self.read = self.read.take().or(leader.next_page_read());
    }

    pub(super) fn has_read(&self) -> bool {
        self.read.is_some()
    }

    pub(super) fn has_write(&self) -> bool {
        self.write.is_some()
    }

    pub(super) fn bytes(&self) -> usize {
        self.files.values().map(Bytes::len).sum()
    }
}

impl Rig {
    pub(super) fn write_page_file(&mut self) {
        let (write, mut written) = (self.pages.write.take().unwrap(), None);
        let number = write.file.number;
        let result = write.perform(&mut self.pages, |contents| {
            written.replace(contents).is_none()
        });
        self.pages
            .files
            .extend(written.map(|contents| (number, contents)));
        self.step(|leader, step| leader.complete_page_write(result, step));
    }

    pub(super) fn read_pages(&mut self) {
        let result = self.pages.read.take().unwrap().perform(&mut self.pages);
        let losses = self.step(|leader, step| leader.complete_page_read(result, step));
        self.pages.lost_messages += losses.iter().map(|lost| lost.messages).sum::<usize>();
    }
}

//! A cache of open segment files, shared by readers. It keeps a limited number open and opens the
//! others on demand.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::sync::{Arc, Weak};

use warren_storage::StorageError;

use crate::disk::LogDirectory;

pub(crate) struct SegmentFiles {
    files: BTreeMap<u32, Weak<File>>,
    /// Files kept open, in the order in which they were opened.
    open: VecDeque<(u32, Arc<File>)>,
    open_max: usize,
}

impl SegmentFiles {
    pub(crate) fn new(open_max: usize) -> SegmentFiles {
        SegmentFiles {
            files: BTreeMap::new(),
            open: VecDeque::new(),
            open_max: open_max.max(1),
        }
    }

    /// Registers a file that the caller keeps open.
    pub(crate) fn add(&mut self, segment: u32, file: &Arc<File>) {
        self.files.insert(segment, Arc::downgrade(file));
    }

    pub(crate) fn get(
        &mut self,
        disk: &LogDirectory,
        segment: u32,
    ) -> Result<Arc<File>, StorageError> {
        if let Some(file) = self.files.get(&segment).and_then(Weak::upgrade) {
            return Ok(file);
        }
        let file = Arc::new(disk.open_for_reading(segment)?);
        self.add(segment, &file);
        if self.open.len() >= self.open_max {
            self.open.pop_front();
        }
        self.open.push_back((segment, file.clone()));
        Ok(file)
    }

    /// Removes a segment from the cache. Returns whether a reader still has its file open.
    pub(crate) fn remove(&mut self, segment: u32) -> bool {
        self.open.retain(|(open, _)| *open != segment);
        let file = self.files.remove(&segment);
        file.is_some_and(|file| file.strong_count() > 0)
    }
}

//! The life of one shard's copy on a source: pinned, then read, until it fails or is released. The
//! methods block on the disk.

use super::protocol::SourceError;
use bytes::Bytes;
use warren_node_core::cluster::clock::backups::shift_times;
use warren_shard_store::backup::{BackupReader, Pass, SelectedQueue, ShardCopy};
use warren_storage::StorageError;

/// A part ends with the frame that takes it to this size.
pub(super) const PART_BYTES_MAX: usize = 1 << 20;

pub(super) enum HeldCopy {
    Pinned(Box<ShardCopy>),
    Sealed {
        reader: Box<BackupReader>,
        /// The last part and its number, in case the response is lost.
        last: (u64, Bytes),
    },
    /// The pin has been released.
    Failed(SourceError),
}

impl HeldCopy {
    /// Returns the copy, if everything that was read from it is valid.
    pub(super) fn valid(&self) -> Result<&ShardCopy, SourceError> {
        let copy = match self {
            Self::Pinned(copy) => copy,
            Self::Sealed { reader, .. } => reader.copy(),
            Self::Failed(error) => return Err(error.clone()),
        };
        copy.is_pinned().then_some(copy).ok_or(SourceError::Lost)
    }

    /// Catches up with the entry `through` and selects the queues, unless that has been done.
    pub(super) fn seal(
        &mut self,
        through: u64,
        queues: Vec<SelectedQueue>,
    ) -> Result<(), StorageError> {
        *self = match std::mem::replace(self, Self::Failed(SourceError::Lost)) {
            Self::Pinned(mut copy) => {
                copy.catch_up(through, &queues)?;
                let reader = Box::new(BackupReader::new(*copy, queues)?);
                Self::Sealed {
                    reader,
                    last: Default::default(),
                }
            }
            unchanged @ (Self::Sealed { .. } | Self::Failed(_)) => unchanged,
        };
        Ok(())
    }

    /// Returns the frames of a part, or `None` if it is neither the next nor the last one.
    pub(super) fn read(
        &mut self,
        pass: Pass,
        part: u64,
        bytes: usize,
        stepped_ms: i64,
    ) -> Result<Option<Bytes>, StorageError> {
        let Self::Sealed { reader, last } = self else {
            return Ok(None);
        };
        if part == last.0 + 1 {
            let mut frames = Vec::new();
            while frames.len() < bytes.clamp(1, PART_BYTES_MAX)
                && let Some(mut frame) = reader.next(pass)?
            {
                shift_times(&mut frame, stepped_ms);
                frame.encode(&mut frames);
            }
            *last = (part, frames.into());
        }
        Ok((part == last.0).then(|| last.1.clone()))
    }
}

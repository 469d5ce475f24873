//! The life of one shard's copy on a source: pinned, then read, until it fails or is released. The
//! methods block on the disk.

use super::protocol::{Comparison, Response, SourceError};
use bytes::Bytes;
use warren_backup::Frame;
use warren_model::QueueId;
use warren_node_core::cluster::clock::backups::shift_times;
use warren_node_core::cluster::clock::steps::shifted;
use warren_shard_store::backup::{
    BackupReader, Baseline, KeptCopy, Pass, SelectedQueue, ShardCopy,
};
use warren_storage::StorageError;

/// A part ends with the frame that takes it to this size.
pub(super) const PART_BYTES_MAX: usize = 1 << 20;

pub(super) enum HeldCopy {
    Pinned(Box<ShardCopy>),
    Sealed {
        reader: Box<BackupReader>,
        /// The last part and its number, in case the response is lost. Part 0 is that of the seal.
        last: (u64, Bytes),
        damaged: Vec<SelectedQueue>,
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
        salvages: bool,
    ) -> Result<(), StorageError> {
        self.seal_with(through, queues, |copy, queues| {
            let reader = match salvages {
                true => BackupReader::salvaging(copy, queues)?,
                false => BackupReader::new(copy, queues)?,
            };
            Ok((reader, Vec::new()))
        })
    }

    /// Like [`Self::seal`], for the changes that a follower lacks.
    pub(super) fn compare(
        &mut self,
        through: u64,
        comparison: Comparison,
        kept: Option<&KeptCopy>,
        stepped_ms: i64,
    ) -> Result<(), StorageError> {
        let kept_queues = || Some(kept?.queues().to_vec());
        let queues = comparison.queues.or_else(kept_queues).unwrap_or_default();
        self.seal_with(through, queues, |mut copy, queues| {
            let mut whole = Vec::new();
            if comparison.is_checked {
                let frames;
                (frames, copy) = BackupReader::read_whole(copy, queues.clone())?;
                for frame in frames {
                    encode(frame, stepped_ms, &mut whole);
                }
            }
            let baseline = Baseline {
                kept,
                witnesses: &comparison.witnesses,
                shift: &|time_ms| shifted(time_ms, stepped_ms),
            };
            Ok((BackupReader::of_changes(copy, queues, &baseline)?, whole))
        })
    }

    fn seal_with(
        &mut self,
        through: u64,
        mut queues: Vec<SelectedQueue>,
        open: impl FnOnce(
            ShardCopy,
            Vec<SelectedQueue>,
        ) -> Result<(BackupReader, Vec<u8>), StorageError>,
    ) -> Result<(), StorageError> {
        *self = match std::mem::replace(self, Self::Failed(SourceError::Lost)) {
            Self::Pinned(mut copy) => {
                copy.catch_up(through, &queues)?;
                let (reader, frames) = open(*copy, queues.clone())?;
                queues.retain(|queue| reader.damaged().contains(&QueueId(queue.id)));
                queues.shrink_to_fit();
                Self::Sealed {
                    reader: Box::new(reader),
                    last: (0, frames.into()),
                    damaged: queues,
                }
            }
            unchanged @ (Self::Sealed { .. } | Self::Failed(_)) => unchanged,
        };
        Ok(())
    }

    /// Returns the response to a seal and the copy's memory, unless reading has begun.
    pub(super) fn sealed(&self) -> Option<(Response, u64)> {
        let Self::Sealed {
            reader,
            last: (0, frames),
            damaged,
        } = self
        else {
            return None;
        };
        let response = Response {
            count: reader.messages(),
            damaged: damaged.clone(),
            frames: frames.clone(),
            ..Response::default()
        };
        Some((response, reader.memory_bytes()))
    }

    /// Releases the pin, and returns the indexes of a compared copy.
    pub(super) fn take_kept(&mut self) -> Option<KeptCopy> {
        match std::mem::replace(self, Self::Failed(SourceError::Lost)) {
            Self::Sealed { reader, .. } => reader.into_kept(),
            Self::Pinned(_) | Self::Failed(_) => None,
        }
    }

    /// Returns a part, or `None` if it is neither the next nor the last one.
    pub(super) fn read(
        &mut self,
        pass: Pass,
        part: u64,
        bytes: usize,
        stepped_ms: i64,
    ) -> Result<Option<Response>, StorageError> {
        let Self::Sealed { reader, last, .. } = self else {
            return Ok(None);
        };
        if part == last.0 + 1 {
            let mut frames = Vec::new();
            while frames.len() < bytes.clamp(1, PART_BYTES_MAX)
                && let Some(frame) = reader.next(pass)?
            {
                encode(frame, stepped_ms, &mut frames);
            }
            *last = (part, frames.into());
        }
        Ok((part == last.0).then(|| Response {
            count: reader.unreadable(),
            frames: last.1.clone(),
            ..Response::default()
        }))
    }
}

fn encode(mut frame: Frame, stepped_ms: i64, out: &mut Vec<u8>) {
    shift_times(&mut frame, stepped_ms);
    frame.encode(out);
}

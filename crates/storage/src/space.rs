//! Amounts of disk space. A disk is full when it has no free byte or no free inode, so every amount
//! has both dimensions.

use std::io::{self, ErrorKind};
use std::iter::Sum;
use std::ops::{Add, Sub};

/// The unit in which file systems allocate space.
const BLOCK_BYTES: u64 = 4096;
/// Block checksums and the file system's metadata add at most a file's size divided by this number.
const FILE_OVERHEAD_DIVISOR: u64 = 512;
/// A value in the state store is written to the write-ahead log, to a table file, and to the output
/// of a compaction. All three copies can exist at once.
const VALUE_COPIES: u64 = 3;
/// An upper bound for the keys and the framing of a value.
const VALUE_OVERHEAD_BYTES: u64 = 128;

/// Returns whether an operation failed for lack of bytes, inodes or quota.
#[must_use]
pub fn is_out_of_space(error: &io::Error) -> bool {
    [ErrorKind::StorageFull, ErrorKind::QuotaExceeded].contains(&error.kind())
}

/// An amount of disk space. Addition and subtraction saturate in each dimension.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskSpace {
    /// The number of bytes.
    pub bytes: u64,
    /// The number of inodes.
    pub files: u64,
}

impl DiskSpace {
    /// No space.
    pub const ZERO: Self = Self { bytes: 0, files: 0 };

    /// Returns an amount that needs no new file.
    #[must_use]
    pub const fn bytes(bytes: u64) -> Self {
        Self { bytes, files: 0 }
    }

    /// Returns the space of a new file with `bytes` bytes of contents.
    #[must_use]
    pub const fn file(bytes: u64) -> Self {
        Self {
            bytes: bytes.saturating_add(bytes / FILE_OVERHEAD_DIVISOR + BLOCK_BYTES),
            files: 1,
        }
    }

    /// Returns the space that `bytes` bytes take in the state store until they are compacted.
    #[must_use]
    pub const fn state(bytes: u64) -> Self {
        Self::bytes(
            bytes
                .saturating_add(VALUE_OVERHEAD_BYTES)
                .saturating_mul(VALUE_COPIES),
        )
    }

    /// Returns whether `other` fits into this amount in both dimensions.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        self.bytes >= other.bytes && self.files >= other.files
    }
}

impl Add for DiskSpace {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            files: self.files.saturating_add(other.files),
        }
    }
}

impl Sub for DiskSpace {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            files: self.files.saturating_sub(other.files),
        }
    }
}

impl Sum for DiskSpace {
    fn sum<I: Iterator<Item = Self>>(amounts: I) -> Self {
        amounts.fold(Self::ZERO, Add::add)
    }
}

/// A measurement of the volume that holds a node's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeState {
    /// The space that the node may still use.
    pub free: DiskSpace,
    /// The part of the [disk reserve](crate::reserve) that has been released. It is included in
    /// `free`, but data must not grow into it.
    pub released_reserve: DiskSpace,
    /// The size of the reserve while it is held. It is not included in `free`.
    pub held_reserve: DiskSpace,
    /// The number of inodes that the volume has.
    pub files_total: u64,
}

impl VolumeState {
    /// Describes a volume without a limit on its inodes.
    #[must_use]
    pub const fn with_free_bytes(bytes: u64) -> Self {
        Self {
            free: DiskSpace {
                bytes,
                files: u64::MAX,
            },
            released_reserve: DiskSpace::ZERO,
            held_reserve: DiskSpace::ZERO,
            files_total: u64::MAX,
        }
    }

    /// Returns the number of inodes that the log and the state store may need at short notice. All
    /// thresholds for inodes are multiples of it.
    #[must_use]
    pub fn essential_files(&self) -> u64 {
        (self.files_total / 12).clamp(4, 16)
    }
}

//! [`ShardLogLimits`], from which the sizes of checkpoints and chunks derive.

/// Retention limits for a shard's Raft log.
///
/// The defaults suit real disks. Simulations use smaller values so that checkpoints, log purges and
/// snapshot transfers occur during a short run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShardLogLimits {
    /// Bytes of log entries between checkpoints, which is the amount that a restart replays.
    pub checkpoint_bytes: u64,
    /// Log size in bytes above which the oldest messages move to the state store.
    pub log_bytes_max: u64,
}

impl ShardLogLimits {
    /// Returns limits for a disk of size `bytes`. All shard logs together use at most a third of
    /// the disk, and no limit exceeds its default.
    pub fn for_disk(bytes: u64, shards: u16) -> Self {
        let (defaults, share) = (Self::default(), bytes / u64::from(shards.max(1)));
        Self {
            checkpoint_bytes: defaults.checkpoint_bytes.min(share / 8),
            log_bytes_max: defaults.log_bytes_max.min(share / 5),
        }
    }

    /// Returns the target size of a chunk file, which is also the amount moved at a time.
    pub fn chunk_bytes(self) -> u64 {
        self.checkpoint_bytes / 4
    }

    /// Returns the number of extents in the log above which its messages move to the state store.
    pub(crate) fn log_extents_max(self) -> u64 {
        (self.checkpoint_bytes / 2048).max(64)
    }

    /// Returns the size up to which a chunk is a value in the state store instead of a file.
    pub(crate) fn inline_chunk_bytes_max(self) -> u64 {
        (self.chunk_bytes() / 32).max(1 << 10)
    }
}

impl Default for ShardLogLimits {
    fn default() -> Self {
        Self {
            checkpoint_bytes: 16 << 20,
            log_bytes_max: 64 << 20,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_logs_use_at_most_a_third_of_disk() {
        assert_eq!(
            ShardLogLimits::for_disk(4 << 30, 12),
            ShardLogLimits::default()
        );
        for (bytes, shards) in [(320 << 20, 12), (1 << 30, 12), (4 << 30, 64), (1 << 20, 0)] {
            let logs = ShardLogLimits::for_disk(bytes, shards);
            let all = (logs.checkpoint_bytes + logs.log_bytes_max) * u64::from(shards);
            assert!(all <= bytes / 3, "{bytes} {shards}: {logs:?}");
        }
    }
}

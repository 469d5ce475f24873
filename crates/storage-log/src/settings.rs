//! Memory and disk size settings for the log.

/// Size limits for the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSettings {
    /// Size in bytes of the cache of recent entries, over all groups, which serves replication and
    /// consumers. Entries that are waiting for a sync may exceed it.
    pub tail_cache_bytes: usize,
    /// Maximum bytes covered by one sync, unless a single write is larger.
    pub batch_bytes: usize,
    /// Size of a segment in bytes. The first has at most 4 MiB. A larger batch gets a segment of its own.
    pub segment_bytes: u64,
    /// Number of dead segments kept for reuse. Overwriting one is cheaper than allocating new space
    /// and cannot fail on a full disk.
    pub spare_segments: usize,
    /// Number of sealed segments kept open for reads.
    pub open_segments: usize,
}

impl Default for LogSettings {
    fn default() -> LogSettings {
        LogSettings {
            tail_cache_bytes: warren_memory::pools::LOG_CACHE_BYTES,
            batch_bytes: 8 << 20,
            segment_bytes: 64 << 20,
            spare_segments: 2,
            open_segments: 64,
        }
    }
}

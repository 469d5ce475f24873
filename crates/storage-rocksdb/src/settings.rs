//! The engine's resource limits, and their translation to RocksDB options.

use std::time::Duration;

use rocksdb::{BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, LogLevel, Options};

/// The format of table files. RocksDB's default changes between its releases, and an earlier Warren
/// could then not open the files, so raising this needs a feature level.
const TABLE_FORMAT: i32 = 7;
/// Size in keys of the sliding window in which RocksDB counts deletions in a file.
const DELETIONS_WINDOW: usize = 4096;
/// The fraction of deletions among a file's keys that triggers its compaction.
const DELETIONS_RATIO: f64 = 0.5;
/// Values of at least this size are stored in blob files.
const BLOB_BYTES_MIN: u64 = 4096;
const BLOB_FILE_BYTES: u64 = 64 << 20;
/// The bounds of the space for which the write-ahead log and compactions are sized.
const WORKING_BYTES: (u64, u64) = (4 << 20, 64 << 20);

/// Resource limits for the engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RocksSettings {
    /// The settings of the Raft logs.
    pub log: warren_storage_log::LogSettings,
    /// Size of the block cache in bytes.
    pub block_cache_bytes: usize,
    /// Total size of the write buffers of all column families, in bytes.
    pub write_buffers_bytes: usize,
    /// Size in bytes of the write-ahead log at which RocksDB flushes its write buffers. It bounds
    /// the time to open the database.
    pub wal_bytes: u64,
    /// Size in bytes at which RocksDB replaces its manifest by a compact one. It allows more for a
    /// database whose compact manifest is not much smaller.
    pub manifest_bytes: usize,
    /// Maximum number of files that RocksDB keeps open.
    pub open_files: i32,
    /// Size of the [disk reserve](warren_storage::reserve) in bytes; 0 disables it.
    pub reserve_bytes: u64,
    /// The interval between passes that return the disk space of deleted data.
    pub reclaim_interval: Duration,
}

impl Default for RocksSettings {
    fn default() -> RocksSettings {
        RocksSettings {
            log: warren_storage_log::LogSettings::default(),
            block_cache_bytes: warren_memory::pools::BLOCK_CACHE_BYTES,
            write_buffers_bytes: warren_memory::pools::WRITE_BUFFER_BYTES,
            wal_bytes: 64 << 20,
            manifest_bytes: 1 << 20,
            open_files: 256,
            reserve_bytes: 0,
            reclaim_interval: Duration::from_secs(4),
        }
    }
}

impl RocksSettings {
    /// Returns the size to which RocksDB limits a compaction below level 0, and the target size of
    /// the level that level 0 is compacted into.
    pub(crate) fn compaction_bytes(&self) -> u64 {
        self.working_bytes() / 4
    }

    /// Returns the target size of a compaction's output files.
    pub(crate) fn table_file_bytes(&self) -> u64 {
        self.working_bytes() / 16
    }

    /// Returns the space that a compaction must fit into. A full disk has only the reserve to offer.
    fn working_bytes(&self) -> u64 {
        let (min, max) = WORKING_BYTES;
        match self.reserve_bytes {
            0 => max,
            reserve => reserve.clamp(min, max),
        }
    }

    /// The database's options.
    pub(crate) fn database(&self) -> Options {
        // RocksDB would preallocate tens of MiB per file, and so use up the disk reserve. The
        // option has no setter.
        let options = Options::default().get_options_from_string("allow_fallocate=false");
        let mut options = options.unwrap_or_default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        // Stop replay at the first bad record. A power loss can leave garbage after the last sync,
        // which must not prevent the node from starting. Lost writes are replayed from the Raft
        // logs. The sync watermark detects a bad record before the last sync.
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        // The watermark checks only the newest sync. This also detects the loss of an earlier log.
        options.set_track_and_verify_wals_in_manifest(true);
        options.set_max_total_wal_size(self.wal_bytes.min(self.working_bytes()));
        options.set_max_manifest_file_size(self.manifest_bytes);
        options.set_db_write_buffer_size(self.write_buffers_bytes);
        // One flush and one compaction at a time, which is what the disk budget reserves.
        options.set_max_background_jobs(2);
        options.set_max_open_files(self.open_files);
        options.set_bytes_per_sync(1 << 20);
        options.set_skip_stats_update_on_db_open(true);
        options.set_stats_dump_period_sec(0);
        options.set_stats_persist_period_sec(0);
        options.set_log_level(LogLevel::Warn);
        options.set_keep_log_file_num(2);
        options.set_max_log_file_size(1 << 20);
        options
    }

    /// The options of the column families `default`, `state`, `queue` and `message`, in this order.
    pub(crate) fn families(&self, cache: &Cache) -> [Options; 4] {
        let mut layout = Options::default();
        layout.set_block_based_table_factory(&table_options(cache));
        let family = |buffer_bytes: usize| {
            let mut blocks = table_options(cache);
            // Otherwise index and filter blocks live outside the cache and grow with the stored
            // data.
            blocks.set_cache_index_and_filter_blocks(true);
            blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
            blocks.set_block_size(16 << 10);
            let mut options = Options::default();
            options.set_block_based_table_factory(&blocks);
            options.set_compression_type(DBCompressionType::Lz4);
            // Four buffers make up level 0, which is compacted as a whole.
            options.set_write_buffer_size(buffer_bytes.min(self.working_bytes() as usize / 8));
            options.set_max_bytes_for_level_base(self.compaction_bytes());
            options.set_max_compaction_bytes(self.compaction_bytes());
            options.set_target_file_size_base(self.table_file_bytes());
            options.set_max_write_buffer_number(3);
            options
        };
        // Queues are appended at one end and deleted at the other. Compact files that are mostly
        // tombstones early, because scans would have to skip every tombstone.
        let short_lived = |buffer_bytes: usize| {
            let mut options = family(buffer_bytes);
            options.add_compact_on_deletion_collector_factory(
                DELETIONS_WINDOW,
                DELETIONS_WINDOW / 2,
                DELETIONS_RATIO,
            );
            options.set_level_compaction_dynamic_level_bytes(true);
            options
        };
        // Store message bodies in blob files, so that compaction moves only keys. Blob garbage
        // collection copies live bodies, so `reclaim` enables it only when that is worthwhile.
        let mut message = short_lived(self.write_buffers_bytes / 3);
        message.set_enable_blob_files(true);
        message.set_min_blob_size(BLOB_BYTES_MIN);
        message.set_blob_file_size(BLOB_FILE_BYTES);
        message.set_blob_compression_type(DBCompressionType::Lz4);
        message.set_blob_gc_age_cutoff(1.0);
        [
            layout,
            family(self.write_buffers_bytes / 6),
            short_lived(self.write_buffers_bytes / 3),
            message,
        ]
    }
}

fn table_options(cache: &Cache) -> BlockBasedOptions {
    let mut options = BlockBasedOptions::default();
    options.set_block_cache(cache);
    options.set_format_version(TABLE_FORMAT);
    options
}

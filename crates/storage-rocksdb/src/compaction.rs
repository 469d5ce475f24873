//! Reserves disk space for RocksDB's compactions, and pauses them while there is none.
//!
//! A compaction writes its output before it deletes its input, and one that runs out of space stops
//! the engine. RocksDB starts compactions by itself, one at a time. It may therefore do so only while
//! this module holds a reservation for the largest one that it could start.
//!
//! The [settings](crate::RocksSettings) keep a compaction smaller than the disk reserve, however much
//! data there is. Releasing the reserve therefore lets compactions continue on a full disk.

use std::path::Path;

use rocksdb::LiveFile;
use warren_storage::{DiskBudget, DiskSpace, Purpose, Reservation, StorageError};
use warren_storage_log::measure_volume;

use crate::RocksSettings;
use crate::database::{Database, Family};
use crate::volume::AMPLE_SPACE;

/// Returns whether compactions must wait for their first reservation when `dir` is opened.
pub(crate) fn starts_paused(dir: &Path) -> bool {
    measure_volume(dir).is_some_and(|volume| !volume.free.covers(AMPLE_SPACE))
}

/// The state of the manual compaction, which shares the reservation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ManualCompaction {
    Idle,
    Due,
    Running,
}

pub(crate) struct CompactionGate {
    budget: DiskBudget,
    settings: RocksSettings,
    reservation: Reservation,
    is_open: bool,
    /// Whether a compaction was due or running at the last update.
    has_work: bool,
    /// A number that changes whenever RocksDB's files do.
    version: u64,
    /// The table files of each column family at that version.
    tables: [TableSizes; Family::ALL.len()],
}

/// The sizes of a column family's table files, in bytes.
#[derive(Debug, Clone, Copy, Default)]
struct TableSizes {
    total: u64,
    /// Level 0 and the level below it. They are compacted at once, because each file of level 0 can
    /// span all keys.
    upper_levels: u64,
    /// The largest sum of one file of a lower level and the files that it overlaps in the next level.
    /// It exceeds the limit for a compaction if an earlier release wrote the files.
    largest_overlap: u64,
}

impl CompactionGate {
    pub(crate) fn new(budget: DiskBudget, settings: &RocksSettings, is_open: bool) -> Self {
        Self {
            reservation: budget.empty_reservation(Purpose::Reclaim),
            budget,
            settings: *settings,
            is_open,
            has_work: false,
            version: 0,
            tables: Default::default(),
        }
    }

    /// Returns whether the space for a compaction is reserved.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Returns whether the routing table's next compaction is about to outgrow the reserve while
    /// a compaction is due or running.
    pub(crate) fn is_behind(&self) -> bool {
        let state = self.tables[Family::State as usize];
        self.has_work && state.upper_levels > 2 * self.settings.compaction_bytes()
    }

    /// Adjusts the reservation, and pauses compactions if it is no longer covered. RocksDB writes a
    /// file for each change of its options, so they resume only if one is due or
    /// `may_resume_idle` is set.
    ///
    /// A due compaction must not wait: flushes continue, and level 0 could outgrow the free space.
    pub(crate) fn update(
        &mut self,
        database: &Database,
        manual: ManualCompaction,
        may_resume_idle: bool,
    ) -> Result<(), StorageError> {
        let needed = self.largest_compaction(database)?;
        let is_running = || {
            let running = database.property(Family::Layout, "rocksdb.num-running-compactions")?;
            Ok::<_, StorageError>(running > 0 || manual == ManualCompaction::Running)
        };
        let is_wanted = manual == ManualCompaction::Due || is_pending(database)?;
        let was_running = is_running()?;
        let is_due = is_wanted && !was_running;
        // A compaction that reads a damaged file would stop all writes.
        let is_intact = database.corruption().is_none();
        self.has_work = (is_wanted || was_running) && is_intact;
        let mut is_open = (self.is_open || may_resume_idle || is_due) && is_intact;
        if is_open {
            self.reservation.resize(needed);
            is_open = if is_due {
                // A refusal makes the engine release the reserve.
                self.reservation.try_grow(DiskSpace::ZERO)
            } else {
                self.leaves_room()
            };
        }
        if std::mem::replace(&mut self.is_open, is_open) != is_open {
            database.set_automatic_compaction(is_open);
        }
        if !is_open && !is_running()? {
            self.reservation.resize(DiskSpace::ZERO);
        }
        Ok(())
    }

    /// Returns whether RocksDB neither runs a flush or a compaction, nor is about to start one.
    pub(crate) fn is_idle(&self, database: &Database) -> Result<bool, StorageError> {
        let flushes = |family| database.property(family, "rocksdb.num-immutable-mem-table");
        let flushes = Family::ALL.into_iter().map(flushes);
        Ok(flushes.sum::<Result<u64, StorageError>>()? == 0
            && !(self.is_open && is_pending(database)?)
            && database.property(Family::Layout, "rocksdb.num-running-compactions")? == 0)
    }

    /// Returns whether other work that frees space can proceed beside the reservation.
    fn leaves_room(&self) -> bool {
        self.budget.status().is_none_or(|status| {
            let work = DiskSpace::file(status.limits().floor);
            status.available(Purpose::Reclaim).covers(work)
        })
    }

    /// Returns an upper bound for the output of the next compaction.
    fn largest_compaction(&mut self, database: &Database) -> Result<DiskSpace, StorageError> {
        self.refresh_tables(database)?;
        // RocksDB's limit on the size of a compaction can be exceeded by one file and its overlap.
        let lower_levels = 2 * self.settings.compaction_bytes();
        let mut bytes = 0;
        for (family, tables) in Family::ALL.into_iter().zip(self.tables) {
            let buffered = database.property(family, "rocksdb.cur-size-all-mem-tables")?;
            let largest =
                (tables.upper_levels + buffered).max(lower_levels.max(tables.largest_overlap));
            bytes = largest.min(tables.total + buffered).max(bytes);
        }
        let files = bytes / self.settings.table_file_bytes() + 1;
        Ok(DiskSpace { bytes, files })
    }

    fn refresh_tables(&mut self, database: &Database) -> Result<(), StorageError> {
        let version = |family| database.property(family, "rocksdb.current-super-version-number");
        let version = Family::ALL.into_iter().map(version);
        let version = version.sum::<Result<u64, StorageError>>()?;
        if version == self.version {
            return Ok(());
        }
        let mut files = database.table_files()?;
        files.sort_unstable_by(|a, b| (a.level, &a.start_key).cmp(&(b.level, &b.start_key)));
        for (family, tables) in Family::ALL.into_iter().zip(&mut self.tables) {
            let base_level = database.property(family, "rocksdb.base-level")?;
            let own = files
                .iter()
                .filter(|file| file.column_family_name == family.name());
            *tables = TableSizes::of(&own.collect::<Vec<_>>(), base_level);
        }
        self.version = version;
        // RocksDB may have replaced its manifest, which the previous mark does not cover.
        database.mark_manifest();
        Ok(())
    }
}

impl TableSizes {
    /// Sums up a column family's files, which must be sorted by level and key.
    fn of(files: &[&LiveFile], base_level: u64) -> Self {
        let mut sizes = Self::default();
        for file in files {
            let bytes = file.size as u64;
            sizes.total += bytes;
            if file.level as u64 <= base_level {
                sizes.upper_levels += bytes;
            }
            if file.level > 0 {
                let next = file.level + 1;
                let first =
                    files.partition_point(|f| (f.level, &f.end_key) < (next, &file.start_key));
                let overlapping = files[first..]
                    .iter()
                    .take_while(|f| f.level == next && f.start_key <= file.end_key);
                let overlap: u64 = overlapping.map(|f| f.size as u64).sum();
                // A file without overlap moves to the next level without being copied.
                if overlap > 0 {
                    sizes.largest_overlap = sizes.largest_overlap.max(bytes + overlap);
                }
            }
        }
        sizes
    }
}

fn is_pending(database: &Database) -> Result<bool, StorageError> {
    let pending = |family| database.property(family, "rocksdb.compaction-pending");
    let pending = Family::ALL.into_iter().map(pending);
    Ok(pending.sum::<Result<u64, StorageError>>()? > 0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::{Duration, Instant};

    use warren_storage::VolumeState;

    use super::*;

    const VALUE_BYTES: usize = 32 << 10;

    /// Flushes 256 KiB of values that do not compress, spread over all keys.
    fn add_table_file(database: &Database, number: u8) {
        let mut state = u64::from(number) + 1;
        let mut random_word = || {
            state = state.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29) ^ 1;
            state.to_le_bytes()
        };
        for key in 0..8 {
            let value: Vec<u8> = (0..VALUE_BYTES / 8).flat_map(|_| random_word()).collect();
            let family = database.family(Family::Queue).unwrap();
            database.raw().put_cf(family, [key, number], value).unwrap();
        }
        database.flush().unwrap();
    }

    fn wait_for_compactions(database: &Database) {
        let deadline = Instant::now() + Duration::from_secs(60);
        let running = || database.property(Family::Queue, "rocksdb.num-running-compactions");
        while is_pending(database).unwrap() || running().unwrap() > 0 {
            assert!(Instant::now() < deadline, "compactions do not end");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn file_is_compacted_with_all_that_it_overlaps_in_the_next_level() {
        let file = |(level, first, last, size)| LiveFile {
            column_family_name: String::new(),
            name: String::new(),
            size,
            level,
            start_key: Some(vec![first]),
            end_key: Some(vec![last]),
            num_entries: 0,
            num_deletions: 0,
        };
        let files = [
            (0, 0, 9, 1),
            (5, 3, 6, 2),
            (6, 0, 2, 100),
            (6, 3, 4, 10),
            (6, 6, 7, 20),
            (6, 8, 9, 200),
        ];
        let sizes = TableSizes::of(&files.map(file).each_ref(), 5);
        let found = (sizes.total, sizes.upper_levels, sizes.largest_overlap);
        assert_eq!(found, (333, 3, 32));
    }

    #[test]
    fn compaction_waits_for_its_reservation() {
        let (dir, settings) = (tempfile::tempdir().unwrap(), RocksSettings::default());
        let database = Database::open(dir.path(), &settings).unwrap();
        let free = Arc::new(AtomicU64::new(0));
        let measured = free.clone();
        let budget = DiskBudget::new(move || {
            Some(VolumeState::with_free_bytes(
                measured.load(Ordering::SeqCst),
            ))
        });
        let mut gate = CompactionGate::new(budget.clone(), &settings, true);
        let mut update = |free_bytes: u64| {
            free.store(free_bytes, Ordering::SeqCst);
            gate.update(&database, ManualCompaction::Idle, true)
                .unwrap();
            (gate.is_open(), budget.status().unwrap().reserved().bytes)
        };
        assert_eq!(update(0), (false, 0));
        assert_eq!(budget.take_shortfall(), None, "no compaction is due");

        (0..8).for_each(|number| add_table_file(&database, number));
        assert_eq!(update(1 << 20), (false, 0));
        assert!(budget.take_shortfall().unwrap().bytes >= 1 << 20);
        assert!(is_pending(&database).unwrap());

        let (is_open, reserved) = update(1 << 30);
        assert!(is_open && reserved >= 2 << 20, "{reserved}");
        wait_for_compactions(&database);
        assert!(gate.is_idle(&database).unwrap());
    }

    #[test]
    fn due_compaction_resumes_between_passes() {
        let (dir, settings) = (tempfile::tempdir().unwrap(), RocksSettings::default());
        let database = Database::open(dir.path(), &settings).unwrap();
        database.set_automatic_compaction(false);
        let mut gate = CompactionGate::new(DiskBudget::new(|| None), &settings, false);
        let mut opens = || {
            gate.update(&database, ManualCompaction::Idle, false)
                .unwrap();
            gate.is_open()
        };
        assert!(!opens(), "no compaction is due");
        (0..8).for_each(|number| add_table_file(&database, number));
        assert!(opens());
    }

    #[test]
    fn compaction_fits_into_the_reserve_however_much_is_stored() {
        let settings = RocksSettings {
            reserve_bytes: 4 << 20,
            ..RocksSettings::default()
        };
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), &settings).unwrap();
        database.set_automatic_compaction(true);
        let mut gate = CompactionGate::new(DiskBudget::new(|| None), &settings, true);
        for number in 0..48 {
            add_table_file(&database, number);
            wait_for_compactions(&database);
            let needed = gate.largest_compaction(&database).unwrap();
            assert!(needed.bytes < settings.reserve_bytes, "{needed:?}");
        }
    }
}

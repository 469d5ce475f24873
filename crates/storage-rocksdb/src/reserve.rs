//! The disk reserve: a file that occupies blocks, and a directory of empty files that occupy inodes.
//! Both are removed when the disk fills up, and recreated when there is room again.
//! [`warren_storage::reserve`] has the policy.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use warren_storage::reserve::should_hold;
use warren_storage::{DiskBudget, DiskSpace, Purpose, VolumeState, is_out_of_space};

use crate::allocate::{allocate, is_allocated, remove};
use crate::manifest::CURRENT;
use crate::volume::Volume;

const FILE: &str = "reserve";
const INODES_DIR: &str = "reserve-inodes";
/// The reserve holds this multiple of the essential inodes: for a start, a compaction and the log.
const FILES_FACTOR: u64 = 3;
/// A write that is reported as failed this soon after the release may have failed before it.
const RELEASE_GRACE: Duration = Duration::from_secs(1);

pub(crate) struct Reserve {
    volume: Volume,
    size: DiskSpace,
    is_held: AtomicBool,
    /// Set if the reserve cannot be created although there is space. The node then runs without it.
    is_unsupported: AtomicBool,
    /// When the reserve was last released. Locked while the files are created or removed.
    released_at: Mutex<Option<Instant>>,
}

impl Reserve {
    /// Adopts the reserve of an earlier process, and releases it unless it can be spared. Opening
    /// RocksDB writes up to its write buffers' size, so this must come first.
    pub(crate) fn open(dir: &Path, bytes: u64) -> Reserve {
        let volume = Volume::open(dir);
        let measured = volume.measure();
        let limited = measured.filter(|state| bytes > 0 && state.files_total < u64::MAX);
        let files = limited.map_or(0, |state| FILES_FACTOR * state.essential_files());
        let reserve = Reserve {
            volume,
            size: DiskSpace { bytes, files },
            is_held: AtomicBool::new(false),
            is_unsupported: AtomicBool::new(false),
            released_at: Mutex::new(None),
        };
        let can_be_spared = measured.is_none_or(|state| state.free.covers(reserve.size));
        if bytes > 0 && can_be_spared && is_allocated(&dir.join(FILE), bytes) {
            // An earlier release reserved no inodes.
            reserve.take();
            return reserve;
        }
        reserve.remove_files();
        // The earlier process may have released the reserve because of a quota. Taking it again
        // would then leave no room, and the next write would fail too.
        if bytes > 0 && dir.join(CURRENT).exists() && reserve.volume.probe(2 * bytes) == Some(false)
        {
            reserve.volume.record_full(bytes);
        }
        reserve
    }

    /// Measures the volume for the disk budget.
    pub(crate) fn measure(&self) -> Option<VolumeState> {
        let was_held = self.is_held.load(Ordering::SeqCst);
        let mut volume = self.volume.measure()?;
        // A reserve that changes during the measurement counts as released, which is the safe side.
        let is_held = was_held && self.is_held.load(Ordering::SeqCst);
        if is_held {
            volume.held_reserve = self.size;
        } else if self.is_enabled() {
            volume.released_reserve = self.size;
        }
        Some(volume)
    }

    /// Releases the reserve if the disk is nearly full, or if that covers the `shortfall` of work that
    /// frees space.
    pub(crate) fn release_if_needed(&self, free: DiskSpace, shortfall: Option<DiskSpace>) {
        if !self.should_hold(true, free) || shortfall.is_some_and(|lack| self.size.covers(lack)) {
            self.release();
        }
    }

    /// Recreates a released reserve if the budget has room for it.
    pub(crate) fn restore(&self, budget: &DiskBudget) {
        let has_room = || {
            budget
                .status()
                .is_none_or(|status| self.should_hold(false, status.available(Purpose::Essential)))
        };
        if self.is_enabled() && !self.is_held.load(Ordering::SeqCst) && has_room() {
            let _reservation = budget.reserve_essential(self.size);
            self.take();
        }
    }

    /// Makes room after a write has failed for lack of space.
    pub(crate) fn handle_full(&self) {
        if self.is_enabled() {
            // The space that a release has just freed is no sign of a quota.
            let released_at = self.released_at.lock();
            if released_at.is_none_or(|at| at.elapsed() >= RELEASE_GRACE) {
                self.volume.record_full(0);
            }
            drop(released_at);
            self.release();
        }
    }

    /// Checks whether a quota that the node has run into was raised. `is_idle` returns whether RocksDB
    /// has no background work. Returns false if the check must be repeated soon.
    pub(crate) fn probe_quota(&self, is_idle: impl Fn() -> bool) -> bool {
        self.volume.probe_hidden(self.size.bytes, is_idle)
    }

    /// See [`Volume::exclude_probe`].
    pub(crate) fn exclude_probe(&self) -> impl Sized {
        self.volume.exclude_probe()
    }

    pub(crate) fn release(&self) {
        let mut released_at = self.released_at.lock();
        if self.is_held.swap(false, Ordering::SeqCst) {
            let free = self.volume.measure().map(|volume| volume.free);
            tracing::warn!(
                free_bytes = free.map(|free| free.bytes),
                free_inodes = free.map(|free| free.files).filter(|_| self.size.files > 0),
                reserve_bytes = self.size.bytes,
                "disk is full; releasing the reserve"
            );
            self.remove_files();
            *released_at = Some(Instant::now());
        }
    }

    fn is_enabled(&self) -> bool {
        self.size.bytes > 0 && !self.is_unsupported.load(Ordering::SeqCst)
    }

    fn should_hold(&self, is_held: bool, free: DiskSpace) -> bool {
        should_hold(self.size.bytes, is_held, free.bytes)
            && should_hold(self.size.files, is_held, free.files)
    }

    fn take(&self) {
        let _changing = self.released_at.lock();
        let Err(error) = self.create_files() else {
            return self.is_held.store(true, Ordering::SeqCst);
        };
        if is_out_of_space(&error) {
            self.volume.record_full(0);
        } else {
            tracing::warn!(%error, "failed to allocate the disk reserve; continuing without it");
            self.is_unsupported.store(true, Ordering::SeqCst);
        }
        self.remove_files();
    }

    fn create_files(&self) -> io::Result<()> {
        let dir = self.volume.dir();
        if !is_allocated(&dir.join(FILE), self.size.bytes) {
            allocate(&dir.join(FILE), self.size.bytes)?;
        }
        if self.size.files > 0 {
            fs::create_dir_all(dir.join(INODES_DIR))?;
        }
        // The file and the directory take an inode each.
        (2..self.size.files).try_for_each(|number| {
            File::create(dir.join(format!("{INODES_DIR}/{number}"))).map(drop)
        })
    }

    fn remove_files(&self) {
        remove(&self.volume.dir().join(FILE));
        if let Err(error) = fs::remove_dir_all(self.volume.dir().join(INODES_DIR))
            && error.kind() != ErrorKind::NotFound
        {
            tracing::error!(%error, "failed to release the reserved inodes");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 1 << 20;

    fn adjust(reserve: &Reserve, free: DiskSpace) {
        reserve.release_if_needed(free, None);
        reserve.restore(&DiskBudget::new(move || {
            Some(VolumeState {
                free,
                ..VolumeState::with_free_bytes(0)
            })
        }));
    }

    fn is_held(reserve: &Reserve) -> bool {
        let is_held = reserve.measure().unwrap().released_reserve == DiskSpace::ZERO;
        let dir = reserve.volume.dir();
        assert_eq!(is_allocated(&dir.join(FILE), BYTES), is_held);
        let inodes = fs::read_dir(dir.join(INODES_DIR)).map_or(0, |files| files.count() as u64 + 2);
        assert_eq!(inodes, reserve.size.files * u64::from(is_held));
        is_held
    }

    fn held_reserve(dir: &Path) -> Reserve {
        let mut reserve = Reserve::open(dir, BYTES);
        reserve.size.files = 12;
        adjust(&reserve, VolumeState::with_free_bytes(9 * BYTES).free);
        assert!(is_held(&reserve));
        reserve
    }

    #[test]
    fn reserve_is_released_without_bytes_or_inodes_and_recreated_with_room() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = held_reserve(dir.path());
        let steps = [
            (1, 99, true),
            (0, 99, false),
            (1, 99, false),
            (2, 99, true),
            (9, 3, true),
            (9, 2, false),
            (9, 23, false),
            (9, 24, true),
        ];
        for (multiple, files, expected) in steps {
            let bytes = multiple * BYTES;
            adjust(&reserve, DiskSpace { bytes, files });
            assert_eq!(is_held(&reserve), expected, "{bytes} bytes, {files} files");
        }
        let released = |reserve: Reserve| reserve.measure().unwrap().released_reserve;
        assert_eq!(released(Reserve::open(dir.path(), BYTES)), DiskSpace::ZERO);
        assert_eq!(released(Reserve::open(dir.path(), 0)), DiskSpace::ZERO);
        let left = fs::read_dir(dir.path()).unwrap().count();
        assert_eq!(left, 0, "a disabled reserve leaves no file");
    }

    #[test]
    fn reserve_is_released_for_work_that_then_fits() {
        let dir = tempfile::tempdir().unwrap();
        let (reserve, free) = (
            held_reserve(dir.path()),
            VolumeState::with_free_bytes(BYTES).free,
        );
        for (lacking, expected) in [(BYTES + 1, true), (BYTES, false)] {
            reserve.release_if_needed(free, Some(DiskSpace::bytes(lacking)));
            assert_eq!(is_held(&reserve), expected);
        }
    }

    #[test]
    fn failure_that_may_precede_the_release_hides_no_space() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = held_reserve(dir.path());
        reserve.release();
        assert!(reserve.released_at.lock().is_some());
        // A slow test machine must not use up the grace period.
        *reserve.released_at.lock() = Some(Instant::now() + 60 * RELEASE_GRACE);
        reserve.handle_full();
        assert!(!reserve.volume.has_hidden_space());
        *reserve.released_at.lock() = None;
        reserve.handle_full();
        assert!(reserve.volume.has_hidden_space());
    }

    #[test]
    fn sparse_reserve_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let sparse = File::create(dir.path().join(FILE)).unwrap();
        sparse.set_len(BYTES).unwrap();
        assert!(!is_held(&Reserve::open(dir.path(), BYTES)));
        held_reserve(dir.path());
    }
}

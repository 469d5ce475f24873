//! The volume that holds the data directory, and the space that the node can really use on it.
//!
//! The file system's statistics do not show a user's or a group's quota. When a write fails although
//! they report free space, all of that space therefore counts as *hidden*, and only space that is
//! freed later is usable. A probe finds out when the quota has been raised.
//!
//! A probe that fails fills the quota for a moment. A failed write to RocksDB would stop the engine, so
//! none runs meanwhile. Chunks and log segments are tried again after the probe.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use warren_storage::{DiskSpace, VolumeState, is_out_of_space};
use warren_storage_log::measure_volume;

use crate::allocate::{allocate, remove};

/// With less free space, it is checked frequently, and the database opens with its compactions paused.
pub(crate) const AMPLE_SPACE: DiskSpace = DiskSpace {
    bytes: 1 << 30,
    files: 1 << 10,
};

const PROBE_FILE: &str = "reserve-probe";
/// Takes the usable space beyond `EXCLUSIVE_BYTES_MAX` before a probe.
const FILLER_FILE: &str = "reserve-filler";
/// The usable space that a probe takes while writes wait. That is slow without preallocation.
const EXCLUSIVE_BYTES_MAX: u64 = 128 << 20;
/// A write that is reported as failed this soon after a probe may have failed because of it.
const PROBE_GRACE: Duration = Duration::from_secs(1);
/// With less free space than this, the statistics explain a failed write.
const EXPLAINED: DiskSpace = DiskSpace {
    bytes: 1 << 20,
    files: 1,
};
/// The reported free bytes that a probe leaves.
const PROBE_MARGIN_BYTES: u64 = 16 << 20;

pub(crate) struct Volume {
    dir: PathBuf,
    /// Bytes that the statistics report as free, but that the node cannot use.
    hidden_bytes: AtomicU64,
    /// False if the statistics about inodes have proved wrong.
    counts_files: bool,
    /// When the last probe for hidden space ended. Locked exclusively while one runs.
    probed_at: RwLock<Option<Instant>>,
}

impl Volume {
    pub(crate) fn open(dir: &Path) -> Self {
        let probe = dir.join(PROBE_FILE);
        remove(&probe);
        remove(&dir.join(FILLER_FILE));
        // Some network and FUSE file systems always report that no inode is free.
        let reports_none = measure_volume(dir).is_some_and(|volume| volume.free.files == 0);
        let counts_files = !reports_none || File::create(&probe).is_err();
        remove(&probe);
        Self {
            dir: dir.to_owned(),
            hidden_bytes: AtomicU64::new(0),
            counts_files,
            probed_at: RwLock::new(None),
        }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the usable space, or `None` if it is unknown.
    pub(crate) fn measure(&self) -> Option<VolumeState> {
        let mut volume = self.reported()?;
        volume.free = volume.free - DiskSpace::bytes(self.hidden_bytes.load(Ordering::Relaxed));
        Some(volume)
    }

    /// Waits until no probe runs, and keeps one from starting until the result is dropped.
    pub(crate) fn exclude_probe(&self) -> impl Sized {
        self.probed_at.read()
    }

    /// Records that a write has failed for lack of space, and that `usable_bytes` are left. Returns
    /// only after any probe has ended.
    pub(crate) fn record_full(&self, usable_bytes: u64) {
        let probed_at = self.probed_at.read();
        if self.has_hidden_space() && probed_at.is_some_and(|at| at.elapsed() < PROBE_GRACE) {
            return;
        }
        let Some(volume) = self
            .reported()
            .filter(|volume| volume.free.covers(EXPLAINED))
        else {
            return;
        };
        let hidden = volume.free.bytes.saturating_sub(usable_bytes);
        if self.hidden_bytes.swap(hidden, Ordering::Relaxed) == 0 {
            tracing::warn!(
                reported_free_bytes = volume.free.bytes,
                "a write found no space although the file system reports some; treating the disk as full; check the disk quota"
            );
        }
    }

    pub(crate) fn has_hidden_space(&self) -> bool {
        self.hidden_bytes.load(Ordering::Relaxed) > 0
    }

    /// Trusts the statistics again if `excess_bytes` more than the usable space can be allocated.
    /// Returns false if the probe could not run, because of a write or because `is_idle` failed.
    pub(crate) fn probe_hidden(&self, excess_bytes: u64, is_idle: impl Fn() -> bool) -> bool {
        let Some(volume) = self.measure().filter(|_| self.has_hidden_space()) else {
            return true;
        };
        if !is_idle() {
            return false;
        }
        let filler = self.dir.join(FILLER_FILE);
        let filler_bytes = volume.free.bytes.saturating_sub(EXCLUSIVE_BYTES_MAX);
        let is_filled = filler_bytes == 0 || allocate(&filler, filler_bytes).is_ok();
        let mut probed_at = self.probed_at.try_write().filter(|_| is_idle());
        if is_filled && probed_at.is_some() && self.can_exceed_usable_space(excess_bytes) {
            self.hidden_bytes.store(0, Ordering::Relaxed);
            tracing::info!("the reported free disk space is usable again");
        }
        remove(&filler);
        if let Some(probed_at) = probed_at.as_deref_mut() {
            *probed_at = Some(Instant::now());
        }
        probed_at.is_some()
    }

    fn can_exceed_usable_space(&self, excess_bytes: u64) -> bool {
        // The probe must fit into the reported space.
        let hidden_bytes = self.hidden_bytes.load(Ordering::Relaxed);
        let excess_bytes = excess_bytes.min(hidden_bytes.saturating_sub(2 * PROBE_MARGIN_BYTES));
        let probe = |volume: VolumeState| self.probe(volume.free.bytes + excess_bytes);
        // If too little is hidden to test it, the next failed write hides it again.
        excess_bytes == 0 || self.measure().and_then(probe) == Some(true)
    }

    /// Returns whether `bytes` bytes can be allocated, or `None` if the statistics already rule that
    /// out or the test fails for another reason.
    pub(crate) fn probe(&self, bytes: u64) -> Option<bool> {
        let needed = DiskSpace::file(bytes + PROBE_MARGIN_BYTES);
        self.reported()
            .filter(|volume| volume.free.covers(needed))?;
        let path = self.dir.join(PROBE_FILE);
        let allocated = allocate(&path, bytes);
        remove(&path);
        match allocated {
            Ok(()) => Some(true),
            Err(error) => is_out_of_space(&error).then_some(false),
        }
    }

    fn reported(&self) -> Option<VolumeState> {
        let volume = measure_volume(&self.dir)?;
        Some(if self.counts_files {
            volume
        } else {
            VolumeState::with_free_bytes(volume.free.bytes)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_hidden_after_an_unexplained_failure_until_a_probe_succeeds() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path());
        let hidden = || volume.hidden_bytes.load(Ordering::Relaxed);
        volume.record_full(0);
        assert!(hidden() >= EXPLAINED.bytes);
        // Other tests write to the same volume, so fix the result.
        volume.hidden_bytes.store(u64::MAX, Ordering::Relaxed);
        assert_eq!(volume.measure().unwrap().free.bytes, 0);
        volume.probe_hidden(1 << 60, || true);
        assert!(hidden() > 0);
        volume.probe_hidden(4096, || true);
        assert_eq!(hidden(), 0);
        volume
            .hidden_bytes
            .store(PROBE_MARGIN_BYTES, Ordering::Relaxed);
        volume.probe_hidden(1 << 60, || true);
        assert_eq!(hidden(), 0, "too little is hidden for a probe");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn probe_runs_only_between_writes_and_its_victims_hide_no_space() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path());
        volume.hidden_bytes.store(u64::MAX, Ordering::Relaxed);
        let write = volume.exclude_probe();
        assert!(!volume.probe_hidden(4096, || true));
        drop(write);
        assert!(!volume.probe_hidden(4096, || false));
        assert!(volume.probe_hidden(1 << 60, || true));
        // A slow test machine must not use up the grace period.
        *volume.probed_at.write().as_mut().unwrap() += 60 * PROBE_GRACE;
        volume.record_full(0);
        assert_eq!(volume.hidden_bytes.load(Ordering::Relaxed), u64::MAX);
    }
}

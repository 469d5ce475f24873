//! [`StoredTime`], the age of a continuous backup as its follower has reported it to this node.
//!
//! The node persists it, because a follower that has died must still be noticed after a restart.
//!
//! Cost: one synced write per minute on the node that a follower uses.

use crate::admin::Admin;
use parking_lot::Mutex;
use warren_storage::{Space, Storage, Write};

/// The key in [`Space::Node`]. Its value has the fields of [`Report`] as big-endian numbers.
const KEY: &str = "backup";
/// A follower that has been silent for this long counts as removed on purpose.
const FORGOTTEN_AFTER_MS: u64 = 7 * 24 * 3600 * 1000;
/// A report is persisted once it differs by this much, which is half the age of a stale backup.
const PERSISTED_LAG_MS_MAX: u64 = 60_000;

/// The last report, and the last one that was persisted.
pub(super) struct StoredTime(Mutex<Option<(Report, Report)>>);

/// Both times are the cluster's, in milliseconds since the Unix epoch.
#[derive(Clone, Copy)]
struct Report {
    /// The time of the newest stored complete instant, or 0.
    stored_ms: u64,
    received_ms: u64,
}

impl StoredTime {
    /// An unreadable record counts as absent, because the next report replaces it.
    pub(super) fn load(storage: &dyn Storage) -> Self {
        let value = storage.state().get(Space::Node, KEY.as_bytes());
        let report = value
            .ok()
            .flatten()
            .and_then(|value| Report::decode(&value));
        Self(Mutex::new(report.map(|report| (report, report))))
    }

    /// Returns the report if it must be persisted.
    fn update(&self, stored_ms: u64, now_ms: u64) -> Option<Report> {
        let mut state = self.0.lock();
        // A new follower reports 0 beside one that is storing instants, so the newer time stays. It is
        // limited to the present, in case the clocks have been set back.
        let earlier_ms = state.map_or(0, |(last, _)| last.stored_ms);
        let report = Report {
            stored_ms: earlier_ms.max(stored_ms).min(now_ms),
            received_ms: now_ms,
        };
        let persisted = state.map(|(_, persisted)| persisted);
        let recent = persisted.filter(|persisted| persisted.is_close_to(report));
        *state = Some((report, recent.unwrap_or(report)));
        recent.is_none().then_some(report)
    }
}

impl Report {
    fn is_close_to(self, other: Self) -> bool {
        self.stored_ms.abs_diff(other.stored_ms) < PERSISTED_LAG_MS_MAX
            && self.received_ms.abs_diff(other.received_ms) < PERSISTED_LAG_MS_MAX
    }

    fn encode(self) -> Vec<u8> {
        [self.stored_ms, self.received_ms]
            .map(u64::to_be_bytes)
            .concat()
    }

    fn decode(value: &[u8]) -> Option<Self> {
        let (stored, received) = value.split_first_chunk()?;
        Some(Self {
            stored_ms: u64::from_be_bytes(*stored),
            received_ms: u64::from_be_bytes(*received.first_chunk()?),
        })
    }
}

impl Admin {
    /// Returns the time of the newest complete instant that a follower has reported to this node as
    /// stored, or 0 before its first one. Returns `None` if no follower uses this node.
    pub fn backup_stored_ms(&self) -> Option<u64> {
        let (last, _) = (*self.backups.stored.0.lock())?;
        let silent_ms = self.cluster.clock.now_ms().saturating_sub(last.received_ms);
        (silent_ms < FORGOTTEN_AFTER_MS).then_some(last.stored_ms)
    }

    /// Records a follower's report.
    pub(super) fn report_backup_stored(&self, stored_ms: u64) {
        let now_ms = self.cluster.clock.now_ms();
        let Some(report) = self.backups.stored.update(stored_ms, now_ms) else {
            return;
        };
        let storage = self.storage.clone();
        self.cluster.local.spawn_blocking(move || {
            let (state, put) = (
                storage.state(),
                Write::Put(KEY.into(), report.encode().into()),
            );
            if let Err(error) = state
                .write(Space::Node, vec![put])
                .and_then(|()| state.sync())
            {
                tracing::warn!(%error, "failed to persist the time of the continuous backup");
            }
        });
    }
}

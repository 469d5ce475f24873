//! The disk budget of a node. Every writer takes a [`Reservation`] before it writes, and drops it
//! once the free space reflects the write. Concurrent writers therefore cannot exceed the free space
//! together.
//!
//! A writer's [`Purpose`] decides how much it must leave to others. From a full disk upwards:
//!
//! ```text
//! floor       only essential writes: the log, checkpoints and flushes
//! watermark   also work that frees space, and messages in flight; publishers are blocked
//! margin      also queues; streams are refused
//! the rest    every writer
//! ```
//!
//! The engine creates the budget and measures the volume. The node sets the limits.
//!
//! Invariant: a reservation is counted before the volume is measured. Of two concurrent writers, at
//! least one therefore sees the other. Bytes that are written but still reserved count twice, which
//! errs on the safe side.
//!
//! Cost: a reservation that can be refused measures the volume once, outside the lock.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::{DiskSpace, VolumeState};

/// Larger requests count as this many bytes or files, so that their sum cannot overflow.
const REQUEST_MAX: u64 = 1 << 48;
/// While the reserve is held, the broker's own messages leave half of the watermark, up to this many
/// bytes.
const KEPT_BYTES_MAX: u64 = 16 << 20;

/// The reason for a write, which decides how much space it must leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A write that cannot wait, or that the node needs in order to delete anything. It is never
    /// refused; the other purposes leave room for it.
    Essential,
    /// Log entries that a leader has sent. They leave as much as `Reclaim` does, but need not wait
    /// until the engine has released the reserve.
    Replication,
    /// Work that frees at least as much as it writes. It may go below the watermark, and makes the
    /// engine release the reserve if that lets it proceed.
    Reclaim,
    /// Work that adds data. It must stay above the watermark, and publishers cannot take its space.
    Growth,
    /// Like `Growth`, but it must also leave the margin at which streams are refused.
    Streams,
}

/// The thresholds of a budget, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BudgetLimits {
    /// The space that only essential writes may use.
    pub floor: u64,
    /// The free space below which publishers are blocked. 0 disables the alarm.
    pub watermark: u64,
    /// The space above the watermark that streams leave to queues.
    pub stream_margin: u64,
}

/// A node's disk budget. Clones share their state.
#[derive(Clone)]
pub struct DiskBudget(Arc<SharedBudget>);

struct SharedBudget {
    measure: Box<dyn Fn() -> Option<VolumeState> + Send + Sync>,
    on_full: Box<dyn Fn() + Send + Sync>,
    ledger: Mutex<Ledger>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Ledger {
    limits: BudgetLimits,
    reserved: DiskSpace,
    /// The part of `reserved` that adds data.
    growth: DiskSpace,
    /// Bytes that writers will reserve later.
    planned_bytes: u64,
    /// Bytes of messages that shard leaders have accepted, and that the log may not have yet.
    accepted_bytes: u64,
    /// The least that a refused [`Purpose::Reclaim`] has lacked since the engine last asked.
    shortfall: Option<DiskSpace>,
}

/// Disk space that is reserved for one writer until this value is dropped.
#[must_use = "dropping a reservation returns its space"]
pub struct Reservation {
    budget: DiskBudget,
    space: DiskSpace,
    purpose: Purpose,
}

/// The state of a budget at one moment.
#[derive(Debug, Clone, Copy)]
pub struct BudgetStatus {
    /// The measurement of the volume.
    pub volume: VolumeState,
    ledger: Ledger,
}

impl DiskBudget {
    /// Creates a budget for the volume that `measure` describes. While it returns `None`, the volume
    /// counts as unlimited.
    pub fn new(measure: impl Fn() -> Option<VolumeState> + Send + Sync + 'static) -> Self {
        Self::with_full_handler(measure, || ())
    }

    /// Like [`Self::new`], for an engine that can make room when [a write fails](Self::report_full).
    pub fn with_full_handler(
        measure: impl Fn() -> Option<VolumeState> + Send + Sync + 'static,
        on_full: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(SharedBudget {
            on_full: Box::new(on_full),
            measure: Box::new(measure),
            ledger: Mutex::default(),
        }))
    }

    /// Replaces the thresholds. Existing reservations stay valid.
    pub fn set_limits(&self, limits: BudgetLimits) {
        self.0.ledger.lock().limits = limits;
    }

    /// Returns the thresholds.
    #[must_use]
    pub fn limits(&self) -> BudgetLimits {
        self.0.ledger.lock().limits
    }

    /// Reserves space, or returns `None` if the disk is too full for this purpose.
    #[must_use]
    pub fn try_reserve(&self, space: DiskSpace, purpose: Purpose) -> Option<Reservation> {
        let mut reservation = self.empty_reservation(purpose);
        reservation.try_grow(space).then_some(reservation)
    }

    /// Reserves space for a write of [`Purpose::Essential`].
    pub fn reserve_essential(&self, space: DiskSpace) -> Reservation {
        let mut reservation = self.empty_reservation(Purpose::Essential);
        reservation.resize(space);
        reservation
    }

    /// Returns a reservation without space, which can [grow](Reservation::try_grow) later.
    pub fn empty_reservation(&self, purpose: Purpose) -> Reservation {
        Reservation {
            budget: self.clone(),
            space: DiskSpace::ZERO,
            purpose,
        }
    }

    /// Records that the bytes which a writer plans to reserve later changed from `before` to
    /// `after`. Publishers and growing writers leave room for them.
    pub fn update_planned(&self, before: u64, after: u64) {
        let mut ledger = self.0.ledger.lock();
        ledger.planned_bytes = (ledger.planned_bytes + after).saturating_sub(before);
    }

    /// Records that the bytes of accepted messages which are on their way into the log changed from
    /// `before` to `after`. Publishers and growing writers leave room for them.
    pub fn update_accepted(&self, before: u64, after: u64) {
        let mut ledger = self.0.ledger.lock();
        ledger.accepted_bytes = (ledger.accepted_bytes + after).saturating_sub(before);
    }

    /// Returns whether the broker's own messages must wait, given a measurement and the previous
    /// result. If so, makes the engine release the reserve, because dead letters may be the only way
    /// to drain a backlog.
    #[must_use]
    pub fn check_exhaustion(&self, status: &BudgetStatus, was_exhausted: bool) -> bool {
        // The state ends only with some room to spare, so that it does not flap.
        let spare = status.limits().floor * u64::from(was_exhausted);
        let is_exhausted =
            status.publisher_headroom().is_none() && status.bytes_until_exhausted() <= spare;
        if is_exhausted && status.volume.released_reserve.bytes == 0 {
            self.record_shortfall(DiskSpace::bytes(1));
        }
        is_exhausted
    }

    /// Measures the volume. Returns `None` if its free space is unknown.
    #[must_use]
    pub fn status(&self) -> Option<BudgetStatus> {
        let ledger = *self.0.ledger.lock();
        let volume = (self.0.measure)()?;
        Some(BudgetStatus { volume, ledger })
    }

    /// Reports a write that found no space despite its reservation, because of a quota or another
    /// program. The engine releases its reserve before this returns, so the write may be retried.
    pub fn report_full(&self) {
        (self.0.on_full)();
    }

    /// Returns the least space that work which frees space has lacked since the previous call.
    #[must_use]
    pub fn take_shortfall(&self) -> Option<DiskSpace> {
        self.0.ledger.lock().shortfall.take()
    }

    fn record_shortfall(&self, lacking: DiskSpace) {
        let shortfall = &mut self.0.ledger.lock().shortfall;
        if shortfall.is_none_or(|least| lacking.bytes < least.bytes) {
            *shortfall = Some(lacking);
        }
    }
}

impl Reservation {
    /// Returns the reserved space.
    #[must_use]
    pub fn space(&self) -> DiskSpace {
        self.space
    }

    /// Adds space. Returns false, and changes nothing, if the disk is too full for the purpose.
    #[must_use]
    pub fn try_grow(&mut self, more: DiskSpace) -> bool {
        let before = self.space;
        self.resize(before + more);
        if self.purpose == Purpose::Essential {
            return true;
        }
        let Some(status) = self.budget.status() else {
            return true;
        };
        let kept = status.kept_from(self.purpose);
        let lacking = kept - status.volume.free;
        if lacking != DiskSpace::ZERO
            && matches!(self.purpose, Purpose::Reclaim | Purpose::Replication)
        {
            self.budget.record_shortfall(lacking);
        }
        let fits = status.usable_for(self.purpose).covers(kept);
        if !fits {
            self.resize(before);
        }
        fits
    }

    /// Adds space without a check, for a write that is essential.
    pub fn grow(&mut self, more: DiskSpace) {
        self.resize(self.space + more);
    }

    /// Returns a part of the space, because it has been written or is no longer needed.
    pub fn shrink(&mut self, less: DiskSpace) {
        self.resize(self.space - less);
    }

    /// Sets the reserved space without a check, for a write that is essential or has begun.
    pub fn resize(&mut self, space: DiskSpace) {
        let space = DiskSpace {
            bytes: space.bytes.min(REQUEST_MAX),
            files: space.files.min(REQUEST_MAX),
        };
        let before = std::mem::replace(&mut self.space, space);
        let mut ledger = self.budget.0.ledger.lock();
        ledger.reserved = ledger.reserved - before + space;
        match self.purpose {
            Purpose::Growth | Purpose::Streams => ledger.growth = ledger.growth - before + space,
            Purpose::Essential | Purpose::Replication | Purpose::Reclaim => {}
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(DiskSpace::ZERO);
    }
}

impl std::fmt::Debug for Reservation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Reservation({:?}, {:?})", self.space, self.purpose)
    }
}

impl BudgetStatus {
    /// Returns the largest reservation that this purpose could get.
    #[must_use]
    pub fn available(&self, purpose: Purpose) -> DiskSpace {
        self.usable_for(purpose) - self.kept_from(purpose)
    }

    /// Returns the budget's thresholds.
    #[must_use]
    pub fn limits(&self) -> BudgetLimits {
        self.ledger.limits
    }

    /// Returns the space of all reservations.
    #[must_use]
    pub fn reserved(&self) -> DiskSpace {
        self.ledger.reserved
    }

    /// Returns the free space that publishers must treat as used.
    #[must_use]
    pub fn pending(&self) -> DiskSpace {
        self.committed() + self.ledger.growth
    }

    /// Returns the free space below which publishers are blocked.
    #[must_use]
    pub fn watermark(&self) -> DiskSpace {
        self.threshold(self.ledger.limits.watermark)
    }

    /// Returns the bytes that publishers may add before the disk alarm, or `None` if it is due.
    #[must_use]
    pub fn publisher_headroom(&self) -> Option<u64> {
        self.headroom(self.pending(), self.watermark())
    }

    /// Returns the bytes that streams may add, or `None` if they must be refused. Streams also leave
    /// room for every reservation, so the work that they cause does not raise the alarm.
    #[must_use]
    pub fn stream_headroom(&self) -> Option<u64> {
        let margin = self.threshold(self.ledger.limits.stream_margin);
        let used = self.committed() + self.ledger.reserved;
        self.headroom(used, self.watermark() + margin)
    }

    /// Returns the bytes that the broker's own messages may add before the disk is exhausted.
    #[must_use]
    pub fn bytes_until_exhausted(&self) -> u64 {
        let kept = match self.volume.released_reserve.bytes {
            0 => (self.limits().watermark / 2).min(KEPT_BYTES_MAX),
            reserve => reserve / 2,
        };
        let available = self.available(Purpose::Reclaim);
        let below_watermark = (available.files > 0).then(|| available.bytes.saturating_sub(kept));
        below_watermark.max(self.publisher_headroom()).unwrap_or(0)
    }

    /// Returns whether the accepted messages fit on the disk. They leave half of the reserve, so that
    /// followers with an equal disk do not refuse them, and the node can still restart.
    #[must_use]
    pub fn has_room_for_accepted(&self) -> bool {
        let reserve = self.volume.held_reserve + self.volume.released_reserve;
        let needed = self.ledger.accepted_bytes + reserve.bytes / 2;
        self.publisher_headroom().is_some() || self.available(Purpose::Replication).bytes >= needed
    }

    fn usable_for(&self, purpose: Purpose) -> DiskSpace {
        match purpose {
            Purpose::Replication => self.volume.free + self.volume.held_reserve,
            Purpose::Essential | Purpose::Reclaim | Purpose::Growth | Purpose::Streams => {
                self.volume.free
            }
        }
    }

    fn headroom(&self, used: DiskSpace, kept: DiskSpace) -> Option<u64> {
        let left = self.volume.free - used;
        left.covers(kept).then(|| left.bytes - kept.bytes)
    }

    /// Returns the space that a writer with this purpose must leave, including all reservations.
    fn kept_from(&self, purpose: Purpose) -> DiskSpace {
        let Ledger {
            limits, reserved, ..
        } = self.ledger;
        let floor = DiskSpace {
            bytes: limits.floor,
            files: self.volume.essential_files(),
        };
        let above_watermark = reserved + floor + self.committed() + self.watermark();
        match purpose {
            Purpose::Essential => reserved,
            Purpose::Replication | Purpose::Reclaim => reserved + floor,
            Purpose::Growth => above_watermark,
            Purpose::Streams => above_watermark + self.threshold(limits.stream_margin),
        }
    }

    fn committed(&self) -> DiskSpace {
        let unwritten = self.ledger.planned_bytes + self.ledger.accepted_bytes;
        self.volume.released_reserve + DiskSpace::bytes(unwritten)
    }

    /// Adds the inodes to a threshold, unless it is disabled.
    fn threshold(&self, bytes: u64) -> DiskSpace {
        let files = 2 * self.volume.essential_files() * u64::from(bytes > 0);
        DiskSpace { bytes, files }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: BudgetLimits = BudgetLimits {
        floor: 10,
        watermark: 100,
        stream_margin: 200,
    };

    fn budget_of(volume: VolumeState) -> DiskBudget {
        let budget = DiskBudget::new(move || Some(volume));
        budget.set_limits(LIMITS);
        budget
    }

    #[test]
    fn each_purpose_leaves_room_for_more_urgent_ones() {
        let budget = budget_of(VolumeState {
            released_reserve: DiskSpace::bytes(50),
            ..VolumeState::with_free_bytes(1000)
        });
        budget.update_planned(0, 40);
        let largest = [
            (Purpose::Reclaim, 990),
            (Purpose::Growth, 800),
            (Purpose::Streams, 600),
        ];
        for (purpose, bytes) in largest {
            let fits = |bytes| {
                budget
                    .try_reserve(DiskSpace::bytes(bytes), purpose)
                    .is_some()
            };
            assert!(fits(bytes) && !fits(bytes + 1), "{purpose:?}");
            assert_eq!(budget.status().unwrap().available(purpose).bytes, bytes);
        }
        assert_eq!(budget.take_shortfall(), Some(DiskSpace::bytes(1)));
        assert_eq!(budget.take_shortfall(), None);
        let _log = budget.reserve_essential(DiskSpace::bytes(u64::MAX));
        assert!(
            budget
                .try_reserve(DiskSpace::bytes(1), Purpose::Reclaim)
                .is_none()
        );
    }

    #[test]
    fn concurrent_writers_share_the_free_space() {
        let budget = budget_of(VolumeState::with_free_bytes(1000));
        let reserve = || budget.try_reserve(DiskSpace::bytes(300), Purpose::Reclaim);
        let mut granted: Vec<Reservation> = std::thread::scope(|scope| {
            let writers: Vec<_> = (0..16).map(|_| scope.spawn(reserve)).collect();
            writers
                .into_iter()
                .filter_map(|w| w.join().unwrap())
                .collect()
        });
        granted.extend(std::iter::from_fn(reserve));
        assert_eq!(granted.len(), 3);
        granted[0].shrink(DiskSpace::bytes(210));
        assert!(granted[1].try_grow(DiskSpace::bytes(300)));
        assert!(!granted[2].try_grow(DiskSpace::bytes(1)));
        drop(granted);
        assert_eq!(budget.status().unwrap().reserved(), DiskSpace::ZERO);
    }

    #[test]
    fn publishers_cannot_take_space_that_is_reserved_for_growth() {
        let budget = budget_of(VolumeState::with_free_bytes(1000));
        let _rewrite = budget.try_reserve(DiskSpace::bytes(30), Purpose::Reclaim);
        let _snapshot = budget.try_reserve(DiskSpace::bytes(500), Purpose::Growth);
        let status = budget.status().unwrap();
        assert_eq!(status.publisher_headroom(), Some(400));
        assert_eq!(status.stream_headroom(), Some(170));
    }

    #[test]
    fn replication_may_use_the_reserve_and_has_it_released() {
        let budget = budget_of(VolumeState {
            held_reserve: DiskSpace::bytes(50),
            ..VolumeState::with_free_bytes(100)
        });
        let fits = |bytes| {
            budget
                .try_reserve(DiskSpace::bytes(bytes), Purpose::Replication)
                .is_some()
        };
        assert!(fits(90) && budget.take_shortfall().is_none());
        assert!(fits(140) && budget.take_shortfall() == Some(DiskSpace::bytes(50)));
        assert!(!fits(141));
    }

    #[test]
    fn accepted_messages_raise_the_alarm_before_they_are_refused() {
        let budget = budget_of(VolumeState {
            held_reserve: DiskSpace::bytes(50),
            ..VolumeState::with_free_bytes(1000)
        });
        // Whether publishers may continue, and whether the messages fit.
        let cases = [
            (900, (true, true)),
            (901, (false, true)),
            (1015, (false, true)),
            (1016, (false, false)),
        ];
        for (bytes, expected) in cases {
            budget.update_accepted(0, bytes);
            let status = budget.status().unwrap();
            let may_publish = status.publisher_headroom().is_some();
            assert_eq!((may_publish, status.has_room_for_accepted()), expected);
            budget.update_accepted(bytes, 0);
        }
    }

    #[test]
    fn exhaustion_requests_the_reserve_and_ends_with_room_to_spare() {
        for (free, expected) in [
            (60, [true, true]),
            (70, [false, true]),
            (71, [false, false]),
        ] {
            let budget = budget_of(VolumeState::with_free_bytes(free));
            let status = budget.status().unwrap();
            let found = [false, true].map(|was| budget.check_exhaustion(&status, was));
            assert_eq!(found, expected, "{free} free bytes");
            assert_eq!(budget.take_shortfall().is_some(), expected[1]);
        }
    }

    #[test]
    fn disk_without_free_inodes_is_full() {
        // Whether streams, publishers and a rewrite proceed.
        let cases = [
            (64, [true, true, true]),
            (63, [false, true, true]),
            (31, [false, false, true]),
            (16, [false, false, false]),
        ];
        for (files, expected) in cases {
            let mut volume = VolumeState::with_free_bytes(1 << 40);
            volume.free.files = files;
            let budget = budget_of(volume);
            let status = budget.status().unwrap();
            let proceeds = [
                status.stream_headroom().is_some(),
                status.publisher_headroom().is_some(),
                budget
                    .try_reserve(DiskSpace::file(1), Purpose::Reclaim)
                    .is_some(),
            ];
            assert_eq!(proceeds, expected, "{files} free inodes");
        }
    }
}

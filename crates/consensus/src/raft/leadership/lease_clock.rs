//! [`LeaseClock`], on which the holder of a lease measures it.
//!
//! Linux stops the monotonic clock while the machine is suspended, but the other nodes let its leases
//! expire meanwhile. A holder therefore reads a clock that keeps running. A node that only waits for
//! another's lease to end uses the monotonic clock, which can only make it wait longer.

use std::ops::{Add, Sub};
use std::sync::LazyLock;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;
use warren_model::mutant;

#[cfg(target_os = "linux")]
const BOOT_CLOCK: ClockId = ClockId::Boottime;
/// On macOS, this clock includes sleep, unlike the one behind `Instant`.
#[cfg(not(target_os = "linux"))]
const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// A clock that never goes back, and counts the time for which the machine is suspended.
#[derive(Clone, Copy, Debug)]
pub struct LeaseClock(fn() -> Instant);

/// A reading of a [`LeaseClock`]. The type keeps it from being compared with the monotonic clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct LeaseInstant(Instant);

impl LeaseClock {
    /// The operating system's clock. Reading it takes no system call.
    pub const SYSTEM: Self = Self(read_system_clock);

    /// Returns a clock for simulated time, which calls `read`.
    pub const fn simulated(read: fn() -> Instant) -> Self {
        Self(read)
    }

    #[inline]
    pub(crate) fn now(self) -> LeaseInstant {
        if mutant!(SuspensionIgnored) {
            return LeaseInstant(Instant::now());
        }
        LeaseInstant(self.0())
    }

    /// Returns the time since `earlier`, or zero if that lies ahead.
    #[inline]
    pub(crate) fn since(self, earlier: LeaseInstant) -> Duration {
        self.now() - earlier
    }
}

fn read_system_clock() -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let uptime = clock_gettime(BOOT_CLOCK);
    *ORIGIN + Duration::new(uptime.tv_sec.unsigned_abs(), uptime.tv_nsec as u32)
}

impl Add<Duration> for LeaseInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl Sub for LeaseInstant {
    type Output = Duration;

    /// Saturates at zero.
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use std::cell::Cell;

    thread_local! {
        static SUSPENDED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    }

    /// Follows tokio's clock, which tests pause.
    pub(crate) const CLOCK: LeaseClock = LeaseClock(|| Instant::now() + SUSPENDED.get());

    /// Advances [`CLOCK`] on this thread, but not tokio's clock.
    pub(crate) fn suspend(duration: Duration) {
        SUSPENDED.set(SUSPENDED.get() + duration);
    }
}

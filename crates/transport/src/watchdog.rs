//! [`Watchdog`], with which the standby thread notices that the main runtime has missed a tick.
//!
//! Each tick postpones a kernel timer, so the standby thread sleeps while the ticks are punctual. A
//! tokio timer would need a lock, which a suspended thread could hold. Without a kernel timer, the
//! standby thread wakes once per tick.

use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep};

/// The time at which the main runtime's next tick is overdue.
pub(crate) struct Watchdog {
    timeout: Duration,
    origin: Instant,
    /// Microseconds since `origin`, or 0 before the first tick.
    deadline: AtomicU64,
    timer: Option<OwnedFd>,
}

impl Watchdog {
    /// Creates a watchdog that expires `timeout` after each tick. It uses no kernel timer unless it
    /// `is_watched`.
    pub(crate) fn new(timeout: Duration, is_watched: bool) -> Self {
        Self {
            timeout,
            origin: Instant::now(),
            deadline: AtomicU64::new(0),
            timer: is_watched.then(create_timer).flatten(),
        }
    }

    pub(crate) fn record_tick(&self, at: Instant) {
        let deadline = at + self.timeout;
        let micros = deadline.saturating_duration_since(self.origin).as_micros();
        let micros = u64::try_from(micros).unwrap_or(u64::MAX).max(1);
        if micros == self.deadline.load(Ordering::Relaxed) {
            return;
        }
        // Set the timer first, so that it runs even if this thread stalls in between.
        if let Some(timer) = &self.timer {
            set_timer(timer, deadline.saturating_duration_since(Instant::now()));
        }
        self.deadline.store(micros, Ordering::Relaxed);
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.time_left().is_zero()
    }

    /// Waits until a tick is overdue. Only one task may call this at a time.
    pub(crate) async fn wait_until_overdue(&self) {
        #[expect(
            deprecated,
            reason = "a borrowed descriptor cannot be closed or replaced"
        )]
        let timer = self
            .timer
            .as_ref()
            .and_then(|timer| AsyncFd::with_interest(timer.as_fd(), Interest::READABLE).ok());
        while !self.is_overdue() {
            if let Some(timer) = &timer
                && let Ok(mut expiry) = timer.readable().await
            {
                expiry.clear_ready();
            }
            if !self.is_overdue() {
                sleep(self.time_left().min(self.timeout)).await;
            }
        }
    }

    fn time_left(&self) -> Duration {
        match self.deadline.load(Ordering::Relaxed) {
            0 => self.timeout,
            micros => Duration::from_micros(micros).saturating_sub(self.origin.elapsed()),
        }
    }
}

#[cfg(target_os = "linux")]
fn create_timer() -> Option<OwnedFd> {
    use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
    let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
    timerfd_create(TimerfdClockId::Monotonic, flags).ok()
}

#[cfg(target_os = "linux")]
fn set_timer(timer: &OwnedFd, after: Duration) {
    use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};
    let setting = Itimerspec {
        it_interval: Timespec::default(),
        it_value: Timespec {
            tv_sec: after.as_secs().cast_signed(),
            // Zero would disarm the timer.
            tv_nsec: after.subsec_nanos().max(1).into(),
        },
    };
    if let Err(error) = timerfd_settime(timer, TimerfdTimerFlags::empty(), &setting) {
        tracing::warn!(%error, "failed to set the timer for stall notices");
    }
}

#[cfg(not(target_os = "linux"))]
fn create_timer() -> Option<OwnedFd> {
    None
}

#[cfg(not(target_os = "linux"))]
fn set_timer(_: &OwnedFd, _: Duration) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_missed_tick_ends_the_wait() {
        for has_timer in [true, false] {
            let watchdog = Watchdog::new(Duration::from_millis(2), has_timer);
            for _ in 0..3 {
                watchdog.record_tick(Instant::now() + Duration::from_secs(3600));
                assert!(!watchdog.is_overdue());
                let last_tick = async { watchdog.record_tick(Instant::now()) };
                futures::join!(watchdog.wait_until_overdue(), last_tick);
                assert!(watchdog.is_overdue());
            }
        }
    }
}

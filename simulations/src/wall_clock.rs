//! The wall clock of the simulated nodes. It follows the run's global simulated time, not the
//! system clock.
//!
//! turmoil's own time includes a host's clock jump until the end of the step, which would make
//! deadlines expire early.

use std::cell::Cell;
use std::time::Duration;

thread_local! {
    /// Thread-local because nodes read the clock through a plain function pointer and each run has
    /// its own thread.
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Records the simulated time after a step.
pub(crate) fn set_time(to: Duration) {
    NOW.set(to);
}

/// Returns the time in milliseconds. It is offset by one, because 0 means "no time".
pub(crate) fn now_ms() -> u64 {
    1 + NOW.get().as_millis() as u64
}

//! The nodes' wall clock: the true time of the run, which the system's does not know.
//!
//! turmoil's own time has a host's leap in it until the step ends, and deadlines would come early.

use std::cell::Cell;
use std::time::Duration;

thread_local! {
    /// A run has a thread to itself, and nodes ask by a plain function.
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The run has come this far.
pub(crate) fn set_time(to: Duration) {
    NOW.set(to);
}

/// Milliseconds since a date that is not 0, which stands for none.
pub(crate) fn now_ms() -> u64 {
    1 + NOW.get().as_millis() as u64
}

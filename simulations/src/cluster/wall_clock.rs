//! The wall clocks of the simulated nodes. They follow the run's global simulated time, not the
//! system clock, and a fault can set each of them wrong.
//!
//! turmoil's own time includes a host's clock jump until the end of the step, which would make
//! deadlines expire early.

use crate::options::HOSTS_MAX;
use std::cell::Cell;
use std::time::Duration;

/// The time at which a run begins, in milliseconds. It leaves room for clocks that are behind.
const START_MS: u64 = 1_700_000_000_000;

thread_local! {
    /// Thread-local because nodes read the clock through a plain function pointer and each run has
    /// its own thread.
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static STEP_MS: Cell<i64> = const { Cell::new(0) };
    static ERRORS_MS: [Cell<i64>; HOSTS_MAX] = const { [const { Cell::new(0) }; HOSTS_MAX] };
}

/// Records the simulated time after a step.
pub(crate) fn set_time(to: Duration) {
    NOW.set(to);
}

/// Sets by how much a node's clock is ahead.
pub(crate) fn set_error(node: usize, error_ms: i64) {
    ERRORS_MS.with(|errors| errors[node].set(error_ms));
}

/// Steps all clocks for the rest of the run.
pub(crate) fn step_all(by_ms: i64) {
    STEP_MS.set(by_ms);
}

/// Returns whether all clocks have been stepped in this run.
pub(crate) fn has_stepped() -> bool {
    STEP_MS.get() != 0
}

/// Returns the function that reads a node's clock, in milliseconds.
pub(crate) fn of_node(node: usize) -> fn() -> u64 {
    let clocks: [fn() -> u64; HOSTS_MAX] = [
        read::<0>, read::<1>, read::<2>, read::<3>, read::<4>, read::<5>,
    ];
    clocks[node]
}

fn read<const NODE: usize>() -> u64 {
    let error_ms = ERRORS_MS.with(|errors| errors[NODE].get()) + STEP_MS.get();
    (START_MS + NOW.get().as_millis() as u64).saturating_add_signed(error_ms)
}

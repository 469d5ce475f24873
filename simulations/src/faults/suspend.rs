//! The `suspend` fault, and the lease clocks that it advances.
//!
//! turmoil cannot stop one host's clock. The fault therefore gives a node the state of a resumed machine:
//! its lease clock has moved on while its monotonic clock has not, and no peer has reached it yet.

use crate::options::HOSTS_MAX;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;
use warren_node::LeaseClock;

/// Each suspension outlasts the longest lease.
const SUSPENSIONS_S: [u64; 3] = [5, 60, 86_400];

thread_local! {
    /// Thread-local because nodes read the clock through a plain function pointer.
    static SUSPENDED: [Cell<Duration>; HOSTS_MAX] =
        const { [const { Cell::new(Duration::ZERO) }; HOSTS_MAX] };
}

/// Advances the lease clock of the fault's node.
pub(super) fn advance_lease_clock(fault: &super::Fault) {
    let seconds = SUSPENSIONS_S[fault.parameter as usize % SUSPENSIONS_S.len()];
    SUSPENDED.with(|all| all[fault.node].set(all[fault.node].get() + Duration::from_secs(seconds)));
}

/// Returns a node's lease clock.
pub(crate) fn lease_clock(node: usize) -> LeaseClock {
    let clocks: [fn() -> Instant; HOSTS_MAX] = [
        read::<0>, read::<1>, read::<2>, read::<3>, read::<4>, read::<5>,
    ];
    LeaseClock::simulated(clocks[node])
}

fn read<const NODE: usize>() -> Instant {
    Instant::now() + SUSPENDED.with(|all| all[NODE].get())
}

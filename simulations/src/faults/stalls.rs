//! The `stalls` fault: the members stall in turn, as on hosts that lack CPU time.
//!
//! turmoil cannot stop one host, so a stall holds the node's traffic with its peers and clients.

use super::Fault;
use std::time::Duration;

/// Each stall outlasts a shard's leader lease, and is shorter than the metadata group's.
const LENGTHS_MS: [u64; 4] = [350, 250, 300, 450];
/// The time from the start of one stall to the start of the next.
const PERIODS_MS: [u64; 3] = [700, 1000, 1300];

pub(super) fn length(fault: &Fault) -> Duration {
    Duration::from_millis(LENGTHS_MS[fault.parameter as usize % LENGTHS_MS.len()])
}

/// Returns the member that is stalled at `now`, which is measured like the fault's start.
pub(super) fn stalled_node(fault: &Fault, now: Duration, members: &[usize]) -> Option<usize> {
    let period_ms = u128::from(PERIODS_MS[fault.parameter as usize % PERIODS_MS.len()]);
    let elapsed_ms = now.saturating_sub(fault.at).as_millis();
    let position = (fault.node + (elapsed_ms / period_ms) as usize).checked_rem(members.len())?;
    (elapsed_ms % period_ms < length(fault).as_millis()).then(|| members[position])
}

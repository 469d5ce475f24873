//! How long this node has observed routing, and how long it has known each binding.
//!
//! Bindings are numbered in the order of their creation, so a list of number ranges with their times
//! dates them all. Old ranges are merged, which makes a binding appear up to 3% younger than it is,
//! and never older.

use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_routing::{BindingId, Table};

/// Merging leaves at most about 1,300 ranges, for any uptime.
const RANGES_MAX: usize = 2048;
/// A range may span its age divided by this number.
const PRECISION: u32 = 32;

/// The bindings that were created after those of the previous range.
#[derive(Clone, Copy, Debug)]
struct CreatedRange {
    /// The value of [`Table::bindings_created`] after the last of them.
    end: u64,
    first_at: Instant,
    last_at: Instant,
}

#[derive(Debug)]
pub struct Ages {
    observed_since: Instant,
    members: BTreeSet<NodeId>,
    ranges: Vec<CreatedRange>,
}

impl Ages {
    /// Starts observing. The table's bindings count as created now.
    pub(super) fn new(table: &Table, now: Instant) -> Self {
        let mut ages = Self {
            observed_since: now,
            members: table.nodes().map(|node| node.id).collect(),
            ranges: Vec::new(),
        };
        ages.follow_bindings(table.bindings_created(), now);
        ages
    }

    /// Dates the bindings that the table has created since the last call.
    pub fn follow_bindings(&mut self, created: u64, now: Instant) {
        if created <= self.ranges.last().map_or(0, |last| last.end) {
            return;
        }
        if self.ranges.len() == RANGES_MAX {
            self.ranges.dedup_by(|later, earlier| {
                let merges = later.last_at - earlier.first_at <= (now - later.last_at) / PRECISION;
                if merges {
                    (earlier.end, earlier.last_at) = (later.end, later.last_at);
                }
                merges
            });
        }
        self.ranges.push(CreatedRange {
            end: created,
            first_at: now,
            last_at: now,
        });
    }

    /// Restarts the observed period if a member has left, because its counts are gone with it.
    pub fn follow_members(&mut self, table: &Table, now: Instant) {
        let members = table.nodes().map(|node| node.id).collect();
        if !self.members.is_subset(&members) {
            self.observed_since = now;
        }
        self.members = members;
    }

    /// Returns the length of the period for which the counts are complete.
    pub fn observed(&self, now: Instant) -> Duration {
        now - self.observed_since
    }

    /// Returns a binding's age, given the present [`Table::bindings_created`].
    pub fn of_binding(&self, id: BindingId, created: u64, now: Instant) -> Duration {
        let number = created.saturating_sub((created as u32).wrapping_sub(id.serial).into());
        let range = self
            .ranges
            .get(self.ranges.partition_point(|range| range.end < number));
        range.map_or(Duration::ZERO, |range| now - range.last_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binding_never_appears_older_than_it_is() {
        let (start, step, count) = (Instant::now(), Duration::from_secs(7), 200_000);
        let mut ages = Ages::new(&Table::new(), start);
        for serial in 1..=count {
            ages.follow_bindings(serial.into(), start + step * serial);
            assert!(ages.ranges.len() <= RANGES_MAX);
        }
        let age_of = |serial| {
            let id = BindingId { slot: 0, serial };
            ages.of_binding(id, u64::from(count) + 1, start + step * count)
        };
        for serial in 1..=count {
            let (age, actual) = (age_of(serial), step * (count - serial));
            assert!(
                age <= actual && age >= actual - actual / PRECISION,
                "{age:?} {actual:?}"
            );
        }
        assert_eq!(age_of(count + 1), Duration::ZERO);
    }
}

//! [`StreamRoom`], with which a stream that has a size limit refuses the moved and imported messages that
//! would make it drop its oldest.
//!
//! Cost: 16 bytes for each uncommitted log entry with messages for such a stream.

use super::proposals::EntryPipeline;
use std::collections::VecDeque;
use warren_model::metadata::forbids_displacement;

/// The bytes that a leader has admitted to a stream, and that the stream's index does not have yet.
#[derive(Debug, Default)]
pub(super) struct StreamRoom {
    /// The number of each entry in the leader's term, and its bytes. Oldest first.
    in_flight: VecDeque<(u64, u64)>,
}

impl StreamRoom {
    /// Counts a record towards the pending entry, unless it is marked and does not fit. `free_bytes` is
    /// the room as of the last applied entry. Returns whether the record is admitted.
    pub(super) fn admit(&mut self, record: &[u8], free_bytes: u64, log: &EntryPipeline) -> bool {
        let is_applied = |(entry, _): &(u64, u64)| *entry <= log.applied_count();
        while self.in_flight.front().is_some_and(is_applied) {
            self.in_flight.pop_front();
        }
        let bytes = record.len() as u64;
        if forbids_displacement(record) && self.in_flight_bytes() + bytes > free_bytes {
            return false;
        }
        match self.in_flight.back_mut() {
            Some((entry, sum)) if *entry == log.pending_entry() => *sum += bytes,
            Some(_) | None => self.in_flight.push_back((log.pending_entry(), bytes)),
        }
        true
    }

    fn in_flight_bytes(&self) -> u64 {
        self.in_flight.iter().map(|(_, bytes)| bytes).sum()
    }
}

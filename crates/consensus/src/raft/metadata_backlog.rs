//! Keeps large changes of the routing table from delaying heartbeats and leases.
//!
//! The metadata group's appends, proposals and snapshots normally share the urgent traffic classes with
//! those. A large import would occupy them for seconds, cause elections and get healthy nodes marked
//! down. Beyond [`URGENT_BYTES_MAX`] in flight to a peer, these requests therefore take the bulk class
//! of the shards, with a prefix that identifies them.
//!
//! Without thread links, that class may hold seconds of the shards' replication. A node that received
//! a change so late would lose its lease too, so the limit grows with the bytes that are queued there.
//!
//! Later requests follow on that class until it is empty, so that they do not overtake. The first
//! one can overtake a lost packet of an urgent class. The peer then reports a gap, and it is resent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_transport::{Frame, TrafficClass};

use crate::raft::flow_control::WINDOW_BYTES;

/// About 10 ms at 100 Mbit/s.
const URGENT_BYTES_MAX: usize = 128 << 10;
/// A change may be about this many times as late as a heartbeat before a node loses its lease.
const TOLERANCE_RATIO: usize = 4;
/// Precedes the head of a request on the bulk class. No request to a shard has this prefix.
const PREFIX: &[u8] = &[0xff, 0xff, 4];
/// The slowest transfer that timeouts allow for. A resent request only waits behind its first copy,
/// and a lost link fails it at once.
const BYTES_PER_MS_MIN: usize = 16;
/// As long as a node may lag, because each copy of a large entry would prolong that.
const EXTRA_TIMEOUT_MAX: Duration = Duration::from_secs(300);

/// The appends, proposals and snapshot parts that are in flight to one peer. Clones share them.
#[derive(Clone, Default)]
pub(super) struct MetadataBacklog(Arc<Mutex<Totals>>);

#[derive(Default)]
struct Totals {
    bytes: usize,
    bulk_requests: usize,
}

/// One request's part of a [`MetadataBacklog`], until it is dropped.
pub(super) struct InFlight {
    backlog: MetadataBacklog,
    bytes: usize,
    is_bulk: bool,
    /// The time that this request and the earlier ones may take to arrive.
    pub(super) extra_timeout: Duration,
}

impl MetadataBacklog {
    /// Adds a request of `bytes`. `bulk_queued` is the number of bytes that wait on the bulk class.
    pub(super) fn add(&self, bytes: usize, bulk_queued: usize) -> InFlight {
        let mut totals = self.0.lock();
        totals.bytes += bytes;
        let excess = totals.bytes.saturating_sub(URGENT_BYTES_MAX);
        let allowance = bulk_queued.min(WINDOW_BYTES as usize) / TOLERANCE_RATIO;
        let is_bulk = excess > allowance || totals.bulk_requests > 0;
        totals.bulk_requests += usize::from(is_bulk);
        let transfer = Duration::from_millis((excess / BYTES_PER_MS_MIN) as u64);
        InFlight {
            backlog: self.clone(),
            bytes,
            is_bulk,
            extra_timeout: transfer.min(EXTRA_TIMEOUT_MAX),
        }
    }
}

impl InFlight {
    /// Returns the class and the frame to send instead of the urgent ones.
    pub(super) fn route(&self, urgent: TrafficClass, frame: Frame) -> (TrafficClass, Frame) {
        if !self.is_bulk {
            return (urgent, frame);
        }
        let head = Bytes::from([PREFIX, &frame.head].concat());
        (TrafficClass::Shard, Frame { head, ..frame })
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut totals = self.backlog.0.lock();
        totals.bytes -= self.bytes;
        totals.bulk_requests -= usize::from(self.is_bulk);
    }
}

/// Returns the head of a metadata request that took the bulk class, or `None` for any other frame.
pub(crate) fn bulk_head(class: TrafficClass, frame: &Frame) -> Option<&[u8]> {
    frame
        .head
        .strip_prefix(PREFIX)
        .filter(|_| class == TrafficClass::Shard)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_follow_a_large_one_until_the_bulk_class_is_empty() {
        let backlog = MetadataBacklog::default();
        let [small, large, later] = [9, URGENT_BYTES_MAX, 9].map(|bytes| backlog.add(bytes, 0));
        assert!(!small.is_bulk && large.is_bulk && later.is_bulk);
        drop((small, large));
        assert!(backlog.add(9, 0).is_bulk);
        drop(later);
        assert!(!backlog.add(9, 0).is_bulk);
    }

    #[test]
    fn request_does_not_wait_behind_a_much_longer_queue() {
        let is_bulk = |bytes, queued| MetadataBacklog::default().add(bytes, queued).is_bulk;
        assert!(is_bulk(1 << 20, 1 << 20));
        assert!(!is_bulk(1 << 20, 16 << 20));
        assert!(is_bulk(25 << 20, 500 << 20));
    }

    #[test]
    fn request_that_avoids_a_long_queue_is_urgent_and_has_a_longer_timeout() {
        let request = MetadataBacklog::default().add(URGENT_BYTES_MAX + 16_000, 16 << 20);
        let unchanged = (TrafficClass::Raft, Frame::from_head("append"));
        assert_eq!(request.route(unchanged.0, unchanged.1.clone()), unchanged);
        assert_eq!(request.extra_timeout, Duration::from_secs(1));
    }
}

//! Bounds the stream entries that connections have written to their output and clients have not read.
//!
//! Unlike a reader's batches, output cannot be evicted. While the unread output of all readers takes
//! half of the memory watermark, the node is *congested*: a connection writes only a little, and only
//! while its socket accepts it, and large entries wait. A connection that keeps others waiting and reads
//! nothing is closed, so that they do not wait for ever.
//!
//! Messages that an AMQP 1.0 session *holds* until its client opens the window count as unread output.

use super::Streams;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;
use warren_memory::round_down;

const WATERMARK_DIVISOR: u64 = 2;
/// The limit under even the lowest watermark.
const UNREAD_BYTES_MIN: u64 = 8 << 20;
/// What a connection writes at a time while the node is congested. Its last entry may exceed that.
const PIECE_BYTES: usize = 16 << 10;
/// Entries above this size wait while the node is congested.
const LARGE_BYTES: usize = 128 << 10;
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a client may read nothing while its output keeps others waiting.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// An upper bound for the heartbeats within that time.
const HEARTBEAT_BYTES_MAX: u64 = 256;

/// The totals of a node's connections.
#[derive(Default)]
pub(super) struct OutputTotals {
    unread_bytes: AtomicU64,
    /// How often a large entry had to wait.
    waits: AtomicU64,
}

/// What a connection may write in one iteration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// No further entry is written once the new output has this size.
    pub(crate) bytes: usize,
    pub(crate) is_congested: bool,
}

impl OutputTotals {
    /// Changes one connection's part of the unread bytes.
    #[inline]
    fn replace(&self, before: u64, bytes: u64) {
        if bytes != before {
            (self.unread_bytes).fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
    }
}

impl Allowance {
    /// Returns whether an entry or message of this size may be written.
    #[inline]
    pub(crate) fn admits(self, bytes: usize) -> bool {
        bytes <= self.entry_bytes_max()
    }

    /// Returns the size of the largest entry or message that may be written.
    #[inline]
    pub(crate) fn entry_bytes_max(self) -> usize {
        if self.is_congested {
            LARGE_BYTES
        } else {
            usize::MAX
        }
    }
}

/// One connection's part of the unread output.
pub(crate) struct ReaderOutput {
    streams: Arc<Streams>,
    unread_bytes: u64,
    held_bytes: u64,
    is_congested: bool,
    retry_at: Option<Instant>,
    stall: Option<StallCheck>,
}

/// The time at which a large output is checked, and the counters when that was scheduled.
#[derive(Clone, Copy)]
struct StallCheck {
    at: Instant,
    sent_bytes: u64,
    waits: u64,
}

impl ReaderOutput {
    pub(crate) fn new(streams: Arc<Streams>) -> Self {
        Self {
            streams,
            unread_bytes: 0,
            held_bytes: 0,
            is_congested: false,
            retry_at: None,
            stall: None,
        }
    }

    /// Returns what the connection may add to its output. That is `bytes` unless the node is congested.
    /// `is_full` is whether the socket has refused part of the earlier output.
    pub(crate) fn allowance(&mut self, is_full: bool, bytes: usize) -> Allowance {
        let watermark = self.streams.handles.alarms.memory.watermark();
        let limit = UNREAD_BYTES_MIN.max(watermark / WATERMARK_DIVISOR);
        self.is_congested = self.streams.output.unread_bytes.load(Relaxed) >= limit;
        Allowance {
            bytes: match (self.is_congested, is_full || self.held_bytes > 0) {
                (false, _) => bytes,
                (true, false) => PIECE_BYTES,
                (true, true) => 0,
            },
            is_congested: self.is_congested,
        }
    }

    /// Returns whether the connection must deliver again as soon as its output is empty.
    pub(crate) fn awaits_empty_output(&self) -> bool {
        self.is_congested
    }

    /// Records that the output has grown to `bytes` by stream entries.
    pub(crate) fn record_written(&mut self, bytes: usize) {
        self.set_unread(round_down(bytes as u64));
    }

    /// Records that the output has shrunk to `bytes`, if it has.
    #[inline]
    pub(crate) fn record_remaining(&mut self, bytes: usize) {
        self.set_unread(self.unread_bytes.min(round_down(bytes as u64)));
    }

    /// Records the size of the messages that the connection's sessions hold.
    pub(crate) fn set_held(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.held_bytes, round_down(bytes));
        if self.held_bytes >= before {
            (self.streams.output).replace(before, self.held_bytes);
        } else {
            // These bytes have moved to the output, until `record_remaining` finds them written.
            self.unread_bytes += before - self.held_bytes;
        }
    }

    /// Records whether one of the connection's readers waits with a large entry.
    pub(crate) fn set_waiting(&mut self, is_waiting: bool, now: Instant) {
        self.retry_at = is_waiting.then(|| now + RETRY_DELAY);
        if is_waiting {
            self.streams.output.waits.fetch_add(1, Relaxed);
        }
    }

    /// Returns a reason to close the connection if it has kept others waiting without reading.
    /// `sent_bytes` is the total that its socket has accepted.
    pub(crate) fn check_stall(&mut self, now: Instant, sent_bytes: u64) -> Option<String> {
        if self.unread_bytes + self.held_bytes <= LARGE_BYTES as u64 {
            self.stall = None;
            return None;
        }
        if self.stall.is_some_and(|check| now < check.at) {
            return None;
        }
        let waits = self.streams.output.waits.load(Relaxed);
        let before = self.stall.replace(StallCheck {
            at: now + STALL_TIMEOUT,
            sent_bytes,
            waits,
        })?;
        // A client that keeps its window closed still reads heartbeats.
        let negligible = self.held_bytes.min(HEARTBEAT_BYTES_MAX);
        (sent_bytes - before.sent_bytes <= negligible && before.waits != waits).then(|| {
            format!(
                "the client has not read its stream messages for {} s, and other readers wait for that memory",
                STALL_TIMEOUT.as_secs()
            )
        })
    }

    /// Returns when the connection must next try to deliver, or call [`Self::check_stall`].
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let stall = self.stall.map(|check| check.at);
        self.retry_at.into_iter().chain(stall).min()
    }

    #[inline]
    fn set_unread(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.unread_bytes, bytes);
        self.streams.output.replace(before, bytes);
    }
}

impl Drop for ReaderOutput {
    fn drop(&mut self) {
        self.set_held(0);
        self.set_unread(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::start;

    #[tokio::test]
    async fn held_messages_congest_the_node_despite_heartbeats() {
        let node = start().await;
        let [mut holding, mut other] = [(); 2].map(|()| ReaderOutput::new(node.streams().clone()));
        holding.set_held(node.alarms.memory.alarm_threshold());
        assert_eq!(holding.allowance(false, 1 << 20).bytes, 0);
        assert!(!other.allowance(false, 1 << 20).admits(1 << 20));
        let now = Instant::now();
        assert_eq!(holding.check_stall(now, 0), None);
        other.set_waiting(true, now);
        assert!(holding.check_stall(now + STALL_TIMEOUT, 16).is_some());
        drop(holding);
        assert!(other.allowance(false, 1 << 20).admits(1 << 20));
    }

    #[tokio::test]
    async fn stalled_output_holds_back_large_entries_until_its_connection_is_closed() {
        let node = start().await;
        let [mut stalled, mut slow, mut other] =
            [(); 3].map(|()| ReaderOutput::new(node.streams().clone()));
        let start = Instant::now();
        let after = |checks: u32| start + STALL_TIMEOUT * checks;
        slow.record_written(1 << 20);
        assert!(other.allowance(true, 1 << 20).admits(1 << 30));
        stalled.record_written(node.alarms.memory.alarm_threshold() as usize / 2);
        assert_eq!(other.allowance(true, 1 << 20).bytes, 0);
        let allowance = other.allowance(false, 1 << 20);
        assert!(allowance.bytes > 0 && allowance.admits(1000) && !allowance.admits(1 << 20));

        for checks in 0..2 {
            assert_eq!(stalled.check_stall(after(checks), 7), None, "no one waits");
            assert_eq!(slow.check_stall(after(checks), 7), None);
        }
        other.set_waiting(true, after(1));
        assert_eq!(stalled.deadline(), Some(after(2)));
        assert_eq!(slow.check_stall(after(2), 8), None);
        assert!(stalled.check_stall(after(2), 7).is_some());
        drop(stalled);
        assert!(other.allowance(false, 1 << 20).admits(1 << 30));
    }
}

//! Infers from a connection's traffic whether its client reads.

use super::{ALARM_DELAY, TICK};
use tokio::time::Instant;

/// More than the kernel's buffers take, at their default sizes, for a client that has never read.
const PROOF_BYTES: u64 = 8 << 20;
/// A client that keeps its AMQP 1.0 window closed still takes heartbeats.
const HEARTBEAT_BYTES: u64 = 8;

pub(super) struct ReadProgress {
    /// Whether the client has settled a delivery since the last update. A slow worker does so long
    /// before its kernel accepts more data.
    pub(super) has_settled: bool,
    /// When the client last read, or had nothing to read.
    pub(super) read_at: Instant,
    sent_bytes: u64,
    unproven_bytes: u64,
    proven_at: Option<Instant>,
    settled_at: Instant,
    /// When a waiting client was first heard after its last settlement.
    awake_at: Option<Instant>,
}

impl ReadProgress {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            has_settled: false,
            read_at: now,
            sent_bytes: 0,
            unproven_bytes: 0,
            proven_at: None,
            settled_at: now,
            awake_at: None,
        }
    }

    /// Records the total that the socket has accepted.
    pub(super) fn update(&mut self, now: Instant, sent_bytes: u64, has_unread: bool) {
        let new = sent_bytes - std::mem::replace(&mut self.sent_bytes, sent_bytes);
        let has_settled = std::mem::take(&mut self.has_settled);
        if has_settled || new > HEARTBEAT_BYTES || !has_unread {
            self.read_at = now;
        }
        if has_settled {
            (self.settled_at, self.awake_at) = (now, None);
        }
        self.unproven_bytes += new;
        if has_settled || self.unproven_bytes >= PROOF_BYTES {
            (self.proven_at, self.unproven_bytes) = (Some(now), 0);
        }
    }

    /// Returns whether a client with unsettled deliveries is not busy with them, because it sends frames
    /// while it waits. It may be collecting a batch.
    pub(super) fn check_awake(&mut self, since: Instant, heard_at: Instant, now: Instant) -> bool {
        // A worker's other frames, such as its result, are close to its settlement.
        if heard_at >= since.max(self.settled_at) + TICK {
            self.awake_at.get_or_insert(heard_at);
        }
        self.awake_at.is_some_and(|at| now >= at + TICK)
    }

    /// Returns whether a client that has been waiting for memory `since` then is known to read.
    pub(super) fn check_reader(&mut self, since: Instant, now: Instant) -> bool {
        // A reader may have frozen during a long wait.
        self.proven_at
            .take_if(|at| now >= since.max(*at) + 2 * ALARM_DELAY);
        self.proven_at.is_some()
    }
}

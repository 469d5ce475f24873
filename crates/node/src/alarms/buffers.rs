//! The messages in the buffers of a node's connections: unread deliveries and partly received
//! publishes.
//!
//! They count towards the memory alarm, but only publishing empties some of them: a partly received
//! publish must finish, and a link reads its next delivery once it has forwarded the last. Until the
//! other memory has reached the watermark too, an alarm is therefore a *buffer alarm*, which lets those
//! two kinds of publish continue. While many publishes are incomplete, they take turns, so that they
//! finish instead of all growing at once.
//!
//! A link stops reading whenever its destination is slow, which should not block other publishers. The
//! buffers of all links therefore count only beyond a limit.

use super::Alarms;
use super::charge::round_down;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::SessionId;
use warren_queue::MemoryUse;

/// A turn ends when its publisher has sent nothing for this long.
const TURN_IDLE_MAX: Duration = Duration::from_millis(200);
const TURN_MAX: Duration = Duration::from_secs(5);
/// The buffers of links that do not count, unless half of the watermark is more.
const LINK_BYTES_MIN: u64 = 256 << 20;
/// The limit on all backlogs, unless a quarter of the watermark is more.
const BACKLOG_BYTES_MIN: u64 = 16 << 20;

/// The totals of a node's connections.
#[derive(Debug, Default)]
pub(super) struct BufferTotals {
    unfinished_of_clients: AtomicU64,
    unfinished_of_links: AtomicU64,
    backlogs: AtomicU64,
    /// Both kinds of buffer of all links, as they were last added to the node's memory.
    links: Mutex<MemoryUse>,
    turn: Mutex<Option<Turn>>,
}

/// The right to continue a publish during a buffer alarm.
#[derive(Clone, Copy, Debug)]
struct Turn {
    session: SessionId,
    started: Instant,
    last_used: Instant,
}

impl Turn {
    /// Starts or continues the turn of `session`, unless another session has it.
    fn take(turn: &mut Option<Self>, session: SessionId, now: Instant) -> bool {
        let started = match *turn {
            Some(turn) if turn.session == session => turn.started,
            Some(turn) if !turn.is_overdue(now) => return false,
            Some(_) | None => now,
        };
        *turn = Some(Self {
            session,
            started,
            last_used: now,
        });
        true
    }

    fn is_overdue(self, now: Instant) -> bool {
        now >= (self.last_used + TURN_IDLE_MAX).min(self.started + TURN_MAX)
    }
}

impl Alarms {
    /// Returns whether a session may buffer another frame of a publish during a buffer alarm.
    pub(crate) fn take_turn(&self, session: SessionId) -> bool {
        let totals = &self.buffers;
        let bytes =
            totals.unfinished_of_clients.load(Relaxed) + totals.unfinished_of_links.load(Relaxed);
        !self.has_too_many_unfinished()
            && (bytes < self.watermarks.memory_budget() / 4
                || Turn::take(&mut totals.turn.lock(), session, Instant::now()))
    }

    /// Ends a session's turn, if it has one.
    pub(crate) fn end_turn(&self, session: SessionId) {
        (self.buffers.turn.lock()).take_if(|turn| turn.session == session);
    }

    /// Returns whether partly received publishes may grow no further, because so many turns have ended
    /// without finishing one.
    pub(crate) fn has_too_many_unfinished(&self) -> bool {
        let of_links = self.buffers.unfinished_of_links.load(Relaxed);
        let bytes = self.buffers.unfinished_of_clients.load(Relaxed)
            + of_links.saturating_sub(self.uncounted_link_bytes());
        let watermark = self.watermarks.memory_budget();
        bytes >= watermark + watermark / 4 + self.cluster.settings().limits.message_max
    }

    fn uncounted_link_bytes(&self) -> u64 {
        LINK_BYTES_MIN.max(self.watermarks.memory_budget() / 2)
    }

    /// Records a change of one link's buffers, and splits the total into its exempt and counted parts.
    pub(super) fn account_links(&self, before: u64, after: u64) {
        let limit = self.uncounted_link_bytes();
        let mut links = self.buffers.links.lock();
        let total = links.required + links.reclaimable + after - before;
        let new = MemoryUse {
            required: total.saturating_sub(limit),
            reclaimable: total.min(limit),
        };
        let old = std::mem::replace(&mut *links, new);
        self.account_reclaimable(old.reclaimable, new.reclaimable);
        self.account_buffers(old.required, new.required);
    }
}

/// The messages in one connection's buffers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Buffered {
    pub(crate) unread: u64,
    pub(crate) unfinished: u64,
    pub(crate) is_link: bool,
}

/// One connection's part of the node's buffers. Dropping it releases that part.
pub(crate) struct BufferCharge {
    alarms: Arc<Alarms>,
    reported: Buffered,
}

impl BufferCharge {
    pub(crate) fn new(alarms: Arc<Alarms>) -> Self {
        Self {
            alarms,
            reported: Buffered::default(),
        }
    }

    #[inline]
    pub(crate) fn set(&mut self, new: Buffered) {
        if new.is_link != self.reported.is_link {
            self.resize(0, 0);
            self.reported.is_link = new.is_link;
        }
        if new != self.reported {
            self.resize(new.unread, new.unfinished);
        }
    }

    fn resize(&mut self, unread: u64, unfinished: u64) {
        let (alarms, old) = (&self.alarms, self.reported);
        (self.reported.unread, self.reported.unfinished) = (unread, unfinished);
        let (before, after) = (old.unread + old.unfinished, unread + unfinished);
        let total = if old.is_link {
            if round_down(before) != round_down(after) {
                alarms.account_links(round_down(before), round_down(after));
            }
            &alarms.buffers.unfinished_of_links
        } else {
            alarms.account_buffers(before, after);
            &alarms.buffers.unfinished_of_clients
        };
        let change = round_down(unfinished).wrapping_sub(round_down(old.unfinished));
        if change != 0 {
            total.fetch_add(change, Relaxed);
        }
    }

    /// Returns whether the connection has a publish that a buffer alarm lets it finish.
    pub(crate) fn may_finish_publish(&self) -> bool {
        self.reported.unfinished > 0 && self.alarms.is_buffer_alarm()
    }
}

impl Drop for BufferCharge {
    fn drop(&mut self) {
        self.resize(0, 0);
    }
}

/// The blocked publishes that one connection has read in order to reach the frames behind them.
///
/// Only the end of an alarm frees them, so they must not prolong it. They count as reclaimable, and
/// share a limit of their own.
pub(crate) struct BacklogCharge {
    alarms: Arc<Alarms>,
    bytes: u64,
}

impl BacklogCharge {
    pub(crate) fn new(alarms: Arc<Alarms>) -> Self {
        Self { alarms, bytes: 0 }
    }

    pub(crate) fn set(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            self.alarms.account_reclaimable(before, bytes);
            (self.alarms.buffers.backlogs).fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
    }

    /// Returns whether the backlogs of all connections have reached their limit. During an alarm, the
    /// same limit applies to partly received publishes, which must then take turns.
    pub(crate) fn is_exhausted(&self) -> bool {
        let limit = BACKLOG_BYTES_MIN.max(self.alarms.watermarks.memory_budget() / 4);
        let totals = &self.alarms.buffers;
        totals.backlogs.load(Relaxed) >= limit
            || (self.alarms.is_active() && totals.unfinished_of_clients.load(Relaxed) >= limit)
    }
}

impl Drop for BacklogCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::watermarks;
    use crate::cluster::rpc::{WatermarkAmount, WatermarkUpdate};
    use warren_model::{Incarnation, NodeId};

    const MIB: u64 = 1 << 20;

    fn session(number: u64) -> SessionId {
        SessionId {
            node: NodeId(1),
            incarnation: Incarnation::default(),
            number,
        }
    }

    #[test]
    fn turn_passes_on_when_its_publisher_is_idle_or_slow() {
        let (mut turn, start) = (None, Instant::now());
        assert!(Turn::take(&mut turn, session(1), start));
        let mut now = start + TURN_IDLE_MAX;
        let end = now + TURN_MAX;
        while now < end {
            assert!(Turn::take(&mut turn, session(2), now));
            assert!(!Turn::take(&mut turn, session(1), now));
            now += TURN_IDLE_MAX / 2;
        }
        assert!(Turn::take(&mut turn, session(1), now));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn alarm_is_of_buffers_only_while_it_has_no_other_cause() {
        let node = crate::testing::start().await;
        let alarms = &node.alarms;
        let set_watermark = |bytes| {
            let (memory, disk_free) = (Some(WatermarkAmount::Bytes(bytes)), None);
            watermarks::set(alarms, WatermarkUpdate { memory, disk_free });
        };
        let state = || (alarms.is_active(), alarms.is_buffer_alarm());
        set_watermark(100 * MIB);
        let mut charge = BufferCharge::new(alarms.clone());
        let mut link = BufferCharge::new(alarms.clone());
        let buffered = |unread, unfinished, is_link| Buffered {
            unread,
            unfinished,
            is_link,
        };
        link.set(buffered(LINK_BYTES_MIN, 99 * MIB, true));
        assert_eq!(state(), (false, false));
        link.set(buffered(LINK_BYTES_MIN, 100 * MIB, true));
        assert_eq!(state(), (true, true));
        set_watermark(800 * MIB);
        assert!(alarms.queued_bytes() < MIB);
        drop(link);
        set_watermark(100 * MIB);
        charge.set(buffered(60 * MIB, 30 * MIB, false));
        assert_eq!(state(), (false, false));
        let mut queued = 0;
        for (mebibytes, is_buffer_alarm) in [(95, true), (100, false), (95, false), (85, true)] {
            alarms.account_memory(std::mem::replace(&mut queued, mebibytes * MIB), queued);
            assert_eq!(state(), (true, is_buffer_alarm), "{mebibytes} MiB");
        }
        set_watermark(0);
        assert_eq!(state(), (true, false));
        set_watermark(100 * MIB);
        drop(charge);
        assert_eq!(state(), (false, false));
    }
}

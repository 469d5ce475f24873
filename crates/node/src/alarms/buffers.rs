//! The messages in the buffers of a node's connections: unread deliveries and partly received
//! publishes.
//!
//! They count towards the memory alarm, but only publishing empties some of them: a partly received
//! publish must finish, and a link reads its next delivery once it has forwarded the last. An alarm
//! that would clear without them is therefore a *buffer alarm*, which lets those two kinds of
//! publish continue. While many publishes are incomplete, they take turns, so that they finish
//! instead of all growing at once.

use super::Alarms;
use super::charge::round_down;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::SessionId;

/// A turn ends when its publisher has sent nothing for this long.
const TURN_IDLE_MAX: Duration = Duration::from_millis(200);
const TURN_MAX: Duration = Duration::from_secs(5);

/// The partly received publishes of a node.
#[derive(Debug, Default)]
pub(super) struct Unfinished {
    bytes: AtomicU64,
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
    /// Starts or continues the turn of `session`. Another session's turn ends early only if
    /// `has_room`, because its publish then stays in memory.
    fn take(turn: &mut Option<Self>, session: SessionId, now: Instant, has_room: bool) -> bool {
        let started = match *turn {
            Some(turn) if turn.session == session => turn.started,
            Some(turn) if !has_room || !turn.is_overdue(now) => return false,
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
        let bytes = self.unfinished.bytes.load(Relaxed);
        let watermark = self.watermarks.memory_budget();
        let limit = watermark + watermark / 4;
        // One session could otherwise use its turn to fill thousands of channels.
        if bytes >= limit + self.cluster.settings().limits.message_max {
            return false;
        }
        let has_room = bytes < limit;
        bytes < watermark / 4
            || Turn::take(
                &mut self.unfinished.turn.lock(),
                session,
                Instant::now(),
                has_room,
            )
    }

    /// Ends a session's turn, if it has one.
    pub(crate) fn end_turn(&self, session: SessionId) {
        (self.unfinished.turn.lock()).take_if(|turn| turn.session == session);
    }
}

/// One connection's part of the node's buffers. Dropping it releases that part.
pub(crate) struct BufferCharge {
    alarms: Arc<Alarms>,
    unread: u64,
    unfinished: u64,
}

impl BufferCharge {
    pub(crate) fn new(alarms: Arc<Alarms>) -> Self {
        Self {
            alarms,
            unread: 0,
            unfinished: 0,
        }
    }

    /// Replaces the sizes of the connection's unread deliveries and partly received publishes.
    #[inline]
    pub(crate) fn set(&mut self, unread: u64, unfinished: u64) {
        let change = round_down(unfinished).wrapping_sub(round_down(self.unfinished));
        if change != 0 {
            self.alarms.unfinished.bytes.fetch_add(change, Relaxed);
        }
        let (before, after) = (self.unread + self.unfinished, unread + unfinished);
        (self.unread, self.unfinished) = (unread, unfinished);
        if before != after {
            self.alarms.account_buffers(before, after);
        }
    }

    /// Returns whether the connection has a publish that a buffer alarm lets it finish.
    pub(crate) fn may_finish_publish(&self) -> bool {
        self.unfinished > 0 && self.alarms.is_buffer_alarm()
    }
}

impl Drop for BufferCharge {
    fn drop(&mut self) {
        self.set(0, 0);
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
        assert!(Turn::take(&mut turn, session(1), start, false));
        let mut now = start + TURN_IDLE_MAX;
        assert!(!Turn::take(&mut turn, session(2), now, false));
        let end = now + TURN_MAX;
        while now < end {
            assert!(Turn::take(&mut turn, session(2), now, true));
            assert!(!Turn::take(&mut turn, session(1), now, true));
            now += TURN_IDLE_MAX / 2;
        }
        assert!(Turn::take(&mut turn, session(1), now, true));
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
        charge.set(60 * MIB, 30 * MIB);
        assert_eq!(state(), (false, false));
        let mut queued = 0;
        for (mebibytes, is_buffer_alarm) in [(85, true), (91, false), (85, false), (75, true)] {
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

//! Lets partly received publishes finish during an alarm.
//!
//! They count towards the memory alarm, but only their completion frees them. Until queued messages
//! have reached the watermark too, an alarm is therefore a *buffer alarm*, which lets them continue.
//! While they are many, they take turns, so that they finish instead of all growing at once.

use super::Alarms;
use std::time::Duration;
use tokio::time::Instant;
use warren_admission::{Reason, Writer};
use warren_memory::Pool;
use warren_model::SessionId;

/// A turn ends when its publisher has sent nothing for this long.
const TURN_IDLE_MAX: Duration = Duration::from_millis(200);
const TURN_MAX: Duration = Duration::from_secs(5);

/// The right to continue a publish during a buffer alarm.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    session: SessionId,
    started: Instant,
    ends: Instant,
}

impl Turn {
    /// Starts or continues the turn of `session`, unless another session has it.
    fn take(turn: &mut Option<Self>, session: SessionId, now: Instant) -> bool {
        let started = match *turn {
            Some(turn) if turn.session == session => turn.started,
            Some(turn) if now < turn.ends => return false,
            Some(_) | None => now,
        };
        *turn = Some(Self {
            session,
            started,
            ends: (now + TURN_IDLE_MAX).min(started + TURN_MAX),
        });
        true
    }
}

impl Alarms {
    /// Returns whether alarms block all publishes apart from those that have begun.
    pub(crate) fn lets_begun_publishes_finish(&self) -> bool {
        self.decide(Writer::ANY_PUBLISH, || []) == Err(Reason::Buffers)
    }

    /// Returns whether a session may buffer another frame of a publish during a buffer alarm.
    pub(crate) fn take_turn(&self, session: SessionId) -> bool {
        !self.has_too_many_unfinished()
            && (self.memory.used(Pool::Publishes) < self.memory.watermark() / 4
                || Turn::take(&mut self.turn.lock(), session, Instant::now()))
    }

    /// Ends a session's turn, if it has one.
    pub(crate) fn end_turn(&self, session: SessionId) {
        self.turn.lock().take_if(|turn| turn.session == session);
    }

    /// Returns whether partly received publishes may grow no further, because so many turns have ended
    /// without finishing one.
    pub(crate) fn has_too_many_unfinished(&self) -> bool {
        self.memory.is_full(Pool::Publishes)
    }

    /// Returns whether connections must stop reading past blocked publishes. During an alarm, the
    /// same limit applies to partly received publishes, which must then take turns.
    pub(crate) fn is_backlog_exhausted(&self) -> bool {
        let limit = self.memory.limit(Pool::BlockedPublishes);
        self.memory.used(Pool::BlockedPublishes) >= limit
            || (self.memory.used(Pool::Publishes) >= limit && self.is_active())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_memory::Amount;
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
        let set_watermark = |bytes| alarms.memory.set_watermark(Amount::Bytes(bytes));
        let state = || (alarms.is_active(), alarms.lets_begun_publishes_finish());
        set_watermark(100 * MIB);
        let mut charge = alarms.memory.charge(Pool::Publishes);
        charge.set(90 * MIB);
        assert_eq!(state(), (false, false));
        let mut queued = alarms.memory.charge(Pool::Queues);
        for (mebibytes, is_buffer_alarm) in [(95, true), (100, false), (95, false), (85, true)] {
            queued.set(mebibytes * MIB);
            assert_eq!(state(), (true, is_buffer_alarm), "{mebibytes} MiB");
        }
        set_watermark(0);
        assert_eq!(state(), (true, false));
        set_watermark(100 * MIB);
        drop(charge);
        assert_eq!(state(), (false, false));
    }
}

//! Lets partly received publishes finish during an alarm.
//!
//! They count towards the memory alarm, but only their completion frees them. Until queued messages
//! have reached the watermark too, an alarm is therefore a *buffer alarm*, which lets them continue.
//! While they are many, they take turns, so that they finish instead of all growing at once.

use super::Alarms;
use std::time::Duration;
use tokio::time::Instant;
use warren_admission::{Account, Reason, Writer};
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
    /// Returns whether alarms block all publishes into `vhost` apart from those that have begun.
    pub fn lets_begun_publishes_finish(&self, vhost: &str) -> bool {
        let writer = Writer::Publish {
            vhost: Account::BeyondLimit(vhost),
            has_begun: false,
            drains: None,
        };
        self.decide(writer, || []) == Err(Reason::Buffers)
    }

    /// Returns whether a session may buffer another frame of a publish during a buffer alarm.
    pub fn take_turn(&self, session: SessionId) -> bool {
        !self.has_too_many_unfinished()
            && (self.memory.used(Pool::Publishes) < self.memory.watermark() / 4
                || Turn::take(&mut self.turn.lock(), session, Instant::now()))
    }

    /// Ends a session's turn, if it has one.
    pub fn end_turn(&self, session: SessionId) {
        self.turn.lock().take_if(|turn| turn.session == session);
    }

    /// Returns whether partly received publishes may grow no further, because so many turns have ended
    /// without finishing one.
    pub fn has_too_many_unfinished(&self) -> bool {
        self.memory.is_full(Pool::Publishes)
    }

    /// Returns whether connections must stop reading past blocked publishes. During an alarm, the
    /// same limit applies to partly received publishes, which must then take turns.
    pub fn is_backlog_exhausted(&self) -> bool {
        let limit = self.memory.limit(Pool::BlockedPublishes);
        self.memory.used(Pool::BlockedPublishes) >= limit
            || (self.memory.used(Pool::Publishes) >= limit && self.is_active())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::{Incarnation, NodeId};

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
}

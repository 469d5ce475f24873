//! Input that continues while the node cannot accept publishes, so that consumers keep working.
//!
//! The session keeps the publishes in a backlog, which is charged to the node's memory and retried.
//! Reading stops only while that backlog is full.

use super::Intake;
use crate::driver::Wakeup;
use crate::driver::socket::ClientSocket;
use crate::host::SessionHost;
use std::time::Duration;
use tokio::time::Instant;
use warren_admission::Reason;
use warren_memory::{Charge, Pool};
use warren_session_host::{DuplexSession, Pressure};

/// How long an alarm may stop the input of a connection with consumers.
const ALARM_STALL_MAX: Duration = Duration::from_secs(5);

/// The [`Intake`] of a [`DuplexSession`].
pub(crate) struct Duplex {
    backlog: Charge,
    /// Whether the session must run as soon as the publisher's window has room.
    awaits_room: bool,
    has_unprocessed_input: bool,
    /// The start of an alarm that also blocks the backlog.
    alarm_since: Option<Instant>,
}

impl<S: DuplexSession> Intake<S> for Duplex {
    fn new(host: &SessionHost) -> Self {
        let memory = &host.identity.handles.alarms.memory;
        Self {
            backlog: memory.charge(Pool::BlockedPublishes),
            // No event announces input that another protocol has declined.
            awaits_room: true,
            has_unprocessed_input: true,
            alarm_since: None,
        }
    }

    /// Reading the end of the stream would drop the frames that are about to be processed. Those that wait
    /// for a rate are released by it instead.
    fn wants_input(&self, session: &S, host: &SessionHost) -> bool {
        !session.is_input_stalled() || host.is_blocked() || host.throttle.retry_at().is_some()
    }

    /// Blocked publishes wait in the backlog, which takes whole frames. The driver's lower limit on
    /// blocked input would leave a frame incomplete, and the consumers' frames stuck behind it.
    fn is_blocked(&self, _: &SessionHost) -> bool {
        false
    }

    fn has_yielded(&self, session: &S, host: &SessionHost) -> bool {
        session.can_resume() || (self.awaits_room && host.has_room())
    }

    fn process<T>(
        &mut self,
        session: &mut S,
        host: &mut SessionHost,
        socket: &mut ClientSocket<T>,
        _: Wakeup,
    ) {
        if host.take_retry() || session.has_backlog() {
            session.set_pressure(self.measure_pressure(host));
            session.resume(host);
        }
        session.set_pressure(self.measure_pressure(host));
        let done = session.input(socket.input(), host);
        socket.consume(done);
        socket.record_deliveries(session.take_delivery_bytes());
        self.has_unprocessed_input = !socket.input().is_empty();
    }

    fn end_iteration(&mut self, session: &S, host: &mut SessionHost) {
        host.record_backlog(|| self.has_unprocessed_input || session.has_backlog());
        self.backlog.set(session.shared_bytes());
        host.review_exemption(|| session.has_backlog() || session.unfinished_bytes() > 0);
    }

    fn disconnect(&mut self, session: &mut S, host: &mut SessionHost) {
        session.finish_publishes(host);
    }
}

impl Duplex {
    fn measure_pressure(&mut self, host: &SessionHost) -> Pressure {
        let alarms = &host.identity.handles.alarms;
        self.awaits_room = !host.has_room();
        let verdict = host.verdict();
        self.alarm_since = verdict
            .is_err_and(|reason| reason != Reason::Buffers)
            .then(|| self.alarm_since.unwrap_or_else(Instant::now));
        Pressure {
            is_alarm: verdict.is_err(),
            is_alarm_prolonged: self
                .alarm_since
                .is_some_and(|at| at.elapsed() >= ALARM_STALL_MAX),
            is_window_full: self.awaits_room,
            is_memory_exhausted: alarms.is_backlog_exhausted(),
        }
    }
}

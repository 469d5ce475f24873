//! Session flow control, which counts transfer frames in each direction (part 2, section 2.5.6).

use super::{Session, SessionCore};
use crate::connection::ConnectionCore;
use crate::error::{ProtocolError, Result};
use crate::limits::{INCOMING_WINDOW, MANAGEMENT_CREDIT};
use warren_amqp10::{Begin, Flow, condition};

#[derive(Debug, Default)]
pub(super) struct Windows {
    pub(super) next_incoming_id: u32,
    /// Negative once frames have arrived after the window closed.
    incoming: i32,
    /// The size to which the incoming window is renewed.
    incoming_max: i32,
    pub(super) next_outgoing_id: u32,
    pub(super) remote_incoming: u32,
    pub(super) remote_outgoing: u32,
    /// Whether the client has attached a link for management requests.
    expects_requests: bool,
}

impl Windows {
    pub(super) fn new(begin: &Begin<'_>, is_alarm: bool) -> Self {
        Self {
            next_incoming_id: begin.next_outgoing_id,
            incoming: if is_alarm { 0 } else { INCOMING_WINDOW },
            incoming_max: INCOMING_WINDOW,
            next_outgoing_id: 0,
            remote_incoming: begin.incoming_window,
            remote_outgoing: begin.outgoing_window,
            expects_requests: false,
        }
    }

    /// Applies the client's windows. The frames in flight count against its incoming window.
    pub(super) fn update_remote(&mut self, flow: &Flow<'_>) -> Result {
        let (received, sent) = (flow.next_incoming_id.unwrap_or(0), self.next_outgoing_id);
        let in_flight = sent.wrapping_sub(received);
        if in_flight.cast_signed() < 0 {
            let text = format!("next-incoming-id {received} is ahead of next-outgoing-id {sent}");
            return Err(ProtocolError::session(condition::WINDOW_VIOLATION, text));
        }
        self.remote_incoming = flow.incoming_window.saturating_sub(in_flight);
        self.remote_outgoing = flow.outgoing_window;
        Ok(())
    }

    #[inline]
    pub(super) fn count_outgoing_frame(&mut self) {
        self.remote_incoming -= 1;
        self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
    }
}

impl Session {
    /// Admits a few management requests during an alarm, unless the session also publishes. The
    /// consumers that end an alarm must be able to declare their queues and renew their tokens.
    pub(super) fn admit_requests(&mut self, connection: &mut ConnectionCore) {
        if connection.pressure.is_alarm
            && self.core.windows.expects_requests
            && self.core.incoming_window() == 0
            && !self.links.values().any(|link| link.is_publisher())
        {
            self.core
                .set_incoming_window(MANAGEMENT_CREDIT.cast_signed(), connection);
        }
    }
}

impl SessionCore {
    /// Makes the session eligible for [`Session::admit_requests`].
    pub(crate) fn expect_requests(&mut self, connection: &mut ConnectionCore) {
        self.windows.expects_requests = true;
        self.mark_dirty(connection);
    }

    pub(crate) fn incoming_window(&self) -> u32 {
        self.windows.incoming.max(0).cast_unsigned()
    }

    #[inline]
    pub(super) fn count_incoming_frame(&mut self, connection: &mut ConnectionCore) -> Result {
        let windows = &mut self.windows;
        if windows.incoming <= -windows.incoming_max {
            let text = "transfers exceed the session's incoming-window";
            return Err(ProtocolError::session(condition::WINDOW_VIOLATION, text));
        }
        windows.incoming -= 1;
        windows.next_incoming_id = windows.next_incoming_id.wrapping_add(1);
        windows.remote_outgoing = windows.remote_outgoing.saturating_sub(1);
        self.mark_dirty(connection);
        Ok(())
    }

    /// Makes the next windows large enough that they do not limit a link with this credit.
    pub(crate) fn widen_window(&mut self, credit: u32) {
        self.windows.incoming_max = self.windows.incoming_max.max(2 * credit.cast_signed());
    }

    /// Renews a half-used window. If that must wait, each later flush tries again.
    pub(super) fn renew_window(&mut self, connection: &mut ConnectionCore) {
        if self.windows.incoming > self.windows.incoming_max / 2 {
            return;
        }
        match connection.may_renew_windows() {
            true => self.set_incoming_window(self.windows.incoming_max, connection),
            false => self.mark_dirty(connection),
        }
    }

    /// Closes the window at the start of an alarm, and reopens it at the end.
    pub(crate) fn follow_alarm(&mut self, connection: &mut ConnectionCore) {
        self.mark_dirty(connection);
        match connection.pressure.is_alarm {
            true => self.set_incoming_window(0, connection),
            false => self.renew_window(connection),
        }
    }

    pub(crate) fn set_incoming_window(&mut self, frames: i32, connection: &mut ConnectionCore) {
        self.windows.incoming = frames;
        self.write_flow(Flow::default(), connection);
    }

    /// Writes a `flow` with the link's fields from `link`.
    pub(crate) fn write_flow(&self, link: Flow<'_>, connection: &mut ConnectionCore) {
        if !self.is_end_sent {
            let flow = Flow {
                next_incoming_id: Some(self.windows.next_incoming_id),
                incoming_window: self.incoming_window(),
                next_outgoing_id: self.windows.next_outgoing_id,
                outgoing_window: u32::MAX,
                ..link
            };
            flow.encode(self.channel, &mut connection.out);
        }
    }
}

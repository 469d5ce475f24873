//! Back-pressure on a connection that must keep reading, because its receivers' settlements and
//! flows arrive between its senders' transfers.
//!
//! A message that the host cannot take waits in its link's backlog. The brakes then apply in this
//! order:
//! 1. The link gets no more credit.
//! 2. When the backlogs are nearly full, no session's window is renewed. An alarm closes the windows
//!    at once.
//! 3. When they are full, input stops at the next transfer.
//! 4. If an alarm lasts, a connection with receivers rejects unsettled messages instead of stopping,
//!    because only its settlements may be able to end the alarm.
//!
//! A link with little unconfirmed may exceed the connection's publish window, so a slow queue stops only
//! its own link. Deliveries that wait for the client's window stay unacked in their queue, settled ones too.

use super::{Connection, ConnectionCore};
use crate::limits::ATTACH_BYTES_RESERVED;
use warren_amqp10::Transfer;
use warren_session_host::{
    ALARM_BACKLOG_BYTES_MAX, BACKLOG_BYTES_MAX, DuplexSession, Host, Pressure,
};

/// The unconfirmed bytes at which the host's window counts as full. The host reports its window only
/// once per iteration, in which a whole backlog could be published.
const UNCONFIRMED_BYTES_MAX: u64 = 2 << 20;
/// The unconfirmed bytes up to which a link ignores a full window, so that a slow queue does not
/// stop the other links.
const LINK_RESERVE_BYTES: u64 = 64 << 10;
/// The reserves of all links together, in addition to one message.
const RESERVE_BYTES_MAX: u64 = 8 << 20;

impl DuplexSession for Connection {
    /// The start and the end of an alarm send a `flow` on each session.
    fn set_pressure(&mut self, pressure: Pressure) {
        let before = std::mem::replace(&mut self.core.pressure, pressure);
        if !pressure.is_alarm_prolonged {
            self.core.blocked.append(&mut self.core.suspended);
        }
        if before.is_alarm != pressure.is_alarm {
            for session in self.sessions.values_mut() {
                session.core.follow_alarm(&mut self.core);
            }
        }
    }

    fn resume(&mut self, host: &mut impl Host) {
        self.has_host_progressed = false;
        // The links take turns, or the first would use all that the host admits.
        let mut links = Vec::from_iter(std::mem::take(&mut self.core.blocked));
        let served = links.partition_point(|id| Some(*id) <= self.core.last_served);
        links.rotate_left(served);
        for id in links {
            let published = self.core.counts.now.publish;
            self.with_link(id, host, |_, _| Ok(()));
            if self.core.counts.now.publish != published {
                self.core.last_served = self.core.blocked.get(&id).copied();
            }
        }
        self.let_partial_transfers_finish(host);
    }

    fn input(&mut self, input: &[u8], host: &mut impl Host) -> usize {
        self.read_frames(input, host)
    }

    fn has_backlog(&self) -> bool {
        self.is_input_stalled()
            || !self.core.blocked.is_empty()
            || !self.core.suspended.is_empty()
            || self.has_blocked_partial()
    }

    /// Input also stalls while messages that preceded the client's `close` are waiting.
    fn is_input_stalled(&self) -> bool {
        self.is_input_stalled || self.is_close_delayed()
    }

    fn can_resume(&self) -> bool {
        self.has_host_progressed && self.has_backlog()
    }

    fn shared_bytes(&self) -> u64 {
        let attaches = self.core.buffered.attaches.get();
        self.backlog_bytes() + attaches.saturating_sub(ATTACH_BYTES_RESERVED)
    }

    fn take_delivery_bytes(&mut self) -> usize {
        std::mem::take(&mut self.core.delivery_bytes)
    }

    fn finish_publishes(&mut self, host: &mut impl Host) {
        self.core.is_ending = true;
        for channel in self.channels() {
            self.with_session(channel, host, |session, _, _| {
                session.core.order.abandon();
                Ok(())
            });
        }
        self.resume(host);
    }
}

impl Connection {
    /// Returns the size of the complete messages that wait for the host.
    pub fn backlog_bytes(&self) -> u64 {
        self.core.buffered.backlog.get()
    }

    /// Returns the size of the messages that wait for the client's session windows.
    pub fn waiting_delivery_bytes(&self) -> u64 {
        self.core.buffered.deliveries.get() + self.core.buffered.responses.get()
    }

    fn has_blocked_partial(&self) -> bool {
        self.core.pressure.is_alarm && self.core.buffered.partial.get() > 0
    }

    /// Partly received messages may be the cause of an alarm, which then ends only if they finish. The
    /// host also closes a connection that keeps them for long, which would end its receivers.
    /// Their sessions get one frame at a time, so that no further message follows.
    pub(super) fn let_partial_transfers_finish(&mut self, host: &mut impl Host) {
        if !self.has_blocked_partial() || self.is_input_stalled {
            return;
        }
        let has_room = !self.core.consumers.is_empty()
            && !self.core.pressure.is_memory_exhausted
            && self.backlog_bytes() < ALARM_BACKLOG_BYTES_MAX;
        let may_reject = self.core.may_reject_overflow();
        for session in self.sessions.values_mut() {
            let links = session.links.values().filter_map(|link| link.as_incoming());
            let mut partials = links.filter_map(|link| link.is_partial_settled());
            if session.core.incoming_window() == 0
                && partials.any(|is_settled| {
                    has_room || (may_reject && !is_settled) || host.can_buffer_content(true)
                })
            {
                session.core.set_incoming_window(1, &mut self.core);
            }
        }
    }

    /// Prepares for a transfer that finds the backlogs full. Returns false if it must wait.
    #[cold]
    pub(super) fn admit_overflow(&mut self, channel: u16, transfer: &Transfer<'_>) -> bool {
        let Some(session) = self.sessions.get_mut(&channel) else {
            return true;
        };
        let mut links = session.links.values().filter_map(|link| link.as_incoming());
        let has_request = links.any(|link| link.is_management() && link.has_work());
        match session
            .links
            .get_mut(&transfer.handle)
            .and_then(|link| link.incoming())
        {
            // One request per session needs little memory, and may renew the receivers' token.
            Some(link) if link.is_management() => !has_request && !transfer.more,
            Some(link) => self.core.may_reject_overflow() && link.start_discarding(transfer),
            // The frame is ignored, or is an error.
            None => true,
        }
    }
}

impl ConnectionCore {
    /// Returns whether there is memory for a transfer, in case it must be buffered.
    #[inline]
    pub(super) fn can_buffer(&self, transfer: &Transfer<'_>, host: &mut impl Host) -> bool {
        if self.pressure.is_memory_exhausted && transfer.more && !host.can_buffer_content(true) {
            return false;
        }
        self.buffered.backlog.get() < self.pressure.backlog_bytes_max()
    }

    fn may_reject_overflow(&self) -> bool {
        self.pressure.is_alarm_prolonged && !self.consumers.is_empty()
    }

    /// Returns whether the sessions' incoming windows may be renewed.
    pub(crate) fn may_renew_windows(&self) -> bool {
        !self.pressure.is_alarm && self.buffered.backlog.get() < BACKLOG_BYTES_MAX / 4 * 3
    }

    /// Returns whether the host's window has room for a link with `link_bytes` unconfirmed.
    #[inline]
    pub(crate) fn has_room_to_publish(&self, link_bytes: u64) -> bool {
        let total = self.unconfirmed.bytes();
        let reserves = RESERVE_BYTES_MAX.saturating_add(self.config.message_max);
        (!self.pressure.is_window_full && total < UNCONFIRMED_BYTES_MAX)
            || (link_bytes < LINK_RESERVE_BYTES && total < reserves)
            || self.is_ending
    }
}

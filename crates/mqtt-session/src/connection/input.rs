//! Splits the client's bytes into packets, and dispatches them.
//!
//! PUBLISH, SUBSCRIBE and UNSUBSCRIBE take effect in order. While one of them must wait, the later
//! ones are copied to the *backlog*, so that acknowledgements and pings are still read. During an
//! alarm, all other packets pass the publishes, because a new subscriber may be what ends the alarm.
//!
//! Invariant: no PUBREL passes a resent QoS 2 publish, which would then count as a new message
//! (MQTT-4.3.3-10).

use super::{Connection, Phase};
use crate::codec::{FixedHeader, Packet, kind};
use crate::failure::{Failure, reason};
use warren_session_host::Host;

/// The size of the largest packet, and of the backlog, before the login.
const LOGIN_BYTES_MAX: usize = 64 << 10;
/// A larger packet is read only while the node has memory for it.
pub(super) const LARGE_PACKET_BYTES: usize = 256 << 10;
/// The size of the backlog without an alarm. A closing client waits until it is routed.
const BACKLOG_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Input {
    /// Whole packets, of which those before `start` are done.
    backlog: Vec<u8>,
    start: usize,
    /// The offset before which only the packets that [keep their place](keeps_its_place) still wait.
    passed: usize,
    /// The end of the last resent QoS 2 publish.
    resends_end: usize,
    /// Whether a whole packet waits in the caller's buffer.
    is_stalled: bool,
    /// The length of the large packet that is being read, and how much of it has arrived.
    large_packet: Option<(usize, usize)>,
    /// Whether further input is ignored.
    is_shut: bool,
}

impl Input {
    pub(super) fn has_backlog(&self) -> bool {
        self.start < self.backlog.len()
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        self.backlog.len()
    }

    pub(super) fn waiting_publishes(&self) -> usize {
        let (mut rest, mut count) = (&self.backlog[self.start..], 0);
        while let Ok(Some(header)) = FixedHeader::read(rest) {
            count += usize::from(header.kind() == kind::PUBLISH);
            rest = &rest[header.packet_len..];
        }
        count
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub(super) fn unfinished_bytes(&self) -> u64 {
        self.large_packet.map_or(0, |(_, arrived)| arrived as u64)
    }

    /// Drops the backlog, and ignores all further input.
    pub(super) fn discard(&mut self) {
        *self = Self {
            is_shut: true,
            ..Self::default()
        };
    }

    /// Ignores the input that has not been read yet.
    pub(super) fn shut(&mut self) {
        (self.is_shut, self.is_stalled, self.large_packet) = (true, false, None);
    }
}

impl Connection {
    /// Returns the limit on unprocessed bytes in the read buffer.
    pub fn input_max(&self) -> usize {
        match self.input.large_packet {
            Some((len, _)) => len,
            None if self.phase <= Phase::Login => LOGIN_BYTES_MAX,
            None => LARGE_PACKET_BYTES,
        }
    }

    /// Returns the number of bytes that are consumed.
    pub(super) fn read_packets(&mut self, input: &[u8], host: &mut impl Host) -> usize {
        let mut rest = input;
        self.input.is_stalled = false;
        while !self.input.is_shut {
            match self.read_packet(rest, host) {
                Ok(Some(len)) => rest = &rest[len..],
                Ok(None) => return input.len() - rest.len(),
                Err(failure) => self.fail(failure, host),
            }
        }
        input.len()
    }

    /// Handles or defers the first packet. Returns its length, or `None` if it stays in the input.
    #[inline]
    fn read_packet(
        &mut self,
        input: &[u8],
        host: &mut impl Host,
    ) -> Result<Option<usize>, Failure> {
        let Some(header) = FixedHeader::read(input)? else {
            return Ok(None);
        };
        let len = header.packet_len;
        if self.phase <= Phase::Login && !self.may_read_before_login(header)? {
            self.input.is_stalled = true;
            return Ok(None);
        }
        if len > self.config.settings.packet_bytes_max as usize {
            return Err(too_large(
                len,
                self.config.settings.packet_bytes_max as usize,
            ));
        }
        let Some(packet) = input.get(..len) else {
            let has_begun = self.input.large_packet.is_some();
            if len > LARGE_PACKET_BYTES && host.can_buffer_content(has_begun) {
                self.input.large_packet = Some((len, input.len()));
            } else if has_begun {
                // The limit on the read buffer is now its content.
                self.input.large_packet = Some((input.len(), input.len()));
            }
            return Ok(None);
        };
        self.input.large_packet = None;
        if self.phase == Phase::AwaitsConnect {
            self.handle_connect(header, packet, host)?;
            return Ok(Some(len));
        }
        let is_ordered = match header.kind() {
            kind::PUBLISH | kind::SUBSCRIBE | kind::UNSUBSCRIBE => true,
            kind::PUBREL => self.input.start < self.input.resends_end,
            _ => false,
        };
        let must_wait = self.phase < Phase::Open || (is_ordered && self.input.has_backlog());
        if must_wait || !self.handle_packet(header, packet, host)? {
            if self.input.backlog.len() - self.input.start >= self.backlog_bytes_max() {
                self.input.is_stalled = true;
                return Ok(None);
            }
            self.input.backlog.extend_from_slice(packet);
            if header.is_qos2_resend() {
                self.input.resends_end = self.input.backlog.len();
            }
        }
        Ok(Some(len))
    }

    fn may_read_before_login(&self, header: FixedHeader) -> Result<bool, Failure> {
        let is_small = header.packet_len <= LOGIN_BYTES_MAX;
        match self.phase == Phase::AwaitsConnect {
            true if header.kind() != kind::CONNECT => {
                Err(Failure::protocol_error("the first packet must be CONNECT"))
            }
            true if !is_small => Err(too_large(header.packet_len, LOGIN_BYTES_MAX)),
            _ => Ok(is_small),
        }
    }

    fn backlog_bytes_max(&self) -> usize {
        let of_node = self.pressure.backlog_bytes_max() as usize;
        match (self.phase == Phase::Login, self.pressure.is_alarm) {
            (true, _) => LOGIN_BYTES_MAX,
            (false, true) => of_node,
            (false, false) => of_node.min(BACKLOG_BYTES_MAX),
        }
    }

    /// Handles the deferred packets that no longer have to wait.
    pub(super) fn process_backlog(&mut self, host: &mut impl Host) -> Result<(), Failure> {
        if self.phase != Phase::Open || !self.input.has_backlog() {
            return Ok(());
        }
        let mut backlog = std::mem::take(&mut self.input.backlog);
        let result = self.handle_deferred(&mut backlog, host);
        let input = &mut self.input;
        if input.start > backlog.len() / 2 {
            backlog = backlog.split_off(input.start);
            let done = std::mem::take(&mut input.start);
            input.passed = input.passed.saturating_sub(done);
            input.resends_end = input.resends_end.saturating_sub(done);
        }
        input.backlog = backlog;
        result
    }

    fn handle_deferred(
        &mut self,
        backlog: &mut Vec<u8>,
        host: &mut impl Host,
    ) -> Result<(), Failure> {
        while let Some(header) = FixedHeader::read(&backlog[self.input.start..])? {
            let start = self.input.start;
            let is_done = start < self.input.passed && !keeps_its_place(header);
            if !is_done && !self.handle_deferred_packet(header, backlog, start, host)? {
                break;
            }
            self.input.start += header.packet_len;
            // The stalled input may fit now.
            self.is_runnable |= self.input.is_stalled;
        }
        self.input.passed = self.input.passed.max(self.input.start);
        while self.pressure.is_alarm
            && let Some(header) = FixedHeader::read(&backlog[self.input.passed..])?
            && (keeps_its_place(header)
                || self.handle_deferred_packet(header, backlog, self.input.passed, host)?)
        {
            self.input.passed += header.packet_len;
        }
        Ok(())
    }

    /// Handles the packet at `offset`, unless it must wait. DISCONNECT drops the packets behind it.
    fn handle_deferred_packet(
        &mut self,
        header: FixedHeader,
        backlog: &mut Vec<u8>,
        offset: usize,
        host: &mut impl Host,
    ) -> Result<bool, Failure> {
        let end = offset + header.packet_len;
        let is_handled = self.handle_packet(header, &backlog[offset..end], host)?;
        if header.kind() == kind::DISCONNECT {
            backlog.truncate(end);
        }
        Ok(is_handled)
    }

    /// Returns false if the packet must wait, and has had no effect.
    #[inline]
    fn handle_packet(
        &mut self,
        header: FixedHeader,
        packet: &[u8],
        host: &mut impl Host,
    ) -> Result<bool, Failure> {
        let must_wait = match header.kind() {
            kind::PUBLISH => self.filters.is_some() || !self.may_start_publish(),
            kind::SUBSCRIBE | kind::UNSUBSCRIBE => {
                self.filters.is_some() || (self.publishes.has_held() && !self.pressure.is_alarm)
            }
            _ => false,
        };
        if must_wait {
            return Ok(false);
        }
        self.client.record_packet();
        match Packet::decode(header, packet, self.output.version)? {
            Packet::Publish(publish) => return self.handle_publish(publish, host),
            Packet::Acknowledgement {
                kind: kind::PUBREL,
                id,
                ..
            } => self.handle_release(id),
            Packet::Acknowledgement { kind, id, code } => {
                self.handle_acknowledgement(kind, id, code, host)
            }
            Packet::Filters { id, filters, count } => {
                self.output.check_response(0, count)?;
                self.begin_filter_changes(id, filters);
            }
            Packet::Ping => self.output.ping_response(),
            Packet::Disconnect { code, properties } => {
                self.handle_disconnect(code, properties, host)?
            }
        }
        Ok(true)
    }
}

/// Returns whether a deferred packet waits for those before it even during an alarm.
fn keeps_its_place(header: FixedHeader) -> bool {
    matches!(header.kind(), kind::PUBLISH | kind::PUBREL)
}

fn too_large(len: usize, max: usize) -> Failure {
    Failure::new(
        reason::PACKET_TOO_LARGE,
        format!("a packet has {len} bytes; the limit is {max}"),
    )
}

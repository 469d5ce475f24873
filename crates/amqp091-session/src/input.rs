//! Splits the client's bytes into frames, and dispatches them to channel 0 or to their channels.
//!
//! The frames of a channel that waits for the host stay in its backlog, so that other channels
//! continue.

use crate::channel::publish::parse_complete_publish;
use crate::channel::{Channel, ChannelState};
use crate::connection::{Phase, Session};
use crate::{FrameOutcome, ProtocolError};
use bytes::Buf;
use warren_amqp091::{
    CHANNEL_ERROR, COMMAND_INVALID, FRAME_ERROR, FrameKind, Method, NOT_ALLOWED, RawFrame,
    UNEXPECTED_FRAME, method_id, parse_frame,
};
use warren_session_host::{Host, Identity as _};

/// Maximum total size in bytes of the channels' backlogs. At this limit the session stops consuming
/// input.
const BACKLOG_MAX: usize = 1024 * 1024;

/// The result of [`Session::step`].
pub(crate) enum Step {
    Consumed(usize),
    /// Nothing was consumed: more bytes are needed, or the host must first become able to accept
    /// publishes.
    Wait,
}

impl Session {
    /// Processes bytes from the client and returns how many were consumed.
    ///
    /// The caller must pass the remaining bytes again when more input arrives, after a reply, and
    /// when the host can accept publishes again.
    pub fn input(&mut self, buf: &[u8], host: &mut impl Host) -> usize {
        let mut done = 0;
        while done < buf.len() {
            match self.step(&buf[done..], host) {
                Step::Consumed(n) => done += n,
                Step::Wait => break,
            }
        }
        done
    }

    #[inline]
    fn step(&mut self, buf: &[u8], host: &mut impl Host) -> Step {
        match self.phase {
            Phase::Open | Phase::Running if self.waiting.is_some() => return Step::Wait,
            Phase::Running => {}
            Phase::Ending | Phase::Closed => return Step::Consumed(buf.len()),
            Phase::Header => return self.protocol_header(buf, host),
            Phase::Login => return Step::Wait,
            Phase::StartOk | Phase::TuneOk | Phase::Open | Phase::Closing => {
                return self.handle_frame(buf, host);
            }
        }
        if let Some((number, whole, len)) =
            parse_complete_publish(buf, self.frame_limit(), self.core.message_max)
            && let Some(channel) = self.channels.get_mut(number)
            && channel.is_ready_for_publish()
        {
            return match channel.accept_publish(&mut self.core, &whole, host) {
                Ok(FrameOutcome::Done) => Step::Consumed(len),
                Ok(FrameOutcome::HostBusy) => Step::Wait,
                // The frames move to the channel's backlog, so that other channels continue.
                Ok(FrameOutcome::Stall) => self.handle_frame(buf, host),
                Err(error) => {
                    self.handle_error(number, error, (60, 40), host);
                    Step::Consumed(len)
                }
            };
        }
        self.handle_frame(buf, host)
    }

    fn handle_frame(&mut self, buf: &[u8], host: &mut impl Host) -> Step {
        let frame = match parse_frame(buf, self.frame_limit()) {
            Ok(Some(frame)) => frame,
            Ok(None) => return Step::Wait,
            Err(error) => {
                self.close(
                    error.reply_code(),
                    &format!("FRAME_ERROR - {error}"),
                    (0, 0),
                    host,
                );
                // The next frame boundary is unknown, so close-ok could not be parsed.
                self.phase = Phase::Closed;
                return Step::Consumed(buf.len());
            }
        };
        let len = frame.wire_len();
        if frame.kind == FrameKind::Heartbeat {
            if !frame.payload.is_empty() {
                let reason = "heartbeat frame with a payload";
                self.refuse(FRAME_ERROR, reason, host);
            } else if frame.channel != 0 {
                let reason = "heartbeat frame on a channel other than 0";
                self.refuse(UNEXPECTED_FRAME, reason, host);
            }
            return Step::Consumed(len);
        }
        match self.phase {
            Phase::Running if frame.channel != 0 => {
                match self.handle_channel_frame(&frame, &buf[..len], host) {
                    FrameOutcome::Done => Step::Consumed(len),
                    FrameOutcome::Stall | FrameOutcome::HostBusy => Step::Wait,
                }
            }
            Phase::Running if self.close_would_drop_backlog(&frame) => Step::Wait,
            Phase::Closing => {
                self.handle_frame_while_closing(&frame);
                Step::Consumed(len)
            }
            Phase::Header
            | Phase::StartOk
            | Phase::Login
            | Phase::TuneOk
            | Phase::Open
            | Phase::Running
            | Phase::Ending
            | Phase::Closed => {
                if let Err(error) = self.handle_connection_frame(&frame, host) {
                    let method = method_id(frame.payload)
                        .filter(|_| frame.kind == FrameKind::Method)
                        .unwrap_or_default();
                    self.handle_error(0, error, method, host);
                }
                Step::Consumed(len)
            }
        }
    }

    fn frame_limit(&self) -> u32 {
        match self.phase {
            Phase::Header | Phase::StartOk | Phase::Login | Phase::TuneOk => {
                self.limits.initial_frame_max
            }
            // No limit was negotiated. Cap the payload at the size of the largest message.
            Phase::Open | Phase::Running | Phase::Ending | Phase::Closing | Phase::Closed
                if self.core.frame_max == 0 =>
            {
                u32::try_from(self.core.message_max).unwrap_or(u32::MAX)
            }
            Phase::Open | Phase::Running | Phase::Ending | Phase::Closing | Phase::Closed => {
                self.core.frame_max
            }
        }
    }

    /// Dispatches a frame with a non-zero channel number, or appends it to the channel's backlog.
    /// `raw` is the encoded frame.
    fn handle_channel_frame(
        &mut self,
        frame: &RawFrame<'_>,
        raw: &[u8],
        host: &mut impl Host,
    ) -> FrameOutcome {
        let has_backlog = self
            .channels
            .get(frame.channel)
            .is_some_and(|c| !c.backlog.is_empty());
        if !has_backlog {
            match self.dispatch(frame, host) {
                flow @ (FrameOutcome::Done | FrameOutcome::HostBusy) => return flow,
                FrameOutcome::Stall => {}
            }
        }
        if self.core.backlog + raw.len() > BACKLOG_MAX {
            return FrameOutcome::Stall;
        }
        if let Some(channel) = self.channels.get_mut(frame.channel) {
            channel.backlog.extend_from_slice(raw);
            self.core.backlog += raw.len();
        }
        FrameOutcome::Done
    }

    /// Passes a frame to its channel. If the channel does not exist, the frame must be
    /// channel.open.
    fn dispatch(&mut self, frame: &RawFrame<'_>, host: &mut impl Host) -> FrameOutcome {
        let number = frame.channel;
        let Some(channel) = self.channels.get_mut(number) else {
            self.open_channel(frame, host);
            return FrameOutcome::Done;
        };
        let result = match channel.state {
            ChannelState::Closing => {
                channel.handle_frame_while_closing(&mut self.core, frame);
                Ok(FrameOutcome::Done)
            }
            ChannelState::Open => channel.handle_frame(&mut self.core, frame, host),
        };
        self.remove_closed(number, host);
        result.unwrap_or_else(|error| {
            self.handle_error(number, error, method_of(frame), host);
            FrameOutcome::Done
        })
    }

    fn open_channel(&mut self, frame: &RawFrame<'_>, host: &mut impl Host) {
        let number = frame.channel;
        if frame.kind != FrameKind::Method || method_id(frame.payload) != Some((20, 10)) {
            self.close(
                CHANNEL_ERROR,
                "CHANNEL_ERROR - expected 'channel.open'",
                method_of(frame),
                host,
            );
            return;
        }
        let open = self.channels.len();
        if self.channel_max != 0 && open >= usize::from(self.channel_max) {
            let text = format!(
                "number of channels opened ({open}) has reached the negotiated channel_max ({})",
                self.channel_max
            );
            self.refuse(NOT_ALLOWED, &text, host);
            return;
        }
        if let Err(error) = Method::decode(frame.payload) {
            self.handle_error(0, error.into(), (20, 10), host);
            return;
        }
        if let Err(refusal) = host.identity().open_channel(open) {
            self.refuse(NOT_ALLOWED, &refusal.text, host);
            return;
        }
        self.channels.insert(Channel::new(number));
        host.channel_opened(number);
        Method::ChannelOpenOk.write(number, &mut self.core.out);
    }

    pub(crate) fn remove_closed(&mut self, number: u16, host: &mut impl Host) {
        if std::mem::take(&mut self.core.channel_closed) {
            self.channels.remove(number);
            host.channel_closed(number);
        }
    }

    /// Retries the backlogs of all channels. Call this when the host can accept publishes again.
    pub fn resume(&mut self, host: &mut impl Host) {
        let waiting = self.channels.iter().filter(|c| !c.backlog.is_empty());
        let numbers: Vec<u16> = waiting.map(|channel| channel.number).collect();
        for number in numbers {
            self.drain_backlog(number, host);
        }
    }

    pub(crate) fn drain_backlog(&mut self, number: u16, host: &mut impl Host) {
        let Some(channel) = self.channels.get_mut(number) else {
            return;
        };
        if channel.backlog.is_empty() {
            return;
        }
        let mut backlog = std::mem::take(&mut channel.backlog);
        let limit = self.frame_limit();
        while self.phase == Phase::Running
            && let Ok(Some(frame)) = parse_frame(&backlog, limit)
        {
            let len = frame.wire_len();
            match self.dispatch(&frame, host) {
                FrameOutcome::Done => {
                    backlog.advance(len);
                    self.core.backlog = self.core.backlog.saturating_sub(len);
                }
                FrameOutcome::Stall | FrameOutcome::HostBusy => break,
            }
        }
        // If the channel no longer exists, its backlog was consumed completely or the connection
        // has ended. An empty backlog is dropped, to free its buffer.
        if let Some(channel) = self.channels.get_mut(number) {
            channel.backlog = if backlog.is_empty() {
                Default::default()
            } else {
                backlog
            };
        }
    }

    /// Returns whether `frame` is a connection.close that would drop frames in a channel's backlog,
    /// such as publishes or acks. The client cannot know that those frames are still waiting, so the
    /// close must wait too.
    fn close_would_drop_backlog(&self, frame: &RawFrame<'_>) -> bool {
        frame.kind == FrameKind::Method
            && matches!(
                Method::decode(frame.payload),
                Ok(Method::ConnectionClose(_))
            )
            && self.has_backlog()
    }

    /// Returns whether any channel has frames in its backlog. They are retried after a reply, and
    /// by [`Session::resume`].
    pub fn has_backlog(&self) -> bool {
        self.core.backlog > 0 && self.channels.iter().any(|c| !c.backlog.is_empty())
    }

    /// Handles a frame on channel 0, or any frame during the handshake.
    fn handle_connection_frame(
        &mut self,
        frame: &RawFrame<'_>,
        host: &mut impl Host,
    ) -> Result<(), ProtocolError> {
        if frame.channel != 0 {
            return Err(crate::channel::unexpected("the connection is not open yet"));
        }
        if frame.kind != FrameKind::Method {
            return Err(crate::channel::unexpected(
                "expected method frame on channel 0, got non method frame instead",
            ));
        }
        match (self.phase, Method::decode(frame.payload)?) {
            (Phase::StartOk, Method::ConnectionStartOk(m)) if self.challenged_user.is_none() => {
                self.start_ok(&m, host)
            }
            (Phase::StartOk, Method::ConnectionSecureOk(m)) if self.challenged_user.is_some() => {
                self.secure_ok(m.response, host);
                Ok(())
            }
            (Phase::TuneOk, Method::ConnectionTuneOk(m)) => self.tune_ok(&m),
            (Phase::Open, Method::ConnectionOpen(m)) => self.connection_open(&m, host),
            (_, Method::ConnectionClose(close)) => {
                self.begin_ending(&close, host);
                Ok(())
            }
            (Phase::Running, Method::ConnectionUpdateSecret(m)) => {
                self.update_secret(m.new_secret, host)
            }
            (Phase::Running, Method::ConnectionBlocked(_) | Method::ConnectionUnblocked) => Ok(()),
            (Phase::Running, _) => {
                let text = "CHANNEL_ERROR - unexpected method in connection state running";
                Err(ProtocolError::Connection(CHANNEL_ERROR, text.into()))
            }
            (phase, method) => {
                let text = format!(
                    "COMMAND_INVALID - unexpected method '{}' on channel 0 in state {phase:?}",
                    method.name()
                );
                Err(ProtocolError::Connection(COMMAND_INVALID, text))
            }
        }
    }
}

fn method_of(frame: &RawFrame<'_>) -> (u16, u16) {
    match frame.kind {
        FrameKind::Method => method_id(frame.payload).unwrap_or_default(),
        // Errors in content frames are attributed to basic.publish.
        FrameKind::Header | FrameKind::Body | FrameKind::Heartbeat => (60, 40),
    }
}

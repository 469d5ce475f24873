//! Splits the client's bytes into frames, and dispatches them to the connection or to a session.

use super::{Connection, Phase};
use crate::error::{ProtocolError, Result};
use crate::session::{Session, host_channel};
use warren_amqp10::{Begin, Frame, FrameBody, Performative, condition};
use warren_session_host::{Host, Identity as _};

impl Connection {
    /// Processes bytes from the client, starting with its first protocol header, and returns how
    /// many were consumed.
    ///
    /// The caller must pass the remaining bytes again when more input arrives, after a reply, and
    /// after [`warren_session_host::DuplexSession::resume`].
    pub(super) fn read_frames(&mut self, buf: &[u8], host: &mut impl Host) -> usize {
        self.is_input_stalled = false;
        let mut done = 0;
        while done < buf.len()
            && let Some(len) = self.step(&buf[done..], host)
        {
            done += len;
        }
        self.let_partial_transfers_finish(host);
        done
    }

    /// Handles a header or a frame, and returns its length. Returns `None` if it is incomplete or
    /// must wait.
    #[inline]
    fn step(&mut self, buf: &[u8], host: &mut impl Host) -> Option<usize> {
        let frame_max = match self.phase {
            Phase::Running | Phase::Closing => self.core.config.max_frame_size(),
            Phase::Open if self.request.is_some() => return None,
            Phase::Sasl | Phase::Open => self.core.config.initial_frame_max,
            Phase::SaslHeader | Phase::AmqpHeader => return self.handle_header(buf, host),
            Phase::Login => return None,
            Phase::Ending | Phase::Closed => return Some(buf.len()),
        };
        let (frame, len) = match Frame::decode(buf, frame_max) {
            Ok(decoded) => decoded?,
            Err(error) => {
                let error = ProtocolError::connection(error.condition(), error.to_string());
                self.fail(error, host);
                // The next frame boundary is unknown, so the client's `close` could not be found.
                self.phase = Phase::Closed;
                return Some(buf.len());
            }
        };
        if self.must_stall(&frame, host) {
            self.is_input_stalled = true;
            return None;
        }
        if let Err(error) = self.handle_frame(&frame, host) {
            self.fail(error, host);
        }
        Some(len)
    }

    /// Returns whether a frame must stay in the input until the host has made progress.
    #[inline]
    fn must_stall(&mut self, frame: &Frame<'_>, host: &mut impl Host) -> bool {
        match &frame.body {
            FrameBody::Amqp(Performative::Transfer(transfer)) => {
                self.phase == Phase::Running
                    && !self.core.can_buffer(transfer, host)
                    && !self.admit_overflow(frame.channel, transfer)
            }
            FrameBody::Amqp(performative) => {
                let session = self.sessions.get(&frame.channel);
                session.is_some_and(|session| session.must_stall(performative))
            }
            FrameBody::Empty | FrameBody::Sasl(_) => false,
        }
    }

    #[inline]
    fn handle_frame(&mut self, frame: &Frame<'_>, host: &mut impl Host) -> Result {
        match (self.phase, &frame.body) {
            (Phase::Running, FrameBody::Amqp(performative)) => {
                self.handle_performative(frame.channel, performative, frame.payload, host)
            }
            (Phase::Sasl, FrameBody::Sasl(sasl)) => self.handle_sasl(sasl, host),
            (Phase::Open, FrameBody::Amqp(Performative::Open(open))) => {
                self.handle_open(open, host)
            }
            (Phase::Closing, FrameBody::Amqp(Performative::Close(_))) => {
                self.phase = Phase::Closed;
                Ok(())
            }
            (Phase::Closing, _) | (_, FrameBody::Empty) => Ok(()),
            (_, FrameBody::Amqp(performative)) => {
                Err(unexpected(performative.name(), "before 'open'"))
            }
            (_, FrameBody::Sasl(sasl)) => Err(ProtocolError::connection(
                condition::FRAMING_ERROR,
                format!("unexpected frame '{}' after the login", sasl.name()),
            )),
        }
    }

    #[inline]
    fn handle_performative(
        &mut self,
        channel: u16,
        performative: &Performative<'_>,
        payload: &[u8],
        host: &mut impl Host,
    ) -> Result {
        let channel_max = self.client.channel_max;
        if channel > channel_max {
            let text = format!("channel number {channel} exceeds the maximum of {channel_max}");
            return Err(ProtocolError::connection(condition::FRAMING_ERROR, text));
        }
        let session = self.sessions.get(&channel);
        let is_begun = session.is_some_and(|session| !session.core.has_client_ended);
        match (performative, is_begun) {
            (Performative::Close(close), _) => self.handle_close(close, host),
            (Performative::Open(_), _) => return Err(unexpected("open", "on an open connection")),
            (Performative::Begin(begin), false) => return self.begin(channel, begin, host),
            (Performative::Begin(_), true) => {
                let place = format!("on channel {channel}, which has a session");
                return Err(unexpected("begin", &place));
            }
            (_, false) => {
                let place = format!("on channel {channel}, which has no session");
                return Err(unexpected(performative.name(), &place));
            }
            (_, true) => self.with_session(channel, host, |session, core, host| {
                session.handle_frame(performative, payload, core, host)
            }),
        }
        Ok(())
    }

    fn begin(&mut self, channel: u16, begin: &Begin<'_>, host: &mut impl Host) -> Result {
        if begin.remote_channel.is_some() {
            return Err(unexpected("begin", "with a remote-channel"));
        }
        let open = self.sessions.values().filter(|s| !s.is_replaceable());
        if let Err(refusal) = host.identity().open_channel(open.count()) {
            let condition = condition::RESOURCE_LIMIT_EXCEEDED;
            return Err(ProtocolError::connection(condition, refusal.text));
        }
        let mut session = Session::begin(channel, begin, &mut self.core);
        if let Some(previous) = self.sessions.remove(&channel) {
            session.inherit_links(*previous);
            host.channel_closed(host_channel(channel));
        }
        self.sessions.insert(channel, Box::new(session));
        host.channel_opened(host_channel(channel));
        Ok(())
    }
}

fn unexpected(name: &str, place: &str) -> ProtocolError {
    let text = format!("unexpected frame '{name}' {place}");
    ProtocolError::connection(condition::ILLEGAL_STATE, text)
}

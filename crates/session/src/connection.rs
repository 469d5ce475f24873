//! The connection: handshake, channel 0, and the hand-out of frames to channels.
//!
//! ```text
//!                                                                 ┌──▶ Ending ──┐
//! Header ──▶ StartOk (─▶ Login) ──▶ TuneOk ──▶ Open ──▶ Running ──┼──▶ Closing ─┼──▶ Closed
//!    └──────────┴───────────┴──────────┴─────────┘                └─────────────┘
//! ```
//! During the handshake and where the peer cannot be talked to, a close leads to Closed at once; faults lead to Closing in all phases but Header.
//! Ending: the client has closed; close-ok follows when exclusive queues are gone and queues have back what was held.
//! Closing: the server has sent connection.close and waits for close-ok; all other frames are ignored.

use crate::channel::{Channel, ChannelState};
use crate::channels::Channels;
use crate::consumers::ConsumerEntry;
use crate::offer::{Limits, ServerIdentity};
use crate::publish::parse_complete_publish;
use crate::{FrameOutcome, Host, HostReply, HostRequest, MessageCounts, ProtocolError};
use bytes::Buf;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use warren_model::SessionId;
use warren_protocol as wire;
use warren_protocol::{
    CHANNEL_ERROR, COMMAND_INVALID, CONNECTION_FORCED, FRAME_ERROR, FrameKind, Method, NOT_ALLOWED,
    RawFrame, ShortStr, UNEXPECTED_FRAME, method_id, parse_frame, write_heartbeat,
};

/// When channels have so many bytes of frames waiting for replies, the connection is not read from.
const BACKLOG_MAX: usize = 1024 * 1024;

/// Where the connection stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Waits for the protocol header.
    Header,
    /// Waits for connection.start-ok, or for the answer to its challenge.
    StartOk,
    /// Waits for the host's verdict on the login; the client is not listened to meanwhile.
    Login,
    /// Waits for connection.tune-ok.
    TuneOk,
    /// Waits for connection.open.
    Open,
    /// In use.
    Running,
    /// The client has closed; close-ok follows when all that belonged to the connection is gone.
    Ending,
    /// Waits for connection.close-ok.
    Closing,
    /// Over: write out what is left and close the socket.
    Closed,
}

/// The state that channels share.
#[derive(Debug)]
pub(crate) struct SessionCore {
    pub(crate) out: Vec<u8>,
    pub(crate) session: SessionId,
    pub(crate) frame_max: u32,
    pub(crate) message_max: u64,
    pub(crate) user: String,
    pub(crate) vhost: String,
    pub(crate) consumers: BTreeMap<u32, ConsumerEntry>,
    pub(crate) last_consumer: u32,
    pub(crate) consumer_cancel_notify: bool,
    /// Channels with confirms to flush.
    pub(crate) dirty: Vec<u16>,
    /// Set by a channel that has just been closed.
    pub(crate) channel_closed: bool,
    /// The highest number that a publish of a closed channel had.
    pub(crate) last_sequence: u64,
    /// Requests without an answer, or whose answer waits for an earlier one's, over all channels.
    pub(crate) pending_requests: usize,
    /// The message counts of all channels.
    pub(crate) counts: MessageCounts,
    /// Bytes of publishes that have begun to arrive or wait for a commit, over all channels.
    pub(crate) unfinished: Arc<AtomicU64>,
    /// Bytes of channels' frames that wait.
    backlog: usize,
    last_request: u64,
}

impl SessionCore {
    pub(crate) fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }
}

/// A client connection.
#[derive(Debug)]
pub struct Session {
    pub(crate) core: SessionCore,
    pub(crate) channels: Channels,
    pub(crate) phase: Phase,
    pub(crate) identity: ServerIdentity,
    pub(crate) limits: Limits,
    pub(crate) channel_max: u16,
    pub(crate) heartbeat_s: u16,
    pub(crate) authentication_failure_close: bool,
    pub(crate) connection_blocked: bool,
    blocked: bool,
    /// The fence whose answer ends the connection, in phase Ending.
    last_fence: Option<u64>,
    pub(crate) client: String,
    /// The client's properties: raw field table entries.
    pub(crate) client_properties: Vec<u8>,
    pub(crate) mechanism: String,
    /// The user that the client's certificate stands for: it may log in with EXTERNAL.
    pub(crate) certificate_user: Option<String>,
    /// The user whose password connection.secure has asked for.
    pub(crate) challenged_user: Option<Vec<u8>>,
    /// A login was refused, for the log.
    pub(crate) refused_login: Option<String>,
    pub(crate) login_succeeded: Option<bool>,
}

/// The result of [`Session::step`].
pub(crate) enum Step {
    Consumed(usize),
    /// Nothing: more bytes are needed, or the host must be able to take publishes again.
    Wait,
}

impl Session {
    /// A connection that has just been accepted.
    pub fn new(session: SessionId, identity: ServerIdentity, limits: Limits) -> Self {
        let core = SessionCore {
            out: Vec::new(),
            session,
            frame_max: limits.initial_frame_max,
            message_max: limits.message_max,
            user: String::new(),
            vhost: String::new(),
            consumers: BTreeMap::new(),
            last_consumer: 0,
            consumer_cancel_notify: false,
            dirty: Vec::new(),
            channel_closed: false,
            last_sequence: 0,
            pending_requests: 0,
            counts: MessageCounts::default(),
            unfinished: Arc::default(),
            backlog: 0,
            last_request: 0,
        };
        Self {
            core,
            channels: Channels::default(),
            phase: Phase::Header,
            identity,
            limits,
            channel_max: 0,
            heartbeat_s: 0,
            authentication_failure_close: false,
            connection_blocked: false,
            blocked: false,
            last_fence: None,
            client: String::new(),
            client_properties: Vec::new(),
            mechanism: String::new(),
            certificate_user: None,
            challenged_user: None,
            refused_login: None,
            login_succeeded: None,
        }
    }

    /// The client has shown a certificate, checked by the host, that stands for this user: it may
    /// log in with SASL EXTERNAL, which is offered to it if the host admits the user. Before the
    /// first input.
    pub fn set_certificate_user(&mut self, user: String) {
        self.certificate_user = Some(user);
    }

    /// Where the connection stands.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Bytes to send; the host takes them from the front.
    pub fn out(&mut self) -> &mut Vec<u8> {
        &mut self.core.out
    }

    /// The negotiated heartbeat in seconds, 0 for none; known from phase Open on.
    pub fn heartbeat_s(&self) -> u16 {
        self.heartbeat_s
    }

    /// The user who has logged in, or wants to: whether it may is [`Session::login_succeeded`].
    pub fn user(&self) -> &str {
        &self.core.user
    }

    /// The virtual host, once opened.
    pub fn vhost(&self) -> &str {
        &self.core.vhost
    }

    /// The name that the client gives itself.
    pub fn client(&self) -> &str {
        &self.client
    }

    /// The client's properties, as raw field table entries.
    pub fn client_properties(&self) -> &[u8] {
        &self.client_properties
    }

    /// The SASL mechanism that the client chose.
    pub fn mechanism(&self) -> &str {
        &self.mechanism
    }

    /// How many channels may be open and the largest frame, as agreed on; 0 for no limit.
    pub fn negotiated_limits(&self) -> (u16, u32) {
        (self.channel_max, self.core.frame_max)
    }

    /// Whether the client has been told that publishing is blocked.
    pub fn is_blocked(&self) -> bool {
        self.blocked
    }

    /// Why a login was refused, if one was.
    pub fn refused_login(&self) -> Option<&str> {
        self.refused_login.as_deref()
    }

    /// Whether the login succeeded; none until there is a verdict.
    pub fn login_succeeded(&self) -> Option<bool> {
        self.login_succeeded
    }

    /// Whether the client understands that the server cancels a consumer.
    pub fn supports_cancel_notify(&self) -> bool {
        self.core.consumer_cancel_notify
    }

    /// Open channels.
    pub fn channel_count(&self) -> usize {
        self.channels.len()
    }

    /// Takes bytes from the client, and returns how many of them it is done with. Offer the rest again with more behind it, or, when all of it was
    /// there already, after something has changed: a reply, or the host's ability to take publishes.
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
                Ok(FrameOutcome::HostBusy | FrameOutcome::Stall) => Step::Wait,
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
                // There is no telling where the next frame begins, so close-ok cannot be waited for.
                self.phase = Phase::Closed;
                return Step::Consumed(buf.len());
            }
        };
        let len = frame.wire_len();
        if frame.kind == FrameKind::Heartbeat {
            if !frame.payload.is_empty() {
                self.close(
                    FRAME_ERROR,
                    "FRAME_ERROR - heartbeat frame with a payload",
                    (0, 0),
                    host,
                );
            } else if frame.channel != 0 {
                self.close(
                    UNEXPECTED_FRAME,
                    "UNEXPECTED_FRAME - heartbeat frame on a channel other than 0",
                    (0, 0),
                    host,
                );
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
            // No limit agreed: a whole message in one frame, with room for its frame.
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

    /// A frame on a channel's number. `raw` is the whole frame.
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

    /// Hands a frame to its channel, or opens that.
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
        self.remove_closed(number);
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
                "NOT_ALLOWED - number of channels opened ({open}) has reached the negotiated channel_max ({})",
                self.channel_max
            );
            self.close(NOT_ALLOWED, &text, (0, 0), host);
            return;
        }
        if let Err(error) = Method::decode(frame.payload) {
            self.handle_error(0, error.into(), (20, 10), host);
            return;
        }
        if let Err(refusal) = host.open_channel(open) {
            let text = format!("NOT_ALLOWED - {}", refusal.text);
            self.close(NOT_ALLOWED, &text, (0, 0), host);
            return;
        }
        self.channels.insert(Channel::new(number));
        Method::ChannelOpenOk.write(number, &mut self.core.out);
    }

    fn remove_closed(&mut self, number: u16) {
        if std::mem::take(&mut self.core.channel_closed) {
            self.channels.remove(number);
        }
    }

    /// The answer to a request of a channel; on channel 0, of the connection.
    pub fn reply(&mut self, number: u16, id: u64, reply: HostReply, host: &mut impl Host) {
        if self.phase == Phase::Ending && number == 0 && self.last_fence == Some(id) {
            Method::ConnectionCloseOk.write(0, &mut self.core.out);
            self.phase = Phase::Closed;
        }
        if self.phase != Phase::Running {
            return;
        }
        let Some(channel) = self.channels.get_mut(number) else {
            return;
        };
        if let Err((error, method)) = channel.handle_reply(&mut self.core, id, reply, host) {
            self.handle_error(number, error, method, host);
        }
        self.remove_closed(number);
        self.drain_backlog(number, host);
    }

    /// Goes on with frames that waited, of all channels: after the host can take publishes again.
    pub fn resume(&mut self, host: &mut impl Host) {
        let waiting = self.channels.iter().filter(|c| !c.backlog.is_empty());
        let numbers: Vec<u16> = waiting.map(|channel| channel.number).collect();
        for number in numbers {
            self.drain_backlog(number, host);
        }
    }

    fn drain_backlog(&mut self, number: u16, host: &mut impl Host) {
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
        // A channel that is gone has taken all of it, or the connection is over.
        if let Some(channel) = self.channels.get_mut(number) {
            channel.backlog = backlog;
        }
    }

    /// Whether this is a connection.close that would drop frames behind a request without an
    /// answer, such as a declare with nowait: its client cannot know that they wait.
    fn close_would_drop_backlog(&self, frame: &RawFrame<'_>) -> bool {
        let waits = |c: &Channel| !c.backlog.is_empty() && c.pending.iter().any(|p| p.no_wait);
        frame.kind == FrameKind::Method
            && matches!(
                Method::decode(frame.payload),
                Ok(Method::ConnectionClose(_))
            )
            && self.channels.iter().any(waits)
    }

    /// Channels with frames that wait; their confirms and replies will set them going, or [`Session::resume`].
    pub fn has_backlog(&self) -> bool {
        self.channels.iter().any(|c| !c.backlog.is_empty())
    }

    /// One outcome of a publish.
    #[inline]
    pub fn confirm(&mut self, number: u16, sequence: u64, ok: bool) {
        if let Some(channel) = self.channels.get_mut(number)
            && let Some(confirms) = &mut channel.confirms
        {
            confirms.record_outcome(sequence, ok);
            channel.schedule_confirm_flush(&mut self.core);
        }
    }

    /// Writes the acks and nacks that are due.
    pub fn flush_confirms(&mut self) {
        while let Some(number) = self.core.dirty.pop() {
            if let Some(channel) = self.channels.get_mut(number) {
                channel.dirty = false;
                channel.flush_confirms(&mut self.core);
            }
        }
    }

    fn handle_error(
        &mut self,
        number: u16,
        error: ProtocolError,
        method: (u16, u16),
        host: &mut impl Host,
    ) {
        match error {
            ProtocolError::Channel(code, text) if number != 0 => {
                if let Some(channel) = self.channels.get_mut(number) {
                    channel.fail(&mut self.core, code, &text, method, host);
                }
            }
            ProtocolError::Channel(code, text) | ProtocolError::Connection(code, text) => {
                self.close(code, &text, method, host)
            }
        }
    }

    /// The server closes the connection. `text` begins with the code's name.
    pub fn close(&mut self, code: u16, text: &str, method: (u16, u16), host: &mut impl Host) {
        if matches!(self.phase, Phase::Ending | Phase::Closing | Phase::Closed) {
            return;
        }
        if self.phase == Phase::Header {
            // Nobody there who is known to understand a close.
            self.phase = Phase::Closed;
            return;
        }
        self.flush_confirms();
        self.release_channels(host);
        let close = wire::ConnectionClose {
            reply_code: code,
            reply_text: ShortStr::truncated(text),
            class_id: method.0,
            method_id: method.1,
        };
        Method::ConnectionClose(close).write(0, &mut self.core.out);
        self.phase = Phase::Closing;
    }

    /// An operator or the node itself ends the connection (320).
    pub fn force_close(&mut self, reason: &str, host: &mut impl Host) {
        self.close(
            CONNECTION_FORCED,
            &format!("CONNECTION_FORCED - {reason}"),
            (0, 0),
            host,
        );
    }

    fn release_channels(&mut self, host: &mut impl Host) {
        for consumer in std::mem::take(&mut self.core.consumers).into_keys() {
            host.release(consumer);
        }
        self.channels.clear();
        self.core.dirty.clear();
        (self.core.pending_requests, self.core.backlog) = (0, 0);
    }

    /// Adds a heartbeat to what is to be sent.
    pub fn heartbeat(&mut self) {
        write_heartbeat(&mut self.core.out);
    }

    /// An alarm starts or ends: clients that understand it are told, once each.
    pub fn set_blocked(&mut self, reason: Option<&str>) {
        if self.phase != Phase::Running
            || !self.connection_blocked
            || self.blocked == reason.is_some()
        {
            return;
        }
        self.blocked = reason.is_some();
        match reason {
            Some(reason) => Method::ConnectionBlocked(wire::ConnectionBlocked {
                reason: ShortStr::truncated(reason),
            })
            .write(0, &mut self.core.out),
            None => Method::ConnectionUnblocked.write(0, &mut self.core.out),
        }
    }

    fn handle_frame_while_closing(&mut self, frame: &RawFrame<'_>) {
        if frame.channel != 0 || frame.kind != FrameKind::Method {
            return;
        }
        match method_id(frame.payload) {
            Some((10, 50)) => {
                Method::ConnectionCloseOk.write(0, &mut self.core.out);
                self.phase = Phase::Closed;
            }
            Some((10, 51)) => self.phase = Phase::Closed,
            Some(_) | None => {}
        }
    }

    /// A frame on channel 0, or any during the handshake.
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
            (_, Method::ConnectionClose(_)) => {
                self.flush_confirms();
                self.release_channels(host);
                if self.phase == Phase::Running {
                    // Close-ok says that exclusive queues are gone and what was held is back.
                    self.phase = Phase::Ending;
                    let id = self.core.next_request();
                    self.last_fence = Some(id);
                    host.request(0, id, HostRequest::Fence);
                } else {
                    Method::ConnectionCloseOk.write(0, &mut self.core.out);
                    self.phase = Phase::Closed;
                }
                Ok(())
            }
            (Phase::Running, Method::ConnectionUpdateSecret(_)) => self.update_secret(host),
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
        // A fault in content is basic.publish's.
        FrameKind::Header | FrameKind::Body | FrameKind::Heartbeat => (60, 40),
    }
}

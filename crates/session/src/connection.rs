//! The connection state machine: parses the client's bytes, handles channel 0, and dispatches other
//! frames to their channels.
//!
//! ```text
//!                                                                 ┌──▶ Ending ──┐
//! Header ──▶ StartOk (─▶ Login) ──▶ TuneOk ──▶ Open ──▶ Running ──┼──▶ Closing ─┼──▶ Closed
//!    └──────────┴───────────┴──────────┴─────────┘                └─────────────┘
//! ```
//!
//! - `Ending`: the client has sent connection.close. The server sends close-ok once the
//!   connection's exclusive queues are deleted and its unacked messages are requeued.
//! - `Closing`: the server has sent connection.close and waits for close-ok, ignoring all other
//!   frames. A protocol error leads here from every phase except `Header`.
//!
//! The connection goes directly to `Closed` if the client closes during the handshake, or if a
//! close handshake with the client is impossible.

use crate::authorization::WaitingMethod;
use crate::channel::{Channel, ChannelState};
use crate::channels::Channels;
use crate::close::CloseCause;
use crate::config::{Limits, ServerIdentity};
use crate::consumers::ConsumerEntry;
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

/// Maximum total size in bytes of the channels' backlogs. At this limit the session stops consuming
/// input.
const BACKLOG_MAX: usize = 1024 * 1024;

/// The state of the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Waits for the protocol header.
    Header,
    /// Waits for connection.start-ok, or for connection.secure-ok after a challenge.
    StartOk,
    /// Waits for the host to check the credentials. No input is consumed meanwhile.
    Login,
    /// Waits for connection.tune-ok.
    TuneOk,
    /// Waits for connection.open.
    Open,
    /// The handshake is complete and channels can be used.
    Running,
    /// The client has sent connection.close. The server sends close-ok once the connection's
    /// resources are released.
    Ending,
    /// Waits for connection.close-ok.
    Closing,
    /// The connection has ended. The host should write the remaining output and close the socket.
    Closed,
}

/// Connection state that channel handlers need. It is separate from `Session` so that it can be
/// borrowed together with a channel.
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
    /// The highest publish sequence number used by any closed channel.
    pub(crate) last_sequence: u64,
    /// Total length of all channels' `pending` lists.
    pub(crate) pending_requests: usize,
    /// The message counts of all channels.
    pub(crate) counts: MessageCounts,
    /// Total bytes, over all channels, of publishes that are partially received or uncommitted.
    pub(crate) unfinished: Arc<AtomicU64>,
    /// Total bytes in all channels' backlogs.
    backlog: usize,
    last_request: u64,
}

impl SessionCore {
    pub(crate) fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }
}

/// The protocol state of one client connection and its channels.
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
    /// In phase `Ending`, the id of the fence whose completion triggers close-ok.
    last_fence: Option<u64>,
    /// The method on channel 0 that waits for the host, with the id of its request.
    pub(crate) waiting: Option<(u64, WaitingMethod)>,
    pub(crate) client: String,
    /// The client's properties: raw field table entries.
    pub(crate) client_properties: Vec<u8>,
    pub(crate) mechanism: String,
    /// The user named by the client's TLS certificate, who may log in with SASL EXTERNAL.
    pub(crate) certificate_user: Option<String>,
    /// The user whose password connection.secure has requested.
    pub(crate) challenged_user: Option<Vec<u8>>,
    /// The reason why the login was refused, for the log.
    pub(crate) refused_login: Option<String>,
    pub(crate) login_succeeded: Option<bool>,
    pub(crate) close_cause: Option<CloseCause>,
}

/// The result of [`Session::step`].
pub(crate) enum Step {
    Consumed(usize),
    /// Nothing was consumed: more bytes are needed, or the host must first become able to accept
    /// publishes.
    Wait,
}

impl Session {
    /// Creates the session for a newly accepted connection.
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
            waiting: None,
            client: String::new(),
            client_properties: Vec::new(),
            mechanism: String::new(),
            certificate_user: None,
            challenged_user: None,
            refused_login: None,
            login_succeeded: None,
            close_cause: None,
        }
    }

    /// Sets the user named by the client's TLS certificate, which the host has verified. SASL
    /// EXTERNAL is offered if the host accepts that user. Call this before the first
    /// [`Session::input`].
    pub fn set_certificate_user(&mut self, user: String) {
        self.certificate_user = Some(user);
    }

    /// Returns the state of the connection.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the output buffer. The host sends and removes bytes from its front.
    pub fn out(&mut self) -> &mut Vec<u8> {
        &mut self.core.out
    }

    /// Returns the negotiated heartbeat in seconds, or 0 if disabled. Valid from phase `Open` on.
    pub fn heartbeat_s(&self) -> u16 {
        self.heartbeat_s
    }

    /// Returns the user name that the client presented. It is authenticated only if
    /// [`Session::login_succeeded`] returns `Some(true)`.
    pub fn user(&self) -> &str {
        &self.core.user
    }

    /// The virtual host, once opened.
    pub fn vhost(&self) -> &str {
        &self.core.vhost
    }

    /// Returns the client's `connection_name` property, or else its `product` property.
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

    /// Returns the negotiated `channel_max` and `frame_max`; 0 means unlimited.
    pub fn negotiated_limits(&self) -> (u16, u32) {
        (self.channel_max, self.core.frame_max)
    }

    /// Returns whether connection.blocked was sent and not yet followed by connection.unblocked.
    pub fn is_blocked(&self) -> bool {
        self.blocked
    }

    /// Why a login was refused, if one was.
    pub fn refused_login(&self) -> Option<&str> {
        self.refused_login.as_deref()
    }

    /// Returns who began to close the connection and why, once either side has.
    pub fn close_cause(&self) -> Option<&CloseCause> {
        self.close_cause.as_ref()
    }

    /// Returns whether the login succeeded, or `None` if it is undecided.
    pub fn login_succeeded(&self) -> Option<bool> {
        self.login_succeeded
    }

    /// Returns whether the client announced the `consumer_cancel_notify` capability.
    pub fn supports_cancel_notify(&self) -> bool {
        self.core.consumer_cancel_notify
    }

    /// Returns the number of open channels.
    pub fn channel_count(&self) -> usize {
        self.channels.len()
    }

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
        host.channel_opened(number);
        Method::ChannelOpenOk.write(number, &mut self.core.out);
    }

    fn remove_closed(&mut self, number: u16, host: &mut impl Host) {
        if std::mem::take(&mut self.core.channel_closed) {
            self.channels.remove(number);
            host.channel_closed(number);
        }
    }

    /// Completes request `id` of channel `number`. Channel 0 denotes a request of the connection
    /// itself.
    pub fn reply(&mut self, number: u16, id: u64, reply: HostReply, host: &mut impl Host) {
        if self.phase == Phase::Ending && number == 0 && self.last_fence == Some(id) {
            Method::ConnectionCloseOk.write(0, &mut self.core.out);
            self.phase = Phase::Closed;
        }
        if number == 0 {
            return self.continue_waiting_method(id, reply, host);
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
        self.remove_closed(number, host);
        self.drain_backlog(number, host);
    }

    /// Retries the backlogs of all channels. Call this when the host can accept publishes again.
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
        // If the channel no longer exists, its backlog was consumed completely or the connection
        // has ended.
        if let Some(channel) = self.channels.get_mut(number) {
            channel.backlog = backlog;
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

    /// Returns whether any channel has frames in its backlog. They are retried by
    /// [`Session::reply`] and [`Session::resume`].
    pub fn has_backlog(&self) -> bool {
        self.core.backlog > 0 && self.channels.iter().any(|c| !c.backlog.is_empty())
    }

    /// Records one outcome of the publish `sequence` on channel `number`.
    /// [`Session::flush_confirms`] writes the resulting ack or nack.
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

    pub(crate) fn handle_error(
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

    /// Closes the connection from the server's side. `text` must begin with the name of the reply
    /// code.
    pub fn close(&mut self, code: u16, text: &str, method: (u16, u16), host: &mut impl Host) {
        if matches!(self.phase, Phase::Ending | Phase::Closing | Phase::Closed) {
            return;
        }
        self.close_cause = Some(CloseCause::by_server(code, text));
        if self.phase == Phase::Header {
            // The peer has not sent the AMQP header, so it may not understand connection.close.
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

    /// Closes the connection with 320 (CONNECTION_FORCED), on behalf of an operator or the node.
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

    /// Appends a heartbeat frame to the output.
    pub fn heartbeat(&mut self) {
        write_heartbeat(&mut self.core.out);
    }

    /// Sends connection.blocked (`Some`) or connection.unblocked (`None`) if the state has changed
    /// and the client supports these methods.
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
                let text = String::from_utf8_lossy(close.reply_text.as_bytes());
                self.close_cause = Some(CloseCause::by_client(close.reply_code, text));
                self.flush_confirms();
                self.release_channels(host);
                if self.phase == Phase::Running {
                    // close-ok promises that exclusive queues are deleted and unacked messages are
                    // requeued, so wait for a fence.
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

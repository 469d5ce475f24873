//! The state of a connection, and its phases.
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
use crate::channels::Channels;
use crate::config::{Limits, ServerIdentity};
use crate::consumers::ConsumerEntry;
use std::collections::BTreeMap;
use warren_amqp091 as wire;
use warren_amqp091::{Method, ShortStr, write_heartbeat};
use warren_model::SessionId;
use warren_session_host::{
    BufferedTotal, CloseCause, MessageCounts, ProtocolSession, SessionView, Stage,
};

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
    /// Whether the client has [`warren_model::message::GET_RECORDS_CAPABILITY`].
    pub(crate) gets_records: bool,
    /// Whether content frames use [`warren_model::native_framing`].
    pub(crate) carries_native: bool,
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
    pub(crate) unfinished: BufferedTotal,
    /// Total bytes in all channels' backlogs.
    pub(crate) backlog: usize,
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
    pub(crate) last_fence: Option<u64>,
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
            gets_records: false,
            carries_native: false,
            dirty: Vec::new(),
            channel_closed: false,
            last_sequence: 0,
            pending_requests: 0,
            counts: MessageCounts::default(),
            unfinished: BufferedTotal::default(),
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

    /// Makes deliveries and publishes use [`warren_model::native_framing`]. Native parts are not
    /// validated, so the client must be a link in this process.
    pub fn carry_native_parts(&mut self) {
        self.core.carries_native = true;
    }

    /// Returns the state of the connection.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// The client's properties, as raw field table entries.
    pub fn client_properties(&self) -> &[u8] {
        &self.client_properties
    }

    /// Returns the negotiated `channel_max` and `frame_max`; 0 means unlimited.
    pub fn negotiated_limits(&self) -> (u16, u32) {
        (self.channel_max, self.core.frame_max)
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
}

impl ProtocolSession for Session {
    #[inline]
    fn out(&mut self) -> &mut Vec<u8> {
        &mut self.core.out
    }

    #[inline]
    fn view(&self) -> SessionView<'_> {
        SessionView {
            stage: match self.phase {
                Phase::Header => Stage::Connected,
                Phase::StartOk | Phase::TuneOk | Phase::Open => Stage::Handshake,
                Phase::Login => Stage::Login,
                Phase::Running => Stage::Running,
                Phase::Ending => Stage::Ending,
                Phase::Closing => Stage::Closing,
                Phase::Closed => Stage::Closed,
            },
            user: &self.core.user,
            vhost: &self.core.vhost,
            client: &self.client,
            mechanism: &self.mechanism,
            login_succeeded: self.login_succeeded,
            refused_login: self.refused_login.as_deref(),
            heartbeat_s: self.heartbeat_s,
            channels: self.channels.len(),
            close_cause: self.close_cause.as_ref(),
        }
    }

    fn heartbeat(&mut self) {
        write_heartbeat(&mut self.core.out);
    }
}

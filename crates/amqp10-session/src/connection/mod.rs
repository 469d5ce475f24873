//! The state of a connection, and its phases.
//!
//! ```text
//!                                                             ┌─▶ Ending ──┐
//! SaslHeader ─▶ Sasl ─▶ Login ─▶ AmqpHeader ─▶ Open ─▶ Running ┴─▶ Closing ─┴─▶ Closed
//! ```
//!
//! An error before `Open` leads directly to `Closed`, because `close` cannot be sent yet. So does
//! a forced close.

mod close;
mod consumers;
mod deletions;
mod input;
mod open;
mod pressure;
mod replies;
mod sasl;

use crate::config::Config;
use crate::error::{ProtocolError, Result};
use crate::link::{Link, LinkId, LinkScope};
use crate::session::Session;
use crate::status::SessionStatus;
use crate::unconfirmed::Unconfirmed;
use open::ClientOpen;
use sasl::Login;
use std::collections::{BTreeMap, BTreeSet};
use warren_amqp10::{EMPTY_FRAME, MIN_MAX_FRAME_SIZE};
use warren_model::QueueId;
use warren_session_host::{
    BufferedTotal, CloseCause, Host, MessageCounts, Pressure, ProtocolSession, SampledCounts,
    SessionView, Stage,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    SaslHeader,
    /// Waits for `sasl-init`, or for `sasl-response` after a challenge.
    Sasl,
    /// Waits for the host to check the credentials.
    Login,
    AmqpHeader,
    /// Waits for `open`, and then for the decision on its virtual host.
    Open,
    Running,
    /// The client has sent `close`, and its links are finishing their work.
    Ending,
    /// The broker has sent `close`, and ignores all frames except the client's.
    Closing,
    Closed,
}

/// The protocol state of one client connection, with its sessions and links.
#[derive(Debug)]
pub struct Connection {
    core: ConnectionCore,
    sessions: BTreeMap<u16, Box<Session>>,
    phase: Phase,
    login: Login,
    client: ClientOpen,
    /// The id of the connection's own request: an authorization in `Open`, a fence in `Ending`.
    request: Option<u64>,
    /// Whether a complete frame was left in the input.
    is_input_stalled: bool,
    /// Whether a reply or an outcome has arrived since the last [`warren_session_host::DuplexSession::resume`].
    has_host_progressed: bool,
    /// The reports of deleted queues that wait for a management response.
    orphans: Vec<deletions::OrphanedLinks>,
    close_cause: Option<CloseCause>,
}

/// The connection's state that sessions and links use. It can be borrowed together with a session.
#[derive(Debug, Default)]
pub(crate) struct ConnectionCore {
    pub(crate) out: Vec<u8>,
    pub(crate) config: Config,
    pub(crate) user: String,
    pub(crate) vhost: String,
    pub(crate) container_id: String,
    /// The client's `max-frame-size`.
    pub(crate) frame_max: u32,
    pub(crate) pressure: Pressure,
    /// Whether the client has closed the connection or its socket.
    pub(crate) is_ending: bool,
    pub(crate) counts: SampledCounts,
    pub(crate) unconfirmed: Unconfirmed,
    /// The link of each consumer that the host knows.
    pub(crate) consumers: BTreeMap<u32, LinkId>,
    pub(crate) last_consumer: u32,
    /// The incoming links that end with a queue.
    pub(crate) watchers: BTreeSet<(QueueId, LinkId)>,
    /// The links whose work [`warren_session_host::DuplexSession::resume`] retries.
    pub(crate) blocked: BTreeSet<LinkId>,
    /// The link that last published in a retry and must wait again. The next retry starts behind it.
    pub(crate) last_served: Option<LinkId>,
    /// The links that wait for the end of a prolonged alarm. Retrying them in each iteration would slow
    /// down the receivers.
    pub(crate) suspended: BTreeSet<LinkId>,
    /// One bit for each channel whose session has something to flush.
    pub(crate) dirty_sessions: u64,
    /// The id of the pending token renewal.
    pub(crate) renewal: Option<u64>,
    /// The number of running `DELETE` requests.
    pub(crate) running_deletions: BufferedTotal,
    pub(crate) buffered: Buffered,
    /// Bytes of management responses since the last flush.
    pub(crate) response_bytes: u64,
    /// See [`warren_session_host::DuplexSession::take_delivery_bytes`].
    pub(crate) delivery_bytes: usize,
    /// The buffer for the sections that precede a delivery's body.
    pub(crate) scratch: Vec<u8>,
    last_request: u64,
}

/// The totals of the connection's buffers, each with its limit in [`crate::limits`].
#[derive(Debug, Default)]
pub(crate) struct Buffered {
    pub(crate) attaches: BufferedTotal,
    pub(crate) partial: BufferedTotal,
    pub(crate) backlog: BufferedTotal,
    pub(crate) deliveries: BufferedTotal,
    pub(crate) responses: BufferedTotal,
}

impl ConnectionCore {
    pub(crate) fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    /// Appends the frame that `encode` writes, unless it is too large for the client.
    pub(crate) fn write_if_it_fits(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> bool {
        let start = self.out.len();
        encode(&mut self.out);
        let fits = self.out.len() - start <= self.frame_max as usize;
        if !fits {
            self.out.truncate(start);
        }
        fits
    }
}

impl Connection {
    /// Creates the state of a newly accepted connection.
    pub fn new(config: Config) -> Self {
        Self {
            core: ConnectionCore {
                config,
                frame_max: MIN_MAX_FRAME_SIZE,
                ..ConnectionCore::default()
            },
            sessions: BTreeMap::new(),
            phase: Phase::SaslHeader,
            login: Login::default(),
            client: ClientOpen::default(),
            request: None,
            is_input_stalled: false,
            has_host_progressed: false,
            orphans: Vec::new(),
            close_cause: None,
        }
    }

    /// Returns the message counters of all links, including detached ones.
    pub fn counts(&self) -> MessageCounts {
        self.core.counts.now
    }

    /// Returns the increase of the counters since the second most recent sample.
    pub fn recent_counts(&self) -> MessageCounts {
        self.core.counts.recent()
    }

    /// Samples the counters, for computing rates.
    pub fn sample_counts(&mut self) {
        self.core.counts.sample();
    }

    /// Returns the numbers of incoming and outgoing links, without management links.
    pub fn link_counts(&self) -> (u64, u64) {
        let links = self.sessions.values().flat_map(|s| s.links.values());
        let publishers = links.filter(|link| link.is_publisher()).count();
        (publishers as u64, self.core.consumers.len() as u64)
    }

    /// Returns the status of each session, in ascending order of channel.
    pub fn sessions(&self) -> Vec<SessionStatus> {
        self.sessions.values().map(|s| s.status()).collect()
    }

    /// Applies `action` to a session if it exists, and handles the consequences.
    #[inline]
    fn with_session<H: Host>(
        &mut self,
        channel: u16,
        host: &mut H,
        action: impl FnOnce(&mut Session, &mut ConnectionCore, &mut H) -> Result,
    ) {
        let Some(session) = self.sessions.get_mut(&channel) else {
            return;
        };
        let mut result = action(session, &mut self.core, host)
            .and_then(|()| session.wake_links(&mut self.core, host));
        if let Err(ProtocolError::Session(failure)) = result {
            result = session.fail(&failure, &mut self.core, host);
        }
        if let Err(error) = result {
            return self.fail(error, host);
        }
        if session.advance(&mut self.core, host) {
            self.sessions.remove(&channel);
            host.channel_closed(crate::session::host_channel(channel));
            self.continue_ending(host);
        }
        if !self.orphans.is_empty() {
            self.end_orphans(host);
        }
    }

    /// Applies `action` to a link if it exists, and handles the consequences.
    #[inline]
    fn with_link<H: Host>(
        &mut self,
        id: LinkId,
        host: &mut H,
        action: impl FnOnce(&mut Link, &mut LinkScope<'_, H>) -> Result,
    ) {
        self.with_session(id.channel, host, |session, core, host| {
            session.with_link(id.handle, core, host, action)
        });
    }

    fn channels(&self) -> Vec<u16> {
        self.sessions.keys().copied().collect()
    }
}

impl ProtocolSession for Connection {
    #[inline]
    fn out(&mut self) -> &mut Vec<u8> {
        &mut self.core.out
    }

    #[inline]
    fn view(&self) -> SessionView<'_> {
        SessionView {
            stage: match self.phase {
                Phase::SaslHeader => Stage::Connected,
                Phase::Sasl | Phase::AmqpHeader | Phase::Open => Stage::Handshake,
                Phase::Login => Stage::Login,
                Phase::Running => Stage::Running,
                Phase::Ending => Stage::Ending,
                Phase::Closing => Stage::Closing,
                Phase::Closed => Stage::Closed,
            },
            user: &self.core.user,
            vhost: &self.core.vhost,
            client: &self.client.name,
            mechanism: &self.login.mechanism,
            login_succeeded: self.login.has_succeeded,
            refused_login: self.login.refusal.as_deref(),
            heartbeat_s: self.core.config.heartbeat_s,
            channels: self.sessions.len(),
            close_cause: self.close_cause.as_ref(),
        }
    }

    fn heartbeat(&mut self) {
        if matches!(self.phase, Phase::Running | Phase::Ending) {
            self.core.out.extend_from_slice(&EMPTY_FRAME);
        }
    }
}

//! The state of a connection, and its phases.
//!
//! ```text
//! Connect ─▶ Login ─▶ Open ─▶ Running ─▶ (Draining) ─▶ Ending ─▶ Closed
//! ```
//!
//! A failure leads from any phase directly to `Closed`.

mod backlog;
mod close;
mod consumers;
mod deliveries;
mod input;
mod login;
mod receipts;
mod send;
mod subscriptions;
mod task;
mod transactions;

pub use login::HeartBeats;

use crate::codec::{Scanner, Version};
use crate::config::Config;
use backlog::{Backlog, PartialFrame};
use consumers::Consumers;
use login::Login;
use receipts::Unconfirmed;
use send::DeclaredQueues;
use task::PendingTask;
use transactions::Transactions;
use warren_session_host::{
    CloseCause, Host, HostReply, HostRequest, MessageCounts, Pressure, ProtocolSession,
    PublishOutcome, QueueSession, SampledCounts, SessionView, Stage,
};

/// The host's channel for all publishes and consumers. The client sees no channel.
const CHANNEL: u16 = 1;

/// The value of a frame's `receipt` header, if it has one.
type Receipt = Option<Box<[u8]>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Waits for `CONNECT`.
    Connect,
    /// Waits for the host to check the credentials.
    Login,
    /// Waits for an authorization backend's decision on the virtual host.
    Open,
    Running,
    /// The socket is lost, and the frames that have arrived are being processed.
    Draining,
    /// No frame follows. Waits for the confirms, and then for the host's fence.
    Ending,
    Closed,
}

/// The protocol state of one client connection.
#[derive(Debug)]
pub struct Connection {
    config: Config,
    phase: Phase,
    version: Version,
    login: Login,
    out: Vec<u8>,
    scanner: Scanner,
    partial: PartialFrame,
    backlog: Backlog,
    /// The work for which the following frames wait.
    task: Option<Box<PendingTask>>,
    /// The id of the request whose reply is awaited.
    request: Option<u64>,
    last_request: u64,
    pressure: Pressure,
    is_input_stalled: bool,
    /// Whether a reply or an outcome has arrived since the waiting work was last tried.
    has_host_progressed: bool,
    declared: DeclaredQueues,
    unconfirmed: Unconfirmed,
    transactions: Transactions,
    consumers: Consumers,
    counts: SampledCounts,
    disconnect_receipt: Receipt,
    close_cause: Option<CloseCause>,
    dropped_sends: usize,
}

impl Connection {
    /// Creates the state of a newly accepted connection.
    pub fn new(config: Config) -> Self {
        Self {
            config,
            phase: Phase::Connect,
            version: Version::V10,
            login: Login::default(),
            out: Vec::new(),
            scanner: Scanner::default(),
            partial: PartialFrame::default(),
            backlog: Backlog::default(),
            task: None,
            request: None,
            last_request: 0,
            pressure: Pressure::default(),
            is_input_stalled: false,
            has_host_progressed: false,
            declared: DeclaredQueues::default(),
            unconfirmed: Unconfirmed::default(),
            transactions: Transactions::default(),
            consumers: Consumers::default(),
            counts: SampledCounts::default(),
            disconnect_receipt: None,
            close_cause: None,
            dropped_sends: 0,
        }
    }

    /// Returns the negotiated version.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the size of the largest frame that the client may send after its login.
    pub fn frame_max(&self) -> u32 {
        self.config.settings.frame_bytes_max
    }

    /// Returns the message counters.
    pub fn counts(&self) -> MessageCounts {
        self.counts.now
    }

    /// Returns the increase of the counters since the second most recent sample.
    pub fn recent_counts(&self) -> MessageCounts {
        self.counts.recent()
    }

    /// Samples the counters, for computing rates.
    pub fn sample_counts(&mut self) {
        self.counts.sample();
    }

    /// Returns the number of messages that wait for their queues' confirms.
    pub fn unconfirmed(&self) -> u64 {
        self.unconfirmed.len() as u64
    }

    /// Returns the number of unacknowledged deliveries, including those of ended subscriptions.
    pub fn unacked(&self) -> u64 {
        self.consumers.unacked()
    }

    fn send_request(&mut self, channel: u16, request: HostRequest, host: &mut impl Host) {
        debug_assert!(self.request.is_none(), "one request at a time");
        self.last_request += 1;
        self.request = Some(self.last_request);
        host.request(channel, self.last_request, request);
    }
}

impl ProtocolSession for Connection {
    #[inline]
    fn out(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    #[inline]
    fn view(&self) -> SessionView<'_> {
        SessionView {
            stage: match self.phase {
                Phase::Connect => Stage::Connected,
                Phase::Login => Stage::Login,
                Phase::Open => Stage::Handshake,
                Phase::Running => Stage::Running,
                Phase::Draining | Phase::Ending => Stage::Ending,
                Phase::Closed => Stage::Closed,
            },
            user: &self.login.user,
            vhost: &self.login.vhost,
            client: Self::PRODUCT,
            mechanism: self.login.mechanism,
            login_succeeded: self.login.has_succeeded,
            refused_login: self.login.refusal.as_deref(),
            heartbeat_s: self.login.heart_beats.receive_s,
            channels: 0,
            close_cause: self.close_cause.as_ref(),
        }
    }

    fn heartbeat(&mut self) {
        if matches!(self.phase, Phase::Running | Phase::Ending) {
            self.out.push(b'\n');
        }
    }
}

impl QueueSession for Connection {
    fn reply(&mut self, _: u16, id: u64, reply: HostReply, host: &mut impl Host) {
        if self.request.take_if(|awaited| *awaited == id).is_none() {
            return;
        }
        self.has_host_progressed = true;
        match self.phase {
            Phase::Open => self.open_vhost(host),
            Phase::Running | Phase::Draining => self.advance_task(Some(reply), host),
            Phase::Ending => self.finish_ending(reply),
            Phase::Connect | Phase::Login | Phase::Closed => {}
        }
    }

    #[inline]
    fn confirm(&mut self, _: u16, sequence: u64, outcome: PublishOutcome<'_>) {
        if self.phase != Phase::Closed {
            self.has_host_progressed = true;
            self.record_outcome(sequence, outcome);
        }
    }

    fn flush_confirms(&mut self) {
        while let Some(receipt) = self.unconfirmed.take_finished_commit() {
            // The commit has left room for a waiting frame.
            self.has_host_progressed = true;
            self.write_receipt(Some(&receipt));
        }
    }

    fn force_close(&mut self, reason: &str, _: &mut impl Host) {
        self.fail(&crate::error::Failure::forced(reason), None);
    }

    fn unfinished_bytes(&self) -> u64 {
        self.partial.bytes.len() as u64 + self.transactions.bytes()
    }

    fn channel_numbers(&self) -> impl Iterator<Item = u16> {
        std::iter::empty()
    }
}

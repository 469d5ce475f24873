//! One MQTT connection, from CONNECT to the release of its client id.
//!
//! - [`input`] splits the client's bytes into packets, and defers those that must wait.
//! - [`connect`] logs in, checks its [`access`] to the session, claims the client id and resumes the
//!   session. [`close`] ends it.
//! - [`filters`] serves SUBSCRIBE and UNSUBSCRIBE. All three run their requests as [`steps`], and open
//!   their [`queues`] that way.
//! - [`publish`] routes the client's messages, and acknowledges them in order.
//! - [`deliver`] sends the messages of the queues and the [`retained`] ones, and [`in_flight`] follows
//!   them until the client has acknowledged them. [`order`] drops those that would take a topic back.
//! - [`packet_ids`] stores the state of QoS 2 for a persistent session.
//!
//! Replies and outcomes only record their results. [`Connection::advance`] then runs the work that can
//! continue.

mod access;
mod aliases;
mod close;
mod connect;
mod deliver;
mod filters;
mod in_flight;
mod input;
mod order;
mod packet_ids;
mod publish;
mod queues;
mod retained;
mod steps;

pub use close::Ownership;

use crate::codec::{Output, Version};
use crate::failure::{Failure, reason};
use crate::subscriptions::Subscriptions;
use warren_model::mqtt::MqttSettings;
use warren_session_host::{
    CONNECTION_CHANNEL, DuplexSession, Host, HostReply, HostRequest, MessageCounts, Pressure,
    ProtocolSession, PublishOutcome, QueueSession, SampledCounts, SessionView, Stage,
};

/// The host's channels, which distinguish the purposes of requests and publishes.
mod channel {
    /// Routed publishes, and steps.
    pub(super) const MAIN: u16 = 1;
    /// The writes that precede the routing of a publish.
    pub(super) const PREPARE: u16 = 2;
    /// The writes that precede a PUBREC.
    pub(super) const RECEIVE: u16 = 3;
    /// The deletions that precede a PUBCOMP.
    pub(super) const COMPLETE: u16 = 4;
    /// The writes that precede a PUBREL, and the waits for settlements that precede their deletion.
    pub(super) const RELEASE: u16 = 5;
    pub(super) const FILTERS: u16 = 6;
    /// The requests for retained messages, and the writes that precede a SUBACK.
    pub(super) const RETAINED: u16 = 7;
    pub(super) const AUTHORIZE: u16 = 8;
    /// Requests and writes whose results do not matter.
    pub(super) const UNAWAITED: u16 = 9;
}

/// The settings of a connection, and its listener's information about the client.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The node's settings.
    pub settings: MqttSettings,
    /// The user that the client's verified certificate names.
    pub certificate_user: Option<String>,
    /// The only client id that the certificate permits. If it is empty, it permits none.
    pub certificate_client_id: Option<String>,
    /// The virtual host to which that certificate's subject is mapped.
    pub certificate_vhost: Option<String>,
    /// The virtual host to which the listener's port is mapped.
    pub port_vhost: Option<String>,
    /// Whether the client has presented a verified certificate.
    pub has_certificate: bool,
}

/// The state of the node, which the adapter updates in each iteration.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    /// The cluster's time in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// Whether the node is shutting down.
    pub is_stopping: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Phase {
    AwaitsConnect,
    /// The login and the admission to the virtual host are being checked.
    Login,
    /// The client id is being claimed, and the session resumed.
    Opening,
    /// CONNACK has been sent.
    Open,
    /// The consumers are released, and the client's last publishes are completing.
    Draining,
    /// The session is being deleted or left behind.
    Leaving,
    Closed,
}

/// The state machine of one connection.
#[derive(Debug)]
pub struct Connection {
    config: Config,
    conditions: Conditions,
    pressure: Pressure,
    phase: Phase,
    client: connect::Client,
    ending: close::Ending,
    input: input::Input,
    output: Output,
    steps: steps::Steps,
    queues: queues::Queues,
    subscriptions: Subscriptions,
    filters: Option<Box<filters::FilterChanges>>,
    publishes: publish::Publishes,
    outbox: deliver::Outbox,
    in_flight: in_flight::InFlight,
    retained: retained::RetainedReads,
    beginning: order::LatestBeginning,
    packet_ids: packet_ids::PacketIds,
    counts: SampledCounts,
    last_request: u64,
    /// Whether [`Self::advance`] may have something to do.
    is_runnable: bool,
}

impl Connection {
    /// Creates a connection that waits for CONNECT.
    pub fn new(config: Config) -> Self {
        Self {
            config,
            conditions: Conditions::default(),
            pressure: Pressure::default(),
            phase: Phase::AwaitsConnect,
            client: Default::default(),
            ending: Default::default(),
            input: Default::default(),
            output: Output::default(),
            steps: Default::default(),
            queues: Default::default(),
            subscriptions: Subscriptions::default(),
            filters: None,
            publishes: Default::default(),
            outbox: Default::default(),
            in_flight: Default::default(),
            retained: Default::default(),
            beginning: Default::default(),
            packet_ids: Default::default(),
            counts: SampledCounts::default(),
            last_request: 0,
            is_runnable: false,
        }
    }

    /// Updates the state of the node.
    pub fn set_conditions(&mut self, conditions: Conditions) {
        self.conditions = conditions;
    }

    /// Returns the client's version of the protocol.
    pub fn version(&self) -> Version {
        self.output.version
    }

    /// Returns the message counts since the connection was accepted.
    pub fn counts(&self) -> MessageCounts {
        self.counts.now
    }

    /// Returns the message counts of the current period of rates.
    pub fn recent_counts(&self) -> MessageCounts {
        self.counts.recent()
    }

    /// Samples the message counts, for computing rates.
    pub fn sample_counts(&mut self) {
        self.counts.sample();
    }

    /// Runs all work that can continue.
    fn advance(&mut self, host: &mut impl Host) {
        self.is_runnable = false;
        if let Err(failure) = self.try_advance(host) {
            self.fail(failure, host);
        }
    }

    fn try_advance(&mut self, host: &mut impl Host) -> Result<(), Failure> {
        if self.phase == Phase::Closed {
            return Ok(());
        }
        self.run_steps(host)?;
        self.route_held(host)?;
        self.check_responses()?;
        self.change_filters(host)?;
        self.process_backlog(host)?;
        self.send_waiting(host);
        self.read_retained(host);
        self.clean_up_completed(host);
        self.write_packet_ids(host)?;
        self.continue_ending(host);
        Ok(())
    }

    fn request(&mut self, channel: u16, request: HostRequest, host: &mut impl Host) -> u64 {
        self.last_request += 1;
        host.request(channel, self.last_request, request);
        self.last_request
    }
}

impl ProtocolSession for Connection {
    fn out(&mut self) -> &mut Vec<u8> {
        &mut self.output.bytes
    }

    fn view(&self) -> SessionView<'_> {
        let stage = match self.phase {
            Phase::Closed => Stage::Closed,
            Phase::Draining | Phase::Leaving => Stage::Ending,
            _ if self.ending.is_requested() => Stage::Ending,
            Phase::AwaitsConnect => Stage::Connected,
            Phase::Login => Stage::Login,
            Phase::Opening | Phase::Open => Stage::Running,
        };
        self.client.view(stage, self.ending.cause())
    }

    /// Only an MQTT client sends heartbeats.
    fn heartbeat(&mut self) {}
}

impl QueueSession for Connection {
    fn reply(&mut self, channel: u16, id: u64, reply: HostReply, host: &mut impl Host) {
        self.is_runnable = true;
        let result = match channel {
            channel::MAIN => {
                self.steps.record_reply(id, reply);
                Ok(())
            }
            channel::FILTERS => self.handle_filter_reply(reply),
            channel::RETAINED => self.handle_retained_reply(id, reply),
            channel::RELEASE => {
                self.handle_settled();
                Ok(())
            }
            channel::AUTHORIZE => {
                self.publishes.record_authorization();
                Ok(())
            }
            CONNECTION_CHANNEL => {
                self.phase = Phase::Closed;
                Ok(())
            }
            _ => Ok(()),
        };
        if let Err(failure) = result {
            self.fail(failure, host);
        }
    }

    #[inline]
    fn confirm(&mut self, channel: u16, sequence: u64, outcome: PublishOutcome<'_>) {
        match channel {
            channel::MAIN => return self.publishes.record_routing(sequence, outcome),
            channel::PREPARE => self.publishes.record_preparation(sequence, outcome),
            channel::RECEIVE | channel::COMPLETE | channel::RELEASE | channel::RETAINED => {
                self.handle_written(channel, sequence, outcome);
            }
            _ => return,
        }
        self.is_runnable = true;
    }

    fn flush_confirms(&mut self) {
        self.write_responses();
    }

    fn force_close(&mut self, text: &str, host: &mut impl Host) {
        let code = match self.conditions.is_stopping {
            true => reason::SERVER_SHUTTING_DOWN,
            false => reason::ADMINISTRATIVE_ACTION,
        };
        // No packet may precede CONNECT, which also decides its format.
        if self.phase == Phase::AwaitsConnect {
            self.output.shut();
        }
        self.abort(Failure::new(code, text.to_owned()), host);
    }

    fn unfinished_bytes(&self) -> u64 {
        self.input.unfinished_bytes()
    }

    fn channel_numbers(&self) -> impl Iterator<Item = u16> {
        std::iter::empty()
    }
}

impl DuplexSession for Connection {
    fn set_pressure(&mut self, pressure: Pressure) {
        self.pressure = pressure;
    }

    fn resume(&mut self, host: &mut impl Host) {
        self.advance(host);
    }

    fn input(&mut self, input: &[u8], host: &mut impl Host) -> usize {
        // Results that have arrived may let this input skip the backlog.
        if self.is_runnable {
            self.advance(host);
        }
        let consumed = self.read_packets(input, host);
        self.advance(host);
        consumed
    }

    fn has_backlog(&self) -> bool {
        self.input.has_backlog()
            || self.steps.awaits_lease()
            || self.publishes.has_held()
            || self.packet_ids.has_unsent()
    }

    fn is_input_stalled(&self) -> bool {
        self.input.is_stalled()
    }

    fn can_resume(&self) -> bool {
        self.is_runnable
    }

    fn shared_bytes(&self) -> u64 {
        (self.input.backlog_bytes() + self.publishes.held_bytes()) as u64
    }

    fn take_delivery_bytes(&mut self) -> usize {
        self.outbox.take_written_bytes()
    }
}

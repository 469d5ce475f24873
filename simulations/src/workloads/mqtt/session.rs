//! The client's side of a persistent session, as section 4.4 of MQTT 5.0 describes it. After a
//! reconnect, it resends each unfinished PUBLISH or PUBREL under its packet identifier.
//!
//! It leaves its connection at any step of an exchange, and resumes on a random node.

use crate::client::ClientError;
use crate::client::mqtt::{Ack, Connect, FAILURE, Message, MqttClient, Packet, Request, Version};
use crate::client::socket::give_up;
use crate::invariants::mqtt;
use crate::options::node_name;
use crate::workloads::WorkloadContext;
use crate::workloads::rounds::POLL_INTERVAL;
use std::collections::BTreeSet;
use std::time::Duration;

/// The expiry intervals, all of which outlast a round.
const EXPIRIES_S: [u32; 4] = [600, 600, 600, 900];
/// The time without a response after which the client's previous node may have been marked silent.
const STALL: Duration = Duration::from_secs(2);
/// The length of [`Session::rest`], within which most faults end.
const REST: Duration = Duration::from_secs(4);

/// A notice to the session's application. The session numbers its connections in ascending order.
#[derive(Debug)]
pub(super) enum Event {
    Sent {
        number: u32,
        connection: u32,
    },
    Acknowledged {
        number: u32,
        connection: u32,
    },
    Received {
        number: u32,
        id: u16,
        is_duplicate: bool,
    },
}

pub(super) struct Session {
    ctx: WorkloadContext,
    id: String,
    version: Version,
    /// See [`Connect::has_rival`].
    has_rival: bool,
    client: Option<MqttClient>,
    /// A connection that the client has left, and that stays open until it is taken over.
    abandoned: Option<MqttClient>,
    connections: u32,
    last_node: usize,
    /// Whether the server must have the session, if that is known.
    is_present: Option<bool>,
    leave_probability: f64,
    /// The client's unfinished exchanges, in order.
    outbound: Vec<Exchange>,
    /// The latest packet identifier, or `None` if the client always takes the lowest free one.
    last_id: Option<u16>,
    /// When the server last responded or began to owe a response, and how long it may take.
    wait: (Duration, Duration),
    has_given_up: bool,
    /// The identifiers of the QoS 2 messages that the server has not released.
    received: BTreeSet<u16>,
    events: Vec<Event>,
}

struct Exchange {
    id: u16,
    step: Step,
    /// The connection on which the step was last sent.
    sent_on: Option<u32>,
}

enum Step {
    Subscribe { filter: String, qos: u8 },
    Publish(Message),
    Release,
}

impl Session {
    pub(super) fn new(parent: &mut WorkloadContext, id: String) -> Self {
        let mut ctx = parent.fork();
        Self {
            id,
            version: super::any_version(&mut ctx),
            has_rival: false,
            client: None,
            abandoned: None,
            connections: 0,
            last_node: 0,
            is_present: Some(false),
            leave_probability: *ctx.pick(&[0.0, 0.01, 0.04]),
            outbound: Vec::new(),
            last_id: ctx.chance(0.5).then_some(0),
            wait: Default::default(),
            has_given_up: false,
            received: BTreeSet::new(),
            events: Vec::new(),
            ctx,
        }
    }

    /// Returns whether the server has finished all exchanges that the client has begun.
    pub(super) fn is_idle(&self) -> bool {
        self.outbound.is_empty()
    }

    pub(super) fn publish(&mut self, message: Message) {
        self.begin(Step::Publish(message));
    }

    /// Returns once the server has granted the subscription. Nothing may be published to it yet.
    pub(super) async fn subscribe(&mut self, filter: &str, qos: u8) {
        self.begin_subscribe(filter, qos);
        while !self.is_idle() {
            let events = self.poll().await;
            assert!(events.is_empty(), "{} got {events:?} too early", self.id);
        }
    }

    pub(super) fn begin_subscribe(&mut self, filter: &str, qos: u8) {
        let filter = filter.to_owned();
        self.begin(Step::Subscribe { filter, qos });
    }

    fn begin(&mut self, step: Step) {
        let is_free = |id: &u16| self.outbound.iter().all(|exchange| exchange.id != *id);
        let after = self.last_id.unwrap_or(0);
        let id = (after..u16::MAX)
            .map(|id| id + 1)
            .find(is_free)
            .unwrap_or(1);
        self.last_id = self.last_id.map(|_| id);
        if self.is_idle() {
            self.restart_wait();
        }
        let sent_on = None;
        self.outbound.push(Exchange { id, step, sent_on });
    }

    /// Tries to connect, or sends the due packets and handles at most one of the server's.
    pub(super) async fn poll(&mut self) -> Vec<Event> {
        match self.client.take() {
            None => self.connect().await,
            Some(mut client) => match self.exchange_packets(&mut client).await {
                Ok(()) => self.client = Some(client),
                Err(ClientError::Disconnected) => {
                    self.abandoned = self.ctx.chance(0.5).then_some(client);
                }
                Err(error) => client.check_error("MQTT", &error),
            },
        }
        std::mem::take(&mut self.events)
    }

    /// Returns whether the client has left a node that had long owed it a response, since it last rested.
    pub(super) fn has_given_up(&self) -> bool {
        self.has_given_up
    }

    /// Stays offline for a while. A node that returns meanwhile may still write for an old connection,
    /// and a busy client would overwrite that before anyone reads it.
    pub(super) async fn rest(&mut self) {
        self.ctx
            .oracle
            .record(&self.id, "rests after leaving a stalled node");
        (self.client, self.has_given_up) = (None, false);
        tokio::time::sleep(REST).await;
    }

    /// Deletes the session with a Clean Start.
    pub(super) async fn end(mut self) {
        self.abandoned = self.client.take();
        loop {
            if let Some(client) = self.dial(Connect::clean(&self.id, self.version)).await {
                return self.check_presence(Some(false), &client);
            }
        }
    }

    async fn connect(&mut self) {
        let connect = Connect {
            clean_start: false,
            session_expiry_s: *self.ctx.pick(&EXPIRIES_S),
            receive_maximum: *self.ctx.pick(&[1, 3, 100]),
            ..Connect::clean(&self.id, self.version)
        };
        let Some(client) = self.dial(connect).await else {
            self.is_present = self.is_present.filter(|is_present| *is_present);
            return;
        };
        self.check_presence(self.is_present, &client);
        let is_releasing = |exchange: &Exchange| matches!(exchange.step, Step::Release);
        let is_unfinished = !self.received.is_empty() || self.outbound.iter().any(is_releasing);
        let node = client.socket().node();
        let has_moved = std::mem::replace(&mut self.last_node, node) != node;
        let is_sent = self
            .outbound
            .iter()
            .any(|exchange| exchange.sent_on.is_some());
        self.has_given_up |= has_moved && is_sent && self.ctx.oracle.now() > self.wait.0 + STALL;
        if has_moved && is_unfinished {
            let text = format_args!("moves an unfinished QoS 2 exchange to {}", node_name(node));
            self.ctx.oracle.record(&self.id, text);
        }
        (self.client, self.abandoned, self.is_present) = (Some(client), None, Some(true));
        self.connections += 1;
        self.restart_wait();
    }

    /// Sends a CONNECT to a random node.
    async fn dial(&mut self, mut connect: Connect) -> Option<MqttClient> {
        connect.has_rival = self.has_rival;
        let node = self.ctx.any_node();
        let client = super::connect(&mut self.ctx, node, &connect).await;
        self.has_rival |= client.is_none();
        client
    }

    fn check_presence(&self, expected: Option<bool>, client: &MqttClient) {
        let verdict = mqtt::check_session(&self.id, expected, client.is_session_present());
        self.ctx.oracle.report_if_failed(mqtt::NAME, verdict);
    }

    async fn exchange_packets(&mut self, client: &mut MqttClient) -> Result<(), ClientError> {
        self.send_due(client).await?;
        // The application must know of a message before a subscriber can have it.
        if !self.events.is_empty() {
            return Ok(());
        }
        let packet = client.receive(POLL_INTERVAL).await?;
        self.leave_at_random()?;
        let Some(packet) = packet else {
            let (since, limit) = self.wait;
            let is_overdue = !self.is_idle() && self.ctx.oracle.now() > since + limit;
            return if is_overdue {
                Err(give_up(limit))
            } else {
                Ok(())
            };
        };
        let response = self.handle(packet, client)?;
        if let Some((kind, id)) = response {
            self.leave_at_random()?;
            client.send(Request::Ack(kind, id)).await?;
        }
        Ok(())
    }

    async fn send_due(&mut self, client: &mut MqttClient) -> Result<(), ClientError> {
        let connection = self.connections;
        for exchange in &mut self.outbound {
            let (id, before) = (exchange.id, exchange.sent_on.replace(connection));
            let request = match &exchange.step {
                _ if before == Some(connection) => continue,
                Step::Subscribe { filter, qos } => {
                    let qos = *qos;
                    Request::Subscribe { id, filter, qos }
                }
                Step::Publish(message) => {
                    let number = message.number;
                    self.events.push(Event::Sent { number, connection });
                    Request::Publish {
                        id,
                        is_duplicate: before.is_some(),
                        message,
                    }
                }
                Step::Release => Request::Ack(Ack::Pubrel, id),
            };
            client.send(request).await?;
        }
        Ok(())
    }

    /// Returns the packet with which the client must respond, if any.
    fn handle(
        &mut self,
        packet: Packet,
        client: &MqttClient,
    ) -> Result<Option<(Ack, u16)>, ClientError> {
        // A PUBCOMP may report that an earlier connection has released the identifier.
        if let Packet::Suback { code, .. }
        | Packet::Ack {
            kind: Ack::Puback | Ack::Pubrec,
            code,
            ..
        } = packet
            && code >= FAILURE
        {
            let refusal = ClientError::ConnectionClosed(code.into(), "refused".to_owned());
            client
                .socket()
                .check_error("PUBLISH or SUBSCRIBE", &refusal);
        }
        let is_expected = match packet {
            Packet::Publish {
                id,
                is_duplicate,
                message: Message { number, qos, .. },
            } if qos > 0 => {
                if qos == 1 || self.received.insert(id) {
                    self.events.push(Event::Received {
                        number,
                        id,
                        is_duplicate,
                    });
                }
                return Ok(Some((if qos == 1 { Ack::Puback } else { Ack::Pubrec }, id)));
            }
            Packet::Ack {
                kind: Ack::Pubrel,
                id,
                ..
            } => {
                self.received.remove(&id);
                return Ok(Some((Ack::Pubcomp, id)));
            }
            Packet::Ack { kind, id, code } => self.continue_exchange(Some(kind), id, code),
            Packet::Suback { id, code } => self.continue_exchange(None, id, code),
            Packet::Publish { .. } | Packet::Connack { .. } | Packet::Closing { .. } => false,
        };
        match is_expected {
            true => Ok(None),
            false => Err(client.socket().report_unexpected(packet)),
        }
    }

    /// Handles a response, which is a SUBACK if it has no `kind`. Returns false if none was due.
    fn continue_exchange(&mut self, kind: Option<Ack>, id: u16, code: u8) -> bool {
        let Some(index) = self.outbound.iter().position(|exchange| exchange.id == id) else {
            return false;
        };
        // The standard orders the responses to publishes.
        let is_publish = |exchange: &Exchange| matches!(exchange.step, Step::Publish(_));
        let is_in_order = !self.outbound[..index].iter().any(is_publish);
        let next = match (self.outbound.remove(index).step, kind) {
            (Step::Release, Some(Ack::Pubcomp)) => None,
            (Step::Subscribe { qos, .. }, None) if code == qos => None,
            (step @ Step::Subscribe { .. }, None) if code >= FAILURE => Some(step),
            (Step::Publish(message), Some(kind))
                if is_in_order
                    && matches!((message.qos, kind), (1, Ack::Puback) | (2, Ack::Pubrec)) =>
            {
                let (number, connection) = (message.number, self.connections);
                let event = Event::Acknowledged { number, connection };
                self.events.extend((code < FAILURE).then_some(event));
                (code < FAILURE && kind == Ack::Pubrec).then_some(Step::Release)
            }
            _ => return false,
        };
        if let Some(step) = next {
            let sent_on = None;
            self.outbound.insert(index, Exchange { id, step, sent_on });
        }
        self.restart_wait();
        true
    }

    fn restart_wait(&mut self) {
        self.wait = (self.ctx.oracle.now(), self.ctx.response_limit());
    }

    fn leave_at_random(&mut self) -> Result<(), ClientError> {
        match self.ctx.should_leave(self.leave_probability) {
            true => Err(ClientError::Disconnected),
            false => Ok(()),
        }
    }
}

//! A connection between a scripted client and the fake host. The client's methods only append frames;
//! [`Peer::step`] and [`Peer::run`] process them, and return a summary of the output.

use crate::host::FakeHost;
use crate::monitor::{FRAME_MAX, Monitor};
use warren_amqp10::{
    AMQP_HEADER, Attach, AttachTarget, Begin, Close, DeliveryState, Detach, Disposition, Encoder,
    End, Flow, Open, OwnedMap, Role, SASL_HEADER, SaslInit, SectionKind, SenderSettleMode, Source,
    Symbols, Target, Transfer, Value,
};
use warren_amqp10_session::{Config, Connection};
use warren_model::Refusal;
use warren_model::message::{Message, Native};
use warren_session_host::{
    ConsumerDelivery, ConsumerSession, DeliveryHistory, DuplexSession as _, HostReply, LinkReport,
    Pressure, ProtocolSession, PublishOutcome, QueueSession,
};

pub struct Peer {
    pub connection: Connection,
    pub host: FakeHost,
    pub monitor: Monitor,
    pub input: Vec<u8>,
    pub pressure: Pressure,
    /// The channel of the next frames.
    pub channel: u16,
    /// The `incoming-window` of the next frames.
    pub window: u32,
    pub next_id: u32,
    next_position: u64,
}

impl Peer {
    pub fn connected() -> Self {
        Self {
            connection: Connection::new(Config::default()),
            host: FakeHost::default(),
            monitor: Monitor::default(),
            input: Vec::new(),
            pressure: Pressure::default(),
            channel: 0,
            window: u32::MAX,
            next_id: 0,
            next_position: 0,
        }
    }

    /// Returns an open connection with one session and these links.
    pub fn with_links(links: &[Attach<'_>]) -> Self {
        let mut peer = Self::connected();
        peer.log_in("PLAIN", Some(b"\0guest\0secret"))
            .open(Open::default())
            .begin();
        for link in links {
            peer.attach(*link);
        }
        assert_eq!(peer.run().matches("attach").count(), links.len());
        peer
    }

    /// Runs one iteration, as the node does.
    pub fn step(&mut self) -> String {
        let (connection, host) = (&mut self.connection, &mut self.host);
        connection.set_pressure(self.pressure);
        if connection.has_backlog() {
            connection.resume(host);
        }
        self.input.drain(..connection.input(&self.input, host));
        connection.flush_confirms();
        self.monitor.read(&std::mem::take(connection.out()))
    }

    /// Runs iterations and completes requests until nothing more happens.
    pub fn run(&mut self) -> String {
        let mut output = vec![self.step()];
        while self.complete_request(0) || self.connection.can_resume() {
            output.push(self.step());
        }
        output.retain(|summary| !summary.is_empty());
        output.join("; ")
    }

    pub fn complete_request(&mut self, index: usize) -> bool {
        let Some((channel, id, request)) = self.host.requests.remove(index) else {
            return false;
        };
        let reply = self.host.execute(&request);
        self.connection.reply(channel, id, reply, &mut self.host);
        true
    }

    pub fn refuse_request(&mut self) -> &mut Self {
        if let Some((channel, id, _)) = self.host.requests.pop_front() {
            let reply = HostReply::Refused(Refusal::queue_deleted());
            self.connection.reply(channel, id, reply, &mut self.host);
        }
        self
    }

    pub fn confirm(&mut self, index: usize, outcome: PublishOutcome<'_>) -> &mut Self {
        if let Some((channel, sequence)) = self.host.outcomes.remove(index) {
            self.connection.confirm(channel, sequence, outcome);
        }
        self
    }

    pub fn confirm_all(&mut self) -> &mut Self {
        while !self.host.outcomes.is_empty() {
            self.confirm(0, PublishOutcome::Accepted);
        }
        self
    }

    pub fn set_alarm(&mut self, is_alarm: bool) -> &mut Self {
        (self.pressure.is_alarm, self.host.is_busy) = (is_alarm, is_alarm);
        self
    }

    /// Delivers the message at the next position.
    pub fn deliver(&mut self, consumer: u32, body: &[u8]) -> &mut Self {
        let state = self.host.consumers.get_mut(&consumer).unwrap();
        state.held.insert(self.next_position);
        state.flow.credit = state.flow.credit.saturating_sub(1);
        let delivery = ConsumerDelivery {
            consumer,
            position: self.next_position,
            redelivered: false,
            history: DeliveryHistory::default(),
            message: stored(body),
            credit_batch: 0,
            order: None,
        };
        self.next_position += 1;
        self.connection.deliver(&delivery, &mut self.host);
        self
    }

    /// Answers a consumer's drain or echo, if it has one.
    pub fn report(&mut self, consumer: u32, available: u64) -> &mut Self {
        let flow = &mut self.host.consumers.get_mut(&consumer).unwrap().flow;
        let is_drained = std::mem::take(&mut flow.drain);
        if std::mem::take(&mut flow.echo) || is_drained {
            flow.credit *= u32::from(!is_drained);
            let report = LinkReport {
                available,
                is_drained,
            };
            self.connection
                .report_link(consumer, report, &mut self.host);
        }
        self
    }

    /// Takes back all messages of a consumer.
    pub fn lose_deliveries(&mut self, consumer: u32, is_timeout: bool) -> &mut Self {
        let state = self.host.consumers.get_mut(&consumer).unwrap();
        let positions = Vec::from_iter(std::mem::take(&mut state.held));
        state.is_timed_out |= is_timeout;
        self.connection.mark_deliveries_lost(consumer, &positions);
        if is_timeout {
            self.connection
                .handle_link_timeout(consumer, &positions, &mut self.host);
        }
        self
    }

    /// Returns the consumers and positions that the connection would claim after a failover.
    pub fn claims(&self) -> Vec<(u32, u64)> {
        let mut claims = Vec::new();
        self.connection
            .for_each_unacked(|consumer, position, _| claims.push((consumer, position)));
        claims.sort_unstable();
        claims
    }

    pub fn log_in(&mut self, mechanism: &str, initial_response: Option<&[u8]>) -> &mut Self {
        self.input.extend(SASL_HEADER);
        SaslInit {
            mechanism,
            initial_response,
            hostname: None,
        }
        .encode(&mut self.input);
        self
    }

    pub fn open(&mut self, mut open: Open<'_>) -> &mut Self {
        self.input.extend(AMQP_HEADER);
        open.max_frame_size = FRAME_MAX;
        open.encode(0, &mut self.input);
        self
    }

    pub fn begin(&mut self) -> &mut Self {
        let begin = Begin {
            incoming_window: self.window,
            ..Begin::default()
        };
        begin.encode(self.channel, &mut self.input);
        self
    }

    pub fn attach(&mut self, attach: Attach<'_>) -> &mut Self {
        attach.encode(self.channel, &mut self.input);
        self
    }

    /// Attaches one link of a management pair.
    pub fn attach_paired(&mut self, attach: Attach<'_>) -> &mut Self {
        let properties = OwnedMap::new(|map| {
            map.symbol("paired").value(Value::Bool(true));
        });
        self.attach(Attach {
            properties: properties.elements(),
            ..settled(attach)
        })
    }

    /// Sends a `flow` with the client's current counts.
    pub fn flow(&mut self, mut flow: Flow<'_>) -> &mut Self {
        let session = self.monitor.sessions.get(&self.channel);
        let link = session.and_then(|session| session.links.get(&flow.handle?));
        flow.next_incoming_id = flow.next_incoming_id.or(session.map(|s| s.frames));
        flow.delivery_count = link.map(|link| link.delivery_count);
        flow.incoming_window = self.window;
        flow.encode(self.channel, &mut self.input);
        self
    }

    pub fn set_window(&mut self, window: u32) -> &mut Self {
        self.window = window;
        self.flow(Flow::default())
    }

    /// Sends one frame of the current message.
    pub fn transfer(&mut self, mut transfer: Transfer<'_>, payload: &[u8]) -> &mut Self {
        transfer.delivery_id = Some(self.next_id);
        self.next_id = self.next_id.wrapping_add((!transfer.more).into());
        transfer.encode_with_payload(self.channel, payload, u32::MAX, &mut self.input);
        self
    }

    pub fn send_part(&mut self, handle: u32, payload: &[u8]) -> &mut Self {
        self.transfer(
            Transfer {
                handle,
                more: true,
                ..Transfer::default()
            },
            payload,
        )
    }

    pub fn send(&mut self, handle: u32, payload: &[u8]) -> &mut Self {
        self.transfer(
            Transfer {
                handle,
                ..Transfer::default()
            },
            payload,
        )
    }

    pub fn send_many(&mut self, handle: u32, count: usize, body_len: usize) -> &mut Self {
        let payload = message(&[], &vec![0; body_len]);
        (0..count).fold(self, |peer, _| peer.send(handle, &payload))
    }

    pub fn dispose(
        &mut self,
        (first, last): (u32, u32),
        state: Option<DeliveryState<'_>>,
        settled: bool,
    ) -> &mut Self {
        let disposition = Disposition {
            role: Role::Receiver,
            first,
            last: Some(last),
            settled,
            state,
            batchable: false,
        };
        disposition.encode(self.channel, &mut self.input);
        self
    }

    pub fn accept(&mut self, first: u32, last: u32) -> &mut Self {
        self.dispose((first, last), Some(DeliveryState::Accepted), true)
    }

    pub fn detach(&mut self, handle: u32) -> &mut Self {
        Detach {
            handle,
            closed: true,
            error: None,
        }
        .encode(self.channel, &mut self.input);
        self
    }

    pub fn end(&mut self) -> &mut Self {
        End::default().encode(self.channel, &mut self.input);
        self
    }

    pub fn close(&mut self) -> &mut Self {
        Close::default().encode(0, &mut self.input);
        self
    }
}

/// Returns the `attach` of a sender. An empty address selects the anonymous terminus.
pub fn sender(handle: u32, address: &str) -> Attach<'_> {
    let target = Target {
        address: Some(address).filter(|a| !a.is_empty()),
        ..Target::default()
    };
    Attach {
        name: "link",
        handle,
        target: Some(AttachTarget::Node(target)),
        ..Attach::default()
    }
}

/// Returns the `attach` of a receiver. An empty address asks for a dynamic node.
pub fn receiver(handle: u32, address: &str) -> Attach<'_> {
    let source = Source {
        address: Some(address).filter(|a| !a.is_empty()),
        dynamic: address.is_empty(),
        ..Source::default()
    };
    Attach {
        name: "link",
        handle,
        role: Role::Receiver,
        source: Some(source),
        ..Attach::default()
    }
}

pub fn reply_receiver(handle: u32) -> Attach<'static> {
    let source = Source {
        dynamic: true,
        expiry_policy: Some("link-detach"),
        capabilities: Symbols::new(&["rabbitmq:volatile-queue"]),
        ..Source::default()
    };
    Attach {
        source: Some(source),
        ..settled(receiver(handle, ""))
    }
}

pub fn settled(mut attach: Attach<'_>) -> Attach<'_> {
    attach.snd_settle_mode = SenderSettleMode::Settled;
    attach
}

pub fn credit(handle: u32, credit: u32) -> Flow<'static> {
    Flow {
        handle: Some(handle),
        link_credit: Some(credit),
        ..Flow::default()
    }
}

pub fn drain(handle: u32, count: u32) -> Flow<'static> {
    Flow {
        drain: true,
        ..credit(handle, count)
    }
}

pub fn echo(handle: Option<u32>) -> Flow<'static> {
    Flow {
        handle,
        echo: true,
        ..Flow::default()
    }
}

/// Encodes a message with these fields of the properties.
pub fn message(properties: &[Value<'_>], body: &[u8]) -> Vec<u8> {
    encode(properties, SectionKind::Data, Value::Binary(body))
}

/// Returns the properties up to `to` and `subject`.
pub fn addressed<'a>(to: &'a str, subject: &'a str) -> [Value<'a>; 4] {
    let [to, subject] = [to, subject].map(|text| Value::String(text.as_bytes()));
    [Value::Ulong(1), Value::Null, to, subject]
}

pub fn queue_request(name: &str) -> Vec<u8> {
    encode(
        &addressed(&format!("/queues/{name}"), "GET"),
        SectionKind::Value,
        Value::Null,
    )
}

pub fn declare_request(name: &str) -> Vec<u8> {
    let path = &format!("/queues/{name}");
    encode(&addressed(path, "PUT"), SectionKind::Value, Value::Null)
}

pub fn token_request() -> Vec<u8> {
    encode(
        &addressed("/auth/tokens", "PUT"),
        SectionKind::Value,
        Value::Binary(b"token"),
    )
}

fn encode(properties: &[Value<'_>], kind: SectionKind, body: Value<'_>) -> Vec<u8> {
    let mut message = Vec::new();
    let mut encoder = Encoder::new(&mut message);
    encoder
        .descriptor(SectionKind::Properties.descriptor())
        .fields(properties);
    encoder.descriptor(kind.descriptor()).value(body);
    message
}

pub fn stored(body: &[u8]) -> Message<'_> {
    Message {
        exchange: b"",
        routing_key: b"q",
        properties: &[0, 0],
        body,
        persistent: false,
        native: Native::NONE,
    }
}

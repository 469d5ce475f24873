//! A test client for one session: sends bytes to it and compares the frames that it writes.

pub use crate::host::*;
use warren_amqp091 as wire;
use warren_amqp091::{
    ChannelClose, ConnectionClose, FrameKind, Method, OwnedTable, OwnedValue, ShortStr,
    parse_content_header, parse_frame, write_frame,
};
use warren_amqp091_session::{Limits, ServerIdentity, Session};
use warren_model::message::{Message, Native};
use warren_model::{Command, CommandOutcome};
use warren_session_host::{
    ConsumerDelivery, ConsumerSession as _, HostReply, HostRequest, ProtocolSession as _,
    PublishOutcome, QueueSession as _, RejectReason,
};

/// A frame written by the session.
#[derive(Clone, PartialEq, Debug)]
pub enum Frame<'a> {
    M(u16, Method<'a>),
    /// Content header: channel, body size, properties.
    H(u16, u64, &'a [u8]),
    B(u16, &'a [u8]),
    Beat,
}
pub use Frame::{B, Beat, H, M};

pub struct Peer {
    pub session: Session,
    pub host: FakeHost,
    input: Vec<u8>,
}

pub fn short(text: &str) -> ShortStr<'_> {
    ShortStr::new(text.as_bytes()).unwrap()
}

pub fn identity() -> ServerIdentity {
    ServerIdentity {
        compatible_version: "4.2.0".into(),
        version: "0.1.0".into(),
        cluster_name: "c".into(),
        cluster_id: "1".into(),
        node_name: "n1".into(),
    }
}

/// Bytes of a method frame.
pub fn frame<'a>(channel: u16, method: impl Into<Method<'a>>) -> Vec<u8> {
    let mut out = Vec::new();
    method.into().write(channel, &mut out);
    out
}

/// Encodes a publish. `piece` returns the maximum size of each body frame.
pub fn publish_in_pieces(
    channel: u16,
    publish: wire::BasicPublish<'_>,
    properties: &[u8],
    body: &[u8],
    mut piece: impl FnMut() -> usize,
) -> Vec<u8> {
    let mut out = frame(channel, publish);
    let mut header = vec![0, 60, 0, 0];
    header.extend_from_slice(&(body.len() as u64).to_be_bytes());
    header.extend_from_slice(properties);
    write_frame(&mut out, FrameKind::Header, channel, &header);
    let mut rest = body;
    while !rest.is_empty() {
        let (first, others) = rest.split_at(piece().min(rest.len()));
        write_frame(&mut out, FrameKind::Body, channel, first);
        rest = others;
    }
    out
}

pub fn publish(channel: u16, exchange: &str, key: &str, mandatory: bool, body: &[u8]) -> Vec<u8> {
    let publish = wire::BasicPublish {
        exchange: short(exchange),
        routing_key: short(key),
        mandatory,
        immediate: false,
    };
    publish_in_pieces(channel, publish, &[0, 0], body, || usize::MAX)
}

pub fn start_ok(mechanism: &str, response: &[u8], capabilities: &[&str]) -> Vec<u8> {
    let mut list = OwnedTable::new();
    for name in capabilities {
        list.put(name, true);
    }
    let mut properties = OwnedTable::new();
    properties
        .put("product", "test")
        .put("capabilities", OwnedValue::Table(list));
    let bytes = properties.to_bytes();
    frame(
        0,
        wire::ConnectionStartOk {
            client_properties: wire::Table::parse(&bytes).unwrap(),
            mechanism: short(mechanism),
            response,
            locale: short("en_US"),
        },
    )
}

pub fn tune_ok(channel_max: u16, frame_max: u32, heartbeat: u16) -> Vec<u8> {
    frame(
        0,
        wire::ConnectionTuneOk {
            channel_max,
            frame_max,
            heartbeat,
        },
    )
}

pub fn open_vhost(vhost: &str) -> Vec<u8> {
    frame(
        0,
        wire::ConnectionOpen {
            virtual_host: short(vhost),
        },
    )
}

/// Encodes the client's side of the handshake, up to and including connection.open.
pub fn opening(capabilities: &[&str], frame_max: u32) -> Vec<u8> {
    let mut bytes = wire::PROTOCOL_HEADER.to_vec();
    bytes.extend(start_ok("PLAIN", b"\0guest\0secret", capabilities));
    bytes.extend(tune_ok(2047, frame_max, 60));
    bytes.extend(open_vhost("/"));
    bytes
}

impl Peer {
    /// A connection that has just been accepted.
    pub fn accepted(limits: Limits) -> Self {
        let mut host = FakeHost::default();
        for (id, name) in ["q1", "q2", "q3"].into_iter().enumerate() {
            host.queues.insert(name.into(), queue_ref(id as u64 + 1));
        }
        host.exchanges.insert("x1".into());
        Self {
            session: Session::new(session_id(), identity(), limits),
            host,
            input: Vec::new(),
        }
    }

    /// Returns a peer that has completed the handshake and opened channel 1.
    pub fn open() -> Self {
        Self::open_with(&["consumer_cancel_notify", "connection.blocked"], 131_072)
    }

    pub fn open_with(capabilities: &[&str], frame_max: u32) -> Self {
        let mut peer = Self::accepted(Limits::default());
        peer.send(&opening(capabilities, frame_max));
        peer.session.out().clear();
        peer.open_channel(1);
        peer
    }

    pub fn open_channel(&mut self, number: u16) {
        self.method(number, Method::ChannelOpen);
        self.expect(&[M(number, Method::ChannelOpenOk)]);
    }

    /// Sends bytes to the session. Bytes that it does not consume are kept for the next call.
    pub fn send(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        loop {
            let done = self.session.input(&self.input, &mut self.host);
            self.input.drain(..done);
            if done == 0 || self.input.is_empty() {
                break;
            }
        }
        if !self.host.manual_fences {
            self.complete_fences();
        }
    }

    /// Completes all pending fences.
    pub fn complete_fences(&mut self) {
        while let Some(n) = self
            .host
            .pending
            .iter()
            .position(|(_, _, request)| *request == HostRequest::Fence)
        {
            self.reply_nth(n, HostReply::Done);
        }
    }

    /// Returns the number of bytes that the session has not consumed.
    pub fn unread(&self) -> usize {
        self.input.len()
    }

    pub fn method<'a>(&mut self, channel: u16, method: impl Into<Method<'a>>) {
        self.send(&frame(channel, method));
    }

    /// Asserts that the session has written exactly these frames since its output was last taken.
    #[track_caller]
    pub fn expect(&mut self, expected: &[Frame<'_>]) {
        let out = std::mem::take(self.session.out());
        let written: Vec<String> = frames(&out).iter().map(|s| format!("{s:?}")).collect();
        let expected: Vec<String> = expected.iter().map(|s| format!("{s:?}")).collect();
        assert_eq!(written, expected);
    }

    #[track_caller]
    pub fn expect_channel_close(
        &mut self,
        channel: u16,
        code: u16,
        text: &str,
        method: (u16, u16),
    ) {
        self.expect(&[M(channel, close_channel(code, text, method))]);
    }

    #[track_caller]
    pub fn expect_connection_close(&mut self, code: u16, text: &str, method: (u16, u16)) {
        self.expect(&[M(0, close_connection(code, text, method))]);
    }

    /// Takes the host calls recorded so far.
    pub fn calls(&mut self) -> Vec<Call> {
        std::mem::take(&mut self.host.calls)
    }

    /// Replies to the oldest pending request.
    #[track_caller]
    pub fn reply(&mut self, reply: HostReply) {
        let (channel, id, _) = self
            .host
            .pending
            .pop_front()
            .expect("no request is pending");
        self.session.reply(channel, id, reply, &mut self.host);
        self.send(&[]);
    }

    /// Replies to the pending request at index `n`.
    pub fn reply_nth(&mut self, n: usize, reply: HostReply) {
        let (channel, id, _) = self.host.pending.remove(n).unwrap();
        self.session.reply(channel, id, reply, &mut self.host);
        self.send(&[]);
    }

    /// Replies to all requests as a healthy host would, including follow-up requests.
    pub fn reply_all(&mut self) {
        while let Some((channel, id, request)) = self.host.pending.pop_front() {
            let reply = self.usual_reply(&request);
            self.session.reply(channel, id, reply, &mut self.host);
            self.send(&[]);
        }
    }

    fn usual_reply(&mut self, request: &HostRequest) -> HostReply {
        match request {
            HostRequest::Propose(Command::DeclareQueue(command)) => {
                let queue = queue_ref(100 + self.host.queues.len() as u64);
                self.host.queues.insert(command.name.clone(), queue);
                HostReply::Outcome(CommandOutcome::Queue {
                    id: queue.id,
                    location: queue.location,
                    created: true,
                })
            }
            HostRequest::Propose(Command::Bind(binding)) => {
                self.host.bindings.push(binding.clone());
                HostReply::Outcome(CommandOutcome::Done)
            }
            HostRequest::Propose(Command::DeclareExchange(command)) => {
                self.host.exchanges.insert(command.name.clone());
                HostReply::Outcome(CommandOutcome::Done)
            }
            HostRequest::Propose(_) => HostReply::Outcome(CommandOutcome::Done),
            HostRequest::Count(_)
            | HostRequest::EarlyCount(_)
            | HostRequest::FindReplyAddress(_) => HostReply::Counts {
                messages: 3,
                consumers: 2,
            },
            HostRequest::Consume { .. }
            | HostRequest::Cancel { .. }
            | HostRequest::Fence
            | HostRequest::Commit
            | HostRequest::AwaitSettlements
            | HostRequest::Authorize
            | HostRequest::AwaitCleanup(_)
            | HostRequest::DeleteTemporary(_) => HostReply::Done,
            HostRequest::Get { .. }
            | HostRequest::ReadStore { .. }
            | HostRequest::AwaitRouted(_)
            | HostRequest::ClaimClientId(_)
            | HostRequest::SetWillFate(_) => HostReply::Empty,
            HostRequest::Purge(_) | HostRequest::Delete { .. } => HostReply::MessageCount(4),
        }
    }

    /// Consumes from `q1` with `tag` and returns the consumer's number.
    pub fn consume(&mut self, channel: u16, tag: &str, no_ack: bool) -> u32 {
        self.method(channel, consume(tag, no_ack));
        let Some((_, _, HostRequest::Consume { consumer, .. })) = self.host.pending.back() else {
            panic!("{:?}", self.host.pending)
        };
        let consumer = *consumer;
        self.reply(HostReply::Done);
        self.expect(&[M(
            channel,
            wire::BasicConsumeOk {
                consumer_tag: short(tag),
            }
            .into(),
        )]);
        self.calls();
        consumer
    }

    pub fn deliver(&mut self, consumer: u32, position: u64, redelivered: bool) {
        let delivered = ConsumerDelivery {
            history: Default::default(),
            credit_batch: warren_model::Credit::WINDOW.bytes / 8,
            consumer,
            position,
            redelivered,
            message: message(b"m"),
            order: None,
        };
        self.session.deliver(&delivered, &mut self.host);
    }
}

pub fn consume(tag: &str, no_ack: bool) -> wire::BasicConsume<'_> {
    wire::BasicConsume {
        queue: short("q1"),
        consumer_tag: short(tag),
        no_ack,
        ..Default::default()
    }
}

pub fn publish_outcome(is_accepted: bool) -> PublishOutcome<'static> {
    let (reason, queue) = (RejectReason::MaxLength, "q");
    match is_accepted {
        true => PublishOutcome::Accepted,
        false => PublishOutcome::Rejected { reason, queue },
    }
}

pub fn message(body: &[u8]) -> Message<'_> {
    Message {
        exchange: b"x",
        routing_key: b"k",
        properties: &[0, 0],
        body,
        persistent: false,
        native: Native::NONE,
    }
}

pub fn close_channel(code: u16, text: &str, (class_id, method_id): (u16, u16)) -> Method<'_> {
    ChannelClose {
        reply_code: code,
        reply_text: short(text),
        class_id,
        method_id,
    }
    .into()
}

pub fn close_connection(code: u16, text: &str, (class_id, method_id): (u16, u16)) -> Method<'_> {
    ConnectionClose {
        reply_code: code,
        reply_text: short(text),
        class_id,
        method_id,
    }
    .into()
}

/// Decodes a session's output, which must consist of complete frames.
pub fn frames(mut out: &[u8]) -> Vec<Frame<'_>> {
    let mut found = Vec::new();
    while !out.is_empty() {
        let frame = parse_frame(out, 0)
            .expect("the session wrote an invalid frame")
            .expect("the session wrote an incomplete frame");
        out = &out[frame.wire_len()..];
        found.push(match frame.kind {
            FrameKind::Method => M(
                frame.channel,
                Method::decode(frame.payload).expect("the session writes methods"),
            ),
            FrameKind::Header => {
                let header = parse_content_header(frame.payload)
                    .expect("the session writes content headers");
                H(frame.channel, header.body_size, header.properties)
            }
            FrameKind::Body => B(frame.channel, frame.payload),
            FrameKind::Heartbeat => Beat,
        });
    }
    found
}

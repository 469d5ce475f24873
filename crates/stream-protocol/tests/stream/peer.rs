//! A scripted client and a recording host.

use warren_model::command::QueueLocation;
use warren_model::{QueueId, Refusal, ShardId};
use warren_session_host::{
    AdmissionError, AdmissionErrorKind, Credentials, Identity, LoginError, NoLease,
    ProtocolSession as _,
};
use warren_stream_protocol::{
    Config, Filter, Host, Permission, Phase, PublishedEntry, Request, Resource, ResponseCode,
    Session, Start, StreamKey, SubscriptionKey,
};

pub const LOG: StreamKey = StreamKey {
    id: QueueId(1),
    location: QueueLocation::Shard(ShardId(0)),
};
pub const FRAME_MAX: u32 = 4096;

/// Builds a frame field by field.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame(pub Vec<u8>);

impl Frame {
    pub fn new(key: u16) -> Self {
        Self(Vec::new()).u16(key).u16(1)
    }

    /// Starts a request with correlation id 7.
    pub fn request(key: u16) -> Self {
        Self::new(key).u32(7)
    }

    pub fn response(key: u16, code: u16) -> Self {
        Self::request(key | 0x8000).u16(code)
    }

    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub fn u8(self, value: u8) -> Self {
        self.raw(&[value])
    }

    pub fn u16(self, value: u16) -> Self {
        self.raw(&value.to_be_bytes())
    }

    pub fn u32(self, value: u32) -> Self {
        self.raw(&value.to_be_bytes())
    }

    pub fn u64(self, value: u64) -> Self {
        self.raw(&value.to_be_bytes())
    }

    pub fn text(self, text: &str) -> Self {
        self.u16(text.len() as u16).raw(text.as_bytes())
    }

    pub fn bytes(self, bytes: &[u8]) -> Self {
        self.u32(bytes.len() as u32).raw(bytes)
    }

    pub fn pairs(self, pairs: &[(&str, &str)]) -> Self {
        let start = self.u32(pairs.len() as u32);
        pairs
            .iter()
            .fold(start, |frame, (name, value)| frame.text(name).text(value))
    }

    pub fn encode(&self) -> Vec<u8> {
        Self(Vec::new()).bytes(&self.0).0
    }
}

pub fn login(mechanism: &str, response: &[u8]) -> Frame {
    Frame::request(19).text(mechanism).bytes(response)
}

pub fn declare_publisher(id: u8, reference: &str) -> Frame {
    Frame::request(1).u8(id).text(reference).text("log")
}

pub fn publish(publisher: u8, ids: &[u64], body: &[u8]) -> Frame {
    let start = Frame::new(2).u8(publisher).u32(ids.len() as u32);
    ids.iter()
        .fold(start, |frame, id| frame.u64(*id).bytes(body))
}

pub fn subscribe(id: u8, credit: u16, properties: &[(&str, &str)]) -> Frame {
    Frame::request(7)
        .u8(id)
        .text("log")
        .u16(1)
        .u16(credit)
        .pairs(properties)
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    Authenticate,
    Reauthenticate(Vec<QueueId>),
    Request(u64, Request),
    Publish(u64, Vec<u64>),
    Start(SubscriptionKey, Start, Option<Filter>),
    Stop(SubscriptionKey),
    Join(SubscriptionKey, Option<u32>),
    StepDown(SubscriptionKey),
    Leave(SubscriptionKey),
}

#[derive(Default)]
pub struct TestHost {
    pub calls: Vec<Call>,
    pub now_ms: u64,
    pub has_alarm: bool,
    pub is_short_of_space: bool,
    pub is_read_only: bool,
    pub awaits_backend: bool,
}

impl Identity for TestHost {
    fn accepts_certificate(&self, _: &str) -> bool {
        false
    }

    fn authenticate(&mut self, _: Credentials<'_>) -> Option<Result<(), LoginError>> {
        self.calls.push(Call::Authenticate);
        None
    }

    fn reauthenticate(&mut self, _: Credentials<'_>, in_use: Vec<QueueId>) {
        self.calls.push(Call::Reauthenticate(in_use));
    }

    fn update_secret(&mut self, _: u16, _: u64, _: &[u8], _: Vec<QueueId>) -> bool {
        unreachable!("the stream protocol renews with a new login");
    }

    fn adopt(&mut self) -> &str {
        "guest"
    }

    fn has_open_questions(&self) -> bool {
        self.awaits_backend
    }

    fn open_vhost(&mut self, vhost: &str) -> Result<(), AdmissionError> {
        (vhost == "/")
            .then_some(())
            .ok_or(AdmissionErrorKind::UnknownVhost.with_text("no such vhost"))
    }

    fn open_channel(&mut self, _: usize) -> Result<(), Refusal> {
        unreachable!("the stream protocol has no channels");
    }
}

impl Host for TestHost {
    fn identity(&mut self) -> &mut impl Identity {
        self
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn may_look_up(&mut self) -> Result<bool, NoLease> {
        Ok(true)
    }

    fn knows_permissions(&mut self, _: &[Resource<'_>]) -> bool {
        !self.awaits_backend
    }

    fn check_super_stream(&self, _: &str, _: Permission) -> Result<(), ResponseCode> {
        Ok(())
    }

    fn find_stream(&self, name: &str, permission: Permission) -> Result<StreamKey, ResponseCode> {
        if self.is_read_only && permission == Permission::Write {
            return Err(ResponseCode::AccessRefused);
        }
        (name == "log")
            .then_some(LOG)
            .ok_or(ResponseCode::StreamNotFound)
    }

    fn watch_stream(&mut self, _: StreamKey) {}

    fn partitions(&self, _: &str) -> Result<Vec<String>, ResponseCode> {
        Ok(vec!["other".repeat(50), "log".into()])
    }

    fn route(&self, _: &str, _: &str) -> Result<Vec<String>, ResponseCode> {
        Err(ResponseCode::StreamNotFound)
    }

    fn request(&mut self, ticket: u64, request: Request) {
        self.calls.push(Call::Request(ticket, request));
    }

    fn may_publish(&self, _: StreamKey, is_deduplicated: bool) -> bool {
        !(self.has_alarm || is_deduplicated && self.is_short_of_space)
    }

    fn publish(&mut self, ticket: u64, _: StreamKey, _: &str, entries: &[PublishedEntry<'_>]) {
        let ids = entries.iter().map(|entry| entry.publishing_id);
        self.calls.push(Call::Publish(ticket, ids.collect()));
    }

    fn start_reading(
        &mut self,
        key: SubscriptionKey,
        _: StreamKey,
        start: Start,
        filter: Option<Filter>,
    ) {
        self.calls.push(Call::Start(key, start, filter));
    }

    fn stop_reading(&mut self, key: SubscriptionKey) {
        self.calls.push(Call::Stop(key));
    }

    fn join_group(&mut self, key: SubscriptionKey, _: StreamKey, _: &str, partition: Option<u32>) {
        self.calls.push(Call::Join(key, partition));
    }

    fn step_down(&mut self, key: SubscriptionKey) {
        self.calls.push(Call::StepDown(key));
    }

    fn leave_group(&mut self, key: SubscriptionKey) {
        self.calls.push(Call::Leave(key));
    }
}

pub struct Peer {
    pub session: Session,
    pub host: TestHost,
    /// Input that the session has not consumed.
    pub unread: Vec<u8>,
}

impl Peer {
    pub fn connect() -> Self {
        let config = Config {
            properties: vec![("version".into(), "4.3.0".into())],
            advertised_host: "balancer".into(),
            advertised_port: 5552,
            initial_frame_max: 512,
            frame_max: 1 << 20,
            heartbeat_s: 60,
            message_max: 2000,
            certificate_user: None,
        };
        Self {
            session: Session::new(config),
            host: TestHost::default(),
            unread: Vec::new(),
        }
    }

    pub fn logged_in() -> Self {
        Self::logged_in_with(&[])
    }

    fn logged_in_with(properties: &[(&str, &str)]) -> Self {
        let mut peer = Self::connect();
        peer.send(&Frame::request(17).pairs(properties));
        peer.send(&login("PLAIN", b"\0guest\0guest"));
        peer.session.complete_login(Ok(()), &mut peer.host);
        peer.send(&Frame::new(20).u32(FRAME_MAX).u32(0));
        peer.calls();
        peer
    }

    pub fn open() -> Self {
        Self::open_with(&[])
    }

    /// Opens a connection of a client with these peer properties.
    pub fn open_with(properties: &[(&str, &str)]) -> Self {
        let mut peer = Self::logged_in_with(properties);
        peer.send(&Frame::request(21).text("/"));
        assert_eq!(peer.session.phase(), Phase::Running);
        peer
    }

    /// Sends a frame and returns all output so far.
    pub fn send(&mut self, frame: &Frame) -> Vec<Frame> {
        self.send_bytes(&frame.encode())
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) -> Vec<Frame> {
        self.unread.extend_from_slice(bytes);
        let used = self.session.input(&self.unread, &mut self.host);
        self.unread.drain(..used);
        self.frames()
    }

    /// Takes the output, which must consist of complete frames.
    pub fn frames(&mut self) -> Vec<Frame> {
        let out = std::mem::take(self.session.out());
        let (mut rest, mut frames) = (&out[..], Vec::new());
        while !rest.is_empty() {
            let (size, body) = rest.split_first_chunk().unwrap();
            let frame;
            (frame, rest) = body.split_at(u32::from_be_bytes(*size) as usize);
            frames.push(Frame(frame.to_vec()));
        }
        frames
    }

    pub fn calls(&mut self) -> Vec<Call> {
        std::mem::take(&mut self.host.calls)
    }

    /// Returns the ticket of the only call since the last check.
    pub fn ticket(&mut self) -> u64 {
        let [Call::Request(ticket, _) | Call::Publish(ticket, _)] = self.calls()[..] else {
            panic!("expected one request or publish");
        };
        ticket
    }

    /// Subscribes with id 3 and completes the subscription.
    pub fn subscribe(&mut self, credit: u16, properties: &[(&str, &str)]) -> SubscriptionKey {
        assert_eq!(self.send(&subscribe(3, credit, properties)), []);
        let Some(&(Call::Start(key, ..) | Call::Join(key, _))) = self.host.calls.last() else {
            panic!("{:?}", self.host.calls);
        };
        self.session.subscribed(key, Ok(()), &mut self.host);
        assert_eq!(self.frames(), [Frame::response(7, 1)]);
        key
    }
}

/// Returns the code of the Close frame that is the only output.
pub fn close_code(frames: &[Frame]) -> u16 {
    let [Frame(frame)] = frames else {
        panic!("{frames:?}")
    };
    assert_eq!(frame[..2], [0, 22]);
    u16::from_be_bytes([frame[8], frame[9]])
}

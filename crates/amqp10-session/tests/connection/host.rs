//! A fake `Host` that records the connection's calls, and panics if one breaks the host's contract.
//!
//! Names decide the results. Queues exist unless their name starts with `missing`, `new` or `amq.`;
//! the queue `stream` is a stream. For exchanges, see [`FakeHost::publish`].

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination, QueueLocation};
use warren_model::mqtt::Store;
use warren_model::{
    Command, CommandOutcome, Incarnation, NodeId, QueueId, QueueRef, Refusal, SessionId,
    Settlement, ShardId,
};
use warren_session_host::{
    AdmissionError, AdmissionErrorKind, Consuming, Credentials, DeclareCheck, Host, HostReply,
    HostRequest, Identity, LinkFlow, LoginError, Modification, NoLease, Publish, PublishStatus,
    Publishing, QueueDescription, Topology,
};

pub const QUEUE: QueueRef = QueueRef {
    id: QueueId(7),
    location: QueueLocation::Shard(ShardId(0)),
};

#[derive(Default, Debug)]
pub struct Consumer {
    pub flow: LinkFlow,
    pub held: BTreeSet<u64>,
    pub is_timed_out: bool,
    pub takes_replies: bool,
}

#[derive(Default)]
pub struct FakeHost {
    /// The calls about consumers.
    pub calls: Vec<String>,
    /// The routing key and the body of each publish.
    pub published: Vec<(String, Vec<u8>)>,
    /// The channel and the sequence number of each outcome that is due.
    pub outcomes: VecDeque<(u16, u64)>,
    pub requests: VecDeque<(u16, u64, HostRequest)>,
    pub consumers: BTreeMap<u32, Consumer>,
    pub declared: BTreeSet<String>,
    pub watches: usize,
    pub byte_credit: u64,
    /// Whether publishes get `Busy`.
    pub is_busy: bool,
    /// Whether buffered publishes are exempt from that.
    pub is_buffer_alarm: bool,
    pub lacks_lease: bool,
    /// Whether permissions are unknown until the next `Authorize`.
    pub must_ask: bool,
    pub is_forbidden: bool,
    has_question: Cell<bool>,
    names: u32,
}

impl FakeHost {
    /// Applies a request, and returns its successful reply.
    pub fn execute(&mut self, request: &HostRequest) -> HostReply {
        match request {
            HostRequest::Propose(Command::DeclareQueue(queue)) => {
                HostReply::Outcome(CommandOutcome::Queue {
                    id: QUEUE.id,
                    location: QUEUE.location,
                    created: self.declared.insert(queue.name.clone()),
                })
            }
            HostRequest::Propose(_) => HostReply::Outcome(CommandOutcome::Done),
            HostRequest::DeleteTemporary(name) => {
                self.declared.remove(name);
                HostReply::Done
            }
            HostRequest::Count(_)
            | HostRequest::EarlyCount(_)
            | HostRequest::FindReplyAddress(_) => HostReply::Counts {
                messages: 0,
                consumers: 0,
            },
            HostRequest::Authorize => {
                self.must_ask = false;
                self.has_question.set(false);
                HostReply::Done
            }
            _ => HostReply::Done,
        }
    }

    pub fn take_calls(&mut self) -> String {
        std::mem::take(&mut self.calls).join("; ")
    }

    fn permission(&self) -> Result<(), Refusal> {
        self.has_question.set(self.must_ask);
        match self.must_ask || self.is_forbidden {
            true => Err(Refusal::access_refused("access refused")),
            false => Ok(()),
        }
    }

    fn consumer(&mut self, number: u32) -> &mut Consumer {
        self.consumers.get_mut(&number).expect("a known consumer")
    }

    fn take_back(&mut self, consumer: u32, position: u64, action: &str) {
        assert!(
            self.consumer(consumer).held.remove(&position),
            "{position} is not held"
        );
        self.calls.push(format!("{action} {position}"));
    }

    fn remove(&mut self, consumer: u32, action: &str) {
        self.consumers.remove(&consumer).expect("one release");
        self.calls.push(format!("{action} {consumer}"));
    }
}

impl Host for FakeHost {
    fn identity(&mut self) -> &mut impl Identity {
        self
    }
    fn topology(&mut self) -> &mut impl Topology {
        self
    }
    fn now_ms(&self) -> u64 {
        0
    }
    fn session(&self) -> SessionId {
        SessionId {
            node: NodeId(1),
            incarnation: Incarnation(1),
            number: 1,
        }
    }
    fn unique_name_suffix(&mut self) -> String {
        self.names += 1;
        format!("{:022}", self.names)
    }
    fn may_look_up(&mut self) -> Result<bool, NoLease> {
        Ok(!self.lacks_lease)
    }
    fn request(&mut self, channel: u16, id: u64, request: HostRequest) {
        if let HostRequest::Consume { consumer, .. } = request {
            self.consumers.insert(consumer, Consumer::default());
        }
        self.requests.push_back((channel, id, request));
    }
}

impl Identity for FakeHost {
    fn accepts_certificate(&self, _: &str) -> bool {
        true
    }
    fn accepts_anonymous(&self) -> bool {
        true
    }
    fn authenticate(&mut self, credentials: Credentials<'_>) -> Option<Result<(), LoginError>> {
        match credentials {
            Credentials::Password { user: b"slow", .. } => None,
            Credentials::Password { password, .. } if password != b"secret" => {
                Some(Err(LoginError::Credentials("wrong password".into())))
            }
            _ => Some(Ok(())),
        }
    }
    fn reauthenticate(&mut self, _: Credentials<'_>, _: Vec<QueueId>) {
        unreachable!("AMQP 1.0 has one login per connection");
    }
    fn update_secret(&mut self, channel: u16, id: u64, _: &[u8], _: Vec<QueueId>) -> bool {
        self.requests.push_back((channel, id, HostRequest::Fence));
        true
    }
    fn adopt(&mut self) -> &str {
        "guest"
    }
    fn has_open_questions(&self) -> bool {
        self.has_question.get()
    }
    fn open_vhost(&mut self, vhost: &str) -> Result<(), AdmissionError> {
        let kind = match vhost {
            "missing" => AdmissionErrorKind::UnknownVhost,
            "full" => AdmissionErrorKind::ConnectionLimit,
            _ if self.permission().is_err() => AdmissionErrorKind::Forbidden,
            _ => return Ok(()),
        };
        Err(kind.with_text("the same text for each kind: not found"))
    }
    fn open_channel(&mut self, _: usize) -> Result<(), Refusal> {
        Ok(())
    }
}

impl Topology for FakeHost {
    fn check_exchange(&self, _: &DeclareExchange) -> DeclareCheck {
        DeclareCheck::New
    }
    fn find_exchange(&self, _: &str) -> Result<(), Refusal> {
        Ok(())
    }
    fn check_exchange_deletion(&self, _: &str) -> Result<(), Refusal> {
        Ok(())
    }
    fn check_queue(&self, _: &DeclareQueue) -> DeclareCheck {
        DeclareCheck::New
    }
    fn check_any_permission(&self, _: &str) -> Result<(), Refusal> {
        self.permission()
    }
    fn check_read_permission(&self, _: &str) -> Result<(), Refusal> {
        self.permission()
    }
    fn check_configure_permission(&self, _: &str) -> Result<(), Refusal> {
        self.permission()
    }
    fn check_write_permission(&self, _: &Destination) -> Result<(), Refusal> {
        self.permission()
    }
    fn check_publishable(&self, _: &str) -> Result<(), Refusal> {
        Ok(())
    }
    fn check_consumer(&self, _: &str, _: &[u8]) -> Result<(), Refusal> {
        Ok(())
    }
    fn find_queue(&self, name: &str) -> Result<QueueRef, Refusal> {
        let is_special = ["missing", "new", "amq."]
            .iter()
            .any(|p| name.starts_with(p));
        match !is_special || self.declared.contains(name) {
            true => Ok(QUEUE),
            false => Err(Refusal::not_found(format!("no queue '{name}'"))),
        }
    }
    fn describe_queue(&self, name: &str) -> Option<QueueDescription> {
        Some(QueueDescription {
            queue: self.find_queue(name).ok()?,
            kind: if name == "stream" { "stream" } else { "quorum" },
            durable: true,
            auto_delete: false,
            exclusive: false,
            arguments: Vec::new(),
            leader: None,
            replicas: Vec::new(),
        })
    }
    fn binding_arguments(&self, _: &Binding) -> Result<Vec<Vec<u8>>, Refusal> {
        Ok(Vec::new())
    }
    fn is_locked_elsewhere(&self, _: &str) -> bool {
        false
    }
    fn may_expire(&self, _: &str) -> bool {
        false
    }
    fn is_exchange_known_everywhere(&self, _: &str) -> bool {
        true
    }
    fn is_queue_known_everywhere(&self, _: &str) -> bool {
        true
    }
    fn check_bind(&self, _: &Binding) -> DeclareCheck {
        DeclareCheck::New
    }
    fn check_unbind(&self, _: &Binding) -> DeclareCheck {
        DeclareCheck::New
    }
    fn choose_queue_location(&mut self, _: &DeclareQueue) -> QueueLocation {
        QUEUE.location
    }
}

impl Publishing for FakeHost {
    fn can_buffer_content(&mut self, _: bool) -> bool {
        !self.is_busy || self.is_buffer_alarm
    }
    fn may_impersonate(&self) -> bool {
        false
    }
    fn publish(&mut self, publish: &Publish<'_>) -> PublishStatus {
        if self.lacks_lease || (self.is_busy && !(self.is_buffer_alarm && publish.was_buffered)) {
            return PublishStatus::Busy;
        }
        let queues = match (self.permission(), publish.exchange) {
            (Err(refusal), _) => return PublishStatus::Refused(refusal),
            (_, b"void") => return PublishStatus::Unroutable,
            (_, b"deleted") => return PublishStatus::Refused(Refusal::not_found("no exchange")),
            (_, b"down") => return PublishStatus::Unavailable("no lease".into()),
            (_, b"fan") => 2,
            (_, _) => 1,
        };
        let key = String::from_utf8_lossy(publish.routing_key).into_owned();
        self.published.push((key, publish.body.to_vec()));
        let tag = publish.sequence.map(|sequence| (publish.channel, sequence));
        self.outcomes.extend((0..queues).filter_map(|_| tag));
        PublishStatus::Routed(queues)
    }
    fn store(&mut self, store: Store, _: &[u8], publish: &Publish<'_>) -> PublishStatus {
        if self.lacks_lease || (self.is_busy && store == Store::Retained) {
            return PublishStatus::Busy;
        }
        self.outcomes
            .push_back((publish.channel, publish.sequence.unwrap()));
        PublishStatus::Routed(1)
    }
    fn stage(&mut self, _: &Publish<'_>, _: bool) -> PublishStatus {
        unreachable!("no transactions")
    }
    fn roll_back(&mut self, _: u16) {}
}

impl Consuming for FakeHost {
    fn settle(&mut self, consumer: u32, position: u64, settlement: Settlement) {
        self.take_back(consumer, position, &format!("{settlement:?}"));
    }
    fn modify(&mut self, consumer: u32, position: u64, change: &Modification<'_>) {
        let flags = (
            change.failed,
            change.undeliverable,
            !change.annotations.is_empty(),
        );
        self.take_back(consumer, position, &format!("Modify{flags:?}"));
    }
    fn set_link_credit(&mut self, consumer: u32, flow: LinkFlow) {
        self.consumer(consumer).flow = flow;
    }
    fn resume_link(&mut self, consumer: u32) {
        self.consumer(consumer).is_timed_out = false;
    }
    fn release(&mut self, consumer: u32) {
        self.remove(consumer, "release");
    }
    fn detach_link(&mut self, consumer: u32) {
        self.remove(consumer, "detach");
    }
    fn watch_queue(&mut self, _: QueueId) {
        self.watches += 1;
    }
    fn unwatch_queue(&mut self, _: QueueId) {
        self.watches -= 1;
    }
    fn credit(&mut self, _: u32, bytes: u32) {
        self.byte_credit += u64::from(bytes);
    }
    fn unacked_max(&self, _: usize) -> u32 {
        u32::MAX
    }
    fn grant(&mut self, _: u32, _: u32) {}
    fn set_needs_permits(&mut self, _: u32, _: bool) {}
    fn forget(&mut self, _: u32) {}
    fn open_reply_address(&mut self, consumer: u32) -> String {
        self.consumers.entry(consumer).or_default().takes_replies = true;
        format!("amq.rabbitmq.reply-to.{consumer}")
    }
    fn consumed_queues(&self) -> Vec<QueueId> {
        Vec::new()
    }
    fn review_access(&mut self) -> Result<Vec<u32>, Refusal> {
        Ok(self
            .consumers
            .keys()
            .copied()
            .filter(|_| self.is_forbidden)
            .collect())
    }
}

//! A fake `Host` that records the session's calls and queues its requests for the test to complete.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination, QueueLocation};
use warren_model::{
    CommandOutcome, Incarnation, NodeId, QueueId, QueueRef, Refusal, SessionId, Settlement, ShardId,
};
use warren_session_host::{
    AdmissionError, AdmissionErrorKind, Consuming, Credentials, DeclareCheck, Host, HostRequest,
    Identity, LoginError, NoLease, Publish, PublishStatus, Publishing, QueueDescription, Topology,
};

/// A recorded call from the session to the host.
#[derive(Clone, PartialEq, Debug)]
pub enum Call {
    Publish {
        channel: u16,
        sequence: Option<u64>,
        exchange: Vec<u8>,
        key: Vec<u8>,
        properties: Vec<u8>,
        body: Vec<u8>,
    },
    Request(u16, HostRequest),
    Settle(u32, u64, Settlement),
    Credit(u32, u32),
    Grant(u32, u32),
    NeedsPermits(u32, bool),
    Release(u32),
    /// Channel and body.
    Stage(u16, Vec<u8>),
    RollBack(u16),
}

/// A host whose queues and exchanges are set up by the test. Names starting with `amq.` are
/// reserved. The exchange name determines the result of a publish.
#[derive(Default)]
pub struct FakeHost {
    pub calls: Vec<Call>,
    /// Consumers passed to `forget`.
    pub forgotten: Vec<u32>,
    /// Pending requests: channel, id, request.
    pub pending: VecDeque<(u16, u64, HostRequest)>,
    pub queues: BTreeMap<String, QueueRef>,
    pub locked: BTreeSet<String>,
    pub exchanges: BTreeSet<String>,
    pub bindings: Vec<Binding>,
    /// Number of publishes accepted or refused so far.
    pub offered: usize,
    /// Publishes, numbered like `offered`, that get `Busy` on their first attempt.
    pub defer_once: BTreeSet<usize>,
    /// Whether every publish gets `Busy`.
    pub defer_all: bool,
    /// Number of times that a publish got `Busy`.
    pub deferred: usize,
    /// Whether the test completes fences itself, like other requests.
    pub manual_fences: bool,
    /// Maximum number of open channels.
    pub channels_max: Option<usize>,
    uniques: u32,
    /// The user of the latest login.
    user: String,
    /// Whether there is no memory to buffer partial publishes.
    pub is_full: bool,
    /// Whether all queues have `x-expires`.
    pub queues_expire: bool,
    /// Whether the user may publish with another user's id.
    pub impersonates: bool,
    /// Whether other nodes may lag behind this node's routing table.
    pub is_ahead: bool,
    /// Whether lookups must wait.
    pub lacks_lease: bool,
    /// Whether the permissions on queues await an authorization backend.
    pub is_undecided: bool,
    /// Whether another node's failure could delete any object.
    pub depends_on_others: bool,
    /// Consumers whose queues the user may no longer read.
    pub revoked: Vec<u32>,
    /// The number of unacknowledged deliveries at which credit waits.
    pub unacked_max: Option<u32>,
}

impl FakeHost {
    /// The outcome of a publish to this exchange.
    fn route(exchange: &[u8]) -> PublishStatus {
        match exchange {
            b"fan" => PublishStatus::Routed(2),
            b"void" => PublishStatus::Unroutable,
            b"missing" => {
                PublishStatus::Refused(Refusal::not_found("no exchange 'missing' in vhost '/'"))
            }
            b"internal" => PublishStatus::Refused(Refusal::access_refused(
                "cannot publish to internal exchange 'internal' in vhost '/'",
            )),
            b"down" => PublishStatus::Unavailable("no routing now".into()),
            _ => PublishStatus::Routed(1),
        }
    }
}

pub fn wrong_password() -> LoginError {
    LoginError::Credentials("wrong password".into())
}

pub fn queue_ref(id: u64) -> QueueRef {
    QueueRef {
        id: QueueId(id),
        location: QueueLocation::Shard(ShardId(id as u16)),
    }
}

pub fn session_id() -> SessionId {
    SessionId {
        node: NodeId(7),
        incarnation: Incarnation(1),
        number: 9,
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
        session_id()
    }

    fn unique_name_suffix(&mut self) -> String {
        self.uniques += 1;
        format!("{:022}", self.uniques)
    }

    fn may_look_up(&mut self) -> Result<bool, NoLease> {
        Ok(!self.lacks_lease)
    }

    fn request(&mut self, channel: u16, id: u64, request: HostRequest) {
        self.calls.push(Call::Request(channel, request.clone()));
        self.pending.push_back((channel, id, request));
    }
}

impl Identity for FakeHost {
    fn accepts_certificate(&self, user: &str) -> bool {
        user == "CN=known"
    }

    fn authenticate(&mut self, credentials: Credentials<'_>) -> Option<Result<(), LoginError>> {
        let (user, is_valid) = match credentials {
            Credentials::Password { user, password } => {
                (user, (user, password) == (b"guest", b"secret"))
            }
            Credentials::Certificate(user) => (user.as_bytes(), self.accepts_certificate(user)),
            Credentials::Anonymous => unreachable!("AMQP 0-9-1 offers no anonymous login"),
        };
        self.user = String::from_utf8_lossy(user).into_owned();
        (user != b"slow").then(|| is_valid.ok_or_else(wrong_password))
    }

    fn reauthenticate(&mut self, _: Credentials<'_>, _: Vec<QueueId>) {
        unreachable!("AMQP 0-9-1 has one login per connection");
    }

    fn update_secret(&mut self, _: u16, _: u64, _: &[u8], _: Vec<QueueId>) -> bool {
        false
    }

    fn adopt(&mut self) -> &str {
        &self.user
    }

    fn has_open_questions(&self) -> bool {
        self.is_undecided
    }

    fn open_vhost(&mut self, vhost: &str) -> Result<(), AdmissionError> {
        match vhost {
            "/" => Ok(()),
            "forbidden" => Err(AdmissionErrorKind::Forbidden.with_text(format!(
                "access to vhost 'forbidden' refused for user '{}'",
                self.user
            ))),
            _ => {
                Err(AdmissionErrorKind::UnknownVhost.with_text(format!("vhost {vhost} not found")))
            }
        }
    }

    fn open_channel(&mut self, open: usize) -> Result<(), Refusal> {
        match self.channels_max {
            Some(most) if open >= most => {
                Err(Refusal::new(530, format!("{open} channels are open")))
            }
            Some(_) | None => Ok(()),
        }
    }
}

impl Topology for FakeHost {
    fn check_exchange(&self, command: &DeclareExchange) -> DeclareCheck {
        if command.name.is_empty() {
            return DeclareCheck::Refused(Refusal::access_refused(
                "operation not permitted on the default exchange",
            ));
        }
        if self.exchanges.contains(&command.name) {
            DeclareCheck::Equivalent(CommandOutcome::Done)
        } else {
            DeclareCheck::New
        }
    }

    fn find_exchange(&self, name: &str) -> Result<(), Refusal> {
        if self.exchanges.contains(name) {
            Ok(())
        } else {
            Err(Refusal::not_found(format!(
                "no exchange '{name}' in vhost '/'"
            )))
        }
    }

    fn check_exchange_deletion(&self, _: &str) -> Result<(), Refusal> {
        Ok(())
    }

    fn check_write_permission(&self, _: &Destination) -> Result<(), Refusal> {
        unreachable!("AMQP 0-9-1 names an exchange only in a publish");
    }

    fn check_publishable(&self, _: &str) -> Result<(), Refusal> {
        unreachable!("AMQP 0-9-1 names an exchange only in a publish");
    }

    fn describe_queue(&self, name: &str) -> Option<QueueDescription> {
        Some(QueueDescription {
            queue: *self.queues.get(name)?,
            kind: "classic",
            durable: true,
            auto_delete: false,
            exclusive: false,
            arguments: Vec::new(),
            leader: None,
            replicas: Vec::new(),
        })
    }

    fn depends_on_other_nodes(&self, _: &Destination) -> bool {
        self.depends_on_others
    }

    fn binding_arguments(&self, _: &Binding) -> Result<Vec<Vec<u8>>, Refusal> {
        unreachable!("AMQP 0-9-1 cannot list bindings");
    }

    fn check_queue(&self, command: &DeclareQueue) -> DeclareCheck {
        if self.is_undecided {
            return DeclareCheck::Refused(Refusal::access_refused("undecided"));
        }
        if command.name.starts_with("amq.") && !command.server_named {
            return DeclareCheck::Refused(Refusal::access_refused(format!(
                "queue name '{}' contains reserved prefix 'amq.*'",
                command.name
            )));
        }
        match self.queues.get(&command.name) {
            Some(queue) => DeclareCheck::Equivalent(CommandOutcome::Queue {
                id: queue.id,
                location: queue.location,
                created: false,
            }),
            None => DeclareCheck::New,
        }
    }

    fn check_any_permission(&self, queue: &str) -> Result<(), Refusal> {
        self.check_configure_permission(queue)
    }

    fn check_read_permission(&self, queue: &str) -> Result<(), Refusal> {
        self.check_configure_permission(queue)
    }

    fn check_configure_permission(&self, queue: &str) -> Result<(), Refusal> {
        if self.is_undecided || queue.starts_with("secret") {
            return Err(Refusal::access_refused(format!(
                "access to queue '{queue}' in vhost '/' refused for user 'guest'"
            )));
        }
        Ok(())
    }

    fn check_consumer(&self, queue: &str, arguments: &[u8]) -> Result<(), Refusal> {
        if arguments.is_empty() {
            return Ok(());
        }
        Err(Refusal::precondition_failed(format!(
            "invalid arg for {queue}"
        )))
    }

    fn find_queue(&self, name: &str) -> Result<QueueRef, Refusal> {
        if self.locked.contains(name) {
            return Err(Refusal::resource_locked(format!(
                "cannot obtain exclusive access to locked queue '{name}' in vhost '/'"
            )));
        }
        self.queues
            .get(name)
            .copied()
            .ok_or_else(|| Refusal::not_found(format!("no queue '{name}' in vhost '/'")))
    }

    fn is_locked_elsewhere(&self, _: &str) -> bool {
        false
    }

    fn may_expire(&self, _: &str) -> bool {
        self.queues_expire
    }

    fn is_exchange_known_everywhere(&self, _: &str) -> bool {
        !self.is_ahead
    }

    fn is_queue_known_everywhere(&self, _: &str) -> bool {
        !self.is_ahead
    }

    fn check_bind(&self, command: &Binding) -> DeclareCheck {
        if command.source.is_empty() {
            return DeclareCheck::Refused(Refusal::access_refused(
                "operation not permitted on the default exchange",
            ));
        }
        if let Destination::Queue(name) = &command.destination
            && !self.queues.contains_key(name)
        {
            return DeclareCheck::Refused(Refusal::not_found(format!(
                "no queue '{name}' in vhost '/'"
            )));
        }
        if self.bindings.contains(command) {
            DeclareCheck::Equivalent(CommandOutcome::Done)
        } else {
            DeclareCheck::New
        }
    }

    fn check_unbind(&self, command: &Binding) -> DeclareCheck {
        if self.bindings.contains(command) {
            DeclareCheck::New
        } else {
            DeclareCheck::Equivalent(CommandOutcome::Done)
        }
    }

    fn choose_queue_location(&mut self, queue: &DeclareQueue) -> QueueLocation {
        self.uniques += 1;
        QueueLocation::Shard(ShardId((queue.name.len() + self.uniques as usize) as u16))
    }
}

impl Publishing for FakeHost {
    fn can_buffer_content(&mut self, _: bool) -> bool {
        !self.is_full
    }

    fn may_impersonate(&self) -> bool {
        self.impersonates
    }

    fn publish(&mut self, p: &Publish<'_>) -> PublishStatus {
        if self.defer_all || self.defer_once.remove(&self.offered) {
            self.deferred += 1;
            return PublishStatus::Busy;
        }
        self.offered += 1;
        self.calls.push(Call::Publish {
            channel: p.channel,
            sequence: p.sequence,
            exchange: p.exchange.to_vec(),
            key: p.routing_key.to_vec(),
            properties: p.properties.to_vec(),
            body: p.body.to_vec(),
        });
        Self::route(p.exchange)
    }

    fn stage(&mut self, p: &Publish<'_>, _: bool) -> PublishStatus {
        if self.defer_all {
            return PublishStatus::Busy;
        }
        self.calls.push(Call::Stage(p.channel, p.body.to_vec()));
        Self::route(p.exchange)
    }

    fn roll_back(&mut self, channel: u16) {
        self.calls.push(Call::RollBack(channel));
    }
}

impl Consuming for FakeHost {
    fn consumed_queues(&self) -> Vec<QueueId> {
        Vec::new()
    }

    fn open_reply_address(&mut self, consumer: u32) -> String {
        format!("amq.rabbitmq.reply-to.{consumer}")
    }

    fn review_access(&mut self) -> Result<Vec<u32>, Refusal> {
        Ok(self.revoked.clone())
    }

    fn settle(&mut self, consumer: u32, position: u64, settlement: Settlement) {
        self.calls
            .push(Call::Settle(consumer, position, settlement));
    }

    fn unacked_max(&self, _: usize) -> u32 {
        self.unacked_max.unwrap_or(u32::MAX)
    }

    fn credit(&mut self, consumer: u32, bytes: u32) {
        self.calls.push(Call::Credit(consumer, bytes));
    }

    fn grant(&mut self, consumer: u32, count: u32) {
        self.calls.push(Call::Grant(consumer, count));
    }

    fn set_needs_permits(&mut self, consumer: u32, needs_permits: bool) {
        self.calls.push(Call::NeedsPermits(consumer, needs_permits));
    }

    fn release(&mut self, consumer: u32) {
        self.calls.push(Call::Release(consumer));
    }

    fn forget(&mut self, consumer: u32) {
        self.forgotten.push(consumer);
    }

    fn set_link_credit(&mut self, _: u32, _: warren_session_host::LinkFlow) {
        unreachable!("AMQP 0-9-1 has no links")
    }

    fn modify(&mut self, _: u32, _: u64, _: &warren_session_host::Modification<'_>) {
        unreachable!("AMQP 0-9-1 has no links")
    }

    fn detach_link(&mut self, _: u32) {
        unreachable!("AMQP 0-9-1 has no links")
    }

    fn resume_link(&mut self, _: u32) {
        unreachable!("AMQP 0-9-1 has no links")
    }

    fn watch_queue(&mut self, _: QueueId) {
        unreachable!("AMQP 0-9-1 has no links")
    }

    fn unwatch_queue(&mut self, _: QueueId) {
        unreachable!("AMQP 0-9-1 has no links")
    }
}

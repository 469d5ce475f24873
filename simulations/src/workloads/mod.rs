//! Client workloads, one per module. Each client repeats one workload until the run stops.
//!
//! A queue or exchange name is either private to one client, which then knows its exact state, or
//! shared, so that clients conflict. State that a failure leaves unknown is never asserted on: a
//! client stops using a private name if a change to it got no response.

pub(crate) mod apply;
mod backup;
mod consume;
mod consumer_group;
mod contend;
mod freeze;
mod greedy;
mod hash;
mod history;
pub(crate) mod mqtt;
mod publish;
mod queues;
mod quota;
mod rounds;
pub(crate) mod rules;
pub(crate) mod shovel;
mod stomp;
mod stream;
pub(crate) mod tenants;
mod topology;
pub(crate) mod traffic;
mod unconfirmed;
pub(crate) mod undo;
mod vhost;

use crate::client::{Client, ClientError, DisconnectInjector};
use crate::cluster::Cluster;
use crate::coverage::Subject;
use crate::message::MessageId;
use crate::options::{ClientHabits, Options, pick};
use crate::oracle::Oracle;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use warren_model::FeatureLevel;

/// The kinds of client workload.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Workload {
    /// Declares, binds, unbinds and deletes private objects, and publishes through other nodes to
    /// verify each change.
    Topology,
    /// Publishes to the shared exchanges with confirms.
    Publish,
    /// Consumes from the shared queues.
    Consume,
    /// Joins and leaves a single active consumer group over the stream protocol.
    ConsumerGroup,
    /// Declares exclusive queues, disconnects, and reclaims their names through another connection.
    Exclusive,
    /// Publishes to a consistent-hash exchange and occasionally changes its bindings.
    Hash,
    /// Makes conflicting changes to a few names that all clients of this workload share.
    Contend,
    /// Counts, purges and conditionally deletes private queues that have a consumer.
    Inspect,
    /// Tests queue settings: TTLs, length limits, dead-lettering, priorities, consumer options,
    /// direct reply-to and transactions.
    Rules,
    /// Publishes repeated keys to private queues with deduplication.
    Deduplicate,
    /// Binds queues to an exchange with a history while messages are published to it.
    History,
    /// Publishes through a shovel, and checks that every confirmed message arrives.
    Shovel,
    /// Appends to a private stream with repeated publishing ids, and reads it.
    Stream,
    /// Fills and deletes private virtual hosts, while another node replaces them.
    Vhost,
    /// Publishes delayed messages to a private queue, and lists and cancels them.
    Cancel,
    /// Publishes to a private queue with message groups, and consumes from it.
    MessageGroups,
    /// Marks the end of a private queue, and polls until the earlier messages are finished.
    AwaitSettled,
    /// Changes the arguments of a private queue that has a backlog and consumers.
    Update,
    /// Creates backups while messages circulate between private queues, and restores them.
    Backup,
    /// Keeps a continuous backup, and compares each instant with an ordinary one.
    Follow,
    /// Undoes changes to private objects, and compares the nodes' routing histories.
    Undo,
    /// Applies, undoes and prunes private topologies while messages are published to them.
    Apply,
    /// Dead-letters messages of both AMQP versions from one private queue to another.
    DeadLetter,
    /// Detaches AMQP 1.0 links with unsettled deliveries, and relies on their credit in between.
    Detach,
    /// Uses the dynamic queues of AMQP 1.0 links, and checks that they end with their links.
    DynamicQueue,
    /// Consumes from auto-delete queues, which must outlast the silence of any node.
    Subscribe,
    /// Starts consumers of a private queue that stop reading, and later resume or disconnect.
    Freeze,
    /// Deletes and moves selected messages of a private queue.
    Select,
    /// Floods a queue in a private virtual host, which may have a byte limit, and consumes it late.
    Greedy,
    /// Tests MQTT's persistent sessions, shared subscriptions, retained values, takeovers and wills.
    MqttFleet,
    /// Sends to a private queue over STOMP with receipts, and acknowledges its messages.
    StompClient,
    /// Keeps messages circling between two private queues as dead letters, and counts their copies.
    RetryLoop,
    /// Publishes to a private queue with and without confirms, and acknowledges its messages late.
    Unconfirmed,
    /// Takes the messages of a private queue that has a delivery rate, and lists those that it holds.
    Throttle,
    /// Saturates the publish rate of a private virtual host from all nodes.
    Quota,
    /// Exhausts the memory or disks of small nodes with one feature after another.
    Hoarder,
    /// Sends a few messages through the node with this number, and must never be disturbed.
    Modest(usize),
}

impl Workload {
    /// All workloads that can run beside any other, and under faults.
    pub const ALL: [Self; 34] = [
        Self::Topology,
        Self::Publish,
        Self::Consume,
        Self::ConsumerGroup,
        Self::Exclusive,
        Self::Hash,
        Self::Contend,
        Self::Inspect,
        Self::Rules,
        Self::Deduplicate,
        Self::History,
        Self::Shovel,
        Self::Stream,
        Self::Vhost,
        Self::Cancel,
        Self::MessageGroups,
        Self::AwaitSettled,
        Self::Update,
        Self::Backup,
        Self::Follow,
        Self::Undo,
        Self::Apply,
        Self::DeadLetter,
        Self::Detach,
        Self::DynamicQueue,
        Self::Subscribe,
        Self::Freeze,
        Self::Select,
        Self::Greedy,
        Self::MqttFleet,
        Self::StompClient,
        Self::RetryLoop,
        Self::Unconfirmed,
        Self::Throttle,
    ];

    /// Returns the name used in output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Topology => "topology",
            Self::Publish => "publish",
            Self::Consume => "consume",
            Self::ConsumerGroup => "consumer-group",
            Self::Exclusive => "exclusive",
            Self::Hash => "hash",
            Self::Contend => "contend",
            Self::Inspect => "inspect",
            Self::Rules => "rules",
            Self::Deduplicate => "deduplicate",
            Self::History => "history",
            Self::Shovel => "shovel",
            Self::Stream => "stream",
            Self::Vhost => "vhost",
            Self::MessageGroups => "message-groups",
            Self::AwaitSettled => "await-settled",
            Self::Update => "update",
            Self::Cancel => "cancel",
            Self::Select => "select",
            Self::Backup => "backup",
            Self::Follow => "follow",
            Self::Undo => "undo",
            Self::Apply => "apply",
            Self::DeadLetter => "dead-letter",
            Self::Detach => "detach",
            Self::Subscribe => "subscribe",
            Self::Freeze => "freeze",
            Self::Greedy => "greedy",
            Self::DynamicQueue => "dynamic-queue",
            Self::MqttFleet => "mqtt",
            Self::StompClient => "stomp",
            Self::RetryLoop => "retry-loop",
            Self::Unconfirmed => "unconfirmed",
            Self::Throttle => "throttle",
            Self::Quota => "quota",
            Self::Hoarder => "hoarder",
            Self::Modest(_) => "modest",
        }
    }

    /// Returns the number of clients that the generator starts for the workload. Some workloads test
    /// the interplay of several clients, or need many rounds to cover their cases.
    pub(crate) fn clients(self) -> usize {
        if matches!(
            self,
            Self::ConsumerGroup | Self::Contend | Self::Rules | Self::MqttFleet
        ) {
            3
        } else {
            1 + usize::from(self == Self::MessageGroups)
        }
    }

    /// Returns whether the workload knows what an operation that loses data leaves.
    pub(crate) fn models_losses(self) -> bool {
        matches!(
            self,
            Self::Publish | Self::Consume | Self::Undo | Self::Follow
        )
    }

    pub(crate) fn needs_amqp10(self) -> bool {
        matches!(self, Self::DeadLetter | Self::Detach | Self::DynamicQueue)
    }
}

/// How a client receives messages from a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConsumeMode {
    /// A consumer with manual acks.
    ManualAck,
    /// A no-ack consumer.
    NoAck,
    /// `basic.get`, with and without acks.
    Get,
}

/// The state of one workload client: its options, its random stream and its access to the cluster.
pub(crate) struct WorkloadContext {
    pub(crate) oracle: Oracle,
    cluster: Cluster,
    pub(crate) host: String,
    pub(crate) rng: StdRng,
    workload: Workload,
    habits: ClientHabits,
    shovel_scenario: shovel::ShovelScenario,
    mqtt_role: mqtt::Role,
    small_nodes: Option<tenants::SmallNodes>,
    /// The level at which the run starts.
    first_level: warren_model::FeatureLevel,
}

/// Returns a client's name in the timeline.
pub(crate) fn host(client: usize) -> String {
    format!("c{}", client + 1)
}

impl WorkloadContext {
    pub(crate) fn new(options: &Options, client: usize, cluster: Cluster, oracle: Oracle) -> Self {
        let shovels = &options.habits.shovels;
        let roles = &options.habits.mqtt_roles;
        let first_role = options.draws().within("MQTT role", 0..roles.len());
        Self {
            oracle,
            cluster,
            host: host(client),
            rng: options.draws().stream(&format!("client {client}")),
            workload: options.workloads[client],
            habits: options.habits.clone(),
            shovel_scenario: shovels[client % shovels.len()],
            mqtt_role: roles[(first_role + client) % roles.len()],
            small_nodes: options.small_nodes,
            first_level: options.level,
        }
    }

    /// Waits for the working phase, then runs the client's workload until the run stops.
    pub(crate) async fn run(mut self) {
        while self.oracle.phase() < crate::oracle::Phase::Working {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        match self.workload {
            Workload::Topology => topology::run(&mut self).await,
            Workload::Publish => publish::run(&mut self).await,
            Workload::Consume => consume::run(&mut self).await,
            Workload::ConsumerGroup => consumer_group::run(&mut self).await,
            Workload::Exclusive => queues::exclusive::run(&mut self).await,
            Workload::Subscribe => queues::subscribe::run(&mut self).await,
            Workload::Freeze => freeze::run(&mut self).await,
            Workload::Greedy => greedy::run(&mut self).await,
            Workload::Quota => quota::run(&mut self).await,
            Workload::Hoarder => tenants::hoarder::run(&mut self).await,
            Workload::Modest(node) => tenants::modest::run(&mut self, node).await,
            Workload::Hash => hash::run(&mut self).await,
            Workload::Contend => contend::run(&mut self).await,
            Workload::Inspect => queues::inspect::run(&mut self).await,
            Workload::Rules => rules::run(&mut self).await,
            Workload::Deduplicate => queues::deduplicate::run(&mut self).await,
            Workload::History => history::run(&mut self).await,
            Workload::Shovel => shovel::run(&mut self).await,
            Workload::Stream => stream::run(&mut self).await,
            Workload::Vhost => vhost::run(&mut self).await,
            Workload::MessageGroups => queues::message_groups::run(&mut self).await,
            Workload::AwaitSettled => queues::await_settled::run(&mut self).await,
            Workload::Update => queues::update::run(&mut self).await,
            Workload::Select => queues::select::run(&mut self).await,
            Workload::Cancel => queues::cancel::run(&mut self).await,
            Workload::Undo => undo::run(&mut self).await,
            Workload::Apply => apply::run(&mut self).await,
            Workload::DeadLetter => queues::dead_letter::run(&mut self).await,
            Workload::RetryLoop => queues::retry_loop::run(&mut self).await,
            Workload::Unconfirmed => unconfirmed::run(&mut self).await,
            Workload::Throttle => queues::throttle::run(&mut self).await,
            Workload::Detach => queues::detach::run(&mut self).await,
            Workload::DynamicQueue => queues::dynamic_queue::run(&mut self).await,
            Workload::Backup => backup::run(&mut self).await,
            Workload::Follow => backup::follow::run(&mut self).await,
            Workload::MqttFleet => mqtt::run(&mut self).await,
            Workload::StompClient => stomp::run(&mut self).await,
        }
        self.oracle.client_done();
    }

    pub(crate) fn any_node(&mut self) -> usize {
        *pick(&mut self.rng, &self.cluster.client_nodes())
    }

    /// Returns a random node other than `node`, if the cluster has more than one.
    pub(crate) fn node_other_than(&mut self, node: usize) -> usize {
        let nodes = self.cluster.client_nodes();
        let position = nodes.iter().position(|other| *other == node).unwrap_or(0);
        nodes[(position + self.rng.random_range(1..nodes.len().max(2))) % nodes.len()]
    }

    /// Gives up a connection without closing it. In some runs its socket stays open, as it would if
    /// the client's host had lost power.
    pub(crate) fn abandon(&mut self, client: Client) {
        if self.habits.has_half_open_connections
            && self.oracle.phase() == crate::oracle::Phase::Working
            && self.rng.random_bool(0.5)
        {
            tokio::task::spawn_local(client.stay_half_open());
        }
    }

    pub(crate) fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        pick(&mut self.rng, from)
    }

    /// Picks a consume mode.
    pub(crate) fn consume_mode(&mut self) -> ConsumeMode {
        *pick(&mut self.rng, &self.habits.consume_modes)
    }

    /// Picks an exchange and routing key to publish to.
    pub(crate) fn target(&mut self) -> (&'static str, &'static str) {
        if self.habits.one_queue {
            return traffic::TO_ONE_QUEUE;
        }
        *self.pick(&traffic::TARGETS)
    }

    /// Picks a queue to consume from.
    pub(crate) fn source(&mut self) -> &'static str {
        if self.habits.one_queue {
            traffic::ONE_QUEUE
        } else if self.chance(0.15) {
            traffic::MEMORY_QUEUE
        } else {
            self.pick::<&str>(&traffic::QUEUES)
        }
    }

    /// Picks a consumer's processing time per message. Slow consumers keep messages in the queues
    /// long enough for faults to affect them.
    pub(crate) fn processing_time(&mut self) -> Duration {
        Duration::from_millis(*pick(&mut self.rng, &self.habits.processing_times_ms))
    }

    pub(crate) fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    pub(crate) async fn think(&mut self) {
        let micros = u64::try_from(self.habits.think.as_micros()).unwrap_or(u64::MAX);
        tokio::time::sleep(Duration::from_micros(self.rng.random_range(0..=micros))).await;
    }

    pub(crate) async fn connect_to(&mut self, node: usize) -> Result<Client, ClientError> {
        self.connect_in("/", node).await
    }

    async fn connect_in(&mut self, vhost: &str, node: usize) -> Result<Client, ClientError> {
        let disconnects =
            DisconnectInjector::new(self.rng.random(), self.habits.disconnect_probability);
        let (oracle, heartbeat_s) = (&self.oracle, self.habits.heartbeat_s);
        let client =
            Client::connect_in(vhost, oracle, &self.host, node, heartbeat_s, disconnects).await?;
        self.cover_workload();
        Ok(client)
    }

    /// Reports nacks from queues that have no length limit.
    fn report_nacks(&self, ids: &[MessageId]) {
        let (host, count) = (&self.host, ids.len());
        self.oracle
            .check_overload(format_args!("{host} had {count} publishes nacked"));
    }

    /// Counts the workload as covered, unless the cluster may still lack its features.
    fn cover_workload(&self) {
        if self.oracle.level() == FeatureLevel::NEWEST {
            self.oracle.cover(Subject::Workload(self.workload));
        }
    }

    /// Tries random nodes until a connection succeeds. Returns `None` once the run is stopping.
    pub(crate) async fn connect(&mut self) -> Option<Client> {
        while !self.oracle.is_stopping() {
            let node = self.any_node();
            if let Ok(client) = self.connect_to(node).await {
                return Some(client);
            }
            let pause = self.rng.random_range(20..300);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        None
    }

    /// Returns whether this run has AMQP 1.0 clients.
    pub(crate) fn uses_amqp10(&self) -> bool {
        self.habits.amqp10_share > 0.0
    }

    /// Keeps a connection, or replaces it with an AMQP 1.0 connection.
    pub(crate) async fn pick_protocol(&mut self, client: Client) -> Result<Client, ClientError> {
        match self.rng.random_bool(self.habits.amqp10_share) {
            true => client.switch_to_amqp10(self.rng.random()).await,
            false => Ok(client),
        }
    }

    /// Like [`Self::connect`], but the client may change the topology through a management link.
    pub(crate) async fn connect_for_topology(&mut self) -> Option<Client> {
        loop {
            let client = self.connect().await?;
            if let Ok(client) = self.pick_protocol(client).await {
                return Some(client);
            }
        }
    }

    /// Connects to a random node over AMQP 1.0.
    pub(crate) async fn connect_amqp10(&mut self) -> Result<Client, ClientError> {
        let node = self.any_node();
        if !Client::may_serve(&self.oracle, node) {
            return Err(ClientError::Disconnected);
        }
        let client = self.connect_to(node).await?;
        let client = client.switch_to_amqp10(self.rng.random()).await?;
        client
            .is_amqp10()
            .then_some(client)
            .ok_or(ClientError::Disconnected)
    }

    /// Decides whether a consumer replaces its link now.
    pub(crate) fn should_reattach(&mut self, client: &Client) -> bool {
        client.is_amqp10() && self.rng.random_bool(0.03)
    }

    /// Returns a random number in `0..end`.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.rng.random_range(0..end)
    }
}

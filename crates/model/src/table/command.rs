//! Commands that change the replicated routing table. They are the entries of the metadata log, so
//! their rkyv layout is a stored format.
//!
//! `arguments` fields hold the raw entries of an AMQP field table, without the length prefix, as
//! the client sent them. They have already been checked to be well formed. Names are UTF-8, and
//! routing and binding keys are arbitrary bytes; both are at most 255 bytes long.

use crate::definition::Definition;
use crate::ids::{Incarnation, NodeId, QueueId, SessionId, ShardId};
use crate::link::LinkChange;
use crate::ring::RingCommand;
use rkyv::{Archive, Deserialize, Serialize};

/// Maximum queues that one import may declare. Objects created by a log entry are numbered with 16
/// bits, and the entry's other commands need numbers too.
pub const IMPORTED_QUEUES_MAX: usize = 50_000;

/// A change to the replicated routing table.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// The first command of a cluster, which sets its identity and initial shard count. A second
    /// one is refused.
    BootstrapCluster {
        /// The cluster's identity, chosen at random by the bootstrap member.
        cluster: u128,
        /// Number of shards, at least 1.
        shards: u16,
    },
    /// Marks a node as up. Adds a new node, or updates the address and incarnation of a known one.
    NodeUp(NodeUp),
    /// Ends a node's incarnation after its lease has expired, and deletes its exclusive and
    /// non-durable queues.
    NodeDown {
        /// The node.
        node: NodeId,
        /// The incarnation that ended. The command is ignored if the node is up under a later one.
        incarnation: Incarnation,
    },
    /// Removes a node that has left permanently or was replaced.
    NodeForgotten {
        /// The node.
        node: NodeId,
    },
    /// Creates a virtual host with its pre-declared exchanges. Succeeds if it already exists.
    PutVhost {
        /// Name.
        name: String,
    },
    /// Deletes a virtual host and all of its contents.
    DeleteVhost {
        /// Name.
        name: String,
    },
    /// Creates or replaces a user.
    PutUser(User),
    /// Deletes a user and its permissions.
    DeleteUser {
        /// Name.
        name: String,
    },
    /// Creates or replaces a user's permissions in a virtual host.
    SetPermission(Permission),
    /// Removes a user's permissions in a virtual host.
    ClearPermission {
        /// The user.
        user: String,
        /// The virtual host.
        vhost: String,
    },
    /// A non-passive `exchange.declare`.
    DeclareExchange(DeclareExchange),
    /// `exchange.delete`.
    DeleteExchange {
        /// Virtual host.
        vhost: String,
        /// Name.
        name: String,
        /// Refuse with 406 if the exchange is the source of a binding.
        if_unused: bool,
    },
    /// A non-passive `queue.declare`.
    DeclareQueue(DeclareQueue),
    /// `queue.delete` by name. The queue leader checks `if-unused` and `if-empty` before this is
    /// proposed.
    DeleteQueue {
        /// Virtual host.
        vhost: String,
        /// Name.
        name: String,
        /// If set, deletes the queue only if it has this id. Otherwise the outcome is that for a
        /// missing queue.
        only: Option<QueueId>,
        /// The requesting session. Another session's exclusive queue is refused with 405.
        session: SessionId,
    },
    /// `queue.bind` or `exchange.bind`.
    Bind(Binding),
    /// `queue.unbind` or `exchange.unbind`.
    Unbind(Binding),
    /// Deletes the exclusive queues of a session that has ended.
    SessionClosed {
        /// The session.
        session: SessionId,
    },
    /// Transfers the leadership of a shard.
    MoveShard {
        /// The shard.
        shard: ShardId,
        /// The new leader, which must be up.
        to: NodeId,
    },
    /// Assigns the replicas of shards to nodes. A shard's first placement bootstraps its Raft
    /// group.
    PlaceShards {
        /// The changed placements. Other shards are unaffected.
        placements: Vec<Placement>,
    },
    /// Creates or replaces a policy or an operator policy. It takes effect immediately on matching
    /// queues and exchanges.
    PutPolicy(Policy),
    /// Deletes a policy. Succeeds if it does not exist.
    DeletePolicy {
        /// Virtual host.
        vhost: String,
        /// Whether it is an operator policy.
        operator: bool,
        /// Name.
        name: String,
    },
    /// Creates or replaces a global parameter.
    PutGlobalParameter {
        /// Name.
        name: String,
        /// The value, as JSON.
        value: String,
    },
    /// Deletes a global parameter. Succeeds if it does not exist.
    DeleteGlobalParameter {
        /// Name.
        name: String,
    },
    /// Creates or replaces a user's permissions on a topic exchange.
    SetTopicPermission(TopicPermission),
    /// Removes a user's topic permissions in a virtual host.
    ClearTopicPermissions {
        /// The user.
        user: String,
        /// The virtual host.
        vhost: String,
        /// The exchange, or `None` for all exchanges.
        exchange: Option<String>,
    },
    /// Starts or stops draining a node. A draining node gets no new placements, and its replicas
    /// and leaderships move to other nodes.
    DrainNode {
        /// The node.
        node: NodeId,
        /// True to drain the node, false to return it to service.
        draining: bool,
    },
    /// Replaces the details of a virtual host.
    SetVhostDetails {
        /// The virtual host.
        vhost: String,
        /// The new details.
        details: VhostDetails,
    },
    /// Creates or replaces a parameter of a virtual host.
    PutParameter {
        /// The parameter's key.
        parameter: ParameterKey,
        /// The value, as JSON.
        value: String,
    },
    /// Deletes a parameter. Succeeds if it does not exist.
    DeleteParameter(ParameterKey),
    /// Sets or clears a virtual host limit. Existing connections and queues are unaffected.
    SetVhostLimit {
        /// The virtual host.
        vhost: String,
        /// The kind of limit.
        limit: VhostLimit,
        /// The maximum. A negative number means unlimited, and `None` clears the limit.
        value: Option<i64>,
    },
    /// Sets or clears a user limit. Existing connections and channels are unaffected.
    SetUserLimit {
        /// The user.
        user: String,
        /// The kind of limit.
        limit: UserLimit,
        /// The maximum. A negative number means unlimited, and `None` clears the limit.
        value: Option<i64>,
    },
    /// Applies definitions in order and atomically: if one is refused, none takes effect.
    Import {
        /// The definitions, which may include at most [`IMPORTED_QUEUES_MAX`] queues.
        definitions: Vec<Definition>,
    },
    /// Raises the cluster's feature level once all nodes support it, which enables its formats. Has
    /// no effect unless the level is higher than the current one.
    RaiseLevel {
        /// A [`FeatureLevel`](crate::FeatureLevel).
        level: u8,
    },
    /// Changes nothing. Like any command, it completes once every routing node has applied it, and
    /// therefore also all entries that its proposer had seen.
    Barrier,
    /// Begins or ends the replay of an exchange's history.
    Replay(Box<ReplayStep>),
    /// Changes the state of a shovel or federation upstream.
    ChangeLink(Box<LinkChange>),
    /// Changes a single active consumer group of a stream.
    ChangeConsumerGroup(Box<crate::consumer_group::GroupChange>),
    /// Changes an input of shard placement.
    Ring(Box<RingCommand>),
    /// Changes a definition of a shovel or federation link, and records its author.
    Authored(Box<crate::author::Authored>),
    /// Another command, whose effects the routing history records with its origin and time.
    Attributed(Box<crate::change::Attributed>),
    /// Reverses a change of the routing history atomically.
    Undo(Box<crate::change::Undo>),
    /// Changes the arguments of a queue or an exchange in place.
    UpdateArguments(Box<crate::update::ArgumentUpdate>),
    /// Applies a planned change of a topology atomically.
    Apply(Box<crate::topology::TopologyChange>),
    /// Removes some records of large deletions, or sets how many.
    Sweep(Box<crate::sweep::SweepCommand>),
    /// Gives a virtual host one of its stores, unless it has that store.
    CreateStore(Box<crate::mqtt::CreateStore>),
    /// Changes the record of an MQTT connection.
    ChangeMqttClient(Box<crate::mqtt_client::ClientChange>),
    /// Records the queues that may hold the messages of forbidden bindings.
    RecordExposures(Vec<crate::exposure::Exposure>),
}

/// A step in replaying the history of an exchange to its new bindings. The exchange is identified by
/// the id of its history queue.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum ReplayStep {
    /// Starts a round for all bindings that lack the history. Publishes to the exchange wait until
    /// it ends. The index of this command's log entry is the round's number.
    Begin(QueueId),
    /// Ends a round, unless a later one has begun. Its bindings then receive live messages.
    Finish {
        /// The history queue.
        history: QueueId,
        /// The round's number.
        round: u64,
        /// The record keys of the bindings that must wait for another round.
        failed: Vec<Vec<u8>>,
    },
}

/// The descriptive details of a virtual host.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct VhostDetails {
    /// A free-form description.
    pub description: String,
    /// Free-form tags.
    pub tags: Vec<String>,
    /// The type of queues declared without one, provided that the queue can have that type.
    pub default_queue_type: Option<String>,
}

/// The key of a parameter of a virtual host.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ParameterKey {
    /// The virtual host.
    pub vhost: String,
    /// The component that owns the parameter, such as a plugin or tool.
    pub component: String,
    /// Name.
    pub name: String,
}

/// A kind of limit on a virtual host.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum VhostLimit {
    /// Client connections.
    MaxConnections,
    /// Queues.
    MaxQueues,
    /// Bytes of messages.
    MaxBytes,
    /// Publishes per second.
    MaxPublishRate,
    /// Published bytes per second.
    MaxPublishByteRate,
}

impl VhostLimit {
    /// All kinds.
    pub const ALL: [Self; 5] = [
        Self::MaxConnections,
        Self::MaxQueues,
        Self::MaxBytes,
        Self::MaxPublishRate,
        Self::MaxPublishByteRate,
    ];

    /// Returns whether this limits the rate of publishes.
    #[must_use]
    pub fn is_rate(self) -> bool {
        matches!(self, Self::MaxPublishRate | Self::MaxPublishByteRate)
    }
}

/// A kind of limit on a user.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum UserLimit {
    /// Client connections.
    MaxConnections,
    /// Channels across all of the user's connections.
    MaxChannels,
}

/// The nodes assigned to a shard.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// The shard.
    pub shard: ShardId,
    /// The nodes that should hold replicas, with the preferred leader first.
    pub replicas: Vec<NodeId>,
}

/// The routing keys that a user may use with one topic exchange. Without such a record, all keys
/// are allowed. The patterns are regular expressions in which `{username}` and `{vhost}` are
/// substituted.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct TopicPermission {
    /// The user.
    pub user: String,
    /// The virtual host.
    pub vhost: String,
    /// The exchange, which need not exist.
    pub exchange: String,
    /// Pattern of the routing keys allowed for publishing.
    pub write: String,
    /// Pattern of the keys allowed for binding.
    pub read: String,
}

/// A policy: arguments for all queues and exchanges of a virtual host whose names match a pattern.
/// Its name is unique per virtual host and kind of policy.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Policy {
    /// Virtual host.
    pub vhost: String,
    /// Whether it is an operator policy, which limits the values that policies may set.
    pub operator: bool,
    /// Name.
    pub name: String,
    /// Regular expression over names.
    pub pattern: String,
    /// The kinds of objects that it applies to.
    pub apply_to: ApplyTo,
    /// If several policies match, the one with the highest priority applies.
    pub priority: i64,
    /// Raw field table entries.
    pub definition: Vec<u8>,
}

/// The kinds of objects that a policy applies to.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum ApplyTo {
    /// Queues and exchanges.
    All,
    /// Exchanges.
    Exchanges,
    /// Queues of all types.
    Queues,
    /// Queues of type classic.
    ClassicQueues,
    /// Queues of type quorum.
    QuorumQueues,
    /// Streams.
    Streams,
}

/// Announces that an incarnation of a node is in service.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct NodeUp {
    /// The node's id.
    pub node: NodeId,
    /// The configured name, which is unique among the cluster's current members.
    pub name: String,
    /// QUIC address, `host:port`.
    pub address: String,
    /// AMQP address for display, `host:port`.
    pub amqp: String,
    /// HTTP address for display, `host:port`.
    pub http: String,
    /// The incarnation.
    pub incarnation: Incarnation,
}

/// A user.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct User {
    /// Name.
    pub name: String,
    /// The password hash, in the format given by `hashing`. If empty, password login is disabled.
    pub password_hash: Vec<u8>,
    /// The algorithm of `password_hash`.
    pub hashing: PasswordHashing,
    /// Tags (`administrator`, `management`, …).
    pub tags: Vec<String>,
}

/// A password hashing algorithm.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum PasswordHashing {
    /// RabbitMQ's `rabbit_password_hashing_sha256`: 4 bytes of salt, then SHA-256 of salt and
    /// password.
    SaltedSha256,
    /// RabbitMQ's `rabbit_password_hashing_sha512`: 4 bytes of salt, then SHA-512 of salt and
    /// password.
    SaltedSha512,
    /// Argon2id, as a PHC string (`$argon2id$v=19$m=…`) with its parameters and its salt.
    Argon2id,
}

/// A user's permissions in a virtual host: three regular expressions over resource names, as in
/// RabbitMQ.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Permission {
    /// The user.
    pub user: String,
    /// The virtual host.
    pub vhost: String,
    /// Names that may be declared and deleted.
    pub configure: String,
    /// Names that may be published to.
    pub write: String,
    /// Names that may be consumed from.
    pub read: String,
}

/// The arguments of `exchange.declare`.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct DeclareExchange {
    /// Virtual host.
    pub vhost: String,
    /// Name.
    pub name: String,
    /// Type, as sent (`direct`, `x-consistent-hash`, …).
    pub kind: String,
    /// Survives a restart of the whole cluster.
    pub durable: bool,
    /// Deleted when the last binding that has it as its source is removed.
    pub auto_delete: bool,
    /// Cannot be published to by clients.
    pub internal: bool,
    /// Raw field table entries.
    pub arguments: Vec<u8>,
}

/// The arguments of `queue.declare`.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct DeclareQueue {
    /// Virtual host.
    pub vhost: String,
    /// The name, which is never empty: the session generates `amq.gen-` names beforehand.
    pub name: String,
    /// Survives a restart of the whole cluster.
    pub durable: bool,
    /// Accessible only to `session`, and deleted when that session ends.
    pub exclusive: bool,
    /// Deleted when its last consumer is removed.
    pub auto_delete: bool,
    /// The server generated the name, so the `amq.` prefix is allowed.
    pub server_named: bool,
    /// Raw field table entries.
    pub arguments: Vec<u8>,
    /// The declaring session.
    pub session: SessionId,
    /// Where the queue's messages are stored, chosen by the proposing node. A location on a node
    /// incarnation that is not up results in [`crate::CommandOutcome::Retry`].
    pub location: QueueLocation,
}

/// Where a queue's messages are stored.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug,
)]
pub enum QueueLocation {
    /// In a replicated shard, served by its current leader.
    Shard(ShardId),
    /// In the memory of one incarnation of one node, and lost when that incarnation ends.
    Node(NodeId, Incarnation),
}

/// The fields that identify a binding, and the session that adds or removes it.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Binding {
    /// Virtual host.
    pub vhost: String,
    /// Source exchange.
    pub source: String,
    /// Destination.
    pub destination: Destination,
    /// Binding key.
    pub key: Vec<u8>,
    /// Raw field table entries.
    pub arguments: Vec<u8>,
    /// The requesting session. Another session's exclusive queue is refused with 405.
    pub session: SessionId,
}

impl Binding {
    /// Returns the source and the destination.
    #[must_use]
    pub fn ends(&self) -> [Destination; 2] {
        [
            Destination::Exchange(self.source.clone()),
            self.destination.clone(),
        ]
    }
}

/// The queue or exchange that a binding leads to.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Destination {
    /// A queue, by name.
    Queue(String),
    /// An exchange, by name.
    Exchange(String),
}

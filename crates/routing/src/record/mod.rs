//! The storage format of the table: one key-value record per definition.
//!
//! A key is a kind byte followed by the names that identify the definition. To make keys sort like
//! their names, each zero byte in a name is followed by 0xff, and each name ends with two zero
//! bytes. A value starts with its format version. Integers are big-endian.
//!
//! Kinds are numbered so that a record sorts after the records it refers to. The digest covers
//! these bytes, so each record must have exactly one encoding.

mod decode;
pub(crate) mod describe;
mod encode;
pub(crate) mod events;
pub(crate) mod restore;
pub(crate) mod ring;

pub(crate) use decode::Reader;
pub(crate) use encode::*;

use std::borrow::Cow;
use warren_model::command::{
    DeclareExchange, Destination, ParameterKey, Permission, Policy, QueueLocation, TopicPermission,
    User, UserLimit, VhostDetails, VhostLimit,
};
use warren_model::{FeatureLevel, NodeId, QueueId, SessionId, ShardId};

use crate::command::members::{NodeRecord, PlacementRecord};
use crate::vhost::authors::Authorship;
use crate::vhost::limits::Limits;
use crate::vhost::links::LinkState;

/// The format version of record values. Only version 1 exists.
pub(crate) const VERSION: u8 = 1;

/// Record kinds, stored in the first byte of a key.
pub(crate) mod kind {
    pub const CLUSTER: u8 = 1;
    pub const EPOCH: u8 = 2;
    pub const NODE: u8 = 3;
    pub const SHARD: u8 = 4;
    pub const USER: u8 = 5;
    pub const VHOST: u8 = 6;
    pub const PERMISSION: u8 = 7;
    pub const EXCHANGE: u8 = 8;
    pub const QUEUE: u8 = 9;
    pub const BINDING: u8 = 10;
    pub const POLICY: u8 = 11;
    pub const GLOBAL: u8 = 12;
    pub const TOPIC_PERMISSION: u8 = 13;
    pub const PLACEMENT: u8 = 14;
    pub const DRAINING: u8 = 15;
    pub const VHOST_LIMITS: u8 = 16;
    pub const USER_LIMITS: u8 = 17;
    pub const VHOST_DETAILS: u8 = 18;
    pub const PARAMETER: u8 = 19;
    pub const LEVEL: u8 = 20;
    pub const NODE_PROFILE: u8 = 21;
    pub const RING_SETTINGS: u8 = 22;
    pub const SHARD_OPTIONS: u8 = 23;
    pub const ABSENT_NODE: u8 = 24;
    pub const SHARD_RECOVERY: u8 = 25;
    pub const HISTORY: u8 = 26;
    pub const REPLAY: u8 = 27;
    pub const FORMER_MEMBER: u8 = 28;
    pub const LAGGING_NODE: u8 = 29;
    pub const LINK: u8 = 30;
    pub const AUTHOR: u8 = 31;
    pub const LINK_PROGRESS: u8 = 32;
    pub const VHOST_CREATION: u8 = 33;
    pub const PREVIOUS_ARGUMENTS: u8 = 34;
    pub const STORE: u8 = 44;
    pub const CONSUMER_GROUP: u8 = 45;
    pub const KEEPS_EXCHANGES: u8 = 46;
    pub const HIDDEN: u8 = 47;
    pub const SWEEP_STEP: u8 = 48;
    pub const MQTT_CLIENT: u8 = 49;
    pub const DECLARER: u8 = 50;
    pub const EXPOSURE: u8 = 51;
    pub const EXEMPTION: u8 = 52;
}

/// An error in decoding or restoring records: they are corrupt, inconsistent, or from a newer
/// release.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RoutingRecordError {
    /// The value's version is unknown.
    #[error(
        "routing record {key} has version {version}, but this release supports only version 1; it was written by a newer release"
    )]
    Version {
        /// The record's key, escaped.
        key: String,
        /// The version found in the record.
        version: u8,
    },
    /// The record cannot be decoded.
    #[error("routing record {key} is corrupt: {reason}")]
    Corrupt {
        /// The record's key, escaped.
        key: String,
        /// A description of the defect.
        reason: &'static str,
    },
    /// The record is a duplicate, refers to a missing definition, or is otherwise invalid in this
    /// table.
    #[error("routing record {key} is inconsistent with the table: {reason}")]
    Inconsistent {
        /// The record's key, escaped.
        key: String,
        /// A description of the inconsistency.
        reason: &'static str,
    },
}

/// A decoded record.
pub(crate) enum Record<'a> {
    Cluster {
        id: u128,
        shards: u16,
    },
    Epoch(u64),
    Node(NodeRecord),
    Shard(ShardId, NodeId),
    Placement(ShardId, PlacementRecord),
    Ring(ring::RingRecord),
    User(User),
    Vhost(String),
    Permission(Permission),
    Exchange(DeclareExchange),
    Queue {
        vhost: Cow<'a, str>,
        name: String,
        queue: QueueValue<'a>,
    },
    Binding(BindingKey<'a>),
    Policy(Policy),
    Global {
        name: String,
        value: String,
    },
    TopicPermission(TopicPermission),
    Draining(NodeId),
    VhostLimits(String, Limits<VhostLimit>),
    UserLimits(String, Limits<UserLimit>),
    VhostDetails(String, VhostDetails),
    /// The log index at which a virtual host was created.
    VhostCreation(String, u64),
    /// The virtual host, a queue or an exchange, and its arguments before its last update.
    PreviousArguments(String, Destination, &'a [u8]),
    Parameter(ParameterKey, String),
    Link(ParameterKey, LinkState),
    Author(ParameterKey, Authorship),
    Level(FeatureLevel),
    LinkProgress(ParameterKey, crate::LinkProgress),
    /// The history queue of an exchange.
    History {
        vhost: Cow<'a, str>,
        exchange: Cow<'a, str>,
        id: QueueId,
        shard: ShardId,
    },
    /// The queue of a virtual host's store.
    Store {
        vhost: Cow<'a, str>,
        store: warren_model::mqtt::Store,
        id: QueueId,
        shard: ShardId,
    },
    /// A binding that is not live yet, and its round of replay.
    Replay(BindingKey<'a>, u64),
    /// A binding, and a user who has declared it.
    Declarer(BindingKey<'a>, Cow<'a, str>),
    Exposure(warren_model::exposure::Exposure),
    /// A stream or a history, and its bytes that do not count towards `max-bytes`.
    Exemption(QueueId, u64),
    ConsumerGroup(crate::ConsumerGroup),
    /// The mark of a deleted virtual host, or of a deleted queue or exchange in it.
    Hidden(String, Option<Destination>),
    SweepStep(u32),
    MqttClient(SessionId, crate::MqttClient),
}

#[derive(Clone, Copy)]
pub(crate) struct QueueValue<'a> {
    pub id: QueueId,
    pub place: QueueLocation,
    pub durable: bool,
    pub auto_delete: bool,
    pub exclusive: Option<SessionId>,
    pub arguments: &'a [u8],
}

pub(crate) struct BindingKey<'a> {
    pub vhost: Cow<'a, str>,
    pub source: Cow<'a, str>,
    pub to_exchange: bool,
    pub destination: Cow<'a, str>,
    pub key: Cow<'a, [u8]>,
    pub arguments: Cow<'a, [u8]>,
}

//! Records: the table's stored form, one record a definition.
//!
//! A key is a kind octet and the names that identify the definition, written so that keys sort as the names do: each name's zero bytes are
//! followed by 0xff, and each name ends with two zero bytes. A value starts with its version. Kinds are numbered so that, in key order, what a
//! definition refers to comes before it. Numbers are big endian.
//! The digest is taken over these bytes, so a record has exactly one form.

mod decode;
mod encode;

pub(crate) use encode::*;

use std::borrow::Cow;
use warren_model::command::{
    ParameterKey, Permission, Policy, QueueLocation, TopicPermission, User, UserLimit,
    VhostDetails, VhostLimit,
};
use warren_model::{FeatureLevel, NodeId, QueueId, SessionId, ShardId};

use crate::limits::Limits;
use crate::members::{NodeRecord, PlacementRecord};

/// The only version of the values so far.
const VERSION: u8 = 1;

/// First octet of a key.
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
}

/// Records that do not make a table: written by a newer release, damaged, or not a complete set.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RoutingRecordError {
    /// The value's version is unknown.
    #[error(
        "routing record {key} has version {version}, this release knows version 1: it was written by a newer release"
    )]
    Version {
        /// The record's key, escaped.
        key: String,
        /// Its version.
        version: u8,
    },
    /// The bytes are not those of any record.
    #[error("routing record {key} is damaged: {what}")]
    Corrupt {
        /// The record's key, escaped.
        key: String,
        /// Its defect.
        what: &'static str,
    },
    /// It refers to a definition that is not there, or stands there twice.
    #[error("routing record {key} does not fit the others: {what}")]
    Inconsistent {
        /// The record's key, escaped.
        key: String,
        /// The item that is missing or doubled.
        what: &'static str,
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
    User(User),
    Vhost(String),
    Permission(Permission),
    Exchange {
        vhost: Cow<'a, str>,
        name: String,
        kind: &'a str,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        arguments: &'a [u8],
    },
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
    Parameter(ParameterKey, String),
    Level(FeatureLevel),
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

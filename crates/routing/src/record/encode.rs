//! Encodes the key and value of each kind of record. These bytes are stored and covered by the
//! digest, so they must never change.

use crate::vhost::authors::Authorship;
use warren_model::author::{Author, ExternalRights};
use warren_model::command::{
    ApplyTo, Destination, ParameterKey, PasswordHashing, Permission, Policy, QueueLocation,
    TopicPermission, User, UserLimit, VhostDetails, VhostLimit,
};
use warren_model::exposure::Exposure;
use warren_model::{FeatureLevel, NodeId, QueueId, ShardId};

use super::{BindingKey, QueueValue, VERSION, kind};
use crate::command::members::{NodeRecord, PlacementRecord};
use crate::vhost::limits::Limits;

/// The value of a record that consists of its key.
pub(crate) fn empty_value() -> Vec<u8> {
    vec![VERSION]
}

pub(crate) fn number_value(number: u64) -> Vec<u8> {
    prefixed(VERSION, &number.to_be_bytes())
}

pub(crate) fn cluster_key() -> Vec<u8> {
    vec![kind::CLUSTER]
}

pub(crate) fn cluster_value(id: u128, shards: u16) -> Vec<u8> {
    let mut out = vec![VERSION];
    out.extend_from_slice(&id.to_be_bytes());
    out.extend_from_slice(&shards.to_be_bytes());
    out
}

pub(crate) fn epoch_key() -> Vec<u8> {
    vec![kind::EPOCH]
}

pub(crate) fn level_key() -> Vec<u8> {
    vec![kind::LEVEL]
}

pub(crate) fn level_value(level: FeatureLevel) -> Vec<u8> {
    vec![VERSION, level.0]
}

pub(crate) fn exemption_key(queue: QueueId) -> Vec<u8> {
    prefixed(kind::EXEMPTION, &queue.0.to_be_bytes())
}

pub(crate) fn node_key(node: NodeId) -> Vec<u8> {
    prefixed(kind::NODE, &node.0.to_be_bytes())
}

pub(crate) fn node_value(node: &NodeRecord) -> Vec<u8> {
    // 0 is down, 1 is up and 2 is silent.
    let mut out = vec![VERSION, u8::from(node.up) | u8::from(node.is_silent) << 1];
    out.extend_from_slice(&node.incarnation.0.to_be_bytes());
    for text in [&node.name, &node.address, &node.amqp, &node.http] {
        put_sized(&mut out, text.as_bytes());
    }
    out
}

pub(crate) fn shard_key(shard: ShardId) -> Vec<u8> {
    prefixed(kind::SHARD, &shard.0.to_be_bytes())
}

pub(crate) fn shard_value(node: NodeId) -> Vec<u8> {
    prefixed(VERSION, &node.0.to_be_bytes())
}

pub(crate) fn placement_key(shard: ShardId) -> Vec<u8> {
    prefixed(kind::PLACEMENT, &shard.0.to_be_bytes())
}

pub(crate) fn placement_value(placed: &PlacementRecord) -> Vec<u8> {
    let mut out = vec![VERSION];
    for nodes in [&placed.bootstrap_members, &placed.replicas] {
        out.extend_from_slice(&(nodes.len() as u16).to_be_bytes());
        for node in nodes {
            out.extend_from_slice(&node.0.to_be_bytes());
        }
    }
    out
}

pub(crate) fn draining_key(node: NodeId) -> Vec<u8> {
    prefixed(kind::DRAINING, &node.0.to_be_bytes())
}

pub(crate) fn user_key(name: &str) -> Vec<u8> {
    key(kind::USER, &[name])
}

pub(crate) fn user_value(user: &User) -> Vec<u8> {
    let hashing = match user.hashing {
        PasswordHashing::SaltedSha256 => 1,
        PasswordHashing::SaltedSha512 => 2,
        PasswordHashing::Argon2id => 3,
    };
    let mut out = vec![VERSION, hashing];
    put_sized(&mut out, &user.password_hash);
    for tag in &user.tags {
        put_sized(&mut out, tag.as_bytes());
    }
    out
}

pub(crate) fn vhost_key(name: &str) -> Vec<u8> {
    key(kind::VHOST, &[name])
}

pub(crate) fn vhost_creation_key(vhost: &str) -> Vec<u8> {
    key(kind::VHOST_CREATION, &[vhost])
}

pub(crate) fn permission_key(user: &str, vhost: &str) -> Vec<u8> {
    key(kind::PERMISSION, &[user, vhost])
}

pub(crate) fn permission_value(permission: &Permission) -> Vec<u8> {
    let mut out = vec![VERSION];
    for pattern in [&permission.configure, &permission.write, &permission.read] {
        put_sized(&mut out, pattern.as_bytes());
    }
    out
}

pub(crate) fn exchange_key(vhost: &str, name: &str) -> Vec<u8> {
    key(kind::EXCHANGE, &[vhost, name])
}

pub(crate) fn exchange_value(
    type_name: &str,
    durable: bool,
    auto_delete: bool,
    internal: bool,
    arguments: &[u8],
) -> Vec<u8> {
    let flags = u8::from(durable) | u8::from(auto_delete) << 1 | u8::from(internal) << 2;
    let mut out = vec![VERSION, flags];
    put_sized(&mut out, type_name.as_bytes());
    out.extend_from_slice(arguments);
    out
}

pub(crate) fn queue_key(vhost: &str, name: &str) -> Vec<u8> {
    key(kind::QUEUE, &[vhost, name])
}

pub(crate) fn queue_value(queue: &QueueValue<'_>) -> Vec<u8> {
    let flags = u8::from(queue.durable)
        | u8::from(queue.auto_delete) << 1
        | u8::from(queue.exclusive.is_some()) << 2;
    let mut out = vec![VERSION, flags];
    out.extend_from_slice(&queue.id.0.to_be_bytes());
    match queue.place {
        QueueLocation::Shard(shard) => {
            out.push(0);
            out.extend_from_slice(&shard.0.to_be_bytes());
        }
        QueueLocation::Node(node, incarnation) => {
            out.push(1);
            out.extend_from_slice(&node.0.to_be_bytes());
            out.extend_from_slice(&incarnation.0.to_be_bytes());
        }
    }
    if let Some(session) = queue.exclusive {
        out.extend_from_slice(&session.node.0.to_be_bytes());
        out.extend_from_slice(&session.incarnation.0.to_be_bytes());
        out.extend_from_slice(&session.number.to_be_bytes());
    }
    out.extend_from_slice(queue.arguments);
    out
}

/// `owner` is the key of a queue or an exchange.
pub(crate) fn previous_arguments_key(owner: &[u8]) -> Vec<u8> {
    prefixed(kind::PREVIOUS_ARGUMENTS, owner)
}

pub(crate) fn previous_arguments_value(arguments: &[u8]) -> Vec<u8> {
    prefixed(VERSION, arguments)
}

/// `object` is the key of a virtual host, an exchange or a queue.
pub(crate) fn hidden_key(object: &[u8]) -> Vec<u8> {
    prefixed(kind::HIDDEN, object)
}

pub(crate) fn sweep_step_value(step: u32) -> Vec<u8> {
    prefixed(VERSION, &step.to_be_bytes())
}

pub(crate) fn binding_key(binding: &BindingKey<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(
        12 + binding.vhost.len()
            + binding.source.len()
            + binding.destination.len()
            + binding.key.len()
            + binding.arguments.len(),
    );
    out.push(kind::BINDING);
    put_name(&mut out, binding.vhost.as_bytes());
    put_name(&mut out, binding.source.as_bytes());
    out.push(u8::from(binding.to_exchange));
    put_name(&mut out, binding.destination.as_bytes());
    put_name(&mut out, &binding.key);
    put_name(&mut out, &binding.arguments);
    out
}

pub(crate) fn history_key(vhost: &str, exchange: &str) -> Vec<u8> {
    key(kind::HISTORY, &[vhost, exchange])
}

pub(crate) fn store_key(vhost: &str, store: warren_model::mqtt::Store) -> Vec<u8> {
    key(kind::STORE, &[vhost, store.name()])
}

pub(crate) fn history_value(id: warren_model::QueueId, shard: ShardId) -> Vec<u8> {
    [&[VERSION][..], &id.0.to_be_bytes(), &shard.0.to_be_bytes()].concat()
}

/// Converts the key of a binding into the key of its pending replay.
pub(crate) fn replay_key(mut binding_key: Vec<u8>) -> Vec<u8> {
    binding_key[0] = kind::REPLAY;
    binding_key
}

/// Converts the key of a binding into the key of one of its declarers.
pub(crate) fn declarer_key(mut binding_key: Vec<u8>, user: &[u8]) -> Vec<u8> {
    binding_key[0] = kind::DECLARER;
    put_name(&mut binding_key, user);
    binding_key
}

pub(crate) fn exposure_key(Exposure { binding, holder }: &Exposure) -> Vec<u8> {
    let (Destination::Queue(name) | Destination::Exchange(name)) = &binding.destination;
    let mut out = key(
        kind::EXPOSURE,
        &[&binding.user, &binding.vhost, &binding.source, name],
    );
    put_name(&mut out, &binding.key);
    out.push(matches!(binding.destination, Destination::Exchange(_)).into());
    out.extend(holder.queue.0.to_be_bytes());
    out.push(holder.is_rekeyed.into());
    out
}

pub(crate) fn policy_key(vhost: &str, operator: bool, name: &str) -> Vec<u8> {
    let mut out = key(kind::POLICY, &[vhost]);
    out.push(u8::from(operator));
    put_name(&mut out, name.as_bytes());
    out
}

pub(crate) fn policy_value(policy: &Policy) -> Vec<u8> {
    let apply_to = match policy.apply_to {
        ApplyTo::All => 0,
        ApplyTo::Exchanges => 1,
        ApplyTo::Queues => 2,
        ApplyTo::ClassicQueues => 3,
        ApplyTo::QuorumQueues => 4,
        ApplyTo::Streams => 5,
    };
    let mut out = vec![VERSION, apply_to];
    out.extend_from_slice(&policy.priority.to_be_bytes());
    put_sized(&mut out, policy.pattern.as_bytes());
    out.extend_from_slice(&policy.definition);
    out
}

pub(crate) fn topic_permission_key(granted: &TopicPermission) -> Vec<u8> {
    let names: [&str; 3] = [&granted.user, &granted.vhost, &granted.exchange];
    key(kind::TOPIC_PERMISSION, &names)
}

pub(crate) fn topic_permission_value(permission: &TopicPermission) -> Vec<u8> {
    let mut out = vec![VERSION];
    for pattern in [&permission.write, &permission.read] {
        put_sized(&mut out, pattern.as_bytes());
    }
    out
}

pub(crate) fn global_key(name: &str) -> Vec<u8> {
    key(kind::GLOBAL, &[name])
}

pub(crate) fn global_value(value: &str) -> Vec<u8> {
    let mut out = vec![VERSION];
    put_sized(&mut out, value.as_bytes());
    out
}

pub(crate) fn vhost_limits_key(vhost: &str) -> Vec<u8> {
    key(kind::VHOST_LIMITS, &[vhost])
}

pub(crate) fn vhost_limits_value(limits: &Limits<VhostLimit>) -> Vec<u8> {
    limits_value(limits, |limit| match limit {
        VhostLimit::MaxConnections => 1,
        VhostLimit::MaxQueues => 2,
        VhostLimit::MaxBytes => 3,
        VhostLimit::MaxPublishRate => 4,
        VhostLimit::MaxPublishByteRate => 5,
    })
}

pub(crate) fn user_limits_key(user: &str) -> Vec<u8> {
    key(kind::USER_LIMITS, &[user])
}

pub(crate) fn user_limits_value(limits: &Limits<UserLimit>) -> Vec<u8> {
    limits_value(limits, |limit| match limit {
        UserLimit::MaxConnections => 1,
        UserLimit::MaxChannels => 2,
    })
}

pub(crate) fn parameter_key(parameter: &ParameterKey) -> Vec<u8> {
    let ParameterKey {
        vhost,
        component,
        name,
    } = parameter;
    key(kind::PARAMETER, &[vhost, component, name])
}

pub(crate) fn link_key(parameter: &ParameterKey) -> Vec<u8> {
    let mut key = parameter_key(parameter);
    key[0] = kind::LINK;
    key
}

pub(crate) fn link_value(state: &crate::LinkState) -> Vec<u8> {
    let mut out = vec![VERSION];
    out.extend(state.value_hash);
    out.extend(state.revision.to_be_bytes());
    out.push(state.paused.into());
    put_optional(&mut out, state.owner.map(|node| node.0));
    put_optional(&mut out, state.remaining);
    out
}

pub(crate) fn author_key(parameter: &ParameterKey) -> Vec<u8> {
    let mut key = parameter_key(parameter);
    key[0] = kind::AUTHOR;
    key
}

pub(crate) fn author_value(authorship: &Authorship) -> Vec<u8> {
    let mut out = vec![VERSION];
    out.extend(authorship.value_hash);
    let external = match &authorship.author {
        Author::Administrator => return [out, vec![1]].concat(),
        Author::Internal(name) => {
            out.push(2);
            put_sized(&mut out, name.as_bytes());
            out.extend(authorship.is_deleted.then_some(1));
            return out;
        }
        Author::External(external) => external,
    };
    let (code, scopes) = match &external.rights {
        ExternalRights::Remote => (3, &[][..]),
        ExternalRights::LookedUp => (4, &[][..]),
        ExternalRights::Scopes(scopes) => (5, &scopes[..]),
    };
    out.push(code);
    out.extend((external.tags.len() as u64).to_be_bytes());
    let names = [&external.name, &external.backend, &external.address];
    for text in names.into_iter().chain(&external.tags).chain(scopes) {
        put_sized(&mut out, text.as_bytes());
    }
    out
}

pub(crate) fn link_progress_key(parameter: &ParameterKey) -> Vec<u8> {
    let mut key = parameter_key(parameter);
    key[0] = kind::LINK_PROGRESS;
    key
}

pub(crate) fn link_progress_value(progress: &crate::LinkProgress) -> Vec<u8> {
    let mut out = vec![VERSION];
    put_optional(&mut out, progress.first_revision);
    out.push(progress.position.is_some().into());
    if let Some(position) = progress.position {
        out.extend(position.source.into_iter().flat_map(u64::to_be_bytes));
        put_optional(&mut out, position.offset);
    }
    out.push(progress.downstream_name.is_some().into());
    if let Some(name) = &progress.downstream_name {
        put_sized(&mut out, name.as_bytes());
    }
    for (link, halt) in &progress.halts {
        out.extend(link.to_be_bytes());
        out.push(halt.is_at_source.into());
        put_sized(&mut out, halt.reason.as_bytes());
    }
    for (link, failures) in &progress.failures {
        out.extend(link.to_be_bytes());
        // A halt has 0 or 1 in place of the 2.
        out.extend([
            2,
            failures.streak,
            failures.cause.map_or(0, |cause| cause as u8),
        ]);
        out.extend(failures.count.to_be_bytes());
    }
    out
}

pub(crate) fn vhost_details_key(vhost: &str) -> Vec<u8> {
    key(kind::VHOST_DETAILS, &[vhost])
}

pub(crate) fn vhost_details_value(details: &VhostDetails) -> Vec<u8> {
    let mut out = vec![VERSION];
    // No queue type has an empty name, so an empty string encodes `None`.
    let default = details.default_queue_type.as_deref().unwrap_or_default();
    put_sized(&mut out, default.as_bytes());
    put_sized(&mut out, details.description.as_bytes());
    for tag in &details.tags {
        put_sized(&mut out, tag.as_bytes());
    }
    out
}

pub(crate) fn consumer_group_key(group: &crate::ConsumerGroup) -> Vec<u8> {
    let mut out = vec![kind::CONSUMER_GROUP];
    out.extend_from_slice(&group.stream.0.to_be_bytes());
    put_name(&mut out, group.name.as_bytes());
    out
}

/// Encodes the optional partition, and then each member with a flag that marks the active one.
pub(crate) fn consumer_group_value(group: &crate::ConsumerGroup) -> Vec<u8> {
    let mut out = vec![VERSION, u8::from(group.partition.is_some())];
    out.extend(group.partition.into_iter().flat_map(u32::to_be_bytes));
    for member in &group.members {
        let session = member.session;
        let numbers = [
            session.node.0,
            session.incarnation.0,
            session.number,
            member.serial,
        ];
        out.extend(numbers.into_iter().flat_map(u64::to_be_bytes));
        out.extend([member.subscription, u8::from(group.active == Some(*member))]);
    }
    out
}

pub(crate) fn mqtt_client_key(session: warren_model::SessionId) -> Vec<u8> {
    let numbers = [session.node.0, session.incarnation.0, session.number];
    let mut out = vec![kind::MQTT_CLIENT];
    out.extend(numbers.into_iter().flat_map(u64::to_be_bytes));
    out
}

/// The will, if there is one, is the end of the value.
pub(crate) fn mqtt_client_value(client: &crate::MqttClient) -> Vec<u8> {
    let mut out = vec![VERSION, client.state as u8];
    out.extend(client.claimed_at.to_be_bytes());
    put_sized(&mut out, client.vhost.as_bytes());
    put_sized(&mut out, client.client_id.as_bytes());
    if let Some(will) = &client.will {
        out.extend(will.delay_s.to_be_bytes());
        out.push(will.internal_user.is_some().into());
        if let Some(user) = &will.internal_user {
            put_sized(&mut out, user.as_bytes());
        }
        out.extend_from_slice(&will.record);
    }
    out
}

fn limits_value<L: Copy>(limits: &Limits<L>, code: impl Fn(L) -> u8) -> Vec<u8> {
    let mut out = vec![VERSION];
    for (limit, value) in limits {
        out.push(code(*limit));
        out.extend_from_slice(&value.to_be_bytes());
    }
    out
}

pub(super) fn key(kind: u8, names: &[&str]) -> Vec<u8> {
    let mut out = Vec::with_capacity(names.iter().fold(1, |len, name| len + name.len() + 2));
    out.push(kind);
    for name in names {
        put_name(&mut out, name.as_bytes());
    }
    out
}

fn put_name(out: &mut Vec<u8>, name: &[u8]) {
    for part in name.split_inclusive(|byte| *byte == 0) {
        out.extend_from_slice(part);
        if part.last() == Some(&0) {
            out.push(0xff);
        }
    }
    out.extend_from_slice(&[0, 0]);
}

pub(crate) fn put_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
    out.extend_from_slice(bytes);
}

fn prefixed(first: u8, rest: &[u8]) -> Vec<u8> {
    [&[first][..], rest].concat()
}

fn put_optional(out: &mut Vec<u8>, number: Option<u64>) {
    out.push(number.is_some().into());
    out.extend(number.into_iter().flat_map(u64::to_be_bytes));
}

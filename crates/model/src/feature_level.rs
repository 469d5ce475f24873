//! Feature levels, which determine the formats that nodes may store and send during a rolling
//! upgrade.
//!
//! A release supports all levels up to [`FeatureLevel::NEWEST`]. The cluster's level is stored in
//! the routing table. It rises once all nodes support a higher level, and never falls. A format is
//! used only after the cluster has reached its level, so an older node never sees data that it
//! cannot read. A node that does not support the cluster's level cannot join.
//!
//! No node serves below [`FeatureLevel::OLDEST_SERVED`]. Data of the lower levels still opens: its
//! decoders stand beside their formats, and the `replay_rules` modules of `routing` and `consensus`
//! state how its log entries apply.
//!
//! A new command or request gets the next level, in the release that introduces it. Released
//! formats are immutable, which the golden tests enforce.

use crate::Definition;
use crate::author::AuthoredChange;
use crate::command::{Command, Policy};
use crate::delivery_rate::DeliveryRate;
use crate::global_parameter::DEFAULT_VHOST_LIMITS;

/// A version of the cluster-wide formats and protocols.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// The level of an empty routing table, and of the oldest stored data.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// The lowest level at which a node serves, and that a peer must support. It is that of 1.1.0.
    pub const OLDEST_SERVED: FeatureLevel = FeatureLevel(11);
    /// The highest level that this release supports.
    pub const NEWEST: FeatureLevel = FeatureLevel(12);
    /// Queues keep the messages that earlier levels dropped by default: the backlogs of offline MQTT
    /// sessions and of shovels, parked messages, and dead letters that a skipped policy routes.
    pub const SAFE_DEFAULTS: FeatureLevel = FeatureLevel(12);
    /// Nodes keep the copies of a continuous backup, and send the changes since then.
    pub const CONTINUOUS_BACKUP: FeatureLevel = FeatureLevel(12);
    /// The leader of a store of retained messages routes them, in the order of its log.
    pub const ORDERED_RETAINED: FeatureLevel = FeatureLevel(12);
    /// A shortage blocks its large holders first, and `max-bytes` counts bounded streams and histories.
    pub const RESOURCE_SHARES: FeatureLevel = FeatureLevel(12);
    /// Virtual hosts can have publish rates, and new ones get default limits.
    pub const QUOTAS: FeatureLevel = FeatureLevel(12);
    /// A new queue without a locator prefers a shard that its client's node leads.
    pub const CLIENT_SHARDS: FeatureLevel = FeatureLevel(12);
    /// One get may ask a queue's leader for several messages.
    pub const BATCHED_GETS: FeatureLevel = FeatureLevel(12);
    /// A classic queue may deliver a message that was published without confirms before its commit.
    pub const EARLY_DELIVERY: FeatureLevel = FeatureLevel(12);
    /// A record may have the mark with which its queue exports spans.
    pub const MESSAGE_SPANS: FeatureLevel = FeatureLevel(12);
    /// Queues can have a delivery rate.
    pub const DELIVERY_RATE: FeatureLevel = FeatureLevel(12);
    /// A queue's statistics say whether it is throttled or full, and count its refused publishes.
    pub const LIMIT_STATS: FeatureLevel = FeatureLevel(12);
    /// A queue's leader lists its unacked messages.
    pub const UNACKED_LIST: FeatureLevel = FeatureLevel(12);
    /// A change names its user's login backend, so that users can find their own changes.
    pub const CHANGE_OWNERS: FeatureLevel = FeatureLevel(12);
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::FIRST
    }
}

impl std::fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl Command {
    /// Returns the lowest served feature level at which all nodes can decode and apply this command.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        match self {
            Command::SetVhostLimit { limit, .. } if limit.is_rate() => FeatureLevel::QUOTAS,
            Command::PutGlobalParameter { name, .. } if name == DEFAULT_VHOST_LIMITS => {
                FeatureLevel::QUOTAS
            }
            Command::Import { definitions } if definitions.iter().any(is_quota) => {
                FeatureLevel::QUOTAS
            }
            Command::PutPolicy(policy) if limits_deliveries(policy) => FeatureLevel::DELIVERY_RATE,
            Command::Authored(authored)
                if let AuthoredChange::Policy(policy) = &authored.change
                    && limits_deliveries(policy) =>
            {
                FeatureLevel::DELIVERY_RATE
            }
            Command::Import { definitions } if any_limits_deliveries(definitions) => {
                FeatureLevel::DELIVERY_RATE
            }
            Command::Apply(change) if any_limits_deliveries(&change.put) => {
                FeatureLevel::DELIVERY_RATE
            }
            Command::SetVhostLimit { .. }
            | Command::BootstrapCluster { .. }
            | Command::NodeUp(_)
            | Command::NodeDown { .. }
            | Command::NodeForgotten { .. }
            | Command::PutVhost { .. }
            | Command::DeleteVhost { .. }
            | Command::PutUser(_)
            | Command::DeleteUser { .. }
            | Command::SetPermission(_)
            | Command::ClearPermission { .. }
            | Command::DeclareExchange(_)
            | Command::DeleteExchange { .. }
            | Command::DeclareQueue(_)
            | Command::DeleteQueue { .. }
            | Command::Bind(_)
            | Command::Unbind(_)
            | Command::SessionClosed { .. }
            | Command::MoveShard { .. }
            | Command::PlaceShards { .. }
            | Command::PutPolicy(_)
            | Command::DeletePolicy { .. }
            | Command::PutGlobalParameter { .. }
            | Command::DeleteGlobalParameter { .. }
            | Command::SetTopicPermission(_)
            | Command::ClearTopicPermissions { .. }
            | Command::DrainNode { .. }
            | Command::SetVhostDetails { .. }
            | Command::PutParameter { .. }
            | Command::DeleteParameter(_)
            | Command::SetUserLimit { .. }
            | Command::Ring(_)
            | Command::Import { .. }
            | Command::UpdateArguments(_)
            | Command::RaiseLevel { .. }
            | Command::Barrier
            | Command::CreateStore(_)
            | Command::ChangeMqttClient(_)
            | Command::Replay(_)
            | Command::ChangeLink(_)
            | Command::Sweep(_)
            | Command::Undo(_)
            | Command::Apply(_)
            | Command::Authored(_)
            | Command::ChangeConsumerGroup(_) => FeatureLevel::OLDEST_SERVED,
            Command::RecordExposures(_) => FeatureLevel::SAFE_DEFAULTS,
            Command::Attributed(attributed) => attributed.level(),
        }
    }
}

fn is_quota(definition: &Definition) -> bool {
    matches!(definition, Definition::VhostLimit { limit, .. } if limit.is_rate())
        || matches!(definition, Definition::GlobalParameter { name, .. } if name == DEFAULT_VHOST_LIMITS)
}

/// Streams skip such a policy. An earlier release would apply it to them, and could therefore choose
/// another number of replicas.
fn limits_deliveries(policy: &Policy) -> bool {
    let definition = warren_amqp091::Table::parse(&policy.definition).unwrap_or_default();
    [DeliveryRate::POLICY_KEY, DeliveryRate::BURST_POLICY_KEY]
        .iter()
        .any(|key| definition.get(key).is_some())
}

fn any_limits_deliveries(definitions: &[Definition]) -> bool {
    definitions.iter().any(
        |definition| matches!(definition, Definition::Policy(policy) if limits_deliveries(policy)),
    )
}

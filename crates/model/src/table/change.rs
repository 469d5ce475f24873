//! The commands behind the routing history: who requested a change, and the reversal of one. These
//! types are archived within a [`Command`], so their rkyv layout is a stored format.

use crate::author::AuthoredChange;
use crate::link::{LinkAction, LinkChange};
use crate::ring::RingCommand;
use crate::{Command, FeatureLevel};
use rkyv::{Archive, Deserialize, Serialize, rancor};

/// Who requested a change, and why. The default is the broker itself.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Origin {
    /// The user's name.
    pub user: String,
    /// The client's address.
    pub peer: String,
    /// The text of a [`Via`]. Empty for the broker itself.
    pub via: String,
    /// The cause of a deletion, if the command does not imply it.
    pub cause: Option<Cause>,
}

/// How a user reached the broker. Its text is the protocol, and `+` with the backend if there is one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Via<'a> {
    /// The protocol, as in the audit log.
    pub protocol: &'a str,
    /// The login backend that has the user, which distinguishes users of the same name. It is unknown
    /// for actors without a login, and below [`FeatureLevel::CHANGE_OWNERS`].
    pub backend: Option<&'a str>,
}

impl<'a> Via<'a> {
    /// The backend of the users in the routing table.
    pub const INTERNAL: &'static str = "internal";

    /// Splits the text into its parts.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        let (protocol, backend) = text.split_once('+').unzip();
        Self {
            protocol: protocol.unwrap_or(text),
            backend,
        }
    }

    /// Returns whether the user is known not to be the routing table's user of that name.
    #[must_use]
    pub fn is_external(self) -> bool {
        self.backend.is_some_and(|name| name != Self::INTERNAL)
    }

    /// Returns the text that the nodes of a cluster at `level` understand.
    #[must_use]
    pub fn to_text(self, level: FeatureLevel) -> String {
        match self.backend {
            Some(backend) if level >= FeatureLevel::CHANGE_OWNERS => {
                [self.protocol, backend].join("+")
            }
            Some(_) | None => self.protocol.to_owned(),
        }
    }
}

impl From<Cause> for Origin {
    fn from(cause: Cause) -> Self {
        Self {
            cause: Some(cause),
            ..Self::default()
        }
    }
}

/// Why the broker deleted an object that no request named.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// A queue was unused for as long as `x-expires` allows.
    Expired,
    /// An auto-delete queue lost its last consumer.
    LastConsumerGone,
    /// An auto-delete exchange lost its last binding.
    LastBindingGone,
    /// A connection with exclusive queues ended.
    ConnectionClosed,
    /// The node that held a queue in memory stopped, failed or was removed.
    NodeDown,
    /// That node, or the whole cluster, restarted.
    Restart,
    /// A shovel moved all the messages that it was meant to.
    ShovelFinished,
    /// The command is one of the batches that empty a large virtual host during an upgrade.
    VhostDeleted,
    /// The cluster was rebuilt from a survivor.
    ForcedRecovery,
    /// An operator gave up the lost shard that stored a queue.
    ShardRetired,
    /// A client declared a silent node's temporary queue on another node.
    TakenOver,
}

impl Cause {
    /// Returns the name that the history stores and shows.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::LastConsumerGone => "last-consumer-gone",
            Self::LastBindingGone => "last-binding-gone",
            Self::ConnectionClosed => "connection-closed",
            Self::NodeDown => "node-down",
            Self::Restart => "restart",
            Self::ShovelFinished => "shovel-finished",
            Self::VhostDeleted => "vhost-deleted",
            Self::ForcedRecovery => "forced-recovery",
            Self::ShardRetired => "shard-retired",
            Self::TakenOver => "taken-over",
        }
    }
}

/// The origin and the time of a command.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Attribution {
    /// Who requested the command.
    pub origin: Origin,
    /// The cluster's time when it was proposed, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// A command with its [`Attribution`].
///
/// Both stay archived until they are applied. [`Command`] is thus not recursive, so no input can
/// exhaust the decoder's stack, and forwarding a proposal copies only one buffer.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Attributed {
    level: u8,
    archive: Vec<u8>,
}

impl Attributed {
    pub(crate) fn level(&self) -> FeatureLevel {
        FeatureLevel(self.level).max(FeatureLevel::OLDEST_SERVED)
    }
}

/// The reversal of a recorded change.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Undo {
    /// The id of that change.
    pub change: u64,
    /// Its records, in key order.
    pub records: Vec<UndoRecord>,
}

/// One record of the routing table that an [`Undo`] reverts. `None` stands for an absent record.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct UndoRecord {
    /// The record's key.
    pub key: Vec<u8>,
    /// The value that it must still have.
    pub expected: Option<Vec<u8>>,
    /// The value that it gets.
    pub restored: Option<Vec<u8>>,
}

impl Command {
    /// Wraps the command, so that the history records its effects.
    #[must_use]
    pub fn attributed(self, attribution: Attribution) -> Self {
        let (level, contents) = (self.level().0, (self, attribution));
        match rkyv::api::high::to_bytes_in::<_, rancor::Error>(&contents, Vec::with_capacity(256)) {
            Ok(archive) => Self::Attributed(Box::new(Attributed { level, archive })),
            // The command's log entry cannot be encoded either, so its proposal fails.
            Err(_) => contents.0,
        }
    }

    /// Reverses [`Self::attributed`]. Any other command is returned as it is, and so is a malformed
    /// wrapper, which the routing table refuses.
    #[must_use]
    pub fn split_attribution(self) -> (Self, Option<Attribution>) {
        if let Self::Attributed(wrapper) = &self
            && let Ok((command, attribution)) =
                rkyv::from_bytes::<(Self, Attribution), rancor::Error>(&wrapper.archive)
        {
            return (command, Some(attribution));
        }
        (self, None)
    }

    /// Returns the action under which the history stores this command, or `None` if it never does.
    #[must_use]
    pub fn recorded_action(&self) -> Option<&'static str> {
        let policy_set = |is_operator| match is_operator {
            true => "operator-policy.set",
            false => "policy.set",
        };
        let link_finish = |change: &LinkChange| {
            matches!(change.action, LinkAction::Finish { .. }).then_some("link.finish")
        };
        Some(match self {
            Self::NodeUp(_) => "node.up",
            Self::NodeDown { .. } => "node.down",
            Self::NodeForgotten { .. } => "node.forget",
            Self::Ring(command) if matches!(**command, RingCommand::Retire(_)) => "shard.retire",
            Self::Ring(command) if matches!(**command, RingCommand::EndGracePeriod { .. }) => {
                "node.down"
            }
            Self::Ring(command) if matches!(**command, RingCommand::TakeOverQueue { .. }) => {
                "queue.delete"
            }
            Self::PutVhost { .. } => "vhost.declare",
            Self::SetVhostDetails { .. } => "vhost.describe",
            Self::DeleteVhost { .. } => "vhost.delete",
            Self::PutUser(_) => "user.declare",
            Self::DeleteUser { .. } => "user.delete",
            Self::SetPermission(_) => "permission.set",
            Self::ClearPermission { .. } => "permission.clear",
            Self::SetTopicPermission(_) => "topic-permission.set",
            Self::ClearTopicPermissions { .. } => "topic-permission.clear",
            Self::DeclareExchange(_) => "exchange.declare",
            // The end of a session matters only if it deletes auto-delete exchanges.
            Self::DeleteExchange { .. }
            | Self::SessionClosed { .. }
            | Self::ChangeMqttClient(_) => "exchange.delete",
            Self::DeclareQueue(queue) if queue.exclusive || queue.server_named => return None,
            Self::DeclareQueue(_) => "queue.declare",
            Self::DeleteQueue { .. } => "queue.delete",
            Self::UpdateArguments(update) => update.action(),
            Self::Bind(_) => "binding.declare",
            Self::Unbind(_) => "binding.delete",
            Self::PutPolicy(policy) => policy_set(policy.operator),
            Self::DeletePolicy { operator: true, .. } => "operator-policy.clear",
            Self::DeletePolicy { .. } => "policy.clear",
            Self::PutGlobalParameter { .. } => "global-parameter.set",
            Self::DeleteGlobalParameter { .. } => "global-parameter.clear",
            Self::PutParameter { .. } => "parameter.set",
            Self::DeleteParameter(_) => "parameter.clear",
            Self::SetVhostLimit { .. } => "vhost-limit.set",
            Self::SetUserLimit { .. } => "user-limit.set",
            Self::Import { .. } => "definitions.import",
            Self::Apply(_) => crate::topology::TopologyChange::ACTION,
            Self::Undo(_) => "routing.undo",
            Self::ChangeLink(change) => link_finish(change)?,
            Self::Authored(authored) => match &authored.change {
                AuthoredChange::Link(change) => link_finish(change)?,
                AuthoredChange::Parameter(..) => "parameter.set",
                AuthoredChange::Policy(policy) => policy_set(policy.operator),
            },
            Self::BootstrapCluster { .. }
            | Self::MoveShard { .. }
            | Self::PlaceShards { .. }
            | Self::DrainNode { .. }
            | Self::RaiseLevel { .. }
            | Self::Barrier
            | Self::CreateStore(_)
            | Self::RecordExposures(_)
            | Self::Replay(_)
            | Self::Sweep(_)
            | Self::ChangeConsumerGroup(_)
            | Self::Ring(_)
            | Self::Attributed(_) => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_format_is_stable() {
        let record = UndoRecord {
            key: b"k".into(),
            expected: None,
            restored: Some(b"v".into()),
        };
        let undo = Command::Undo(Box::new(Undo {
            change: 7,
            records: vec![record],
        }));
        let origin = Origin {
            user: "u".into(),
            peer: "p".into(),
            via: "http".into(),
            cause: Some(Cause::VhostDeleted),
        };
        let by = Attribution { origin, time_ms: 9 };
        let mut wrapped = undo.clone().attributed(by.clone());
        assert_eq!(wrapped.level(), FeatureLevel::OLDEST_SERVED);
        // The golden bytes are those of the first release that had this command.
        if let Command::Attributed(wrapper) = &mut wrapped {
            wrapper.level = 9;
        }
        let bytes = rkyv::to_bytes::<rancor::Error>(&wrapped).unwrap();
        assert_eq!(
            bytes.escape_ascii().to_string(),
            include_str!("change.golden").trim_end()
        );
        assert_eq!(wrapped.split_attribution(), (undo, Some(by)));
    }

    #[test]
    fn malformed_wrapper_stays_wrapped() {
        let wrapper = Command::Attributed(Box::new(Attributed {
            level: 0,
            archive: vec![0xff; 200],
        }));
        assert_eq!(wrapper.level(), FeatureLevel::OLDEST_SERVED);
        assert_eq!(wrapper.clone().split_attribution(), (wrapper, None));
    }
}

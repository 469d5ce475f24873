//! Definitions of the objects that an import creates atomically. They are archived within a
//! [`crate::Command`], so their rkyv layout is a stored format.

use crate::author::ImportedAuthor;
use crate::command::{
    Binding, Command, DeclareExchange, DeclareQueue, Destination, ParameterKey, Permission, Policy,
    TopicPermission, User, UserLimit, VhostDetails, VhostLimit,
};
use crate::update::ArgumentUpdate;
use rkyv::{Archive, Deserialize, Serialize};
use std::fmt;

/// One imported object. Each variant has the same effect as the corresponding command.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum Definition {
    /// A virtual host.
    Vhost {
        /// Name.
        name: String,
    },
    /// The details of a virtual host.
    VhostDetails {
        /// The virtual host.
        vhost: String,
        /// The new details.
        details: VhostDetails,
    },
    /// A user.
    User(User),
    /// A user's permissions in a virtual host.
    Permission(Permission),
    /// The routing keys that a user may use with a topic exchange.
    TopicPermission(TopicPermission),
    /// An exchange.
    Exchange(DeclareExchange),
    /// A queue.
    Queue(DeclareQueue),
    /// A binding.
    Binding(Binding),
    /// A policy or an operator policy.
    Policy(Policy),
    /// A global parameter.
    GlobalParameter {
        /// Name.
        name: String,
        /// The value, as JSON.
        value: String,
    },
    /// A parameter of a virtual host.
    Parameter {
        /// The parameter's key.
        parameter: ParameterKey,
        /// The value, as JSON.
        value: String,
    },
    /// Sets or clears a virtual host limit.
    VhostLimit {
        /// The virtual host.
        vhost: String,
        /// The kind of limit.
        limit: VhostLimit,
        /// The maximum. A negative number means unlimited, and `None` clears the limit.
        value: Option<i64>,
    },
    /// Sets or clears a user limit.
    UserLimit {
        /// The user.
        user: String,
        /// The kind of limit.
        limit: UserLimit,
        /// The maximum. A negative number means unlimited, and `None` clears the limit.
        value: Option<i64>,
    },
    /// The author of a link's parameter or policy.
    Author(Box<ImportedAuthor>),
    /// New arguments for an existing queue or exchange.
    Arguments(Box<ArgumentUpdate>),
}

impl Definition {
    /// Returns the queue or exchange that this defines, if it is one.
    #[must_use]
    pub fn as_destination(&self) -> Option<Destination> {
        if let Self::Queue(queue) = self {
            Some(Destination::Queue(queue.name.clone()))
        } else if let Self::Exchange(exchange) = self {
            Some(Destination::Exchange(exchange.name.clone()))
        } else {
            None
        }
    }
}

/// Converts a command to the equivalent definition. A command that defines nothing is returned as
/// the error.
impl TryFrom<Command> for Definition {
    type Error = Box<Command>;

    fn try_from(command: Command) -> Result<Self, Box<Command>> {
        Ok(match command {
            Command::PutVhost { name } => Self::Vhost { name },
            Command::SetVhostDetails { vhost, details } => Self::VhostDetails { vhost, details },
            Command::PutUser(user) => Self::User(user),
            Command::SetPermission(permission) => Self::Permission(permission),
            Command::SetTopicPermission(permission) => Self::TopicPermission(permission),
            Command::DeclareExchange(declare) => Self::Exchange(declare),
            Command::DeclareQueue(declare) => Self::Queue(declare),
            Command::UpdateArguments(update) => Self::Arguments(update),
            Command::Bind(binding) => Self::Binding(binding),
            Command::PutPolicy(policy) => Self::Policy(policy),
            Command::PutGlobalParameter { name, value } => Self::GlobalParameter { name, value },
            Command::PutParameter { parameter, value } => Self::Parameter { parameter, value },
            Command::SetVhostLimit {
                vhost,
                limit,
                value,
            } => Self::VhostLimit {
                vhost,
                limit,
                value,
            },
            Command::SetUserLimit { user, limit, value } => Self::UserLimit { user, limit, value },
            Command::BootstrapCluster { .. }
            | Command::NodeUp(_)
            | Command::NodeDown { .. }
            | Command::NodeForgotten { .. }
            | Command::DeleteVhost { .. }
            | Command::DeleteUser { .. }
            | Command::ClearPermission { .. }
            | Command::DeleteExchange { .. }
            | Command::DeleteQueue { .. }
            | Command::Unbind(_)
            | Command::ChangeConsumerGroup(_)
            | Command::SessionClosed { .. }
            | Command::MoveShard { .. }
            | Command::PlaceShards { .. }
            | Command::Ring(_)
            | Command::DeletePolicy { .. }
            | Command::DeleteGlobalParameter { .. }
            | Command::ClearTopicPermissions { .. }
            | Command::DrainNode { .. }
            | Command::DeleteParameter(_)
            | Command::ChangeLink(_)
            | Command::Authored(_)
            | Command::Attributed(_)
            | Command::Undo(_)
            | Command::Apply(_)
            | Command::Import { .. }
            | Command::Barrier
            | Command::CreateStore(_)
            | Command::RecordExposures(_)
            | Command::ChangeMqttClient(_)
            | Command::Replay(_)
            | Command::Sweep(_)
            | Command::RaiseLevel { .. } => return Err(Box::new(command)),
        })
    }
}

/// Describes the defined object for use in error messages.
impl fmt::Display for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vhost { name } => write!(f, "vhost '{name}'"),
            Self::VhostDetails { vhost, .. } => write!(f, "vhost '{vhost}'"),
            Self::User(user) => write!(f, "user '{}'", user.name),
            Self::Permission(Permission { user, vhost, .. }) => {
                write!(f, "the permission of user '{user}' in vhost '{vhost}'")
            }
            Self::TopicPermission(TopicPermission { user, vhost, .. }) => {
                write!(
                    f,
                    "the topic permission of user '{user}' in vhost '{vhost}'"
                )
            }
            Self::Exchange(exchange) => {
                let DeclareExchange { name, vhost, .. } = exchange;
                write!(f, "exchange '{name}' in vhost '{vhost}'")
            }
            Self::Queue(DeclareQueue { name, vhost, .. }) => {
                write!(f, "queue '{name}' in vhost '{vhost}'")
            }
            Self::Binding(binding) => {
                let (Destination::Queue(name) | Destination::Exchange(name)) = &binding.destination;
                let Binding { source, vhost, .. } = binding;
                write!(
                    f,
                    "the binding from '{source}' to '{name}' in vhost '{vhost}'"
                )
            }
            Self::Policy(policy) => {
                let kind = if policy.operator {
                    "operator policy"
                } else {
                    "policy"
                };
                write!(f, "{kind} '{}' in vhost '{}'", policy.name, policy.vhost)
            }
            Self::GlobalParameter { name, .. } => write!(f, "global parameter '{name}'"),
            Self::Parameter { parameter, .. } => {
                let ParameterKey {
                    vhost,
                    component,
                    name,
                } = parameter;
                write!(
                    f,
                    "parameter '{name}' of component '{component}' in vhost '{vhost}'"
                )
            }
            Self::VhostLimit { vhost, .. } => write!(f, "a limit of vhost '{vhost}'"),
            Self::UserLimit { user, .. } => write!(f, "a limit of user '{user}'"),
            Self::Arguments(update) => write!(f, "{update}"),
            Self::Author(imported) => {
                let ParameterKey { vhost, name, .. } = &imported.key;
                write!(f, "the author of '{name}' in vhost '{vhost}'")
            }
        }
    }
}

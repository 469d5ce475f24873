//! The authors of the definitions that make up shovels and federation links. These types are
//! archived within a [`Command`], so their rkyv layout is a stored format.

use crate::command::{Command, ParameterKey, Policy};
use crate::link::LinkChange;
use rkyv::{Archive, Deserialize, Serialize};

/// The component in the key of a policy's author. No parameter can be set with this component.
pub const POLICY_COMPONENT: &str = "policy";

/// Returns the key under which the author of a policy is recorded.
#[must_use]
pub fn policy_key(vhost: &str, name: &str) -> ParameterKey {
    ParameterKey {
        vhost: vhost.to_owned(),
        component: POLICY_COMPONENT.to_owned(),
        name: name.to_owned(),
    }
}

/// The user whose rights a definition has.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Author {
    /// An administrator. The definition keeps every right, even if that user is deleted.
    Administrator,
    /// The user of this name in the routing table.
    Internal(String),
    /// A user of an external backend.
    External(Box<ExternalAuthor>),
}

/// The facts that determine an external user's rights without that user's credentials.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ExternalAuthor {
    /// The user name.
    pub name: String,
    /// The name of the backend that supplies the user's permissions.
    pub backend: String,
    /// The IP address of the user's request.
    pub address: String,
    /// The tags that the user had.
    pub tags: Vec<String>,
    /// Where the permissions come from.
    pub rights: ExternalRights,
}

/// The source of an external author's permissions.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ExternalRights {
    /// The backend decides on each resource.
    Remote,
    /// The backend can look up the user's current tags and scopes.
    LookedUp,
    /// The scopes that the user had, because the backend cannot be asked again.
    Scopes(Vec<String>),
}

/// The author of a parameter or policy that precedes it in the same import.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ImportedAuthor {
    /// The key of the parameter, or the [`policy_key`].
    pub key: ParameterKey,
    /// The author to record.
    pub author: Author,
}

/// A change together with its author. They are one command, so that a definition never has more
/// rights than its author, even briefly.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Authored {
    /// The author to record if the change succeeds.
    pub author: Author,
    /// The change.
    pub change: AuthoredChange,
}

/// A change that can have an author.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum AuthoredChange {
    /// Starts or resumes a shovel or upstream.
    Link(LinkChange),
    /// Sets a parameter to a JSON value.
    Parameter(ParameterKey, String),
    /// Sets a policy.
    Policy(Policy),
}

/// Returns the command that makes the change without recording an author.
impl From<AuthoredChange> for Command {
    fn from(change: AuthoredChange) -> Self {
        match change {
            AuthoredChange::Link(change) => Self::ChangeLink(Box::new(change)),
            AuthoredChange::Parameter(parameter, value) => Self::PutParameter { parameter, value },
            AuthoredChange::Policy(policy) => Self::PutPolicy(policy),
        }
    }
}

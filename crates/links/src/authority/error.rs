//! Why the authors of a link may not run it.

use warren_model::Refusal;

/// Why a check of a link's requirements has failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PermissionError {
    /// An author's login backend has failed with this message.
    #[error("failed to look up the author: {0}")]
    Lookup(String),
    /// An author does not meet a requirement.
    #[error("{}{denial}", uri_key.map(|key| format!("{key}: ")).unwrap_or_default())]
    Denied {
        /// The key of the URI that the requirement belongs to.
        uri_key: Option<&'static str>,
        /// The right that the author lacks.
        denial: Denial,
    },
}

/// Why an author does not meet a requirement.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Denial {
    /// The user with this name lacks a right that concerns no queue or exchange.
    #[error("user '{0}' {1}")]
    User(String, UserDenial),
    /// Access to a queue, an exchange or a topic is refused.
    #[error("{}", .0.text)]
    Resource(Refusal),
}

/// A right that a user lacks. The text follows the user's name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UserDenial {
    /// The user has been deleted.
    #[error("no longer exists")]
    Deleted,
    /// The user may not define links.
    #[error("is not a policymaker")]
    NotPolicymaker,
    /// The user has no access to this virtual host.
    #[error("may not connect to vhost '{0}'")]
    Vhost(String),
    /// The user may not publish under another user's name.
    #[error("needs the impersonator tag to set user_id, or to trust another broker's")]
    NotImpersonator,
    /// The user may not publish without routing.
    #[error("needs the administrator tag to keep the route of messages")]
    NotAdministrator,
    /// The link would log in as a user who is restricted to the loopback interface.
    #[error("may not let a link log in as a user in limits.loopback_users")]
    LoopbackUser,
}

//! A user of an external backend, and that user's rights.

use crate::{BackendError, Scopes};
use futures::future::BoxFuture;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

/// The kind of permission that an operation requires.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Access {
    /// Declare, delete.
    Configure,
    /// Publish to, bind to.
    Write,
    /// Consume, purge, bind from.
    Read,
}

impl Access {
    /// Returns RabbitMQ's name for the permission.
    pub fn name(self) -> &'static str {
        match self {
            Self::Configure => "configure",
            Self::Write => "write",
            Self::Read => "read",
        }
    }
}

/// A user whom an external backend has accepted.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The user name, as the backend spells it.
    pub name: String,
    /// Tags, such as `administrator`.
    pub tags: Vec<String>,
    /// The user's permissions.
    pub grants: Grants,
    /// Whether a lookup of the name, without credentials, is known to find the user's current grants.
    pub can_be_looked_up: bool,
    /// When the credentials expire, in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
    /// How the backend arrived at this result, for an operator.
    pub notes: Vec<String>,
}

/// The source of an external user's permissions.
#[derive(Clone, Debug)]
pub enum Grants {
    /// All permissions were determined at login.
    Scopes(Arc<Scopes>),
    /// A service decides on each resource when it is first used.
    Remote(Arc<dyn Authorizer>),
}

/// Asks a service about one user's permissions.
pub trait Authorizer: Debug + Send + Sync {
    /// Succeeds if the user has the permission, and returns how long that answer may be used. The
    /// call fails once the service has not responded for a timeout.
    fn ask<'a>(&'a self, question: &'a Question) -> BoxFuture<'a, Result<Duration, BackendError>>;

    /// Returns how long a new answer may be used.
    fn recheck_after(&self) -> Duration;

    /// Returns whether the service restricts the routing keys of topic exchanges.
    fn restricts_topics(&self) -> bool;
}

/// A permission that an [`Authorizer`] is asked about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Question {
    /// Access to this virtual host.
    Vhost(String),
    /// Access to this virtual host, for a listing. A listing asks about every virtual host, so a
    /// recent denial may be reused.
    ListedVhost(String),
    /// Access to a queue or an exchange.
    Resource {
        /// The virtual host.
        vhost: String,
        /// `queue` or `exchange`.
        kind: &'static str,
        /// The resource's name.
        name: String,
        /// The permission.
        access: Access,
    },
    /// The use of a routing key with a topic exchange.
    Topic {
        /// The virtual host.
        vhost: String,
        /// The exchange.
        exchange: String,
        /// The routing key or binding key.
        key: String,
        /// Write for a publish, read for a binding.
        access: Access,
        /// The client id of an MQTT connection.
        client_id: Option<String>,
    },
}

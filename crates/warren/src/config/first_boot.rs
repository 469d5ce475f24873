//! `[default]`: the user and the virtual hosts of a new cluster.

use super::ConfigFile;
use serde::Deserialize;
use warren_node::FirstUser;

/// `[default]`: used only when the cluster is bootstrapped.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DefaultSection {
    /// The first user's name, in place of `guest`.
    pub user: Option<String>,
    /// That user's password, in place of `guest`.
    pub password: Option<String>,
    /// That user's tags.
    pub tags: Vec<String>,
    /// The pattern of the names that the user may configure.
    pub configure: String,
    /// The pattern of the names that the user may write to.
    pub write: String,
    /// The pattern of the names that the user may read from.
    pub read: String,
    /// Whether the user is created even if Warren's own settings give no name and no password.
    pub implicit_user: bool,
    /// The first virtual host, in place of `/`.
    pub vhost: Option<String>,
    /// The virtual host of the event exchange, in place of the first one.
    pub event_vhost: Option<String>,
    /// The limits of new virtual hosts: the first value of the global parameter `default_vhost_limits`.
    pub vhost_limits: Vec<serde_json::Value>,
}

impl Default for DefaultSection {
    fn default() -> Self {
        let guest = FirstUser::default();
        Self {
            user: None,
            password: None,
            tags: guest.tags,
            configure: guest.configure,
            write: guest.write,
            read: guest.read,
            implicit_user: true,
            vhost: None,
            event_vhost: None,
            vhost_limits: Vec::new(),
        }
    }
}

impl ConfigFile {
    /// Returns the user of a new cluster. Definitions with users replace `guest`, but not a user
    /// that is configured.
    pub fn first_user(&self, definitions_have_users: bool) -> Option<FirstUser> {
        let default = self.default.clone();
        let is_created = match default.implicit_user {
            true => default.user.is_some() || default.password.is_some() || !definitions_have_users,
            false => self.sources.is_own("default.user") || self.sources.is_own("default.password"),
        };
        is_created.then(|| FirstUser {
            name: default.user.unwrap_or_else(|| FirstUser::GUEST.to_owned()),
            password: default.password,
            tags: default.tags,
            configure: default.configure,
            write: default.write,
            read: default.read,
        })
    }

    /// Returns a warning if the first user is unlikely to be what the operator expects.
    pub(super) fn first_user_warning(&self) -> Option<String> {
        let Some(user) = self.first_user(false) else {
            let warning = "ignoring RABBITMQ_DEFAULT_USER and RABBITMQ_DEFAULT_PASS: as in RabbitMQ, a node with definitions creates no default user; add the user to the definitions, or set WARREN_DEFAULT_USER and WARREN_DEFAULT_PASSWORD";
            let is_named = self.default.user.is_some() || self.default.password.is_some();
            return is_named.then(|| warning.to_owned());
        };
        let is_local = self
            .limits
            .loopback_users
            .iter()
            .any(|name| name == FirstUser::GUEST || *name == user.name);
        let reach = if is_local {
            "only from localhost"
        } else {
            "from any address"
        };
        (user.name != FirstUser::GUEST && user.password.is_none()).then(|| {
            format!("default.user is set without default.password, so a new cluster gives that user the password \"guest\", which works {reach}")
        })
    }
}

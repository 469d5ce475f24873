//! `warrenctl limit`: manages the limits of virtual hosts and users.

use clap::{Subcommand, ValueEnum};
use serde_json::{Map, Value, json};

use crate::client::{Method, segment};
use crate::commands::Context;
use crate::failure::Failure;
use crate::output;
use crate::units::{self, UnitError};

/// Subcommands of `warrenctl limit`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List the limits of virtual hosts or of users.
    #[command(after_help = "Example: warrenctl limit list --users")]
    List(List),
    /// Set a limit; existing connections, queues and channels are not affected.
    #[command(
        visible_alias = "declare",
        after_help = "Example: warrenctl limit set max-queues 100 --vhost shop"
    )]
    Set(Set),
    /// Remove a limit.
    #[command(
        visible_alias = "delete",
        after_help = "Example: warrenctl limit clear max-connections --of-user alice --yes"
    )]
    Clear(Clear),
}

/// The kind of limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Limit {
    /// Maximum client connections of a virtual host or a user.
    #[value(name = "max-connections")]
    Connections,
    /// Maximum queues in a virtual host.
    #[value(name = "max-queues")]
    Queues,
    /// Maximum size of a virtual host's messages, at which its publishers are blocked.
    #[value(name = "max-bytes")]
    Bytes,
    /// Maximum publishes per second in a virtual host; further ones wait.
    #[value(name = "max-publish-rate")]
    PublishRate,
    /// Maximum size of a virtual host's publishes per second; further ones wait.
    #[value(name = "max-publish-byte-rate")]
    PublishByteRate,
    /// Maximum channels of a user.
    #[value(name = "max-channels")]
    Channels,
}

/// Selects the virtual host or user that a limit applies to.
#[derive(Debug, Clone, clap::Args)]
#[group(required = true, multiple = false)]
pub struct LimitTarget {
    /// Virtual host that the limit applies to.
    #[arg(long)]
    vhost: Option<String>,
    /// User that the limit applies to.
    #[arg(long, value_name = "NAME")]
    of_user: Option<String>,
}

/// Arguments of `limit list`.
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
pub struct List {
    /// List user limits instead of virtual host limits.
    #[arg(long)]
    users: bool,
    /// List only the limits of this virtual host.
    #[arg(long)]
    vhost: Option<String>,
    /// List only the limits of this user.
    #[arg(long, value_name = "NAME")]
    of_user: Option<String>,
}

/// Arguments of `limit set`.
#[derive(Debug, clap::Args)]
pub struct Set {
    /// Limit to set.
    #[arg(value_enum)]
    limit: Limit,
    /// Maximum count, or a size such as 10GiB for a limit on bytes; a negative number means unlimited.
    #[arg(allow_hyphen_values = true, value_parser = LimitValue::parse)]
    value: LimitValue,
    #[command(flatten)]
    of: LimitTarget,
}

#[derive(Debug, Clone, Copy)]
enum LimitValue {
    Number(i64),
    Size(i64),
}

impl LimitValue {
    fn parse(text: &str) -> Result<Self, UnitError> {
        let number = text.parse().map(Self::Number);
        number.or_else(|_| match units::size(text) {
            Err(UnitError::NotSize) => Err(UnitError::NotLimit),
            size => size.map(Self::Size),
        })
    }

    fn for_limit(self, limit: Limit) -> Result<i64, Failure> {
        match (self, limit) {
            (Self::Number(value), _)
            | (Self::Size(value), Limit::Bytes | Limit::PublishByteRate) => Ok(value),
            (
                Self::Size(_),
                Limit::Connections | Limit::Queues | Limit::PublishRate | Limit::Channels,
            ) => Err(Failure::Usage(format!(
                "{} must be a whole number",
                limit.name()
            ))),
        }
    }
}

/// Arguments of `limit clear`.
#[derive(Debug, clap::Args)]
pub struct Clear {
    /// Limit to remove.
    #[arg(value_enum)]
    limit: Limit,
    #[command(flatten)]
    of: LimitTarget,
}

/// Whether a limit applies to a virtual host or to a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitScope {
    /// The limit applies to a virtual host.
    Vhost,
    /// The limit applies to a user.
    User,
}

impl LimitScope {
    fn path(self) -> &'static str {
        match self {
            Self::Vhost => "/api/vhost-limits",
            Self::User => "/api/user-limits",
        }
    }

    fn noun(self) -> &'static str {
        match self {
            Self::Vhost => "vhost",
            Self::User => "user",
        }
    }

    fn columns(self) -> &'static [&'static str] {
        match self {
            Self::Vhost => &[
                "vhost",
                "value.max-connections",
                "value.max-queues",
                "value.max-bytes",
                "usage.bytes",
                "value.max-publish-rate",
                "value.max-publish-byte-rate",
            ],
            Self::User => &["user", "value.max-connections", "value.max-channels"],
        }
    }
}

impl LimitTarget {
    fn kind_and_name(&self) -> (LimitScope, &str) {
        match (&self.vhost, &self.of_user) {
            (Some(vhost), _) => (LimitScope::Vhost, vhost),
            (None, user) => (LimitScope::User, user.as_deref().unwrap_or_default()),
        }
    }
}

impl Limit {
    fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

/// Runs a `limit` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(List {
            users,
            vhost,
            of_user,
        }) => {
            let kind = if *users || of_user.is_some() {
                LimitScope::User
            } else {
                LimitScope::Vhost
            };
            list(context, kind, vhost.as_deref().or(of_user.as_deref()))
        }
        Verb::Set(Set { limit, value, of }) => {
            let (kind, name) = of.kind_and_name();
            put(
                context,
                kind,
                name,
                &limit.name(),
                &json!(value.for_limit(*limit)?),
            )
        }
        Verb::Clear(Clear { limit, of }) => {
            let (kind, name) = of.kind_and_name();
            let limit = limit.name();
            context.confirm(&format!("Remove {limit} of {} '{name}'", kind.noun()))?;
            clear(context, kind, name, &limit)
        }
    }
}

/// Lists the limits of all virtual hosts or users, or only those of `target`.
pub fn list(context: &Context, kind: LimitScope, target: Option<&str>) -> Result<(), Failure> {
    let path = match target {
        Some(name) => format!("{}/{}", kind.path(), segment(name)),
        None => kind.path().to_owned(),
    };
    let rows = context.client.get(&path, &[])?;
    // All columns together are wider than most terminals.
    let is_unused = |column: &&str| {
        let mut rows = rows.as_array().into_iter().flatten();
        column.contains("publish") && rows.all(|row| output::field(row, column).is_none())
    };
    let unused = Vec::from_iter(kind.columns().iter().copied().filter(is_unused));
    context.print_narrowed_list(&rows, &path, kind.columns(), &unused)
}

fn path(kind: LimitScope, name: &str, limit: &str) -> String {
    format!("{}/{}/{}", kind.path(), segment(name), segment(limit))
}

fn put(
    context: &Context,
    kind: LimitScope,
    name: &str,
    limit: &str,
    value: &Value,
) -> Result<(), Failure> {
    let done = format!("{limit} of {} '{name}' set to {value}", kind.noun());
    let body = json!({"value": value});
    context.send_change(Method::Put, &path(kind, name, limit), Some(&body), &done)
}

/// Removes a limit without prompting.
fn clear(context: &Context, kind: LimitScope, name: &str, limit: &str) -> Result<(), Failure> {
    let description = format!("{limit} of {} '{name}'", kind.noun());
    context.delete_resource(&path(kind, name, limit), &description)
}

/// Sets every limit in the JSON object `limits`. For a virtual host, this also removes the other
/// limits, as rabbitmqctl does.
pub fn set_all(
    context: &Context,
    kind: LimitScope,
    name: &str,
    limits: &Value,
) -> Result<(), Failure> {
    let Some(limits) = limits.as_object() else {
        let text = "limits must be a JSON object, for example '{\"max-connections\": 100}'";
        return Err(Failure::Usage(text.to_owned()));
    };
    if kind == LimitScope::Vhost {
        clear_vhost_limits_except(context, name, limits)?;
    }
    for (limit, value) in limits {
        put(context, kind, name, limit, value)?;
    }
    Ok(())
}

/// Removes all limits of a virtual host or user, or just the one named by `only`.
pub fn clear_all(
    context: &Context,
    kind: LimitScope,
    name: &str,
    only: Option<&str>,
) -> Result<(), Failure> {
    match (only, kind) {
        (Some(limit), _) => clear(context, kind, name, limit),
        (None, LimitScope::Vhost) => clear_vhost_limits_except(context, name, &Map::new()),
        (None, LimitScope::User) => {
            let limits = [Limit::Connections, Limit::Channels].map(Limit::name);
            clear_each(context, kind, name, &limits)
        }
    }
}

fn clear_vhost_limits_except(
    context: &Context,
    vhost: &str,
    kept: &Map<String, Value>,
) -> Result<(), Failure> {
    let mut limits = [
        Limit::Connections,
        Limit::Queues,
        Limit::Bytes,
        Limit::PublishRate,
        Limit::PublishByteRate,
    ]
    .map(Limit::name)
    .to_vec();
    limits.retain(|limit| !kept.contains_key(limit));
    clear_each(context, LimitScope::Vhost, vhost, &limits)
}

/// Removes `limits`, printing a status message only for those that were set.
fn clear_each(
    context: &Context,
    kind: LimitScope,
    name: &str,
    limits: &[String],
) -> Result<(), Failure> {
    let target_path = format!("{}/{}", kind.path(), segment(name));
    let before = context.client.get(&target_path, &[])?;
    for limit in limits {
        if before[0]["value"].get(limit).is_some() {
            clear(context, kind, name, limit)?;
        } else if !limit.contains("publish") {
            // Send the request anyway: the limit may have been set since the read, and a user
            // without permission must get an error. A node of 1.1.0 would refuse the name of a rate.
            let path = path(kind, name, limit);
            context.client.send(Method::Delete, &path, None)?;
        }
    }
    Ok(())
}

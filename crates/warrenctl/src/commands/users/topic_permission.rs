//! `warrenctl topic-permission`: restricts the routing keys that users may publish and bind with on
//! topic exchanges.

use clap::Subcommand;
use serde_json::json;

use super::lost_rights;
use crate::client::{Method, Request, segment};
use crate::commands::Context;
use crate::failure::Failure;

const COLUMNS: [&str; 5] = ["vhost", "user", "exchange", "write", "read"];

/// Subcommands of `warrenctl topic-permission`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List all topic permissions, or those of one virtual host or user.
    #[command(after_help = "Example: warrenctl topic-permission list --vhost shop")]
    List(List),
    /// Set the routing keys that a user may publish and bind with.
    #[command(
        after_help = "Example: warrenctl topic-permission set alice events --write '^{username}' --read '.*'"
    )]
    Set(Set),
    /// Remove a user's topic permissions in a virtual host, which allows any routing key.
    #[command(
        after_help = "Example: warrenctl topic-permission clear alice --exchange events --yes"
    )]
    Clear(Clear),
}

/// Arguments of `topic-permission list`.
#[derive(Debug, clap::Args)]
pub struct List {
    /// List only topic permissions in this virtual host.
    #[arg(long, conflicts_with = "of_user")]
    vhost: Option<String>,
    /// List only topic permissions of this user.
    #[arg(long, value_name = "USER")]
    of_user: Option<String>,
}

/// Arguments of `topic-permission set`.
#[derive(Debug, clap::Args)]
pub struct Set {
    /// User name.
    name: String,
    /// Topic exchange.
    exchange: String,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// Pattern of the routing keys that the user may publish with.
    #[arg(long, default_value = "", value_name = "REGEX")]
    write: String,
    /// Pattern of the binding keys that the user may bind with.
    #[arg(long, default_value = "", value_name = "REGEX")]
    read: String,
}

/// Arguments of `topic-permission clear`.
#[derive(Debug, clap::Args)]
pub struct Clear {
    /// User name.
    name: String,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// Remove only the topic permissions for this exchange.
    #[arg(long)]
    exchange: Option<String>,
}

/// Runs a `topic-permission` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(List { vhost, of_user }) => list(context, vhost.as_deref(), of_user.as_deref()),
        Verb::Set(options) => {
            let patterns = [options.write.as_str(), options.read.as_str()];
            let Set {
                name,
                exchange,
                vhost,
                ..
            } = options;
            set(context, name, vhost, exchange, patterns)
        }
        Verb::Clear(Clear {
            name,
            vhost,
            exchange,
        }) => {
            context.confirm(&format!(
                "Let user '{name}' use any routing key in vhost '{vhost}'"
            ))?;
            clear(context, name, vhost, exchange.as_deref())
        }
    }
}

/// Lists topic permissions.
pub fn list(context: &Context, vhost: Option<&str>, user: Option<&str>) -> Result<(), Failure> {
    let path = match (vhost, user) {
        (Some(vhost), _) => format!("/api/vhosts/{}/topic-permissions", segment(vhost)),
        (None, Some(user)) => format!("/api/users/{}/topic-permissions", segment(user)),
        (None, None) => "/api/topic-permissions".to_owned(),
    };
    context.list(&path, &COLUMNS, &[])
}

fn path(user: &str, vhost: &str) -> String {
    format!(
        "/api/topic-permissions/{}/{}",
        segment(vhost),
        segment(user)
    )
}

/// Sets a topic permission.
pub fn set(
    context: &Context,
    user: &str,
    vhost: &str,
    exchange: &str,
    [write, read]: [&str; 2],
) -> Result<(), Failure> {
    let body = json!({"exchange": exchange, "write": write, "read": read});
    let done = format!("topic permissions of user '{user}' for exchange '{exchange}' set");
    let all = lost_rights::existing(context, &path(user, vhost))?;
    let before = all
        .as_array()
        .into_iter()
        .flatten()
        .find(|row| row["exchange"] == exchange);
    context.send_change(Method::Put, &path(user, vhost), Some(&body), &done)?;
    lost_rights::warn_about_topic_permission(user, vhost, before.unwrap_or_default(), &body);
    Ok(())
}

/// Removes topic permissions without prompting.
pub fn clear(
    context: &Context,
    user: &str,
    vhost: &str,
    exchange: Option<&str>,
) -> Result<(), Failure> {
    let query: Vec<(&str, &str)> = exchange.iter().map(|name| ("exchange", *name)).collect();
    let path = path(user, vhost);
    context.client.send_request(&Request {
        query: &query,
        ..Request::new(Method::Delete, &path)
    })?;
    context.print_status(&format!("topic permissions of user '{user}' removed"));
    Ok(())
}

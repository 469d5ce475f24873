//! `warrenctl permission`: manages user permissions. Each user has three regular expressions per
//! virtual host (configure, write and read), which are matched against resource names.

use clap::Subcommand;
use serde_json::json;

use super::lost_rights;
use crate::client::{Method, segment};
use crate::commands::Context;
use crate::failure::Failure;

const COLUMNS: [&str; 5] = ["vhost", "user", "configure", "write", "read"];

/// Subcommands of `warrenctl permission`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List all permissions, or those of one virtual host or user.
    #[command(after_help = "Example: warrenctl permission list --vhost shop")]
    List(List),
    /// Set a user's permissions in a virtual host.
    #[command(
        after_help = "Example: warrenctl permission set alice --vhost shop --configure '^$' --write '.*' --read '.*'"
    )]
    Set(Set),
    /// Revoke all of a user's permissions in a virtual host.
    #[command(after_help = "Example: warrenctl permission clear alice --vhost shop --yes")]
    Clear(Clear),
}

/// Arguments of `permission list`.
#[derive(Debug, clap::Args)]
pub struct List {
    /// List only permissions in this virtual host.
    #[arg(long, conflicts_with = "of_user")]
    vhost: Option<String>,
    /// List only permissions of this user.
    #[arg(long, value_name = "USER")]
    of_user: Option<String>,
}

/// Arguments of `permission set`.
#[derive(Debug, clap::Args)]
pub struct Set {
    /// User name.
    name: String,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// Pattern of the resources that the user may declare and delete.
    #[arg(long, default_value = "", value_name = "REGEX")]
    configure: String,
    /// Pattern of the resources that the user may publish to or use as a binding destination.
    #[arg(long, default_value = "", value_name = "REGEX")]
    write: String,
    /// Pattern of the resources that the user may consume from or use as a binding source.
    #[arg(long, default_value = "", value_name = "REGEX")]
    read: String,
}

/// Arguments of `permission clear`.
#[derive(Debug, clap::Args)]
pub struct Clear {
    /// User name.
    name: String,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
}

/// Runs a `permission` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(List { vhost, of_user }) => {
            let path = match (vhost, of_user) {
                (Some(vhost), _) => format!("/api/vhosts/{}/permissions", segment(vhost)),
                (None, Some(user)) => format!("/api/users/{}/permissions", segment(user)),
                (None, None) => "/api/permissions".to_owned(),
            };
            context.list(&path, &COLUMNS, &[])
        }
        Verb::Set(options) => {
            let patterns = [&options.configure, &options.write, &options.read];
            set(context, &options.name, &options.vhost, patterns)
        }
        Verb::Clear(Clear { name, vhost }) => {
            context.confirm(&format!(
                "Revoke all permissions of user '{name}' in vhost '{vhost}'"
            ))?;
            clear(context, name, vhost)
        }
    }
}

fn path(user: &str, vhost: &str) -> String {
    format!("/api/permissions/{}/{}", segment(vhost), segment(user))
}

/// Sets a user's configure, write and read patterns in a virtual host.
pub fn set(
    context: &Context,
    user: &str,
    vhost: &str,
    [configure, write, read]: [&String; 3],
) -> Result<(), Failure> {
    let body = json!({"configure": configure, "write": write, "read": read});
    let done = format!("permissions of user '{user}' in vhost '{vhost}' set");
    let before = lost_rights::existing(context, &path(user, vhost))?;
    context.send_change(Method::Put, &path(user, vhost), Some(&body), &done)?;
    lost_rights::warn_about_permission(user, vhost, &before, &body);
    Ok(())
}

/// Sets a user's permissions in every existing virtual host.
pub fn set_in_all_vhosts(
    context: &Context,
    user: &str,
    patterns: [&String; 3],
) -> Result<(), Failure> {
    let response = context.client.get("/api/vhosts", &[])?;
    let vhosts = crate::commands::listing::rows(&response, "/api/vhosts")?.iter();
    let mut names = vhosts.filter_map(|vhost| vhost["name"].as_str());
    names.try_for_each(|vhost| set(context, user, vhost, patterns))
}

/// Revokes a user's permissions in a virtual host without prompting.
pub fn clear(context: &Context, user: &str, vhost: &str) -> Result<(), Failure> {
    let done = format!("permissions of user '{user}' in vhost '{vhost}' revoked");
    context.send_change(Method::Delete, &path(user, vhost), None, &done)
}

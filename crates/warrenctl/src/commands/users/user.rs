//! `warrenctl user`: manages users, their passwords and their tags.
//!
//! The API's `PUT` replaces the whole user. Commands that change only the password or the tags
//! therefore read the user first and send the other part back unchanged.

use clap::Subcommand;
use serde_json::{Value, json};

use super::{lost_rights, password};
use crate::client::{Method, Request, segment};
use crate::commands::Context;
use crate::failure::Failure;

const COLUMNS: [&str; 2] = ["name", "tags"];
/// Tags that grant privileges.
const PRIVILEGE_TAGS: [&str; 5] = [
    "administrator",
    "monitoring",
    "policymaker",
    "management",
    "impersonator",
];
/// Tag that prevents a user from being changed except by an import.
const PROTECTED: &str = "protected";

/// Subcommands of `warrenctl user`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List users.
    #[command(after_help = "Example: warrenctl user list")]
    List,
    /// Show a user.
    #[command(after_help = "Example: warrenctl user show alice")]
    Show(UserArg),
    /// Create a user, or update the password and tags of an existing one.
    #[command(
        visible_alias = "add",
        after_help = "Example: warrenctl user declare alice --tags monitoring,management --password-stdin < secret.txt"
    )]
    Declare(Declare),
    /// Change a user's password.
    #[command(
        after_help = "Example: warrenctl user change-password alice --password-stdin < secret.txt"
    )]
    ChangePassword(ChangePassword),
    /// Set a user's tags (administrator, monitoring, policymaker, management); an empty list
    /// removes all tags.
    #[command(after_help = "Example: warrenctl user set-tags alice monitoring")]
    SetTags(SetTags),
    /// Delete a user and its permissions.
    #[command(after_help = "Example: warrenctl user delete alice --yes")]
    Delete(Delete),
}

/// The `--force` flag, which overrides the protection of the last administrator.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Force {
    /// Proceed even if no administrator would be able to log in afterwards.
    #[arg(long)]
    force: bool,
}

impl Force {
    /// Returns the corresponding API query parameters.
    pub fn query(self) -> &'static [(&'static str, &'static str)] {
        if self.force {
            &[("force", "true")]
        } else {
            &[]
        }
    }
}

/// Arguments of `user delete`.
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// User name.
    name: String,
    #[command(flatten)]
    force: Force,
}

/// Argument that names a user.
#[derive(Debug, clap::Args)]
pub struct UserArg {
    /// User name.
    name: String,
}

/// Mutually exclusive ways to supply a password.
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
pub struct Password {
    /// New password; visible to other local users in the process list.
    #[arg(long, value_name = "PASSWORD")]
    new_password: Option<String>,
    /// Read the password from the first line of standard input.
    #[arg(long)]
    password_stdin: bool,
    /// Password hash, as printed by `warrenctl password hash`.
    #[arg(long, value_name = "HASH")]
    password_hash: Option<String>,
}

/// Arguments of `user declare`.
#[derive(Debug, clap::Args)]
pub struct Declare {
    /// User name.
    name: String,
    #[command(flatten)]
    password: Password,
    /// Comma-separated user tags; an existing user loses all others.
    #[arg(long, value_delimiter = ',')]
    tags: Vec<String>,
    #[command(flatten)]
    force: Force,
}

/// Arguments of `user change-password`.
#[derive(Debug, clap::Args)]
pub struct ChangePassword {
    /// User name.
    name: String,
    #[command(flatten)]
    password: Password,
    #[command(flatten)]
    force: Force,
}

/// Arguments of `user set-tags`.
#[derive(Debug, clap::Args)]
pub struct SetTags {
    /// User name.
    name: String,
    /// Tags to set.
    tags: Vec<String>,
    #[command(flatten)]
    force: Force,
}

/// Runs a `user` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List => context.list("/api/users", &COLUMNS, &[]),
        Verb::Show(UserArg { name }) => context.show(&path(name)),
        Verb::Declare(options) => {
            let mut body = json!({"tags": options.tags});
            let mut done = format!("user '{}' declared", options.name);
            let has_password = add_password(&mut body, &options.password)?;
            let existing = lost_rights::existing(context, &path(&options.name))?;
            if !has_password {
                if !existing.is_null() {
                    keep_password(&mut body, &existing);
                }
                if body["password_hash"].as_str().is_none_or(str::is_empty) {
                    done += " (without a password: cannot log in)";
                }
            }
            put(context, &options.name, &body, options.force, &done)?;
            lost_rights::warn_about_tags(&options.name, &existing, &body);
            warn_about_unknown_tags(context, &options.tags);
            Ok(())
        }
        Verb::ChangePassword(options) => {
            let mut body = json!({});
            if !add_password(&mut body, &options.password)? {
                let text =
                    "no password given; use --password-stdin, --new-password or --password-hash";
                return Err(Failure::Usage(text.to_owned()));
            }
            update_password(context, &options.name, body, options.force)
        }
        Verb::SetTags(SetTags { name, tags, force }) => set_tags(context, name, tags, *force),
        Verb::Delete(Delete { name, force }) => {
            context.confirm(&format!("Delete user '{name}' and its permissions"))?;
            delete(context, name, *force)
        }
    }
}

/// Returns the API path of a user.
pub fn path(name: &str) -> String {
    format!("/api/users/{}", segment(name))
}

/// Adds the password or its hash to the request body. Returns whether one was supplied.
fn add_password(body: &mut Value, password: &Password) -> Result<bool, Failure> {
    if let Some(hash) = &password.password_hash {
        body["password_hash"] = json!(hash);
    } else if password.password_stdin {
        body["password"] = json!(password::read()?);
    } else if let Some(password) = &password.new_password {
        body["password"] = json!(password::require_non_empty(password)?);
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// Copies an existing user's password hash into the request body. Without it the API clears the
/// password, as RabbitMQ's does.
fn keep_password(body: &mut Value, existing: &Value) {
    for key in ["password_hash", "hashing_algorithm"] {
        body[key] = existing[key].clone();
    }
}

/// Creates a user with a password or a password hash.
pub fn add(context: &Context, name: &str, secret: &str, is_hash: bool) -> Result<(), Failure> {
    // The `PUT` below would overwrite an existing user's tags and password.
    if context.client.get(&path(name), &[]).is_ok() {
        return Err(Failure::Data(format!("user '{name}' already exists")));
    }
    let key = if is_hash { "password_hash" } else { "password" };
    let body = json!({"tags": [], key: secret});
    let done = format!("user '{name}' created");
    context.send_change(Method::Put, &path(name), Some(&body), &done)
}

/// Changes a user's password.
pub fn change_password(
    context: &Context,
    name: &str,
    password: &str,
    force: Force,
) -> Result<(), Failure> {
    let body = json!({"password": password::require_non_empty(password)?});
    update_password(context, name, body, force)
}

/// Removes a user's password without prompting.
pub fn clear_password(context: &Context, name: &str, force: Force) -> Result<(), Failure> {
    update_password(context, name, json!({"password_hash": ""}), force)
}

/// Updates an existing user's password, keeping the tags.
fn update_password(
    context: &Context,
    name: &str,
    mut body: Value,
    force: Force,
) -> Result<(), Failure> {
    let existing = context.client.get(&path(name), &[])?;
    body["tags"] = existing["tags"].clone();
    let done = format!("password of user '{name}' changed");
    put(context, name, &body, force, &done)
}

fn put(
    context: &Context,
    name: &str,
    body: &Value,
    force: Force,
    done: &str,
) -> Result<(), Failure> {
    let path = path(name);
    let request = Request {
        query: force.query(),
        body: Some(body),
        ..Request::new(Method::Put, &path)
    };
    context.send_change_request(&request, done)
}

/// Sets a user's tags, keeping the password.
pub fn set_tags(
    context: &Context,
    name: &str,
    tags: &[String],
    force: Force,
) -> Result<(), Failure> {
    let mut body = json!({"tags": tags});
    let existing = context.client.get(&path(name), &[])?;
    keep_password(&mut body, &existing);
    let done = format!("tags of user '{name}' set to: {}", tags.join(", "));
    put(context, name, &body, force, &done)?;
    lost_rights::warn_about_tags(name, &existing, &body);
    warn_about_unknown_tags(context, tags);
    Ok(())
}

/// Warns about unrecognized tags. They are stored, as in RabbitMQ, but are usually typos.
fn warn_about_unknown_tags(context: &Context, tags: &[String]) {
    let is_unknown = |tag: &&String| {
        !tag.is_empty() && *tag != PROTECTED && !PRIVILEGE_TAGS.contains(&tag.as_str())
    };
    let unknown: Vec<&str> = tags.iter().filter(is_unknown).map(String::as_str).collect();
    if !unknown.is_empty() {
        context.print_status(&format!(
            "these tags grant no privileges: {}; the recognized tags are {}",
            unknown.join(", "),
            PRIVILEGE_TAGS.join(", ")
        ));
    }
}

/// Deletes a user without prompting.
pub fn delete(context: &Context, name: &str, force: Force) -> Result<(), Failure> {
    let path = path(name);
    let request = Request {
        query: force.query(),
        ..Request::new(Method::Delete, &path)
    };
    context.send_change_request(&request, &format!("user '{name}' deleted"))
}

//! `warrenctl user`: users, their passwords and tags.

use clap::Subcommand;
use serde_json::{Value, json};

use super::{Context, password};
use crate::client::{Method, Request, segment};
use crate::failure::Failure;

const COLUMNS: [&str; 2] = ["name", "tags"];
/// Tags that permit something.
const PRIVILEGE_TAGS: [&str; 5] = [
    "administrator",
    "monitoring",
    "policymaker",
    "management",
    "impersonator",
];
/// The tag that keeps a user from being changed by anything but an import.
const PROTECTED: &str = "protected";

/// The verbs for users.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List users.
    #[command(after_help = "Example: warrenctl user list")]
    List,
    /// Show a user.
    #[command(after_help = "Example: warrenctl user show alice")]
    Show(UserArg),
    /// Make a user, or give a user that is there another password or other tags.
    #[command(
        visible_alias = "add",
        after_help = "Example: warrenctl user declare alice --tags monitoring,management --password-stdin < secret.txt"
    )]
    Declare(Declare),
    /// Give a user another password.
    #[command(
        after_help = "Example: warrenctl user change-password alice --password-stdin < secret.txt"
    )]
    ChangePassword(ChangePassword),
    /// Set what a user may do in the API: administrator, monitoring, policymaker, management; none take all away.
    #[command(after_help = "Example: warrenctl user set-tags alice monitoring")]
    SetTags(SetTags),
    /// Delete a user and its permissions.
    #[command(after_help = "Example: warrenctl user delete alice --yes")]
    Delete(Delete),
}

/// Whether to lock everybody out if it comes to that.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Force {
    /// Even if no administrator is left who can log in.
    #[arg(long)]
    force: bool,
}

impl Force {
    /// As the API takes it.
    pub fn query(self) -> &'static [(&'static str, &'static str)] {
        if self.force {
            &[("force", "true")]
        } else {
            &[]
        }
    }
}

/// A user to be deleted.
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// Its name.
    name: String,
    #[command(flatten)]
    force: Force,
}

/// A user.
#[derive(Debug, clap::Args)]
pub struct UserArg {
    /// Its name.
    name: String,
}

/// A password, in one of its forms.
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
pub struct Password {
    /// The password; others on this machine can see it in the process list.
    #[arg(long, value_name = "PASSWORD")]
    new_password: Option<String>,
    /// Read the password from standard input, up to the end of its first line.
    #[arg(long)]
    password_stdin: bool,
    /// The password's hash, as `warrenctl password hash` prints it.
    #[arg(long, value_name = "HASH")]
    password_hash: Option<String>,
}

/// A user to be made.
#[derive(Debug, clap::Args)]
pub struct Declare {
    /// Its name.
    name: String,
    #[command(flatten)]
    password: Password,
    /// Its tags.
    #[arg(long, value_delimiter = ',')]
    tags: Vec<String>,
    #[command(flatten)]
    force: Force,
}

/// A user and its new password.
#[derive(Debug, clap::Args)]
pub struct ChangePassword {
    /// Its name.
    name: String,
    #[command(flatten)]
    password: Password,
    #[command(flatten)]
    force: Force,
}

/// A user and its tags.
#[derive(Debug, clap::Args)]
pub struct SetTags {
    /// Its name.
    name: String,
    /// The tags.
    tags: Vec<String>,
    #[command(flatten)]
    force: Force,
}

/// Runs one verb.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List => list(context, &COLUMNS),
        Verb::Show(UserArg { name }) => {
            context.print_object(&context.client.get(&path(name), &[])?)
        }
        Verb::Declare(options) => {
            let mut body = json!({"tags": options.tags});
            let mut done = format!("user '{}' is there", options.name);
            if !add_password(&mut body, &options.password)? {
                match context.client.get(&path(&options.name), &[]) {
                    Ok(existing) => keep_password(&mut body, &existing),
                    // There is none: it is made without a password.
                    Err(Failure::Data(_)) => {}
                    Err(failure) => return Err(failure),
                }
                if body["password_hash"].as_str().is_none_or(str::is_empty) {
                    done += " (without a password: cannot log in)";
                }
            }
            put(context, &options.name, &body, options.force, &done)?;
            warn_about_unknown_tags(context, &options.tags);
            Ok(())
        }
        Verb::ChangePassword(options) => {
            let mut body = json!({});
            if !add_password(&mut body, &options.password)? {
                let text =
                    "no password is given; use --password-stdin, --new-password or --password-hash";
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

/// Where a user is in the API.
pub fn path(name: &str) -> String {
    format!("/api/users/{}", segment(name))
}

/// Puts the password into what is sent, if one is given. Says whether one is.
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

/// Puts the hash of a known user's password into what is sent: without any, the API takes the password away, as RabbitMQ's does.
fn keep_password(body: &mut Value, existing: &Value) {
    for key in ["password_hash", "hashing_algorithm"] {
        body[key] = existing[key].clone();
    }
}

/// Lists users with these columns.
pub fn list(context: &Context, columns: &[&str]) -> Result<(), Failure> {
    let response = context.client.get("/api/users", &[])?;
    context.print_list(&response, "/api/users", columns)
}

/// Makes a user with a password, or with its hash.
pub fn add(context: &Context, name: &str, secret: &str, is_hash: bool) -> Result<(), Failure> {
    // An existing user keeps tags and password: this is no way to change them.
    if context.client.get(&path(name), &[]).is_ok() {
        return Err(Failure::Data(format!("user '{name}' exists already")));
    }
    let key = if is_hash { "password_hash" } else { "password" };
    let body = json!({"tags": [], key: secret});
    let done = format!("user '{name}' is there");
    context.send_change(Method::Put, &path(name), Some(&body), &done)
}

/// Gives a user another password.
pub fn change_password(
    context: &Context,
    name: &str,
    password: &str,
    force: Force,
) -> Result<(), Failure> {
    let body = json!({"password": password::require_non_empty(password)?});
    update_password(context, name, body, force)
}

/// Takes a user's password away, without asking.
pub fn clear_password(context: &Context, name: &str, force: Force) -> Result<(), Failure> {
    update_password(context, name, json!({"password_hash": ""}), force)
}

/// Changes a user that is there, and keeps its tags.
fn update_password(
    context: &Context,
    name: &str,
    mut body: Value,
    force: Force,
) -> Result<(), Failure> {
    let existing = context.client.get(&path(name), &[])?;
    body["tags"] = existing["tags"].clone();
    let done = format!("the password of user '{name}' is changed");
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

/// Sets a user's tags, and keeps its password.
pub fn set_tags(
    context: &Context,
    name: &str,
    tags: &[String],
    force: Force,
) -> Result<(), Failure> {
    let mut body = json!({"tags": tags});
    keep_password(&mut body, &context.client.get(&path(name), &[])?);
    let done = format!("user '{name}' has the tags: {}", tags.join(", "));
    put(context, name, &body, force, &done)?;
    warn_about_unknown_tags(context, tags);
    Ok(())
}

/// Other tags are kept, as RabbitMQ does, and are misspelt ones more often than not.
fn warn_about_unknown_tags(context: &Context, tags: &[String]) {
    let is_unknown = |tag: &&String| {
        !tag.is_empty() && *tag != PROTECTED && !PRIVILEGE_TAGS.contains(&tag.as_str())
    };
    let unknown: Vec<&str> = tags.iter().filter(is_unknown).map(String::as_str).collect();
    if !unknown.is_empty() {
        context.print_status(&format!(
            "these tags permit nothing: {}; those that do are {}",
            unknown.join(", "),
            PRIVILEGE_TAGS.join(", ")
        ));
    }
}

/// Deletes a user without asking.
pub fn delete(context: &Context, name: &str, force: Force) -> Result<(), Failure> {
    let path = path(name);
    let request = Request {
        query: force.query(),
        ..Request::new(Method::Delete, &path)
    };
    context.send_change_request(&request, &format!("user '{name}' is deleted"))
}

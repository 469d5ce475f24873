//! `warrenctl vhost`: lists, shows, declares and deletes virtual hosts.

use clap::Subcommand;
use serde_json::json;

use crate::client::{Method, segment};
use crate::commands::Context;
use crate::commands::links::backlog::Links;
use crate::failure::Failure;

const COLUMNS: [&str; 4] = ["name", "description", "tags", "default_queue_type"];

/// Subcommands of `warrenctl vhost`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List virtual hosts.
    #[command(after_help = "Example: warrenctl vhost list")]
    List,
    /// Show a virtual host.
    #[command(after_help = "Example: warrenctl vhost show shop")]
    Show(VhostArg),
    /// Create a virtual host, or update the given settings of an existing one.
    #[command(
        visible_alias = "add",
        after_help = "Example: warrenctl vhost declare shop --description 'Orders and stock' --default-queue-type quorum"
    )]
    Declare(Declare),
    /// Delete a virtual host and everything in it.
    #[command(after_help = "Example: warrenctl vhost delete shop --yes")]
    Delete(VhostArg),
}

/// A virtual host's name and metadata.
#[derive(Debug, clap::Args)]
pub struct Declare {
    /// Virtual host name.
    pub name: String,
    /// Free-form description.
    #[arg(long)]
    description: Option<String>,
    /// Comma-separated informational tags.
    #[arg(long, value_delimiter = ',')]
    tags: Option<Vec<String>>,
    /// Type of queues declared without one: classic or quorum.
    #[arg(long, value_name = "TYPE")]
    default_queue_type: Option<String>,
    /// Protect the virtual host from deletion: true or false.
    #[arg(long, value_name = "BOOL")]
    protected_from_deletion: Option<bool>,
    /// Copy publishes and deliveries to amq.rabbitmq.trace: true or false.
    #[arg(long, value_name = "BOOL")]
    tracing: Option<bool>,
}

/// Argument that names a virtual host.
#[derive(Debug, clap::Args)]
pub struct VhostArg {
    /// Virtual host name.
    name: String,
}

/// Runs a `vhost` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List => context.list("/api/vhosts", &COLUMNS, &[]),
        Verb::Show(VhostArg { name }) => context.show(&path(name)),
        Verb::Declare(options) => declare(context, options),
        Verb::Delete(VhostArg { name }) => {
            Links::All.warn_of_deletion(context, name)?;
            context.confirm(&format!("Delete vhost '{name}' and everything in it"))?;
            send_deletion(context, name)
        }
    }
}

fn path(name: &str) -> String {
    format!("/api/vhosts/{}", segment(name))
}

/// Creates a virtual host or updates its metadata.
pub fn declare(context: &Context, options: &Declare) -> Result<(), Failure> {
    let mut body = json!({});
    if let Some(description) = &options.description {
        body["description"] = json!(description);
    }
    if let Some(tags) = &options.tags {
        body["tags"] = json!(tags);
    }
    if let Some(kind) = &options.default_queue_type {
        body["default_queue_type"] = json!(kind);
    }
    if let Some(is_protected) = options.protected_from_deletion {
        body["protected_from_deletion"] = json!(is_protected);
    }
    if let Some(is_on) = options.tracing {
        body["tracing"] = json!(is_on);
    }
    let done = format!("vhost '{}' declared", options.name);
    context.send_change(Method::Put, &path(&options.name), Some(&body), &done)
}

/// Updates the metadata of a virtual host. Fails if it does not exist.
pub fn update(context: &Context, options: &Declare) -> Result<(), Failure> {
    context.client.get(&path(&options.name), &[])?;
    declare(context, options)
}

/// Returns whether a virtual host's firehose is on. Fails if the virtual host does not exist.
pub fn is_tracing(context: &Context, name: &str) -> Result<bool, Failure> {
    Ok(context.client.get(&path(name), &[])?["tracing"] == true)
}

/// Turns a virtual host's firehose on or off. Fails if the virtual host does not exist.
pub fn set_tracing(context: &Context, name: &str, is_on: bool) -> Result<(), Failure> {
    is_tracing(context, name)?;
    let state = if is_on { "on" } else { "off" };
    let (body, done) = (
        json!({"tracing": is_on}),
        format!("tracing is {state} in vhost '{name}'"),
    );
    context.send_change(Method::Put, &path(name), Some(&body), &done)
}

/// Deletes a virtual host without prompting.
pub fn delete(context: &Context, name: &str) -> Result<(), Failure> {
    Links::All.warn_of_deletion(context, name)?;
    send_deletion(context, name)
}

fn send_deletion(context: &Context, name: &str) -> Result<(), Failure> {
    let done = format!("vhost '{name}' deleted");
    context.send_change(Method::Delete, &path(name), None, &done)
}

//! `warrenctl vhost`: lists, shows, declares and deletes virtual hosts.

use clap::Subcommand;
use serde_json::{Value, json};
use std::fmt;

use crate::cli::Format;
use crate::client::{Method, segment};
use crate::commands::links::backlog::Links;
use crate::commands::{Context, listing};
use crate::failure::Failure;
use crate::output;

const COLUMNS: [&str; 4] = ["name", "description", "tags", "default_queue_type"];
/// Further columns of the wide table. Scripts may rely on the columns of the other formats.
const WIDE_ONLY: [&str; 3] = [
    "messages",
    "message_stats.publish_details.rate",
    "message_stats.deliver_get_details.rate",
];
/// Together, these fields count each message of a queue once. The totals of a virtual host omit
/// delayed and parked messages.
pub(super) const MESSAGE_COUNTS: [&str; 3] =
    ["messages", "messages_parked", "messages_dead_lettering"];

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
    Delete(Delete),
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

/// Arguments of `vhost delete`.
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// Virtual host name.
    name: String,
    /// Only count the queues and messages that would be deleted.
    #[arg(long)]
    dry_run: bool,
}

/// Runs a `vhost` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List => list(context),
        Verb::Show(VhostArg { name }) => show(context, name),
        Verb::Declare(options) => declare(context, options),
        Verb::Delete(options) if options.dry_run => preview_deletion(context, &options.name),
        Verb::Delete(options) => confirm_and_delete(context, &options.name),
    }
}

fn list(context: &Context) -> Result<(), Failure> {
    let mut columns = COLUMNS.to_vec();
    if context.format == Format::Wide && !context.quiet {
        columns.extend(WIDE_ONLY);
    }
    context.list("/api/vhosts", &columns, &[])
}

fn show(context: &Context, name: &str) -> Result<(), Failure> {
    let vhost = context.client.get(&path(name), &[])?;
    context.print_text(&vhost, || {
        let mut shown = vhost.clone();
        if let Some(fields) = shown.as_object_mut() {
            // It only repeats other fields.
            fields.shift_remove("metadata");
        }
        output::format_tree(&shown)
    })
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

fn confirm_and_delete(context: &Context, name: &str) -> Result<(), Failure> {
    Links::All.warn_of_deletion(context, name)?;
    if !context.yes {
        let contents = describe_contents(context, name);
        context.confirm(&format!(
            "Delete vhost '{name}' and everything in it ({contents})"
        ))?;
    }
    send_deletion(context, name)
}

fn send_deletion(context: &Context, name: &str) -> Result<(), Failure> {
    // A prompt may have waited for long, so count again.
    let contents = describe_contents(context, name);
    let done = format!("vhost '{name}' deleted ({contents})");
    context.send_change(Method::Delete, &path(name), None, &done)
}

fn preview_deletion(context: &Context, name: &str) -> Result<(), Failure> {
    if context.client.get(&path(name), &[])?["protected_from_deletion"] == true {
        return Err(Failure::Data(format!(
            "vhost '{name}' is protected from deletion; see --protected-from-deletion of `warrenctl vhost declare`"
        )));
    }
    Links::All.warn_of_deletion(context, name)?;
    let contents = Contents::fetch(context, name)?;
    let report = json!({
        "queues": contents.queues,
        "messages": contents.messages,
        "uncounted_queues": contents.uncounted_queues,
    });
    context.print_text(&report, || {
        format!("would delete vhost '{name}' and everything in it ({contents})\n")
    })
}

/// A failure to count must not prevent a deletion, which reports its own errors.
fn describe_contents(context: &Context, name: &str) -> String {
    Contents::fetch(context, name).map_or_else(
        |_| "its messages could not be counted".to_owned(),
        |contents| contents.to_string(),
    )
}

/// The queues and messages of a virtual host.
struct Contents {
    queues: usize,
    messages: u64,
    /// The queues without a leader, which report no messages.
    uncounted_queues: usize,
}

impl Contents {
    fn fetch(context: &Context, vhost: &str) -> Result<Self, Failure> {
        let path = format!("/api/queues/{}", segment(vhost));
        let columns = format!("state,{}", MESSAGE_COUNTS.join(","));
        let response = context.client.get(&path, &[("columns", &columns)])?;
        let queues = listing::rows(&response, &path)?;
        let counts = |queue: &Value| MESSAGE_COUNTS.map(|field| queue[field].as_u64());
        let is_uncounted = |queue: &&Value| queue["messages"].is_null();
        Ok(Self {
            queues: queues.len(),
            messages: queues.iter().flat_map(counts).flatten().sum(),
            uncounted_queues: queues.iter().filter(is_uncounted).count(),
        })
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let queues = output::count(self.queues, "queue");
        let messages = output::count(self.messages as usize, "message");
        match self.uncounted_queues {
            0 => write!(f, "{queues}, {messages}"),
            down => write!(
                f,
                "{queues}, {down} of them unavailable, at least {messages}"
            ),
        }
    }
}

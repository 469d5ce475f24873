//! Subcommands of `queue` and `message` that operate on a queue's contents: peek, move, delete, return
//! dead letters, manage parked messages, and pause deliveries.
//!
//! A parked message is a dead letter that had no destination and stays in its queue.

use serde_json::{Value, json};

use super::consent::LossConsent;
use super::selection::MessageSelection;
use super::{amqp10, deaths, scan};
use crate::client::Method;
use crate::commands::Context;
use crate::commands::listing::VhostResource;
use crate::commands::topology::queue::confirm_loss;
use crate::failure::Failure;
use crate::units;

/// Columns of a message list. The last one applies only to parked messages.
const COLUMNS: [&str; 7] = [
    "routing_key",
    "exchange",
    "age_ms",
    "payload_bytes",
    "payload",
    "properties",
    "reason",
];
const WIDE_ONLY: [&str; 1] = ["properties"];
/// Leaves room for the payload in a table with further columns.
const CROWDED_WIDE_ONLY: [&str; 3] = ["exchange", "payload_bytes", "properties"];

/// Arguments of `message peek`.
#[derive(Debug, clap::Args)]
pub struct Search {
    #[command(flatten)]
    shown: Peek,
    #[command(flatten)]
    selection: MessageSelection,
}

/// Arguments of the commands that list messages.
#[derive(Debug, clap::Args)]
pub struct Peek {
    #[command(flatten)]
    pub(super) queue: VhostResource,
    /// Maximum number of messages to show, up to 1000.
    #[arg(long, default_value_t = 10)]
    pub(super) count: u32,
    /// Show at most SIZE of each body.
    #[arg(long, value_name = "SIZE", value_parser = units::size::<u32>, default_value_t = 1000)]
    pub(super) truncate: u32,
}

/// Arguments of `queue parked`. An action applies to all parked messages of the queue.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("action").conflicts_with_all(["count", "truncate"]))]
pub struct Parked {
    #[command(flatten)]
    shown: Peek,
    /// Make the parked messages ready again, resetting their TTL and delivery count.
    #[arg(long = "return", group = "action")]
    back: bool,
    /// Move the parked messages to this queue.
    #[arg(long, value_name = "QUEUE", group = "action")]
    move_to: Option<String>,
    /// Delete the parked messages.
    #[arg(long, group = "action")]
    delete: bool,
    #[command(flatten)]
    consent: LossConsent,
}

impl Parked {
    /// Returns whether the command changes the parked messages instead of showing them.
    pub fn has_action(&self) -> bool {
        self.back || self.move_to.is_some() || self.delete
    }
}

/// Arguments of `message move`.
#[derive(Debug, clap::Args)]
pub struct Move {
    #[command(flatten)]
    queue: VhostResource,
    /// Destination queue.
    target: String,
    /// Maximum number of messages; defaults to all that are selected.
    #[arg(long)]
    count: Option<u64>,
    /// Show how many messages would be moved, without moving any.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: LossConsent,
    #[command(flatten)]
    selection: MessageSelection,
}

/// Arguments of `message delete`.
#[derive(Debug, clap::Args)]
pub struct Delete {
    #[command(flatten)]
    queue: VhostResource,
    /// Maximum number of messages; defaults to all that are selected.
    #[arg(long)]
    count: Option<u64>,
    /// Show how many messages would be deleted, without deleting any.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    selection: MessageSelection,
}

/// Arguments of `message return`.
#[derive(Debug, clap::Args)]
pub struct Return {
    #[command(flatten)]
    queue: VhostResource,
    /// Return only messages last dead-lettered for this reason.
    #[arg(long, value_parser = ["rejected", "expired", "maxlen", "delivery_limit"])]
    reason: Option<String>,
    /// Include messages whose x-death header was written by another broker or a publisher, and so
    /// may name any queue.
    #[arg(long)]
    foreign: bool,
    /// Show how many messages would go to each queue, without moving any.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: LossConsent,
    #[command(flatten)]
    selection: MessageSelection,
}

fn path(queue: &VhostResource, endpoint: &str) -> String {
    format!("{}/{endpoint}", queue.path("queues"))
}

/// Pauses or resumes deliveries from a queue.
pub fn set_paused(context: &Context, queue: &VhostResource, paused: bool) -> Result<(), Failure> {
    let (method, action) = if paused {
        (Method::Put, "paused")
    } else {
        (Method::Delete, "resumed")
    };
    context.send_change(
        method,
        &path(queue, "pause"),
        None,
        &format!("queue '{}' {action}", queue.name),
    )
}

/// Shows ready messages.
pub fn peek(context: &Context, options: &Search) -> Result<(), Failure> {
    let (shown, columns) = (&options.shown, &COLUMNS[..COLUMNS.len() - 1]);
    if options.selection.is_empty() {
        let (path, mut messages) = fetch(context, shown, "messages")?;
        let all = deaths::add_columns(context, &mut messages, columns);
        let wide_only: &[&str] = match all.len() > columns.len() {
            true => &CROWDED_WIDE_ONLY,
            false => &WIDE_ONLY,
        };
        return context.print_narrowed_list(&messages, &path, &all, wide_only);
    }
    options.selection.mention_wildcards(context);
    let (path, body) = (
        path(&shown.queue, "messages/search"),
        options.selection.add_to(json!({}))?,
    );
    let (limits, mut found) = ((shown.count, shown.truncate), Vec::new());
    let outcome = scan::search(context, &path, &body, limits, &mut found);
    if outcome.is_err() && found.is_empty() {
        return outcome;
    }
    let columns = [columns, &["id"]].concat();
    let mut found = amqp10::readable(context.format, found.into());
    let columns = deaths::add_columns(context, &mut found, &columns);
    context.print_narrowed_list(&found, &path, &columns, &CROWDED_WIDE_ONLY)?;
    outcome
}

/// Returns the path of a list of messages, and the messages in the form that is printed.
fn fetch(context: &Context, options: &Peek, endpoint: &str) -> Result<(String, Value), Failure> {
    let (path, count, truncate) = (
        path(&options.queue, endpoint),
        options.count.to_string(),
        options.truncate.to_string(),
    );
    let response = context
        .client
        .get(&path, &[("count", &count), ("truncate", &truncate)])?;
    Ok((path, amqp10::readable(context.format, response)))
}

/// Shows, moves, returns or deletes parked messages.
pub fn parked(context: &Context, options: &Parked) -> Result<(), Failure> {
    let queue = &options.shown.queue;
    if let Some(target) = &options.move_to {
        post(
            context,
            &path(queue, "parked/move"),
            options.consent.add_to(json!({"queue": target})),
            "moved",
        )
    } else if options.back {
        post(
            context,
            &path(queue, "parked/return"),
            options.consent.add_to(json!({})),
            "returned",
        )
    } else if options.delete {
        let prompt = format!(
            "Delete the parked messages of queue '{}' in vhost '{}'",
            queue.name, queue.vhost
        );
        confirm_loss(context, &prompt, queue, &["messages_parked"])?;
        scan::change(
            context,
            (Method::Delete, &path(queue, "parked")),
            None,
            "deleted",
        )
    } else {
        let (path, messages) = fetch(context, &options.shown, "parked")?;
        context.print_narrowed_list(&messages, &path, &COLUMNS, &WIDE_ONLY)
    }
}

/// Moves ready messages.
pub fn move_to(context: &Context, options: &Move) -> Result<(), Failure> {
    options.selection.mention_wildcards(context);
    let body = json!({"queue": options.target, "count": options.count, "dry_run": options.dry_run});
    let body = options.selection.add_to(options.consent.add_to(body))?;
    let done = outcome("moved", options.dry_run);
    post(context, &path(&options.queue, "move"), body, &done)
}

/// Returns dead letters to their source queues.
pub fn return_dead_letters(context: &Context, options: &Return) -> Result<(), Failure> {
    options.selection.mention_wildcards(context);
    let body = options.selection.add_to(json!({
        "reason": options.reason,
        "foreign": options.foreign,
        "dry_run": options.dry_run,
    }))?;
    let body = options.consent.add_to(body);
    let done = outcome("returned", options.dry_run);
    post(context, &path(&options.queue, "return"), body, &done)
}

/// Deletes the selected ready messages.
pub fn delete(context: &Context, options: &Delete) -> Result<(), Failure> {
    options.selection.mention_wildcards(context);
    if options.selection.is_empty() {
        let reason = "select the messages, for example with --message-id; to delete all, use `warrenctl message purge NAME`";
        return Err(Failure::Usage(reason.to_owned()));
    }
    let body = json!({"count": options.count, "dry_run": options.dry_run});
    let (queue, body) = (&options.queue, options.selection.add_to(body)?);
    if !options.dry_run {
        context.confirm(&format!(
            "Delete the selected messages of queue '{}' in vhost '{}'",
            queue.name, queue.vhost
        ))?;
    }
    let done = outcome("deleted", options.dry_run);
    post(context, &path(queue, "messages/delete"), body, &done)
}

fn outcome(done: &str, is_dry_run: bool) -> String {
    format!("{}{done}", if is_dry_run { "would be " } else { "" })
}

pub(super) fn post(context: &Context, path: &str, body: Value, done: &str) -> Result<(), Failure> {
    scan::change(context, (Method::Post, path), Some(body), done)
}

//! `warrenctl queue`: manages queues and their replicas.
//!
//! A durable queue is stored in a shard, a Raft group that it shares with other queues. The replica
//! and leader commands therefore act on the whole shard.

use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use regex::Regex;
use serde_json::{Value, json};
use warren_api_types::ring::QuorumStatus;

use super::await_settled::{self, AwaitSettled};
use super::update::{self, QueueUpdate};
use crate::cli::Format;
use crate::client::{Method, Request, exchange_segment, segment};
use crate::commands::links::backlog::Links;
use crate::commands::listing::{self, ListOptions, VhostResource};
use crate::commands::message::{browse, delayed};
use crate::commands::{Context, arguments, cluster};
use crate::failure::Failure;
use crate::{output, units};

const COLUMNS: [&str; 11] = [
    "vhost",
    "name",
    "durable",
    "exclusive",
    "auto_delete",
    "messages_ready",
    "messages_unacknowledged",
    "messages",
    "consumers",
    "node",
    "arguments",
];
const PARKED: &str = "messages_parked";
const FULL: &str = "full";
/// Further columns of the tables for people. Scripts may rely on the columns of the other formats.
const TABLE_COLUMNS: [&str; 3] = ["shard", "type", PARKED];
const WIDE_ONLY: [&str; 4] = ["exclusive", "auto_delete", "arguments", PARKED];

/// Subcommands of `warrenctl queue`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List queues.
    #[command(after_help = "Example: warrenctl queue list --vhost / --sort -messages")]
    List(List),
    /// Show a queue with its consumers and rates.
    #[command(after_help = "Example: warrenctl queue show orders")]
    Show(VhostResource),
    /// Declare a queue; an equivalent existing queue is left unchanged.
    #[command(
        after_help = "Example: warrenctl queue declare orders --type quorum --argument x-max-length=1000"
    )]
    Declare(Declare),
    /// Change a queue's arguments; its messages, bindings and consumers stay.
    ///
    /// Declarations with the previous arguments still succeed, until the next update.
    #[command(
        after_help = "Example: warrenctl queue update orders --argument x-queue-type=quorum --remove x-max-priority"
    )]
    Update(QueueUpdate),
    /// Delete a queue and its messages.
    #[command(after_help = "Example: warrenctl queue delete orders --if-empty --yes")]
    Delete(Delete),
    /// Show a durable queue's replicas, their leader and each replica's progress.
    ///
    /// The replicas and the leader belong to the queue's shard, which other queues share.
    #[command(after_help = "Example: warrenctl queue quorum-status orders --vhost shop")]
    QuorumStatus(VhostResource),
    /// Transfer leadership of a durable queue, and of all other queues in its shard, to another
    /// replica.
    #[command(after_help = "Example: warrenctl queue transfer-leader orders node2 --wait")]
    TransferLeader(TransferLeader),
    /// Move a node's share of replicas back to it, like `cluster revive`; the placement ring
    /// selects them.
    #[command(after_help = "Example: warrenctl queue grow node3 --wait")]
    Grow(cluster::NodeMoveArgs),
    /// Move all replicas and leaderships off a node, like `cluster drain`.
    #[command(after_help = "Example: warrenctl queue shrink node3 --wait --yes")]
    Shrink(cluster::NodeMoveArgs),
    /// Delete all ready messages from a queue.
    #[command(after_help = "Example: warrenctl queue purge orders --yes")]
    Purge(VhostResource),
    /// Stop deliveries from a queue until it is resumed; it still accepts publishes.
    #[command(after_help = "Example: warrenctl queue pause orders")]
    Pause(VhostResource),
    /// Resume deliveries from a paused queue.
    #[command(after_help = "Example: warrenctl queue resume orders")]
    Resume(VhostResource),
    /// Show, return, move or delete a queue's parked messages: dead letters that had no
    /// destination.
    #[command(after_help = "Example: warrenctl queue parked orders --return")]
    Parked(browse::Parked),
    /// List or cancel a queue's delayed messages.
    #[command(after_help = "Example: warrenctl queue delayed reminders --count 50")]
    Delayed(delayed::Delayed),
    /// List the 100 blocked message groups with the most waiting messages.
    #[command(after_help = "Example: warrenctl queue groups orders")]
    Groups(VhostResource),
    /// List a queue's unacknowledged messages with their holders, oldest first.
    #[command(after_help = "Example: warrenctl queue unacked orders --count 20")]
    Unacked(Unacked),
    /// Wait until the messages that are now in some queues are finished, while publishers continue.
    ///
    /// It first waits 15 s for publishes in flight. A message is finished once it is acknowledged,
    /// dead-lettered, parked, expired, dropped or purged. Open transactions are not covered.
    #[command(after_help = "Example: warrenctl queue await-settled part1 part2 --timeout 300")]
    AwaitSettled(AwaitSettled),
}

/// Arguments of `queue list`.
#[derive(Debug, clap::Args)]
pub struct List {
    #[command(flatten)]
    scope: ListOptions,
    /// List only the queues whose names match this regular expression.
    #[arg(long = "match", value_name = "REGEX", value_parser = Regex::new)]
    pattern: Option<Regex>,
}

/// Arguments of `queue declare`.
#[derive(Debug, clap::Args)]
pub struct Declare {
    #[command(flatten)]
    queue: VhostResource,
    /// Queue type; defaults to the virtual host's default queue type.
    #[arg(long = "type", value_enum)]
    kind: Option<QueueTypeArg>,
    /// Make the queue non-durable: it is lost when its node stops.
    #[arg(long)]
    transient: bool,
    /// Delete the queue when its last consumer is gone.
    #[arg(long)]
    auto_delete: bool,
    /// Optional queue argument; may be repeated.
    #[arg(long = "argument", value_name = "NAME=VALUE", value_parser = arguments::argument)]
    arguments: Vec<(String, Value)>,
}

/// Queue types.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum QueueTypeArg {
    /// Quorum queue; durable queues of both types are replicated.
    Quorum,
    /// Classic queue, without the features specific to quorum queues.
    Classic,
    /// Stream, whose messages can be read any number of times.
    Stream,
}

const QUEUE_TYPE_ARGUMENT: &str = "x-queue-type";

impl Declare {
    /// Returns the queue arguments, including `x-queue-type` if `--type` is set.
    fn arguments(&self) -> Result<Value, Failure> {
        let mut all = arguments::object(&self.arguments);
        if let Some(kind) = self.kind {
            let name = match kind {
                QueueTypeArg::Quorum => "quorum",
                QueueTypeArg::Classic => "classic",
                QueueTypeArg::Stream => "stream",
            };
            set_type(&mut all, name)?;
        }
        Ok(all)
    }
}

/// Adds the value of `--type` to a queue's arguments.
pub(super) fn set_type(arguments: &mut Value, kind: &str) -> Result<(), Failure> {
    if arguments.get(QUEUE_TYPE_ARGUMENT).is_some() {
        return Err(Failure::Usage(format!(
            "set the queue type with either --type or --argument {QUEUE_TYPE_ARGUMENT}, not both"
        )));
    }
    arguments[QUEUE_TYPE_ARGUMENT] = kind.into();
    Ok(())
}

/// Arguments of `queue delete`.
#[derive(Debug, clap::Args)]
pub struct Delete {
    #[command(flatten)]
    queue: VhostResource,
    /// Delete the queue only if it has no messages.
    #[arg(long)]
    if_empty: bool,
    /// Delete the queue only if it has no consumers.
    #[arg(long)]
    if_unused: bool,
}

/// Arguments of `queue unacked`.
#[derive(Debug, clap::Args)]
pub struct Unacked {
    #[command(flatten)]
    queue: VhostResource,
    /// Maximum number of messages.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    count: u32,
}

/// Arguments of `queue transfer-leader`.
#[derive(Debug, clap::Args)]
pub struct TransferLeader {
    #[command(flatten)]
    queue: VhostResource,
    /// New leader, which must have a replica of the queue.
    node: String,
    /// Wait until the node is the leader, even if it must catch up first.
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait.
    #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = units::duration)]
    timeout: Duration,
}

const REPLICA_COLUMNS: [&str; 4] = ["node", "state", "last_index", "draining"];

/// Returns the path of one of a queue's quorum endpoints.
fn quorum_path(queue: &VhostResource, endpoint: &str) -> String {
    format!("{}/{endpoint}", queue.path("queues/quorum"))
}

/// Prints a queue's replica status as reported by its leader, or by the selected node if the leader
/// cannot be queried.
pub fn quorum_status(context: &Context, queue: &VhostResource) -> Result<(), Failure> {
    let path = quorum_path(queue, "status");
    let mut response = context.client.get_typed::<QuorumStatus>(&path, &[])?;
    if let Some(leader) = response
        .replicas
        .leader
        .as_ref()
        .filter(|leader| response.asked != **leader)
        && let Ok(client) = cluster::client_for_node(context, leader)
        && let Ok(from_leader) = client.get_typed(&path, &[])
    {
        response = from_leader;
    }
    let shard = &response.replicas;
    output::print(context.format, &response.json, || {
        format!(
            "shard {}, leader {}, preferred leader {}, term {}, commit index {}\n\n{}",
            response.shard,
            output::cell_of(&shard.leader),
            output::cell_of(&shard.preferred_leader),
            output::cell_of(&shard.term),
            output::cell_of(&shard.commit_index),
            output::Table::from_objects(&REPLICA_COLUMNS, &output::to_rows(&shard.replicas))
        )
    })
}

fn transfer_leader(context: &Context, options: &TransferLeader) -> Result<(), Failure> {
    let TransferLeader { queue, node, .. } = options;
    let path = quorum_path(queue, "leader");
    let body = json!({"node": node});
    let goal = format!("node '{node}' leads queue '{}'", queue.name);
    let status = || {
        context
            .client
            .get_typed::<QuorumStatus>(&quorum_path(queue, "status"), &[])
    };
    match context.client.send(Method::Put, &path, Some(&body)) {
        Ok(_) => {
            context.print_status(&goal);
            return Ok(());
        }
        // The transfer may have been accepted and still be in progress.
        Err(Failure::Unavailable(reason)) if options.wait => {
            if status()?.replicas.preferred_leader.as_ref() != Some(node) {
                return Err(Failure::Unavailable(reason));
            }
        }
        Err(failure) => return Err(failure),
    }
    cluster::poll_until(context, options.timeout, &goal, || {
        let leader = status()?.body.replicas.leader;
        Ok((leader.as_ref() != Some(node))
            .then(|| format!("{} is still the leader", output::cell_of(&leader))))
    })
}

/// Runs a `queue` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(options) => list(context, options),
        Verb::Show(queue) => super::show::queue(context, &queue.path("queues")),
        Verb::Declare(declare) => {
            let body = json!({
                "durable": !declare.transient,
                "auto_delete": declare.auto_delete,
                "arguments": declare.arguments()?,
            });
            let path = declare.queue.path("queues");
            let done = format!("queue '{}' declared", declare.queue.name);
            context.send_change(Method::Put, &path, Some(&body), &done)
        }
        Verb::Update(options) => update::queue(context, options),
        Verb::Delete(options) => {
            let VhostResource { name, vhost } = &options.queue;
            Links::OfQueue(name).warn_of_deletion(context, vhost)?;
            let prompt = format!("Delete queue '{name}' in vhost '{vhost}' and its messages");
            confirm_loss(
                context,
                &prompt,
                &options.queue,
                &super::vhost::MESSAGE_COUNTS,
            )?;
            delete(context, options)
        }
        Verb::QuorumStatus(queue) => quorum_status(context, queue),
        Verb::TransferLeader(options) => transfer_leader(context, options),
        Verb::Grow(options) => cluster::revive(context, options),
        Verb::Shrink(options) => cluster::drain(context, options),
        Verb::Pause(queue) => browse::set_paused(context, queue, true),
        Verb::Resume(queue) => browse::set_paused(context, queue, false),
        Verb::Delayed(options) => delayed::run(context, options),
        Verb::Groups(queue) => list_groups(context, queue),
        Verb::Unacked(options) => list_unacked(context, options),
        Verb::AwaitSettled(options) => await_settled::run(context, options),
        Verb::Parked(options) => browse::parked(context, options),
        Verb::Purge(queue) => confirm_and_purge(context, queue),
    }
}

fn list(context: &Context, options: &List) -> Result<(), Failure> {
    let path = options.scope.path("queues");
    let mut columns = COLUMNS.to_vec();
    if matches!(context.format, Format::Table | Format::Wide) && !context.quiet {
        columns.extend(TABLE_COLUMNS);
    }
    let mut response = context.fetch_printed_fields(&path, &columns, &["name", PARKED, FULL])?;
    if let (Some(pattern), Some(rows)) = (&options.pattern, response.as_array_mut()) {
        rows.retain(|row| {
            row["name"]
                .as_str()
                .is_some_and(|name| pattern.is_match(name))
        });
    }
    // Whole names matter more than these columns.
    let mut wide_only = WIDE_ONLY.to_vec();
    for column in ["type", "shard"] {
        if !Context::fits(&columns, &wide_only, listing::rows(&response, &path)?) {
            wide_only.push(column);
        }
    }
    context.print_narrowed_list(&response, &path, &columns, &wide_only)?;
    // The column would leave too little room for the names.
    let rows = response.as_array().into_iter().flatten();
    let full = rows.clone().filter(|row| row[FULL] == true).count();
    if full > 0 && matches!(context.format, Format::Table | Format::Wide) {
        let subject = output::count_as(full, "queue is", "queues are");
        context.print_status(&format!(
            "{subject} full; `warrenctl doctor` has the details"
        ));
    }
    let with_parked = rows
        .filter(|row| row[PARKED].as_u64().is_some_and(|parked| parked > 0))
        .count();
    let is_hidden = context.format == Format::Table
        && context.columns.is_empty()
        && context.sort.as_deref().map(output::sort_column) != Some(PARKED);
    if with_parked > 0 && is_hidden {
        let subject = output::count_as(with_parked, "queue has", "queues have");
        context.print_status(&format!(
            "{subject} parked messages; --sort -{PARKED} shows them"
        ));
    }
    Ok(())
}

fn list_groups(context: &Context, queue: &VhostResource) -> Result<(), Failure> {
    let columns = ["key", "reason", "consumer", "age_ms", "count", "connection"];
    let path = format!("{}/groups", queue.path("queues"));
    context.list(&path, &columns, &["connection"])
}

fn list_unacked(context: &Context, options: &Unacked) -> Result<(), Failure> {
    let columns = [
        "age_ms",
        "delivery_count",
        "payload_bytes",
        "consumer",
        "user",
        "connection",
    ];
    let (path, count) = (
        format!("{}/unacked", options.queue.path("queues")),
        options.count.to_string(),
    );
    let response = context.client.get(&path, &[("count", &count)])?;
    context.print_narrowed_list(&response, &path, &columns, &[])
}

fn delete(context: &Context, options: &Delete) -> Result<(), Failure> {
    let mut query = Vec::new();
    if options.if_empty {
        query.push(("if-empty", "true"));
    }
    if options.if_unused {
        query.push(("if-unused", "true"));
    }
    // Release 1.0.0 accepted a queue without a name, which has the default exchange's alias.
    let VhostResource { name, vhost } = &options.queue;
    let path = format!("/api/queues/{}/{}", segment(vhost), exchange_segment(name));
    context.client.send_request(&Request {
        query: &query,
        ..Request::new(Method::Delete, &path)
    })?;
    context.print_status(&format!("queue '{}' deleted", options.queue.name));
    Ok(())
}

/// Deletes a queue without prompting.
pub fn delete_now(
    context: &Context,
    queue: VhostResource,
    if_empty: bool,
    if_unused: bool,
) -> Result<(), Failure> {
    Links::OfQueue(&queue.name).warn_of_deletion(context, &queue.vhost)?;
    let options = Delete {
        queue,
        if_empty,
        if_unused,
    };
    delete(context, &options)
}

/// Purges a queue after prompting.
pub fn confirm_and_purge(context: &Context, queue: &VhostResource) -> Result<(), Failure> {
    let prompt = format!(
        "Purge all ready, delayed and parked messages from queue '{}' in vhost '{}'",
        queue.name, queue.vhost
    );
    let fields = ["messages_ready", "messages_delayed", PARKED];
    confirm_loss(context, &prompt, queue, &fields)?;
    purge(context, queue)
}

/// Prompts with the number of messages at stake, which is the sum of these `fields` of the queue.
pub fn confirm_loss(
    context: &Context,
    prompt: &str,
    queue: &VhostResource,
    fields: &[&str],
) -> Result<(), Failure> {
    context.confirm_counted(prompt, || {
        let details = context.client.get(&queue.path("queues"), &[]).ok()?;
        fields.iter().map(|field| details[*field].as_u64()).sum()
    })
}

/// Purges a queue without prompting.
pub fn purge(context: &Context, queue: &VhostResource) -> Result<(), Failure> {
    let path = format!("{}/contents", queue.path("queues"));
    let done = format!("queue '{}' purged", queue.name);
    context.send_change(Method::Delete, &path, None, &done)
}

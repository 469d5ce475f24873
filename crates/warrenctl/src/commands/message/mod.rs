//! `warrenctl message`: publishes, consumes, inspects and moves messages over the HTTP API, for
//! testing and troubleshooting. Applications should use AMQP.

pub mod browse;
mod consume;
pub mod delayed;
mod import;
mod publish;
pub mod stream;

use clap::Subcommand;
use serde_json::json;

use super::Context;
use super::listing;
use super::listing::VhostResource;
use super::topology::queue;
use crate::cli::Format;
use crate::client::Method;
use crate::failure::Failure;
use crate::output;

const COLUMNS: [&str; 7] = [
    "routing_key",
    "exchange",
    "redelivered",
    "message_count",
    "payload_bytes",
    "payload",
    "properties",
];
const WIDE_ONLY: [&str; 2] = ["message_count", "properties"];

/// Subcommands of `warrenctl message`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Publish a message and report whether it was routed to a queue.
    #[command(
        after_help = "Example: warrenctl message publish --exchange events --key orders.new --payload hello --property delivery_mode=2
Example: warrenctl message publish --queue orders --payload hello --header region=eu --count 10"
    )]
    Publish(publish::Publish),
    /// Print a queue's messages as they arrive, and remove each once it is written.
    #[command(
        after_help = "Example: warrenctl message consume orders --until-empty -o json > orders.jsonl"
    )]
    Consume(consume::Consume),
    /// Get messages from a queue; they are requeued unless --take is given.
    #[command(after_help = "Example: warrenctl message get orders --count 5")]
    Get(Get),
    /// Show a queue's next messages without removing them or marking them as redelivered.
    #[command(after_help = "Example: warrenctl message peek orders --count 5")]
    Peek(browse::Peek),
    /// Move a queue's ready messages to another queue.
    #[command(after_help = "Example: warrenctl message move orders orders.later --count 100")]
    Move(browse::Move),
    /// Return dead letters to the queues that last dead-lettered them.
    #[command(
        after_help = "Example: warrenctl message return orders.dead --reason rejected --dry-run"
    )]
    Return(browse::Return),
    /// Append the messages that `warren export` wrote to their queues, which must exist.
    #[command(after_help = "Example: warrenctl message import export/messages.jsonl")]
    Import(import::Import),
    /// Delete all ready messages from a queue.
    #[command(after_help = "Example: warrenctl message purge orders --yes")]
    Purge(VhostResource),
}

/// Arguments of `message get`.
#[derive(Debug, clap::Args)]
pub struct Get {
    #[command(flatten)]
    queue: VhostResource,
    /// Maximum number of messages.
    #[arg(long, default_value_t = 1)]
    count: u32,
    /// Remove the messages from the queue.
    #[arg(long)]
    take: bool,
    /// Show at most BYTES of each body.
    #[arg(long, value_name = "BYTES")]
    truncate: Option<u32>,
}

/// Runs a `message` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Publish(message) => publish::run(context, message),
        Verb::Consume(options) => consume::run(context, options),
        Verb::Get(options) => {
            let mode = if options.take {
                "ack_requeue_false"
            } else {
                "ack_requeue_true"
            };
            let mut body = json!({"count": options.count, "ackmode": mode, "encoding": "auto"});
            if let Some(bytes) = options.truncate {
                body["truncate"] = json!(bytes);
            }
            let path = format!("{}/get", options.queue.path("queues"));
            let response = context.client.send(Method::Post, &path, Some(&body))?;
            if options.take && context.format == Format::Table && context.columns.is_empty() {
                // The messages are gone, so the command cannot be repeated with wider output.
                let mut rows = listing::rows(&response, &path)?.to_vec();
                if let Some(sort) = &context.sort {
                    output::sort(&mut rows, sort);
                }
                return output::print_list(Format::Wide, &rows, &COLUMNS, false, context.headings);
            }
            context.print_narrowed_list(&response, &path, &COLUMNS, &WIDE_ONLY)
        }
        Verb::Peek(options) => browse::peek(context, options),
        Verb::Move(options) => browse::move_to(context, options),
        Verb::Return(options) => browse::return_dead_letters(context, options),
        Verb::Import(options) => import::run(context, options),
        Verb::Purge(queue) => {
            context.confirm(&format!(
                "Purge all ready, delayed and parked messages from queue '{}' in vhost '{}'",
                queue.name, queue.vhost
            ))?;
            queue::purge(context, queue)
        }
    }
}

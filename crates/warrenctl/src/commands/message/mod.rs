//! `warrenctl message`: publishes, consumes, inspects and moves messages over the HTTP API, for
//! testing and troubleshooting. Applications should use AMQP.

pub mod amqp10;
pub mod browse;
mod consent;
mod consume;
mod deaths;
pub mod delayed;
mod get;
mod import;
mod publish;
pub mod retained;
mod scan;
mod selection;
mod session;
pub mod stream;

use clap::Subcommand;

use super::Context;
use super::listing::VhostResource;
use super::topology::queue;
use crate::failure::Failure;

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
    Get(get::Get),
    /// Show or search a queue's messages without removing them or marking them as redelivered.
    #[command(after_help = "Example: warrenctl message peek orders --count 5
Example: warrenctl message peek orders --header tenant=acme --body-contains refund")]
    Peek(browse::Search),
    /// Move a queue's ready messages to another queue.
    #[command(after_help = "Example: warrenctl message move orders orders.later --count 100")]
    Move(browse::Move),
    /// Return dead letters to the queues that last dead-lettered them.
    #[command(
        after_help = "Example: warrenctl message return orders.dead --reason rejected --dry-run"
    )]
    Return(browse::Return),
    /// Delete selected ready messages from a queue, without dead-lettering them.
    #[command(
        after_help = "Example: warrenctl message delete orders --message-id order-1042 --yes"
    )]
    Delete(browse::Delete),
    /// Append the messages in a file to their queues, which must exist.
    #[command(after_help = "Example: warrenctl message import export/messages.jsonl")]
    Import(import::Import),
    /// Delete all ready messages from a queue.
    #[command(after_help = "Example: warrenctl message purge orders --yes")]
    Purge(VhostResource),
}

/// Runs a `message` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Publish(message) => publish::run(context, message),
        Verb::Consume(options) => consume::run(context, options),
        Verb::Get(options) => get::run(context, options),
        Verb::Peek(options) => browse::peek(context, options),
        Verb::Move(options) => browse::move_to(context, options),
        Verb::Return(options) => browse::return_dead_letters(context, options),
        Verb::Delete(options) => browse::delete(context, options),
        Verb::Import(options) => import::run(context, options),
        Verb::Purge(queue) => queue::confirm_and_purge(context, queue),
    }
}

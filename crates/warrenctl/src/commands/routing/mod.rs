//! `warrenctl routing`: checks that all nodes have the same routing table, explains how a message is
//! routed, tests a file's routing, records tests from traffic, and lists and undoes changes.

pub(super) mod changed_objects;
mod diff;
mod digest;
mod explain;
mod history;
mod record;
mod route_tree;
pub(super) mod test;
mod undo;

use std::time::Duration;

use clap::Subcommand;

use super::Context;
use crate::failure::Failure;

/// Delay before retrying when the nodes are at different applied indexes.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Subcommands of `warrenctl routing`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Compare the routing table digests of all nodes at the same applied index.
    #[command(
        after_help = "Exits with 70 when two nodes differ at the same applied index, and with 69 when a node is unreachable.

Example: warrenctl routing digest"
    )]
    Digest(digest::Options),
    /// Show the objects that differ between the nodes' routing tables.
    #[command(
        after_help = "Exits with 70 when two nodes differ at the same applied index, and with 69 when a node is unreachable.

Example: warrenctl routing diff node1 node3"
    )]
    Diff(diff::Options),
    /// Explain where a message published to EXCHANGE with KEY would go, and why.
    #[command(
        after_help = "Example: warrenctl routing explain amq.topic orders.eu.new --header priority=high"
    )]
    Explain(explain::Options),
    /// Run the routing_tests of a definitions file, without a broker.
    #[command(
        after_help = "Exits with 65 when a test fails, the file is invalid, or it has no tests.

Example: warrenctl routing test shop.json"
    )]
    Test(test::Options),
    /// Print the recently seen routing keys and their queues as routing_tests.
    ///
    /// The tests are YAML, or JSON with -o json. They omit the temporary queues of clients, and pass with an
    /// export of the virtual host. Traffic that they do not cover is reported on standard error.
    #[command(after_help = "Example: warrenctl routing record --vhost shop --exchange orders")]
    Record(record::Options),
    /// Show who changed which exchange, queue, binding or policy, newest first.
    #[command(after_help = "Example: warrenctl routing history --queue orders --since 2h")]
    History(history::Options),
    /// Reverse a change from the routing history atomically.
    #[command(
        after_help = "Exits with 65 and changes nothing when an affected object has changed since.

Example: warrenctl routing undo 42 --dry-run"
    )]
    Undo(undo::Options),
}

/// Runs a `routing` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Digest(options) => digest::run(context, options),
        Verb::Diff(options) => diff::run(context, options),
        Verb::Explain(options) => explain::run(context, options),
        Verb::Test(options) => test::run(options, context.format),
        Verb::Record(options) => record::run(context, options),
        Verb::History(options) => history::run(context, options),
        Verb::Undo(options) => undo::run(context, options),
    }
}

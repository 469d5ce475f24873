//! `warrenctl consumer`: lists consumers across the cluster.

use clap::Subcommand;

use crate::commands::listing::ListOptions;
use crate::commands::{Context, listing};
use crate::failure::Failure;

/// Default columns of `consumer list`.
pub const COLUMNS: [&str; 10] = [
    "queue.vhost",
    "queue.name",
    "consumer_tag",
    "channel_details.name",
    "channel_details.node",
    "ack_required",
    "exclusive",
    "prefetch_count",
    "active",
    "user_provided_name",
];
const WIDE_ONLY: [&str; 3] = ["channel_details.node", "ack_required", "exclusive"];

/// Subcommands of `warrenctl consumer`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List consumers.
    #[command(after_help = "Example: warrenctl consumer list --vhost /")]
    List(ListOptions),
}

/// Runs a `consumer` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(options) => listing::list(context, "consumers", options, &COLUMNS, &WIDE_ONLY),
    }
}

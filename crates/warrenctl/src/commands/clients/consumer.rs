//! `warrenctl consumer`: lists consumers across the cluster.

use clap::Subcommand;

use crate::client::segment;
use crate::commands::Context;
use crate::commands::listing::ListOptions;
use crate::failure::Failure;

/// Default columns of `consumer list`.
pub const COLUMNS: [&str; 9] = [
    "queue.vhost",
    "queue.name",
    "consumer_tag",
    "channel_details.name",
    "channel_details.node",
    "ack_required",
    "exclusive",
    "prefetch_count",
    "active",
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
        Verb::List(ListOptions { vhost }) => list(context, vhost.as_deref(), &COLUMNS),
    }
}

/// Lists consumers with the given columns.
pub fn list(context: &Context, vhost: Option<&str>, columns: &[&str]) -> Result<(), Failure> {
    let path = match vhost {
        Some(vhost) => format!("/api/consumers/{}", segment(vhost)),
        None => "/api/consumers".to_owned(),
    };
    let response = context.client.get(&path, &[])?;
    context.print_narrowed_list(&response, &path, columns, &WIDE_ONLY)
}

//! `warrenctl channel`: lists and shows channels across the cluster.

use clap::Subcommand;

use crate::client::segment;
use crate::commands::Context;
use crate::commands::listing::ListOptions;
use crate::failure::Failure;

/// Default columns of `channel list`.
pub const COLUMNS: [&str; 10] = [
    "name",
    "node",
    "user",
    "vhost",
    "confirm",
    "consumer_count",
    "messages_unacknowledged",
    "messages_unconfirmed",
    "prefetch_count",
    "user_provided_name",
];
const WIDE_ONLY: [&str; 3] = ["node", "confirm", "messages_unconfirmed"];

/// Subcommands of `warrenctl channel`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List channels.
    #[command(after_help = "Example: warrenctl channel list --vhost /")]
    List(ListOptions),
    /// Show a channel with its consumers and rates.
    #[command(after_help = "Example: warrenctl channel show '10.0.0.7:40012 -> 10.0.0.1:5672 (1)'")]
    Show(ChannelArg),
}

/// Argument that names a channel.
#[derive(Debug, clap::Args)]
pub struct ChannelArg {
    /// Channel name, as shown by `channel list`.
    name: String,
}

/// Runs a `channel` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(ListOptions { vhost }) => {
            let path = match vhost {
                Some(vhost) => format!("/api/vhosts/{}/channels", segment(vhost)),
                None => "/api/channels".to_owned(),
            };
            context.list(&path, &COLUMNS, &WIDE_ONLY)
        }
        Verb::Show(ChannelArg { name }) => {
            context.show(&format!("/api/channels/{}", segment(name)))
        }
    }
}

//! `warrenctl channel`: channels of the whole cluster.

use clap::Subcommand;

use super::Context;
use super::listing::ListOptions;
use crate::client::segment;
use crate::failure::Failure;

/// The columns of a list.
pub const COLUMNS: [&str; 9] = [
    "name",
    "node",
    "user",
    "vhost",
    "confirm",
    "consumer_count",
    "messages_unacknowledged",
    "messages_unconfirmed",
    "prefetch_count",
];

/// The verbs for channels.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List channels.
    #[command(after_help = "Example: warrenctl channel list --vhost /")]
    List(ListOptions),
    /// Show a channel with its consumers and rates.
    #[command(after_help = "Example: warrenctl channel show '10.0.0.7:40012 -> 10.0.0.1:5672 (1)'")]
    Show(ChannelArg),
}

/// A channel.
#[derive(Debug, clap::Args)]
pub struct ChannelArg {
    /// Its name, as the list has it.
    name: String,
}

/// Runs one verb.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(ListOptions { vhost }) => list(context, vhost.as_deref(), &COLUMNS),
        Verb::Show(ChannelArg { name }) => {
            let path = format!("/api/channels/{}", segment(name));
            context.print_object(&context.client.get(&path, &[])?)
        }
    }
}

/// Lists channels with these columns.
pub fn list(context: &Context, vhost: Option<&str>, columns: &[&str]) -> Result<(), Failure> {
    let path = match vhost {
        Some(vhost) => format!("/api/vhosts/{}/channels", segment(vhost)),
        None => "/api/channels".to_owned(),
    };
    let response = context.client.get(&path, &[])?;
    context.print_list(&response, &path, columns)
}

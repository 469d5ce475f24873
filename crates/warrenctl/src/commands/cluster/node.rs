//! `warrenctl node`: shows the state and resource usage of nodes.

use clap::Subcommand;

use crate::client::segment;
use crate::commands::Context;
use crate::failure::Failure;
use crate::output;

const COLUMNS: [&str; 9] = [
    "name",
    "running",
    "serves_clients",
    "uptime",
    "connections",
    "mem_used",
    "queued_bytes",
    "mem_alarm",
    "fd_used",
];

/// Subcommands of `warrenctl node`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List nodes; only the name is shown for an unresponsive node.
    #[command(after_help = "Example: warrenctl node list")]
    List,
    /// Show a node.
    #[command(after_help = "Example: warrenctl node show node2")]
    Show(NodeArg),
}

/// Argument that names a node.
#[derive(Debug, clap::Args)]
pub struct NodeArg {
    /// Node name.
    name: String,
}

/// Runs a `node` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List => {
            let mut response = context.client.get("/api/nodes", &[])?;
            if let Some(nodes) = response.as_array_mut() {
                output::sort(nodes, "name");
            }
            context.print_list(&response, "/api/nodes", &COLUMNS)
        }
        Verb::Show(NodeArg { name }) => context.show(&format!("/api/nodes/{}", segment(name))),
    }
}

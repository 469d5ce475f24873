//! `warrenctl node`: the nodes' processes.

use clap::Subcommand;

use super::Context;
use crate::client::segment;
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

/// The verbs for nodes.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List the nodes; of one that does not answer only its name is known.
    #[command(after_help = "Example: warrenctl node list")]
    List,
    /// Show a node.
    #[command(after_help = "Example: warrenctl node show node2")]
    Show(NodeArg),
}

/// A node.
#[derive(Debug, clap::Args)]
pub struct NodeArg {
    /// Its name.
    name: String,
}

/// Runs one verb.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List => {
            let mut response = context.client.get("/api/nodes", &[])?;
            if let Some(nodes) = response.as_array_mut() {
                output::sort(nodes, "name");
            }
            context.print_list(&response, "/api/nodes", &COLUMNS)
        }
        Verb::Show(NodeArg { name }) => {
            let path = format!("/api/nodes/{}", segment(name));
            context.print_object(&context.client.get(&path, &[])?)
        }
    }
}

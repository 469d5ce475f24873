//! `warrenctl config`: a node's configuration file.

use clap::Subcommand;

use crate::failure::Failure;
use crate::output;

/// The commented configuration that the packages install.
pub const EXAMPLE: &str = include_str!("../../../../cluster-config/package/warren.toml");

/// The verbs about configurations.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Print the configuration of a single node, with its keys explained.
    #[command(after_help = "Example: warrenctl config example > warren.toml")]
    Example,
}

/// Runs one verb.
pub fn run(verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Example => output::write(EXAMPLE),
    }
}

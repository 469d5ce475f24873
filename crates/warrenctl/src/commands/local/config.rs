//! `warrenctl config`: prints an example configuration file.

use clap::Subcommand;

use crate::failure::Failure;
use crate::output;

/// The commented configuration that the packages install.
pub const EXAMPLE: &str = include_str!("../../../../../cluster-config/package/warren.toml");

/// Subcommands of `warrenctl config`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Print a commented configuration for a single node.
    #[command(after_help = "Example: warrenctl config example > warren.toml")]
    Example,
}

/// Runs a `config` subcommand.
pub fn run(verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Example => output::write(EXAMPLE),
    }
}

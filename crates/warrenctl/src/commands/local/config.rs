//! `warrenctl config`: prints an example configuration file, or converts RabbitMQ's.

use clap::Subcommand;

use super::from_rabbitmq;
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
    /// Convert a rabbitmq.conf, and list the settings that have no equivalent.
    #[command(
        after_help = "Example: warrenctl config from-rabbitmq /etc/rabbitmq/rabbitmq.conf > warren.toml"
    )]
    FromRabbitmq(from_rabbitmq::Options),
}

/// Runs a `config` subcommand.
pub fn run(verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Example => output::write(EXAMPLE),
        Verb::FromRabbitmq(options) => from_rabbitmq::run(options),
    }
}

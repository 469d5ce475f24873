//! The command line of `warren`.

use clap::{Parser, Subcommand};
use std::path::PathBuf;

/// A clustered AMQP 0-9-1 message broker, compatible with RabbitMQ clients.
#[derive(Parser)]
#[command(
    version,
    after_help = "Example: warren --config cluster-config/node1.toml\nWithout --config, runs a single node on 127.0.0.1:5672 with its data in ./warren-data\nEnvironment variables override the keys: WARREN_AMQP_LISTEN sets amqp.listen"
)]
pub(crate) struct Arguments {
    /// Configuration file (TOML).
    #[arg(long, global = true, value_name = "FILE", env = "WARREN_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Data directory; overrides node.data_dir in the configuration.
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Validate the configuration and its certificates, then exit.
    #[arg(long)]
    pub(crate) check: bool,
    /// Without a subcommand, runs a node.
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

/// Commands for a node that is running on this machine.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Make a user an administrator with a new password, to recover from a lockout.
    ///
    /// Run this on the machine of a running node, as the node's user or root, with the node's
    /// --config. The password is prompted for, or read from the first line of standard input. The
    /// user is created if it does not exist. Other users are not changed.
    #[command(
        after_help = "Example: sudo warren recover-admin alice --config /etc/warren/warren.toml"
    )]
    RecoverAdmin {
        /// The user's name.
        name: String,
    },
    /// Write the manual pages to a directory.
    #[command(hide = true)]
    Manual { dir: PathBuf },
}

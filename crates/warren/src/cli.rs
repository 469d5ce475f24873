//! The command line of `warren`.

use crate::dev::Setting;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::error::ErrorKind;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use std::path::PathBuf;

/// A clustered AMQP message broker, compatible with RabbitMQ clients.
#[derive(Parser)]
#[command(
    version = warren_version::description(),
    after_help = "Example: warren --config cluster-config/node1.toml\nWithout --config, runs a single node on 127.0.0.1:5672 with its data in ./warren-data\nEnvironment variables override the keys: WARREN_AMQP_LISTEN sets amqp.listen\nFor local work and tests: warren --dev --definitions topology.yaml"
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
    /// Run a throwaway node for local work and tests, and print its URLs.
    ///
    /// The node listens on loopback only, on the default ports or else on free ones. Its data is
    /// deleted at exit. It reads no configuration file and no WARREN_ or RABBITMQ_ variable. Once it
    /// is ready, it prints one URL per line on standard output; the http:// URL is the last.
    #[arg(long)]
    pub(crate) dev: bool,
    /// With --dev: import a definitions file in JSON or YAML before the node is ready.
    #[arg(long, value_name = "FILE")]
    pub(crate) definitions: Option<PathBuf>,
    /// With --dev: set a configuration key, as in log.level=info; may be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub(crate) settings: Vec<Setting>,
    /// Without a subcommand, runs a node.
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

impl Arguments {
    /// Parses the process's command line. Exits with a usage error if it is invalid.
    pub(crate) fn from_process() -> Self {
        let mut command = Self::command();
        // clap would take the WARREN_CONFIG of a surrounding deployment for a conflicting --config.
        if std::env::args_os().any(|argument| argument == "--dev") {
            command = command.mut_arg("config", |config| config.env(None::<&str>));
        }
        let arguments =
            Self::from_arg_matches(&command.get_matches_mut()).unwrap_or_else(|error| error.exit());
        match arguments.conflict() {
            Some(conflict) => command.error(ErrorKind::ArgumentConflict, conflict).exit(),
            None => arguments,
        }
    }

    /// Describes the first argument that would have no effect, with or without `--dev`.
    fn conflict(&self) -> Option<&'static str> {
        let conflicts = [
            (
                self.dev && self.command.is_some(),
                "--dev cannot be used with a subcommand",
            ),
            (
                self.dev && self.config.is_some(),
                "--dev cannot be used with --config, because it reads no configuration file; change a key with --set KEY=VALUE",
            ),
            (
                self.dev && self.data_dir.is_some(),
                "--dev cannot be used with --data-dir, because its data is temporary; omit --dev to keep the data, or set TMPDIR to move it",
            ),
            (
                self.dev && self.check,
                "--dev cannot be used with --check, because it reads no configuration file",
            ),
            (
                !self.dev && self.definitions.is_some(),
                "--definitions requires --dev; for a node that keeps its data, set definitions.file in the configuration",
            ),
            (
                !self.dev && !self.settings.is_empty(),
                "--set requires --dev; for a node that keeps its data, use the configuration file or a WARREN_ variable",
            ),
        ];
        conflicts
            .into_iter()
            .find_map(|(applies, conflict)| applies.then_some(conflict))
    }
}

/// Commands for a node on this machine.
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
    /// Make a stopped node the start of a new cluster, after a majority of the nodes is lost.
    ///
    /// Without --yes, reports which shards the node holds and which are lost, and changes nothing.
    /// Recently confirmed messages may be missing. Run this on one node only, as the node's user.
    /// It refuses if it reaches a cluster that still has a quorum.
    /// The other nodes then join with empty data directories; with their old data they are fenced.
    #[command(
        after_help = "Example: sudo -u warren warren force-new-cluster --config /etc/warren/warren.toml --yes"
    )]
    ForceNewCluster {
        #[command(flatten)]
        survivors: Survivors,
        /// Rewrite the data directory. This cannot be undone.
        #[arg(long)]
        yes: bool,
    },
    /// Export the definitions and messages of a stopped node, for another cluster.
    ///
    /// Writes a backup for `warrenctl backup restore`, and the same messages as messages.jsonl for
    /// `warrenctl message import`. The node keeps its data. Run this as the node's user.
    #[command(
        after_help = "Example: sudo -u warren warren export /tmp/export --config /etc/warren/warren.toml"
    )]
    Export {
        /// The directory for the files; it is created if necessary.
        #[arg(value_parser = PathBufValueParser::new().try_map(warren_backup::local_path))]
        dir: PathBuf,
        #[command(flatten)]
        survivors: Survivors,
    },
    /// Write the manual pages to a directory.
    #[command(hide = true)]
    Manual { dir: PathBuf },
    /// Print the node's data directory and then RabbitMQ's, for the image's entry point.
    #[command(hide = true)]
    DataDirs,
}

/// The data of further nodes, for the commands that work on a stopped node.
#[derive(clap::Args)]
pub(crate) struct Survivors {
    /// Also use the data directory of another stopped node, or a copy of it; may be repeated.
    #[arg(long = "survivor", value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
}

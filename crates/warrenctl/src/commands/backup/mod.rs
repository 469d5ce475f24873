//! `warrenctl backup`: creates, verifies and restores backups of definitions and messages.
//!
//! `warren-backup` implements the format. These commands move its frames between a directory or an
//! archive and a node, a few megabytes at a time.

pub(super) mod continuous;
mod create;
mod input;
mod progress;
mod restore;
pub(super) mod verify;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use warren_backup::{ReadError, Scope, WriteError};

use super::Context;
use crate::failure::Failure;
use continuous::{extract, follow, status};

/// The response timeout. A node may wait for an election, or for a large import.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The path that stands for an archive on standard input or output.
const STANDARD_STREAM: &str = "-";

/// Subcommands of `warrenctl backup`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Back up definitions and messages to a new or empty directory, while clients run.
    ///
    /// With `-`, write an archive to standard output. After an interruption, repeat the command.
    #[command(after_help = "Example: warrenctl backup create /backups/monday")]
    Create(Selection),
    /// Check that a backup is complete and unchanged. Needs no cluster.
    #[command(after_help = "Example: warrenctl backup verify /backups/monday")]
    Verify {
        /// The backup's directory or archive, or `-` for standard input.
        #[arg(value_parser = PathBufValueParser::new().try_map(warren_backup::local_path))]
        dir: PathBuf,
    },
    /// Verify a backup and load it into the cluster. Drops no live message.
    ///
    /// After a failure, repeat the command to continue without duplicates.
    #[command(after_help = "Example: warrenctl backup restore /backups/monday --dry-run")]
    Restore(restore::Options),
    /// End an abandoned restore of a queue, and keep the messages that it has loaded.
    #[command(after_help = "Example: warrenctl backup abort orders --vhost shop")]
    Abort(restore::abort::Options),
    /// Store an instant of the cluster every few seconds, in a directory or in S3, until stopped.
    ///
    /// S3 is configured by AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN, AWS_REGION,
    /// AWS_ENDPOINT_URL and AWS_CA_BUNDLE.
    #[command(
        after_help = "Example: warrenctl backup follow s3://acme/warren --key-file backup.key"
    )]
    Follow(follow::Options),
    /// Show which instants `follow` has stored, and the gaps. Needs no cluster.
    #[command(after_help = "Example: warrenctl backup status /mnt/offsite/warren --max-age 1m")]
    Status(status::Options),
    /// Write an instant that `follow` has stored as a backup to restore. Needs no cluster.
    #[command(after_help = "Example: warrenctl backup extract /mnt/offsite/warren before --at 10m")]
    Extract(extract::Options),
}

/// A backup's directory, and the part of the cluster to copy.
#[derive(Debug, clap::Args)]
pub struct Selection {
    /// The backup's directory on this machine, an archive to restore, or `-` for a piped archive.
    #[arg(value_parser = PathBufValueParser::new().try_map(warren_backup::local_path))]
    dir: PathBuf,
    /// Only this virtual host, without users and global parameters.
    #[arg(long)]
    vhost: Option<String>,
    /// Only this queue or stream, with its bindings and their exchanges.
    #[arg(long, requires = "vhost")]
    queue: Option<String>,
}

impl Selection {
    fn scope(&self) -> Scope {
        Scope {
            vhost: self.vhost.clone(),
            queue: self.queue.clone(),
        }
    }
}

/// Runs a `backup` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Create(selection) => create::run(context, selection),
        Verb::Verify { dir } => verify::run(dir, context.format, context.quiet),
        Verb::Restore(options) => restore::run(context, options),
        Verb::Abort(options) => restore::abort::run(context, options),
        Verb::Follow(options) => follow::run(context, options),
        Verb::Status(options) => status::run(options, context.format, context.quiet),
        Verb::Extract(options) => extract::run(options, context.format, context.quiet),
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Missing(_) | ReadError::Damaged(..) | ReadError::Newer(..) => {
                Self::Data(error.to_string())
            }
            ReadError::Io(..) => Self::Input(error.to_string()),
        }
    }
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Io(..) => Self::Output(error.to_string()),
            WriteError::NotEmpty(_) | WriteError::InUse(_) => Self::Data(error.to_string()),
            WriteError::Invalid(_) => Self::Software(error.to_string()),
        }
    }
}

//! `warrenctl manual`: manual pages, made of the commands' help.

use std::path::PathBuf;

use crate::cli;
use crate::failure::Failure;

/// The place for the pages.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: warrenctl manual /usr/local/share/man/man1")]
pub struct Options {
    /// The folder that gets one page for each command.
    folder: PathBuf,
}

/// Writes them.
pub fn run(Options { folder }: &Options) -> Result<(), Failure> {
    std::fs::create_dir_all(folder)
        .and_then(|()| clap_mangen::generate_to(cli::command(), folder))
        .map_err(|error| Failure::Output(format!("{}: {error}", folder.display())))
}

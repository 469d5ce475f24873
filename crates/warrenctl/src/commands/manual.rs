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
pub fn run(Options { folder: dir }: &Options) -> Result<(), Failure> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(cli::command(), dir))
        .map_err(|error| Failure::Output(format!("{}: {error}", dir.display())))
}

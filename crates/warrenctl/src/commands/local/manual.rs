//! `warrenctl manual`: generates manual pages from the command help.

use std::path::PathBuf;

use crate::cli;
use crate::failure::Failure;

/// Arguments of `warrenctl manual`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: warrenctl manual /usr/local/share/man/man1")]
pub struct Options {
    /// Output directory; one page is written per command.
    folder: PathBuf,
}

/// Writes the manual pages.
pub fn run(Options { folder: dir }: &Options) -> Result<(), Failure> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(cli::command(), dir))
        .map_err(|error| Failure::Output(format!("{}: {error}", dir.display())))
}

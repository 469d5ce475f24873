//! `warrenctl completions`: prints a shell completion script.

use clap_complete::Shell;

use crate::cli;
use crate::failure::Failure;
use crate::output;

/// Arguments of `warrenctl completions`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: warrenctl completions bash > /etc/bash_completion.d/warrenctl")]
pub struct Options {
    /// Shell to generate completions for.
    #[arg(value_enum)]
    shell: Shell,
}

/// Prints the completion script.
pub fn run(options: &Options) -> Result<(), Failure> {
    let mut bytes = Vec::new();
    clap_complete::generate(options.shell, &mut cli::command(), "warrenctl", &mut bytes);
    output::write(&String::from_utf8_lossy(&bytes))
}

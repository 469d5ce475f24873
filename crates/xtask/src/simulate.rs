//! `cargo xtask simulate`: builds the simulator and runs it with the given arguments.

use anyhow::Result;

use crate::repository::Repository;
use crate::run;

/// Arguments of the simulator.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: cargo xtask simulate run --seeds 30")]
pub struct Arguments {
    /// Enable debug assertions and overflow checks; needs a build of its own.
    #[arg(long)]
    checked: bool,
    /// Simulator subcommand and its arguments; see `cargo xtask simulate help`.
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "ARGUMENT"
    )]
    arguments: Vec<String>,
}

/// Runs the simulator.
pub fn run(arguments: &Arguments) -> Result<()> {
    let repository = Repository::find()?;
    let words: Vec<&str> = arguments.arguments.iter().map(String::as_str).collect();
    match arguments.checked {
        true => simulate_checked(&repository, &words),
        false => simulate(&repository, &words),
    }
}

/// Builds and runs the simulator with these arguments.
pub fn simulate(repository: &Repository, arguments: &[&str]) -> Result<()> {
    let simulator = repository.build_simulator()?;
    run::execute(repository.command(simulator).args(arguments))
}

/// Like [`simulate`], with debug assertions and overflow checks.
pub fn simulate_checked(repository: &Repository, arguments: &[&str]) -> Result<()> {
    let simulator = repository.build_checked_simulator()?;
    run::execute(repository.command(simulator).args(arguments))
}

//! `cargo xtask simulate`: builds the simulator and runs it with the given arguments.

use anyhow::Result;

use crate::repository::Repository;
use crate::run;

/// Arguments of the simulator.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: cargo xtask simulate run --seeds 30")]
pub struct Arguments {
    /// Use a fully optimized build, also with assertions. It pays off from about a thousand seeds.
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
    if arguments.checked {
        let simulator = repository.build_checked_simulator()?;
        return run::execute(repository.command(simulator).args(words));
    }
    simulate(&repository, &words)
}

/// Runs the simulator of the test build with these arguments.
pub fn simulate(repository: &Repository, arguments: &[&str]) -> Result<()> {
    let simulator = repository.build_test_binary("warren-simulations")?;
    run::execute(repository.command(simulator).args(arguments))
}

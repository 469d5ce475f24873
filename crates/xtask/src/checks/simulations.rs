//! The simulator steps.
//!
//! The `simulate` step runs fixed seeds of the generator until they have covered every workload, fault
//! and operation, and `pinned` runs every scenario. The `fresh` step runs 1,000 seeds that are derived
//! from the commit id. It then checks that a sample of mutants, chosen in the same way, is detected.
//!
//! Each commit is therefore tested with new seeds. The run is still reproducible, because the
//! simulator prints the seeds and the command that repeats them.

use anyhow::Result;

use super::TimeBudget;
use crate::repository::Repository;
use crate::simulate::simulate;

/// A fault that one seed in 300 reveals escapes this many seeds once in 30 runs.
const FRESH_SEEDS: &str = "1000";
/// Number of mutants to sample. Seeds that are known to detect a mutant run first, so each takes
/// only seconds.
const MUTANT_SAMPLE_SIZE: &str = "6";
/// Mutants are skipped if fewer minutes than this remain.
const MUTANTS_MIN_MINUTES: u64 = 2;

/// The seeds of the standard tier, before those that complete its coverage.
const STANDARD_SEEDS: &str = "16";

/// Runs the simulator's tests and the fixed seeds, as far as the time budget allows.
pub fn run_fixed_seeds(repository: &Repository, limit: TimeBudget) -> Result<()> {
    repository.test(&["--test", "seeds"])?;
    let minutes = minutes_for_all_seeds(limit);
    let seeds = ["run", "--seeds", STANDARD_SEEDS, "--cover"];
    simulate(repository, &[&seeds[..], &["--limit", &minutes]].concat())
}

/// Runs the scenarios, as far as the time budget allows.
pub fn run_scenarios(repository: &Repository, limit: TimeBudget) -> Result<()> {
    let minutes = minutes_for_all_seeds(limit);
    simulate(repository, &["scenarios", "--limit", &minutes])
}

fn minutes_for_all_seeds(limit: TimeBudget) -> String {
    limit.minutes_left(u16::MAX.into()).max(1).to_string()
}

/// Runs fresh seeds and a sample of mutants. Only a time budget reduces their number.
pub fn run_fresh_seeds(repository: &Repository, limit: TimeBudget) -> Result<()> {
    let minutes = minutes_for_all_seeds(limit);
    simulate(
        repository,
        &["fresh", "--seeds", FRESH_SEEDS, "--minutes", &minutes],
    )?;
    // Mutants have no shorter limit of their own, because it could expire while other steps occupy
    // the CPU.
    let left = limit.minutes_left(u16::MAX.into());
    if left < MUTANTS_MIN_MINUTES {
        println!("mutants skipped: not enough time left; run them with `cargo xtask test fresh`");
        return Ok(());
    }
    println!("running a sample of mutants");
    let few = ["mutants", "--short", "--few", MUTANT_SAMPLE_SIZE];
    simulate(
        repository,
        &[&few[..], &["--limit", &left.to_string()]].concat(),
    )
}

/// Runs every mutant until a seed detects it.
pub fn run_all_mutants(repository: &Repository) -> Result<()> {
    simulate(repository, &["mutants", "--short"])
}

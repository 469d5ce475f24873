//! The simulator steps.
//!
//! The `simulate` step runs a fixed set of short seeds and every regression seed. The `fresh` step
//! runs the regression seeds and, for a few minutes, seeds derived from the commit id, both with
//! assertions. It then checks that a sample of mutants, chosen in the same way, is detected.
//!
//! Each commit is therefore tested with new seeds. The run is still reproducible, because the
//! simulator prints the seeds and the command that repeats them.

use anyhow::Result;

use super::TimeBudget;
use crate::repository::Repository;
use crate::simulate::{simulate, simulate_checked};

/// Wall-clock minutes to spend on fresh seeds.
const FRESH_MINUTES: u64 = 10;
/// Number of mutants to sample. Seeds that are known to detect a mutant run first, so each takes
/// only seconds.
const MUTANT_SAMPLE_SIZE: &str = "6";
/// Mutants are skipped if fewer minutes than this remain.
const MUTANTS_MIN_MINUTES: u64 = 2;

/// Simulator arguments for the short seeds that always run in addition to the regression seeds.
const FIRST_SEEDS: [&str; 5] = ["run", "--first", "6000000", "--seeds", "100"];

/// Runs the simulator's tests, the fixed short seeds and the regression seeds, as far as the time
/// budget allows.
pub fn run_fixed_seeds(repository: &Repository, limit: TimeBudget) -> Result<()> {
    repository.test_simulator()?;
    for args in [&FIRST_SEEDS[..], &["pinned"]] {
        let minutes = limit.minutes_left(u16::MAX.into()).max(1).to_string();
        simulate(repository, &[args, &["--limit", &minutes]].concat())?;
    }
    Ok(())
}

/// Runs fresh seeds and a sample of mutants, as far as the time budget allows.
///
/// Both are only samples, so a slow machine runs fewer and reports that.
pub fn run_fresh_seeds(repository: &Repository, limit: TimeBudget) -> Result<()> {
    let minutes = limit.minutes_left(FRESH_MINUTES);
    println!("running fresh seeds for {minutes} of {FRESH_MINUTES} minutes");
    if minutes > 0 {
        let minutes = minutes.to_string();
        simulate_checked(repository, &["pinned", "--limit", &minutes])?;
        simulate_checked(repository, &["fresh", "--minutes", &minutes])?;
    }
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

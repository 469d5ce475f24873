//! The simulator in the checks: every seed that once failed, and the first ones; then fresh seeds, drawn from the commit's id, for some minutes, and a few planted
//! bugs, drawn likewise, until each is found.
//!
//! Each commit so has fresh seeds that none has had before, and its run can be repeated exactly: the seeds are printed, and the command that runs them again.

use anyhow::Result;

use super::TimeBudget;
use crate::repository::Repository;
use crate::simulate::simulate;

/// Real minutes of fresh seeds.
const FRESH_MINUTES: u64 = 2;
/// Planted bugs: seeds that are known to find them are run first, so that each takes seconds.
const MUTANT_SAMPLE_SIZE: &str = "6";
/// So many must be left for planted bugs to be looked for at all.
const MUTANTS_MIN_MINUTES: u64 = 2;

/// Seeds that are run always beside those that once failed: short ones.
const FIRST_SEEDS: [&str; 5] = ["run", "--first", "6000000", "--seeds", "100"];

/// The first short seeds, and those that once failed, as far as the limit allows.
pub fn run_fixed_seeds(repository: &Repository, limit: TimeBudget) -> Result<()> {
    repository.test_simulator()?;
    for args in [&FIRST_SEEDS[..], &["pinned"]] {
        let minutes = limit.minutes_left(u16::MAX.into()).max(1).to_string();
        simulate(repository, &[args, &["--limit", &minutes]].concat())?;
    }
    Ok(())
}

/// Fresh seeds, and planted bugs, as far as the limit allows. They are samples of what never ends: on a slow machine they are fewer, and the output says so.
pub fn run_fresh_seeds(repository: &Repository, limit: TimeBudget) -> Result<()> {
    let minutes = limit.minutes_left(FRESH_MINUTES);
    println!("fresh seeds, for {minutes} of {FRESH_MINUTES} minutes");
    if minutes > 0 {
        simulate(repository, &["fresh", "--minutes", &minutes.to_string()])?;
    }
    // They have no shorter limit of their own, which would pass while others have the processor.
    let left = limit.minutes_left(u16::MAX.into());
    if left < MUTANTS_MIN_MINUTES {
        println!("no planted bugs, for lack of time; `cargo xtask test fresh` looks for them");
        return Ok(());
    }
    println!("a few planted bugs");
    let few = ["mutants", "--short", "--few", MUTANT_SAMPLE_SIZE];
    simulate(
        repository,
        &[&few[..], &["--limit", &left.to_string()]].concat(),
    )
}

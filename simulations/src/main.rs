//! Command line of the simulator: runs and replays seeds, checks determinism, and searches for
//! mutants.
//!
//! The simulation itself is in the library. This binary runs each seed of a batch in a child
//! process, seeds the system randomness, and detects runs that are stuck.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod batch;
mod determinism;
mod failure;
mod fresh;
#[cfg(feature = "mutants")]
mod mutants;
mod processes;
mod seeded;
mod single;
mod spec;

use batch::Batch;
use clap::{Parser, Subcommand};
use spec::{RunSpec, Script};
use std::path::PathBuf;
use std::process::ExitCode;
use warren_simulations::faults::FaultKind;
use warren_simulations::invariants;
use warren_simulations::options::Scenario;
use warren_simulations::random_operator::Operation;
use warren_simulations::workloads::Workload;

/// The system's allocator takes a tenth of a run's time.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Deterministic simulation of whole Warren clusters under faults.
#[derive(Parser)]
#[command(
    after_help = "Example: cargo xtask simulate run --seeds 30\nEach failure is printed with the command that reproduces it."
)]
struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Run a range of seeds and print one line for each. Fails if any seed fails.
    Run {
        /// Number of seeds.
        #[arg(long, default_value_t = 30)]
        seeds: usize,
        /// First seed.
        #[arg(long, default_value_t = 1)]
        first: u64,
        #[command(flatten)]
        script: Script,
        /// Fail unless every workload, fault and operation runs, or the scenario reaches its case.
        /// Adds up to 60 further seeds for those that are missing.
        #[arg(long)]
        cover: bool,
        /// Start no new seed after MINUTES of wall-clock time.
        #[arg(long, value_name = "MINUTES")]
        limit: Option<f64>,
        /// Number of parallel runs [default: number of cores].
        #[arg(long)]
        jobs: Option<usize>,
    },
    /// Replay one seed exactly.
    Replay {
        #[command(flatten)]
        spec: RunSpec,
        /// Print every event.
        #[arg(long)]
        trace: bool,
        /// Write every event and packet to FILE.
        #[arg(long, value_name = "FILE")]
        record: Option<PathBuf>,
    },
    /// Run one seed as the child process of a batch.
    #[command(hide = true)]
    One(RunSpec),
    /// Run each seed twice in separate processes. Fails if any event or packet differs.
    Determinism {
        /// First seed.
        #[arg(long)]
        seed: u64,
        /// Number of seeds.
        #[arg(long, default_value_t = 1)]
        seeds: usize,
        #[command(flatten)]
        script: Script,
        /// Number of seeds to check in parallel; each uses two processes.
        #[arg(long)]
        jobs: Option<usize>,
    },
    /// Measure simulation speed on one core: three nodes, 200 messages per second, no faults.
    Bench {
        /// Seed to run.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Simulated minutes of load.
        #[arg(long, default_value_t = 2.0)]
        minutes: f64,
        /// Number of shards.
        #[arg(long, default_value_t = 16)]
        shards: u16,
    },
    /// Run every scenario. Fails if one violates an invariant or misses its case.
    #[command(visible_alias = "pinned")]
    Scenarios {
        /// Start no new seed after MINUTES of wall-clock time, and report what was skipped.
        #[arg(long, value_name = "MINUTES")]
        limit: Option<f64>,
        /// Number of parallel runs [default: number of cores].
        #[arg(long)]
        jobs: Option<usize>,
    },
    /// Run seeds that are derived from a commit id. Fails if any seed fails.
    Fresh {
        /// Commit to derive the seeds from.
        #[arg(long, value_name = "REVISION", default_value = fresh::HEAD)]
        commit: String,
        /// Start no new seed after this many minutes of wall-clock time.
        #[arg(long, required_unless_present = "seeds")]
        minutes: Option<f64>,
        /// Maximum number of seeds.
        #[arg(long)]
        seeds: Option<usize>,
        /// Number of parallel runs [default: number of cores].
        #[arg(long)]
        jobs: Option<usize>,
    },
    /// Enable each mutant in turn and report how many seeds detect it. Fails if one goes
    /// undetected. Requires a build with mutants, as made by `cargo xtask`.
    Mutants(MutantArguments),
    /// List the invariants, workloads, faults, operations and scenarios.
    List,
}

/// Selects the mutants to test and the seeds to try.
#[derive(clap::Args)]
struct MutantArguments {
    /// Number of seeds to try per mutant, besides the one in mutants.txt [default: 10, or 200 with
    /// --short or --update].
    #[arg(long)]
    seeds: Option<usize>,
    /// First of those seeds.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Stop testing a mutant once a seed detects it.
    #[arg(long)]
    short: bool,
    /// Like --short, and write that seed to mutants.txt.
    #[arg(long)]
    update: bool,
    /// Test only COUNT mutants, chosen from the commit id.
    #[arg(long, value_name = "COUNT")]
    few: Option<usize>,
    /// Commit used by --few.
    #[arg(long, value_name = "REVISION", default_value = fresh::HEAD)]
    commit: String,
    /// Start no new mutant after MINUTES of wall-clock time, and report which were skipped.
    #[arg(long, value_name = "MINUTES")]
    limit: Option<f64>,
    /// Test only these mutants.
    #[arg(long, value_name = "MUTANT,…", value_delimiter = ',')]
    only: Vec<String>,
    /// Number of mutants to test in parallel [default: number of cores].
    #[arg(long)]
    jobs: Option<usize>,
}

fn main() -> ExitCode {
    #[cfg(feature = "mutants")]
    if let Err(error) = mutants::enable_from_env() {
        eprintln!("simulate: {error:#}");
        return ExitCode::from(2);
    }
    match run_action(Arguments::parse().action) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("simulate: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run_action(action: Action) -> anyhow::Result<bool> {
    match action {
        Action::Run {
            seeds,
            first,
            script,
            cover,
            limit,
            jobs,
        } => {
            let (mut batch, all) = (Batch::new(limit, jobs), first..=u64::MAX);
            batch.run(all.clone().take(seeds).map(|seed| script.with_seed(seed)))?;
            if cover {
                batch.cover(script, all.skip(seeds))?;
            }
            Ok(batch.report())
        }
        Action::Scenarios { limit, jobs } => {
            let mut batch = Batch::new(limit, jobs);
            batch.run_scenarios()?;
            Ok(batch.report())
        }
        Action::Fresh {
            commit,
            minutes,
            seeds,
            jobs,
        } => fresh::run(&commit, minutes, seeds, jobs),
        Action::One(spec) => single::run_for_batch(spec),
        Action::Replay {
            spec,
            trace,
            record,
        } => single::replay(spec, trace, record.as_deref()),
        Action::Determinism {
            seed,
            seeds,
            script,
            jobs,
        } => {
            let specs = (seed..=u64::MAX).map(|seed| script.with_seed(seed));
            determinism::check_seeds(specs.take(seeds).collect(), jobs)
        }
        Action::Bench {
            seed,
            minutes,
            shards,
        } => single::bench(seed, minutes, shards),
        #[cfg(feature = "mutants")]
        Action::Mutants(arguments) => mutants::find(&arguments),
        #[cfg(not(feature = "mutants"))]
        Action::Mutants(_) => anyhow::bail!(
            "this simulator was built without mutants; use `cargo xtask simulate mutants`"
        ),
        Action::List => {
            list();
            Ok(true)
        }
    }
}

fn list() {
    println!("Invariants:");
    for (name, description) in invariants::ALL {
        println!("  {name:<20} {description}");
    }
    let (workloads, operations) = (
        Workload::ALL.map(Workload::name),
        Operation::ALL.map(Operation::name),
    );
    println!("Workloads: {}", workloads.join(", "));
    println!("Faults: {}", FaultKind::ALL.map(FaultKind::name).join(", "));
    println!("Operations: {}", operations.join(", "));
    println!("Scenarios:");
    for scenario in Scenario::all() {
        println!("  {:<20} {}", scenario.name, scenario.description);
    }
}

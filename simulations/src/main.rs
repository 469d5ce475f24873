//! Command line of the simulator: runs and replays seeds, checks determinism, and searches for
//! mutants.
//!
//! The simulation itself is in the library. This binary runs each seed of a batch in a child
//! process, seeds the system randomness, and detects runs that are stuck.

mod determinism;
mod fresh;
#[cfg(feature = "mutants")]
mod mutants;
mod processes;
mod seeded;

use anyhow::{Context as _, bail};
use clap::{Parser, Subcommand};
use processes::{PASSED, SeedBatch, run_seeds};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use warren_simulations::faults::FaultKind;
use warren_simulations::workloads::Workload;
use warren_simulations::{Certificates, Detail, Options, Report, invariants, run};

/// Wall-clock interval at which the watchdog checks a run's progress.
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(20);
/// A run is stuck if simulated time does not advance for this many watchdog checks. Elapsed time
/// alone would be misleading, because a process that is stopped or runs at idle priority may get no
/// CPU time.
const STUCK_CHECKS: u32 = 3000;
/// Regression seeds, each with a description of the bug that it found.
const PINNED: &str = include_str!("../seeds.txt");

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
        seeds: u64,
        /// First seed.
        #[arg(long, default_value_t = 1)]
        first: u64,
        /// Simulated minutes of load and faults [default: derived from each seed].
        #[arg(long)]
        minutes: Option<f64>,
        /// Start no new seed after MINUTES of wall-clock time.
        #[arg(long, value_name = "MINUTES")]
        limit: Option<f64>,
        /// Number of parallel runs [default: number of cores].
        #[arg(long)]
        jobs: Option<usize>,
    },
    /// Replay one seed exactly.
    Replay {
        /// Seed to replay.
        #[arg(long)]
        seed: u64,
        /// Simulated minutes, as given to the original run.
        #[arg(long)]
        minutes: Option<f64>,
        /// Print every event.
        #[arg(long)]
        trace: bool,
        /// Write every event and packet to FILE.
        #[arg(long, value_name = "FILE")]
        record: Option<PathBuf>,
        /// Make the oracle expect a queue that is never declared, to test that violations are
        /// detected and reported.
        #[arg(long, hide = true)]
        sabotage: bool,
    },
    /// Run one seed as the child process of a batch.
    #[command(hide = true)]
    One {
        /// Seed to run.
        #[arg(long)]
        seed: u64,
        /// Simulated minutes.
        #[arg(long)]
        minutes: Option<f64>,
    },
    /// Run each seed twice in separate processes. Fails if any event or packet differs.
    Determinism {
        /// First seed.
        #[arg(long)]
        seed: u64,
        /// Number of seeds.
        #[arg(long, default_value_t = 1)]
        seeds: u64,
        /// Simulated minutes.
        #[arg(long)]
        minutes: Option<f64>,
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
    /// Run the regression seeds.
    Pinned {
        /// Start no new seed after MINUTES of wall-clock time, and report how many were skipped.
        #[arg(long, value_name = "MINUTES")]
        limit: Option<f64>,
    },
    /// Run seeds of every family, derived from a commit id. Fails if any seed fails.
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
    Mutants {
        /// Number of seeds to try per mutant, in addition to those known to detect it [default: a
        /// few of each family].
        #[arg(long)]
        seeds: Option<u64>,
        /// First seed of that range.
        #[arg(long, default_value_t = 1)]
        first: u64,
        /// Stop testing a mutant once a seed detects it.
        #[arg(long)]
        short: bool,
        /// Test only COUNT mutants, chosen from the commit id.
        #[arg(long, value_name = "COUNT")]
        few: Option<usize>,
        /// Commit used by --few.
        #[arg(long, value_name = "REVISION", default_value = fresh::HEAD)]
        commit: String,
        /// Start no new mutant after MINUTES of wall-clock time, and report which were skipped.
        #[arg(long, value_name = "MINUTES")]
        limit: Option<f64>,
        /// Test only this mutant.
        #[arg(long, value_name = "MUTANT")]
        only: Option<String>,
        /// Number of parallel runs [default: number of cores].
        #[arg(long)]
        jobs: Option<usize>,
    },
    /// List the invariants, workloads, fault kinds and regression seeds.
    List,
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
            minutes,
            limit,
            jobs,
        } => {
            let source = SeedBatch {
                seeds: Box::new(first..first + seeds),
                minutes,
                limit: duration_from_minutes(limit),
            };
            Ok(run_seeds(source, jobs)?.0)
        }
        Action::Fresh {
            commit,
            minutes,
            seeds,
            jobs,
        } => fresh::run(&commit, duration_from_minutes(minutes), seeds, jobs),
        Action::One { seed, minutes } => run_one(seed, minutes),
        Action::Replay {
            seed,
            minutes,
            trace,
            record,
            sabotage,
        } => replay(
            &Options {
                sabotage,
                ..Options::from_seed(seed, duration_from_minutes(minutes))
            },
            minutes,
            trace,
            record.as_deref(),
        ),
        Action::Determinism {
            seed,
            seeds,
            minutes,
            jobs,
        } => determinism::check_seeds((seed..seed + seeds).collect(), minutes, jobs),
        Action::Bench {
            seed,
            minutes,
            shards,
        } => bench(seed, minutes, shards),
        #[cfg(feature = "mutants")]
        Action::Mutants {
            seeds,
            first,
            short,
            few,
            commit,
            limit,
            only,
            jobs,
        } => mutants::find(&mutants::MutantSearch {
            seeds: seeds.map(|seeds| (first..first + seeds).collect()),
            short,
            limit: duration_from_minutes(limit),
            only,
            few: few.map(|few| (few, commit)),
            jobs,
        }),
        #[cfg(not(feature = "mutants"))]
        Action::Mutants { .. } => {
            bail!("this simulator was built without mutants; use `cargo xtask simulate mutants`")
        }
        Action::Pinned { limit } => run_pinned(limit),
        Action::List => {
            list();
            Ok(true)
        }
    }
}

fn duration_from_minutes(minutes: Option<f64>) -> Option<Duration> {
    minutes.map(|minutes| Duration::from_secs_f64(minutes.clamp(0.0, 1e6) * 60.0))
}

/// Runs a simulation on a new thread whose system randomness is seeded. Fails if simulated time
/// stops advancing.
fn run_on_thread(options: Options, detail: Detail) -> anyhow::Result<Report> {
    let seed = options.seed;
    let progress = Arc::new(AtomicU64::new(0));
    let watched = progress.clone();
    let simulation = move || -> anyhow::Result<Report> {
        // Use a fixed seed, so that certificates are identical for all seeds and processes.
        seeded::seed(0);
        let certificates = Certificates::generate(warren_simulations::options::HOSTS_MAX)?;
        seeded::seed(seed);
        Ok(run(&options, &certificates, detail, &progress))
    };
    let thread = std::thread::Builder::new()
        .name(format!("seed-{seed}"))
        .stack_size(16 << 20)
        .spawn(simulation)?;
    let (mut last, mut idle_checks) = (0, 0);
    while !thread.is_finished() {
        std::thread::sleep(WATCHDOG_INTERVAL);
        let now = watched.load(Ordering::Relaxed);
        idle_checks = if now == last { idle_checks + 1 } else { 0 };
        last = now;
        if idle_checks > STUCK_CHECKS {
            // The thread cannot be stopped, so the error must end the process.
            bail!(
                "seed {seed} is stuck at {:.3} s: simulated code is looping without advancing time; reproduce it in a debugger with: cargo xtask simulate replay --seed {seed}",
                last as f64 / 1000.0
            );
        }
    }
    match thread.join() {
        Ok(report) => report,
        Err(_) => bail!("the simulator panicked on seed {seed}"),
    }
}

/// Runs one seed for [`processes::run_seeds`]. The first output line is machine-readable: simulated
/// milliseconds and the violated invariant. The rest is for the user.
fn run_one(seed: u64, minutes: Option<f64>) -> anyhow::Result<bool> {
    let began = Instant::now();
    let report = run_on_thread(
        Options::from_seed(seed, duration_from_minutes(minutes)),
        Detail::Last,
    )?;
    let violated = report
        .violation
        .as_ref()
        .map_or(PASSED, |violation| violation.invariant);
    println!(
        "{} {violated}\n{}",
        report.simulated.as_millis(),
        summary_line(&report, began.elapsed())
    );
    print_failure(&report, minutes);
    Ok(report.violation.is_none())
}

fn summary_line(report: &Report, took: Duration) -> String {
    let counts = report.counts;
    let status = if report.violation.is_some() {
        "FAILED"
    } else {
        "ok"
    };
    let performed = match report.performed.as_slice() {
        [] => String::new(),
        operations => format!("; performed {}", operations.join(" ")),
    };
    format!(
        "seed {}: {status}, {:.0} s in {:.1} s; {}{performed}; {} operations, {} deliveries ({} repeated), checks: {} drained, {} digests, {} declares, {} rings, {} exclusives, {} inspections, {} bare messages",
        report.options.seed,
        report.simulated.as_secs_f64(),
        took.as_secs_f64(),
        report.options,
        counts.operations,
        counts.deliveries,
        counts.repeated_deliveries,
        counts.drained,
        counts.digests,
        counts.declares,
        counts.rings,
        counts.exclusives,
        counts.inspections,
        counts.bare_messages
    )
}

/// Measures the speed of a run without faults.
fn bench(seed: u64, minutes: f64, shards: u16) -> anyhow::Result<bool> {
    let work = duration_from_minutes(Some(minutes)).unwrap_or_default();
    let began = Instant::now();
    let options = Options {
        shards,
        ..Options::bench(seed, work)
    };
    let report = run_on_thread(options, Detail::Last)?;
    let took = began.elapsed();
    println!("{}", summary_line(&report, took));
    let simulated = report.simulated.as_secs_f64();
    let cpu = cpu_time().map_or_else(String::new, |cpu| {
        let speed = simulated / cpu.as_secs_f64().max(0.001);
        format!(", {speed:.1} per second of CPU time")
    });
    println!(
        "{:.1} simulated seconds per second{cpu}",
        simulated / took.as_secs_f64().max(0.001)
    );
    print_failure(&report, None);
    Ok(report.violation.is_none())
}

/// Returns the CPU time that this process has used, if `/proc` reports it.
fn cpu_time() -> Option<Duration> {
    /// The unit of the times in `/proc` (`USER_HZ`), which is 10 ms on all relevant platforms.
    const TICK: Duration = Duration::from_millis(10);
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The command name is in parentheses and may contain spaces. The 12th and 13th fields after it
    // are user and system time.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut times = rest.split_whitespace().skip(11);
    let mut time = || times.next()?.parse::<u32>().ok();
    Some(TICK * (time()? + time()?))
}

/// Prints the last events of a failed run, the violation, and the command that reproduces it.
fn print_failure(report: &Report, minutes: Option<f64>) {
    let Some(violation) = &report.violation else {
        return;
    };
    for event in report.timeline.last() {
        println!("  {event}");
    }
    let minutes = minutes.map_or_else(String::new, |minutes| format!(" --minutes {minutes}"));
    println!(
        "seed {} violated {} at {:.3} s: {}",
        report.options.seed,
        violation.invariant,
        violation.at.as_secs_f64(),
        violation.description
    );
    println!(
        "reproduce with: cargo xtask simulate replay --seed {}{minutes}",
        report.options.seed
    );
}

fn replay(
    options: &Options,
    minutes: Option<f64>,
    trace: bool,
    record: Option<&Path>,
) -> anyhow::Result<bool> {
    let detail = match (record, trace) {
        (Some(_), _) => Detail::Packets,
        (None, true) => Detail::All,
        (None, false) => Detail::Last,
    };
    let began = Instant::now();
    let report = run_on_thread(options.clone(), detail)?;
    if let Some(file) = record {
        let mut all = report.timeline.all().join("\n");
        all.push('\n');
        std::fs::write(file, all).with_context(|| format!("failed to write {}", file.display()))?;
    }
    if trace {
        report
            .timeline
            .all()
            .iter()
            .filter(|event| !event.contains(" net "))
            .for_each(|event| println!("{event}"));
    }
    println!("{}", summary_line(&report, began.elapsed()));
    if !trace {
        print_failure(&report, minutes);
    } else if let Some(violation) = &report.violation {
        println!(
            "seed {} violated {} at {:.3} s: {}",
            options.seed,
            violation.invariant,
            violation.at.as_secs_f64(),
            violation.description
        );
    }
    Ok(report.violation.is_none())
}

fn run_pinned(limit_minutes: Option<f64>) -> anyhow::Result<bool> {
    let source = SeedBatch {
        seeds: Box::new(pinned().map(|(seed, _)| seed)),
        minutes: None,
        limit: duration_from_minutes(limit_minutes),
    };
    let (passed, run) = run_seeds(source, None)?;
    let skipped = pinned().count() as u64 - run;
    if skipped > 0 {
        println!("{skipped} pinned seeds were SKIPPED: time limit reached");
    }
    Ok(passed)
}

/// Returns the regression seeds with their descriptions.
fn pinned() -> impl Iterator<Item = (u64, &'static str)> {
    let lines = PINNED
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.filter_map(|line| {
        let (seed, description) = line.split_once(' ').unwrap_or((line, ""));
        Some((seed.parse().ok()?, description.trim()))
    })
}

fn list() {
    println!("Invariants:");
    invariants::ALL
        .iter()
        .for_each(|(name, description)| println!("  {name:<20} {description}"));
    println!(
        "Workloads: {}",
        Workload::ALL.map(Workload::name).join(", ")
    );
    println!("Faults: {}", FaultKind::ALL.map(FaultKind::name).join(", "));
    println!("Pinned seeds:");
    pinned().for_each(|(seed, description)| println!("  {seed:<8} {description}"));
}

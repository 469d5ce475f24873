//! `cargo xtask test`: runs every check, fastest first.
//!
//! Each check is a `Step`. In a full run, CPU-bound steps run in the background at idle priority
//! while the tests of real processes, which mostly wait, run in the foreground.
//!
//! Lints and unit tests are compiled in the dev profile with one fixed feature set. Tests of real
//! processes use the release binaries, and the simulator is optimised in the same way. Each test
//! runner prints its own results; this module adds only a heading and the duration of each step.

mod beside;
mod blackbox;
mod cluster;
mod crash;
mod install;
mod python;
mod released;
mod rooms;
mod rules;
mod simulations;
mod web;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use clap::ValueEnum;

use crate::repository::Repository;
use crate::run;
use beside::BackgroundJob;
pub use rules::pure_packages;

/// Options of `test`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples: cargo xtask test\n          cargo xtask test quick\n          cargo xtask test rules unit\n          cargo xtask test blackbox -- -k topic\n          cargo xtask test crash --minutes 10 --kinds kill,partition"
)]
pub struct Arguments {
    /// Steps to run [default: all].
    #[arg(value_enum)]
    steps: Vec<Step>,
    /// Continue with the remaining steps after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Time budget in minutes for all steps before `timed`. Only the simulator adapts to it: it
    /// uses the time that the other steps leave, and drops fresh seeds first.
    #[arg(long, value_name = "MINUTES")]
    limit: Option<u16>,
    #[command(flatten)]
    crash: crash::Options,
    /// Arguments passed to pytest in the blackbox step.
    #[arg(last = true)]
    pytest: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Step {
    /// The next six steps, which take under two minutes once dependencies are compiled.
    Quick,
    /// Rust formatting.
    Fmt,
    /// Dependencies between crates, and the restrictions on pure crates.
    Rules,
    /// Python lints for `tests`.
    Python,
    /// Type checks, lints and formatting of the management UI.
    Web,
    /// Clippy on all targets, and a compile check of the fuzz targets.
    Clippy,
    /// Unit and property tests of the crates that do no I/O.
    Pure,
    /// Compile the unit tests.
    Compile,
    /// Unit and property tests of the other crates.
    Unit,
    /// Documentation tests.
    Doc,
    /// Compatibility with earlier releases: stored data, commands, flags, routes, metrics and
    /// configuration.
    Released,
    /// Compile the Rust client for the black-box tests.
    Programs,
    /// Simulator: regression seeds and 100 short seeds.
    Simulate,
    /// `cargo xtask cluster` with its options and actions, and the server without a configuration
    /// file.
    Cluster,
    /// Black-box tests that check latency under load.
    Timed,
    /// All other black-box tests: real clients against real server processes.
    Blackbox,
    /// Crash test: three real nodes under load, kills, pauses, partitions and restarts, with every
    /// message accounted for.
    Crash,
    /// Verify that the crash test detects a mutant in the server.
    CrashFinds,
    /// Install with `cargo install --git` and run the installed server.
    Install,
    /// Simulator: two minutes of seeds derived from the commit id, then a sample of mutants.
    /// Shortened to fit `--limit`.
    Fresh,
}

/// The steps that `quick` stands for.
const QUICK: [Step; 6] = [
    Step::Fmt,
    Step::Rules,
    Step::Python,
    Step::Web,
    Step::Clippy,
    Step::Pure,
];
/// Steps that must finish before any background step starts, because cargo allows only one build at
/// a time per target directory.
const BEFORE_CONCURRENT: [Step; 1] = [Step::Programs];
/// Concurrent stages as (foreground steps, log name, background steps). Background steps use only
/// idle CPU time. The simulator starts late, so that a compatibility failure is reported without
/// waiting for it.
const CONCURRENT_STAGES: [(&[Step], &str, &[Step]); 2] = [
    (&[Step::Released], "compiler", &[Step::Compile]),
    (&MOSTLY_IDLE, "simulator", &[Step::Simulate, Step::Fresh]),
];
/// Tests of real processes, which mostly wait, and steps that need the same ports or are compiled
/// in the meantime.
const MOSTLY_IDLE: [Step; 7] = [
    Step::Blackbox,
    Step::Cluster,
    Step::Crash,
    Step::Unit,
    Step::Doc,
    Step::CrashFinds,
    Step::Install,
];
/// Steps that run alone at the end. Even idle-priority work triples latencies when hardware threads
/// share a core.
const AFTER_CONCURRENT: [Step; 1] = [Step::Timed];

impl Step {
    fn run(self, repository: &Repository, arguments: &Arguments, limit: TimeBudget) -> Result<()> {
        let cargo = |args: &[&str]| run::execute(&mut repository.compiler(args)?);
        match self {
            Self::Quick => QUICK
                .iter()
                .try_for_each(|step| step.run(repository, arguments, limit)),
            Self::Fmt => run::execute(&mut repository.cargo(&["fmt", "--all", "--check"])),
            Self::Rules => rules::check(repository),
            Self::Python => python::lint(repository),
            Self::Web => web::lint(repository),
            Self::Clippy => {
                let lints = "clippy --workspace --all-targets -- -D warnings";
                cargo(&lints.split(' ').collect::<Vec<_>>())?;
                check_fuzz_targets(repository)
            }
            Self::Pure => cargo(
                &[
                    &["test", "--features", "warren-queue/planted-bugs"],
                    &*pure_packages("--package"),
                ]
                .concat(),
            ),
            Self::Compile => repository.test(&["--tests", "--no-run"]),
            Self::Unit => repository.test(&["--tests"]),
            Self::Doc => repository.test(&["--doc"]),
            Self::Released => released::check(repository),
            Self::Programs => blackbox::build_lapin_client(repository).map(drop),
            Self::Simulate => simulations::run_fixed_seeds(repository, limit),
            Self::Cluster => cluster::check(repository),
            Self::Timed => blackbox::run(repository, &["--part", "timed"].map(String::from)),
            Self::Blackbox => blackbox::run(repository, &arguments.pytest),
            Self::Crash => crash::run(repository, &arguments.crash),
            Self::CrashFinds => crash::check_detects_mutant(repository),
            Self::Install => install::check(repository),
            Self::Fresh => simulations::run_fresh_seeds(repository, limit),
        }
    }

    fn name(self) -> String {
        self.to_possible_value()
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default()
    }
}

/// The deadline for all steps, if `--limit` was given.
#[derive(Debug, Clone, Copy)]
struct TimeBudget(Option<Instant>);

impl TimeBudget {
    fn within(minutes: Option<u16>) -> Self {
        Self(minutes.map(|minutes| Instant::now() + Duration::from_secs(60 * u64::from(minutes))))
    }

    /// Returns the whole minutes left until the deadline, capped at `wanted`.
    fn minutes_left(self, wanted: u64) -> u64 {
        self.0.map_or(wanted, |end| {
            let left = end.saturating_duration_since(Instant::now());
            wanted.min(left.as_secs() / 60)
        })
    }
}

/// Type-checks the fuzz targets, which are outside the workspace. The fuzzer is disabled because it
/// needs a C++ compiler and nightly Rust.
fn check_fuzz_targets(repository: &Repository) -> Result<()> {
    let mut check = repository.compiler(&["check", "--no-default-features"])?;
    check
        .args(["--manifest-path", "crates/protocol/fuzz/Cargo.toml"])
        .arg("--target-dir")
        .arg(repository.target().join("fuzz"));
    run::execute(&mut check)
}

/// Runs the steps. Stops at the first failure unless `--keep-going` is set.
pub fn run(arguments: &Arguments) -> Result<()> {
    let repository = Repository::find()?;
    let mut checks = StepRunner {
        repository: &repository,
        arguments,
        xtask: std::env::current_exe().context("failed to get the path of the xtask executable")?,
        limit: TimeBudget::within(arguments.limit),
        summary: Vec::new(),
        failures: Vec::new(),
    };
    if arguments.steps.is_empty() {
        checks.run_all()?;
    } else {
        checks.run_steps(&arguments.steps);
    }
    println!("\n{}", checks.summary.join("\n"));
    if !checks.failures.is_empty() {
        bail!("failed: {}", checks.failures.join(", "));
    }
    Ok(())
}

/// Runs steps and collects their results.
struct StepRunner<'a> {
    repository: &'a Repository,
    arguments: &'a Arguments,
    /// Path of this executable, read before a build can replace the file.
    xtask: PathBuf,
    limit: TimeBudget,
    summary: Vec<String>,
    failures: Vec<String>,
}

impl StepRunner<'_> {
    /// Runs all steps, overlapping CPU-bound steps with those that mostly wait.
    fn run_all(&mut self) -> Result<()> {
        self.run_steps(&QUICK);
        self.run_steps(&BEFORE_CONCURRENT);
        let mut background_jobs = Vec::new();
        let result = CONCURRENT_STAGES
            .iter()
            .try_for_each(|(foreground, name, background)| {
                if !self.should_stop() {
                    background_jobs.push((name, self.start_in_background(name, background)?));
                }
                self.run_steps(foreground);
                anyhow::Ok(())
            });
        for (name, mut job) in background_jobs {
            if self.should_stop() && job.abort()? {
                self.summary
                    .push(summary_line(name, job.duration(), "aborted"));
                continue;
            }
            // After a failure, do not print the job's log, so that the failure stays at the end of
            // the output.
            let job_result = if self.should_stop() {
                job.wait()
            } else {
                job.finish()
            };
            self.record_result(name, job.duration(), job_result);
        }
        result?;
        self.run_steps(&AFTER_CONCURRENT);
        Ok(())
    }

    /// Runs `steps` in sequence.
    fn run_steps(&mut self, steps: &[Step]) {
        for step in steps {
            if self.should_stop() {
                break;
            }
            println!("\n== {}", step.name());
            let begin = Instant::now();
            let result = step.run(self.repository, self.arguments, self.limit);
            self.record_result(&step.name(), begin.elapsed(), result);
        }
    }

    /// Starts `steps` in a background xtask process at idle priority.
    fn start_in_background(&self, name: &str, steps: &[Step]) -> Result<BackgroundJob> {
        let mut command = beside::idle_priority(self.repository, &self.xtask);
        command.arg("test");
        command.args(steps.iter().map(|step| step.name()));
        if self.arguments.limit.is_some() {
            let left = self.limit.minutes_left(u64::from(u16::MAX));
            command.args(["--limit", &left.to_string()]);
        }
        BackgroundJob::start(self.repository, name, &mut command)
    }

    fn should_stop(&self) -> bool {
        !self.failures.is_empty() && !self.arguments.keep_going
    }

    fn record_result(&mut self, name: &str, time: Duration, result: Result<()>) {
        let outcome = if result.is_ok() { "ok" } else { "FAILED" };
        self.summary.push(summary_line(name, time, outcome));
        if let Err(error) = result {
            eprintln!("{name}: {error:#}");
            self.failures.push(name.to_owned());
        }
    }
}

fn summary_line(name: &str, time: Duration, outcome: &str) -> String {
    format!("{name:11} {:8.1} s  {outcome}", time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_left_is_capped_and_rounded_down() {
        assert_eq!(TimeBudget::within(None).minutes_left(5), 5);
        assert_eq!(TimeBudget::within(Some(60)).minutes_left(5), 5);
        assert_eq!(
            TimeBudget::within(Some(4)).minutes_left(5),
            3,
            "rounds down"
        );
        assert_eq!(TimeBudget::within(Some(0)).minutes_left(5), 0);
    }

    #[test]
    fn full_run_includes_every_step_once() {
        let concurrent =
            CONCURRENT_STAGES.map(|(foreground, _, background)| [foreground, background].concat());
        let all = [
            &QUICK[..],
            &BEFORE_CONCURRENT,
            &concurrent.concat(),
            &AFTER_CONCURRENT,
        ]
        .concat();
        for step in Step::value_variants() {
            let times = all.iter().filter(|other| *other == step).count();
            assert_eq!(times, usize::from(*step != Step::Quick), "{step:?}");
        }
    }
}

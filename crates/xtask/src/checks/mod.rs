//! `cargo xtask test`: every check, from the quick to the slow.
//!
//! Lints and unit tests are compiled in the profile for development, with one choice of features.
//! Tests of real processes take the release binaries, and the simulator is optimised like them. The
//! runners print their own results; a step only adds its heading and its time.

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
    /// Which steps to run; all of them unless named.
    #[arg(value_enum)]
    steps: Vec<Step>,
    /// Run the steps after one that failed, too.
    #[arg(long)]
    keep_going: bool,
    /// Minutes that the steps before `timed` may take together. Only the simulator heeds it: it takes what the
    /// others leave, and gives up fresh seeds first.
    #[arg(long, value_name = "MINUTES")]
    limit: Option<u16>,
    #[command(flatten)]
    crash: crash::Options,
    /// Arguments for pytest in the step blackbox.
    #[arg(last = true)]
    pytest: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Step {
    /// The next six, which take less than two minutes once their dependencies are compiled.
    Quick,
    /// Formatting.
    Fmt,
    /// Which crate may depend on which, and what the pure crates may use.
    Rules,
    /// Lints of the Python in `tests`.
    Python,
    /// Types, lints and formatting of the web page.
    Web,
    /// Lints, in all targets; the fuzz targets among them.
    Clippy,
    /// Unit and property tests of the crates that do no I/O.
    Pure,
    /// Compiles the unit tests.
    Compile,
    /// Unit and property tests of the other crates.
    Unit,
    /// Examples in the documentation.
    Doc,
    /// The promises of earlier releases: their stored data, commands, flags, routes, metrics and
    /// configuration.
    Released,
    /// Compiles the Rust client of the black-box tests.
    Programs,
    /// The simulator: seeds that once failed, and a hundred short ones.
    Simulate,
    /// `cargo xtask cluster` with all that it can do, and a server without a configuration.
    Cluster,
    /// The black-box tests that bound latencies under load.
    Timed,
    /// All other tests of real clients against real processes.
    Blackbox,
    /// Three real processes under load, kills, stops, partitions and restarts, and every message accounted for.
    Crash,
    /// The crash test against a server with a planted bug, which it must find.
    CrashFinds,
    /// `cargo install --git`, and a node of what it has installed.
    Install,
    /// The simulator: two minutes of seeds that are drawn from the commit's id, and some planted
    /// bugs until each is found; less where `--limit` is near.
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
/// This ends before anything runs side by side: cargo lets one build at a time into a folder.
const BEFORE_CONCURRENT: [Step; 1] = [Step::Programs];
/// Steps in front, and those that begin beside them on the processor time that they leave, under
/// the name of their log. The simulator begins late, so that a broken promise need not wait for it.
const CONCURRENT_STAGES: [(&[Step], &str, &[Step]); 2] = [
    (&[Step::Released], "compiler", &[Step::Compile]),
    (&MOSTLY_IDLE, "simulator", &[Step::Simulate, Step::Fresh]),
];
/// Tests of real processes, which wait much of the time, and what needs the ports or is compiled
/// meanwhile.
const MOSTLY_IDLE: [Step; 7] = [
    Step::Blackbox,
    Step::Cluster,
    Step::Crash,
    Step::Unit,
    Step::Doc,
    Step::CrashFinds,
    Step::Install,
];
/// Even work of the lowest priority triples latencies where processors share a core.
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

/// When all steps should have ended.
#[derive(Debug, Clone, Copy)]
struct TimeBudget(Option<Instant>);

impl TimeBudget {
    fn within(minutes: Option<u16>) -> Self {
        Self(minutes.map(|minutes| Instant::now() + Duration::from_secs(60 * u64::from(minutes))))
    }

    /// Whole minutes until then, and no more than `wanted`.
    fn minutes_left(self, wanted: u64) -> u64 {
        self.0.map_or(wanted, |end| {
            let left = end.saturating_duration_since(Instant::now());
            wanted.min(left.as_secs() / 60)
        })
    }
}

/// Checks the fuzz targets, which are no part of the workspace: without the fuzzer, which takes a C++ compiler and a nightly Rust.
fn check_fuzz_targets(repository: &Repository) -> Result<()> {
    let mut check = repository.compiler(&["check", "--no-default-features"])?;
    check
        .args(["--manifest-path", "crates/protocol/fuzz/Cargo.toml"])
        .arg("--target-dir")
        .arg(repository.target().join("fuzz"));
    run::execute(&mut check)
}

/// Runs the steps; fails at the first that fails, or with `--keep-going` at the end.
pub fn run(arguments: &Arguments) -> Result<()> {
    let repository = Repository::find()?;
    let mut checks = StepRunner {
        repository: &repository,
        arguments,
        xtask: std::env::current_exe().context("cannot tell where xtask itself is")?,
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

/// Steps under way, and what came of those that have ended.
struct StepRunner<'a> {
    repository: &'a Repository,
    arguments: &'a Arguments,
    /// This program's path, from before a build has replaced its file.
    xtask: PathBuf,
    limit: TimeBudget,
    summary: Vec<String>,
    failures: Vec<String>,
}

impl StepRunner<'_> {
    /// All steps, those that compute beside those that wait.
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
                    .push(summary_line(name, job.duration(), "given up"));
                continue;
            }
            // A failure stays at the end of the output, where people look for it.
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

    /// These steps, one after the other.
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

    /// Starts steps that run while others do.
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
        assert_eq!(TimeBudget::within(Some(4)).minutes_left(5), 3, "whole ones");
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

//! `cargo xtask test`: runs a test tier, or single steps.
//!
//! Contributors run the basic tier, and CI adds the extended one. Together they are the standard
//! tier, which is deterministic. The full tier adds the slow steps and those that use random seeds or
//! assert on timing. `steps` defines the steps and `tiers` their order; this module runs them. Each
//! test runner prints its own results, so this module adds only a heading, the duration of each step,
//! and the tests that it skipped for a missing prerequisite.

mod adapters;
mod alarms;
mod background;
mod bench;
mod blackbox;
mod cargo;
mod cluster;
mod crash;
mod debian_root;
mod docs;
mod features;
mod install;
mod layers;
mod levels;
mod python;
mod released;
mod rules;
mod simulations;
mod sizes;
mod skips;
mod steps;
mod tiers;
mod web;
mod workflows;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};

use crate::repository::Repository;
use background::BackgroundJob;
pub use blackbox::screenshot;
use rules::pure_packages;
use steps::Step;
use tiers::Stage;

/// Options of `test`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples: cargo xtask test\n          cargo xtask test standard\n          cargo xtask test rules unit\n          cargo xtask test blackbox -- -k topic\n          cargo xtask test crash --minutes 10 --kinds kill,partition"
)]
pub struct Arguments {
    /// Tiers or steps to run.
    #[arg(value_enum, default_value = "basic")]
    steps: Vec<Step>,
    /// Continue with the remaining steps after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Fail a step that skips tests for a missing prerequisite, as CI does.
    #[arg(long)]
    no_skips: bool,
    /// Time budget in minutes. Only the simulator adapts to it, by running fewer seeds.
    #[arg(long, value_name = "MINUTES")]
    limit: Option<u16>,
    #[command(flatten)]
    crash: crash::Options,
    /// Arguments passed to pytest in the steps that run black-box tests.
    #[arg(last = true)]
    pytest: Vec<String>,
}

/// Runs the steps. Stops at the first failure unless `--keep-going` is set.
pub fn run(arguments: &Arguments) -> Result<()> {
    let repository = Repository::find()?;
    let mut runner = StepRunner {
        repository: &repository,
        arguments,
        xtask: std::env::current_exe().context("failed to get the path of the xtask executable")?,
        limit: TimeBudget::within(arguments.limit),
        started_at: Instant::now(),
        started_steps: 0,
        summary: Vec::new(),
        failures: Vec::new(),
    };
    runner.run_steps(&arguments.steps)?;
    let total = summary_line("total", runner.started_at.elapsed(), "");
    println!("\n{}\n{}", runner.summary.join("\n"), total.trim_end());
    if !runner.failures.is_empty() {
        bail!("failed: {}", runner.failures.join(", "));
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
    started_at: Instant,
    started_steps: usize,
    summary: Vec<String>,
    failures: Vec<String>,
}

impl StepRunner<'_> {
    /// Runs `steps` in sequence, expanding tiers.
    fn run_steps(&mut self, steps: &[Step]) -> Result<()> {
        for &step in steps {
            if self.should_stop() {
                break;
            }
            if let Some(stages) = tiers::stages(step) {
                stages.iter().try_for_each(|stage| self.run_stage(stage))?;
            } else {
                self.print_heading(step);
                let start = Instant::now();
                let result = step.run(self.repository, self.arguments, self.limit);
                self.record_step(step, start.elapsed(), result)?;
            }
        }
        Ok(())
    }

    fn print_heading(&mut self, step: Step) {
        self.started_steps += 1;
        let requested = self.arguments.steps.iter().copied();
        let count: usize = requested.map(tiers::foreground_count).sum();
        let (name, number) = (step.name(), self.started_steps);
        let minutes = self.started_at.elapsed().as_secs() / 60;
        println!("\n== {name} (step {number} of {count}, after {minutes} min)");
    }

    /// Runs a stage's foreground steps beside its background steps, and waits for both.
    fn run_stage(&mut self, stage: &Stage) -> Result<()> {
        if self.should_stop() || stage.background.is_empty() {
            return self.run_steps(stage.foreground);
        }
        let names = Vec::from_iter(stage.background.iter().map(|step| step.name()));
        let name = &names.join("+");
        let mut job = self.start_in_background(name, stage.background)?;
        let result = self.run_steps(stage.foreground);
        if self.should_stop() && job.abort()? {
            self.summary
                .push(summary_line(name, job.duration(), "aborted"));
            return result;
        }
        // After a failure, do not print the job's log, so that the failure stays at the end of the output.
        let job_result = if self.should_stop() {
            job.wait()
        } else {
            job.finish()
        };
        self.record_result(name, job.duration(), job_result);
        result
    }

    /// Starts `steps` in a background xtask process at idle priority.
    fn start_in_background(&self, name: &str, steps: &[Step]) -> Result<BackgroundJob> {
        let mut command = background::idle_priority(self.repository, &self.xtask);
        command.arg("test");
        command.args(steps.iter().map(|step| step.name()));
        command.args(self.arguments.no_skips.then_some("--no-skips"));
        if self.arguments.limit.is_some() {
            let left = self.limit.minutes_left(u64::from(u16::MAX));
            command.args(["--limit", &left.to_string()]);
        }
        BackgroundJob::start(self.repository, name, &mut command)
    }

    fn should_stop(&self) -> bool {
        !self.failures.is_empty() && !self.arguments.keep_going
    }

    /// Records the result of a step that ran in this process, with the tests that it skipped.
    fn record_step(&mut self, step: Step, time: Duration, result: Result<()>) -> Result<()> {
        let name = step.name();
        match skips::take_summary(self.repository)? {
            Some(skipped) if result.is_ok() && self.arguments.no_skips => {
                let error = anyhow!("a prerequisite is missing: {skipped}");
                self.record_result(&name, time, Err(error));
            }
            Some(skipped) if result.is_ok() => {
                let outcome = format!("INCOMPLETE, {skipped}");
                self.summary.push(summary_line(&name, time, &outcome));
            }
            Some(_) | None => self.record_result(&name, time, result),
        }
        Ok(())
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
    format!("{name:16} {:8.1} s  {outcome}", time.as_secs_f64())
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the summary and the failures after a step that skipped three tests, and one that
    /// skipped none.
    fn results_with_skips(options: &[&str]) -> Result<(Vec<String>, Vec<String>)> {
        use clap::{Args as _, FromArgMatches as _};

        let target = tempfile::tempdir()?;
        let repository = Repository {
            root: target.path().to_path_buf(),
            binaries: target.path().join("release"),
        };
        let command = Arguments::augment_args(clap::Command::new("test").no_binary_name(true));
        let mut runner = StepRunner {
            repository: &repository,
            arguments: &Arguments::from_arg_matches(&command.try_get_matches_from(options)?)?,
            xtask: PathBuf::new(),
            limit: TimeBudget::within(None),
            started_at: Instant::now(),
            started_steps: 0,
            summary: Vec::new(),
            failures: Vec::new(),
        };
        for reason in ["no mounts", "no tool", "no mounts"] {
            skips::record(&repository, reason)?;
        }
        runner.record_step(Step::Blackbox, Duration::ZERO, Ok(()))?;
        runner.record_step(Step::Cluster, Duration::ZERO, Ok(()))?;
        Ok((runner.summary, runner.failures))
    }

    #[test]
    fn summary_names_the_missing_prerequisites() -> Result<()> {
        let (summary, failures) = results_with_skips(&[])?;
        let expected = "INCOMPLETE, 2 skipped: no mounts; 1 skipped: no tool";
        assert!(summary[0].ends_with(expected), "{summary:?}");
        assert!(summary[1].ends_with("ok"), "{summary:?}");
        assert!(failures.is_empty());
        Ok(())
    }

    #[test]
    fn no_skips_fails_only_the_step_that_skipped() -> Result<()> {
        let (_, failures) = results_with_skips(&["--no-skips"])?;
        assert_eq!(failures, ["blackbox"]);
        Ok(())
    }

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
}

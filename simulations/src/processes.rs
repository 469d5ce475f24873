//! Runs each seed in its own child process. Libraries keep process-wide state, which would
//! otherwise make a run depend on the runs before it.

use crate::spec::RunSpec;
use anyhow::{Context as _, bail};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use warren_simulations::coverage::{Coverage, Subject};

/// Printed in place of an invariant name when a seed passes.
pub(crate) const PASSED: &str = "-";

/// The result of running one seed in a child process.
pub(crate) struct SeedResult {
    pub(crate) simulated_ms: u64,
    pub(crate) violated: Option<String>,
    pub(crate) coverage: Coverage,
    /// One line about the run.
    pub(crate) summary: String,
    /// Empty if the run passed. Otherwise the first line names the violation, and the rest explains it.
    pub(crate) details: String,
}

/// Runs `work` on `jobs` threads, by default one per core, and returns the first error.
pub(crate) fn in_parallel(
    jobs: Option<usize>,
    work: impl Fn() -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    let jobs = jobs
        .unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from))
        .max(1);
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        let results: Vec<_> = threads
            .into_iter()
            .map(|thread| {
                thread
                    .join()
                    .unwrap_or_else(|_| bail!("a simulator thread panicked"))
            })
            .collect();
        results.into_iter().collect()
    })
}

/// Runs the child process for a seed and parses its result.
pub(crate) fn run_child(spec: RunSpec, process: &mut Command) -> anyhow::Result<SeedResult> {
    let output = process
        .output()
        .context("failed to start a simulator process")?;
    // The simulator never sends these to itself, so they say nothing about the run.
    if let Some(signal @ (libc::SIGKILL | libc::SIGTERM | libc::SIGINT)) = output.status.signal() {
        bail!("the process of {spec} was ended from outside, by signal {signal}");
    }
    let crashed = || SeedResult {
        simulated_ms: 0,
        violated: Some("stuck or crashed".to_owned()),
        coverage: Coverage::default(),
        summary: format!("{spec}: FAILED, the simulator exited abnormally"),
        details: format!(
            "{spec} ended the simulator with {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim_start()
        ),
    };
    Ok(parse_result(&String::from_utf8_lossy(&output.stdout)).unwrap_or_else(crashed))
}

fn parse_result(output: &str) -> Option<SeedResult> {
    let (head, text) = output.split_once('\n')?;
    let (summary, details) = text.split_once('\n')?;
    let mut words = head.split(' ');
    Some(SeedResult {
        simulated_ms: words.next()?.parse().ok()?,
        violated: Some(words.next()?.to_owned()).filter(|name| name != PASSED),
        coverage: words.map(Subject::parse).collect::<Option<_>>()?,
        summary: summary.to_owned(),
        details: details.to_owned(),
    })
}

/// Returns a command that runs this executable with `action` for one seed.
pub(crate) fn child_command(action: &str, spec: RunSpec) -> anyhow::Result<Command> {
    let mut command = Command::new(
        std::env::current_exe().context("failed to get the path of the simulator executable")?,
    );
    command.arg(action).args(spec.arguments());
    Ok(command)
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Script;

    #[test]
    fn crash_is_a_violation_but_a_kill_is_an_error() {
        let run = |script| {
            let spec = Script::default().with_seed(1);
            run_child(spec, Command::new("sh").args(["-c", script]))
        };
        assert!(run("exit 101").unwrap().violated.is_some());
        assert!(run("kill -KILL $$").is_err());
    }
}

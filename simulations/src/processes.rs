//! Runs each seed in its own child process. Libraries keep process-wide state, which would
//! otherwise make a run depend on the runs before it.

use anyhow::{Context as _, bail};
use std::collections::BTreeMap;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Printed in place of an invariant name when a seed passes.
pub(crate) const PASSED: &str = "-";

/// The result of running one seed in a child process.
pub(crate) struct SeedResult {
    pub(crate) simulated_ms: u64,
    pub(crate) violated: Option<String>,
    pub(crate) text: String,
}

/// A batch of seeds to run.
pub(crate) struct SeedBatch {
    /// The seeds, in the order in which they start.
    pub(crate) seeds: Box<dyn Iterator<Item = u64> + Send>,
    /// Simulated minutes per seed. Derived from each seed if `None`.
    pub(crate) minutes: Option<f64>,
    /// Start no new seed after this much wall-clock time.
    pub(crate) limit: Option<Duration>,
}

/// Runs a batch of seeds in parallel. Returns whether all passed, and how many ran.
pub(crate) fn run_seeds(source: SeedBatch, jobs: Option<usize>) -> anyhow::Result<(bool, u64)> {
    let SeedBatch {
        seeds,
        minutes,
        limit,
    } = source;
    let began = Instant::now();
    let next = Mutex::new(seeds);
    let failed: Mutex<BTreeMap<u64, String>> = Mutex::default();
    let (simulated_ms, count) = (AtomicU64::new(0), AtomicU64::new(0));
    in_parallel(jobs, || {
        while limit.is_none_or(|limit| began.elapsed() < limit) {
            let Some(seed) = lock(&next).next() else {
                break;
            };
            let result = run_child(seed, &mut child_command("one", seed, minutes)?)?;
            simulated_ms.fetch_add(result.simulated_ms, Ordering::Relaxed);
            count.fetch_add(1, Ordering::Relaxed);
            // Hold the lock while printing, so that reports do not interleave.
            let mut failed = lock(&failed);
            print!("{}", result.text);
            if let Some(invariant) = result.violated {
                failed.insert(seed, invariant);
            }
        }
        Ok(())
    })?;
    let simulated = simulated_ms.into_inner() as f64 / 1000.0;
    let (real, count) = (began.elapsed().as_secs_f64(), count.into_inner());
    println!(
        "{count} seeds, {simulated:.0} s simulated in {real:.0} s ({:.0} per second)",
        simulated / real.max(0.001)
    );
    let failed = lock(&failed);
    if failed.is_empty() {
        println!("all invariants held");
    } else {
        let seeds: Vec<String> = failed
            .iter()
            .map(|(seed, invariant)| format!("{seed} ({invariant})"))
            .collect();
        println!(
            "FAILED: {} of {count} seeds: {}",
            failed.len(),
            seeds.join(", ")
        );
    }
    Ok((failed.is_empty(), count))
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
pub(crate) fn run_child(seed: u64, process: &mut Command) -> anyhow::Result<SeedResult> {
    let output = process
        .output()
        .context("failed to start a simulator process")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let head = text
        .split_once('\n')
        .and_then(|(head, rest)| Some((head.split_once(' ')?, rest)));
    if let Some(((simulated_ms, broken), rest)) = head
        && let Ok(simulated_ms) = simulated_ms.parse()
    {
        return Ok(SeedResult {
            simulated_ms,
            violated: (broken != PASSED).then(|| broken.to_owned()),
            text: rest.to_owned(),
        });
    }
    let text = format!(
        "seed {seed}: FAILED, the simulator exited abnormally: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(SeedResult {
        simulated_ms: 0,
        violated: Some("stuck or crashed".to_owned()),
        text,
    })
}

/// Returns a command that runs this executable with `action` for one seed.
pub(crate) fn child_command(
    action: &str,
    seed: u64,
    minutes: Option<f64>,
) -> anyhow::Result<Command> {
    let mut command = Command::new(
        std::env::current_exe().context("failed to get the path of the simulator executable")?,
    );
    command.args([action, "--seed", &seed.to_string()]);
    if let Some(minutes) = minutes {
        command.args(["--minutes", &minutes.to_string()]);
    }
    Ok(command)
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

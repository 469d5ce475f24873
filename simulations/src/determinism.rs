//! The `determinism` command: runs each seed twice and compares all events and packets.
//!
//! The two runs execute concurrently, so they see different load and timing. Any dependence on
//! either shows up as a difference.

use crate::processes::{child_command, in_parallel, lock};
use crate::spec::RunSpec;
use anyhow::{Context as _, bail};
use std::path::Path;
use std::sync::Mutex;

/// Returns whether all of these seeds are deterministic.
pub(crate) fn check_seeds(seeds: Vec<RunSpec>, jobs: Option<usize>) -> anyhow::Result<bool> {
    let count = seeds.len();
    let (next, failed) = (Mutex::new(seeds.into_iter()), Mutex::new(Vec::new()));
    in_parallel(jobs, || {
        loop {
            let Some(spec) = lock(&next).next() else {
                return Ok(());
            };
            let difference = compare(spec)?;
            let mut failed = lock(&failed);
            match difference {
                Comparison::Same(events) => println!(
                    "{spec} repeats: all {events} events and packets are identical in both runs"
                ),
                Comparison::Different(how) => {
                    println!("{how}");
                    failed.push(spec.seed);
                }
            }
        }
    })?;
    let failed = lock(&failed);
    if count > 1 {
        println!("{} of {count} seeds repeat", count - failed.len());
    }
    if !failed.is_empty() {
        println!("FAILED: seeds that do not repeat: {failed:?}");
    }
    Ok(failed.is_empty())
}

enum Comparison {
    /// The runs are identical, with this many events.
    Same(usize),
    /// A description of the first difference.
    Different(String),
}

fn compare(spec: RunSpec) -> anyhow::Result<Comparison> {
    let directory = std::env::temp_dir().join(format!(
        "warren-determinism-{}-{}",
        std::process::id(),
        spec.seed
    ));
    std::fs::create_dir_all(&directory)
        .with_context(|| format!("failed to create {}", directory.display()))?;
    let both = std::thread::scope(|scope| {
        let first = scope.spawn(|| record_run(spec, &directory.join("first")));
        let second = record_run(spec, &directory.join("second"))?;
        let first = first
            .join()
            .unwrap_or_else(|_| bail!("a simulator thread panicked"))?;
        Ok::<_, anyhow::Error>((first, second))
    });
    let removed = std::fs::remove_dir_all(&directory);
    let (first, second) = both?;
    removed.with_context(|| format!("failed to remove {}", directory.display()))?;
    let (one, other): (Vec<&str>, Vec<&str>) = (first.lines().collect(), second.lines().collect());
    let position =
        (0..one.len().max(other.len())).find(|position| one.get(*position) != other.get(*position));
    let Some(position) = position else {
        return Ok(Comparison::Same(one.len()));
    };
    let before: String = one[position.saturating_sub(20)..position]
        .iter()
        .map(|event| format!("    {event}\n"))
        .collect();
    Ok(Comparison::Different(format!(
        "{spec} does NOT repeat: the runs diverge at event {} of {}\n{before}  1 {}\n  2 {}",
        position + 1,
        one.len(),
        one.get(position).unwrap_or(&"(ended)"),
        other.get(position).unwrap_or(&"(ended)")
    )))
}

/// Runs a seed in a child process and returns its full event log.
fn record_run(spec: RunSpec, file: &Path) -> anyhow::Result<String> {
    let output = child_command("replay", spec)?
        .arg("--record")
        .arg(file)
        .output()
        .context("failed to start a simulator process")?;
    if output.status.code() == Some(2) {
        bail!(
            "the simulator exited abnormally: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
    std::fs::read_to_string(file).with_context(|| format!("failed to read {}", file.display()))
}

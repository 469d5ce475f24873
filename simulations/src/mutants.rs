//! Proof that the simulator finds bugs: plants one after the other in the product, and counts the seeds that show it.
//!
//! Flow: each run is a process of its own, whose environment names the bug; [`enable_from_env`] plants it before anything else. Built only with the feature
//! `planted-bugs`. Every seed that is used runs without a bug, too: one that fails then proves nothing about a bug, and fails the whole.
//! `mutants.txt` knows for each bug some seeds that found it, which come first.

use crate::fresh::{self, CommitRng};
use crate::processes::{SeedResult, child_command, in_parallel, lock, run_child};
use anyhow::bail;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use warren_model::planted::{self, Bug};
use warren_simulations::options::{
    INSPECTION_SEEDS, LEADER_SEEDS, METADATA_SEEDS, QUEUE_SEEDS, SETTINGS_SEEDS, SHORT_SEEDS,
    UPGRADE_SEEDS, VOTER_SEEDS,
};

/// Names the bug of a process.
const VARIABLE: &str = "WARREN_PLANTED_BUG";
/// Bugs, and seeds that found them.
const KNOWN_SEEDS: &str = include_str!("../mutants.txt");

/// Plants the bug that the environment names, if any.
pub(crate) fn enable_from_env() -> anyhow::Result<()> {
    match std::env::var(VARIABLE) {
        Ok(name) if planted::plant(&name).is_none() => bail!("no bug is called '{name}'"),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The bugs to look for, and how.
pub(crate) struct MutantSearch {
    /// Besides the seeds that are known to find a bug; some of each kind if none are given.
    pub(crate) seeds: Option<Vec<u64>>,
    /// Until a bug is found.
    pub(crate) short: bool,
    /// Begins with no further bug once so much real time has passed.
    pub(crate) limit: Option<Duration>,
    /// Only this bug.
    pub(crate) only: Option<String>,
    /// Only so many bugs, drawn from the id of this commit.
    pub(crate) few: Option<(usize, String)>,
    pub(crate) jobs: Option<usize>,
}

/// How often a bug was found, and by which invariants.
#[derive(Default)]
struct Detections {
    runs: usize,
    seeds: Vec<u64>,
    by_invariant: BTreeMap<String, usize>,
}

/// Looks for each bug.
pub(crate) fn find(search: &MutantSearch) -> anyhow::Result<bool> {
    let known = known_seeds()?;
    let mutants = select_mutants(search, &known)?;
    let others = search.seeds.clone().unwrap_or_else(default_seeds);
    let began = Instant::now();
    let mut baseline = Baseline::default();
    let (mut missed, mut skipped) = (Vec::new(), Vec::new());
    for mutant in mutants {
        if search.limit.is_some_and(|limit| began.elapsed() >= limit) {
            skipped.push(mutant.name());
            continue;
        }
        let first = known.get(mutant.name()).map_or(&[][..], Vec::as_slice);
        let others = others.iter().filter(|seed| !first.contains(seed));
        let others: Vec<u64> = others.copied().collect();
        let mut found = Detections::default();
        // The seeds known to find it run first, alone: in most cases nothing else has to be run.
        for seeds in [first, &others] {
            if !search.short || found.seeds.is_empty() {
                test_mutant(mutant, seeds, search, &mut baseline, &mut found)?;
            }
        }
        if found.seeds.is_empty() {
            missed.push(mutant.name());
        }
        println!("{}", summary_line(mutant, &found));
    }
    println!(
        "{} seeds were run without a bug, too; {:.0} s in all",
        baseline.passed.len() + baseline.failed.len(),
        began.elapsed().as_secs_f64()
    );
    if !baseline.failed.is_empty() {
        let failed = baseline.failed.values().map(String::as_str);
        println!(
            "FAILED without any bug: {:?}\n{}",
            baseline.failed.keys().collect::<Vec<_>>(),
            failed.collect::<String>()
        );
    }
    if !skipped.is_empty() {
        println!("left out for want of time: {}", skipped.join(", "));
    }
    if !missed.is_empty() {
        println!("NOT FOUND: {}", missed.join(", "));
    } else if skipped.is_empty() {
        println!("every planted bug that was looked for is found");
    }
    Ok(missed.is_empty() && baseline.failed.is_empty())
}

fn summary_line(mutant: Bug, found: &Detections) -> String {
    let by: Vec<String> = found
        .by_invariant
        .iter()
        .map(|(invariant, times)| format!("{invariant} {times}"))
        .collect();
    let seeds: Vec<String> = found.seeds.iter().map(u64::to_string).collect();
    let which = if seeds.is_empty() {
        String::new()
    } else {
        format!(": {} by {}", seeds.join(" "), by.join(", "))
    };
    format!(
        "{:<26} found in {:>2} of {:>2} seeds{which}",
        mutant.name(),
        found.seeds.len(),
        found.runs,
    )
}

/// The bugs that are asked for. If only a few, they are drawn from those that some seed is known to find.
fn select_mutants(
    search: &MutantSearch,
    known: &BTreeMap<&str, Vec<u64>>,
) -> anyhow::Result<Vec<Bug>> {
    let only = search.only.as_deref();
    let mut mutants: Vec<Bug> = Bug::ALL
        .iter()
        .copied()
        .filter(|mutant| only.is_none_or(|only| mutant.name() == only))
        .collect();
    if mutants.is_empty() {
        bail!("no bug is called '{}'", only.unwrap_or_default());
    }
    if let Some((few, revision)) = &search.few {
        let id = fresh::resolve_commit(revision)?;
        println!("{few} bugs drawn from commit {id}");
        mutants.retain(|mutant| {
            known
                .get(mutant.name())
                .is_some_and(|seeds| !seeds.is_empty())
        });
        let mut drawn: Vec<(u64, Bug)> = CommitRng::new(&id).zip(mutants).collect();
        drawn.sort_by_key(|(number, _)| *number);
        mutants = drawn
            .into_iter()
            .map(|(_, mutant)| mutant)
            .take(*few)
            .collect();
    }
    Ok(mutants)
}

/// Seeds that are known to find bugs, by the bug's name.
fn known_seeds() -> anyhow::Result<BTreeMap<&'static str, Vec<u64>>> {
    let mut known: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for line in KNOWN_SEEDS.lines().filter(|line| !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        let Some(name) = words.next() else {
            continue;
        };
        let seeds = words.map(str::parse).collect::<Result<Vec<u64>, _>>();
        match (Bug::ALL.iter().find(|mutant| mutant.name() == name), seeds) {
            (Some(mutant), Ok(seeds)) => known.insert(mutant.name(), seeds),
            (None, _) | (_, Err(_)) => {
                bail!("mutants.txt: '{line}' does not begin with a bug and go on with seeds")
            }
        };
    }
    Ok(known)
}

/// Some seeds of each kind.
fn default_seeds() -> Vec<u64> {
    let families = [
        (1, 4),
        (QUEUE_SEEDS, 4),
        (METADATA_SEEDS, 3),
        (LEADER_SEEDS, 2),
        (UPGRADE_SEEDS, 1),
        (INSPECTION_SEEDS, 1),
        (SHORT_SEEDS, 4),
        (SETTINGS_SEEDS, 4),
        (VOTER_SEEDS, 1),
    ];
    families
        .iter()
        .flat_map(|(first, count)| *first..first + count)
        .collect()
}

/// How seeds go without a bug.
#[derive(Default)]
struct Baseline {
    passed: Vec<u64>,
    failed: BTreeMap<u64, String>,
}

fn test_mutant(
    mutant: Bug,
    seeds: &[u64],
    search: &MutantSearch,
    baseline: &mut Baseline,
    found: &mut Detections,
) -> anyhow::Result<()> {
    let (next, found) = (Mutex::new(seeds.iter()), Mutex::new(found));
    let baseline = Mutex::new(baseline);
    in_parallel(search.jobs, || {
        loop {
            if search.short && !lock(&found).seeds.is_empty() {
                return Ok(());
            }
            let Some(&seed) = lock(&next).next() else {
                return Ok(());
            };
            let needs_baseline = {
                let baseline = lock(&baseline);
                if baseline.failed.contains_key(&seed) {
                    continue;
                }
                !baseline.passed.contains(&seed)
            };
            if needs_baseline {
                let SeedResult {
                    violated: broken,
                    text,
                    ..
                } = run_child(seed, &mut child_command("one", seed, None)?)?;
                let mut baseline = lock(&baseline);
                if broken.is_some() {
                    baseline.failed.insert(seed, text);
                    continue;
                }
                baseline.passed.push(seed);
            }
            let mut process = child_command("one", seed, None)?;
            let SeedResult {
                violated: broken, ..
            } = run_child(seed, process.env(VARIABLE, mutant.name()))?;
            let mut found = lock(&found);
            found.runs += 1;
            if let Some(invariant) = broken {
                found.seeds.push(seed);
                *found.by_invariant.entry(invariant).or_default() += 1;
            }
        }
    })?;
    lock(&found).seeds.sort_unstable();
    Ok(())
}

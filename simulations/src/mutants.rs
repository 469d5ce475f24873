//! The `mutants` command: shows that the simulator detects bugs by enabling each mutant in turn and
//! counting the seeds that fail.
//!
//! Each run is a child process whose environment names the mutant, which [`enable_from_env`]
//! activates at startup. Every seed also runs without a mutant. A seed that fails in that baseline
//! proves nothing about a mutant, and fails the whole command. `mutants.txt` lists seeds that are
//! known to detect each mutant; these run first.
//!
//! This module is compiled only with the `mutants` feature.

use crate::fresh::{self, CommitRng};
use crate::processes::{SeedResult, child_command, in_parallel, lock, run_child};
use anyhow::bail;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use warren_model::mutant::{self, Mutant};
use warren_simulations::options::{
    EXPLORATION_SEEDS, INSPECTION_SEEDS, LEADER_SEEDS, METADATA_SEEDS, QUEUE_SEEDS, SETTINGS_SEEDS,
    SHORT_SEEDS, UPGRADE_SEEDS, VOTER_SEEDS,
};

/// Environment variable that names the mutant to enable.
const VARIABLE: &str = "WARREN_MUTANT";
/// Mutant names, each with seeds that have detected it.
const KNOWN_SEEDS: &str = include_str!("../mutants.txt");

/// Enables the mutant named in the environment, if any.
pub(crate) fn enable_from_env() -> anyhow::Result<()> {
    match std::env::var(VARIABLE) {
        Ok(name) if mutant::enable(&name).is_none() => bail!("unknown mutant '{name}'"),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Selects the mutants to test and the seeds to try.
pub(crate) struct MutantSearch {
    /// Seeds to try in addition to the known ones. Defaults to a few of each family.
    pub(crate) seeds: Option<Vec<u64>>,
    /// Stop testing a mutant once a seed detects it.
    pub(crate) short: bool,
    /// Start no new mutant after this much wall-clock time.
    pub(crate) limit: Option<Duration>,
    /// Test only this mutant.
    pub(crate) only: Option<String>,
    /// Test only this many mutants, chosen from the id of this revision.
    pub(crate) few: Option<(usize, String)>,
    pub(crate) jobs: Option<usize>,
}

/// The seeds that detected a mutant, and how often each invariant did.
#[derive(Default)]
struct Detections {
    runs: usize,
    seeds: Vec<u64>,
    by_invariant: BTreeMap<String, usize>,
}

/// Tests each selected mutant. Returns false if one goes undetected or a baseline run fails.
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
        // Run the known seeds first and separately, because they usually make the others
        // unnecessary.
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
        "{} seeds also ran without a mutant; {:.0} s in total",
        baseline.passed.len() + baseline.failed.len(),
        began.elapsed().as_secs_f64()
    );
    if !baseline.failed.is_empty() {
        let failed = baseline.failed.values().map(String::as_str);
        println!(
            "FAILED without a mutant: {:?}\n{}",
            baseline.failed.keys().collect::<Vec<_>>(),
            failed.collect::<String>()
        );
    }
    if !skipped.is_empty() {
        println!("skipped, time limit reached: {}", skipped.join(", "));
    }
    if !missed.is_empty() {
        println!("NOT FOUND: {}", missed.join(", "));
    } else if skipped.is_empty() {
        println!("all tested mutants were detected");
    }
    Ok(missed.is_empty() && baseline.failed.is_empty())
}

fn summary_line(mutant: Mutant, found: &Detections) -> String {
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

/// Returns the selected mutants. A sample includes only mutants that have a known detecting seed.
fn select_mutants(
    search: &MutantSearch,
    known: &BTreeMap<&str, Vec<u64>>,
) -> anyhow::Result<Vec<Mutant>> {
    let only = search.only.as_deref();
    let mut mutants: Vec<Mutant> = Mutant::ALL
        .iter()
        .copied()
        .filter(|mutant| only.is_none_or(|only| mutant.name() == only))
        .collect();
    if mutants.is_empty() {
        bail!("unknown mutant '{}'", only.unwrap_or_default());
    }
    if only.is_none() {
        let has_no_seed = |mutant: &mut Mutant| known.get(mutant.name()).is_some_and(Vec::is_empty);
        for mutant in mutants.extract_if(.., has_no_seed) {
            println!(
                "{:<26} not simulated; see mutants.txt for its unit test",
                mutant.name()
            );
        }
    }
    if let Some((few, revision)) = &search.few {
        let id = fresh::resolve_commit(revision)?;
        println!("testing {few} mutants chosen from commit {id}");
        mutants.retain(|mutant| {
            known
                .get(mutant.name())
                .is_some_and(|seeds| !seeds.is_empty())
        });
        let mut drawn: Vec<(u64, Mutant)> = CommitRng::new(&id).zip(mutants).collect();
        drawn.sort_by_key(|(number, _)| *number);
        mutants = drawn
            .into_iter()
            .map(|(_, mutant)| mutant)
            .take(*few)
            .collect();
    }
    Ok(mutants)
}

/// Parses `mutants.txt` into the known detecting seeds, by mutant name.
fn known_seeds() -> anyhow::Result<BTreeMap<&'static str, Vec<u64>>> {
    let mut known: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for line in KNOWN_SEEDS.lines().filter(|line| !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        let Some(name) = words.next() else {
            continue;
        };
        let seeds = words.map(str::parse).collect::<Result<Vec<u64>, _>>();
        match (
            Mutant::ALL.iter().find(|mutant| mutant.name() == name),
            seeds,
        ) {
            (Some(mutant), Ok(seeds)) => known.insert(mutant.name(), seeds),
            (None, _) | (_, Err(_)) => {
                bail!(
                    "mutants.txt: invalid line '{line}': expected a mutant name followed by seeds"
                )
            }
        };
    }
    Ok(known)
}

/// Returns a few seeds of each family.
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
        (EXPLORATION_SEEDS.start, 8),
    ];
    families
        .iter()
        .flat_map(|(first, count)| *first..first + count)
        .collect()
}

/// Results of running seeds without a mutant.
#[derive(Default)]
struct Baseline {
    passed: Vec<u64>,
    failed: BTreeMap<u64, String>,
}

fn test_mutant(
    mutant: Mutant,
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

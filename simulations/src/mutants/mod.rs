//! The `mutants` command: shows that the simulator detects bugs, by enabling each mutant in turn and
//! searching for a seed that fails.
//!
//! Each run is a child process whose environment names the mutant, which [`enable_from_env`]
//! activates at startup. A seed that fails then runs again without the mutant. If it fails there too,
//! it proves nothing about the mutant, and fails the whole command.
//!
//! This module is compiled only with the `mutants` feature.

mod table;

use crate::failure::Failure;
use crate::fresh;
use crate::processes::{child_command, in_parallel, lock, run_child};
use crate::spec::{RunSpec, from_minutes};
use anyhow::bail;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Instant;
use table::{Entry, MutantTable};
use warren_model::mutant;

/// Environment variable that names the mutant to enable.
const VARIABLE: &str = "WARREN_MUTANT";
/// The default number of further seeds, for counting detections and for finding one.
const COUNTING_SEEDS: usize = 10;
const FINDING_SEEDS: usize = 200;
/// The number of seeds among which those of a mutant's source are chosen.
const CANDIDATES_MAX: usize = 100_000;

/// Enables the mutant named in the environment, if any.
pub(crate) fn enable_from_env() -> anyhow::Result<()> {
    match std::env::var(VARIABLE) {
        Ok(name) if mutant::enable(&name).is_none() => bail!("unknown mutant '{name}'"),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Tests each selected mutant. Returns false if one goes undetected, or a seed fails without it.
pub(crate) fn find(arguments: &crate::MutantArguments) -> anyhow::Result<bool> {
    let table = MutantTable::read()?;
    let entries = Mutex::new(select(arguments, &table)?.into_iter());
    let search = Search {
        arguments,
        baseline: Mutex::default(),
    };
    let (began, table, missed) = (Instant::now(), Mutex::new(table), Mutex::new(Vec::new()));
    in_parallel(arguments.jobs, || {
        while arguments
            .limit
            .is_none_or(|limit| began.elapsed() < from_minutes(limit))
        {
            let Some(entry) = lock(&entries).next() else {
                break;
            };
            match search.test(&entry)? {
                None => lock(&missed).push(entry.mutant.name()),
                Some(seed) if arguments.update => {
                    let mut table = lock(&table);
                    table.set_seed(&entry, seed);
                    table.write()?;
                }
                Some(_) => {}
            }
        }
        Ok(())
    })?;
    let (baseline, missed) = (lock(&search.baseline), lock(&missed));
    println!(
        "{} seeds also ran without a mutant; {:.0} s in total",
        baseline.len(),
        began.elapsed().as_secs_f64()
    );
    for failure in baseline.values().flatten() {
        println!("FAILED without a mutant: {failure}");
    }
    let skipped: Vec<&str> = lock(&entries).by_ref().map(|e| e.mutant.name()).collect();
    if !skipped.is_empty() {
        println!("skipped, time limit reached: {}", skipped.join(", "));
    }
    if !missed.is_empty() {
        println!("NOT FOUND: {}", missed.join(", "));
    } else if skipped.is_empty() {
        println!("all tested mutants were detected");
    }
    Ok(missed.is_empty() && baseline.values().all(Option::is_none))
}

/// Returns the selected mutants. Those that only other tests detect must be named.
fn select(arguments: &crate::MutantArguments, table: &MutantTable) -> anyhow::Result<Vec<Entry>> {
    let mut entries = table.entries.clone();
    let is_unknown = |name: &&String| !entries.iter().any(|entry| entry.mutant.name() == *name);
    if let Some(name) = arguments.only.iter().find(is_unknown) {
        bail!("unknown mutant '{name}'");
    }
    if arguments.only.is_empty() {
        for entry in entries.extract_if(.., |entry| entry.source.is_none()) {
            let name = entry.mutant.name();
            println!("{name:<28} not simulated; see mutants.txt for its test");
        }
    } else {
        entries.retain(|entry| arguments.only.iter().any(|n| n == entry.mutant.name()));
    }
    if let Some(few) = arguments.few {
        let id = fresh::resolve_commit(&arguments.commit)?;
        println!("testing {few} mutants chosen from commit {id}");
        let mut drawn: Vec<(u64, Entry)> = fresh::numbers(&id).zip(entries).collect();
        drawn.sort_by_key(|(number, _)| *number);
        entries = Vec::from_iter(drawn.into_iter().take(few).map(|(_, entry)| entry));
    }
    Ok(entries)
}

struct Search<'a> {
    arguments: &'a crate::MutantArguments,
    /// The runs that were repeated without a mutant, each with its report if it failed.
    baseline: Mutex<BTreeMap<String, Option<Failure>>>,
}

impl Search<'_> {
    /// Tries the mutant's known seed and then others, and prints the result. Returns the first seed
    /// that detects it.
    fn test(&self, entry: &Entry) -> anyhow::Result<Option<u64>> {
        let stops_early = self.arguments.short || self.arguments.update;
        let default = if stops_early {
            FINDING_SEEDS
        } else {
            COUNTING_SEEDS
        };
        let source = entry.source.clone().unwrap_or_default();
        let others = (self.arguments.first..=u64::MAX).take(CANDIDATES_MAX);
        let others = others
            .filter(|seed| Some(*seed) != entry.seed)
            .map(|seed| source.with_seed(seed))
            .filter(|spec| source.includes(*spec))
            .take(self.arguments.seeds.unwrap_or(default));
        let known = entry.seed.map(|seed| source.with_seed(seed));
        let (mut runs, mut detections) = (0, Vec::new());
        for spec in known.into_iter().chain(others) {
            runs += 1;
            let mut process = child_command("one", spec)?;
            let result = run_child(spec, process.env(VARIABLE, entry.mutant.name()))?;
            if let Some(invariant) = result.violated
                && self.passes_without_mutant(spec)?
            {
                detections.push((spec.seed, format!("{spec} by {invariant}")));
                if stops_early {
                    break;
                }
            }
        }
        let texts: Vec<&str> = detections.iter().map(|(_, text)| text.as_str()).collect();
        println!(
            "{:<28} found in {:>2} of {runs:>2} seeds{}{}",
            entry.mutant.name(),
            detections.len(),
            if texts.is_empty() { "" } else { ": " },
            texts.join(", ")
        );
        Ok(detections.first().map(|(seed, _)| *seed))
    }

    fn passes_without_mutant(&self, spec: RunSpec) -> anyhow::Result<bool> {
        if let Some(failure) = lock(&self.baseline).get(&spec.to_string()) {
            return Ok(failure.is_none());
        }
        let result = run_child(spec, child_command("one", spec)?.env_remove(VARIABLE))?;
        let passes = result.violated.is_none();
        lock(&self.baseline).insert(
            spec.to_string(),
            (!passes).then(|| Failure::save(spec, &result)),
        );
        Ok(passes)
    }
}

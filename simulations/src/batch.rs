//! [`Batch`]: performs many runs in parallel, and reports their failures and their coverage.

use crate::failure::Failure;
use crate::processes::{child_command, in_parallel, lock, run_child};
use crate::spec::{RunSpec, Script, from_minutes};
use std::cmp::Reverse;
use std::sync::Mutex;
use std::time::Instant;
use warren_simulations::coverage::{Coverage, Subject};
use warren_simulations::options::Scenario;

/// The most further seeds that run to complete the coverage of a batch.
const EXTRA_RUNS_MAX: usize = 60;
/// The number of seeds among which they are chosen.
const EXTRA_CANDIDATES_MAX: usize = 100_000;
/// Each is the most promising of this many suitable seeds.
const EXTRA_CHOICES: usize = 20;
/// They start in rounds of this size, so that their choice does not depend on the number of cores.
const EXTRA_ROUND: usize = 2;
/// The seeds with which each scenario must reach its case.
const SCENARIO_SEEDS: [u64; 2] = [1, 2];

/// The results of the runs so far.
pub(crate) struct Batch {
    began: Instant,
    /// No run starts after this many minutes of wall-clock time.
    limit: Option<f64>,
    jobs: Option<usize>,
    runs: usize,
    simulated_ms: u64,
    failed: Vec<Failure>,
    coverage: Coverage,
    /// The required subjects that no run has covered.
    missed: Vec<String>,
}

impl Batch {
    pub(crate) fn new(limit: Option<f64>, jobs: Option<usize>) -> Self {
        Self {
            began: Instant::now(),
            limit,
            jobs,
            runs: 0,
            simulated_ms: 0,
            failed: Vec::new(),
            coverage: Coverage::default(),
            missed: Vec::new(),
        }
    }

    /// Performs the runs, as far as the time limit allows, and prints a line for each. Passes the coverage
    /// of each to `on_result`.
    fn run_with(
        &mut self,
        specs: impl Iterator<Item = RunSpec> + Send,
        on_result: impl FnMut(RunSpec, &Coverage) + Send,
    ) -> anyhow::Result<()> {
        let (jobs, state) = (self.jobs, Mutex::new((self, specs, on_result)));
        in_parallel(jobs, || {
            loop {
                let next = {
                    let (batch, specs, _) = &mut *lock(&state);
                    batch.has_time().then(|| specs.next()).flatten()
                };
                let Some(spec) = next else {
                    return Ok(());
                };
                let result = run_child(spec, &mut child_command("one", spec)?)?;
                // Hold the lock while printing, so that reports do not interleave.
                let (batch, _, on_result) = &mut *lock(&state);
                println!("{}", result.summary);
                on_result(spec, &result.coverage);
                batch.runs += 1;
                batch.simulated_ms += result.simulated_ms;
                batch.coverage.add(&result.coverage);
                if result.violated.is_some() {
                    batch.failed.push(Failure::save(spec, &result));
                }
            }
        })
    }

    /// Performs the runs, as far as the time limit allows, and prints a line for each.
    pub(crate) fn run(
        &mut self,
        specs: impl Iterator<Item = RunSpec> + Send,
    ) -> anyhow::Result<()> {
        self.run_with(specs, |_, _| {})
    }

    /// Requires that the batch covers every workload, fault and operation, or the case of the script's
    /// scenario. Until it does, this runs those of `seeds` whose options include something missing.
    pub(crate) fn cover(
        &mut self,
        script: Script,
        seeds: impl Iterator<Item = u64>,
    ) -> anyhow::Result<()> {
        let required = script
            .scenario
            .map_or_else(Subject::drawable, |s| s.reaches.to_vec());
        let mut candidates = seeds
            .take(EXTRA_CANDIDATES_MAX)
            .map(|seed| script.with_seed(seed));
        for _ in 0..EXTRA_RUNS_MAX / EXTRA_ROUND {
            let missing = self.coverage.missing(&required);
            if missing.is_empty() || !self.has_time() {
                break;
            }
            println!("running further seeds for {}", join(&missing));
            let round: Vec<RunSpec> = missing
                .iter()
                .cycle()
                .take(EXTRA_ROUND)
                .filter_map(|subject| {
                    let suitable = candidates
                        .by_ref()
                        .filter(|spec| may_cover(*spec, *subject));
                    suitable
                        .take(EXTRA_CHOICES)
                        .max_by_key(|spec| promise(*spec, *subject, &missing))
                })
                .collect();
            self.run(round.into_iter())?;
        }
        let missing = self.coverage.missing(&required);
        if self.has_time() || missing.is_empty() {
            self.missed.extend(missing.iter().map(Subject::to_string));
        } else {
            println!("the coverage check was SKIPPED: time limit reached");
        }
        Ok(())
    }

    /// Runs every scenario with its fixed seeds, and requires that it reaches its case.
    pub(crate) fn run_scenarios(&mut self) -> anyhow::Result<()> {
        let specs = Scenario::all().flat_map(|scenario| {
            SCENARIO_SEEDS.map(|seed| Script::of(Some(scenario)).with_seed(seed))
        });
        let mut results: Vec<(&str, Coverage)> = Vec::new();
        self.run_with(specs, |spec, coverage| {
            results.extend(spec.script.scenario.map(|s| (s.name, coverage.clone())));
        })?;
        for scenario in Scenario::all() {
            let own = results.iter().filter(|(name, _)| *name == scenario.name);
            if own.clone().count() < SCENARIO_SEEDS.len() {
                println!("scenario {} was SKIPPED: time limit reached", scenario.name);
                continue;
            }
            let reached: Coverage = own.flat_map(|(_, coverage)| coverage.subjects()).collect();
            let missing = reached.missing(scenario.reaches).into_iter();
            self.missed
                .extend(missing.map(|subject| format!("{subject} in {}", scenario.name)));
        }
        Ok(())
    }

    /// Returns the number of runs so far.
    pub(crate) fn runs(&self) -> usize {
        self.runs
    }

    /// Prints the totals, and a line for each violation. Returns whether every run passed, and the
    /// required subjects were covered.
    pub(crate) fn report(&self) -> bool {
        let (simulated, real) = (self.simulated_ms as f64 / 1000.0, self.began.elapsed());
        println!("{}", self.coverage);
        let uncovered = self.coverage.missing(&Subject::drawable());
        println!(
            "covered {} of {} workloads, faults and operations",
            Subject::drawable().len() - uncovered.len(),
            Subject::drawable().len()
        );
        println!(
            "{} seeds, {simulated:.0} s simulated in {:.0} s ({:.0} per second)",
            self.runs,
            real.as_secs_f64(),
            simulated / real.as_secs_f64().max(0.001)
        );
        match self.failed.len() {
            0 => println!("all invariants held"),
            count => println!("FAILED: {count} of {} seeds", self.runs),
        }
        for failure in &self.failed {
            println!("{failure}");
        }
        if !self.missed.is_empty() {
            println!("FAILED: never reached {}", join(&self.missed));
        }
        self.failed.is_empty() && self.missed.is_empty()
    }

    fn has_time(&self) -> bool {
        self.limit
            .is_none_or(|limit| self.began.elapsed() < from_minutes(limit))
    }
}

/// Returns whether the options of a run include `subject`. Any run may reach a case.
pub(crate) fn may_cover(spec: RunSpec, subject: Subject) -> bool {
    matches!(subject, Subject::Case(_)) || Coverage::planned(&spec.options()).has(subject)
}

/// Ranks the runs that may cover `subject`. A scheduled fault is nearly certain, whereas the operator has
/// time for only a few of its operations.
fn promise(spec: RunSpec, subject: Subject, missing: &[Subject]) -> impl Ord + use<> {
    let options = spec.options();
    let is_scheduled = matches!(subject, Subject::Fault(kind) if options.schedules(kind));
    let planned = Coverage::planned(&options);
    let is_rival = |other: &Subject| {
        matches!(
            (subject, other),
            (Subject::Operation(_), Subject::Operation(_))
        )
    };
    let rivals = planned.subjects().filter(is_rival).count();
    (
        is_scheduled,
        options.suits(subject),
        Reverse(planned.missing(missing).len()),
        Reverse(rivals),
    )
}

fn join(items: &[impl ToString]) -> String {
    let texts: Vec<String> = items.iter().map(ToString::to_string).collect();
    texts.join(", ")
}

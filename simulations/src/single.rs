//! Performs one run in this process, and prints its result.

use crate::processes::PASSED;
use crate::seeded;
use crate::spec::{RunSpec, from_minutes};
use anyhow::{Context as _, bail};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use warren_simulations::{Certificates, Detail, Options, Report, run};

/// Wall-clock interval at which the watchdog checks a run's progress.
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(20);
/// A run is stuck if simulated time does not advance for this many watchdog checks. Elapsed time
/// alone would be misleading, because a process that is stopped or runs at idle priority may get no
/// CPU time.
const STUCK_CHECKS: u32 = 3000;

/// Performs a run for a batch. The first output line is machine-readable: simulated milliseconds, the
/// violated invariant, and what the run covered. The second is a summary. After a violation, the third
/// describes it, and the last events follow.
pub(crate) fn run_for_batch(spec: RunSpec) -> anyhow::Result<bool> {
    let began = Instant::now();
    let report = run_on_thread(spec.options(), Detail::Last, &spec.replay_command())?;
    let violated = report
        .violation
        .as_ref()
        .map_or(PASSED, |violation| violation.invariant);
    print!("{} {violated}", report.simulated.as_millis());
    report
        .timeline
        .coverage()
        .subjects()
        .for_each(|subject| print!(" {subject}"));
    println!("\n{spec}: {}", summary(&report, began.elapsed()));
    print_violation(&report, &spec.to_string());
    print_last_events(&report);
    Ok(report.violation.is_none())
}

/// Repeats a run, and prints or records its events.
pub(crate) fn replay(spec: RunSpec, trace: bool, record: Option<&Path>) -> anyhow::Result<bool> {
    let detail = match (record, trace) {
        (Some(_), _) => Detail::Packets,
        (None, true) => Detail::All,
        (None, false) => Detail::Last,
    };
    let began = Instant::now();
    let report = run_on_thread(spec.options(), detail, &spec.replay_command())?;
    if let Some(file) = record {
        let all = report.timeline.all().join("\n") + "\n";
        std::fs::write(file, all).with_context(|| format!("failed to write {}", file.display()))?;
    }
    if trace {
        let all = report.timeline.all();
        let events = all.iter().filter(|event| !event.contains(" net "));
        events.for_each(|event| println!("{event}"));
    }
    println!("{spec}: {}", summary(&report, began.elapsed()));
    match trace {
        true => print_violation(&report, &spec.to_string()),
        false => print_failure(&report, &spec.to_string(), &spec.replay_command()),
    }
    Ok(report.violation.is_none())
}

/// Measures the speed of a run without faults.
pub(crate) fn bench(seed: u64, minutes: f64, shards: u16) -> anyhow::Result<bool> {
    let (began, mut options) = (Instant::now(), Options::bench(seed, from_minutes(minutes)));
    options.shards = shards;
    let command =
        format!("cargo xtask simulate bench --seed {seed} --minutes {minutes} --shards {shards}");
    let report = run_on_thread(options, Detail::Last, &command)?;
    let took = began.elapsed();
    println!("seed {seed}: {}", summary(&report, took));
    let simulated = report.simulated.as_secs_f64();
    let cpu = cpu_time().map_or_else(String::new, |cpu| {
        let speed = simulated / cpu.as_secs_f64().max(0.001);
        format!(", {speed:.1} per second of CPU time")
    });
    println!(
        "{:.1} simulated seconds per second{cpu}",
        simulated / took.as_secs_f64().max(0.001)
    );
    print_failure(&report, &format!("seed {seed}"), &command);
    Ok(report.violation.is_none())
}

/// Runs a simulation on a new thread whose system randomness is seeded. Fails if simulated time
/// stops advancing.
fn run_on_thread(options: Options, detail: Detail, command: &str) -> anyhow::Result<Report> {
    let seed = options.seed;
    let progress = Arc::new(AtomicU64::new(0));
    let watched = progress.clone();
    let simulation = move || -> anyhow::Result<Report> {
        // Use a fixed seed, so that certificates are identical for all seeds and processes.
        seeded::seed(0);
        let certificates = Certificates::generate(warren_simulations::options::HOSTS_MAX)?;
        seeded::seed(seed);
        Ok(run(&options, &certificates, detail, &progress))
    };
    let thread = std::thread::Builder::new()
        .name(format!("seed-{seed}"))
        .stack_size(16 << 20)
        .spawn(simulation)?;
    let (mut last, mut idle_checks) = (0, 0);
    while !thread.is_finished() {
        std::thread::sleep(WATCHDOG_INTERVAL);
        let now = watched.load(Ordering::Relaxed);
        idle_checks = if now == last { idle_checks + 1 } else { 0 };
        last = now;
        if idle_checks > STUCK_CHECKS {
            // The thread cannot be stopped, so the error must end the process.
            bail!(
                "seed {seed} is stuck at {:.3} s: simulated code is looping without advancing time; reproduce it in a debugger with: {command}",
                last as f64 / 1000.0
            );
        }
    }
    match thread.join() {
        Ok(report) => report,
        Err(_) => bail!("the simulator panicked on seed {seed}"),
    }
}

fn summary(report: &Report, took: Duration) -> String {
    let counts = report.counts;
    let status = if report.violation.is_some() {
        "FAILED"
    } else {
        "ok"
    };
    let performed = match report.performed.as_slice() {
        [] => String::new(),
        operations => format!("; performed {}", operations.join(" ")),
    };
    format!(
        "{status}, {:.0} s in {:.1} s; {}{performed}; {} operations, {} deliveries ({} repeated), checks: {} drained, {} digests, {} declares, {} rings, {} exclusives, {} inspections, {} bare messages",
        report.simulated.as_secs_f64(),
        took.as_secs_f64(),
        report.options,
        counts.operations,
        counts.deliveries,
        counts.repeated_deliveries,
        counts.drained,
        counts.digests,
        counts.declares,
        counts.rings,
        counts.exclusives,
        counts.inspections,
        counts.bare_messages
    )
}

/// Returns the CPU time that this process has used, if `/proc` reports it.
fn cpu_time() -> Option<Duration> {
    /// The unit of the times in `/proc` (`USER_HZ`), which is 10 ms on all relevant platforms.
    const TICK: Duration = Duration::from_millis(10);
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The command name is in parentheses and may contain spaces. The 12th and 13th fields after it
    // are user and system time.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut times = rest.split_whitespace().skip(11);
    let mut time = || times.next()?.parse::<u32>().ok();
    Some(TICK * (time()? + time()?))
}

/// Prints the last events of a failed run, the violation, and the command that reproduces it.
fn print_failure(report: &Report, run: &str, command: &str) {
    print_last_events(report);
    print_violation(report, run);
    if report.violation.is_some() {
        println!("reproduce with: {command}");
    }
}

fn print_last_events(report: &Report) {
    if report.violation.is_some() {
        for event in report.timeline.last() {
            println!("  {event}");
        }
    }
}

fn print_violation(report: &Report, run: &str) {
    if let Some(violation) = &report.violation {
        let (invariant, at) = (violation.invariant, violation.at.as_secs_f64());
        let description = &violation.description;
        println!("{run} violated {invariant} at {at:.3} s: {description}");
    }
}

//! `warrenctl backup follow`: stores an instant at each interval until it is stopped.
//!
//! A wrong setting ends the command before its first instant. Every later failure is retried.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};
use warren_backup::describe_missing;
use warren_backup::repository::{Catalog, RepositoryError, Store, check_instant};

use super::chain::{LiveChain, Settings};
use super::destination::Destination;
use super::log::{self, ProblemLog};
use super::maintenance::Maintenance;
use crate::commands::Context;
use crate::failure::Failure;
use crate::units;

const INTERVALS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3600);
const KEEP_MIN: Duration = Duration::from_secs(60);
/// The pause after a failure doubles from this up to the interval.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(500);
/// The number of instants that are tried with the key. One damaged file must not stop a follower.
const KEY_CHECKS: usize = 3;

/// Options of `warrenctl backup follow`.
#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    destination: Destination,
    /// Time between two instants, from 1s to 1h.
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = units::duration)]
    interval: Duration,
    /// How far back instants stay restorable, at least 1m. The unit is required.
    #[arg(long, default_value = "24h", value_name = "AGE", value_parser = units::duration_with_unit)]
    keep: Duration,
}

/// Returns only if it cannot begin.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    if !INTERVALS.contains(&options.interval) {
        return Err(Failure::Usage(
            "--interval must be between 1s and 1h".to_owned(),
        ));
    }
    if options.keep < KEEP_MIN {
        return Err(Failure::Usage("--keep must be at least 1m".to_owned()));
    }
    let store = options.destination.open()?;
    exit_on_signal()?;
    // A wrong address or password is reported at once, and creates no directory.
    context.client.get("/api/whoami", &[])?;
    options.destination.create()?;
    let list = || options.destination.catalog(&store);
    let catalog = context.with_progress("listing the destination", list)?;
    check_key(&store, &catalog)?;
    let settings = Arc::new(Settings {
        client: context.client.clone(),
        store,
        destination: options.destination.to_string(),
        interval: options.interval,
        keep: options.keep,
        format: context.format,
        quiet: context.quiet,
        stored_ms: AtomicU64::new(0),
        holders: Mutex::default(),
    });
    let chain = LiveChain::new(&settings, catalog.clusters().first().copied());
    drop(catalog);
    follow(&settings, chain)
}

/// No state needs saving. Without a handler, a container's first process would ignore the signals.
fn exit_on_signal() -> Result<(), Failure> {
    for signal in [SIGINT, SIGTERM] {
        let always = Arc::new(AtomicBool::new(true));
        signal_hook::flag::register_conditional_shutdown(signal, 0, always)
            .map_err(|error| Failure::Software(format!("failed to handle signals: {error}")))?;
    }
    Ok(())
}

/// Refuses to add to a repository that needs another key or a later release.
fn check_key(store: &dyn Store, catalog: &Catalog) -> Result<(), RepositoryError> {
    let mut verdict = Ok(());
    for instant in catalog.instants().rev().take(KEY_CHECKS) {
        match check_instant(store, instant) {
            Ok(()) => return Ok(()),
            Err(error @ (RepositoryError::Missing(_) | RepositoryError::Damaged(..))) => {
                log::write(&format!("warning: {error}"));
            }
            Err(error) => verdict = verdict.and(Err(error)),
        }
    }
    verdict
}

fn follow(settings: &Arc<Settings>, mut chain: LiveChain) -> Result<(), Failure> {
    let (mut problems, mut background) = (ProblemLog::default(), Background::new());
    let (mut is_running, mut is_slowed, mut retry_pause) = (false, false, RETRY_PAUSE_MIN);
    loop {
        let began = Instant::now();
        let pause = match chain.advance() {
            Ok(()) => {
                (is_running, retry_pause) = (true, RETRY_PAUSE_MIN);
                let missing = chain.last().map_or(&[][..], |(_, last)| &last.missing);
                problems.update((!missing.is_empty()).then(|| {
                    format!("the instants are incomplete: {}", describe_missing(missing))
                }));
                background.start_if_due(settings, &chain);
                settings.interval.saturating_sub(began.elapsed())
            }
            Err(failure) if is_running || matches!(failure, Failure::Unavailable(_)) => {
                problems.update(Some(format!("no instant was stored; retrying: {failure}")));
                let next = settings.interval.min(retry_pause * 2);
                std::mem::replace(&mut retry_pause, next).saturating_sub(began.elapsed())
            }
            Err(failure) => return Err(failure),
        };
        let was_slowed = std::mem::replace(&mut is_slowed, chain.pause_min() > settings.interval);
        if is_slowed && !was_slowed {
            log::write(&format!(
                "warning: the nodes take long to copy their indexes, so instants are {:.1} s apart",
                chain.pause_min().as_secs_f64()
            ));
        }
        std::thread::sleep(pause.max(chain.pause_min()));
        if let Some(replacement) = background.take_replacement() {
            chain = replacement;
        }
    }
}

/// Runs one round of maintenance at a time.
struct Background {
    due: Instant,
    running: Option<JoinHandle<Option<LiveChain>>>,
}

impl Background {
    fn new() -> Self {
        let due = Instant::now();
        Self { due, running: None }
    }

    fn start_if_due(&mut self, settings: &Arc<Settings>, chain: &LiveChain) {
        if self.running.is_none()
            && self.due <= Instant::now()
            && let Some(maintenance) = Maintenance::new(settings, chain)
        {
            self.due = Instant::now() + Maintenance::interval(settings);
            self.running = Some(std::thread::spawn(move || maintenance.run()));
        }
    }

    fn take_replacement(&mut self) -> Option<LiveChain> {
        let finished = self.running.take_if(|thread| thread.is_finished())?;
        let joined = finished.join();
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

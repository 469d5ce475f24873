//! `warrenctl backup status`: describes a repository from its listing and its newest instant.

use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use warren_backup::repository::{Catalog, Chain, InstantRef, check_instant};

use super::destination::Destination;
use super::time;
use crate::cli::Format;
use crate::commands::context::with_progress;
use crate::failure::Failure;
use crate::output::{self, count, format_duration};
use crate::units;

/// The text shows this many of the latest gaps.
const GAPS_SHOWN: usize = 10;

/// Options of `warrenctl backup status`.
#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    destination: Destination,
    /// Exit with 69 if the newest complete instant is older than this.
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    max_age: Option<Duration>,
}

/// The command's output. `newest`, `age_ms` and `oldest` count only complete instants.
#[derive(Serialize)]
struct Report {
    newest: Option<String>,
    age_ms: Option<u64>,
    /// The newest instant of all, if it is incomplete.
    incomplete: Option<String>,
    oldest: Option<String>,
    chains: usize,
    bytes: u64,
    gaps: Vec<Gap>,
    /// The missing or resized files that make later instants of their chains unusable.
    damage: Vec<String>,
}

#[derive(Serialize)]
struct Gap {
    from: String,
    to: String,
    duration_ms: u64,
}

/// Prints the report, and checks `--max-age`.
pub fn run(options: &Options, format: Format, quiet: bool) -> Result<(), Failure> {
    let (destination, store) = (&options.destination, options.destination.open()?);
    // A long listing may not have the instants that were stored while it ran.
    let now_ms = time::now_ms();
    let list = || destination.catalog(&store);
    let catalog = with_progress("listing the destination", quiet, list)?;
    let Some(newest) = catalog.newest(|_| true) else {
        let reason = format!("{destination} has no instant");
        return Err(match options.max_age {
            Some(_) => Failure::Unhealthy(reason),
            None => Failure::Data(reason),
        });
    };
    let newest = catalog.newest(InstantRef::is_usable).unwrap_or(newest);
    let complete = catalog.newest(InstantRef::is_restorable);
    check_instant(&store, complete.unwrap_or(newest))?;
    let complete_ms = complete.map(|at| at.name.time_ms);
    let report = Report::new(&catalog, newest, complete_ms, now_ms);
    output::print(format, &json!(report), || report.text())?;
    options
        .max_age
        .map_or(Ok(()), |limit| check_age(complete_ms, now_ms, limit))
}

fn check_age(complete_ms: Option<u64>, now_ms: u64, limit: Duration) -> Result<(), Failure> {
    Err(Failure::Unhealthy(match complete_ms {
        None => "there is no complete instant; see the follower's log".to_owned(),
        Some(time_ms) if time_ms < time::before(now_ms, limit) => format!(
            "the newest complete instant is {} old; check that the follower runs, and see its log",
            format_duration(now_ms - time_ms)
        ),
        // Such an instant would pass the check long after the follower has stopped.
        Some(time_ms) if time::before(time_ms, limit) > time::now_ms() => {
            "the newest complete instant is in the future; check the clocks of the cluster and of this machine".to_owned()
        }
        Some(_) => return Ok(()),
    }))
}

impl Report {
    fn new(
        catalog: &Catalog,
        newest: InstantRef<'_>,
        complete_ms: Option<u64>,
        now_ms: u64,
    ) -> Self {
        let restorable = catalog.instants().filter(InstantRef::is_restorable);
        let gap = |(from, to)| Gap {
            from: time::format(from),
            to: time::format(to),
            duration_ms: to - from,
        };
        let chains = catalog.chains().iter();
        Self {
            newest: complete_ms.map(time::format),
            age_ms: complete_ms.map(|time_ms| now_ms.saturating_sub(time_ms)),
            incomplete: (!newest.name.is_complete).then(|| time::format(newest.name.time_ms)),
            oldest: restorable.map(|at| at.name.time_ms).min().map(time::format),
            chains: chains.clone().filter(|chain| chain.usable() > 0).count(),
            bytes: chains
                .clone()
                .map(Chain::bytes)
                .fold(0, u64::saturating_add),
            gaps: catalog.gaps().into_iter().map(gap).collect(),
            damage: chains
                .filter_map(|chain| Some(chain.damage()?.to_string()))
                .collect(),
        }
    }

    fn text(&self) -> String {
        let mut text = match (&self.oldest, &self.newest, self.age_ms) {
            (Some(oldest), Some(newest), Some(age_ms)) => format!(
                "newest: {newest} ({} ago)\nrestorable: {oldest} to {newest}, {}, {}\n",
                format_duration(age_ms),
                count(self.chains, "chain"),
                output::format_size(self.bytes)
            ),
            _ => "newest: no complete instant\n".to_owned(),
        };
        if let Some(time) = &self.incomplete {
            text += &format!("incomplete: up to {time}; `backup extract` names the queues\n");
        }
        let (earlier, shown) = self
            .gaps
            .split_at(self.gaps.len().saturating_sub(GAPS_SHOWN));
        if !earlier.is_empty() {
            text += &format!(
                "{}; -o json lists all\n",
                count(earlier.len(), "earlier gap")
            );
        }
        for gap in shown {
            let duration = format_duration(gap.duration_ms);
            text += &format!("gap: {} to {} ({duration})\n", gap.from, gap.to);
        }
        for cause in &self.damage {
            text += &format!("damaged: {cause}, so the rest of that chain is unusable\n");
        }
        text
    }
}

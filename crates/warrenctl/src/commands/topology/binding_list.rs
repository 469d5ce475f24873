//! `warrenctl binding list`: lists bindings with their traffic, and finds the unused ones.

use std::time::Duration;

use serde_json::Value;
use warren_api_types::traffic::Observation;

use crate::client::{exchange_segment, segment};
use crate::commands::{Context, listing};
use crate::failure::Failure;
use crate::{output, units};

const COLUMNS: [&str; 8] = [
    "vhost",
    "source",
    "destination_type",
    "destination",
    "routing_key",
    "arguments",
    "matched",
    "last_matched",
];

/// Arguments of `binding list`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// List only this virtual host. The default is all, or / with --exchange or --queue.
    #[arg(long)]
    vhost: Option<String>,
    /// List only the bindings from this exchange.
    #[arg(long)]
    exchange: Option<String>,
    /// List only the bindings to this queue.
    #[arg(long)]
    queue: Option<String>,
    /// List only the bindings that have certainly matched nothing for DURATION.
    #[arg(long, value_name = "DURATION", value_parser = units::interval)]
    unused: Option<Duration>,
}

/// Runs `binding list`.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    let path = options.checked_path(context)?;
    let mut response = context.client.get(&path, &[("traffic", "true")])?;
    let rows = listing::rows(&response, &path)?;
    let mut notes = Vec::new();
    if let Some(period) = options.unused {
        // A quiet topic is no reason to remove a client's subscription.
        let (subscriptions, rows): (Vec<&Value>, Vec<&Value>) =
            rows.iter().partition(|row| is_subscription(row));
        if !subscriptions.is_empty() {
            let subscriptions = output::count(subscriptions.len(), "subscription");
            notes.push(format!(
                "not listed: {subscriptions} of MQTT and STOMP clients"
            ));
        }
        let wanted_s = period.as_secs_f64().ceil() as u64;
        let undecided = rows
            .iter()
            .filter(|row| is_undecided(row, wanted_s))
            .count();
        if undecided > 0 {
            let bindings = output::count_as(undecided, "binding has", "bindings have");
            let reason = describe_gap(&observation(context)?, wanted_s);
            notes.push(format!(
                "not listed: {bindings} matched nothing, but {reason}"
            ));
        }
        let uncounted = rows
            .iter()
            .filter(|row| row["uncounted"].is_string())
            .count();
        if uncounted > 0 {
            let bindings = output::count(uncounted, "binding");
            notes.push(format!(
                "not listed: {bindings} with uncounted use by stream clients or replays"
            ));
        }
        let unused = rows
            .into_iter()
            .filter(|row| row["unused_seconds"].as_u64() >= Some(wanted_s));
        response = unused.cloned().collect();
    } else if !context.quiet {
        notes = describe_counts(context, rows, None)?;
    }
    context.print_list(&response, "/api/bindings", &COLUMNS)?;
    for note in notes {
        output::write_status(&output::cell_of(&note));
    }
    Ok(())
}

impl Options {
    /// Returns the path of the list. Fails for a misspelled name, which would have no bindings.
    fn checked_path(&self, context: &Context) -> Result<String, Failure> {
        let vhost = segment(self.vhost.as_deref().unwrap_or("/"));
        let exchange = self.exchange.as_deref().map(exchange_segment);
        let queue = self.queue.as_deref().map(segment);
        for (kind, name) in [("exchanges", &exchange), ("queues", &queue)] {
            if let Some(name) = name {
                context.client.get(
                    &format!("/api/{kind}/{vhost}/{name}"),
                    &[("columns", "name")],
                )?;
            }
        }
        Ok(match (exchange, queue) {
            (Some(exchange), Some(queue)) => {
                format!("/api/bindings/{vhost}/e/{exchange}/q/{queue}")
            }
            (Some(exchange), None) => format!("/api/exchanges/{vhost}/{exchange}/bindings/source"),
            (None, Some(queue)) => format!("/api/queues/{vhost}/{queue}/bindings"),
            (None, None) if self.vhost.is_some() => format!("/api/bindings/{vhost}"),
            (None, None) => "/api/bindings".to_owned(),
        })
    }
}

fn is_subscription(binding: &Value) -> bool {
    let destination = binding["destination"].as_str();
    binding["destination_type"] == "queue"
        && destination.is_some_and(warren_definitions::is_subscription_queue)
}

/// Returns whether a binding has no known match in the period, but was not observed throughout it.
fn is_undecided(row: &Value, wanted_s: u64) -> bool {
    row["matched"].is_u64()
        && row["uncounted"].is_null()
        && row["idle_seconds"]
            .as_u64()
            .is_none_or(|idle_s| idle_s >= wanted_s)
        && row["observed_seconds"].as_u64() < Some(wanted_s)
}

/// Returns notes on the gaps in these bindings' counts. Requests the observation if it is not `known`.
pub(super) fn describe_counts(
    context: &Context,
    rows: &[Value],
    known: Option<&Observation>,
) -> Result<Vec<String>, Failure> {
    let has_counts = rows.iter().any(|row| row["matched"].is_u64());
    let observation = match known {
        Some(known) => known.clone(),
        None if has_counts => observation(context)?,
        None => Observation::default(),
    };
    let newest = observation.nodes.iter().min_by_key(|node| node.seconds);
    let period = observation.seconds.zip(newest).map(|(seconds, node)| {
        let period = format_period(seconds);
        format!(
            "the counts are complete for the last {period}, since {} began to count",
            node.name
        )
    });
    let missing = describe_unobserved(&observation)
        .map(|reason| format!("the counts are incomplete: {reason}"));
    let omissions = [
        (
            "stream",
            "the counts omit stream clients, which publish to a bound stream directly",
        ),
        (
            "replay",
            "the counts omit the replays of remembered messages",
        ),
    ];
    let omissions = omissions
        .into_iter()
        .filter(|(kind, _)| rows.iter().any(|row| row["uncounted"] == *kind));
    Ok(missing
        .or(period)
        .into_iter()
        .chain(omissions.map(|(_, note)| note.to_owned()))
        .collect())
}

fn observation(context: &Context) -> Result<Observation, Failure> {
    Ok(context
        .client
        .get_typed("/api/routing/observation", &[])?
        .body)
}

/// Explains why some bindings were observed for less than `wanted_s`.
fn describe_gap(observation: &Observation, wanted_s: u64) -> String {
    let newest = observation.nodes.iter().min_by_key(|node| node.seconds);
    match (
        describe_unobserved(observation),
        newest,
        observation.seconds,
    ) {
        (Some(reason), ..) => reason,
        (None, Some(node), Some(seconds)) if seconds < wanted_s => format!(
            "only the last {} was observed, since {} began to count",
            format_period(seconds),
            node.name
        ),
        (None, ..) => format!("existed for less than {}", format_period(wanted_s)),
    }
}

/// Names the nodes whose counts are missing, if there are any.
fn describe_unobserved(observation: &Observation) -> Option<String> {
    let missing = observation
        .nodes
        .iter()
        .filter(|node| node.seconds.is_none());
    describe_missing_nodes(&Vec::from_iter(missing.map(|node| node.name.clone())))
}

/// Explains that the traffic of these nodes is unknown, if there are any.
pub(super) fn describe_missing_nodes(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| format!("{} cannot be observed (unreachable)", names.join(", ")))
}

/// Formats a period as a value for `--unused`, rounded down.
fn format_period(seconds: u64) -> String {
    let units = [(86_400, "d"), (3600, "h"), (60, "m")];
    let unit = units.into_iter().find(|(length, _)| {
        seconds >= 2 * length || (seconds > 0 && seconds.is_multiple_of(*length))
    });
    let (length, name) = unit.unwrap_or((1, "s"));
    format!("{}{name}", seconds / length)
}

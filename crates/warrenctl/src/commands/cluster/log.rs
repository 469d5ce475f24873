//! `warrenctl log`: prints the most recent lines of a node's log, and follows it by polling.

use std::time::Duration;

use clap::Subcommand;
use serde_json::json;
use warren_api_types::cluster::{Log, LogLine};

use crate::cli::Format;
use crate::client::Client;
use crate::commands::{Context, cluster};
use crate::failure::Failure;
use crate::output;

/// Polling interval of `--follow`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Subcommands of `warrenctl log`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Print the last lines of a node's log, and optionally follow it.
    #[command(after_help = "Example: warrenctl log tail --node node2 --lines 200 --follow")]
    Tail(Tail),
    /// Show or change the log level of running nodes.
    #[command(after_help = "Example: warrenctl log level debug --node node2")]
    Level(super::log_level::Options),
}

/// Arguments of `log tail`.
#[derive(Debug, clap::Args)]
pub struct Tail {
    /// Number of lines to print, at most 1000.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
    lines: u16,
    /// Keep printing new lines until interrupted.
    #[arg(long, short)]
    follow: bool,
    /// Node whose log to read, instead of the one at --url.
    #[arg(long)]
    node: Option<String>,
}

/// Runs a `log` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    let options = match verb {
        Verb::Tail(options) => options,
        Verb::Level(options) => return super::log_level::run(context, options),
    };
    let client = match &options.node {
        None => None,
        Some(name) => Some(cluster::client_for_node(context, name)?),
    };
    let client = client.as_ref().unwrap_or(&context.client);
    let limit = options.lines.to_string();
    let mut next = print_lines(context, client, &[("limit", &limit)])?;
    if !options.follow {
        return Ok(());
    }
    loop {
        if output::stdout_closed() {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
        // Always continue from the number that the node returns: line numbers reset when it
        // restarts.
        match print_lines(
            context,
            client,
            &[("since", &next.to_string()), ("limit", "1000")],
        ) {
            Ok(number) => next = number,
            Err(Failure::Unavailable(reason)) => {
                output::write_status(&format!("warrenctl: {reason}"))
            }
            Err(other) => return Err(other),
        }
    }
}

/// Fetches and prints log lines. Returns the line number to request next.
fn print_lines(context: &Context, client: &Client, query: &[(&str, &str)]) -> Result<u64, Failure> {
    let log = client.get_typed::<Log>("/api/log", query)?;
    if log.lost > 0 {
        context.print_status(&format!(
            "{} lines were lost: the node logged them faster than they were read",
            log.lost
        ));
    }
    let text = |line: &LogLine| match context.format {
        Format::Json => format!("{}\n", json!(line)),
        Format::Table | Format::Wide | Format::Csv | Format::Tabs => {
            // Log lines may contain client input, so strip control characters that a terminal would
            // interpret.
            let shown: String = line.text.chars().filter(|c| !c.is_control()).collect();
            format!("{shown}\n")
        }
    };
    let all: String = log.lines.iter().map(text).collect();
    if !all.is_empty() {
        output::write(&all)?;
    }
    Ok(log.next)
}

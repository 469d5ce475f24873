//! What the commands that follow messages share: one line per message, the conditions for stopping,
//! and waiting for a node that has become unavailable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::message::amqp10;
use super::{Context, listing};
use crate::cli::Format;
use crate::client::Client;
use crate::failure::Failure;
use crate::output::handoff;
use crate::{escape, output};

/// The pause after a request that found no messages.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a request that failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Tells a command to stop after a termination signal or a time limit, or when its output has no
/// reader. A second signal ends the process.
pub struct Stop {
    is_signalled: Arc<AtomicBool>,
    deadline: Option<Instant>,
}

impl Stop {
    /// Starts to handle the signals.
    pub fn on_signal() -> Result<Self, Failure> {
        let is_signalled = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register_conditional_default(signal, is_signalled.clone())
                .and_then(|_| signal_hook::flag::register(signal, is_signalled.clone()))
                .map_err(|error| Failure::Input(format!("failed to handle signals: {error}")))?;
        }
        Ok(Self {
            is_signalled,
            deadline: None,
        })
    }

    /// Adds a time limit, which starts now.
    pub fn or_after(self, duration: Option<Duration>) -> Self {
        let deadline = duration.and_then(|duration| Instant::now().checked_add(duration));
        Self { deadline, ..self }
    }

    /// Returns whether the command must stop.
    pub fn is_due(&self) -> bool {
        self.is_signalled.load(Ordering::Relaxed)
            || self.deadline.is_some_and(|at| at <= Instant::now())
            || handoff::is_reader_gone()
    }

    /// Prepares `client` for another attempt if `failure` may pass. Otherwise, or if the command
    /// must stop, returns the failure.
    pub fn await_retry(&self, client: &mut Client, failure: Failure) -> Result<(), Failure> {
        if !matches!(failure, Failure::Unavailable(_)) {
            return Err(failure);
        }
        std::thread::sleep(RETRY_INTERVAL);
        if self.is_due() {
            return Err(failure);
        }
        output::write_status(&format!("warrenctl: retrying: {failure}"));
        *client = client.reselecting();
        Ok(())
    }
}

/// Prints each message as one line, because a table would need all of them first.
pub struct LinePrinter {
    format: Format,
    selected: Vec<String>,
    defaults: &'static [&'static str],
    needs_headings: bool,
}

impl LinePrinter {
    /// Creates a printer whose default format and CSV have the columns `defaults`.
    pub fn new(context: &Context, defaults: &'static [&'static str]) -> Self {
        Self {
            format: context.format,
            selected: context.columns.clone(),
            defaults,
            needs_headings: context.headings,
        }
    }

    /// Like [`Self::new`], but refuses `--sort`, and columns that are not in `defaults` or `others`.
    pub fn checked(
        context: &Context,
        defaults: &'static [&'static str],
        others: &[&str],
    ) -> Result<Self, Failure> {
        if context.sort.is_some() {
            let reason = "this command prints messages as they arrive; remove --sort";
            return Err(Failure::Usage(reason.to_owned()));
        }
        for column in &context.columns {
            listing::validate_column(column, &[], &[defaults, others].concat())?;
        }
        Ok(Self::new(context, defaults))
    }

    /// Prints one line.
    pub fn print(&mut self, row: &Value) -> Result<(), Failure> {
        if self.format == Format::Json && self.selected.is_empty() && row.is_object() {
            return output::write(&format!("{row}\n"));
        }
        let row = &amqp10::readable(self.format, row.clone());
        let mut columns: Vec<&str> = self.selected.iter().map(String::as_str).collect();
        if columns.is_empty() {
            columns = match (self.format, row.as_object()) {
                (Format::Wide | Format::Json, Some(all)) => {
                    all.keys().map(String::as_str).collect()
                }
                _ => self.defaults.to_vec(),
            };
        }
        let value = |column: &str| output::field(row, column).cloned().unwrap_or_default();
        let line = match self.format {
            Format::Csv | Format::Tabs => {
                let (rows, headings) = (
                    std::slice::from_ref(row),
                    std::mem::take(&mut self.needs_headings),
                );
                return output::print_list(self.format, rows, &columns, true, headings);
            }
            Format::Json => {
                let fields = columns
                    .iter()
                    .map(|&column| (column.to_owned(), value(column)));
                return output::write(&format!("{}\n", Value::Object(fields.collect())));
            }
            Format::Table | Format::Wide => {
                let fields = columns.iter().map(|&column| match column {
                    "event" => output::cell(&row["event"]),
                    _ => format!("{column}={}", value(column)),
                });
                fields.collect::<Vec<_>>().join(" ")
            }
        };
        output::write(&format!("{}\n", escape::for_terminal(&line)))
    }
}

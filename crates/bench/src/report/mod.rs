//! Formats the results of a load test as a summary line and a line of JSON, and derives the exit
//! code.

pub mod cpu;
pub mod histogram;
pub mod meter;

use std::io::{self, Write as _};

use serde_json::{Value, json};

use crate::cli::LoadOptions;
use crate::report::histogram::Histogram;
use crate::report::meter::MeterSample;
use crate::verify::checker::DeliveryVerdict;
use crate::{EXIT_FAILED, EXIT_LOST};

/// Prints a line to standard output. Write errors are ignored, because a reader such as `head` may
/// close the pipe early.
pub fn print_line(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// The complete result of a load test.
#[derive(Debug)]
pub struct LoadReport {
    /// The options of the load test.
    pub options: LoadOptions,
    /// Number of routes that the messages cycled through.
    pub routes: usize,
    /// Sample at the start of the measured interval.
    pub from: MeterSample,
    /// Sample at the end of the measured interval.
    pub to: MeterSample,
    /// The cores that the processes of `--pids` kept busy during that interval.
    pub cpu_cores: Option<f64>,
    /// Totals of the whole run.
    pub outcome: RunTotals,
}

/// Totals of a whole run, including the warm-up and the drain.
#[derive(Debug, Default)]
pub struct RunTotals {
    /// Messages written.
    pub sent: u64,
    /// Messages confirmed.
    pub confirmed: u64,
    /// Messages nacked.
    pub refused: u64,
    /// Producers that were disconnected or timed out. Each has one entry in `errors`.
    pub failed_producers: usize,
    /// The checker's verdict, or `None` without consumers.
    pub verdict: Option<DeliveryVerdict>,
    /// Whether missing messages are known to be lost.
    pub conclusive: bool,
    /// Latency from write to delivery.
    pub latency: Histogram,
    /// Latency from write to confirm.
    pub confirm_latency: Histogram,
    /// The errors that occurred.
    pub errors: Vec<String>,
}

impl LoadReport {
    /// Prints errors to standard error, then the summary and the JSON line.
    pub fn print(&self) {
        for error in &self.outcome.errors {
            eprintln!("warren-bench: {error}");
        }
        print_line(&self.summary());
        print_line(&self.json().to_string());
    }

    /// Returns the process exit code.
    pub fn exit_code(&self) -> u8 {
        if self.lost_confirmed() > 0 {
            EXIT_LOST
        } else if !self.outcome.errors.is_empty() {
            EXIT_FAILED
        } else {
            0
        }
    }

    /// Returns the number of lost deliveries of confirmed messages.
    pub fn lost_confirmed(&self) -> u64 {
        self.outcome
            .verdict
            .filter(|_| self.outcome.conclusive)
            .map_or(0, |verdict| verdict.missing_confirmed)
    }

    /// Returns the publish rate during the measured interval.
    pub fn published_per_second(&self) -> f64 {
        self.rate(self.to.published - self.from.published)
    }

    /// Returns the rate of acks during the measured interval.
    pub fn confirmed_per_second(&self) -> f64 {
        self.rate(self.to.confirmed - self.from.confirmed)
    }

    /// Returns the delivery rate during the measured interval.
    pub fn received_per_second(&self) -> f64 {
        self.rate(self.to.received - self.from.received)
    }

    fn rate(&self, count: u64) -> f64 {
        count as f64 / (self.to.at - self.from.at).as_secs_f64().max(1e-9)
    }

    /// Returns the human-readable summary.
    pub fn summary(&self) -> String {
        let mut line = format!("published {:.0}/s", self.published_per_second());
        if self.options.confirm > 0 {
            line += &format!(
                ", confirmed {:.0}/s{}",
                self.confirmed_per_second(),
                format_latency(&self.outcome.confirm_latency)
            );
        }
        if let Some(cores) = self.cpu_cores {
            line += &format!(", {cores:.2} cores");
        }
        let Some(verdict) = self.outcome.verdict else {
            return line + &format!("; {} sent, nothing consumed", self.outcome.sent);
        };
        line += &format!(
            ", received {:.0}/s{}; {} sent, {} received",
            self.received_per_second(),
            format_latency(&self.outcome.latency),
            self.outcome.sent,
            verdict.received
        );
        let counts = verdict.counts;
        let lost = if self.outcome.conclusive {
            "lost"
        } else {
            "not received"
        };
        for (count, label) in [
            (verdict.missing_confirmed, format!("confirmed and {lost}")),
            (
                verdict.missing - verdict.missing_confirmed,
                format!("unconfirmed and {lost}"),
            ),
            (self.outcome.refused, "refused".to_owned()),
            (counts.duplicated, "duplicated".to_owned()),
            (counts.reordered, "reordered".to_owned()),
            (counts.redelivered, "redelivered".to_owned()),
            (counts.misrouted, "misrouted".to_owned()),
            (counts.foreign, "foreign or damaged".to_owned()),
        ] {
            if count > 0 {
                line += &format!(", {count} {label}");
            }
        }
        if verdict.missing == 0 && counts == crate::verify::checker::AnomalyCounts::default() {
            line += ", none lost, duplicated or reordered";
        }
        line
    }

    /// Returns the machine-readable result.
    pub fn json(&self) -> Value {
        let (options, outcome) = (&self.options, &self.outcome);
        let mut value = json!({
            "command": "load",
            "queues": options.queues,
            "producers": options.producers,
            "consumers": options.consumers,
            "size": options.size,
            "transient": options.transient,
            "confirm": options.confirm,
            "prefetch": options.prefetch,
            "multi_ack": options.multi_ack,
            "exchange_type": options.exchange_type.map(crate::cli::ExchangeType::name),
            "routes": self.routes,
            "seconds": rounded((self.to.at - self.from.at).as_secs_f64() * 1000.0) / 1000.0,
            "published_per_second": rounded(self.published_per_second()),
            "confirmed_per_second": rounded(self.confirmed_per_second()),
            "received_per_second": rounded(self.received_per_second()),
            "latency_us": percentiles(&outcome.latency),
            "confirm_latency_us": percentiles(&outcome.confirm_latency),
            "cpu_cores": self.cpu_cores,
            "sent": outcome.sent,
            "confirmed": outcome.confirmed,
            "refused": outcome.refused,
            "checked": outcome.verdict.is_some(),
            "conclusive": outcome.conclusive,
        });
        if let Some(verdict) = outcome.verdict {
            let counts = verdict.counts;
            value["received"] = verdict.received.into();
            value["expected"] = verdict.expected.into();
            value["missing"] = verdict.missing.into();
            value["lost_confirmed"] = self.lost_confirmed().into();
            value["duplicated"] = counts.duplicated.into();
            value["reordered"] = counts.reordered.into();
            value["redelivered"] = counts.redelivered.into();
            value["misrouted"] = counts.misrouted.into();
            value["foreign"] = counts.foreign.into();
        }
        value["errors"] = json!(outcome.errors);
        value
    }
}

fn rounded(value: f64) -> f64 {
    value.round()
}

/// Returns the median, 99th percentile and maximum as JSON.
fn percentiles(latency: &Histogram) -> Value {
    match (latency.percentile_us(0.5), latency.percentile_us(0.99)) {
        (Some(p50), Some(p99)) => json!({ "p50": p50, "p99": p99, "max": latency.max_us() }),
        _ => Value::Null,
    }
}

fn format_latency(latency: &Histogram) -> String {
    match (latency.percentile_us(0.5), latency.percentile_us(0.99)) {
        (Some(p50), Some(p99)) => format!(
            " ({:.1} ms median, {:.1} ms p99)",
            f64::from(p50) / 1000.0,
            f64::from(p99) / 1000.0
        ),
        _ => String::new(),
    }
}

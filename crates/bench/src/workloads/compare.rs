//! `warren-bench compare`: runs the same workloads alternately against two brokers and prints the
//! ratio of their median rates.

use anyhow::Result;
use clap::ValueEnum as _;
use serde_json::json;

use crate::cli::CompareOptions;
use crate::client::target::Target;
use crate::report::print_line;
use crate::workloads::{Workload, WorkloadSettings};
use crate::{EXIT_FAILED, EXIT_LOST};

/// The rates of one workload, in round order.
#[derive(Debug, Default)]
struct Rates {
    base: Vec<f64>,
    other: Vec<f64>,
}

/// Runs the comparison and returns the exit code.
///
/// # Errors
/// Never fails: a failed workload is reported on standard error, and the rest still run.
pub fn run(options: &CompareOptions) -> Result<u8> {
    // Streams need a listener that a broker may not have.
    let mut defaults = Workload::value_variants().to_vec();
    defaults.retain(|workload| !workload.command().starts_with("stream "));
    let names = if options.names.is_empty() {
        &defaults
    } else {
        &options.names
    };
    let settings = WorkloadSettings {
        seconds: options.seconds,
        warmup: options.warmup,
        durable_queues: options.durable_queues,
    };
    let (base_name, other_name) = (brokers_label(&options.base), brokers_label(&options.other));
    print_line(&row("per second", &base_name, &other_name, "ratio"));
    let mut code = 0;
    let mut results = serde_json::Map::new();
    for &workload in names {
        let mut rates = Rates::default();
        for _ in 0..options.rounds {
            rates
                .base
                .extend(measure(workload, &options.base, &settings, &mut code));
            rates
                .other
                .extend(measure(workload, &options.other, &settings, &mut code));
        }
        let (base, other) = (median(&mut rates.base), median(&mut rates.other));
        let ratio = base
            .zip(other)
            .filter(|(base, _)| *base > 0.0)
            .map(|(base, other)| other / base);
        print_line(&row(
            &workload.name(),
            &format_number(base, 0),
            &format_number(other, 0),
            &format_number(ratio, 2),
        ));
        let rounded = |value: Option<f64>| value.map(f64::round);
        results.insert(
            workload.name(),
            json!({ "base": rounded(base), "other": rounded(other), "ratio": ratio }),
        );
    }
    let (base, other, rounds) = (base_name, other_name, options.rounds);
    print_line(&json!({ "command": "compare", "base": base, "other": other, "rounds": rounds, "workloads": results }).to_string());
    Ok(code)
}

/// Runs a workload once and returns its rate. Errors are printed and recorded in the exit `code`,
/// where message loss takes precedence over other failures.
fn measure(
    workload: Workload,
    brokers: &[Target],
    settings: &WorkloadSettings,
    code: &mut u8,
) -> Option<f64> {
    let label = format!("{} on {}", workload.name(), brokers_label(brokers));
    let measured = match workload.run(brokers, settings) {
        Ok(measured) => measured,
        Err(error) => {
            eprintln!("warren-bench: {label}: {error:#}");
            *code = if *code == EXIT_LOST {
                EXIT_LOST
            } else {
                EXIT_FAILED
            };
            return None;
        }
    };
    for error in &measured.errors {
        eprintln!("warren-bench: {label}: {error}");
        *code = if *code == EXIT_LOST {
            EXIT_LOST
        } else {
            EXIT_FAILED
        };
    }
    if measured.lost_confirmed > 0 {
        eprintln!(
            "warren-bench: {label}: {} confirmed messages lost",
            measured.lost_confirmed
        );
        *code = EXIT_LOST;
    }
    Some(measured.per_second)
}

fn brokers_label(brokers: &[Target]) -> String {
    match brokers {
        [one] => one.label.clone(),
        [first, rest @ ..] => format!("{}+{}", first.label, rest.len()),
        [] => String::new(),
    }
}

fn row(name: &str, base: &str, other: &str, ratio: &str) -> String {
    format!("{name:<28}{base:>18}{other:>18}{ratio:>10}")
}

fn format_number(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "failed".to_owned(), |value| format!("{value:.digits$}"))
}

/// Returns the median. For an even count, this is the mean of the two middle values.
fn median(values: &mut [f64]) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let half = values.len() / 2;
    match values.len() % 2 {
        1 => values.get(half).copied(),
        _ => Some(f64::midpoint(
            *values.get(half.checked_sub(1)?)?,
            *values.get(half)?,
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_handles_empty_odd_and_even_counts() {
        assert_eq!(median(&mut []), None);
        assert_eq!(median(&mut [3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&mut [4.0, 1.0]), Some(2.5));
    }

    #[test]
    fn broker_label_omits_credentials() {
        let one: Target = "amqp://u:secret@127.0.0.1:5672".parse().unwrap();
        assert_eq!(brokers_label(std::slice::from_ref(&one)), "127.0.0.1:5672");
        assert_eq!(brokers_label(&[one.clone(), one]), "127.0.0.1:5672+1");
    }
}

//! `warren-bench compare`: runs the same workloads alternately against two brokers and prints the
//! ratios of their medians. Progress goes to standard error.

use anyhow::{Result, bail};
use serde_json::{Value, json};

use crate::cli::CompareOptions;
use crate::client::target::Target;
use crate::report::print_line;
use crate::workloads::{
    Broker, Figure, Nodes, Workload, WorkloadResult, WorkloadSettings, catalog,
};
use crate::{EXIT_FAILED, EXIT_LOST, exit_code_of};

/// One figure of a workload.
#[derive(Debug)]
struct Row {
    workload: Workload,
    figure: Figure,
    /// The values of the successful runs on the base and on the other broker.
    values: [Vec<f64>; 2],
}

/// Runs the comparison and returns the exit code. A failed run is reported and left out of the
/// medians, and the rest still run.
///
/// # Errors
/// Fails if a named workload cannot run with these options.
pub fn run(options: &CompareOptions) -> Result<u8> {
    let workloads = select(options)?;
    if options.list {
        workloads
            .iter()
            .for_each(|workload| print_line(workload.name));
        return Ok(0);
    }
    let base = options
        .base_name
        .clone()
        .unwrap_or_else(|| brokers_label(&options.base));
    let other = options
        .other_name
        .clone()
        .unwrap_or_else(|| brokers_label(&options.other));
    let brokers = [
        (&base, &options.base, &options.base_pids),
        (&other, &options.other, &options.other_pids),
    ]
    .map(|(name, urls, pids)| Broker { name, urls, pids });
    let (mut code, mut rows) = (0, Vec::new());
    for (index, &workload) in workloads.iter().enumerate() {
        let progress = format!("[{}/{}] {}", index + 1, workloads.len(), workload.name);
        rows.extend(alternate(workload, brokers, options, &progress, &mut code));
    }
    print_line(&line(["workload", "figure", &base, &other, "ratio"]));
    for row in &rows {
        let [base, other] = row.results().map(format_number);
        let ratio = if row.figure.is_count() {
            "n/a".to_owned()
        } else {
            format_number(row.ratio())
        };
        print_line(&line([
            row.workload.name,
            &row.figure.label(),
            &base,
            &other,
            &ratio,
        ]));
    }
    let workloads = first_figures(&rows);
    let rows: Vec<Value> = rows.iter().map(Row::json).collect();
    let result = json!({ "command": "compare", "base": base, "other": other, "rounds": options.rounds, "workloads": workloads, "rows": rows });
    print_line(&result.to_string());
    Ok(code)
}

/// Returns the rounded medians of each workload's first figure that is not a count, by name.
fn first_figures(rows: &[Row]) -> serde_json::Map<String, Value> {
    let mut by_name = serde_json::Map::new();
    for row in rows.iter().filter(|row| !row.figure.is_count()) {
        let [base, other] = row.results().map(|median| median.map(f64::round));
        by_name
            .entry(row.workload.name)
            .or_insert_with(|| json!({ "base": base, "other": other, "ratio": row.ratio() }));
    }
    by_name
}

/// Returns the named workloads, or else those of the defaults that can run with these options.
fn select(options: &CompareOptions) -> Result<Vec<Workload>> {
    let obstacle = |workload: &Workload| {
        if workload.nodes == Nodes::Several && options.base.len().min(options.other.len()) < 2 {
            Some("several nodes of each broker")
        } else if workload.needs_pids() && options.base_pids.is_empty() {
            Some("--base-pids and --other-pids")
        } else if workload.figures == [Figure::Memory]
            && (options.rounds > 1 || options.names.first() != Some(workload))
        {
            Some("--rounds 1 and the first place, because a broker reuses freed memory")
        } else {
            None
        }
    };
    for workload in &options.names {
        if let Some(missing) = obstacle(workload) {
            bail!("the workload {} needs {missing}", workload.name);
        }
    }
    let mut workloads = if options.manual {
        catalog::MANUAL.to_vec()
    } else if options.names.is_empty() {
        // A broker may support no other protocol than AMQP 0-9-1.
        let is_amqp091 = |workload: &Workload| {
            let others = ["stream ", "amqp10", "pubsub ", "http "];
            !others
                .iter()
                .any(|other| workload.command.starts_with(other))
        };
        catalog::all().filter(is_amqp091).collect()
    } else {
        options.names.clone()
    };
    workloads.retain(|workload| obstacle(workload).is_none());
    Ok(workloads)
}

/// Runs all rounds of a workload. Failures are recorded in the exit `code`, where message loss takes
/// precedence.
fn alternate(
    workload: Workload,
    brokers: [Broker<'_>; 2],
    options: &CompareOptions,
    progress: &str,
    code: &mut u8,
) -> Vec<Row> {
    let settings = WorkloadSettings {
        seconds: options.seconds,
        warmup: options.warmup,
        durable_queues: options.durable_queues,
    };
    let mut rows: Vec<Row> = workload
        .figures
        .iter()
        .filter(|figure| **figure != Figure::Cpu || !options.base_pids.is_empty())
        .map(|&figure| Row {
            workload,
            figure,
            values: Default::default(),
        })
        .collect();
    for round in 1..=options.rounds {
        for (side, broker) in brokers.into_iter().enumerate() {
            eprint!(
                "{progress}, round {round}/{}, {}: ",
                options.rounds, broker.name
            );
            match record(workload.run(broker, &settings), side, &mut rows) {
                Ok(summary) => eprintln!("{summary}"),
                Err((failure, reason)) => {
                    eprintln!("failed: {reason}");
                    *code = if *code == EXIT_LOST {
                        EXIT_LOST
                    } else {
                        failure
                    };
                }
            }
        }
    }
    rows
}

/// Adds the values of a successful run to `rows`, and returns their summary. Returns an exit code and
/// the reason for a failed run.
fn record(
    result: Result<WorkloadResult>,
    side: usize,
    rows: &mut [Row],
) -> Result<String, (u8, String)> {
    let result = result.map_err(|error| (exit_code_of(&error), format!("{error:#}")))?;
    if result.lost_confirmed > 0 {
        return Err((
            EXIT_LOST,
            format!("{} confirmed messages lost", result.lost_confirmed),
        ));
    }
    if !result.errors.is_empty() {
        return Err((EXIT_FAILED, result.errors.join("; ")));
    }
    let mut summary = Vec::new();
    for row in rows {
        let label = row.figure.label();
        let Some(&(_, value)) = result
            .values
            .iter()
            .find(|(figure, _)| *figure == row.figure)
        else {
            let reason = format!("no {label}: the broker refused messages or delivered none");
            return Err((EXIT_FAILED, reason));
        };
        row.values[side].push(value);
        summary.push(format!("{} {label}", format_number(Some(value))));
    }
    Ok(summary.join("; "))
}

impl Row {
    /// Returns each broker's median, or its sum if the figure is a total.
    fn results(&self) -> [Option<f64>; 2] {
        self.values.clone().map(|mut values| {
            if self.figure.is_total() {
                values.into_iter().reduce(|sum, value| sum + value)
            } else {
                median(&mut values)
            }
        })
    }

    /// Returns the other broker's median as a multiple of the base's.
    fn ratio(&self) -> Option<f64> {
        let [base, other] = self.results();
        Some(other? / base.filter(|base| *base > 0.0)?)
    }

    fn json(&self) -> Value {
        let [base, other] = self.results();
        json!({
            "workload": self.workload.name,
            "title": self.workload.title,
            "figure": self.figure.label(),
            "less_is_better": self.figure.is_cost(),
            "is_count": self.figure.is_count(),
            "base": base,
            "other": other,
            "ratio": self.ratio(),
            "base_runs": self.values[0],
            "other_runs": self.values[1],
        })
    }
}

fn brokers_label(brokers: &[Target]) -> String {
    match brokers {
        [one] => one.label.clone(),
        [first, rest @ ..] => format!("{}+{}", first.label, rest.len()),
        [] => String::new(),
    }
}

fn line([name, figure, base, other, ratio]: [&str; 5]) -> String {
    format!("{name:<28}{figure:<42}{base:>18}{other:>18}{ratio:>10}")
}

fn format_number(value: Option<f64>) -> String {
    match value {
        None => "failed".to_owned(),
        Some(value) if value >= 100.0 => format!("{value:.0}"),
        Some(value) if value >= 1.0 => format!("{value:.2}"),
        Some(value) => format!("{value:.3}"),
    }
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

    fn selected(arguments: &str) -> Result<Vec<&'static str>> {
        use clap::Parser as _;
        let line = format!("warren-bench compare {arguments}");
        let cli = crate::cli::Cli::try_parse_from(line.split(' '))?;
        let crate::cli::Command::Compare(options) = cli.command else {
            panic!("expected the compare command")
        };
        Ok(select(&options)?.iter().map(|one| one.name).collect())
    }

    #[test]
    fn workloads_that_cannot_run_are_skipped_unless_named() {
        let single = "--base 127.0.0.1:1 --other 127.0.0.1:2";
        let names = selected(&format!("{single} --manual")).unwrap();
        assert!(names.contains(&"stream-replay-1k"));
        for name in ["idle", "replicated-1k-remote"] {
            assert!(!names.contains(&name));
            assert!(selected(&format!("{single} {name}")).is_err());
        }
        let clusters = "--base 127.0.0.1:1,127.0.0.1:2 --other 127.0.0.1:3,127.0.0.1:4";
        let names = selected(&format!("{clusters} --base-pids 1 --other-pids 2 --manual"));
        assert_eq!(names.unwrap().len(), catalog::MANUAL.len());
    }

    #[test]
    fn memory_is_measured_only_on_unused_brokers() {
        let brokers = "--base 127.0.0.1:1 --other 127.0.0.1:2 --base-pids 1 --other-pids 2";
        let runs = [
            "amqp10-idle idle",
            "idle amqp10-idle",
            "amqp10-idle --rounds 2",
        ];
        let allowed = runs.map(|run| selected(&format!("{brokers} {run}")).is_ok());
        assert_eq!(allowed, [true, false, false]);
    }

    #[test]
    fn failed_run_is_left_out_of_the_medians() {
        let (workload, figure) = (catalog::find("replicated-1k").unwrap(), Figure::Confirms);
        let mut rows = [Row {
            workload,
            figure,
            values: Default::default(),
        }];
        let mut run = |side, value, lost_confirmed| {
            let values = vec![(figure, value)];
            let result = WorkloadResult {
                values,
                lost_confirmed,
                errors: Vec::new(),
            };
            record(Ok(result), side, &mut rows)
                .err()
                .map(|(code, _)| code)
        };
        assert_eq!(
            [run(0, 10.0, 0), run(1, 30.0, 0), run(1, 900.0, 1)],
            [None, None, Some(EXIT_LOST)]
        );
        let expected = json!({ "base": 10.0, "other": 30.0, "ratio": 3.0 });
        assert_eq!(first_figures(&rows)["replicated-1k"], expected);
    }

    #[test]
    fn nacks_of_one_round_are_not_hidden_by_the_median() {
        let row = Row {
            workload: catalog::find("overload").unwrap(),
            figure: Figure::Nacks,
            values: [vec![0.0, 7.0, 0.0], Vec::new()],
        };
        assert_eq!(row.results(), [Some(7.0), None]);
    }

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

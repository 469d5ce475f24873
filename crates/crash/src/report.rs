//! The test report, as text or JSON: the faults, message counts, violations, and how long each kind
//! of fault stalled the clients of other nodes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::checker::{Counts, FindingClass, Findings, Stall, Verdict, percentile};
use crate::cli::ExpectedFailure;
use crate::history::{FaultKind, History, Micros};

/// The label under which overlapping faults are reported in place of their kind.
const OVERLAPPING: &str = "overlapping";

/// The accumulated results of all rounds.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of operations that the operator completed.
    pub operations: usize,
    seed: u64,
    /// Why network namespaces were not used, if they were not.
    loopback_reason: Option<String>,
    logs: Vec<PathBuf>,
    rounds: u32,
    load_time: Micros,
    counts: Counts,
    findings: Findings,
    faults: Vec<(FaultKind, usize)>,
    stalls: Vec<Stall>,
}

impl Report {
    /// Creates an empty report.
    pub fn new(seed: u64, loopback_reason: Option<String>, logs: Vec<PathBuf>) -> Self {
        Self {
            seed,
            loopback_reason,
            logs,
            ..Self::default()
        }
    }

    /// Adds the results of a round.
    pub fn add_round(&mut self, history: &History, verdict: Verdict) {
        self.rounds += 1;
        self.load_time += history.end - history.begin;
        let (total, round) = (&mut self.counts, verdict.counts);
        total.published += round.published;
        total.confirmed += round.confirmed;
        total.refused += round.refused;
        total.unknown += round.unknown;
        total.delivered += round.delivered;
        total.redelivered += round.redelivered;
        total.requeued += round.requeued;
        total.connections += round.connections;
        self.findings.merge(verdict.findings);
        self.faults
            .extend(history.faults.iter().map(|fault| (fault.kind, fault.node)));
        self.stalls.extend(verdict.stalls);
    }

    /// Returns the total number of violations.
    pub fn violations(&self) -> u64 {
        self.findings.violations()
    }

    /// Returns whether the run passed: it has no violations, or it has the expected ones.
    pub fn passed(&self, expected: Option<ExpectedFailure>) -> bool {
        match expected {
            None => self.violations() == 0,
            Some(ExpectedFailure::Any) => self.violations() > 0,
            Some(ExpectedFailure::Class(class)) => self.findings.of(class).violations > 0,
        }
    }

    /// Formats the report as text.
    pub fn text(&self, expected: Option<ExpectedFailure>) -> String {
        let mut out = String::new();
        // Writing to a string cannot fail.
        let _ = self.write(&mut out, expected);
        out
    }

    fn write(&self, out: &mut String, expected: Option<ExpectedFailure>) -> std::fmt::Result {
        let Counts {
            published,
            confirmed,
            refused,
            unknown,
            delivered,
            redelivered,
            requeued,
            connections,
        } = self.counts;
        writeln!(
            out,
            "\ncrash test, seed {}: {} rounds in {:.0} s, {} faults ({})",
            self.seed,
            self.rounds,
            self.load_time as f64 / 1e6,
            self.faults.len(),
            self.kinds()
        )?;
        if self.operations > 0 {
            writeln!(out, "the operator completed {} operations", self.operations)?;
        }
        if let Some(reason) = &self.loopback_reason {
            writeln!(out, "nodes on loopback, no partitions: {reason}")?;
        }
        writeln!(
            out,
            "published {published}: confirmed {confirmed}, nacked {refused}, unconfirmed {unknown}"
        )?;
        writeln!(
            out,
            "delivered {delivered}: redelivered {redelivered}, requeued {requeued}; {connections} connections\n"
        )?;
        writeln!(out, "{:22}{:>10}{:>10}", "", "violations", "tolerated")?;
        for class in FindingClass::ALL {
            let tally = self.findings.of(class);
            let (violations, tolerated) = (tally.violations, tally.tolerated);
            writeln!(out, "{:22}{violations:>10}{tolerated:>10}", class.name())?;
        }
        writeln!(
            out,
            "(tolerated: observed by a client whose own node was faulted)"
        )?;
        for class in FindingClass::ALL {
            for (at, description) in &self.findings.of(class).examples {
                writeln!(
                    out,
                    "  {} at {:.3} s: {description}",
                    class.name(),
                    *at as f64 / 1e6
                )?;
            }
        }
        self.write_stalls(out)?;
        let passed = self.passed(expected);
        writeln!(
            out,
            "\n{}",
            match (expected, passed) {
                (None, true) => "no violations".to_owned(),
                (None, false) => format!("{} violations", self.violations()),
                (Some(_), true) => format!("{} violations, as expected", self.violations()),
                (Some(_), false) => "the expected violations did not occur".to_owned(),
            }
        )?;
        if self.violations() > 0 {
            for log in &self.logs {
                writeln!(out, "log: {}", log.display())?;
            }
        }
        Ok(())
    }

    fn kinds(&self) -> String {
        let count = |kind| {
            self.faults
                .iter()
                .filter(|(other, _)| *other == kind)
                .count()
        };
        FaultKind::ALL
            .map(|kind| format!("{} {}", kind.name(), count(kind)))
            .join(", ")
    }

    fn write_stalls(&self, out: &mut String) -> std::fmt::Result {
        if self.stalls.is_empty() {
            return Ok(());
        }
        writeln!(
            out,
            "\n{:12}{:>7}{:>30}{:>30}",
            "stall in ms,", "", "until confirms resume", "slowest confirm"
        )?;
        writeln!(
            out,
            "{:12}{:>7}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}",
            "other nodes", "faults", "p50", "p99", "max", "p50", "p99", "max"
        )?;
        for (kind, mut times) in self.times() {
            write!(out, "{kind:12}{:>7}", times.faults)?;
            for values in [&mut times.flow, &mut times.slowest] {
                for percent in [50, 99, 100] {
                    let text = percentile(values, percent)
                        .map_or("-".to_owned(), |value| format!("{:.1}", value as f64 / 1e3));
                    write!(out, "{text:>10}")?;
                }
            }
            writeln!(out)?;
        }
        Ok(())
    }

    fn times(&self) -> BTreeMap<&'static str, StallTimes> {
        let mut kinds: BTreeMap<&'static str, StallTimes> = BTreeMap::new();
        for stall in &self.stalls {
            let kind = if stall.overlapping {
                OVERLAPPING
            } else {
                stall.kind.name()
            };
            let times = kinds.entry(kind).or_default();
            times.flow.extend(stall.flow);
            times.slowest.extend(stall.slowest);
            times.faults += 1;
        }
        kinds
    }

    /// Formats the report as JSON.
    pub fn json(&self, expected: Option<ExpectedFailure>) -> Value {
        let classes: serde_json::Map<String, Value> = FindingClass::ALL
            .into_iter()
            .map(|class| {
                let tally = self.findings.of(class);
                let examples: Vec<Value> = tally
                    .examples
                    .iter()
                    .map(|(at, description)| json!({"at_us": at, "what": description}))
                    .collect();
                let value = json!({"violations": tally.violations, "excused": tally.tolerated, "examples": examples});
                (class.name().to_owned(), value)
            })
            .collect();
        let stalls: serde_json::Map<String, Value> = self
            .times()
            .into_iter()
            .map(|(kind, mut times)| {
                let figures = |values: &mut Vec<Micros>| {
                    json!({"p50": percentile(values, 50), "p99": percentile(values, 99), "max": percentile(values, 100)})
                };
                let value = json!({
                    "faults": times.faults,
                    "flow_us": figures(&mut times.flow),
                    "slowest_confirm_us": figures(&mut times.slowest),
                });
                (kind.to_owned(), value)
            })
            .collect();
        let counts = &self.counts;
        json!({
            "seed": self.seed,
            "operations": self.operations,
            "good": self.passed(expected),
            "violations": self.violations(),
            "namespaces": self.loopback_reason.is_none(),
            "rounds": self.rounds,
            "loaded_us": self.load_time,
            "faults": FaultKind::ALL.map(|kind| {
                json!({"kind": kind.name(), "count": self.faults.iter().filter(|(other, _)| *other == kind).count()})
            }),
            "published": counts.published,
            "confirmed": counts.confirmed,
            "refused": counts.refused,
            "unanswered": counts.unknown,
            "delivered": counts.delivered,
            "redelivered": counts.redelivered,
            "requeued": counts.requeued,
            "connections": counts.connections,
            "classes": classes,
            "stalls": stalls,
            "logs": if self.violations() > 0 { self.logs.iter().map(|log| log.display().to_string()).collect() } else { Vec::new() },
        })
    }
}

/// The stall measurements for one kind of fault.
#[derive(Debug, Default)]
struct StallTimes {
    faults: usize,
    flow: Vec<Micros>,
    slowest: Vec<Micros>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(classes: &[FindingClass]) -> Report {
        let mut verdict = Verdict::default();
        for class in classes {
            verdict
                .findings
                .add(*class, false, 1_500_000, || "message 7".to_owned());
        }
        verdict.stalls = vec![Stall {
            kind: FaultKind::Kill,
            overlapping: false,
            flow: Some(480_000),
            slowest: Some(500_000),
        }];
        let mut report = Report::new(5, None, vec![PathBuf::from("node1.log")]);
        report.add_round(&History::default(), verdict);
        report
    }

    #[test]
    fn violation_fails_run_unless_expected() {
        assert!(report(&[]).passed(None));
        assert!(!report(&[]).passed(Some(ExpectedFailure::Any)));
        let lost = report(&[FindingClass::Lost]);
        assert!(!lost.passed(None));
        assert!(lost.passed(Some(ExpectedFailure::Any)));
        assert!(lost.passed(Some(ExpectedFailure::Class(FindingClass::Lost))));
        assert!(!lost.passed(Some(ExpectedFailure::Class(FindingClass::Phantom))));
    }

    #[test]
    fn text_and_json_include_violations_and_logs() {
        let text = report(&[FindingClass::Lost]).text(None);
        for part in [
            "lost at 1.500 s: message 7",
            "480.0",
            "1 violations",
            "log: node1.log",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
        let json = report(&[FindingClass::Lost]).json(None);
        assert_eq!(json["classes"]["lost"]["violations"], 1);
        assert_eq!(json["stalls"]["kill"]["flow_us"]["p99"], 480_000);
        assert_eq!(json["good"], false);
        assert!(!report(&[]).text(None).contains("log: "));
    }
}

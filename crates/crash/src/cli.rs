//! Command-line options of the crash test.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use clap::{Parser, ValueEnum};

use crate::checker::FindingClass;
use crate::history::FaultKind;

/// Run three real nodes under load and faults, and account for every message.
#[derive(Debug, Clone, Parser)]
#[command(name = "warren-crash", version, after_help = HELP)]
pub struct Cli {
    /// Path of the warren binary.
    #[arg(long, value_name = "PATH")]
    pub warren: PathBuf,
    /// Directory with ca.pem, and nodeN.pem and nodeN.key for three nodes, or five with --operator.
    #[arg(long, value_name = "DIR")]
    pub certificates: PathBuf,
    /// Directory for the nodes' data and logs. It is emptied at the start and kept if there are
    /// violations.
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Duration of load and faults in minutes; fractions are allowed.
    #[arg(long, default_value = "2", value_parser = minutes)]
    pub minutes: Duration,
    /// Seed for faults, operations, routes and message sizes [default: random, and printed]. It
    /// does not control process scheduling.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Fault kinds to inject, or none.
    #[arg(long, value_name = "KIND,…", default_value = "kill,stop,partition,restart", value_parser = kinds)]
    pub kinds: Kinds,
    /// Also join, drain, revive, forget, replace and restart nodes, and change replica counts, pins
    /// and the number of shards.
    #[arg(long)]
    pub operator: bool,
    /// Approximate seconds between recovery from one fault and the next fault.
    #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = seconds)]
    pub interval: Duration,
    /// Total messages per second across all publishers.
    #[arg(long, default_value_t = 3000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub rate: u32,
    /// Report any wait longer than SECONDS as a hang.
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = seconds)]
    pub hang_limit: Duration,
    /// Also write the report to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Succeed only if violations are found, optionally of one class. Use this to test a server
    /// with a mutant.
    #[arg(
        long,
        value_name = "CLASS",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "any",
        value_parser = expected
    )]
    pub expect_failure: Option<ExpectedFailure>,
    /// Run the nodes on loopback instead of in network namespaces. This disables partitions.
    #[arg(long)]
    pub loopback: bool,
    /// Set internally when the program re-executes itself inside its namespaces.
    #[arg(long, hide = true)]
    pub inside: bool,
}

const HELP: &str = "Example: warren-crash --warren target/release/warren --certificates cluster-config/certificates --data-dir target/crash --minutes 0.5\n`cargo xtask test crash` builds the binaries and runs this for you.\n\nThe nodes run in their own network and process namespaces, so nothing is left behind however the program exits.\nWithout permission to create namespaces, the nodes run on loopback without partitions, and the report says so.\n\nExit codes: 0 no violations, 1 violations (reversed by --expect-failure), 2 the test could not run.";

/// The fault kinds selected by `--kinds`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kinds(pub Vec<FaultKind>);

/// The violation that `--expect-failure` requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedFailure {
    /// Any violation.
    Any,
    /// A violation of this class.
    Class(FindingClass),
}

fn minutes(text: &str) -> Result<Duration> {
    parse_duration(text, 60.0, 24.0 * 3600.0)
}

fn seconds(text: &str) -> Result<Duration> {
    parse_duration(text, 1.0, 3600.0)
}

fn parse_duration(text: &str, unit: f64, max_seconds: f64) -> Result<Duration> {
    let seconds = text.parse::<f64>()? * unit;
    ensure!(
        seconds > 0.0 && seconds <= max_seconds,
        "must be greater than 0 and at most {}",
        max_seconds / unit
    );
    Ok(Duration::from_secs_f64(seconds))
}

fn kinds(text: &str) -> Result<Kinds> {
    if text == "none" {
        return Ok(Kinds(Vec::new()));
    }
    let kind = |word: &str| {
        FaultKind::from_str(word, false).map_err(|_| {
            anyhow!("unknown fault kind '{word}'; expected kill, stop, partition or restart")
        })
    };
    Ok(Kinds(text.split(',').map(kind).collect::<Result<_>>()?))
}

fn expected(text: &str) -> Result<ExpectedFailure> {
    if text == "any" {
        return Ok(ExpectedFailure::Any);
    }
    FindingClass::from_str(text, false)
        .map(ExpectedFailure::Class)
        .map_err(|_| {
            let names = FindingClass::ALL.map(FindingClass::name).join(", ");
            anyhow!("unknown class '{text}'; expected one of: any, {names}")
        })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    fn parse(more: &[&str]) -> Result<Cli, clap::Error> {
        let base = [
            "warren-crash",
            "--warren",
            "w",
            "--certificates",
            "c",
            "--data-dir",
            "d",
        ];
        Cli::try_parse_from(base.iter().chain(more))
    }

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn minutes_accepts_fractions_within_range() {
        assert_eq!(
            parse(&["--minutes", "0.5"]).unwrap().minutes,
            Duration::from_secs(30)
        );
        for bad in ["0", "-1", "x", "1e9"] {
            assert!(parse(&["--minutes", bad]).is_err(), "{bad}");
        }
    }

    #[test]
    fn kinds_parses_comma_separated_list() {
        let kinds = parse(&["--kinds", "kill,stop"]).unwrap().kinds;
        assert_eq!(kinds, Kinds(vec![FaultKind::Kill, FaultKind::Stop]));
        assert_eq!(parse(&["--kinds", "none"]).unwrap().kinds, Kinds(vec![]));
        assert_eq!(parse(&[]).unwrap().kinds, Kinds(FaultKind::ALL.to_vec()));
        assert!(parse(&["--kinds", "kill,flood"]).is_err());
    }

    #[test]
    fn expect_failure_accepts_optional_class() {
        let expected = |word| parse(&[word]).unwrap().expect_failure;
        assert_eq!(expected("--expect-failure"), Some(ExpectedFailure::Any));
        assert_eq!(
            expected("--expect-failure=lost"),
            Some(ExpectedFailure::Class(FindingClass::Lost))
        );
        assert!(parse(&["--expect-failure=ghosts"]).is_err());
        assert_eq!(parse(&[]).unwrap().expect_failure, None);
    }
}

//! The crash steps: build `warren-crash` and run it against the release server, another server
//! binary, or a server with a mutant.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::background::in_network_namespace;
use super::skips;
use crate::repository::Repository;
use crate::run;
use crate::system_packages::{self, Requirement};

/// Options of the crash step.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Options of the crash step")]
pub struct Options {
    /// Duration of load and faults in minutes; fractions are allowed.
    #[arg(long, default_value = "2")]
    minutes: String,
    /// Seed for the faults and operations [default: random, and printed].
    #[arg(long)]
    seed: Option<u64>,
    /// Fault kinds: any of kill, stop, partition and restart, or none.
    #[arg(long, value_name = "KIND,…")]
    kinds: Option<String>,
    /// Inject only faults, on three fixed nodes.
    #[arg(long)]
    no_operator: bool,
    /// Approximate seconds between recovery from one fault and the next fault.
    #[arg(long, value_name = "SECONDS")]
    interval: Option<String>,
    /// Total messages per second across all publishers.
    #[arg(long)]
    rate: Option<String>,
    /// Test this warren binary instead of the release build.
    #[arg(long, value_name = "PATH")]
    warren: Option<PathBuf>,
    /// Directory for the nodes' data and logs [default: target/crash].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Also write the report to FILE as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Succeed only if violations are found, optionally of one class (such as lost). Use this to
    /// test a server with a mutant.
    #[arg(long, value_name = "CLASS", num_args = 0..=1, require_equals = true, default_missing_value = "any")]
    expect_failure: Option<String>,
}

/// The mutant that the crash test must detect, and the class of violation that it causes.
const MUTANT: (&str, &str) = ("confirm-before-commit", "lost");

/// Builds the release binaries and runs the crash test.
pub fn run(repository: &Repository, options: &Options) -> Result<()> {
    repository.build()?;

    // Paths on the command line are relative to where the user is, which need not be the checkout's
    // root.
    let built = repository.binaries.join("warren");
    let data = repository.target().join("crash");
    let mut crash = crash_command(
        repository,
        options.warren.as_ref().unwrap_or(&built),
        options.data_dir.as_ref().unwrap_or(&data),
    )?;
    crash.args(["--minutes", &options.minutes]);
    if !options.no_operator {
        crash.arg("--operator");
    }
    if let Some(seed) = options.seed {
        crash.args(["--seed", &seed.to_string()]);
    }
    for (name, value) in [
        ("--kinds", &options.kinds),
        ("--interval", &options.interval),
        ("--rate", &options.rate),
    ] {
        if let Some(value) = value {
            crash.args([name, value]);
        }
    }
    if let Some(path) = &options.json {
        crash.arg("--json").arg(path);
    }
    if let Some(class) = &options.expect_failure {
        crash.arg(format!("--expect-failure={class}"));
    }
    run::execute(&mut crash)
}

/// Builds the release binaries and runs the crash test with fixed arguments.
pub fn run_with(repository: &Repository, arguments: &[&str]) -> Result<()> {
    repository.build()?;
    let server = repository.binaries.join("warren");
    let mut crash = crash_command(repository, &server, &repository.target().join("crash"))?;
    run::execute(crash.args(arguments))
}

/// Runs the crash test against a mutant that loses confirmed messages when its node is killed.
/// Succeeds only if the test reports the loss.
pub fn check_detects_mutant(repository: &Repository) -> Result<()> {
    let (mutant, class) = MUTANT;
    repository.build()?;
    let server = repository.build_test_binary("warren-with-mutants")?;
    let mut crash = crash_command(repository, &server, &repository.target().join("crash"))?;
    crash
        .env("WARREN_MUTANT", mutant)
        .args(["--minutes", "0.7", "--kinds", "kill", "--interval", "1.5"])
        .arg(format!("--expect-failure={class}"));
    run::execute(&mut crash)
}

/// Returns the `warren-crash` command for the server binary `warren` and the data directory `data`.
fn crash_command(repository: &Repository, warren: &Path, data: &Path) -> Result<Command> {
    system_packages::install_if_permitted(&[
        Requirement::program("ip", "iproute2", "ip, for the nodes' networks"),
        Requirement::program("unshare", "util-linux", "unshare, for the nodes' networks"),
    ])?;
    if in_network_namespace(&Command::new("true")).is_none() {
        skips::record(repository, "partitions need network namespaces")?;
    }
    let directory = repository.cluster_config().join("certificates");
    let names: Vec<String> = (1..=5).map(|number| format!("node{number}")).collect();
    warren_certificates::ensure(&directory, &names, &[])?;
    let mut crash = Command::new(repository.binaries.join("warren-crash"));
    crash
        .arg("--warren")
        .arg(warren)
        .arg("--certificates")
        .arg(directory)
        .arg("--data-dir")
        .arg(data);
    Ok(crash)
}

//! `warrenctl routing test`: runs the routing tests of a definitions file without a broker.

use std::path::PathBuf;

use serde_json::json;
use warren_definitions::routing_tests::{self, Report};

use super::route_tree;
use crate::cli::Format;
use crate::commands::definitions::file::DefinitionsFile;
use crate::failure::Failure;
use crate::output::{self, cell_of};

/// Arguments of `routing test`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Definitions file in JSON or YAML; - for standard input.
    file: PathBuf,
    /// Virtual host of the entries that name none.
    #[arg(long)]
    vhost: Option<String>,
}

/// Runs `routing test`.
pub fn run(options: &Options, format: Format) -> Result<(), Failure> {
    let file = DefinitionsFile::read(Some(&options.file))?;
    let report = run_tests(&file, options.vhost.as_deref())?;
    let has_passed = report.failures.is_empty();
    // A misspelled list must not pass in CI.
    if has_passed && report.passed == 0 {
        return Err(Failure::Data(format!(
            "{} has no {}",
            file.name,
            routing_tests::LIST
        )));
    }
    output::print(format, &json!(report), || {
        let text = explain(&file, &report, format == Format::Wide);
        match has_passed {
            true => format!("{text}{}\n", report.summary()),
            false => text,
        }
    })?;
    outcome(&file, &report).map(drop)
}

/// Returns the number of the file's tests, or explains their failures on standard error.
pub fn require_passing(file: &DefinitionsFile, vhost: Option<&str>) -> Result<usize, Failure> {
    let report = run_tests(file, vhost)?;
    if !report.failures.is_empty() {
        output::write_status(explain(file, &report, false).trim_end());
    }
    outcome(file, &report)
}

fn run_tests(file: &DefinitionsFile, vhost: Option<&str>) -> Result<Report, Failure> {
    let Some(lists) = file.json.as_object() else {
        return Ok(Report::default());
    };
    routing_tests::run(lists, &file.tests, vhost)
        .map_err(|error| file.locate(Failure::Data(format!("{}: {error}", file.name))))
}

fn outcome(file: &DefinitionsFile, report: &Report) -> Result<usize, Failure> {
    match report.failures.is_empty() {
        true => Ok(report.passed),
        false => Err(Failure::Data(format!(
            "{}: {}",
            file.name,
            report.summary()
        ))),
    }
}

fn explain(file: &DefinitionsFile, report: &Report, is_wide: bool) -> String {
    let skipped = report
        .skipped_bindings
        .iter()
        .map(|note| format!("Not tested: {}\n", cell_of(note)));
    let failures = report.failures.iter().map(|failure| {
        let tree = route_tree::format_steps(
            &failure.vhost,
            &failure.routing_key,
            &failure.steps,
            &[],
            is_wide,
        );
        format!("FAILED {}\n{tree}", cell_of(&failure.to_string()))
    });
    file.with_lines(&skipped.chain(failures).collect::<String>())
}

//! `warrenctl doctor`: prints the problems that a node finds in the cluster, with their remedies.
//!
//! The node computes the findings, so the management UI shows the same ones.

use std::time::Duration;

use clap::ValueEnum;
use warren_api_types::doctor::{self, Diagnosis, Finding};

use super::Context;
use crate::cli::Format;
use crate::client::{Method, Request, Typed};
use crate::failure::Failure;
use crate::output;

const PATH: &str = "/api/doctor";
const COLUMNS: [&str; 8] = [
    "severity", "check", "vhost", "queue", "exchange", "node", "summary", "remedy",
];
/// The node waits for hung peers and then examines every queue, which takes longer than other
/// reads.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Arguments of `warrenctl doctor`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exits with 69 if it finds a problem or cannot reach the node.

Example: warrenctl doctor --fail-on error --ignore default-credentials"
)]
pub struct Options {
    /// Examine only the queues and exchanges of this virtual host, in addition to the nodes.
    #[arg(long)]
    vhost: Option<String>,
    /// Omit the findings of these checks.
    #[arg(long, value_delimiter = ',', value_name = "CHECK,…")]
    ignore: Vec<String>,
    /// Lowest severity that causes a non-zero exit code.
    #[arg(long, value_enum, default_value_t = Severity::Warning, value_name = "SEVERITY")]
    fail_on: Severity,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Severity {
    Warning,
    Error,
}

/// Runs `warrenctl doctor`.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    let Typed { body, mut json } = fetch(context, options)?;
    let Diagnosis {
        mut findings,
        partial,
    } = body;
    let is_shown = |finding: &Finding| !options.ignore.contains(&finding.check);
    if let Some(received) = json["findings"].as_array_mut() {
        let mut shown = findings.iter().map(is_shown);
        received.retain(|_| shown.next() == Some(true));
    }
    findings.retain(is_shown);
    if context.format == Format::Csv || !context.columns.is_empty() {
        context.print_list(&json["findings"], PATH, &COLUMNS)?;
    } else {
        output::print(context.format, &json, || match findings.is_empty() {
            true => "No problems found.\n".to_owned(),
            false => format_findings(&findings),
        })?;
    }
    if partial {
        context.print_status(
            "part of the cluster could not be examined, so there may be more problems",
        );
    }

    let errors = findings
        .iter()
        .filter(|finding| finding.severity == doctor::Severity::Error)
        .count();
    let warnings = findings.len() - errors;
    if errors == 0 && (warnings == 0 || options.fail_on == Severity::Error) {
        return Ok(());
    }
    Err(Failure::Unhealthy(format!(
        "found {} and {}",
        output::count(errors, "error"),
        output::count(warnings, "warning")
    )))
}

fn fetch(context: &Context, options: &Options) -> Result<Typed<Diagnosis>, Failure> {
    let query: Vec<_> = options
        .vhost
        .iter()
        .map(|v| ("vhost", v.as_str()))
        .collect();
    context.client.send_typed(&Request {
        query: &query,
        timeout: Some(RESPONSE_TIMEOUT),
        ..Request::new(Method::Get, PATH)
    })
}

/// Formats findings as paragraphs, separated by blank lines.
pub fn format_findings(findings: &[Finding]) -> String {
    let paragraph = |finding: &Finding| {
        let [check, summary, remedy] =
            [&finding.check, &finding.summary, &finding.remedy].map(output::cell_of);
        format!(
            "{} {check}\n{}{}",
            output::cell_of(&finding.severity).to_uppercase(),
            output::wrap("  ", &summary),
            output::wrap("  Fix: ", &remedy)
        )
    };
    let paragraphs: Vec<String> = findings.iter().map(paragraph).collect();
    paragraphs.join("\n")
}

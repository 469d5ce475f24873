//! `warrenctl doctor`: prints the problems that a node finds in the cluster, with their remedies.
//!
//! The node computes the findings, so the management UI shows the same ones.

use std::time::Duration;

use clap::ValueEnum;
use serde_json::Value;

use super::{Context, listing};
use crate::cli::Format;
use crate::client::{Method, Request};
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
    let mut response = fetch(context, options)?;
    let mut findings = listing::rows(&response["findings"], PATH)?.to_vec();
    findings.retain(|finding| {
        !options
            .ignore
            .iter()
            .any(|check| finding["check"] == **check)
    });
    response["findings"] = findings.clone().into();
    if context.format == Format::Csv || !context.columns.is_empty() {
        context.print_list(&response["findings"], PATH, &COLUMNS)?;
    } else {
        output::print(context.format, &response, || match findings.is_empty() {
            true => "No problems found.\n".to_owned(),
            false => format_findings(&findings),
        })?;
    }
    if response["partial"] == true {
        context.print_status(
            "part of the cluster could not be examined, so there may be more problems",
        );
    }

    let errors = findings.iter().filter(|f| f["severity"] == "error").count();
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

fn fetch(context: &Context, options: &Options) -> Result<Value, Failure> {
    let query: Vec<_> = options
        .vhost
        .iter()
        .map(|v| ("vhost", v.as_str()))
        .collect();
    let response = context.client.send_raw(&Request {
        query: &query,
        timeout: Some(RESPONSE_TIMEOUT),
        ..Request::new(Method::Get, PATH)
    })?;
    if response.status == 404 && options.vhost.is_none() {
        return Err(Failure::Protocol(format!(
            "the node has no {PATH}; if it runs an older release, use `warrenctl cluster health`"
        )));
    }
    context.client.parse_response(response)
}

/// Formats findings as paragraphs, separated by blank lines.
pub fn format_findings(findings: &[Value]) -> String {
    let paragraph = |finding: &Value| {
        let [severity, check, summary, remedy] =
            ["severity", "check", "summary", "remedy"].map(|field| output::cell(&finding[field]));
        format!(
            "{} {check}\n{}{}",
            severity.to_uppercase(),
            output::wrap("  ", &summary),
            output::wrap("  Fix: ", &remedy)
        )
    };
    let paragraphs: Vec<String> = findings.iter().map(paragraph).collect();
    paragraphs.join("\n")
}

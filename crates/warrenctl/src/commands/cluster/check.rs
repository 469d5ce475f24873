//! `warrenctl check`: runs one of the node's health checks. A failed check exits with code 69.

use serde::de::DeserializeOwned;
use warren_api_types::doctor::CheckResult;

use crate::client::{ApiResponse, Client, Method, Request, Typed, segment};
use crate::commands::{Context, arguments};
use crate::failure::Failure;

/// Arguments of `warrenctl check`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Checks: alarms, local-alarms, certificate-expiration N days|weeks|months|years, port-listener PORT, protocol-listener NAME, virtual-hosts, links, \
node-is-quorum-critical, ready-to-serve-clients, is-in-service, metadata-store initialized, reached-target-cluster-size, \
quorum-queues-without-elected-leaders all-vhosts|vhost NAME.

Example: warrenctl check certificate-expiration 4 weeks"
)]
pub struct Options {
    /// Name of the check, followed by its arguments.
    #[arg(required = true)]
    check: Vec<String>,
}

impl Options {
    /// Creates the options for a check that takes no arguments.
    pub fn named(check: &str) -> Self {
        Self {
            check: vec![check.to_owned()],
        }
    }
}

/// Runs the check.
pub fn run(context: &Context, Options { check }: &Options) -> Result<(), Failure> {
    validate_check(check)?;
    context.client.require_one_address()?;
    let parts: Vec<String> = check.iter().map(|part| segment(part)).collect();
    let path = format!("/api/health/checks/{}", parts.join("/"));
    let response = context.client.send_raw(&Request::new(Method::Get, &path))?;
    let failed = failure_of::<()>(&response, &path).filter(|result| result.status == "failed");
    let Some(failed) = failed else {
        return context.print_object(&context.client.parse_response(response)?);
    };
    context.print_object(&failed.json)?;
    let reason = failed.reason.as_deref().unwrap_or("no reason given");
    Err(Failure::Unhealthy(format!("health check failed: {reason}")))
}

/// Returns the result of a health check, whether it passed or failed.
pub fn fetch<D: DeserializeOwned>(client: &Client, path: &str) -> Result<CheckResult<D>, Failure> {
    let response = client.send_raw(&Request::new(Method::Get, path))?;
    match failure_of(&response, path) {
        Some(failed) => Ok(failed.body),
        None => Ok(Typed::parse(client.parse_response(response)?, path)?.body),
    }
}

/// Returns the result of a failed check. A node that cannot run the check also responds with 503.
fn failure_of<D: DeserializeOwned>(
    response: &ApiResponse,
    path: &str,
) -> Option<Typed<CheckResult<D>>> {
    let json = serde_json::from_str(&response.text).ok();
    Typed::parse(json.filter(|_| response.status == 503)?, path).ok()
}

/// All checks, as (name, minimum argument count, maximum argument count, argument usage).
const CHECKS: [(&str, usize, usize, &str); 15] = [
    ("alarms", 0, 0, ""),
    ("local-alarms", 0, 0, ""),
    ("certificate-expiration", 2, 2, "N days|weeks|months|years"),
    ("port-listener", 1, 1, "PORT"),
    ("protocol-listener", 1, 1, "NAME"),
    ("virtual-hosts", 0, 0, ""),
    ("links", 0, 0, ""),
    ("node-is-quorum-critical", 0, 0, ""),
    ("node-is-mirror-sync-critical", 0, 0, ""),
    ("below-node-connection-limit", 0, 0, ""),
    ("ready-to-serve-clients", 0, 0, ""),
    ("is-in-service", 0, 0, ""),
    ("metadata-store", 1, 2, "initialized [with-data]"),
    ("reached-target-cluster-size", 0, 0, ""),
    (
        "quorum-queues-without-elected-leaders",
        1,
        4,
        "all-vhosts|vhost NAME [pattern PATTERN]",
    ),
];

/// Rejects an unknown check or a wrong number of arguments, before any request is sent.
fn validate_check(check: &[String]) -> Result<(), Failure> {
    let name = check.first().map(String::as_str).unwrap_or_default();
    let Some((_, min_args, max_args, usage)) =
        CHECKS.iter().find(|(candidate, ..)| *candidate == name)
    else {
        let tip = arguments::closest(name, CHECKS.iter().map(|(candidate, ..)| *candidate));
        let tip = tip.map_or_else(String::new, |near| format!("; did you mean '{near}'?"));
        return Err(Failure::Usage(format!(
            "unknown check '{name}'{tip}; see `warrenctl check --help`"
        )));
    };
    if (*min_args..=*max_args).contains(&(check.len() - 1)) {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "usage: warrenctl check {}",
        format!("{name} {usage}").trim_end()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_check_is_rejected_locally() {
        let validate = |text: &str| {
            let words: Vec<String> = text.split(' ').map(str::to_owned).collect();
            validate_check(&words).map_err(|failure| failure.to_string())
        };
        for good in [
            "alarms",
            "certificate-expiration 4 weeks",
            "metadata-store initialized",
            "metadata-store initialized with-data",
            "quorum-queues-without-elected-leaders vhost / pattern ^q",
        ] {
            assert_eq!(validate(good), Ok(()), "{good}");
        }
        let unknown = validate("alarm").err().unwrap_or_default();
        assert!(unknown.contains("did you mean 'alarms'?"), "{unknown}");
        let missing_argument = validate("port-listener").err().unwrap_or_default();
        assert!(
            missing_argument.contains("check port-listener PORT"),
            "{missing_argument}"
        );
        assert!(validate("alarms now").is_err() && validate("xyz").is_err());
    }
}

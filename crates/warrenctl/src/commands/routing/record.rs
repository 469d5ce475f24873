//! `warrenctl routing record`: writes real traffic as routing tests.

use serde_json::json;
use warren_api_types::traffic::{RecordedRouting, RecordedTest};
use warren_definitions::routing_tests::LIST;

use super::Context;
use crate::client::segment;
use crate::commands::definitions::yaml::quote;
use crate::failure::Failure;
use crate::output::{self, cell_of};

/// Arguments of `routing record`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// Record only the keys that were published to this exchange.
    #[arg(long)]
    exchange: Option<String>,
}

/// Runs `routing record`.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    let path = format!("/api/routing/record/{}", segment(&options.vhost));
    let query = Vec::from_iter(options.exchange.as_deref().map(|name| ("exchange", name)));
    let recorded = context.client.get_typed::<RecordedRouting>(&path, &query)?;
    let tests = &recorded.routing_tests;
    context.print_text(&json!({LIST: tests}), || to_yaml(tests))?;
    for note in &recorded.not_judged {
        output::write_status(&format!("not recorded: {}", cell_of(note)));
    }
    Ok(())
}

fn to_yaml(tests: &[RecordedTest]) -> String {
    let lines = tests.iter().map(|test| {
        let queues = Vec::from_iter(test.queues.iter().map(|name| quote(name))).join(", ");
        let (exchange, key) = (quote(&test.exchange), quote(&test.routing_key));
        format!("  - {{exchange: {exchange}, routing_key: {key}, queues: [{queues}]}}\n")
    });
    match tests {
        [] => format!("{LIST}: []\n"),
        _ => format!("{LIST}:\n{}", lines.collect::<String>()),
    }
}

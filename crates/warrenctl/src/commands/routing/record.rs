//! `warrenctl routing record`: writes real traffic as routing tests.

use std::collections::BTreeMap;

use serde_json::json;
use serde_saphyr::FlowMap;
use warren_api_types::traffic::RecordedRouting;
use warren_definitions::routing_tests::LIST;

use super::Context;
use crate::client::segment;
use crate::commands::definitions::yaml;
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
    let one_per_line = Vec::from_iter(tests.iter().map(FlowMap));
    let text = yaml::format(&BTreeMap::from([(LIST, one_per_line)]))?;
    context.print_text(&json!({LIST: tests}), || text)?;
    for note in &recorded.not_judged {
        output::write_status(&format!("not recorded: {}", cell_of(note)));
    }
    Ok(())
}

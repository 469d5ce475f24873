//! `warrenctl log level`: shows or changes the log level of running nodes.

use clap::ValueEnum;
use serde_json::{Value, json};

use crate::client::{Method, segment};
use crate::commands::{Context, listing};
use crate::failure::Failure;

/// Arguments of `log level`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The new level, which lasts until a node restarts. Omit it to show the current levels.
    #[arg(ignore_case = true)]
    level: Option<Level>,
    /// Only this node, instead of all running nodes.
    #[arg(long)]
    node: Option<String>,
}

impl Options {
    /// Returns whether the command changes the level instead of showing it.
    pub fn sets_level(&self) -> bool {
        self.level.is_some()
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Level {
    Error,
    #[value(alias = "warning")]
    Warn,
    Info,
    Debug,
    Trace,
}

/// Runs `log level`.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    let nodes = match &options.node {
        Some(name) => json!([context
            .client
            .get(&format!("/api/nodes/{}", segment(name)), &[])?]),
        None => context.client.get("/api/nodes", &[])?,
    };
    let nodes = listing::rows(&nodes, "/api/nodes")?;
    let Some(level) = options.level.and_then(|level| level.to_possible_value()) else {
        let row = |node: &Value| json!({"name": node["name"], "log_level": node["log_level"]});
        let rows = nodes.iter().map(row).collect();
        return context.print_list(&rows, "/api/nodes", &["name", "log_level"]);
    };
    let (level, mut result) = (level.get_name(), Ok(()));
    for node in nodes {
        let name = node["name"].as_str().unwrap_or_default();
        // The node at --url reports its level even while the cluster has marked it down.
        if options.node.is_none() && node["running"] != true && node["log_level"].is_null() {
            context.print_status(&format!("skipped node '{name}': it is not running"));
            continue;
        }
        let path = format!("/api/nodes/{}/log-level", segment(name));
        let done = format!("log level of node '{name}' set to {level}");
        let body = json!({"level": level});
        // One node's failure must not leave the remaining nodes unchanged.
        result = result.and(context.send_change(Method::Put, &path, Some(&body), &done));
    }
    result
}

//! `warrenctl ring`: the placement ring that says which node prefers which shards.

use std::time::Duration;

use clap::Subcommand;
use serde_json::Value;

use super::{Context, cluster, listing};
use crate::client::Method;
use crate::failure::Failure;
use crate::output::{self, Table};

const MEMBER_COLUMNS: [&str; 6] = [
    "name",
    "node",
    "up",
    "incarnation",
    "shards_owned",
    "address",
];

const MOVE_COLUMNS: [&str; 5] = ["shard", "what", "from", "to", "when"];

/// The verbs for the ring.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the ring's epoch, its members and how many shards each owns.
    #[command(
        after_help = "Example: warrenctl ring show\nWith --output json the owner of every shard is listed."
    )]
    Show,
    /// Show which replicas and leaderships are on their way, and which a rebalance would move.
    #[command(after_help = "Example: warrenctl ring plan --output json")]
    Plan,
    /// Let the ring decide again which node leads each shard: leaderships that were given to others go home.
    ///
    /// Leaderships that a node lost because it was down come back by themselves, without this.
    #[command(after_help = "Example: warrenctl ring rebalance --wait --timeout 60")]
    Rebalance(Rebalance),
}

/// Whether to wait for it.
#[derive(Debug, clap::Args)]
pub struct Rebalance {
    /// Wait until every leadership is where it belongs, and show how many are not.
    #[arg(long)]
    wait: bool,
    /// Wait at most so many seconds.
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    timeout: u64,
}

/// Runs one verb.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Show => show(context),
        Verb::Plan => plan(context),
        Verb::Rebalance(options) => rebalance(context, options),
    }
}

/// The moves in an answer of `/api/ring`, each with when it happens.
fn planned_moves(response: &Value) -> Result<Vec<Value>, Failure> {
    let mut all = Vec::new();
    for (list, when) in [
        ("moves", "when the node has caught up"),
        ("given", "with a rebalance"),
    ] {
        let rows = listing::rows(response.get(list).unwrap_or(&Value::Null), "/api/ring")?;
        for row in rows {
            let mut row = row.clone();
            let is_replica = row["what"] == "replica";
            row["when"] = if is_replica { "now" } else { when }.into();
            all.push(row);
        }
    }
    Ok(all)
}

fn plan(context: &Context) -> Result<(), Failure> {
    let response = context.client.get("/api/ring", &[])?;
    let moves = planned_moves(&response)?;
    output::print(context.format, &Value::Array(moves.clone()), || {
        if moves.is_empty() {
            return "nothing moves: every shard has its replicas, and is led by the node that the ring prefers\n"
                .to_owned();
        }
        Table::from_objects(&MOVE_COLUMNS, &moves).to_string()
    })
}

fn rebalance(context: &Context, options: &Rebalance) -> Result<(), Failure> {
    let path = "/api/rebalance/queues";
    if !options.wait {
        let done = "leaderships go to the nodes that the ring prefers";
        return context.send_change(Method::Post, path, None, done);
    }
    context.client.send(Method::Post, path, None)?;
    let goal = "every shard is led by the node that the ring prefers";
    cluster::poll_until(context, Duration::from_secs(options.timeout), goal, || {
        let moves = planned_moves(&context.client.get("/api/ring", &[])?)?;
        let left = moves.iter().filter(|row| row["what"] == "leadership");
        let left = left.count();
        Ok((left > 0).then(|| format!("{left} leaderships still move")))
    })
}

fn show(context: &Context) -> Result<(), Failure> {
    let response = context.client.get("/api/ring", &[])?;
    let members = listing::rows(
        response.get("members").unwrap_or(&Value::Null),
        "/api/ring (members)",
    )?;
    let mut members = members.to_vec();
    output::sort(&mut members, "name");
    output::print(context.format, &response, || {
        let field = |name: &str| output::cell(response.get(name).unwrap_or(&Value::Null));
        format!(
            "ring epoch {}, {} shards\n\n{}",
            field("epoch"),
            field("shards"),
            Table::from_objects(&MEMBER_COLUMNS, &members)
        )
    })
}

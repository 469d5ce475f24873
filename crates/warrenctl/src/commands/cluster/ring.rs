//! `warrenctl ring`: shows and rebalances the placement ring, which assigns each shard its replica
//! nodes and a preferred leader.

use std::time::Duration;

use clap::Subcommand;
use serde_json::Value;

use crate::client::Method;
use crate::commands::{Context, cluster, listing};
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

/// Subcommands of `warrenctl ring`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the ring's epoch, its members and how many shards each one leads.
    #[command(
        after_help = "Example: warrenctl ring show\nUse --output json to list the leader of every shard."
    )]
    Show,
    /// Show the replicas and leaderships that are moving, and those that a rebalance would move.
    #[command(after_help = "Example: warrenctl ring plan --output json")]
    Plan,
    /// Return manually transferred leaderships to the nodes that the ring prefers.
    ///
    /// Leaderships that a node lost while it was down return automatically and need no rebalance.
    #[command(after_help = "Example: warrenctl ring rebalance --wait --timeout 60")]
    Rebalance(Rebalance),
}

/// Arguments of `ring rebalance`.
#[derive(Debug, clap::Args)]
pub struct Rebalance {
    /// Wait until every shard has its preferred leader, showing progress.
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait.
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    timeout: u64,
}

/// Runs a `ring` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Show => show(context),
        Verb::Plan => plan(context),
        Verb::Rebalance(options) => rebalance(context, options),
    }
}

/// Returns the moves in a response from `/api/ring`, each with an added `when` field that states
/// its trigger.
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
            return "no moves pending: every shard has its replicas and its preferred leader\n"
                .to_owned();
        }
        Table::from_objects(&MOVE_COLUMNS, &moves).to_string()
    })
}

fn rebalance(context: &Context, options: &Rebalance) -> Result<(), Failure> {
    let path = "/api/rebalance/queues";
    if !options.wait {
        let done = "moving leaderships to the preferred nodes";
        return context.send_change(Method::Post, path, None, done);
    }
    context.client.send(Method::Post, path, None)?;
    let goal = "every shard has its preferred leader";
    cluster::poll_until(context, Duration::from_secs(options.timeout), goal, || {
        let moves = planned_moves(&context.client.get("/api/ring", &[])?)?;
        let left = moves.iter().filter(|row| row["what"] == "leadership");
        let left = left.count();
        Ok((left > 0).then(|| format!("{left} leaderships are still moving")))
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

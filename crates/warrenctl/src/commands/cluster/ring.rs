//! `warrenctl ring`: shows, configures and rebalances the placement ring, which assigns each shard
//! its replica nodes and a preferred leader.

use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use serde::Serialize;
use serde_json::{Value, json};
use warren_api_types::ring::{Move, MoveKind, Placement, Ring, ShardState};

use crate::cli::Format;
use crate::client::Method;
use crate::commands::cluster::recover;
use crate::commands::{Context, cluster, listing};
use crate::failure::Failure;
use crate::{output, units};

const MEMBER_COLUMNS: [&str; 9] = [
    "name",
    "node",
    "up",
    "incarnation",
    "zone",
    "weight",
    "shards_owned",
    "shards_placed",
    "address",
];

const MEMBER_WIDE_ONLY: [&str; 2] = ["node", "incarnation"];

const SHARD_COLUMNS: [&str; 8] = [
    "shard",
    "state",
    "leader",
    "preferred_leader",
    "pinned_to",
    "replicas",
    "lag",
    "queues",
];

const MOVE_COLUMNS: [&str; 5] = ["shard", "what", "from", "to", "when"];

/// Subcommands of `warrenctl ring`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the members, and each shard's state, leader, replicas, lag and number of queues.
    #[command(
        after_help = "The lag is the number of log entries that the slowest running replica lacks.\n\nExample: warrenctl ring show"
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
    /// Make a node the leader of a shard until it is unpinned.
    ///
    /// The node gets a replica if it has none. Another replica leads while the node is down or
    /// drained. `queue quorum-status` shows the shard of a queue.
    #[command(after_help = "Example: warrenctl ring pin 7 node2")]
    Pin {
        /// Number of the shard.
        shard: u16,
        /// Node that is to lead the shard.
        node: String,
    },
    /// Return a pinned shard to the leader that the ring prefers.
    #[command(after_help = "Example: warrenctl ring unpin 7")]
    Unpin {
        /// Number of the shard.
        shard: u16,
    },
    /// Restart a shard that has lost a majority of its replicas from a surviving one.
    ///
    /// Replace or forget the lost nodes first. The shard keeps its queues, and the messages of its
    /// most up-to-date replica. The command shows what may be lost before it asks for confirmation.
    #[command(after_help = "Example: warrenctl ring recover 7 --dry-run")]
    Recover(recover::Recover),
    /// Replace a shard that has lost its replicas for good, and delete its queues.
    ///
    /// Replace or forget the lost nodes first. If a replica remains, `ring recover` keeps its
    /// messages. Otherwise export the definitions, and import them afterwards to restore the queues
    /// and their bindings.
    #[command(after_help = "Example: warrenctl ring retire 7 --yes")]
    Retire {
        /// Number of the shard.
        shard: u16,
    },
    /// Change the default number of replicas, or add shards.
    #[command(after_help = "Example: warrenctl ring set replicas 5 --yes")]
    Set {
        /// Setting to change.
        setting: Setting,
        /// New value.
        value: u16,
    },
}

/// A cluster-wide setting of the placement.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Setting {
    /// Replicas of a queue that does not request a number: 1, 3 or 5.
    Replicas,
    /// Number of shards. It can only be raised.
    Shards,
    /// Shards that the cluster keeps for each node as it grows; 0 adds none.
    ShardsPerNode,
}

/// Arguments of `ring rebalance`.
#[derive(Debug, clap::Args)]
pub struct Rebalance {
    /// Wait until every shard has its preferred leader, showing progress.
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait.
    #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = units::duration)]
    timeout: Duration,
}

/// Runs a `ring` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Show => show(context),
        Verb::Plan => plan(context),
        Verb::Rebalance(options) => rebalance(context, options),
        Verb::Pin { shard, node } => context.send_change(
            Method::Put,
            &format!("/api/ring/pins/{shard}"),
            Some(&json!({"node": node})),
            &format!("pinned shard {shard} to node '{node}'"),
        ),
        Verb::Unpin { shard } => context.send_change(
            Method::Delete,
            &format!("/api/ring/pins/{shard}"),
            None,
            &format!("unpinned shard {shard}"),
        ),
        Verb::Recover(options) => recover::run(context, options),
        Verb::Retire { shard } => {
            context.confirm(&format!("Retire shard {shard} and delete its queues"))?;
            context.send_change(
                Method::Delete,
                &format!("/api/ring/shards/{shard}"),
                None,
                &format!("retired shard {shard}"),
            )
        }
        Verb::Set { setting, value } => set(context, *setting, *value),
    }
}

fn set(context: &Context, setting: Setting, value: u16) -> Result<(), Failure> {
    let (name, consequence) = match setting {
        Setting::Replicas => ("replicas", "existing queues gain or lose replicas too"),
        Setting::Shards => ("shards", "shards cannot be removed again"),
        Setting::ShardsPerNode => ("shards-per-node", "shards cannot be removed again"),
    };
    context.confirm(&format!("Set {name} to {value} ({consequence})"))?;
    context.send_change(
        Method::Put,
        &format!("/api/ring/settings/{name}"),
        Some(&json!({"value": value})),
        &format!("set {name} to {value}"),
    )
}

/// A move and its trigger.
#[derive(Serialize)]
struct PlannedMove<'a> {
    #[serde(flatten)]
    step: &'a Move,
    when: &'static str,
}

/// Returns the pending moves, followed by those that a rebalance would make.
fn planned_moves(ring: &Ring) -> Vec<PlannedMove<'_>> {
    let pending = ring
        .moves
        .iter()
        .map(|step| (step, "when the node has caught up"));
    let all = pending.chain(ring.given.iter().map(|step| (step, "with a rebalance")));
    let planned = all.map(|(step, when)| match step.what {
        MoveKind::Replica => PlannedMove { step, when: "now" },
        MoveKind::Leadership => PlannedMove { step, when },
    });
    planned.collect()
}

fn plan(context: &Context) -> Result<(), Failure> {
    let response = cluster::fetch_ring(context)?;
    let moves = output::to_rows(&planned_moves(&response));
    let obstacles = obstacles(&response);
    context.print_text(&Value::Array(moves.clone()), || {
        let plan = match (moves.is_empty(), obstacles.is_empty()) {
            (true, true) => {
                "no moves pending: every shard has its replicas and its preferred leader\n"
                    .to_owned()
            }
            (true, false) => "no moves in progress\n".to_owned(),
            (false, _) => context.table(&MOVE_COLUMNS, &[], &moves),
        };
        let obstacles = obstacles.iter().map(|text| output::wrap("", text) + "\n");
        obstacles.chain([plan]).collect()
    })?;
    if matches!(context.format, Format::Json | Format::Csv) {
        obstacles.iter().for_each(|text| context.print_status(text));
    }
    Ok(())
}

/// Describes the outages that keep shards from their placement. No move remedies them, so an empty
/// plan alone would suggest that all is well.
fn obstacles(ring: &Ring) -> Vec<String> {
    let mut all = Vec::new();
    if let stuck @ 1.. = count_without_quorum(ring) {
        all.push(format!(
            "{stuck} of {} shards have no quorum: their queues are unavailable, and they cannot move until enough of their nodes return.",
            ring.shards
        ));
    }
    if let lost @ 1.. = ring.placements.iter().filter(|shard| shard.lost).count() {
        all.push(format!(
            "The replicas that are missing in {lost} of them are lost for good; see `warrenctl doctor`."
        ));
    }
    let mut down: Vec<&str> = down_members(ring).collect();
    down.sort_unstable();
    for name in down {
        let has_replica = |shard: &&Placement| shard.is_placed_on(name);
        if let replicas @ 1.. = ring.placements.iter().filter(has_replica).count() {
            all.push(format!(
                "{} is down, with replicas of {}. They stay there unless a spare node can take them after `cluster.restore_replicas_after_s`. Start the node, or see `warrenctl doctor`.",
                output::cell_of(&name),
                output::count(replicas, "shard")
            ));
        }
    }
    all
}

fn count_without_quorum(ring: &Ring) -> usize {
    let shards = ring.placements.iter();
    shards
        .filter(|shard| shard.state == ShardState::NoQuorum)
        .count()
}

/// Returns the names of the members that are down.
fn down_members(ring: &Ring) -> impl Iterator<Item = &str> {
    let down = ring.members.iter().filter(|member| !member.up);
    down.map(|member| member.name.as_str())
}

fn rebalance(context: &Context, options: &Rebalance) -> Result<(), Failure> {
    let path = "/api/rebalance/queues";
    if !options.wait {
        let done = "moving leaderships to the preferred nodes";
        return context.send_change(Method::Post, path, None, done);
    }
    context.client.send(Method::Post, path, None)?;
    let goal = "every shard has its preferred leader";
    cluster::poll_until(context, options.timeout, goal, || {
        let response = cluster::fetch_ring(context)?;
        if let stuck @ 1.. = count_without_quorum(&response) {
            let shards = output::count_as(stuck, "shard has", "shards have");
            return Ok(Some(format!("{shards} no quorum")));
        }
        let moves = planned_moves(&response);
        let left = moves
            .iter()
            .filter(|row| row.step.what == MoveKind::Leadership);
        let left = left.count();
        let leaderships = output::count_as(left, "leadership is", "leaderships are");
        Ok((left > 0).then(|| format!("{leaderships} still moving")))
    })
}

fn show(context: &Context) -> Result<(), Failure> {
    let ring = context
        .client
        .get_typed::<Ring>("/api/ring", &[("queues", "true")])?;
    let mut members = output::to_rows(&ring.members);
    output::sort(&mut members, "name");
    let shards = ring.placements.iter().map(|shard| shard_row(&ring, shard));
    let mut shards: Vec<Value> = shards.collect();
    if let Some(sort) = &context.sort {
        listing::validate_column(output::sort_column(sort), &shards, &SHARD_COLUMNS)?;
        output::sort(&mut shards, sort);
    }
    let mut wide_only = vec!["preferred_leader"];
    if ring
        .placements
        .iter()
        .all(|shard| shard.pinned_to.is_none())
    {
        wide_only.push("pinned_to");
    }
    context.print_text(&ring.json, || {
        format!(
            "ring epoch {}, {} shards, {} replicas by default\n\n{}\n{}",
            ring.epoch,
            ring.shards,
            output::cell_of(&ring.default_replicas),
            context.table(&MEMBER_COLUMNS, &MEMBER_WIDE_ONLY, &members),
            context.table(&SHARD_COLUMNS, &wide_only, &shards)
        )
    })
}

/// Returns a shard's table row, which lists each replica with its state unless that is `current`.
fn shard_row(ring: &Ring, shard: &Placement) -> Value {
    let label = |name: &Option<String>| {
        let name = name.as_deref().unwrap_or("?");
        let state = match down_members(ring).any(|down| down == name) {
            true => Some("down"),
            false => shard.member(name).map(|member| member.state.as_str()),
        };
        match state.filter(|state| *state != "current") {
            Some(state) => format!("{name}({state})"),
            None => name.to_owned(),
        }
    };
    let replicas: Vec<String> = shard.replicas.iter().flatten().map(label).collect();
    let mut row = json!(shard);
    row["replicas"] = json!((!replicas.is_empty()).then(|| replicas.join(",")));
    row
}

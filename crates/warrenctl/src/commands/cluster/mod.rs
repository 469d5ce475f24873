//! `warrenctl cluster`: shows the cluster's status and changes its membership.
//!
//! Draining moves a node's shard replicas and leaderships to other nodes. Unlike RabbitMQ's drain,
//! it keeps client connections open. Reviving undoes it. Both run asynchronously in the cluster;
//! `--wait` polls for completion with `poll_until`, which other commands also use.

pub mod check;
pub mod health;
pub mod join;
pub mod log;
mod log_level;
pub mod new_cluster;
pub mod node;
mod recover;
pub mod ring;
mod status;
pub mod stop;

use std::time::{Duration, Instant};

use clap::Subcommand;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use warren_api_types::cluster::{Cluster, ClusterMember, ForgottenNode, Membership, StartedDrain};
use warren_api_types::ring::{MoveKind, Placement, Ring, ShardState};

use super::Context;
use super::cluster::join::Join;
use crate::cli::Format;
use crate::client::{Client, Method, Request, Typed, segment};
use crate::failure::Failure;
use crate::{output, units};

/// Subcommands of `warrenctl cluster`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show whether the cluster is available and what to do if not, then its members.
    #[command(after_help = "Example: warrenctl cluster status --output json")]
    Status,
    /// Check the cluster's health: each node's state, alarms, peer connections and problems.
    #[command(after_help = "Exits with 69 if the cluster is unhealthy.

Example: warrenctl cluster health --output json")]
    Health,
    /// Generate configuration files and certificates for a new cluster, without contacting a node.
    #[command(
        after_help = "Example: warrenctl cluster new --nodes a=10.0.0.1,b=10.0.0.2,c=10.0.0.3"
    )]
    New(new_cluster::Options),
    /// Write the configuration of a new or replacement node, which joins when it is started.
    #[command(
        after_help = "Example: warrenctl cluster prepare-join node4 --address 10.0.0.4:7671 --amqp 10.0.0.4:5672 --http 10.0.0.4:15672 --out node4.toml"
    )]
    PrepareJoin(Join),
    /// Former name of prepare-join.
    #[command(after_help = "Example: warrenctl cluster join node4 --address 10.0.0.4:7671")]
    Join(Join),
    /// Move all replicas and leaderships off a node so that it can be stopped safely. The node
    /// keeps running and serving its connections.
    ///
    /// Durable queues move to the other nodes. Non-durable and exclusive queues are kept in the
    /// node's memory and are lost when it stops; the output shows how many there are.
    #[command(after_help = "Example: warrenctl cluster drain node2 --wait --timeout 300 --yes")]
    Drain(Drain),
    /// Move a drained node's share of replicas and leaderships back to it.
    #[command(after_help = "Example: warrenctl cluster revive node2 --wait")]
    Revive(NodeMoveArgs),
    /// Permanently remove a node that is down from the cluster. Drain and stop a running node
    /// first.
    #[command(after_help = "Example: warrenctl cluster forget node2 --yes")]
    Forget(Forget),
    /// Wait until this node is serving, all members are up, and every shard has a leader and all
    /// its replicas. It is then safe to stop the next node.
    #[command(after_help = "Example: warrenctl cluster await-ready --nodes 3 --timeout 120")]
    AwaitReady(AwaitReady),
    /// Wait until this node can be stopped without the loss of a quorum. Stop it within 30 s.
    ///
    /// Nodes that run this command at the same time take turns. It does not wait for queues with
    /// fewer than three replicas, or if all running nodes are being stopped.
    #[command(after_help = "Example: warrenctl cluster prepare-stop --timeout 300")]
    PrepareStop(stop::Options),
}

/// Arguments shared by the commands that drain or revive a node.
#[derive(Debug, clap::Args)]
pub struct NodeMoveArgs {
    /// Node name.
    node: String,
    /// Wait until all replicas and leaderships have moved, showing progress.
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait.
    #[arg(long, default_value = "10m", value_name = "DURATION", value_parser = units::duration)]
    timeout: Duration,
}

/// Arguments of `cluster drain`.
#[derive(Debug, clap::Args)]
pub struct Drain {
    #[command(flatten)]
    leaving: NodeMoveArgs,
    /// Drain even if durable queues are left with one replica, as when removing one of two nodes.
    #[arg(long)]
    force: bool,
}

/// Arguments of `cluster forget`.
#[derive(Debug, clap::Args)]
pub struct Forget {
    /// Node name.
    node: String,
    /// Remove the node even if some shards lose their quorum; their messages are lost.
    #[arg(long)]
    force: bool,
}

/// Arguments of `cluster await-ready`.
#[derive(Debug, clap::Args)]
pub struct AwaitReady {
    /// Minimum number of running nodes.
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// Maximum time to wait.
    #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = units::duration)]
    timeout: Duration,
}

/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs a `cluster` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Status => status::run(context),
        Verb::Health => health::run(context),
        Verb::New(options) => new_cluster::run(options, context.quiet),
        Verb::PrepareJoin(options) => join::join(context, options),
        Verb::Join(options) => {
            context.print_status("`cluster join` is now `cluster prepare-join`: it only writes a configuration, and the node joins when it is started");
            join::join(context, options)
        }
        Verb::Drain(Drain { leaving, force }) => drain_node(context, leaving, *force),
        Verb::Revive(options) => revive(context, options),
        Verb::Forget(Forget { node, force }) => {
            context.confirm(&format!(
                "Permanently remove node '{node}' from the cluster"
            ))?;
            forget(context, node, *force)
        }
        Verb::AwaitReady(options) => await_ready(context, options),
        Verb::PrepareStop(options) => stop::prepare(context, options),
    }
}

/// Drains a node without `--force`, so durable queues must keep at least two replicas.
pub fn drain(context: &Context, options: &NodeMoveArgs) -> Result<(), Failure> {
    drain_node(context, options, false)
}

fn drain_node(context: &Context, options: &NodeMoveArgs, force: bool) -> Result<(), Failure> {
    context.confirm(&format!(
        "Move all replicas and leaderships off node '{}'",
        options.node
    ))?;
    let response = post_membership_change::<StartedDrain>(context, "drain", &options.node, force)?;
    if let Some(warning) = reduced_replicas_warning(response.copies, response.copies_at_most) {
        context.print_status(&warning);
    }
    if !options.wait {
        return print_result(context, &response.json);
    }
    let goal = format!("node '{}' is drained", options.node);
    poll_until(context, options.timeout, &goal, || {
        drain_progress(context, &options.node)
    })?;
    print_refreshed_result(context, response.json, &options.node)
}

/// Returns a progress message, or `None` once the drain is complete.
fn drain_progress(context: &Context, node: &str) -> Result<Option<String>, Failure> {
    let ClusterMember {
        up, voter, share, ..
    } = fetch_member(context, node)?;
    if share.drained {
        return Ok(None);
    }
    if !share.draining {
        return Err(Failure::Data(format!(
            "node '{node}' is no longer draining: it was revived in the meantime"
        )));
    }
    // A node that is down cannot report the replicas left on its disk. It deletes them when it
    // returns, so the drain is done once no shard relies on them.
    if !up {
        let shards = count_shards_relying_on(&fetch_ring(context)?, node);
        return Ok((shards > 0).then(|| {
            let shards = output::count(shards, "shard");
            format!("draining '{node}': the node is down, and {shards} may still need it")
        }));
    }
    if share.shards_held == Some(0) && voter {
        return Ok(Some(format!("draining '{node}': the node still votes")));
    }
    let (held, led) = (output::cell_of(&share.shards_held), share.shards_led);
    let noun = if share.shards_held == Some(1) {
        "shard"
    } else {
        "shards"
    };
    Ok(Some(format!(
        "draining '{node}': the node still holds {held} {noun} and leads {led}"
    )))
}

/// Counts the shards that have or should have a replica on `node`, and those without a leader,
/// whose replicas may be anywhere.
fn count_shards_relying_on(ring: &Ring, node: &str) -> usize {
    let relies = |shard: &&Placement| {
        shard.leader.is_none() || shard.is_placed_on(node) || shard.member(node).is_some()
    };
    ring.placements.iter().filter(relies).count()
}

/// Revives a drained node, so that it receives its share of replicas and leaderships again.
pub fn revive(context: &Context, options: &NodeMoveArgs) -> Result<(), Failure> {
    let response = post_membership_change::<Membership>(context, "revive", &options.node, false)?;
    if !options.wait {
        return print_result(context, &response.json);
    }
    let goal = format!("node '{}' is revived", options.node);
    poll_until(context, options.timeout, &goal, || {
        let entry = fetch_member(context, &options.node)?;
        if !entry.up {
            let node = &options.node;
            return Ok(Some(format!(
                "node '{node}' is down; replicas will move to it once it is started"
            )));
        }
        let (placed, moves) = (entry.share.shards_placed, fetch_ring(context)?.moves.len());
        let shards = output::count_as(placed, "shard is", "shards are");
        let moving = output::count_as(
            moves,
            "replica or leadership is",
            "replicas and leaderships are",
        );
        let node = &options.node;
        Ok((placed == 0 || moves > 0).then(|| {
            format!("reviving '{node}': {shards} placed on the node, {moving} still moving")
        }))
    })?;
    print_refreshed_result(context, response.json, &options.node)
}

/// Removes a node from the cluster without prompting.
pub fn forget(context: &Context, node: &str, force: bool) -> Result<(), Failure> {
    let response = post_membership_change::<ForgottenNode>(context, "forget", node, force)?;
    context.print_object(&response.json)
}

/// Renames the cluster.
pub fn rename(context: &Context, name: &str) -> Result<(), Failure> {
    let done = format!("cluster renamed to '{name}'");
    let body = json!({"name": name});
    context.send_change(Method::Put, "/api/cluster-name", Some(&body), &done)
}

/// Default time to wait for a node to start.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(300);

/// Waits until the selected node passes its health check.
pub fn await_node(context: &Context, timeout: Duration) -> Result<(), Failure> {
    poll_until(context, timeout, "the node is ready", || {
        match context
            .client
            .get("/api/health", &[("allow_drained", "true")])
        {
            Ok(_) => Ok(None),
            Err(Failure::Unavailable(reason)) => Ok(Some(reason)),
            Err(other) => Err(other),
        }
    })
}

/// Waits until at least `count` nodes are up, regardless of the remaining nodes.
pub fn await_online(context: &Context, count: usize, timeout: Duration) -> Result<(), Failure> {
    poll_until(context, timeout, &format!("{count} nodes are up"), || {
        let response = match fetch_cluster(context) {
            Err(Failure::Unavailable(reason)) => return Ok(Some(reason)),
            other => other?,
        };
        let up = response.members.iter().filter(|member| member.up).count();
        Ok((up < count).then(|| format!("{up} of {count} nodes are up")))
    })
}

fn await_ready(context: &Context, options: &AwaitReady) -> Result<(), Failure> {
    poll_until(context, options.timeout, "the cluster is ready", || {
        // An unreachable node may still be starting, so keep waiting.
        match why_not_ready(context, options.nodes) {
            Err(Failure::Unavailable(reason)) => Ok(Some(reason)),
            other => other,
        }
    })
}

fn why_not_ready(context: &Context, nodes: usize) -> Result<Option<String>, Failure> {
    let cluster = fetch_cluster(context)?;
    if !cluster.lease_held {
        return Ok(Some(
            "this node cannot route yet: it holds no lease".to_owned(),
        ));
    }
    let up = cluster.members.iter().filter(|member| member.up).count();
    let wanted = cluster.members.len().max(nodes);
    if up < wanted {
        return Ok(Some(format!("{up} of {wanted} nodes are up")));
    }
    if let Some(member) = cluster.members.iter().find(|m| !m.serves_clients) {
        let name = output::cell_of(&member.name);
        return Ok(Some(format!(
            "{name} is up, but does not serve clients yet"
        )));
    }
    let ring = fetch_ring(context)?;
    // The response omits the moves to a node that has stopped responding since the first request.
    if let Some(down) = ring.members.iter().find(|member| !member.up) {
        return Ok(Some(format!("{} is down", output::cell_of(&down.name))));
    }
    if let Some(leaderless) = ring.owners.iter().position(Option::is_none) {
        let (led, all) = (ring.owners.iter().flatten().count(), ring.owners.len());
        return Ok(Some(format!(
            "{led} of {all} shards have a leader; shard {leaderless} has none"
        )));
    }
    let arriving = ring
        .moves
        .iter()
        .filter(|row| row.what == MoveKind::Replica && row.to.is_some());
    if let arriving @ 1.. = arriving.count() {
        let replicas = output::count_as(arriving, "replica is", "replicas are");
        return Ok(Some(format!("{replicas} still catching up")));
    }
    let degraded = ring
        .placements
        .iter()
        .find(|shard| shard.state == ShardState::Degraded);
    Ok(degraded.map(|shard| format!("shard {} lacks a working replica", shard.shard)))
}

fn post_membership_change<T: DeserializeOwned>(
    context: &Context,
    verb: &str,
    node: &str,
    force: bool,
) -> Result<Typed<T>, Failure> {
    let path = format!("/api/cluster/{verb}/{}", segment(node));
    let query = [("force", "true")];
    context.client.send_typed(&Request {
        query: if force { &query } else { &[] },
        ..Request::new(Method::Post, &path)
    })
}

/// Prints the result of a drain or revive. `--quiet` suppresses it in table format only.
fn print_result(context: &Context, response: &Value) -> Result<(), Failure> {
    if context.quiet && matches!(context.format, Format::Table | Format::Wide) {
        return Ok(());
    }
    context.print_object(response)
}

/// Like `print_result`, but first updates the node's counts, which changed during the wait.
fn print_refreshed_result(
    context: &Context,
    mut response: Value,
    node: &str,
) -> Result<(), Failure> {
    let entry = json!(fetch_member(context, node)?);
    for (field, value) in response.as_object_mut().into_iter().flatten() {
        if let Some(now) = entry.get(field) {
            value.clone_from(now);
        }
    }
    print_result(context, &response)
}

/// Returns a warning if durable queues now have fewer replicas than the cluster's size allows.
fn reduced_replicas_warning(replicas: usize, max_replicas: usize) -> Option<String> {
    (replicas < max_replicas).then(|| match replicas {
        1 => "durable queues now have 1 replica".to_owned(),
        remaining => format!("durable queues now have {remaining} replicas"),
    })
}

/// Returns the selected node's view of the cluster.
pub fn fetch_cluster(context: &Context) -> Result<Cluster, Failure> {
    Ok(context.client.get_typed("/api/cluster", &[])?.body)
}

fn fetch_ring(context: &Context) -> Result<Ring, Failure> {
    Ok(context.client.get_typed("/api/ring", &[])?.body)
}

fn fetch_member(context: &Context, node: &str) -> Result<ClusterMember, Failure> {
    let mut members = fetch_cluster(context)?.members.into_iter();
    let found = members.find(|member| member.name == node);
    found.ok_or_else(|| Failure::Data(format!("node '{node}' has left the cluster")))
}

/// Returns a client for the named node. A `rabbit@` prefix is accepted for compatibility with
/// rabbitmqctl.
pub fn client_for_node(context: &Context, name: &str) -> Result<Client, Failure> {
    let cluster = fetch_cluster(context)?;
    let bare = name.trim_prefix("rabbit@");
    let names = || cluster.members.iter().map(|member| member.name.as_str());
    match cluster
        .members
        .iter()
        .find(|member| member.name == name || member.name == bare)
    {
        Some(member) => context.client.for_member(&cluster, member),
        None => Err(Failure::Data(format!(
            "no node '{name}' in the cluster; its members are {}",
            names().collect::<Vec<_>>().join(", ")
        ))),
    }
}

/// Calls `poll` until it returns `None`, then prints `goal`. Until then `poll` returns a progress
/// message, which is printed whenever it changes. Fails after `timeout`.
pub fn poll_until(
    context: &Context,
    timeout: Duration,
    goal: &str,
    poll: impl FnMut() -> Result<Option<String>, Failure>,
) -> Result<(), Failure> {
    let advice = "the operation continues, check it with `warrenctl cluster status`";
    poll_with_advice(context, timeout, goal, advice, poll)
}

/// Like [`poll_until`], but the error after a timeout ends with `advice`.
pub fn poll_with_advice(
    context: &Context,
    timeout: Duration,
    goal: &str,
    advice: &str,
    mut poll: impl FnMut() -> Result<Option<String>, Failure>,
) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    let mut last_progress = String::new();
    loop {
        let Some(progress) = poll()? else {
            context.print_status(goal);
            return Ok(());
        };
        if Instant::now() >= deadline {
            return Err(Failure::Unavailable(format!(
                "timed out after {} s waiting until {goal}: {progress}; {advice}",
                timeout.as_secs_f64()
            )));
        }
        if progress != last_progress {
            context.print_status(&progress);
            last_progress = progress;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reduced_replica_count_produces_warning() {
        let warning = reduced_replicas_warning;
        assert_eq!(warning(3, 3), None);
        assert!(warning(2, 3).is_some_and(|text| text.contains("have 2 replicas")));
        assert!(warning(1, 2).is_some_and(|text| text.contains("have 1 replica")));
    }
}

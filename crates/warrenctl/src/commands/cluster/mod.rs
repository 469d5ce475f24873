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

use std::time::{Duration, Instant};

use clap::Subcommand;
use serde_json::{Value, json};

use super::cluster::join::Join;
use super::{Context, listing};
use crate::cli::Format;
use crate::client::{Client, Method, Request, segment};
use crate::failure::Failure;
use crate::output;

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
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    timeout: u64,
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
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    timeout: u64,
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
    let response = post_membership_change(context, "drain", &options.node, force)?;
    if let Some(warning) = reduced_replicas_warning(&response) {
        context.print_status(&warning);
    }
    if !options.wait {
        return print_result(context, &response);
    }
    let goal = format!("node '{}' is drained", options.node);
    let timeout = Duration::from_secs(options.timeout);
    poll_until(context, timeout, &goal, || {
        let entry = fetch_member(context, &options.node)?;
        let is_zero = |name: &str| entry.get(name).and_then(Value::as_u64) == Some(0);
        let is_draining = entry.get("draining") == Some(&Value::Bool(true));
        if entry.get("drained") == Some(&Value::Bool(true)) {
            return Ok(None);
        }
        if !is_draining {
            return Err(Failure::Data(format!(
                "node '{}' is no longer draining: it was revived in the meantime",
                options.node
            )));
        }
        // A node that is down cannot report the replicas left on its disk. It deletes them when it
        // returns, so the drain is done once no shard relies on them.
        if entry.get("up") == Some(&Value::Bool(false)) {
            let node = &options.node;
            let shards = count_shards_relying_on(&context.client.get("/api/ring", &[])?, node);
            return Ok((shards > 0).then(|| {
                let shards = output::count(shards, "shard");
                format!("draining '{node}': the node is down, and {shards} may still need it")
            }));
        }
        if is_zero("shards_held") && entry.get("voter") == Some(&Value::Bool(true)) {
            let node = &options.node;
            return Ok(Some(format!("draining '{node}': the node still votes")));
        }
        let count = |name: &str| output::cell(entry.get(name).unwrap_or(&Value::Null));
        Ok(Some(format!(
            "draining '{}': the node still holds {} shards and leads {}",
            options.node,
            count("shards_held"),
            count("shards_led")
        )))
    })?;
    print_refreshed_result(context, response, &options.node)
}

/// Counts the shards that have or should have a replica on `node`, and those without a leader, whose
/// replicas may be anywhere.
fn count_shards_relying_on(ring: &Value, node: &str) -> usize {
    let relies = |shard: &&Value| {
        let rows = |key: &str| shard[key].as_array().into_iter().flatten();
        shard["leader"].is_null()
            || rows("replicas").any(|name| name == node)
            || rows("members").any(|member| member["node"] == node)
    };
    let shards = ring["placements"].as_array().into_iter().flatten();
    shards.filter(|s| s.is_object()).filter(relies).count()
}

/// Revives a drained node, so that it receives its share of replicas and leaderships again.
pub fn revive(context: &Context, options: &NodeMoveArgs) -> Result<(), Failure> {
    let response = post_membership_change(context, "revive", &options.node, false)?;
    if !options.wait {
        return print_result(context, &response);
    }
    let goal = format!("node '{}' is revived", options.node);
    let timeout = Duration::from_secs(options.timeout);
    poll_until(context, timeout, &goal, || {
        let entry = fetch_member(context, &options.node)?;
        if entry.get("up") != Some(&Value::Bool(true)) {
            let node = &options.node;
            return Ok(Some(format!(
                "node '{node}' is down; replicas will move to it once it is started"
            )));
        }
        let placed = entry.get("shards_placed").and_then(Value::as_u64);
        let moves = count_pending_moves(context)?;
        Ok(match (placed, moves) {
            (Some(1..), 0) => None,
            (placed, moves) => Some(format!(
                "reviving '{}': {} shards are placed on the node, {moves} replicas and leaderships are still moving",
                options.node,
                placed.unwrap_or(0)
            )),
        })
    })?;
    print_refreshed_result(context, response, &options.node)
}

/// Removes a node from the cluster without prompting.
pub fn forget(context: &Context, node: &str, force: bool) -> Result<(), Failure> {
    let response = post_membership_change(context, "forget", node, force)?;
    context.print_object(&response)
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
        let response = match context.client.get("/api/cluster", &[]) {
            Err(Failure::Unavailable(reason)) => return Ok(Some(reason)),
            other => other?,
        };
        let up = members(&response)?
            .iter()
            .filter(|m| m["up"] == true)
            .count();
        Ok((up < count).then(|| format!("{up} of {count} nodes are up")))
    })
}

fn await_ready(context: &Context, options: &AwaitReady) -> Result<(), Failure> {
    let timeout = Duration::from_secs(options.timeout);
    poll_until(context, timeout, "the cluster is ready", || {
        // An unreachable node may still be starting, so keep waiting.
        match why_not_ready(context, options.nodes) {
            Err(Failure::Unavailable(reason)) => Ok(Some(reason)),
            other => other,
        }
    })
}

fn why_not_ready(context: &Context, nodes: usize) -> Result<Option<String>, Failure> {
    let response = context.client.get("/api/cluster", &[])?;
    if response.get("lease_held") != Some(&Value::Bool(true)) {
        return Ok(Some(
            "this node cannot route yet: it holds no lease".to_owned(),
        ));
    }
    let all = members(&response)?;
    let up = all
        .iter()
        .filter(|m| m.get("up") == Some(&Value::Bool(true)));
    let up = up.count();
    if up < all.len() || up < nodes {
        return Ok(Some(format!(
            "{up} of {} nodes are up",
            all.len().max(nodes)
        )));
    }
    let ring = context.client.get("/api/ring", &[])?;
    // The response omits the moves to a node that has stopped responding since the first request.
    let mut ring_members = ring["members"].as_array().into_iter().flatten();
    if let Some(down) = ring_members.find(|member| member["up"] == false) {
        return Ok(Some(format!("{} is down", output::cell(&down["name"]))));
    }
    let leaders = listing::rows(ring.get("owners").unwrap_or(&Value::Null), "/api/ring")?;
    let led = leaders.iter().filter(|leader| !leader.is_null()).count();
    if led < leaders.len() {
        let leaderless = leaders.iter().position(Value::is_null).unwrap_or_default();
        let all = leaders.len();
        return Ok(Some(format!(
            "{led} of {all} shards have a leader; shard {leaderless} has none"
        )));
    }
    let moves = listing::rows(ring.get("moves").unwrap_or(&Value::Null), "/api/ring")?;
    let arrives = |row: &&Value| row["what"] == "replica" && !row["to"].is_null();
    let arriving = moves.iter().filter(arrives).count();
    if arriving > 0 {
        return Ok(Some(format!("{arriving} replicas are still catching up")));
    }
    let mut shards = ring["placements"].as_array().into_iter().flatten();
    let degraded = shards.find(|shard| shard["state"] == "degraded");
    Ok(degraded.map(|shard| format!("shard {} lacks a working replica", shard["shard"])))
}

fn post_membership_change(
    context: &Context,
    verb: &str,
    node: &str,
    force: bool,
) -> Result<Value, Failure> {
    let path = format!("/api/cluster/{verb}/{}", segment(node));
    let query = [("force", "true")];
    context.client.send_request(&Request {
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
    let entry = fetch_member(context, node)?;
    for (field, value) in response.as_object_mut().into_iter().flatten() {
        if let Some(now) = entry.get(field) {
            value.clone_from(now);
        }
    }
    print_result(context, &response)
}

/// Returns a warning if durable queues now have fewer replicas than the cluster's size allows.
fn reduced_replicas_warning(response: &Value) -> Option<String> {
    let count = |name: &str| response.get(name).and_then(Value::as_u64);
    let (replicas, max_replicas) = (count("copies")?, count("copies_at_most")?);
    (replicas < max_replicas).then(|| match replicas {
        1 => "durable queues now have 1 replica".to_owned(),
        remaining => format!("durable queues now have {remaining} replicas"),
    })
}

fn fetch_member(context: &Context, node: &str) -> Result<Value, Failure> {
    let response = context.client.get("/api/cluster", &[])?;
    let has_name = |member: &&Value| member.get("name").and_then(Value::as_str) == Some(node);
    let found = members(&response)?.iter().find(has_name).cloned();
    found.ok_or_else(|| Failure::Data(format!("node '{node}' has left the cluster")))
}

/// Returns a client for the named node. A `rabbit@` prefix is accepted for compatibility with
/// rabbitmqctl.
pub fn client_for_node(context: &Context, name: &str) -> Result<Client, Failure> {
    let response = context.client.get("/api/cluster", &[])?;
    let bare = name.strip_prefix("rabbit@").unwrap_or(name);
    let has_name = |member: &&Value| {
        let member_name = member.get("name").and_then(Value::as_str);
        member_name == Some(name) || member_name == Some(bare)
    };
    let members = members(&response)?;
    let names = || members.iter().filter_map(|member| member["name"].as_str());
    match members.iter().find(has_name) {
        Some(member) => context.client.for_member(&response, member),
        None => Err(Failure::Data(format!(
            "no node '{name}' in the cluster; its members are {}",
            names().collect::<Vec<_>>().join(", ")
        ))),
    }
}

/// Calls `query` for all members in parallel and returns the results in member order.
pub fn query_members<T: Send>(members: &[Value], query: impl Fn(&Value) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let query = &query;
        let threads: Vec<_> = members
            .iter()
            .map(|member| scope.spawn(move || query(member)))
            .collect();
        let responses = threads.into_iter().map(|thread| match thread.join() {
            Ok(response) => response,
            Err(panic) => std::panic::resume_unwind(panic),
        });
        responses.collect()
    })
}

/// Counts the replicas and leaderships that have not reached their target node yet.
fn count_pending_moves(context: &Context) -> Result<usize, Failure> {
    let ring = context.client.get("/api/ring", &[])?;
    let moves = listing::rows(ring.get("moves").unwrap_or(&Value::Null), "/api/ring")?;
    Ok(moves.len())
}

/// Calls `poll` until it returns `None`, then prints `goal`. Until then `poll` returns a progress
/// message, which is printed whenever it changes. Fails after `timeout`.
pub fn poll_until(
    context: &Context,
    timeout: Duration,
    goal: &str,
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
                "timed out after {} s waiting until {goal}: {progress}; the operation continues, check it with `warrenctl cluster status`",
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

/// Returns the members in a response from `/api/cluster`.
pub fn members(response: &Value) -> Result<&[Value], Failure> {
    listing::rows(
        response.get("members").unwrap_or(&Value::Null),
        "/api/cluster (members)",
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reduced_replica_count_produces_warning() {
        let warning = |replicas, max_replicas| {
            reduced_replicas_warning(&json!({"copies": replicas, "copies_at_most": max_replicas}))
        };
        assert_eq!(warning(3, 3), None);
        assert!(warning(2, 3).is_some_and(|text| text.contains("have 2 replicas")));
        assert!(warning(1, 2).is_some_and(|text| text.contains("have 1 replica")));
    }
}

//! `warrenctl cluster`: the nodes, who leads the metadata group, and nodes that leave for a while or for good.

use std::time::{Duration, Instant};

use clap::Subcommand;
use serde_json::{Value, json};

use super::join::{self, Join};
use super::{Context, health, listing, new_cluster};
use crate::cli::Format;
use crate::client::{Client, Method, Request, segment};
use crate::failure::Failure;
use crate::output::{self, Table};

/// The columns of the table of nodes.
const MEMBERS: [&str; 13] = [
    "name",
    "node",
    "up",
    "voter",
    "level",
    "draining",
    "shards_placed",
    "shards_led",
    "incarnation",
    "last_seen_ms",
    "address",
    "amqp",
    "http",
];

/// The verbs for the cluster.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the nodes, the metadata leader and how far this node has applied the log.
    #[command(after_help = "Example: warrenctl cluster status --output json")]
    Status,
    /// Say whether the cluster is well: every node's state, alarms and links, and what is wrong.
    #[command(after_help = "Exits with 69 when anything is wrong.

Example: warrenctl cluster health --output json")]
    Health,
    /// Write configurations and certificates for the machines of a new cluster. No node is asked.
    #[command(
        after_help = "Example: warrenctl cluster new --nodes a=10.0.0.1,b=10.0.0.2,c=10.0.0.3"
    )]
    New(new_cluster::Options),
    /// Check that a new node can join, or take the place of one that is lost, and write its configuration. It joins when it starts.
    #[command(
        after_help = "Example: warrenctl cluster join node4 --address 10.0.0.4:7671 --amqp 10.0.0.4:5672 --http 10.0.0.4:15672 --out node4.toml"
    )]
    Join(Join),
    /// Empty a node of replicas and leaderships, so that it can be stopped without anybody noticing. It stays up and serves its connections.
    ///
    /// Durable queues move to the other nodes. Non-durable and exclusive queues live in the node's memory and go when it stops; the answer counts them.
    #[command(after_help = "Example: warrenctl cluster drain node2 --wait --timeout 300 --yes")]
    Drain(Drain),
    /// Give a drained node its share of replicas and leaderships again.
    #[command(after_help = "Example: warrenctl cluster revive node2 --wait")]
    Revive(Leaving),
    /// Take a node that is down out of the cluster for good. A node that is up is drained and stopped first.
    #[command(after_help = "Example: warrenctl cluster forget node2 --yes")]
    Forget(Forget),
    /// Wait until the node that is asked serves, all known nodes are up, and every shard has its leader and all its replicas: then the next node may be stopped.
    #[command(after_help = "Example: warrenctl cluster await-ready --nodes 3 --timeout 120")]
    AwaitReady(AwaitReady),
}

/// Which node, and whether to wait for it.
#[derive(Debug, clap::Args)]
pub struct Leaving {
    /// The node's name.
    node: String,
    /// Wait until all has moved, and show how far it is.
    #[arg(long)]
    wait: bool,
    /// Wait at most so many seconds.
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    timeout: u64,
}

/// Which node is emptied.
#[derive(Debug, clap::Args)]
pub struct Drain {
    #[command(flatten)]
    leaving: Leaving,
    /// Even if durable queues have one copy left then, as when one of two nodes is to leave the cluster.
    #[arg(long)]
    force: bool,
}

/// Which node goes for good.
#[derive(Debug, clap::Args)]
pub struct Forget {
    /// The node's name.
    node: String,
    /// Even if shards have no majority without it: what is in them is lost.
    #[arg(long)]
    force: bool,
}

/// The condition to wait for.
#[derive(Debug, clap::Args)]
pub struct AwaitReady {
    /// So many nodes at least are up.
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// Wait at most so many seconds.
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    timeout: u64,
}

/// How often progress is looked at.
const LOOK: Duration = Duration::from_millis(250);

/// Runs one verb.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::Status => status(context),
        Verb::Health => health::run(context),
        Verb::New(options) => new_cluster::run(options, context.quiet),
        Verb::Join(options) => join::join(context, options),
        Verb::Drain(Drain { leaving, force }) => empty(context, leaving, *force),
        Verb::Revive(options) => revive(context, options),
        Verb::Forget(Forget { node, force }) => {
            context.ask_if_meant(&format!("Take node '{node}' out of the cluster for good"))?;
            forget(context, node, *force)
        }
        Verb::AwaitReady(options) => await_ready(context, options),
    }
}

/// Empties a node, if durable queues keep two copies.
pub fn drain(context: &Context, options: &Leaving) -> Result<(), Failure> {
    empty(context, options, false)
}

fn empty(context: &Context, options: &Leaving, force: bool) -> Result<(), Failure> {
    context.ask_if_meant(&format!(
        "Move all replicas and leaderships away from node '{}'",
        options.node
    ))?;
    let answer = move_node(context, "drain", &options.node, force)?;
    if let Some(fewer) = fewer_copies(&answer) {
        context.done(&fewer);
    }
    if !options.wait {
        return tell(context, &answer);
    }
    let what = format!("node '{}' is drained", options.node);
    let patience = Duration::from_secs(options.timeout);
    wait(context, patience, &what, || {
        let entry = member(context, &options.node)?;
        // One that is down does not say what it still has on its disk: that is removed when it is back, and nobody counts on it.
        let is_down = entry.get("up") == Some(&Value::Bool(false));
        let none = |name: &str| entry.get(name).and_then(Value::as_u64) == Some(0);
        let is_left_out = is_down && none("shards_placed") && none("shards_led");
        let is_draining = entry.get("draining") == Some(&Value::Bool(true));
        if entry.get("drained") == Some(&Value::Bool(true)) || is_draining && is_left_out {
            return Ok(None);
        }
        if !is_draining {
            return Err(Failure::Data(format!(
                "node '{}' is not drained any more: somebody has revived it",
                options.node
            )));
        }
        let count = |name: &str| output::cell(entry.get(name).unwrap_or(&Value::Null));
        Ok(Some(format!(
            "draining '{}': it still holds {} shards and leads {}",
            options.node,
            count("shards_held"),
            count("shards_led")
        )))
    })?;
    tell_anew(context, answer, &options.node)
}

/// Gives a drained node its share again.
pub fn revive(context: &Context, options: &Leaving) -> Result<(), Failure> {
    let answer = move_node(context, "revive", &options.node, false)?;
    if !options.wait {
        return tell(context, &answer);
    }
    let what = format!("node '{}' has its share again", options.node);
    let patience = Duration::from_secs(options.timeout);
    wait(context, patience, &what, || {
        let entry = member(context, &options.node)?;
        if entry.get("up") != Some(&Value::Bool(true)) {
            let node = &options.node;
            return Ok(Some(format!(
                "node '{node}' is down: it takes its share once it is started"
            )));
        }
        let placed = entry.get("shards_placed").and_then(Value::as_u64);
        let moves = moves(context)?;
        Ok(match (placed, moves) {
            (Some(1..), 0) => None,
            (placed, moves) => Some(format!(
                "reviving '{}': {} shards are placed on it, {moves} replicas and leaderships still move",
                options.node,
                placed.unwrap_or(0)
            )),
        })
    })?;
    tell_anew(context, answer, &options.node)
}

/// Takes a node out of the cluster without asking.
pub fn forget(context: &Context, node: &str, force: bool) -> Result<(), Failure> {
    let answer = move_node(context, "forget", node, force)?;
    context.object(&answer)
}

/// Gives the cluster another name.
pub fn rename(context: &Context, name: &str) -> Result<(), Failure> {
    let done = format!("the cluster is called '{name}'");
    let body = json!({"name": name});
    context.change(Method::Put, "/api/cluster-name", Some(&body), &done)
}

/// How long a node may take to start.
pub const STARTUP: Duration = Duration::from_secs(300);

/// Waits until the node that is asked serves.
pub fn await_node(context: &Context, patience: Duration) -> Result<(), Failure> {
    wait(context, patience, "the node serves", || {
        match context.client.get("/api/health", &[]) {
            Ok(_) => Ok(None),
            Err(Failure::Unavailable(why)) => Ok(Some(why)),
            Err(other) => Err(other),
        }
    })
}

/// Waits until so many nodes are up, whatever the others do.
pub fn await_online(context: &Context, count: usize, patience: Duration) -> Result<(), Failure> {
    wait(context, patience, &format!("{count} nodes are up"), || {
        let answer = match context.client.get("/api/cluster", &[]) {
            Err(Failure::Unavailable(why)) => return Ok(Some(why)),
            other => other?,
        };
        let up = members(&answer)?.iter().filter(|m| m["up"] == true).count();
        Ok((up < count).then(|| format!("{up} of {count} nodes are up")))
    })
}

fn await_ready(context: &Context, options: &AwaitReady) -> Result<(), Failure> {
    let patience = Duration::from_secs(options.timeout);
    wait(context, patience, "the cluster is ready", || {
        // A node that does not answer yet is what is waited for.
        match why_not_ready(context, options.nodes) {
            Err(Failure::Unavailable(why)) => Ok(Some(why)),
            other => other,
        }
    })
}

fn why_not_ready(context: &Context, nodes: usize) -> Result<Option<String>, Failure> {
    let answer = context.client.get("/api/cluster", &[])?;
    if answer.get("lease_held") != Some(&Value::Bool(true)) {
        return Ok(Some("the node that is asked may not route yet".to_owned()));
    }
    let all = members(&answer)?;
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
    let owners = listing::rows(ring.get("owners").unwrap_or(&Value::Null), "/api/ring")?;
    let led = owners.iter().filter(|owner| !owner.is_null()).count();
    if led < owners.len() {
        let without = owners.iter().position(Value::is_null).unwrap_or_default();
        let all = owners.len();
        return Ok(Some(format!(
            "{led} of {all} shards have a leader, and shard {without} has none"
        )));
    }
    let moves = listing::rows(ring.get("moves").unwrap_or(&Value::Null), "/api/ring")?;
    let arrives = |row: &&Value| row["what"] == "replica" && !row["to"].is_null();
    let arriving = moves.iter().filter(arrives).count();
    Ok((arriving > 0).then(|| format!("{arriving} replicas do not have everything yet")))
}

fn move_node(context: &Context, verb: &str, node: &str, force: bool) -> Result<Value, Failure> {
    let path = format!("/api/cluster/{verb}/{}", segment(node));
    let query = [("force", "true")];
    context.client.send_with(&Request {
        query: if force { &query } else { &[] },
        ..Request::of(Method::Post, &path)
    })
}

/// Says what comes of a node's leaving: a word about what was done, unless a program has asked for it.
fn tell(context: &Context, answer: &Value) -> Result<(), Failure> {
    if context.quiet && context.format == Format::Table {
        return Ok(());
    }
    context.object(answer)
}

/// The same after a wait, with the numbers that the node has by now.
fn tell_anew(context: &Context, mut answer: Value, node: &str) -> Result<(), Failure> {
    let entry = member(context, node)?;
    for (field, value) in answer.as_object_mut().into_iter().flatten() {
        if let Some(now) = entry.get(field) {
            value.clone_from(now);
        }
    }
    tell(context, &answer)
}

/// A notice for when durable queues have fewer copies than the cluster's nodes could hold.
fn fewer_copies(answer: &Value) -> Option<String> {
    let count = |name: &str| answer.get(name).and_then(Value::as_u64);
    let (copies, at_most) = (count("copies")?, count("copies_at_most")?);
    (copies < at_most).then(|| match copies {
        1 => "durable queues have 1 copy from now on".to_owned(),
        copies => format!("durable queues have {copies} copies from now on"),
    })
}

fn member(context: &Context, node: &str) -> Result<Value, Failure> {
    let answer = context.client.get("/api/cluster", &[])?;
    let is_it = |member: &&Value| member.get("name").and_then(Value::as_str) == Some(node);
    let found = members(&answer)?.iter().find(is_it).cloned();
    found.ok_or_else(|| Failure::Data(format!("node '{node}' has left the cluster")))
}

/// A client of the node of that name. RabbitMQ's users have `rabbit@` before it.
pub fn client_of(context: &Context, name: &str) -> Result<Client, Failure> {
    let answer = context.client.get("/api/cluster", &[])?;
    let bare = name.strip_prefix("rabbit@").unwrap_or(name);
    let is_it = |member: &&Value| {
        let known = member.get("name").and_then(Value::as_str);
        known == Some(name) || known == Some(bare)
    };
    let members = members(&answer)?;
    let names = || members.iter().filter_map(|member| member["name"].as_str());
    match members.iter().find(is_it) {
        Some(member) => context.client.at(&answer, member),
        None => Err(Failure::Data(format!(
            "no node '{name}' in the cluster, which has {}",
            names().collect::<Vec<_>>().join(", ")
        ))),
    }
}

/// The nodes' answers, in their order; all are asked at once.
pub fn of_each<T: Send>(members: &[Value], ask: impl Fn(&Value) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let ask = &ask;
        let asked: Vec<_> = members
            .iter()
            .map(|member| scope.spawn(move || ask(member)))
            .collect();
        let answers = asked.into_iter().map(|thread| match thread.join() {
            Ok(answer) => answer,
            Err(panic) => std::panic::resume_unwind(panic),
        });
        answers.collect()
    })
}

/// Replicas and leaderships that are not where they belong.
fn moves(context: &Context) -> Result<usize, Failure> {
    let ring = context.client.get("/api/ring", &[])?;
    let moves = listing::rows(ring.get("moves").unwrap_or(&Value::Null), "/api/ring")?;
    Ok(moves.len())
}

/// Looks until there is nothing left to say, and says what has changed meanwhile.
pub fn wait(
    context: &Context,
    patience: Duration,
    what: &str,
    mut look: impl FnMut() -> Result<Option<String>, Failure>,
) -> Result<(), Failure> {
    let until = Instant::now() + patience;
    let mut said = String::new();
    loop {
        let Some(progress) = look()? else {
            context.done(what);
            return Ok(());
        };
        if Instant::now() >= until {
            return Err(Failure::Unavailable(format!(
                "after {} s it is not so yet that {what}: {progress}. It goes on: ask again with `warrenctl cluster status`",
                patience.as_secs_f64()
            )));
        }
        if progress != said {
            context.done(&progress);
            said = progress;
        }
        std::thread::sleep(LOOK);
    }
}

fn status(context: &Context) -> Result<(), Failure> {
    let mut answer = context.client.get("/api/cluster", &[])?;
    if let Some(members) = answer["members"].as_array_mut() {
        output::sort(members, "name");
    }
    let members = members(&answer)?;
    output::print(context.format, &answer, || {
        let field = |name: &str| output::cell(answer.get(name).unwrap_or(&Value::Null));
        format!(
            "cluster {}, leader {}, term {}, level {}, applied index {}, this node may route: {}\n\n{}",
            field("cluster"),
            leader(&answer, members),
            field("term"),
            field("level"),
            field("applied_index"),
            field("lease_held"),
            Table::of(&MEMBERS, members)
        )
    })
}

/// The nodes in an answer of `/api/cluster`.
pub fn members(answer: &Value) -> Result<&[Value], Failure> {
    listing::rows(
        answer.get("members").unwrap_or(&Value::Null),
        "/api/cluster (members)",
    )
}

/// The leader by name where the answer has it by node id.
fn leader(answer: &Value, members: &[Value]) -> String {
    let leader = answer.get("leader").unwrap_or(&Value::Null);
    let named = members
        .iter()
        .find(|member| !leader.is_null() && member.get("node") == Some(leader));
    match named.and_then(|member| member.get("name")) {
        Some(name) => output::cell(name),
        None if leader.is_null() => "none".to_owned(),
        None => output::cell(leader),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fewer_copies_are_told() {
        let told =
            |copies, at_most| fewer_copies(&json!({"copies": copies, "copies_at_most": at_most}));
        assert_eq!(told(3, 3), None);
        assert!(told(2, 3).is_some_and(|said| said.contains("have 2 copies")));
        assert!(told(1, 2).is_some_and(|said| said.contains("have 1 copy ")));
    }

    #[test]
    fn the_leader_is_shown_by_name() {
        let members = [
            json!({"node": 1, "name": "node1"}),
            json!({"node": 2, "name": "node2"}),
        ];
        assert_eq!(leader(&json!({"leader": 2}), &members), "node2");
        assert_eq!(leader(&json!({"leader": "node1"}), &members), "node1");
        assert_eq!(leader(&json!({"leader": null}), &members), "none");
    }
}

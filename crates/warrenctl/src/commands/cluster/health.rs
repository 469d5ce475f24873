//! `warrenctl cluster health`: checks every node and prints one verdict with its reasons.
//!
//! The selected node collects each member's health over its peer links, because the user may not be
//! allowed to log in to other nodes. If it runs an older release, the members are queried directly
//! and in parallel, so that hung nodes cost only one timeout.
//!
//! The cluster is unhealthy if queues are unavailable, the metadata group has no leader, a peer
//! link between running nodes is missing, or a node is down, not serving or has an alarm. A cluster
//! that cannot tolerate another failure is unhealthy if it has already lost a voter; if it never
//! had enough nodes, that is only a warning.

use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::client::{Client, Method, Request};
use crate::commands::{Context, cluster};
use crate::failure::Failure;
use crate::output;

const COLUMNS: [&str; 7] = [
    "name",
    "up",
    "serves",
    "alarms",
    "links",
    "quorum_critical",
    "problem",
];

/// A leadership transfer leaves a shard leaderless for less than this, which is not worth
/// reporting.
const HANDOVER_GRACE: Duration = Duration::from_millis(300);
/// Leaderless shards are checked again only if the first round of requests took less than this.
const RECHECK_BUDGET: Duration = Duration::from_secs(1);

/// Runs `cluster health`.
pub fn run(context: &Context) -> Result<(), Failure> {
    let started = Instant::now();
    // Send the requests in parallel, because each may wait for a hung node.
    let (response, ring, parked) = std::thread::scope(|scope| {
        let parked = scope.spawn(|| parked_warnings(&context.client));
        let ring = scope.spawn(|| context.client.get("/api/ring", &[]));
        let response = context.client.get("/api/cluster", &[("health", "true")]);
        let ring = ring.join().unwrap_or_else(|panic| resume_unwind(panic));
        (
            response,
            ring,
            parked.join().unwrap_or_else(|panic| resume_unwind(panic)),
        )
    });
    let (response, ring) = (response?, ring?);
    let members = cluster::members(&response)?;
    // The first node may already have waited for a hung member, so do not wait the full timeout
    // again.
    let spent = started.elapsed();
    let mut nodes = cluster::query_members(members, |member| {
        member_health(&context.client, &response, member, spent)
    });
    // The API orders members by node id, which is random.
    nodes.sort_by_key(|node| output::cell(&node["name"]));
    let mut shards = DegradedShards::from_ring(&ring);
    if !shards.without_leader.is_empty() && started.elapsed() < RECHECK_BUDGET {
        std::thread::sleep(HANDOVER_GRACE);
        shards = DegradedShards::from_ring(&context.client.get("/api/ring", &[])?);
    }
    let (reasons, mut warnings) = evaluate_health(&response, &shards, &nodes);
    warnings.extend(parked);
    let shown = json!({"healthy": reasons.is_empty(), "reasons": reasons, "warnings": warnings, "nodes": nodes});
    context.print_text(&shown, || {
        let mut text: String = reasons.iter().map(|line| format!("{line}\n")).collect();
        if !reasons.is_empty() {
            text.push('\n');
        }
        text.push_str(&context.table(&COLUMNS, &[], &nodes));
        if !warnings.is_empty() {
            let lines = warnings.iter().map(|line| format!("  {line}\n"));
            text.push_str(&format!("\nwarnings:\n{}", lines.collect::<String>()));
        }
        if reasons.is_empty() {
            text.push_str("\nthe cluster is healthy\n");
        }
        text
    })?;
    if reasons.is_empty() {
        return Ok(());
    }
    Err(Failure::Unhealthy(format!(
        "the cluster is not healthy: {}",
        reasons.join("; ")
    )))
}

/// Returns a warning for each queue with parked messages. Errors are ignored: an unavailable node
/// is reported elsewhere, and older releases have no parked messages.
fn parked_warnings(client: &Client) -> Vec<String> {
    let check = fetch_check(client, "/api/health/checks/parked-messages").unwrap_or_default();
    let warning = |queue: &Value| {
        let [name, vhost, count] =
            ["name", "vhost", "messages_parked"].map(|field| output::cell(&queue[field]));
        format!(
            "queue '{name}' in vhost '{vhost}' has parked messages ({count}): see `warrenctl queue parked`"
        )
    };
    check["queues"]
        .as_array()
        .into_iter()
        .flatten()
        .map(warning)
        .collect()
}

/// Returns the health row of one member. If the member cannot be queried, the error goes in
/// `problem`.
fn member_health(client: &Client, cluster: &Value, member: &Value, spent: Duration) -> Value {
    let up = member["up"] == true;
    let mut node = json!({
        "name": member["name"], "up": up, "voter": member["voter"], "draining": member["draining"],
        "serves": null, "alarms": null, "links": null, "links_missing": null, "quorum_critical": null, "problem": null,
    });
    if !up {
        node["problem"] = json!("node is down");
        return node;
    }
    if let Some(health) = member.get("health") {
        for field in ["serves", "problem", "alarms", "quorum_critical"] {
            node[field] = health[field].clone();
        }
        let linked = health["linked"].as_array();
        record_links(&mut node, cluster, |other| {
            linked.is_some_and(|names| names.contains(&other["name"]))
        });
        return node;
    }
    match client
        .for_member(cluster, member)
        .and_then(|client| query_node_health(&client.with_remaining_timeout(spent), &mut node))
    {
        Ok(()) => {}
        Err(failure) => node["problem"] = json!(failure.to_string()),
    }
    node
}

fn query_node_health(client: &Client, node: &mut Value) -> Result<(), Failure> {
    // This endpoint reports storage failures and any other reason for not serving.
    let health = fetch_check(client, "/api/health?allow_drained=true")?;
    node["serves"] = json!(health["status"] == "ok");
    if health["status"] != "ok" {
        node["problem"] = health["reason"].clone();
    }
    let alarms = fetch_check(client, "/api/health/checks/local-alarms")?;
    let alarms = alarms["alarms"].as_array().into_iter().flatten();
    node["alarms"] = alarms.map(|alarm| alarm["resource"].clone()).collect();
    let critical = fetch_check(client, "/api/health/checks/node-is-quorum-critical")?;
    node["quorum_critical"] = json!(critical["status"] != "ok");
    let seen = client.get("/api/cluster", &[])?;
    record_links(node, &seen, |other| other["linked"] == true);
    Ok(())
}

/// Records which of the other running members the node has peer links to.
fn record_links(node: &mut Value, cluster: &Value, is_linked: impl Fn(&Value) -> bool) {
    let members = cluster["members"].as_array().into_iter().flatten();
    let others = members.filter(|other| other["name"] != node["name"] && other["up"] == true);
    let (linked, missing): (Vec<&Value>, Vec<&Value>) = others.partition(|other| is_linked(other));
    node["links"] = json!(format!("{}/{}", linked.len(), linked.len() + missing.len()));
    node["links_missing"] = missing.iter().map(|other| other["name"].clone()).collect();
}

/// Returns the body of a health check, whether it passed or failed.
fn fetch_check(client: &Client, path: &str) -> Result<Value, Failure> {
    let response = client.send_raw(&Request::new(Method::Get, path))?;
    if response.status == 503 {
        let body = serde_json::from_str::<Value>(&response.text).unwrap_or_default();
        if body["status"].is_string() {
            return Ok(body);
        }
    }
    client.parse_response(response)
}

/// Shards that are unavailable or not replicated.
#[derive(Debug, Default, PartialEq, Eq)]
struct DegradedShards {
    /// Numbers of the shards that have no running leader or no quorum.
    without_leader: Vec<u64>,
    /// Number of shards with a single replica.
    single_replica: usize,
    /// Number of available shards in which a replica is missing or does not work.
    missing_replicas: usize,
}

impl DegradedShards {
    /// Finds the degraded shards in a response from `/api/ring`.
    fn from_ring(ring: &Value) -> Self {
        let rows = |key: &str| ring[key].as_array().into_iter().flatten();
        let is_up = |name: &Value| rows("members").any(|m| m["name"] == *name && m["up"] == true);
        let mut degraded = Self::default();
        for placement in rows("placements") {
            let Some(replicas) = placement["replicas"].as_array() else {
                continue;
            };
            let up = replicas.iter().filter(|name| is_up(name)).count();
            // A release that does not list a shard's members knows only its placement.
            let is_led = match placement.get("members") {
                Some(_) => !placement["leader"].is_null(),
                None => is_up(&placement["leader"]) && up * 2 > replicas.len(),
            };
            if !is_led {
                let number = placement["shard"].as_u64();
                degraded.without_leader.push(number.unwrap_or_default());
            }
            degraded.missing_replicas += usize::from(placement["state"] == "degraded");
            degraded.single_replica += usize::from(replicas.len() == 1);
        }
        degraded
    }
}

/// Returns the reasons why the cluster is unhealthy, most severe first, and the warnings.
fn evaluate_health(
    cluster: &Value,
    shards: &DegradedShards,
    nodes: &[Value],
) -> (Vec<String>, Vec<String>) {
    let (mut reasons, mut warnings) = (Vec::new(), Vec::new());
    match shards.without_leader[..] {
        [] => {}
        [one] => reasons.push(format!(
            "shard {one} has no leader: its queues are not available until a majority of its replicas return with their data"
        )),
        [..] => reasons.push(format!(
            "{} shards have no leader: their queues are not available",
            shards.without_leader.len()
        )),
    }
    if cluster["leader"].is_null() {
        reasons.push("the metadata group has no leader: nothing can be declared".to_owned());
    }
    for node in nodes {
        let name = output::cell(&node["name"]);
        if !node["problem"].is_null() {
            reasons.push(format!("{name}: {}", output::cell(&node["problem"])));
        } else if node["serves"] == false {
            reasons.push(format!("{name} is not serving clients"));
        }
        for alarm in node["alarms"].as_array().into_iter().flatten() {
            reasons.push(format!(
                "{name} is low on {}: publishers are blocked",
                output::cell(alarm)
            ));
        }
        for other in node["links_missing"].as_array().into_iter().flatten() {
            reasons.push(format!("{name} has no link to {}", output::cell(other)));
        }
        if node["draining"] == true {
            warnings.push(format!("{name} is drained or draining"));
        }
    }
    // A node that is down explains its missing replicas.
    if shards.missing_replicas > 0 && nodes.iter().all(|node| node["up"] == true) {
        let shards = output::count(shards.missing_replicas, "shard");
        warnings.push(format!(
            "replicas are missing in {shards}: see `warrenctl ring show`"
        ));
    }
    let drained = nodes.iter().filter(|node| node["draining"] == true);
    let drained: Vec<String> = drained.map(|node| output::cell(&node["name"])).collect();
    if shards.single_replica > 0 && !drained.is_empty() {
        let are = if drained.len() == 1 { "is" } else { "are" };
        warnings.push(format!(
            "durable queues have only one replica because {} {are} drained",
            drained.join(" and ")
        ));
    }
    let critical: Vec<String> = nodes
        .iter()
        .filter(|node| node["quorum_critical"] == true)
        .map(|node| output::cell(&node["name"]))
        .collect();
    if !critical.is_empty() {
        let message = format!(
            "stopping {} would leave the cluster or some of its queues without a majority",
            critical.join(" or ")
        );
        if nodes.iter().any(|n| n["voter"] == true && n["up"] != true) {
            reasons.push(message);
        } else {
            warnings.push(message);
        }
    }
    (reasons, warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str) -> Value {
        json!({"name": name, "up": true, "voter": true, "draining": false, "serves": true, "alarms": [], "links": "1/1",
            "links_missing": [], "quorum_critical": false, "problem": null})
    }

    #[test]
    fn quorum_critical_is_unhealthy_only_after_node_loss() {
        let led = json!({"leader": "a"});
        let mut nodes = [node("a"), node("b")];
        let shards = DegradedShards::default();
        assert_eq!(evaluate_health(&led, &shards, &nodes), (vec![], vec![]));
        // A two-node cluster can never tolerate a failure, so this is only a warning.
        nodes[0]["quorum_critical"] = json!(true);
        let (reasons, warnings) = evaluate_health(&led, &shards, &nodes);
        assert_eq!((reasons.len(), warnings.len()), (0, 1));
        nodes[1]["up"] = json!(false);
        nodes[1]["problem"] = json!("node is down");
        let (reasons, _) = evaluate_health(&led, &shards, &nodes);
        assert_eq!(reasons.len(), 2, "{reasons:?}");
    }

    #[test]
    fn each_node_problem_is_reported() {
        let led = json!({"leader": "a"});
        for (field, value, message) in [
            (
                "problem",
                json!("storage has failed"),
                "a: storage has failed",
            ),
            ("serves", json!(false), "a is not serving clients"),
            (
                "alarms",
                json!(["disk"]),
                "a is low on disk: publishers are blocked",
            ),
            ("links_missing", json!(["b"]), "a has no link to b"),
        ] {
            let mut bad = node("a");
            bad[field] = value;
            assert_eq!(
                evaluate_health(&led, &DegradedShards::default(), &[bad]).0,
                [message]
            );
        }
        let none = json!({"leader": null});
        let (reasons, _) = evaluate_health(&none, &DegradedShards::default(), &[node("a")]);
        assert!(reasons[0].contains("no leader"), "{reasons:?}");
    }

    #[test]
    fn leaderless_shards_are_reported_first() {
        let placed = |shard: u64, leader: Value, replicas: Value| json!({"shard": shard, "leader": leader, "replicas": replicas});
        let shards = DegradedShards::from_ring(&json!({
            "members": [{"name": "a", "up": true}, {"name": "b", "up": true}, {"name": "c", "up": false}],
            "placements": [
                placed(0, json!("a"), json!(["a", "b", "c"])),
                placed(1, json!("c"), json!(["a", "b", "c"])),
                placed(2, json!(null), json!(["a", "b"])),
                placed(3, json!("a"), json!(["a", "c"])),
                placed(4, json!("a"), json!(["a"])),
                placed(5, json!(null), json!(null)),
            ],
        }));
        let expected = DegradedShards {
            without_leader: vec![1, 2, 3],
            single_replica: 1,
            missing_replicas: 0,
        };
        assert_eq!(shards, expected);
        let mut drained = node("b");
        drained["draining"] = json!(true);
        let (reasons, warnings) =
            evaluate_health(&json!({"leader": null}), &shards, &[node("a"), drained]);
        assert!(
            reasons[0].starts_with("3 shards have no leader: their queues"),
            "{reasons:?}"
        );
        assert!(
            warnings
                .iter()
                .any(|message| message.contains("only one replica")),
            "{warnings:?}"
        );
    }
}

//! `warrenctl cluster health`: whether the cluster is well, node by node, with one verdict and the reasons for it.
//!
//! The node that is asked has each member's word over its links, since the user may not be let in
//! elsewhere. If it is of an older release, the members are asked directly, all at once, so that
//! one that hangs costs its deadline once. A cluster is made unwell by: queues that are not
//! available, a node that is down, does not serve or has an alarm, links that are missing between
//! nodes that are up, no leader. A cluster that cannot lose another node is unwell if it has lost
//! one already, and only warned of if it never had enough.

use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{Context, cluster};
use crate::client::{Client, Method, Request};
use crate::failure::Failure;
use crate::output::{self, Table};

const COLUMNS: [&str; 7] = [
    "name",
    "up",
    "serves",
    "alarms",
    "links",
    "quorum_critical",
    "problem",
];

/// A shard that changes hands has no leader for less than this: nothing that anybody need hear of.
const HANDOVER_GRACE: Duration = Duration::from_millis(300);
/// If all have answered within this, there is time to look again.
const RECHECK_BUDGET: Duration = Duration::from_secs(1);

/// Runs the verb.
pub fn run(context: &Context) -> Result<(), Failure> {
    let started = Instant::now();
    // All at once: each may wait for a node that hangs.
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
    // The first node may have waited for one that hangs, and another wait for it would be too long.
    let spent = started.elapsed();
    let mut nodes = cluster::query_members(members, |member| {
        member_health(&context.client, &response, member, spent)
    });
    // The API has them by identity, which is drawn at random.
    nodes.sort_by_key(|node| output::cell(&node["name"]));
    let mut shards = DegradedShards::from_ring(&ring);
    if !shards.without_leader.is_empty() && started.elapsed() < RECHECK_BUDGET {
        std::thread::sleep(HANDOVER_GRACE);
        shards = DegradedShards::from_ring(&context.client.get("/api/ring", &[])?);
    }
    let (reasons, mut warnings) = evaluate_health(&response, &shards, &nodes);
    warnings.extend(parked);
    let shown = json!({"healthy": reasons.is_empty(), "reasons": reasons, "warnings": warnings, "nodes": nodes});
    output::print(context.format, &shown, || {
        let mut text: String = reasons.iter().map(|line| format!("{line}\n")).collect();
        if !reasons.is_empty() {
            text.push('\n');
        }
        text.push_str(&Table::from_objects(&COLUMNS, &nodes).to_string());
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

/// A warning for each queue with parked messages. A node that cannot say is told of elsewhere, and
/// one of an older release has none.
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

/// One node, by its own word, or with the problem that kept it from answering.
fn member_health(client: &Client, cluster: &Value, member: &Value, spent: Duration) -> Value {
    let up = member["up"] == true;
    let mut node = json!({
        "name": member["name"], "up": up, "voter": member["voter"], "draining": member["draining"],
        "serves": null, "alarms": null, "links": null, "links_missing": null, "quorum_critical": null, "problem": null,
    });
    if !up {
        node["problem"] = json!("it is down");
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
    // Failed storage is told here, as is what else keeps it from serving.
    let health = fetch_check(client, "/api/health")?;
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

/// Notes a node's links to the other members that are up.
fn record_links(node: &mut Value, cluster: &Value, is_linked: impl Fn(&Value) -> bool) {
    let members = cluster["members"].as_array().into_iter().flatten();
    let others = members.filter(|other| other["name"] != node["name"] && other["up"] == true);
    let (linked, missing): (Vec<&Value>, Vec<&Value>) = others.partition(|other| is_linked(other));
    node["links"] = json!(format!("{}/{}", linked.len(), linked.len() + missing.len()));
    node["links_missing"] = missing.iter().map(|other| other["name"].clone()).collect();
}

/// A check's answer, whether it passed or failed.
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

/// Shards that are worse off than they should be.
#[derive(Debug, Default, PartialEq, Eq)]
struct DegradedShards {
    /// Nobody leads them, or could: a majority of their replicas does not answer. Their numbers.
    without_leader: Vec<u64>,
    /// They are on one node only.
    single_replica: usize,
}

impl DegradedShards {
    /// By an answer of `/api/ring`.
    fn from_ring(ring: &Value) -> Self {
        let rows = |key: &str| ring[key].as_array().into_iter().flatten();
        let is_up = |name: &Value| rows("members").any(|m| m["name"] == *name && m["up"] == true);
        let mut degraded = Self::default();
        for placement in rows("placements") {
            let Some(replicas) = placement["replicas"].as_array() else {
                continue;
            };
            let up = replicas.iter().filter(|name| is_up(name)).count();
            let is_led = is_up(&placement["leader"]) && up * 2 > replicas.len();
            if !is_led {
                let number = placement["shard"].as_u64();
                degraded.without_leader.push(number.unwrap_or_default());
            }
            degraded.single_replica += usize::from(replicas.len() == 1);
        }
        degraded
    }
}

/// The reasons why the cluster is unwell, the worst first, and the warnings.
fn evaluate_health(
    cluster: &Value,
    shards: &DegradedShards,
    nodes: &[Value],
) -> (Vec<String>, Vec<String>) {
    let (mut reasons, mut warnings) = (Vec::new(), Vec::new());
    match shards.without_leader[..] {
        [] => {}
        [one] => reasons.push(format!(
            "shard {one} has no leader: its queues are not available until a majority of its replicas is back, each with its data"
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
            reasons.push(format!("{name} does not serve clients"));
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
            warnings.push(format!("{name} is drained, or being drained"));
        }
    }
    let drained = nodes.iter().filter(|node| node["draining"] == true);
    let drained: Vec<String> = drained.map(|node| output::cell(&node["name"])).collect();
    if shards.single_replica > 0 && !drained.is_empty() {
        let are = if drained.len() == 1 { "is" } else { "are" };
        warnings.push(format!(
            "durable queues have one copy only, since {} {are} drained",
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
            "without {} the cluster or some of its queues would have no majority",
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
        // Two nodes never can lose one: that is no news.
        nodes[0]["quorum_critical"] = json!(true);
        let (reasons, warnings) = evaluate_health(&led, &shards, &nodes);
        assert_eq!((reasons.len(), warnings.len()), (0, 1));
        nodes[1]["up"] = json!(false);
        nodes[1]["problem"] = json!("it is down");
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
            ("serves", json!(false), "a does not serve clients"),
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
                .any(|message| message.contains("one copy only")),
            "{warnings:?}"
        );
    }
}

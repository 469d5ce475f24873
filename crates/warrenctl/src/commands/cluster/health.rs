//! `warrenctl cluster health`: checks every node and prints one verdict with its reasons.
//!
//! The selected node collects each member's health over its peer links, because the user may not be
//! allowed to log in to other nodes.
//!
//! The cluster is unhealthy if queues are unavailable, the metadata group has no leader, a peer
//! link between running nodes is missing, or a node is down, not serving or has an alarm. A cluster
//! that cannot tolerate another failure is unhealthy if it has already lost a voter; if it never
//! had enough nodes, that is only a warning.

use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::json;
use warren_api_types::cluster::{Cluster, ClusterMember};
use warren_api_types::doctor::{ParkedQueue, ParkedQueues};
use warren_api_types::ring::{Ring, ShardState};

use super::check;
use crate::client::Client;
use crate::commands::{Context, cluster};
use crate::failure::Failure;
use crate::output::{self, cell_of};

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

/// One node's row. The optional fields are unknown if the node has not reported.
#[derive(Debug, Default, Serialize)]
struct NodeHealth {
    name: String,
    up: bool,
    voter: bool,
    draining: bool,
    serves: Option<bool>,
    alarms: Option<Vec<String>>,
    /// The number of the node's peer links, and of the other running nodes.
    links: Option<String>,
    links_missing: Option<Vec<String>>,
    quorum_critical: Option<bool>,
    problem: Option<String>,
}

/// Runs `cluster health`.
pub fn run(context: &Context) -> Result<(), Failure> {
    let started = Instant::now();
    // Send the requests in parallel, because each may wait for a hung node.
    let (response, ring, parked) = std::thread::scope(|scope| {
        let parked = scope.spawn(|| parked_warnings(&context.client));
        let ring = scope.spawn(|| cluster::fetch_ring(context));
        let response = context
            .client
            .get_typed::<Cluster>("/api/cluster", &[("health", "true")]);
        let ring = ring.join().unwrap_or_else(|panic| resume_unwind(panic));
        (
            response,
            ring,
            parked.join().unwrap_or_else(|panic| resume_unwind(panic)),
        )
    });
    let (response, ring) = (response?, ring?);
    let members = response.members.iter();
    let mut nodes = Vec::from_iter(members.map(|member| member_health(&response, member)));
    // The API orders members by node id, which is random.
    nodes.sort_by_key(|node| cell_of(&node.name));
    let mut shards = DegradedShards::from_ring(&ring);
    if !shards.without_leader.is_empty() && started.elapsed() < RECHECK_BUDGET {
        std::thread::sleep(HANDOVER_GRACE);
        shards = DegradedShards::from_ring(&cluster::fetch_ring(context)?);
    }
    let (reasons, mut warnings) = evaluate_health(response.leader.is_some(), &shards, &nodes);
    warnings.extend(parked);
    let shown = json!({"healthy": reasons.is_empty(), "reasons": reasons, "warnings": warnings, "nodes": nodes});
    context.print_text(&shown, || {
        let mut text: String = reasons.iter().map(|line| format!("{line}\n")).collect();
        if !reasons.is_empty() {
            text.push('\n');
        }
        text.push_str(&context.table(&COLUMNS, &[], &output::to_rows(&nodes)));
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
/// is reported elsewhere.
fn parked_warnings(client: &Client) -> Vec<String> {
    let check = check::fetch::<ParkedQueues>(client, "/api/health/checks/parked-messages");
    let warning = |queue: &ParkedQueue| {
        let (name, vhost, count) = (
            cell_of(&queue.name),
            cell_of(&queue.vhost),
            queue.messages_parked,
        );
        format!(
            "queue '{name}' in vhost '{vhost}' has parked messages ({count}): see `warrenctl queue parked`"
        )
    };
    let queues = check.iter().flat_map(|check| &check.details.queues);
    queues.map(warning).collect()
}

/// Returns the health row of one member.
fn member_health(cluster: &Cluster, member: &ClusterMember) -> NodeHealth {
    let mut node = NodeHealth {
        name: member.name.clone(),
        up: member.up,
        voter: member.voter,
        draining: member.share.draining,
        ..NodeHealth::default()
    };
    if !member.up {
        node.problem = Some("node is down".to_owned());
    } else if let Some(health) = &member.health {
        node.serves = Some(health.serves);
        node.problem = health.problem.clone();
        node.alarms = Some(health.alarms.clone());
        node.quorum_critical = Some(health.quorum_critical);
        let others = cluster
            .members
            .iter()
            .filter(|other| other.name != member.name && other.up);
        let (linked, missing): (Vec<_>, Vec<_>) = others
            .map(|other| other.name.clone())
            .partition(|name| health.linked.contains(name));
        node.links = Some(format!("{}/{}", linked.len(), linked.len() + missing.len()));
        node.links_missing = Some(missing);
    } else {
        node.problem = Some("node did not respond in time".to_owned());
    }
    node
}

/// Shards that are unavailable or not replicated.
#[derive(Debug, Default, PartialEq, Eq)]
struct DegradedShards {
    /// Numbers of the shards that have no running leader or no quorum.
    without_leader: Vec<u16>,
    /// Number of shards with a single replica.
    single_replica: usize,
    /// Number of available shards in which a replica is missing or does not work.
    missing_replicas: usize,
}

impl DegradedShards {
    /// Finds the degraded shards in a response from `/api/ring`.
    fn from_ring(ring: &Ring) -> Self {
        let mut degraded = Self::default();
        for placement in &ring.placements {
            let Some(replicas) = &placement.replicas else {
                continue;
            };
            if placement.leader.is_none() {
                degraded.without_leader.push(placement.shard);
            }
            degraded.missing_replicas += usize::from(placement.state == ShardState::Degraded);
            degraded.single_replica += usize::from(replicas.len() == 1);
        }
        degraded
    }
}

/// Returns the reasons why the cluster is unhealthy, most severe first, and the warnings.
fn evaluate_health(
    has_leader: bool,
    shards: &DegradedShards,
    nodes: &[NodeHealth],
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
    if !has_leader {
        reasons.push("the metadata group has no leader: nothing can be declared".to_owned());
    }
    for node in nodes {
        let name = cell_of(&node.name);
        if let Some(problem) = &node.problem {
            reasons.push(format!("{name}: {}", cell_of(problem)));
        } else if node.serves == Some(false) {
            reasons.push(format!("{name} is not serving clients"));
        }
        for alarm in node.alarms.iter().flatten() {
            let effect = match alarm.as_str() {
                "disk" => "publishers are blocked unless a majority of replicas has room",
                _ => "publishers are blocked",
            };
            reasons.push(format!("{name} is low on {}: {effect}", cell_of(alarm)));
        }
        for other in node.links_missing.iter().flatten() {
            reasons.push(format!("{name} has no link to {}", cell_of(other)));
        }
        if node.draining {
            warnings.push(format!("{name} is drained or draining"));
        }
    }
    // A node that is down explains its missing replicas.
    if shards.missing_replicas > 0 && nodes.iter().all(|node| node.up) {
        let shards = output::count(shards.missing_replicas, "shard");
        warnings.push(format!(
            "replicas are missing in {shards}: see `warrenctl ring show`"
        ));
    }
    let drained = nodes.iter().filter(|node| node.draining);
    let drained: Vec<String> = drained.map(|node| cell_of(&node.name)).collect();
    if shards.single_replica > 0 && !drained.is_empty() {
        let are = if drained.len() == 1 { "is" } else { "are" };
        warnings.push(format!(
            "durable queues have only one replica because {} {are} drained",
            drained.join(" and ")
        ));
    }
    let critical: Vec<String> = nodes
        .iter()
        .filter(|node| node.quorum_critical == Some(true))
        .map(|node| cell_of(&node.name))
        .collect();
    if !critical.is_empty() {
        let message = format!(
            "stopping {} would leave the cluster or some of its queues without a majority",
            critical.join(" or ")
        );
        if nodes.iter().any(|n| n.voter && !n.up) {
            reasons.push(message);
        } else {
            warnings.push(message);
        }
    }
    (reasons, warnings)
}

#[cfg(test)]
mod tests {
    use warren_api_types::ring::Placement;

    use super::*;

    fn node(name: &str) -> NodeHealth {
        NodeHealth {
            name: name.to_owned(),
            up: true,
            voter: true,
            serves: Some(true),
            ..NodeHealth::default()
        }
    }

    #[test]
    fn quorum_critical_is_unhealthy_only_after_node_loss() {
        let mut nodes = [node("a"), node("b")];
        let shards = DegradedShards::default();
        assert_eq!(evaluate_health(true, &shards, &nodes), (vec![], vec![]));
        // A two-node cluster can never tolerate a failure, so this is only a warning.
        nodes[0].quorum_critical = Some(true);
        let (reasons, warnings) = evaluate_health(true, &shards, &nodes);
        assert_eq!((reasons.len(), warnings.len()), (0, 1));
        nodes[1].up = false;
        nodes[1].problem = Some("node is down".into());
        let (reasons, _) = evaluate_health(true, &shards, &nodes);
        assert_eq!(reasons.len(), 2, "{reasons:?}");
    }

    #[test]
    fn each_node_problem_is_reported() {
        let problem = Some("storage has failed".to_owned());
        let one = |name: &str| Some(vec![name.to_owned()]);
        for (bad, message) in [
            (
                NodeHealth {
                    problem,
                    ..node("a")
                },
                "a: storage has failed",
            ),
            (
                NodeHealth {
                    serves: Some(false),
                    ..node("a")
                },
                "a is not serving clients",
            ),
            (
                NodeHealth {
                    alarms: one("disk"),
                    ..node("a")
                },
                "a is low on disk: publishers are blocked unless a majority of replicas has room",
            ),
            (
                NodeHealth {
                    links_missing: one("b"),
                    ..node("a")
                },
                "a has no link to b",
            ),
        ] {
            assert_eq!(
                evaluate_health(true, &DegradedShards::default(), &[bad]).0,
                [message]
            );
        }
        let (reasons, _) = evaluate_health(false, &DegradedShards::default(), &[node("a")]);
        assert!(reasons[0].contains("no leader"), "{reasons:?}");
    }

    #[test]
    fn leaderless_shards_are_reported_first() {
        let placed = |shard, leader: Option<&str>, replicas: Option<&[&str]>| Placement {
            shard,
            leader: leader.map(str::to_owned),
            replicas: replicas.map(|all| all.iter().map(|name| Some(name.to_string())).collect()),
            ..Placement::default()
        };
        let shards = DegradedShards::from_ring(&Ring {
            placements: vec![
                placed(0, Some("a"), Some(&["a", "b", "c"])),
                placed(1, None, Some(&["a", "b", "c"])),
                placed(2, None, Some(&["a", "b"])),
                placed(3, None, Some(&["a", "c"])),
                placed(4, Some("a"), Some(&["a"])),
                placed(5, None, None),
            ],
            ..Ring::default()
        });
        let expected = DegradedShards {
            without_leader: vec![1, 2, 3],
            single_replica: 1,
            missing_replicas: 0,
        };
        assert_eq!(shards, expected);
        let mut drained = node("b");
        drained.draining = true;
        let (reasons, warnings) = evaluate_health(false, &shards, &[node("a"), drained]);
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

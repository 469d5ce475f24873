//! The probe that each node runs for the `availability` invariant. It samples what the node reports
//! about itself, and publishes through the node to a queue in every shard.

use crate::oracle::Oracle;
use futures::future::{join, join_all};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use warren_amqp091::OwnedTable;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::message::Native;
use warren_model::{Command, ShardId};
use warren_node::audit::Actor;
use warren_node::{Node, OutgoingMessage, Principal};

const READINESS_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two rounds of publishes, and the timeout of each.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a publish that may wait behind others on a slow path.
const SLOW_PATH_TIMEOUT: Duration = Duration::from_secs(30);

/// Probes a node until the clients stop. Must run on the node's host.
pub(crate) async fn run(number: usize, node: Arc<Node>, oracle: Oracle) {
    let record_unready = || {
        let now = oracle.now();
        oracle.state().availability.record_unready(number, now);
    };
    record_unready();
    let sample_readiness = async {
        while !oracle.is_stopping() && !node.is_stopping() {
            if node.unhealthy_reason().is_some() {
                record_unready();
            }
            sleep(READINESS_INTERVAL).await;
        }
    };
    let start_probe = async |shard| {
        let probe = |timeout| probe(number, node.clone(), oracle.clone(), shard, timeout);
        if has_slow_leader(&oracle, number, shard) || has_slow_return(&oracle, number, shard) {
            // The probes of the other shards must not wait for this one.
            tokio::task::spawn_local(probe(SLOW_PATH_TIMEOUT));
        } else {
            probe(PUBLISH_INTERVAL).await;
        }
    };
    let probe_shards = async {
        while !oracle.is_stopping() && !node.is_stopping() {
            let shards: Vec<ShardId> = node.metadata().table().read().active_shards().collect();
            let round = join_all(shards.into_iter().map(&start_probe));
            join(round, sleep(PUBLISH_INTERVAL)).await;
            let survey = node.placement().survey().await.shards.into_iter();
            let running = survey.filter(|shard| shard.state.is_available());
            let running = running.map(|shard| shard.id).collect();
            oracle.state().availability.record_running(number, running);
        }
    };
    join(sample_readiness, probe_shards).await;
}

async fn probe(number: usize, node: Arc<Node>, oracle: Oracle, shard: ShardId, timeout: Duration) {
    let (had_alarm, began) = (has_disk_alarm(&oracle), oracle.now());
    if !publish(&node, shard, timeout).await {
        // A new shard gets its queue only once the metadata group commits.
        if !has_queue(&node, shard) && lacks_metadata_majority(&node, &oracle) {
            let now = oracle.now();
            oracle
                .state()
                .availability
                .record_confirm(number, shard, now);
        }
        return;
    }
    if had_alarm && has_disk_alarm(&oracle) {
        oracle.record("probe", "a publish was confirmed during a disk alarm");
    }
    let now = oracle.now();
    if now > began + PUBLISH_INTERVAL && has_slow_leader(&oracle, number, shard) {
        oracle.record("probe", "a publish has waited on the path to a slow leader");
    }
    if now > began + PUBLISH_INTERVAL && has_slow_return(&oracle, number, shard) {
        oracle.record("probe", "a confirm has waited on the path to a slow node");
    }
    oracle
        .state()
        .availability
        .record_confirm(number, shard, now);
}

/// Returns whether the node `from` reaches the shard's leader over a slow path.
fn has_slow_leader(oracle: &Oracle, from: usize, shard: ShardId) -> bool {
    let mut leaders = remote_leaders(oracle, from, shard).into_iter();
    leaders.any(|host| oracle.state().conditions.is_slow(host))
}

/// Returns whether the shard's confirms reach the node `to` over a slow path.
fn has_slow_return(oracle: &Oracle, to: usize, shard: ShardId) -> bool {
    let is_slow = oracle.state().conditions.is_slow(to);
    is_slow && !remote_leaders(oracle, to, shard).is_empty()
}

/// Returns the nodes other than `from` that consider themselves the shard's leader.
fn remote_leaders(oracle: &Oracle, from: usize, shard: ShardId) -> Vec<usize> {
    let leads = |node: &Node| {
        node.shard_status(shard)
            .is_some_and(|s| s.leading.is_some())
    };
    let running = oracle.running().into_iter();
    let leaders = running.filter(|(host, node)| *host != from && leads(node));
    leaders.map(|(host, _)| host).collect()
}

fn has_disk_alarm(oracle: &Oracle) -> bool {
    let running = oracle.running();
    running.iter().any(|(_, node)| node.alarms().low().disk)
}

fn lacks_metadata_majority(node: &Node, oracle: &Oracle) -> bool {
    node.metadata().settled_voters().is_some_and(|voters| {
        let running = oracle.running().into_iter();
        let running = running.filter(|(_, node)| voters.contains(&node.id()));
        let hosts = Vec::from_iter(running.map(|(host, _)| host));
        !oracle.state().conditions.has_majority(&hosts, voters.len())
    })
}

fn queue_name(shard: ShardId) -> String {
    format!("availability.{}", shard.0)
}

fn has_queue(node: &Node, shard: ShardId) -> bool {
    let table = node.metadata().table().read();
    table.queue("/", &queue_name(shard)).is_some()
}

/// Returns whether a message for the shard's probe queue was confirmed.
async fn publish(node: &Node, shard: ShardId, timeout: Duration) -> bool {
    let name = queue_name(shard);
    if !has_queue(node, shard) {
        let mut arguments = OwnedTable::new();
        arguments.put("x-max-length", 1);
        // If this fails, the publish is unroutable and the next round tries again.
        declare_in_shard(node, shard, name.clone(), &arguments).await;
    }
    let message = OutgoingMessage {
        exchange: b"",
        routing_key: name.as_bytes(),
        properties: &[0, 0],
        body: b"probe",
        native: Native::NONE,
    };
    let (user, actor) = (Principal::internal("guest"), Actor::default());
    let published = warren_node::publish(node, &user, &actor, "/", &message, timeout);
    let published = tokio::time::timeout(timeout, published).await;
    matches!(published, Ok(Ok(true)))
}

/// Tries once to declare a durable queue in a given shard, which no client can choose.
pub(crate) async fn declare_in_shard(
    node: &Node,
    shard: ShardId,
    name: String,
    arguments: &OwnedTable,
) {
    let declare = DeclareQueue {
        vhost: "/".into(),
        name,
        durable: true,
        exclusive: false,
        auto_delete: false,
        server_named: false,
        arguments: arguments.to_bytes(),
        session: node.own_session(),
        location: QueueLocation::Shard(shard),
    };
    let command = Command::DeclareQueue(declare);
    let _ = node.metadata().propose(command, PUBLISH_INTERVAL).await;
}

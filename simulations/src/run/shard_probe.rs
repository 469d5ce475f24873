//! The probe that each node runs for the `availability` invariant. It samples what the node reports
//! about itself, and publishes through the node to a queue in every shard.

use crate::oracle::Oracle;
use futures::future::{join, join_all};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::message::Native;
use warren_model::{Command, ShardId};
use warren_node::audit::Actor;
use warren_node::{Node, OutgoingMessage, Principal};
use warren_protocol::OwnedTable;

const READINESS_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two rounds of publishes, and the timeout of each.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(2);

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
    let probe = async |shard| {
        let had_alarm = has_disk_alarm(&oracle);
        if publish(&node, shard).await {
            if had_alarm && has_disk_alarm(&oracle) {
                oracle.record("probe", "a publish was confirmed during a disk alarm");
            }
            let now = oracle.now();
            oracle
                .state()
                .availability
                .record_confirm(number, shard, now);
        }
    };
    let probe_shards = async {
        while !oracle.is_stopping() && !node.is_stopping() {
            let shards: Vec<ShardId> = node.metadata().table().read().active_shards().collect();
            let round = join_all(shards.into_iter().map(&probe));
            join(round, sleep(PUBLISH_INTERVAL)).await;
            let survey = node.placement().survey().await.shards.into_iter();
            let running = survey.filter(|shard| shard.state.is_available());
            let running = running.map(|shard| shard.id).collect();
            oracle.state().availability.record_running(number, running);
        }
    };
    join(sample_readiness, probe_shards).await;
}

fn has_disk_alarm(oracle: &Oracle) -> bool {
    let running = oracle.running();
    running.iter().any(|(_, node)| node.alarms().low().disk)
}

/// Returns whether a message for the shard's probe queue was confirmed.
async fn publish(node: &Node, shard: ShardId) -> bool {
    let name = format!("availability.{}", shard.0);
    if node.metadata().table().read().queue("/", &name).is_none() {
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
    let published = warren_node::publish(node, &user, &actor, "/", &message, PUBLISH_INTERVAL);
    let published = tokio::time::timeout(PUBLISH_INTERVAL, published).await;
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

//! The virtual host workload: imports private virtual hosts, replaces an exchange in them, and deletes them.
//! Some are created again while they are being swept.
//! The event exchange moves to each new virtual host.

use super::WorkloadContext;
use crate::cluster::node_task::run_on;
use std::sync::Arc;
use std::time::Duration;
use warren_amqp091::{OwnedTable, OwnedValue};
use warren_model::command::{
    ApplyTo, Binding, DeclareExchange, DeclareQueue, Destination, Policy, QueueLocation,
};
use warren_model::{Command, CommandOutcome, Definition, QueueId};
use warren_node::Node;

const NAME: &str = "read-your-declares";
const QUEUES: usize = 6;
const EXCHANGE: &str = "x";
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(ctx: &mut WorkloadContext) {
    for round in 0.. {
        if ctx.oracle.is_stopping() {
            return;
        }
        let vhost = format!("v.{}.{round}", ctx.host);
        let (node, name) = (ctx.any_node(), vhost.clone());
        let created = run_on(&ctx.cluster, node, move |node| create(node, name.clone()));
        if created.await.is_some() {
            ctx.cover_workload();
            let (node, name) = (ctx.any_node(), vhost.clone());
            let task = move |node| replace_exchange(node, name.clone());
            if let Some(inherited @ 1..) = run_on(&ctx.cluster, node, task).await {
                let description =
                    format_args!("a new exchange in '{vhost}' has {inherited} bindings");
                ctx.oracle.report_violation(NAME, description);
            }
            if ctx.chance(0.5) {
                replace_and_check(ctx, &vhost).await;
            }
        }
        let (node, swept) = (ctx.any_node(), vhost.clone());
        run_on(&ctx.cluster, node, move |node| delete(node, vhost.clone())).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        // Small steps could otherwise fall further behind in every round.
        run_on(&ctx.cluster, node, move |node| {
            wait_swept(node, swept.clone())
        })
        .await;
    }
}

async fn replace_and_check(ctx: &mut WorkloadContext, vhost: &str) {
    let (node, name) = (ctx.any_node(), vhost.to_owned());
    let replacements = run_on(&ctx.cluster, node, move |node| replace(node, name.clone())).await;
    for (_, node) in ctx.oracle.running() {
        let table = node.metadata().table().read();
        let is_lost =
            |id: &QueueId| id.created_at() <= table.index() && table.queue_by_id(*id).is_none();
        if node.metadata().may_route() && replacements.iter().flatten().any(is_lost) {
            let description = format_args!("deleting '{vhost}' removed a queue of its successor");
            return ctx.oracle.report_violation(NAME, description);
        }
    }
}

/// Creates a virtual host with durable queues, and returns their ids.
async fn create(node: Arc<Node>, vhost: String) -> Option<Vec<QueueId>> {
    let metadata = node.metadata();
    let put = Command::PutVhost {
        name: vhost.clone(),
    };
    metadata.propose(put, PROPOSAL_TIMEOUT).await.ok()?;
    let move_events = warren_routing::Table::event_vhost_command(&vhost);
    metadata.propose(move_events, PROPOSAL_TIMEOUT).await.ok()?;
    let shards: Vec<_> = metadata.table().read().active_shards().collect();
    let queue = |(number, shard)| {
        Definition::Queue(DeclareQueue {
            vhost: vhost.clone(),
            name: format!("q{number}"),
            durable: true,
            exclusive: false,
            auto_delete: false,
            server_named: false,
            arguments: Vec::new(),
            session: node.own_session(),
            location: QueueLocation::Shard(shard),
        })
    };
    let binding = |source: &str, number| {
        Definition::Binding(Binding {
            vhost: vhost.clone(),
            source: source.into(),
            destination: Destination::Queue(format!("q{number}")),
            key: Vec::new(),
            arguments: Vec::new(),
            session: node.own_session(),
        })
    };
    let mut definitions = vec![Definition::Exchange(exchange(&vhost))];
    definitions.extend((0..QUEUES).zip(shards.into_iter().cycle()).map(queue));
    for source in [EXCHANGE, "amq.fanout", "amq.topic"] {
        definitions.extend((0..QUEUES).map(|number| binding(source, number)));
    }
    let policy = Command::PutPolicy(Policy {
        vhost: vhost.clone(),
        operator: false,
        name: "all".into(),
        pattern: String::new(),
        apply_to: ApplyTo::Queues,
        priority: 0,
        definition: OwnedTable::from_iter([("max-length", OwnedValue::I64(10))]).to_bytes(),
    });
    for command in [Command::Import { definitions }, policy] {
        metadata.propose(command, PROPOSAL_TIMEOUT).await.ok()?;
    }
    let table = metadata.table().read();
    Some(table.queues(&vhost).map(|queue| queue.id).collect())
}

fn exchange(vhost: &str) -> DeclareExchange {
    DeclareExchange {
        vhost: vhost.into(),
        name: EXCHANGE.into(),
        kind: "topic".into(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: Vec::new(),
    }
}

/// Deletes the exchange, declares it again during its sweep, and returns the number of its bindings.
async fn replace_exchange(node: Arc<Node>, vhost: String) -> Option<usize> {
    let delete = Command::DeleteExchange {
        vhost: vhost.clone(),
        name: EXCHANGE.into(),
        if_unused: false,
    };
    for command in [delete, Command::DeclareExchange(exchange(&vhost))] {
        let proposed = node.metadata().propose(command, PROPOSAL_TIMEOUT).await;
        proposed
            .ok()
            .filter(|proposed| proposed.outcome == CommandOutcome::Done)?;
    }
    let table = node.metadata().table().read();
    Some(table.bindings_of_source(&vhost, EXCHANGE).count())
}

pub(super) async fn delete(node: Arc<Node>, name: String) -> Option<()> {
    let command = Command::DeleteVhost { name };
    let deleted = node.metadata().propose(command, PROPOSAL_TIMEOUT).await;
    deleted.ok().map(drop)
}

async fn wait_swept(node: Arc<Node>, name: String) -> Option<()> {
    let put = Command::PutVhost { name };
    node.metadata().wait_swept(&put, PROPOSAL_TIMEOUT).await;
    Some(())
}

async fn replace(node: Arc<Node>, vhost: String) -> Option<Vec<QueueId>> {
    delete(node.clone(), vhost.clone()).await?;
    create(node, vhost).await
}

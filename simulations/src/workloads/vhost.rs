//! The virtual host workload: empties private virtual hosts in batches, as the deletion of a large one
//! does. Meanwhile, another node may delete the same virtual host and create it again.
//! The event exchange moves to each new virtual host.

use super::WorkloadContext;
use crate::cluster::node_task::run_on;
use std::sync::Arc;
use std::time::Duration;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::{Command, QueueId};
use warren_node::Node;
use warren_node::audit::Actor;

const NAME: &str = "read-your-declares";
const QUEUES: usize = 6;
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(ctx: &mut WorkloadContext) {
    for round in 0.. {
        if ctx.oracle.is_stopping() {
            return;
        }
        let vhost = format!("v.{}.{round}", ctx.host);
        let (node, name) = (ctx.any_node(), vhost.clone());
        let created = run_on(&ctx.cluster, node, move |node| create(node, name.clone()));
        if let Some(queues) = created.await {
            ctx.cover_workload();
            empty_and_replace(ctx, &vhost, queues).await;
        }
        let node = ctx.any_node();
        run_on(&ctx.cluster, node, move |node| delete(node, vhost.clone())).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn empty_and_replace(ctx: &mut WorkloadContext, vhost: &str, queues: Vec<QueueId>) {
    let (emptier, replacer) = (ctx.any_node(), ctx.any_node());
    let (replaces, delay_ms) = (ctx.chance(0.5), ctx.below(50) as u64);
    let name = vhost.to_owned();
    let emptied = run_on(&ctx.cluster, emptier, move |node| {
        empty(node, name.clone(), queues.clone())
    });
    let replaced = async {
        replaces.then_some(())?;
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        let name = vhost.to_owned();
        let task = move |node| replace(node, name.clone());
        run_on(&ctx.cluster, replacer, task).await
    };
    let (left, replacements) = futures::future::join(emptied, replaced).await;
    if let Some(left @ 1..) = left {
        let description = format_args!("emptying virtual host '{vhost}' left {left} queues");
        ctx.oracle.report_violation(NAME, description);
    }
    for (_, node) in ctx.oracle.running() {
        let table = node.metadata().table().read();
        let is_lost =
            |id: &QueueId| id.created_at() <= table.index() && table.queue_by_id(*id).is_none();
        if node.metadata().may_route() && replacements.iter().flatten().any(is_lost) {
            let description = format_args!("emptying '{vhost}' deleted a queue of its successor");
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
    let declare = |(number, shard)| {
        let command = Command::DeclareQueue(DeclareQueue {
            vhost: vhost.clone(),
            name: format!("q{number}"),
            durable: true,
            exclusive: false,
            auto_delete: false,
            server_named: false,
            arguments: Vec::new(),
            session: node.own_session(),
            location: QueueLocation::Shard(shard),
        });
        metadata.propose(command, PROPOSAL_TIMEOUT)
    };
    let declares = (0..QUEUES).zip(shards.into_iter().cycle()).map(declare);
    futures::future::try_join_all(declares).await.ok()?;
    let table = metadata.table().read();
    Some(table.queues(&vhost).map(|queue| queue.id).collect())
}

pub(super) async fn delete(node: Arc<Node>, name: String) -> Option<()> {
    let command = Command::DeleteVhost { name };
    let deleted = node.metadata().propose(command, PROPOSAL_TIMEOUT).await;
    deleted.ok().map(drop)
}

async fn replace(node: Arc<Node>, vhost: String) -> Option<Vec<QueueId>> {
    delete(node.clone(), vhost.clone()).await?;
    create(node, vhost).await
}

/// Empties the virtual host that has `queues`. If that is reported as complete, returns how many are left.
async fn empty(node: Arc<Node>, vhost: String, queues: Vec<QueueId>) -> Option<usize> {
    let table = node.metadata().table();
    // A task that starts after the replacement would be right to empty the new virtual host.
    table.read().queue_by_id(*queues.first()?)?;
    let actor = Actor::default();
    let is_complete = node.admin().empty_vhost(&vhost, &actor).await.ok()?;
    is_complete.then(|| table.read().queues(&vhost).count())
}

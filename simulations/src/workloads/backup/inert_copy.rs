//! Creates the targets of a restore as inert copies, under a policy that would empty any other queue.

use crate::cluster::node_task::run_on;
use crate::workloads::WorkloadContext;
use crate::workloads::stream::running_node;
use std::sync::Arc;
use std::time::Duration;
use warren_amqp091::OwnedTable;
use warren_model::command::{ApplyTo, DeclareQueue, Policy, QueueLocation};
use warren_model::queue_settings::RESTORED_COPY;
use warren_model::{Command, CommandOutcome, Definition, ShardId};
use warren_node::Node;

/// Ends the name of a copy.
pub(super) const SUFFIX: &str = "inert-copy";
const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn declare(ctx: &mut WorkloadContext, names: &[String]) -> Option<()> {
    let (node, names) = (running_node(ctx), names.to_vec());
    run_on(&ctx.cluster, node, move |node| import(node, names.clone())).await
}

async fn import(node: Arc<Node>, names: Vec<String>) -> Option<()> {
    let metadata = node.metadata();
    let mut definitions = vec![Definition::Policy(Policy {
        vhost: "/".into(),
        operator: true,
        name: SUFFIX.into(),
        pattern: format!("{SUFFIX}$"),
        apply_to: ApplyTo::Queues,
        priority: 0,
        definition: OwnedTable::new()
            .put("max-length", 0_i32)
            .put("message-ttl", 1_i32)
            .put("expires", 1_i32)
            .to_bytes(),
    })];
    for name in names {
        let mut queue = DeclareQueue {
            vhost: "/".into(),
            name,
            durable: true,
            exclusive: false,
            auto_delete: false,
            server_named: false,
            arguments: OwnedTable::new()
                .put(RESTORED_COPY.0, RESTORED_COPY.1)
                .to_bytes(),
            session: node.own_session(),
            location: QueueLocation::Shard(ShardId(0)),
        };
        queue.location = node.locate_new_queue(&metadata.table().read(), &queue)?;
        definitions.push(Definition::Queue(queue));
    }
    let imported = metadata.propose(Command::Import { definitions }, TIMEOUT);
    (imported.await.ok()?.outcome == CommandOutcome::Done).then_some(())
}

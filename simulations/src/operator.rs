//! Operator actions on queues, for workloads that need more than AMQP.
//!
//! An [`OperatorRequest`] is sent to a node as a `NodeCommand`, because it must run with that
//! host's clock and sockets. There it calls the same functions as the HTTP API.

use crate::client::ClientError;
use crate::cluster::{Cluster, NodeCommand};
use crate::workloads::shovel::ShovelScenario;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use warren_links::LinkId;
use warren_model::author::{Author, Authored, AuthoredChange};
use warren_model::command::{ApplyTo, Policy};
use warren_model::link::{LinkAction, LinkChange};
use warren_model::{Command, FeatureLevel};
use warren_node::browse::{self, Bookmark, QueueBrowser};
use warren_node::{Node, Principal};
use warren_protocol::OwnedTable;
use warren_queue::protocol::MessageSet;

/// Timeout for an operator action. The action may still take effect afterwards.
const ACTION_TIMEOUT: Duration = Duration::from_secs(5);

/// An idempotent operator action on a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OperatorAction {
    Pause,
    Resume,
    /// Returns parked messages to their queue.
    Unpark,
    /// Sets the message TTL in milliseconds. It uses an operator policy, so that a regular policy
    /// for the replica count stays in force.
    SetTtl(i32),
    /// Starts a shovel from the queue, with the queue's name.
    StartShovel(ShovelScenario),
}

/// An action for a node to perform, with a channel that reports its success.
#[derive(Clone, Debug)]
pub(crate) struct OperatorRequest {
    queue: String,
    action: OperatorAction,
    done: mpsc::UnboundedSender<()>,
}

/// Makes `node` perform `action` on a queue, and waits until it has succeeded.
pub(crate) async fn operate(
    cluster: &Cluster,
    node: usize,
    queue: &str,
    action: OperatorAction,
) -> Result<(), ClientError> {
    let (done, mut completion) = mpsc::unbounded_channel();
    let request = OperatorRequest {
        queue: queue.to_owned(),
        action,
        done,
    };
    cluster.send_command(node, NodeCommand::Operate(request));
    let completed = tokio::time::timeout(ACTION_TIMEOUT, completion.recv()).await;
    completed.ok().flatten().ok_or(ClientError::TimedOut)
}

impl OperatorRequest {
    /// Performs the action on the node's host. On failure nothing is sent, and the caller sees a
    /// timeout.
    pub(crate) async fn run(self, node: Arc<Node>) {
        if self.perform(&node).await.is_some() {
            // The client may have timed out.
            let _ = self.done.send(());
        }
    }

    async fn perform(&self, node: &Arc<Node>) -> Option<()> {
        let user = Principal::internal("guest");
        let found = browse::find(node.admin(), &user, "/", &self.queue, true);
        let queue = found.await.ok()?;
        match self.action {
            OperatorAction::Pause => browse::pause(node.admin(), queue, true).await.ok(),
            OperatorAction::Resume => browse::pause(node.admin(), queue, false).await.ok(),
            OperatorAction::StartShovel(scenario) => self.start_shovel(node, scenario).await,
            OperatorAction::Unpark => {
                let mut walk =
                    QueueBrowser::new(node.admin(), queue, MessageSet::Parked, Bookmark::START);
                let parked = walk.next(u32::MAX).await.ok()?;
                let positions = parked.iter().map(|found| found.cursor.position);
                walk.unpark(positions.collect()).await.ok().map(drop)
            }
            OperatorAction::SetTtl(ttl_ms) => {
                let command = Command::PutPolicy(Policy {
                    vhost: "/".into(),
                    operator: true,
                    name: self.queue.clone(),
                    pattern: format!("^{}$", self.queue),
                    apply_to: ApplyTo::Queues,
                    priority: 0,
                    definition: OwnedTable::new().put("message-ttl", ttl_ms).to_bytes(),
                });
                let proposed = node.metadata().propose(command, ACTION_TIMEOUT).await;
                proposed.ok().map(drop)
            }
        }
    }

    async fn start_shovel(&self, node: &Node, scenario: ShovelScenario) -> Option<()> {
        let value = scenario.definition(&self.queue);
        let parameter = LinkId::shovel("/", &self.queue).parameter();
        let put = Command::PutParameter {
            parameter: parameter.clone(),
            value: value.clone(),
        };
        node.metadata().propose(put, ACTION_TIMEOUT).await.ok()?;
        let action = LinkAction::Resume { value };
        let change = AuthoredChange::Link(LinkChange { parameter, action });
        let start = if node.metadata().table().level() >= FeatureLevel::LINK_AUTHORS {
            // Unlike `Author::Administrator`, a named author is checked while the shovel runs.
            let author = Author::Internal("guest".into());
            Command::Authored(Box::new(Authored { author, change }))
        } else {
            Command::from(change)
        };
        node.metadata()
            .propose(start, ACTION_TIMEOUT)
            .await
            .ok()
            .map(drop)
    }
}

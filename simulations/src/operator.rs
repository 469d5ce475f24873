//! An operator's actions on a queue, which clients ask for.
//!
//! Flow: an [`Errand`] goes to a node as an order, since it needs that host's clock and sockets.
//! There it calls what the HTTP API would call.

use crate::client::Failure;
use crate::cluster::{Cluster, Order};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use warren_model::Command;
use warren_model::command::{ApplyTo, Policy};
use warren_node::Node;
use warren_node::audit::Who;
use warren_node::shelves::{self, Bookmark, Walk};
use warren_protocol::OwnedTable;
use warren_queue::calls::Shelf;

/// An operator waits so long for an answer. The action may still take effect later.
const PATIENCE: Duration = Duration::from_secs(5);

/// An action that may be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Pause,
    Resume,
    /// Returns parked messages to their queue.
    Unpark,
    /// Sets a time to live, in milliseconds. It takes an operator policy, which leaves the policy
    /// for the number of replicas in force.
    SetTtl(i32),
}

/// An action on its way to a node.
#[derive(Clone, Debug)]
pub(crate) struct Errand {
    queue: String,
    action: Action,
    done: mpsc::UnboundedSender<()>,
}

/// Has a node act on a queue, and waits until that is done.
pub(crate) async fn operate(
    cluster: &Cluster,
    node: usize,
    queue: &str,
    action: Action,
) -> Result<(), Failure> {
    let (done, mut answer) = mpsc::unbounded_channel();
    let errand = Errand {
        queue: queue.to_owned(),
        action,
        done,
    };
    cluster.order(node, Order::Operate(errand));
    let answered = tokio::time::timeout(PATIENCE, answer.recv()).await;
    answered.ok().flatten().ok_or(Failure::TimedOut)
}

impl Errand {
    /// Runs on the node's host. A failure has no answer.
    pub(crate) async fn run(self, node: Arc<Node>) {
        if self.act(&node).await.is_some() {
            // The client may have given up.
            let _ = self.done.send(());
        }
    }

    async fn act(&self, node: &Arc<Node>) -> Option<()> {
        let who = Who {
            user: "guest".into(),
            ..Who::default()
        };
        let queue = shelves::find(node, &who, "/", &self.queue, true).ok()?;
        match self.action {
            Action::Pause => shelves::pause(node, queue, true).await.ok(),
            Action::Resume => shelves::pause(node, queue, false).await.ok(),
            Action::Unpark => {
                let mut walk = Walk::new(node, queue, Shelf::Parked, Bookmark::START);
                let parked = walk.next(u32::MAX).await.ok()?;
                let positions = parked.iter().map(|found| found.cursor.position);
                walk.unpark(positions.collect()).await.ok().map(drop)
            }
            Action::SetTtl(ttl_ms) => {
                let command = Command::PutPolicy(Policy {
                    vhost: "/".into(),
                    operator: true,
                    name: self.queue.clone(),
                    pattern: format!("^{}$", self.queue),
                    apply_to: ApplyTo::Queues,
                    priority: 0,
                    definition: OwnedTable::new().put("message-ttl", ttl_ms).to_bytes(),
                });
                let proposed = node.metadata().propose(command, PATIENCE).await;
                proposed.ok().map(drop)
            }
        }
    }
}

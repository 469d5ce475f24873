//! Runs a workload's future on a node's host, where it can call the node's API with that host's
//! clock and sockets.

use super::{Cluster, NodeCommand};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use warren_node::Node;

/// How long a task may run. What it has started may still take effect afterwards.
const TASK_TIMEOUT: Duration = Duration::from_secs(4);

/// A future that has yet to be started on a node.
#[derive(Clone)]
pub(crate) struct NodeTask(Arc<dyn Fn(Arc<Node>) -> BoxFuture<'static, ()> + Send + Sync>);

/// Runs `task` on a node. Returns `None` if it fails or times out, or if the node stops.
pub(crate) async fn run_on<T, F>(
    cluster: &Cluster,
    node: usize,
    task: impl Fn(Arc<Node>) -> F + Send + Sync + 'static,
) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = Option<T>> + Send + 'static,
{
    run_on_within(cluster, node, TASK_TIMEOUT, task).await
}

/// Like [`run_on`], for a task that may take up to `timeout`.
pub(crate) async fn run_on_within<T, F>(
    cluster: &Cluster,
    node: usize,
    timeout: Duration,
    task: impl Fn(Arc<Node>) -> F + Send + Sync + 'static,
) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = Option<T>> + Send + 'static,
{
    let (done, mut result) = mpsc::unbounded_channel();
    let task = NodeTask(Arc::new(move |node| {
        let (task, done) = (tokio::time::timeout(timeout, task(node)), done.clone());
        // The client may have timed out.
        task.map(move |output| drop(done.send(output.ok().flatten())))
            .boxed()
    }));
    cluster.send_command(node, NodeCommand::Run(task));
    let output = tokio::time::timeout(timeout, result.recv()).await;
    output.ok()??
}

impl NodeTask {
    pub(crate) fn new(
        task: impl Fn(Arc<Node>) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(task))
    }

    pub(crate) fn spawn(&self, node: Arc<Node>) {
        drop(tokio::spawn(self.0(node)));
    }
}

impl std::fmt::Debug for NodeTask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeTask")
    }
}

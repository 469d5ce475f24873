//! The final check of the `page-files` invariant: deleting the in-memory queues frees their files.

use super::Run;
use crate::cluster::NodeCommand;
use crate::cluster::node_task::NodeTask;
use crate::invariants::PAGE_FILES;
use crate::options::node_name;
use futures::FutureExt as _;
use std::sync::Arc;
use std::time::Duration;
use warren_model::Command;
use warren_model::command::QueueLocation;
use warren_node::Node;

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

impl Run<'_> {
    /// Deletes the in-memory queues of each node that has paged, and waits until its files are
    /// gone.
    pub(super) fn check_page_files(&mut self) -> Option<()> {
        let task = NodeTask::new(|node| delete_memory_queues(node).boxed());
        for (number, node) in self.oracle.running() {
            let (bytes, disk) = (node.paged_bytes_total(), self.cluster.disk(number));
            if bytes > 0 {
                let text = format_args!("{} has paged {bytes} bytes in total", node_name(number));
                self.oracle.record("run", text);
                self.cluster
                    .send_command(number, NodeCommand::Run(task.clone()));
            }
            let awaited = format!("{} to remove its page files", node_name(number));
            self.step_until(PAGE_FILES, &awaited, super::CHECKING_TIMEOUT, |_| {
                node.paged_bytes() == 0 && disk.page_file_bytes() == 0
            })?;
        }
        Some(())
    }
}

async fn delete_memory_queues(node: Arc<Node>) {
    let commands: Vec<Command> = {
        let table = node.metadata().table().read();
        let queues = table.vhosts().flat_map(|vhost| table.queues(vhost));
        queues
            .filter(|queue| matches!(queue.place, QueueLocation::Node(id, _) if id == node.id()))
            .map(|queue| Command::DeleteQueue {
                vhost: queue.vhost.to_owned(),
                name: queue.name.to_owned(),
                only: Some(queue.id),
                session: node.own_session(),
            })
            .collect()
    };
    for command in commands {
        // A queue that remains with page files fails the check.
        let _ = node.metadata().propose(command, PROPOSAL_TIMEOUT).await;
    }
}

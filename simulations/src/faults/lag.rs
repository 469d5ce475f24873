//! The `lag` fault: a node receives a large metadata entry over a slow network.

use super::Fault;
use crate::cluster::network::SLOW_BYTES_PER_MS;
use crate::cluster::node_task::NodeTask;
use crate::cluster::{Cluster, NodeCommand};
use crate::oracle::Oracle;
use futures::FutureExt as _;
use warren_model::Command;

/// Has the metadata leader commit an entry that takes most of the fault's duration to arrive.
pub(super) fn propose_large_entry(fault: &Fault, cluster: &Cluster, oracle: &Oracle) {
    let timeout = fault.duration;
    let bytes = timeout.as_millis() as usize * SLOW_BYTES_PER_MS * 3 / 4;
    oracle.state().large_entry_bytes += bytes as u64;
    let task = NodeTask::new(move |node| {
        let metadata = node.metadata();
        if metadata.leader() == Some(node.id()) {
            // This command leaves nothing in the table. It is proposed within the call.
            let name = "x".repeat(bytes);
            drop(metadata.propose(Command::DeleteGlobalParameter { name }, timeout));
        }
        std::future::ready(()).boxed()
    });
    for member in cluster.members() {
        cluster.send_command(member, NodeCommand::Run(task.clone()));
    }
}

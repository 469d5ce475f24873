//! The `lag` fault: a node receives a large metadata entry over a slow network.

use super::{Conditions, Fault};
use crate::cluster::network::SLOW_BYTES_PER_MS;
use crate::cluster::node_task::NodeTask;
use crate::cluster::{Cluster, NodeCommand};
use crate::oracle::Oracle;
use futures::FutureExt as _;
use std::sync::Arc;
use std::time::Duration;
use warren_model::Command;
use warren_node::Node;
use warren_transport::{ClassTraffic, TrafficClass};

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

/// How long the bytes that a node has queued for the slow node take to arrive there.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct PathDelay {
    /// For all classes of traffic.
    pub(crate) all: Duration,
    /// For the stream of deliveries, which also carries confirms. It has only its share of the path.
    pub(crate) deliveries: Duration,
}

impl PathDelay {
    /// The classes that take turns on a path: publishes, deliveries and replication.
    const BULK_CLASSES: u32 = 3;

    /// Returns the delay of the path that starts at `from`. It is zero while no other node is slow.
    pub(crate) fn of(from: &Node, running: &[(usize, Arc<Node>)], conditions: &Conditions) -> Self {
        let link = |from: &Node, to: &Node| {
            let mut links = from.admin().links().into_iter();
            links.find(|link| link.peer == to.name())
        };
        let slow = running.iter().find(|(host, _)| conditions.is_slow(*host));
        let Some((near, far)) = slow.and_then(|(_, slow)| link(from, slow).zip(link(slow, from)))
        else {
            return Self::default();
        };
        Self::from_counters(near.queued_bytes as u64, &near.classes, &far.classes)
    }

    /// `near` and `far` are the counters of the sender and of the slow node.
    fn from_counters(queued_bytes: u64, near: &[ClassTraffic], far: &[ClassTraffic]) -> Self {
        // Most of the bytes wait in QUIC's buffers, which only the two ends' counters reveal.
        let unread = |classes: &[TrafficClass]| {
            let ends = near.iter().zip(far);
            let ends = ends.filter(|(near, _)| classes.contains(&near.class));
            let written: u64 = ends.clone().map(|(near, _)| near.sent.bytes).sum();
            written.saturating_sub(ends.map(|(_, far)| far.received.bytes).sum())
        };
        let time = |bytes: u64| Duration::from_millis(bytes / SLOW_BYTES_PER_MS as u64);
        Self {
            all: time(queued_bytes + unread(&TrafficClass::ALL)),
            deliveries: time(unread(&[TrafficClass::Delivery])) * Self::BULK_CLASSES,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_transport::TrafficVolume;

    #[test]
    fn only_unread_deliveries_delay_a_confirm() {
        let counters = |sent, received| {
            let volume = |bytes| TrafficVolume { frames: 1, bytes };
            TrafficClass::ALL.map(|class| ClassTraffic {
                class,
                sent: volume(sent),
                received: volume(received),
            })
        };
        let delay = PathDelay::from_counters(50_000, &counters(300_000, 7), &counters(9, 200_000));
        assert_eq!(delay.all, Duration::from_millis(6_500));
        assert_eq!(delay.deliveries, Duration::from_secs(3));
    }
}

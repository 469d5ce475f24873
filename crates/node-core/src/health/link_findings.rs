//! Examines this node's links on each tick, and combines the results of their detectors.

use super::Health;
use super::detect::links::{LinkMonitor, LinkView};
use super::detect::lossy_links::LossHistory;
use super::hold_down::HoldDown;
use crate::cluster::wire::{NodeCondition, NodeMessage};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId, mutant};

/// Interval between two searches for in-memory queues, each of which scans the routing table.
const QUEUE_SCAN_INTERVAL: Duration = Duration::from_secs(2);

/// The result of the last examination of the links.
#[derive(Clone, Default)]
pub(super) struct LinkFindings {
    /// The members to which the link is broken.
    pub(super) broken: BTreeSet<NodeId>,
    /// The peers that are able to lead and reach all running nodes.
    pub(super) fully_linked: Vec<NodeId>,
    /// Whether packet loss makes this node a worse leader than a peer.
    pub(super) is_lossy: bool,
    /// Whether a link is broken or lossy or the disk is full, or was recently.
    pub(super) is_held_down: bool,
    /// The names of the peers without a link, if that keeps this node from reaching queues.
    pub(super) unreachable_peers: Option<String>,
}

/// The state between two examinations.
#[derive(Default)]
pub(super) struct LinkExaminer {
    links: LinkMonitor,
    hold_down: HoldDown,
    loss_history: LossHistory,
    lossy_since: Option<Instant>,
    unreachable_since: Option<Instant>,
    /// When the table was last searched for in-memory queues out of reach, and whether it had any.
    queue_scan: Option<(Instant, bool)>,
}

impl Health {
    pub(super) fn examine_links(&self, examiner: &mut LinkExaminer, now: Instant) {
        if mutant!(BrokenLinkIgnored) {
            return;
        }
        let linked = self.cluster.linked_peers();
        let members: Vec<NodeId> = {
            let table = self.cluster.metadata().table().read();
            let ids = table.nodes().map(|record| record.id);
            ids.filter(|id| *id != self.cluster.id()).collect()
        };
        let mut peers = self.peers.lock().clone();
        peers.retain(|peer, _| members.contains(peer) && linked.contains(peer));
        let timing = self.cluster.timing();
        let view = examiner
            .links
            .examine(&members, &linked, &peers, timing, now);

        let is_unreachable = self.has_unreachable_queues(examiner, &view, &peers, now);
        let since = is_unreachable.then(|| examiner.unreachable_since.unwrap_or(now));
        examiner.unreachable_since = since;
        let has_lasted = since.is_some_and(|since| now - since >= timing.unreachable_grace);
        let is_broken = !view.broken.is_empty();
        let is_lossy = self.examine_loss(examiner, &Vec::from_iter(peers.into_keys()), now);
        let has_fault = is_broken || is_lossy || self.shared.is_passive();
        let findings = LinkFindings {
            unreachable_peers: has_lasted.then(|| self.names(&view.indirect).join(", ")),
            is_lossy,
            is_held_down: examiner.hold_down.update(has_fault, now),
            fully_linked: view.fully_linked,
            broken: view.broken.clone(),
        };
        let before = std::mem::replace(&mut *self.findings.lock(), findings);
        for peer in self.names(view.broken.difference(&before.broken)) {
            tracing::warn!(
                peer,
                "the link to a running node is broken; moving leaders to a node that all can reach; allow UDP traffic in both directions between their cluster ports"
            );
        }
        let ended = before.broken.difference(&view.broken);
        for peer in self.names(ended.filter(|node| linked.contains(node))) {
            tracing::info!(peer, "the broken link works again");
        }
        self.shared.set_indirect_peers(view.indirect);
        self.publish_fitness();
    }

    /// Reports this node's lossy links, and returns whether it should stop leading because of them.
    fn examine_loss(&self, examiner: &mut LinkExaminer, peers: &[NodeId], now: Instant) -> bool {
        let me = self.cluster.id();
        self.loss_broadcaster.update(
            || self.cluster.packet_loss.read().keys().copied().collect(),
            |lossy| {
                self.set_lossy_links(me, lossy.clone());
                self.cluster
                    .send_to_linked(&NodeMessage::LossyLinks(lossy.clone()));
            },
        );
        let should_yield =
            examiner
                .loss_history
                .should_yield(me, peers, &self.loss_reports.lock(), now);
        examiner.lossy_since = should_yield.then(|| examiner.lossy_since.unwrap_or(now));
        let grace = self.cluster.timing().packet_loss_grace;
        examiner
            .lossy_since
            .is_some_and(|since| now - since >= grace)
    }

    /// Whether a node that runs, but has no link to this one, may be serving queues.
    fn has_unreachable_queues(
        &self,
        examiner: &mut LinkExaminer,
        view: &LinkView,
        peers: &BTreeMap<NodeId, NodeCondition>,
        now: Instant,
    ) -> bool {
        if view.indirect.is_empty() {
            examiner.queue_scan = None;
            return false;
        }
        // The leader directory is of no use here: announcements do not cross a broken link.
        let mut reachable: BTreeSet<ShardId> = self.led_shards().into_iter().collect();
        reachable.extend(peers.values().flat_map(|peer| &peer.led_shards));
        let table = self.cluster.metadata().table().read();
        let mut shards = (0..table.cluster().map_or(0, |(_, shards)| shards)).map(ShardId);
        if shards.any(|shard| table.placement(shard).is_some() && !reachable.contains(&shard)) {
            return true;
        }
        // In-memory queues cannot move. Turning clients away for their sake helps only if another
        // node reaches them all.
        if view.fully_linked.is_empty() {
            return false;
        }
        examiner
            .queue_scan
            .take_if(|(at, _)| now - *at >= QUEUE_SCAN_INTERVAL);
        let (_, has_queues) = examiner.queue_scan.get_or_insert_with(|| {
            let records = view.indirect.iter().filter_map(|node| table.node(*node));
            let mut locations = records.map(|node| QueueLocation::Node(node.id, node.incarnation));
            (
                now,
                locations.any(|at| table.queues_at(at).next().is_some()),
            )
        });
        *has_queues
    }
}

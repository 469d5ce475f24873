//! Decides how much of its log a shard leader keeps for replicas that are behind.
//!
//! A replica that receives a snapshot needs the entries after it. Otherwise it would need one snapshot
//! after another. Those entries are kept only while that is cheaper than another snapshot, and never
//! at the price of a disk alarm.

use crate::worker::WorkerHandles;
use std::time::Duration;
use warren_consensus::{ReplicaStatus, ShardStatus};
use warren_model::{NodeId, ShardId};
use warren_shard_store::ShardReplica;
use warren_storage::Purpose;
use warren_transport::Timing;

/// A lagging replica may delay purging until it is behind by this multiple of the log size limit.
const LAG_FACTOR_MAX: u64 = 16;

/// Returns the entry after which other replicas need the log of a shard that this node leads.
///
/// A replica that is very far behind does not delay purging. Neither does one that is marked down:
/// its storage may have failed while its link still works.
pub(super) fn entry_needed_by_peers(
    handles: &WorkerHandles,
    shard: ShardId,
    replica: &mut ShardReplica,
) -> Option<u64> {
    let (status, linked) = (
        handles.shards.status(shard)?,
        handles.cluster.linked_peers(),
    );
    let table = handles.cluster.metadata().table().read();
    let is_up = |node: &NodeId| table.node(*node).is_some_and(|record| record.up);
    // A new leader does not know yet where a replica's log ends, so only an attempt to send a snapshot
    // shows that the log is of no use to it.
    let has_sent_snapshot = replica.pins.has_recent_snapshot();
    let (receivers, followers): (Vec<&ReplicaStatus>, Vec<_>) = status
        .replicas
        .iter()
        .filter(|peer| linked.contains(&peer.node) && is_up(&peer.node))
        .partition(|peer| has_sent_snapshot && peer.matched < status.purged);
    drop(table);

    let limits = handles.cluster.settings().logs;
    // Sending a snapshot instead pays off only if it is smaller than the missing entries.
    let bytes_max = limits.log_bytes_max.saturating_mul(LAG_FACTOR_MAX);
    let bytes_max = bytes_max.max(replica.snapshot_bytes(limits));
    let mut pins = std::mem::take(&mut replica.pins);
    let may_keep = |after: u64, overruns: Option<u32>| {
        let bytes = replica.log_bytes_from(after + 1);
        // A resumed snapshot is usually small. If the backlog changes faster than it is sent, only the
        // log lets the receiver catch up, so each overrun doubles the allowance.
        let allowance = overruns.map_or(bytes_max, |overruns| {
            let factor = 2u64.saturating_pow(overruns);
            bytes_max.min(limits.log_bytes_max.saturating_mul(factor))
        });
        let has_room = || {
            let disk = handles.storage.budget().status();
            disk.is_none_or(|disk| disk.available(Purpose::Growth).bytes >= bytes)
        };
        bytes <= limits.log_bytes_max || (bytes <= allowance && has_room())
    };
    let by_snapshot = pins
        .entry_needed_by_receivers(may_keep)
        .filter(|_| !receivers.is_empty());
    let matched = followers.iter().map(|peer| peer.matched.unwrap_or(0));
    let by_log = matched.filter(|matched| may_keep(*matched, None));
    let needed = by_log.chain(by_snapshot).min();
    replica.pins = pins;
    needed
}

/// Whether a leader has been unable to commit for a while, and will be until a replica has installed a
/// snapshot. Called before each attempt to send one.
pub(super) fn is_snapshot_urgent(
    replica: &mut ShardReplica,
    status: Option<&ShardStatus>,
    now: Duration,
) -> bool {
    let since = replica
        .lacks_quorum_since
        .filter(|_| replica.pins.has_recent_snapshot());
    let lacks_quorum = status.is_some_and(lacks_quorum_without_snapshot);
    replica.lacks_quorum_since = lacks_quorum.then(|| since.unwrap_or(now));
    // A new leader has yet to hear from the replicas that follow its log.
    replica
        .lacks_quorum_since
        .is_some_and(|since| now >= since + Timing::REPLICA_SILENCE)
}

fn lacks_quorum_without_snapshot(status: &ShardStatus) -> bool {
    let follows_log = |node: &&NodeId| {
        let has_responded = |peer: &ReplicaStatus| {
            peer.acked_ago
                .is_some_and(|ago| ago < Timing::REPLICA_SILENCE)
        };
        let mut peers = status.replicas.iter().filter(|peer| peer.node == **node);
        status.leader == Some(**node)
            || peers.any(|peer| peer.matched >= status.purged && has_responded(peer))
    };
    let mut sets = status.voter_sets.iter();
    sets.any(|voters| voters.iter().filter(follows_log).count() <= voters.len() / 2)
}

//! The integrity status of a node's data, for operators and for its peers.
//! [`crate::recovery`] determines the status and acts on it.

use crate::admin::Admin;
use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use warren_consensus::{RollbackStatus, StateDifference, StateSample};
use warren_model::ShardId;
use warren_node_core::stats::repairs::RepairReport;

/// How long to wait for a queue worker's checksums.
const WORKER_TIMEOUT: Duration = Duration::from_secs(1);

/// The index, term and checksum of each sample, by shard number.
pub(crate) type ShardChecksums = BTreeMap<u16, Vec<(u64, u64, u64)>>;

/// The findings that the node's recovery tasks publish.
#[derive(Default)]
pub(crate) struct IntegrityFindings {
    /// How the local replicas differ from other replicas, as of their last conclusive comparison.
    pub(crate) shard_differences: Mutex<BTreeMap<ShardId, StateDifference>>,
    pub(crate) has_quarantined_data: AtomicBool,
    /// Whether this node is about to quarantine its data, so that no other node may.
    pub(crate) is_quarantining: AtomicBool,
    pub(crate) repaired_log_entries: AtomicU64,
}

/// A node's report on the integrity of its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IntegrityReport {
    /// The first corruption that the node has detected since it started.
    pub corruption: Option<String>,
    /// The number of Raft log entries that are known to be damaged.
    pub damaged_log_entries: u64,
    /// The number of Raft log entries that the node has repaired since it started.
    pub repaired_log_entries: u64,
    /// The states that differ from other nodes' states, the routing table first.
    pub differences: Vec<DifferingState>,
    /// Whether the data directory holds quarantined data, which prevents another quarantine.
    pub has_quarantined_data: bool,
    /// Damaged messages, their repair and the scrub.
    pub repairs: RepairReport,
}

/// A routing table or shard replica that differs from those of other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DifferingState {
    /// The shard, or `None` for the routing table.
    pub shard: Option<u16>,
    /// The ids of the nodes with another state.
    pub peers: Vec<u64>,
    /// Whether those nodes are a majority with one state.
    pub is_outvoted: bool,
}

impl Admin {
    /// Returns this node's report on the integrity of its data.
    pub fn integrity(&self) -> IntegrityReport {
        let report = |shard, difference: &StateDifference| DifferingState {
            shard,
            peers: difference.peers.keys().map(|node| node.0).collect(),
            is_outvoted: difference.is_outvoted,
        };
        let table = self.cluster.metadata().table_difference();
        let mut differences = Vec::from_iter(table.map(|table| report(None, &table)));
        let shards = self.integrity.shard_differences.lock().clone();
        differences.extend(
            shards
                .iter()
                .map(|(shard, found)| report(Some(shard.0), found)),
        );
        let damage = self.storage.log().damage();
        let runs = damage.iter().flat_map(|damage| &damage.runs);
        IntegrityReport {
            corruption: self.corruption(),
            damaged_log_entries: runs.map(|run| run.end - run.start).sum(),
            repaired_log_entries: self.integrity.repaired_log_entries.load(Ordering::Relaxed),
            differences,
            has_quarantined_data: self.integrity.has_quarantined_data.load(Ordering::Acquire),
            repairs: self.counters.repairs.report(),
        }
    }

    /// Describes the corruption that the storage has reported, or that keeps a replica from opening.
    pub(crate) fn corruption(&self) -> Option<String> {
        let reported = self.storage.corruption().map(|error| error.to_string());
        reported.or_else(|| self.placement.replica_corruption())
    }

    /// Returns the checksums of this node's replicas of `shards`. A node whose data may have been
    /// rolled back offers none.
    pub(crate) async fn shard_checksums(&self, shards: &BTreeSet<u16>) -> ShardChecksums {
        if self.cluster.metadata().rollback_status() != RollbackStatus::Participating {
            return ShardChecksums::new();
        }
        let open = shards
            .iter()
            .filter(|shard| self.shards.is_open(ShardId(**shard)));
        let requests = open.map(|&shard| async move {
            let samples = self.workers.checksums(ShardId(shard));
            let samples = tokio::time::timeout(WORKER_TIMEOUT, samples).await;
            let fields = |sample: StateSample| (sample.index, sample.term, sample.checksum);
            (shard, samples.into_iter().flatten().map(fields).collect())
        });
        join_all(requests).await.into_iter().collect()
    }
}

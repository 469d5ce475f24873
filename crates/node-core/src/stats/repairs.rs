//! The state of a node's repairs and of its scrub. Workers update it, and the metrics, `doctor` and
//! the quarantine guard read it.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tokio::sync::Notify;
use warren_model::ShardId;
use warren_shard_store::DamagedReplica;

/// Maximum queues that a report names. Its total covers all.
const LISTED_QUEUES_MAX: usize = 100;

#[derive(Default)]
pub struct RepairStats {
    report: Mutex<RepairReport>,
    /// Notified when a worker has kept new evidence of lost messages.
    pub evidence_changed: Notify,
}

/// A node's report on its damaged messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RepairReport {
    /// The replicas with damage that is not repaired yet.
    pub damaged: Vec<DamagedReplica>,
    /// The messages that peers have supplied since the node started.
    pub fetched_messages: u64,
    /// The messages that this node has quarantined, as long as it has their evidence.
    #[serde(rename = "set_aside_messages")]
    pub quarantined_messages: u64,
    /// The first of the queues that have lost them.
    #[serde(rename = "set_aside")]
    pub quarantined: Vec<QuarantinedMessages>,
    /// The unapplied log entries that this node has quarantined, as long as it has their evidence. The
    /// number of their messages is unknown.
    #[serde(rename = "set_aside_log_entries")]
    pub quarantined_log_entries: u64,
    /// The bytes that the scrub has read since the node started.
    pub scrubbed_bytes: u64,
    /// The passes that the scrub has completed since the node started.
    pub scrub_passes: u64,
}

/// The messages that one queue has lost. Notes on disk have these fields, so their names are fixed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuarantinedMessages {
    /// The virtual host.
    pub vhost: String,
    /// The queue's name.
    pub queue: String,
    /// The number of messages.
    pub messages: u64,
}

/// The log entries that one shard has lost. Notes on disk have this field, so its name is fixed.
#[derive(Serialize, Deserialize)]
pub struct QuarantinedEntries {
    pub log_entries: u64,
}

impl RepairStats {
    pub fn report(&self) -> RepairReport {
        self.report.lock().clone()
    }

    /// Whether a local replica depends on its peers for a repair.
    pub fn has_damage(&self) -> bool {
        !self.report.lock().damaged.is_empty()
    }

    /// Whether the local replica of a shard has damage that is not repaired yet.
    pub fn is_damaged(&self, shard: ShardId) -> bool {
        let report = self.report.lock();
        report
            .damaged
            .iter()
            .any(|replica| replica.shard == shard.0)
    }

    pub fn set_damage(&self, shard: ShardId, status: Option<DamagedReplica>) {
        let damaged = &mut self.report.lock().damaged;
        damaged.retain(|replica| replica.shard != shard.0);
        damaged.extend(status);
        damaged.sort_unstable_by_key(|replica| replica.shard);
    }

    pub fn set_losses(
        &self,
        losses: impl Iterator<Item = QuarantinedMessages>,
        entries: impl Iterator<Item = QuarantinedEntries>,
    ) {
        let mut totals = BTreeMap::<_, u64>::new();
        for loss in losses.filter(|loss| loss.messages > 0) {
            let total = totals.entry((loss.vhost, loss.queue)).or_default();
            *total = total.saturating_add(loss.messages);
        }
        let mut report = self.report.lock();
        report.quarantined_messages = totals.values().copied().fold(0, u64::saturating_add);
        let entries = entries.map(|loss| loss.log_entries);
        report.quarantined_log_entries = entries.fold(0, u64::saturating_add);
        let listed = totals.into_iter().take(LISTED_QUEUES_MAX);
        let loss = |((vhost, queue), messages)| QuarantinedMessages {
            vhost,
            queue,
            messages,
        };
        report.quarantined = listed.map(loss).collect();
    }

    pub fn count_fetched(&self, messages: u64) {
        self.report.lock().fetched_messages += messages;
    }

    pub fn count_scrubbed(&self, bytes: u64) {
        self.report.lock().scrubbed_bytes += bytes;
    }

    pub fn count_scrub_pass(&self) {
        self.report.lock().scrub_passes += 1;
    }
}

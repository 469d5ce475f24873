//! A follower's request, from which the coordinator derives the requests to the sources.

use super::protocol::Comparison;
use super::{BackupError, BackupPlan};
use crate::admin::Admin;
use std::collections::BTreeSet;
use warren_backup::{Checkpoint, FollowRequest, Witness};
use warren_memory::{Charge, Pool, round_down};
use warren_model::{FeatureLevel, ShardId, mutant};
use warren_routing::Table;
use warren_shard_store::backup::SelectedQueue;

/// A follower's request, which this cluster can serve.
pub(super) struct Following {
    /// Its witnesses are sorted.
    request: FollowRequest,
    pub(super) cluster_id: String,
    /// Whether the sources also read an ordinary backup of their copies.
    pub(super) is_checked: bool,
    _charge: Charge,
}

impl Following {
    pub(super) fn accept(admin: &Admin, mut request: FollowRequest) -> Result<Self, BackupError> {
        let (level, cluster_id) = {
            let table = admin.cluster.metadata().table().read();
            let (id, _) = table.cluster().unwrap_or_default();
            (table.level(), format!("{id:032x}"))
        };
        if level < FeatureLevel::CONTINUOUS_BACKUP {
            return Err(BackupError::LevelTooLow);
        }
        let since = request.since.iter().map(|since| &since.cluster_id);
        if since.chain(&request.cluster_id).any(|id| *id != cluster_id) {
            return Err(BackupError::OtherCluster(cluster_id));
        }
        admin.report_backup_stored(request.stored_ms);
        request.witnesses.sort_unstable();
        let mut charge = admin.alarms.memory.charge(Pool::Backups);
        charge.set(round_down(size_of_val(&request.witnesses[..]) as u64));
        Ok(Self {
            request,
            cluster_id,
            is_checked: false,
            _charge: charge,
        })
    }

    /// Returns the previous instant, if this one is an increment.
    pub(super) fn since(&self) -> Option<&Checkpoint> {
        self.request.since.as_ref()
    }

    /// Returns the previous instant's plan, if the definitions in `table` are still the same.
    pub(super) fn reused_plan(&self, table: &Table) -> Option<BackupPlan> {
        let since = self
            .since()
            .filter(|since| since.is_complete && !self.request.has_all_witnesses)?;
        let is_unchanged = since.digest == table.backup_digest() || mutant!(BackupIgnoresDigest);
        is_unchanged.then(|| BackupPlan {
            shards: shard_ids(&since.shards)
                .into_iter()
                .map(|shard| (shard, Vec::new()))
                .collect(),
            non_durable_queues: since.non_durable_queues,
            exclusive_queues: since.exclusive_queues,
            missing: Vec::new(),
            is_reused: true,
        })
    }

    /// Tells the source of `shard` what the follower has. `queues` is `None` for a reused plan.
    pub(super) fn comparison(
        &self,
        shard: ShardId,
        queues: Option<Vec<SelectedQueue>>,
    ) -> Comparison {
        let since = self.since().filter(|since| since.shards.contains(&shard.0));
        let selected = queues.iter().flatten();
        let of_queues =
            selected.flat_map(|queue| Witness::of_queue(&self.request.witnesses, queue.id));
        let mut witnesses = Vec::from_iter(of_queues.copied());
        witnesses.sort_unstable();
        Comparison {
            queues,
            since: since.map(|since| since.backup.clone()),
            witnesses,
            needs_kept_copy: since.is_some() && !self.request.has_all_witnesses,
            is_checked: self.is_checked,
        }
    }
}

pub(super) fn shard_ids(numbers: &[u16]) -> BTreeSet<ShardId> {
    numbers.iter().copied().map(ShardId).collect()
}

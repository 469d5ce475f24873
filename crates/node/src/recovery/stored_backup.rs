//! Reads the queues of stopped nodes in the format of a backup.

use super::stored_cluster::StoredCluster;
use crate::admin::backup::{BackupPlan, BackupScope};
use std::io;
use warren_backup::{BackupHeader, Frame};
use warren_node_core::cluster::clock::backups::shift_times;
use warren_shard_store::backup::{BackupReader, Pass, queue_frame};

impl StoredCluster {
    /// Returns the header of a backup that is created at `created_ms`.
    ///
    /// # Errors
    /// Fails if the routing table cannot be backed up.
    pub fn backup_header(&self, cluster: String, created_ms: u64) -> io::Result<BackupHeader> {
        let table = self.table().read();
        let plan = BackupPlan::new(&table, &BackupScope::Cluster).map_err(io::Error::other)?;
        let deleted = self
            .replicas
            .iter()
            .flatten()
            .flat_map(|(_, replica)| replica.queues_with_dead_letters())
            .filter(|id| table.queue_by_id(*id).is_none());
        Ok(BackupHeader {
            created_ms,
            cluster,
            feature_level: table.level().0.into(),
            non_durable_queues: plan.non_durable_queues,
            exclusive_queues: plan.exclusive_queues,
            deleted_queues: deleted.count() as u64,
            ..BackupHeader::default()
        })
    }

    /// Passes the frames of all durable queues, streams and histories to `sink`. The queues of a lost
    /// shard are empty. Returns the number of unreadable messages, which are skipped.
    ///
    /// # Errors
    /// Fails with the error of `sink`.
    pub fn backup_frames(&self, sink: &mut dyn FnMut(Frame) -> io::Result<()>) -> io::Result<u64> {
        let plan = BackupPlan::new(&self.table().read(), &BackupScope::Cluster);
        let mut unreadable = 0;
        for (shard, queues) in plan.map_err(io::Error::other)?.shards {
            let Some(Some((_, replica))) = self.replicas.get(usize::from(shard.0)) else {
                queues
                    .into_iter()
                    .try_for_each(|queue| sink(queue_frame(queue, None)))?;
                continue;
            };
            let reader = BackupReader::salvaging(replica.copy_for_backup(), queues);
            let mut reader = reader.map_err(io::Error::other)?;
            for pass in [Pass::Queues, Pass::Stored, Pass::Log] {
                pass.section(shard).map_or(Ok(()), &mut *sink)?;
                while let Some(mut frame) = reader.next(pass).map_err(io::Error::other)? {
                    shift_times(&mut frame, self.clock_steps.total_ms());
                    sink(frame)?;
                }
            }
            unreadable += reader.unreadable();
        }
        Ok(unreadable)
    }
}

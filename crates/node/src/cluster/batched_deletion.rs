//! Shrinks a large deletion while the cluster cannot sweep yet. A node of release 1.0.0 stops routing
//! during a large entry, so most queues of a session or a virtual host are first deleted in batches.

use super::Cluster;
use std::time::Duration;
use warren_consensus::ProposeError;
use warren_model::change::Origin;
use warren_model::{Command, SessionId};
use warren_routing::{QueueView, Table};

/// The queues of a deletion that remain in a table.
pub(crate) type RemainingQueues<'a> = Box<dyn Iterator<Item = QueueView<'a>> + 'a>;

impl Cluster {
    /// Deletes the `remaining` queues until the rest fits in one entry, or the cluster can sweep it.
    pub(crate) async fn shrink_deletion(
        &self,
        origin: &Origin,
        session: SessionId,
        timeout: Duration,
        remaining: impl Fn(&Table) -> RemainingQueues<'_>,
    ) -> Result<(), ProposeError> {
        let (metadata, records_max) = (self.metadata(), self.settings().entry_records_max);
        let next_batch = || {
            let table = metadata.table().read();
            if table.sweep_step().is_some() {
                return None;
            }
            let (mut batch, mut records) = (Vec::new(), 0);
            for queue in remaining(&table) {
                // As in `Table::is_large_entry`, the command and the list of bindings count too.
                records += 3 + table.queue_binding_count(queue.id);
                if records > records_max && !batch.is_empty() {
                    return Some(batch);
                }
                batch.push(Command::DeleteQueue {
                    vhost: queue.vhost.to_owned(),
                    name: queue.name.to_owned(),
                    only: Some(queue.id),
                    session,
                });
            }
            None
        };
        while let Some(batch) = next_batch() {
            metadata.propose_all_as(origin, batch, timeout).await?;
        }
        Ok(())
    }
}

//! Empties a large virtual host in batches, so that the command that deletes it stays small.
//!
//! The declares of all virtual hosts wait while an entry is applied, and each node holds all of the entry's
//! changes in memory. One entry that deleted a million queues would take gigabytes.

use crate::admin::Admin;
use crate::auth::audit::{self, Actor};
use crate::auth::proposals::COMMAND_TIMEOUT;
use std::sync::Arc;
use warren_consensus::ProposeError;
use warren_model::change::Cause;
use warren_model::{Command, FeatureLevel, SessionId};
use warren_routing::Table;

/// A virtual host with more queues and bindings than this is not deleted atomically. The largest import has
/// about as many.
const ATOMIC_RECORDS_MAX: usize = 250_000;
/// The limit while a node may run a release that stops routing during a large entry.
const UPGRADE_ATOMIC_RECORDS_MAX: usize = 20_000;

impl Admin {
    /// Whether [`Self::empty_vhost`] must precede the deletion of a virtual host.
    pub fn is_large_vhost(&self, vhost: &str) -> bool {
        let table = self.cluster.metadata().table().read();
        let records_max = match table.level() >= FeatureLevel::LARGE_ENTRIES {
            true => ATOMIC_RECORDS_MAX,
            false => UPGRADE_ATOMIC_RECORDS_MAX,
        };
        table.queue_count_of(vhost) + table.binding_count_of(vhost) > records_max
    }

    /// Deletes a virtual host's permissions, parameters and queues on behalf of `actor`.
    ///
    /// Returns false if the virtual host is gone, or if its name may now belong to a new one. The caller
    /// must then not delete it.
    ///
    /// # Errors
    /// Stops at the first batch that fails. Another call deletes the rest.
    pub async fn empty_vhost(&self, vhost: &str, actor: &Actor) -> Result<bool, ProposeError> {
        let (metadata, session) = (self.cluster.metadata(), self.cluster.local.own_session());
        let Some(token) = metadata.table().read().vhost_token(vhost) else {
            return Ok(false);
        };
        // The batches are not audited, and the node may fail before the final command is.
        audit::vhost_deletion_started(actor, vhost);
        let mut batch = revoke_access(&metadata.table().read(), vhost);
        let origin = actor.clone().into_origin(Some(Cause::VhostDeleted));
        let mut after = String::new();
        let records_max = self.cluster.settings().entry_records_max;
        loop {
            metadata
                .propose_all_as(&origin, batch, COMMAND_TIMEOUT)
                .await?;
            let table = metadata.table().read();
            let current = table.vhost_token(vhost);
            if current.is_none_or(|current| !Arc::ptr_eq(&current, &token)) {
                return Ok(false);
            }
            batch = delete_next_queues(&table, vhost, &mut after, records_max, session);
            if batch.is_empty() {
                return Ok(true);
            }
        }
    }
}

/// Returns the commands that stop clients and links. They would otherwise get confirms for messages
/// that no longer reach a queue.
fn revoke_access(table: &Table, vhost: &str) -> Vec<Command> {
    let permissions = table.permissions().filter(|granted| granted.vhost == vhost);
    let permissions = permissions.map(|granted| Command::ClearPermission {
        user: granted.user.clone(),
        vhost: vhost.to_owned(),
    });
    let parameters = table
        .parameters(vhost)
        .map(|(key, _)| Command::DeleteParameter(key.clone()));
    permissions.chain(parameters).collect()
}

/// Returns the batch that deletes the queues whose names follow `after`, and advances `after`. It is
/// not a large entry, since each of those clones the table.
fn delete_next_queues(
    table: &Table,
    vhost: &str,
    after: &mut String,
    records_max: usize,
    session: SessionId,
) -> Vec<Command> {
    let (mut batch, mut records) = (Vec::new(), 0);
    for queue in table.queues_after(vhost, after) {
        batch.push(Command::DeleteQueue {
            vhost: vhost.to_owned(),
            name: queue.name.to_owned(),
            only: Some(queue.id),
            session,
        });
        records += 1 + table.queue_binding_count(queue.id);
        if records >= records_max {
            break;
        }
    }
    while batch.len() > 1 && table.is_large_entry(&batch, records_max) {
        batch.truncate(batch.len() / 2);
    }
    if let Some(Command::DeleteQueue { name, .. }) = batch.last() {
        name.clone_into(after);
    }
    batch
}

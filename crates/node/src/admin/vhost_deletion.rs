//! Prepares the deletion of a large virtual host during an upgrade, while the cluster cannot sweep yet.

use crate::admin::Admin;
use crate::auth::audit::{self, Actor};
use crate::auth::proposals::COMMAND_TIMEOUT;
use std::sync::Arc;
use warren_consensus::ProposeError;
use warren_model::Command;
use warren_model::change::Cause;
use warren_routing::Table;

/// Without the sweep, a virtual host with more queues and bindings than this is not deleted atomically.
const ATOMIC_RECORDS_MAX: usize = 20_000;

impl Admin {
    /// Whether [`Self::empty_vhost`] must precede the deletion of a virtual host.
    pub fn is_large_vhost(&self, vhost: &str) -> bool {
        let table = self.cluster.metadata().table().read();
        table.sweep_step().is_none()
            && table.queue_count_of(vhost) + table.binding_count_of(vhost) > ATOMIC_RECORDS_MAX
    }

    /// Deletes a virtual host's permissions, parameters and most of its queues on behalf of `actor`.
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
        let revocations = revoke_access(&metadata.table().read(), vhost);
        let origin = actor.clone().into_origin(Some(Cause::VhostDeleted));
        metadata
            .propose_all_as(&origin, revocations, COMMAND_TIMEOUT)
            .await?;
        let is_same = |table: &Table| {
            let current = table.vhost_token(vhost);
            current.is_some_and(|current| Arc::ptr_eq(&current, &token))
        };
        self.cluster
            .shrink_deletion(&origin, session, COMMAND_TIMEOUT, |table| {
                match is_same(table) {
                    true => Box::new(table.queues(vhost)),
                    false => Box::new(std::iter::empty()),
                }
            })
            .await?;
        Ok(is_same(&metadata.table().read()))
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

//! Creates a backup while clients run.
//!
//! The node that a client contacts is the *coordinator*. It establishes the backup's `instant`, and then
//! relays frames from the *sources*: the nodes that led the shards when the backup began.
//!
//! Invariants:
//! - A backup that ends with [`Frame::End`] holds every confirmed message that was unacknowledged at its
//!   instant.
//! - A backup stores nothing, so no failure leaves anything to clean up.

mod error;
mod held_copy;
mod instant;
mod plan;
mod protocol;
mod source;
mod sources;
mod table_copy;
#[cfg(test)]
mod tests;
mod transfer;

pub use error::BackupError;
pub(crate) use plan::BackupPlan;
pub use plan::BackupScope;
pub(crate) use source::serve_peer;
pub use transfer::encode_frame;

use crate::admin::Admin;
use crate::admin::restore::Pacer;
use bytes::Bytes;
use sources::Sources;
use std::sync::Arc;
use table_copy::TableCopy;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use transfer::Transfer;
use warren_admission::Writer;
use warren_backup::{BackupHeader, Frame, Scope};
use warren_node_core::audit::{self, Actor};
use warren_routing::Table;

/// The most backups that a node coordinates at a time. Each has a copy of the routing table.
const COORDINATED_MAX: usize = 2;

/// A node's running backups.
pub(crate) struct Backups {
    permits: Arc<Semaphore>,
    copies: source::Copies,
    pub(super) restore_pacer: Pacer,
}

/// A backup whose contents are fixed. Dropping it releases them.
pub struct Backup {
    sources: Sources,
    header: BackupHeader,
    definitions: TableCopy,
    scope: BackupScope,
    actor: Actor,
    _permit: OwnedSemaphorePermit,
}

impl Default for Backups {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(COORDINATED_MAX)),
            copies: source::Copies::default(),
            restore_pacer: Pacer::default(),
        }
    }
}

impl Backup {
    /// Fixes the contents of a backup, as of an instant during this call. The caller must have checked
    /// that `actor` is an administrator.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub async fn begin(
        admin: &Arc<Admin>,
        scope: &BackupScope,
        actor: &Actor,
    ) -> Result<Self, BackupError> {
        let begun = Self::establish(admin, scope, actor).await;
        match &begun {
            Ok(_) => audit::backup(actor, scope.names(), "", ("started", "")),
            Err(error) => audit::backup(actor, scope.names(), "", ("refused", &error.to_string())),
        }
        begun
    }

    async fn establish(
        admin: &Arc<Admin>,
        scope: &BackupScope,
        actor: &Actor,
    ) -> Result<Self, BackupError> {
        check_disks(admin)?;
        let permit = admin.backups.permits.clone().try_acquire_owned();
        let _permit = permit.map_err(|_| BackupError::Busy(COORDINATED_MAX))?;
        let sources = Sources::new(admin);
        let (header, definitions) = instant::establish(&sources, scope).await?;
        Ok(Self {
            sources,
            header,
            definitions,
            scope: scope.clone(),
            actor: actor.clone(),
            _permit,
        })
    }

    /// Sends the backup to `client` in parts that consist of whole frames. `export` renders the
    /// definitions, on a blocking thread. Those outside the backup's scope are not sent.
    ///
    /// Returns the last frame instead of sending it, because a stalled client has no room for it.
    pub async fn send(self, export: fn(&Table) -> Vec<u8>, client: &mpsc::Sender<Bytes>) -> Frame {
        let TableCopy { table, charge } = self.definitions;
        let messages = self.header.expected_messages;
        let (vhost, queue) = self.scope.names();
        let [vhost, queue] = [vhost, queue].map(|name| name.map(str::to_owned));
        let definitions = run_blocking(self.sources.admin(), move || {
            let text = Scope { vhost, queue }.narrow(export(&table));
            Ok((
                text.map_err(|error| BackupError::Definitions(error.to_string()))?,
                charge,
            ))
        });
        let sent = tokio::select! {
            biased;
            () = client.closed() => Err(BackupError::Disconnected),
            sent = Transfer::new(&self.sources, client).run(self.header, definitions) => sent,
        };
        let (actor, names) = (&self.actor, self.scope.names());
        match sent {
            Ok(()) => {
                audit::backup(actor, names, &audit::count(messages, "message"), ("ok", ""));
                Frame::End { messages }
            }
            Err(error) => {
                let (is_retryable, reason) = (error.is_retryable(), error.to_string());
                audit::backup(actor, names, "", ("failed", &reason));
                Frame::Failed {
                    is_retryable,
                    reason,
                }
            }
        }
    }
}

fn check_disks(admin: &Admin) -> Result<(), BackupError> {
    let verdict = admin.alarms.decide(Writer::Backup, || []);
    verdict.map_err(|_| BackupError::DiskAlarm)
}

async fn run_blocking<T: Send + 'static>(
    admin: &Admin,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (sender, receiver) = oneshot::channel();
    admin
        .cluster
        .local
        .spawn_blocking(move || drop(sender.send(work())));
    match receiver.await {
        Ok(result) => result,
        // The runtime is shutting down, and will drop this task.
        Err(_) => std::future::pending().await,
    }
}

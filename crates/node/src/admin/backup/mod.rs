//! Creates a backup while clients run.
//!
//! The node that a client contacts is the *coordinator*. It establishes the backup's `instant`, and then
//! relays frames from the *sources*: the nodes that led the shards when the backup began.
//!
//! A continuous backup takes the same steps for each of its instants. The sources then send only what its
//! *follower* lacks.
//!
//! Invariants:
//! - A backup that ends with [`Frame::End`] holds every confirmed message that was unacknowledged at its
//!   instant, except in the queues that a [`Frame::Missing`] names.
//! - A node stores no part of a backup, so no failure leaves anything to clean up.

mod error;
mod following;
mod held_copy;
mod instant;
mod plan;
mod protocol;
mod source;
mod sources;
mod stored_time;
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
use following::{Following, shard_ids};
use instant::{Contents, Steps};
use sources::Sources;
use std::sync::Arc;
use std::time::Duration;
use stored_time::StoredTime;
use table_copy::TableCopy;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use transfer::Transfer;
use warren_admission::Writer;
use warren_backup::{FollowRequest, Frame, Scope};
use warren_node_core::audit::{self, Actor};
use warren_routing::Table;
use warren_storage::Storage;

/// The most backups that a node coordinates at a time, and the most increments. Each may have a copy of
/// the routing table.
const COORDINATED_MAX: usize = 2;
/// How long an increment may run during a disk alarm. It pins little, and the site is at risk meanwhile.
const DISK_ALARM_GRACE: Duration = Duration::from_secs(10);

/// A node's running backups.
pub(crate) struct Backups {
    permits: Arc<Semaphore>,
    /// Separate, because a full backup may take hours.
    increment_permits: Arc<Semaphore>,
    copies: source::Copies,
    stored: StoredTime,
    pub(super) restore_pacer: Pacer,
}

/// A backup whose contents are fixed. Dropping it releases them.
pub struct Backup {
    sources: Sources,
    contents: Contents,
    mode: Mode,
    scope: BackupScope,
    actor: Actor,
    _permit: OwnedSemaphorePermit,
}

enum Mode {
    Ordinary,
    /// The full backup with which a follower's chain begins.
    FirstInstant,
    /// The changes since the backup with the id `since`.
    Increment {
        since: String,
        started: Instant,
    },
}

impl Backups {
    pub(crate) fn new(storage: &dyn Storage) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(COORDINATED_MAX)),
            increment_permits: Arc::new(Semaphore::new(COORDINATED_MAX)),
            copies: source::Copies::default(),
            stored: StoredTime::load(storage),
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
        let begun = Self::establish(admin, scope, None, actor).await;
        Self::audit_start(begun, scope, actor)
    }

    /// Like [`Self::begin`], for the next instant of a continuous backup of the whole cluster. Only tests
    /// set `is_checked`, for [`Self::whole_read`].
    ///
    /// # Errors
    /// See [`BackupError`].
    pub async fn follow(
        admin: &Arc<Admin>,
        request: FollowRequest,
        is_checked: bool,
        actor: &Actor,
    ) -> Result<Self, BackupError> {
        let scope = &BackupScope::Cluster;
        let begun = async {
            let mut following = Following::accept(admin, request)?;
            following.is_checked = is_checked;
            Self::establish(admin, scope, Some(&following), actor).await
        };
        Self::audit_start(begun.await, scope, actor)
    }

    /// Increments would flood the audit log, so only their failures are recorded.
    fn audit_start(
        begun: Result<Self, BackupError>,
        scope: &BackupScope,
        actor: &Actor,
    ) -> Result<Self, BackupError> {
        match &begun {
            Ok(backup) if backup.mode.is_increment() => {}
            Ok(_) => audit::backup(actor, scope.names(), "", ("started", "")),
            Err(BackupError::NeedsWitnesses) => {}
            Err(error) => audit::backup(actor, scope.names(), "", ("refused", &error.to_string())),
        }
        begun
    }

    async fn establish(
        admin: &Arc<Admin>,
        scope: &BackupScope,
        following: Option<&Following>,
        actor: &Actor,
    ) -> Result<Self, BackupError> {
        let (backups, since) = (&admin.backups, following.and_then(Following::since));
        let (mode, permits) = match since {
            Some(since) => {
                let (since, started) = (since.backup.clone(), Instant::now());
                (
                    Mode::Increment { since, started },
                    &backups.increment_permits,
                )
            }
            None if following.is_some() => (Mode::FirstInstant, &backups.permits),
            None => (Mode::Ordinary, &backups.permits),
        };
        mode.check_disks(admin)?;
        let permit = permits.clone().try_acquire_owned();
        let _permit = permit.map_err(|_| BackupError::Busy(COORDINATED_MAX))?;
        let silent = since.map(|since| shard_ids(&since.silent_shards));
        let sources = Sources::new(admin, silent.unwrap_or_default());
        let steps = Steps {
            sources: &sources,
            scope,
            following,
        };
        Ok(Self {
            contents: steps.run().await?,
            sources,
            mode,
            scope: scope.clone(),
            actor: actor.clone(),
            _permit,
        })
    }

    /// Returns the frames that an ordinary backup of a checked instant would have read from the sources.
    pub fn whole_read(&self) -> Bytes {
        self.contents.whole.concat().into()
    }

    /// Sends the backup to `client` in parts that consist of whole frames. `export` renders the
    /// definitions, on a blocking thread. Those outside the backup's scope are not sent.
    ///
    /// Returns the last frame instead of sending it, because a stalled client has no room for it.
    pub async fn send(self, export: fn(&Table) -> Vec<u8>, client: &mpsc::Sender<Bytes>) -> Frame {
        let (contents, names) = (self.contents, self.scope.names());
        let [vhost, queue] = [names.0, names.1].map(|name| name.map(str::to_owned));
        let copy = contents.definitions;
        let definitions = run_blocking(self.sources.admin(), move || {
            let Some(TableCopy { table, charge, .. }) = copy else {
                return Ok(None);
            };
            let text = Scope { vhost, queue }.narrow(export(&table));
            let text = text.map_err(|error| BackupError::Definitions(error.to_string()))?;
            Ok(Some((text, charge)))
        });
        let is_missing = |frame: &&Frame| matches!(frame, Frame::Missing(..));
        let missing = contents.opening.iter().filter(is_missing).count() as u64;
        let transfer = Transfer::new(&self.sources, client, &self.mode, &contents.messages);
        let sent = tokio::select! {
            biased;
            () = client.closed() => Err(BackupError::Disconnected),
            sent = transfer.run(contents.opening, definitions) => sent,
        };
        if let Err(error) = sent {
            let (is_retryable, reason) = (error.is_retryable(), error.to_string());
            audit::backup(&self.actor, names, "", ("failed", &reason));
            return Frame::Failed {
                is_retryable,
                reason,
            };
        }
        let messages = contents.messages.into_values().fold(0, u64::saturating_add);
        if !self.mode.is_increment() {
            let mut detail = audit::count(messages, "message");
            if missing > 0 {
                detail += &format!(", without {}", audit::count(missing, "queue"));
            }
            audit::backup(&self.actor, names, &detail, ("ok", ""));
        }
        Frame::End { messages }
    }
}

impl Mode {
    fn is_increment(&self) -> bool {
        matches!(self, Self::Increment { .. })
    }

    fn check_disks(&self, admin: &Admin) -> Result<(), BackupError> {
        if matches!(self, Self::Increment { started, .. } if started.elapsed() < DISK_ALARM_GRACE) {
            return Ok(());
        }
        let verdict = admin.alarms.decide(Writer::Backup, || []);
        verdict.map_err(|_| BackupError::DiskAlarm)
    }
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

//! Halted links. A halt is stored in the routing table, because each new start would requeue the
//! source's messages once more. An operator ends it by restarting, resuming or editing the link.

use super::{Stop, Task};
use crate::status::{End, Failure, Phase};
use std::time::Duration;
use tokio::time::sleep;
use warren_model::link::{Halt, ProgressChange};

/// The pause before a failed proposal is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Longer reasons are cut. A broker's reply text has at most 255 bytes.
const REASON_BYTES_MAX: usize = 1024;

fn read(task: &Task) -> Option<Halt> {
    task.stored(|progress| progress.halts.get(&task.id.short()).cloned())
}

/// Stores the halt for a permanent failure. If it is not stored, waits until the task must stop.
pub(super) async fn store(task: &Task, failure: &Failure) {
    let reason = &failure.reason[..failure.reason.floor_char_boundary(REASON_BYTES_MAX)];
    let change = ProgressChange::Halt {
        link: task.id.short(),
        halt: Halt {
            is_at_source: failure.end == End::Source,
            reason: reason.to_owned(),
        },
    };
    let store = async {
        while task.store(change.clone()).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    };
    if failure.is_permanent {
        let (vhost, kind, name) = (&task.id.vhost, task.id.kind.name(), &task.id.name);
        tracing::error!(
            kind,
            vhost,
            name,
            reason,
            "link halted; remove the cause, or the message that it cannot forward, then restart the link"
        );
        // The first attempt is awaited before the halt is reported, and even if the task must stop.
        // Otherwise a restart would find nothing to clear, and the proposal would halt its task.
        if task.store(change.clone()).await.is_err() {
            task.status.lock().is_halted = true;
            task.unless_stopped(store).await;
        }
    }
    task.status.lock().is_halted = true;
    if read(task).is_none() {
        task.stopped().await;
    }
}

/// Reports a stored halt for as long as it lasts. Returns false if the task must stop.
pub(super) async fn wait_while_stored(task: &Task) -> bool {
    let Some(halt) = read(task) else {
        return task.stop.borrow().is_none();
    };
    let end = match halt.is_at_source {
        true => End::Source,
        false => End::Destination,
    };
    let set_status = |phase, is_halted| {
        let mut status = task.status.lock();
        (status.phase, status.is_halted) = (phase, is_halted);
    };
    set_status(Phase::Failed(end.permanent_failure(halt.reason)), true);
    let cleared = async {
        let mut version = task.host.table_version();
        while read(task).is_some() {
            task.host.table_changed(version).await;
            version = task.host.table_version();
        }
    };
    if task.unless_stopped(cleared).await.is_some() {
        set_status(Phase::Starting, false);
        return true;
    }
    let is_removed = *task.stop.borrow() == Some(Stop::Removed);
    if is_removed && read(task).is_some() {
        // After a failure, a later link with the same id starts halted until it is restarted.
        let link = task.id.short();
        let _ = task.store(ProgressChange::ClearHalt { link }).await;
    }
    false
}

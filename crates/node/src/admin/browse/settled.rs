//! Checks whether the messages that a queue held at some moment are finished.
//!
//! The caller keeps a mark and polls with it, so no node has any state to lose. Positions survive a
//! change of leader. If a recovery loses log entries, later messages may take positions before the
//! mark, which only prolongs the wait.

use super::{QueueOperationError, execute};
use crate::admin::Admin;
use crate::cluster::wire::{QueueOperation, QueueResponse};
use crate::publish::outcome_timeout;
use std::fmt;
use std::time::Duration;
use warren_model::{QueueId, QueueRef};

/// The end of a queue at some moment. It is valid on all nodes, until the queue is deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueMark {
    queue: QueueId,
    position: u64,
}

impl QueueMark {
    /// Parses the mark's displayed form.
    pub fn parse(text: &str) -> Option<Self> {
        let (queue, position) = text.split_once('-')?;
        Some(Self {
            queue: QueueId(queue.parse().ok()?),
            position: position.parse().ok()?,
        })
    }
}

impl fmt::Display for QueueMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.queue.0, self.position)
    }
}

/// Returns `mark`, or else a new one, with an upper bound for the unfinished messages before it. The
/// bound is 0 exactly if all are finished, and no failover then brings one back.
///
/// # Errors
/// See [`QueueOperationError`]. The mark of an earlier queue of this name counts as a deletion.
pub async fn unfinished_before(
    admin: &Admin,
    queue: QueueRef,
    mark: Option<QueueMark>,
) -> Result<(QueueMark, u64), QueueOperationError> {
    if mark.is_some_and(|mark| mark.queue != queue.id) {
        return Err(QueueOperationError::Deleted);
    }
    let QueueResponse::Progress(progress) =
        execute(&admin.publish, queue, QueueOperation::Progress).await?
    else {
        return Err(QueueOperationError::TimedOut);
    };
    let mark = mark.unwrap_or(QueueMark {
        queue: queue.id,
        position: progress.next,
    });
    let first = progress.first_unfinished.unwrap_or(mark.position);
    Ok((mark, mark.position.saturating_sub(first)))
}

/// Returns how long a routed publish can take to reach its queue and still be confirmed.
pub fn publish_time_max(admin: &Admin) -> Duration {
    outcome_timeout(admin.cluster.settings()).max(admin.cluster.settings().unroutable_wait)
}

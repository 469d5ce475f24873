//! Checks whether the messages that a queue held at some moment are finished.
//!
//! The caller keeps a mark and polls with it, so no node has any state to lose. Positions survive a
//! change of leader. If a recovery loses log entries, later messages may take positions before the
//! mark, which only prolongs the wait.
//!
//! A caller first waits for [`publish_time_max`]. If a busy leader still holds a publish from before that
//! wait, the mark is provisional: it names a time, and a later poll replaces it by a position.

use super::{QueueOperationError, execute};
use crate::admin::Admin;
use std::fmt;
use std::time::Duration;
use warren_model::{QueueId, QueueRef};
use warren_node_core::cluster::wire::{QueueOperation, QueueResponse};
use warren_node_core::publish::outcome_timeout;

/// The end of a queue at some moment. It is valid on all nodes, until the queue is deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueMark {
    queue: QueueId,
    end: QueueEnd,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum QueueEnd {
    Position(u64),
    /// The position that the queue has once all publishes from before this time, in milliseconds on the
    /// cluster's clock, have arrived.
    AfterPublishes(u64),
}

impl QueueMark {
    /// Parses the mark's displayed form.
    pub fn parse(text: &str) -> Option<Self> {
        let (queue, end) = text.split_once('-')?;
        Some(Self {
            queue: QueueId(queue.parse().ok()?),
            end: match end.strip_prefix('t') {
                Some(time) => QueueEnd::AfterPublishes(time.parse().ok()?),
                None => QueueEnd::Position(end.parse().ok()?),
            },
        })
    }
}

impl fmt::Display for QueueMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.end {
            QueueEnd::Position(position) => write!(f, "{}-{position}", self.queue.0),
            QueueEnd::AfterPublishes(time) => write!(f, "{}-t{time}", self.queue.0),
        }
    }
}

/// Returns the mark for the next poll, with an upper bound for the queue's unfinished messages before
/// it. The bound is 0 exactly if all are finished, and no failover then brings one back.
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
    let now_ms = admin.cluster.clock.queue_time_ms();
    let recently_ms = now_ms.saturating_sub(held_age_min(admin).as_millis() as u64);
    let end = mark.map_or(QueueEnd::AfterPublishes(recently_ms), |mark| mark.end);
    let is_provisional = match end {
        QueueEnd::Position(_) => false,
        QueueEnd::AfterPublishes(time_ms) => {
            let age = Duration::from_millis(now_ms.saturating_sub(time_ms));
            admin.cluster.may_hold_publishes_older_than(age).await
        }
    };
    let QueueResponse::Progress(progress) =
        execute(&admin.publish, queue, QueueOperation::Progress).await?
    else {
        return Err(QueueOperationError::TimedOut);
    };
    let position = match end {
        QueueEnd::Position(position) => position,
        QueueEnd::AfterPublishes(_) => progress.next,
    };
    let unfinished = position.saturating_sub(progress.first_unfinished.unwrap_or(position));
    let (end, unfinished) = match is_provisional {
        true => (end, unfinished + 1),
        false => (QueueEnd::Position(position), unfinished),
    };
    let queue = queue.id;
    Ok((QueueMark { queue, end }, unfinished))
}

/// Returns how long a routed publish can take to reach its queue and still be confirmed, unless it is
/// held by a busy leader or a saturated disk.
pub fn publish_time_max(admin: &Admin) -> Duration {
    outcome_timeout(admin.cluster.settings()).max(admin.cluster.settings().unroutable_wait)
}

/// Returns the age from which a held publish may predate a wait for [`publish_time_max`] that has just
/// ended. The margin covers the time that a node takes to apply a change and to send its batches.
pub(in crate::admin) fn held_age_min(admin: &Admin) -> Duration {
    publish_time_max(admin) / 2
}

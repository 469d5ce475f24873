//! Identifies and cancels a single delayed message.
//!
//! An operator may keep an id for any time. By then its position can belong to another message,
//! because the queue was declared again or its shard was recovered. An id therefore includes a digest
//! of the queue's id and the message, which is compared before anything is removed.

use super::{Bookmark, QueueBrowser, QueueOperationError, digest_of};
use crate::admin::Admin;
use std::fmt;
use warren_model::QueueRef;
use warren_node_core::cluster::wire::{BrowseCursor, BrowsedMessage, MessageSet};

/// The id of a delayed message. It is the same on all nodes, and lasts until the delay ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DelayedId {
    due_ms: u64,
    position: u64,
    digest: u64,
}

impl DelayedId {
    /// Returns the id of a message from a queue's delayed set.
    pub fn of(queue: QueueRef, message: &BrowsedMessage) -> Self {
        Self {
            due_ms: message.cursor.due_ms,
            position: message.cursor.position,
            digest: digest_of(queue, message),
        }
    }

    /// Parses the displayed form.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, '-');
        let mut number = || u64::from_str_radix(parts.next()?, 16).ok();
        Some(Self {
            due_ms: number()?,
            position: number()?,
            digest: number()?,
        })
    }

    /// Returns the bookmark from which a browser continues after this message.
    pub fn bookmark(self) -> Bookmark {
        let after = Some(BrowseCursor {
            rank: 0,
            due_ms: self.due_ms,
            position: self.position,
        });
        Bookmark {
            after,
            ..Bookmark::START
        }
    }
}

impl fmt::Display for DelayedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:x}-{:x}-{:016x}",
            self.due_ms, self.position, self.digest
        )
    }
}

/// Deletes a delayed message. Returns false if it is no longer delayed. That includes a deletion by
/// an earlier attempt of this call, whose response was lost in a failover.
///
/// # Errors
/// See [`QueueOperationError`].
pub async fn cancel_delayed(
    admin: &Admin,
    queue: QueueRef,
    id: DelayedId,
) -> Result<bool, QueueOperationError> {
    let position = id.position.saturating_sub(1);
    let just_before = DelayedId { position, ..id }.bookmark();
    // The browser fails if the shard is recovered between the comparison and the removal.
    let mut browser = QueueBrowser::new(admin, queue, MessageSet::Delayed, just_before);
    let found = browser.next(1).await?;
    let is_match = found.first().map(|found| DelayedId::of(queue, found)) == Some(id);
    // Even an empty removal waits for the leader's earlier changes, so a message is reported as gone
    // only once another request's removal of it is committed.
    let positions = Vec::from_iter(is_match.then_some(id.position));
    Ok(browser.remove(positions).await? == 1)
}

//! Finds the messages that an operator has selected. The queue leader tests them, so only the
//! matches cross the network.

use super::{QueueBrowser, QueueOperationError, digest_of, execute_since};
use std::fmt;
use warren_node_core::cluster::wire::{BrowsedMessage, QueueOperation, QueueResponse};
use warren_queue::protocol::search::{SearchPurpose, SearchRequest, SearchStep, Selector};

/// Identifies a ready message on all nodes. Like a [`DelayedId`](super::DelayedId) it includes a
/// digest, so that it never names a different message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadyId {
    position: u64,
    digest: u64,
}

impl ReadyId {
    /// Parses the displayed form.
    pub fn parse(text: &str) -> Option<Self> {
        let (position, digest) = text.split_once('-')?;
        Some(Self {
            position: u64::from_str_radix(position, 16).ok()?,
            digest: u64::from_str_radix(digest, 16).ok()?,
        })
    }
}

impl fmt::Display for ReadyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:016x}", self.position, self.digest)
    }
}

/// The messages that an operation applies to. The default is all of them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Selection {
    /// The conditions on each message.
    pub selector: Selector,
    /// A further condition, for which a [`Selector`] has no field.
    pub correlation_id: Option<String>,
    /// The only message to consider.
    pub id: Option<ReadyId>,
}

impl QueueBrowser {
    /// Returns the id of a ready message that was returned with its record.
    pub fn id_of(&self, message: &BrowsedMessage) -> ReadyId {
        ReadyId {
            position: message.cursor.position,
            digest: digest_of(self.queue, message),
        }
    }

    /// Examines a bounded number of further messages, and returns up to `count` selected ones.
    ///
    /// # Errors
    /// See [`QueueOperationError`].
    pub async fn search(
        &mut self,
        selection: &Selection,
        purpose: SearchPurpose,
        count: u32,
    ) -> Result<SearchStep, QueueOperationError> {
        let selector = match &selection.correlation_id {
            Some(id) => selection.selector.clone().with_correlation_id(id),
            None => selection.selector.clone(),
        };
        let operation = QueueOperation::Search(Box::new(SearchRequest {
            set: self.set,
            after: self.at.after,
            before: self.at.end.unwrap_or(u64::MAX),
            count,
            position: selection.id.map(|id| id.position),
            selector,
            // The digest needs the record.
            purpose: selection.id.map_or(purpose, |_| SearchPurpose::Read),
        }));
        let QueueResponse::Searched(mut step) =
            execute_since(&self.handles, self.queue, operation, self.recoveries).await?
        else {
            return Err(QueueOperationError::TimedOut);
        };
        if *self.at.order.get_or_insert(step.order) != step.order {
            return Err(QueueOperationError::Reordered);
        }
        self.at.end.get_or_insert(step.next);
        self.at.after = step.last.or(self.at.after);
        step.messages
            .retain(|found| selection.id.is_none_or(|id| id == self.id_of(found)));
        Ok(*step)
    }

    /// Goes back, so that the browser continues after a message that it has returned.
    pub fn resume_after(&mut self, message: &BrowsedMessage) {
        self.at.after = Some(message.cursor);
    }
}

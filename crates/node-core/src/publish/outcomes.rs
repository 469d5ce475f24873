//! The outcome of a publish at one queue, and the reason for a refusal.
//!
//! A leader reports which items it refused, and whether their queue was deleted. The publisher's node
//! derives other reasons from the routing table, once per queue and call, so accepted publishes cost
//! nothing extra.

use super::{PublishTag, Publisher};
use std::collections::BTreeMap;
use warren_model::QueueId;
use warren_routing::Table;
use warren_session_host::{PublishOutcome, RejectReason};

/// The result of sending a message to one destination.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ItemOutcome {
    Accepted,
    /// See [`PublishOutcome::Neutral`].
    Neutral,
    /// The queue's leader knows that the queue no longer exists.
    QueueDeleted,
    /// The queue's leader refused the message.
    Refused(QueueId),
    /// The queue had no reachable leader.
    Unreachable(QueueId),
    /// A direct reply found a full buffer.
    ReplyDropped,
}

impl Publisher {
    /// Drains the outcomes since the last call, for messages with one queue each. True means accepted.
    pub fn outcomes(&mut self) -> impl Iterator<Item = (PublishTag, bool)> {
        let outcomes = self.outcomes.drain(..);
        outcomes.map(|(tag, outcome)| (tag, outcome == ItemOutcome::Accepted))
    }

    /// Drains the outcomes since the last call, one per publish and queue.
    #[inline]
    pub fn report_outcomes(&mut self, mut report: impl FnMut(PublishTag, PublishOutcome<'_>)) {
        let mut explained = BTreeMap::new();
        for (tag, outcome) in self.outcomes.drain(..) {
            let look_up = || explain(&self.handles.cluster.metadata().table().read(), outcome);
            let outcome = match outcome {
                ItemOutcome::Accepted => PublishOutcome::Accepted,
                ItemOutcome::Neutral => PublishOutcome::Neutral,
                ItemOutcome::QueueDeleted => PublishOutcome::QueueDeleted,
                ItemOutcome::Refused(_)
                | ItemOutcome::Unreachable(_)
                | ItemOutcome::ReplyDropped => {
                    match explained.entry(outcome).or_insert_with(look_up) {
                        Some((reason, queue)) => PublishOutcome::Rejected {
                            reason: *reason,
                            queue,
                        },
                        None => PublishOutcome::QueueDeleted,
                    }
                }
            };
            report(tag, outcome);
        }
    }
}

/// Returns the reason for a failure and the queue's name, or `None` if the queue was deleted.
#[cold]
fn explain(table: &Table, failure: ItemOutcome) -> Option<(RejectReason, String)> {
    let (ItemOutcome::Refused(id) | ItemOutcome::Unreachable(id)) = failure else {
        return Some((
            RejectReason::Unavailable,
            warren_amqp091_session::REPLY_TO.to_owned(),
        ));
    };
    let queue = table.queue_by_id(id)?;
    let is_full = failure == ItemOutcome::Refused(id)
        && (table.store_of(id).is_some() || table.queue_settings(&queue).rejects_publishes());
    let reason = match is_full {
        true => RejectReason::MaxLength,
        false => RejectReason::Unavailable,
    };
    Some((reason, queue.name.to_owned()))
}

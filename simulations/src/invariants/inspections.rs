//! A queue with a consumer that lives is known to be in use by whoever answers for it, however
//! often its leader changes: the consumer is counted, what it holds is neither counted as ready nor
//! purged, and the queue is not deleted as unused, nor as empty while it has ready messages.
//!
//! Checked against what the queue's only clients know: one consumes, the other publishes and asks.
//! It holds while the consumer's connection lives and its node has no fault: a leader need not wait
//! for long for a node that it is not linked with. Uncertainty leaves room: a publish without an
//! outcome may be ready, what is on its way to the consumer may be lost with a leader and be ready
//! again, and so is what was put back, sooner or later.

use crate::message::MessageId;
use std::collections::BTreeSet;

/// How a queue's leader that cannot be reached, or that cannot say for certain, is reported.
const LEADER_UNAVAILABLE: &str = "down or inaccessible";

/// A question to a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Inspection {
    /// How many messages are ready, and how many consumers there are.
    Count,
    /// To remove what is ready.
    Purge,
    /// To delete it, on conditions.
    Delete {
        /// Only if nobody consumes from it.
        if_unused: bool,
        /// Only if it is empty.
        if_empty: bool,
    },
}

/// The queue's answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum InspectionResponse {
    /// So many ready messages, and consumers.
    Counts(u64, u32),
    /// So many messages are removed.
    Purged(u64),
    /// The queue is deleted.
    Deleted,
    /// It is refused, with this code and text.
    Refused(u16, String),
}

/// Bounds on a queue's ready messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ReadyBounds {
    min: u64,
    max: u64,
}

/// The known state of a queue before a question.
#[derive(Clone, Copy, Debug)]
pub struct QueueBounds {
    ready: ReadyBounds,
    /// The number of messages that the consumer may be sent besides those it holds.
    in_flight_max: usize,
}

/// A queue as its only clients know it. While something is asked, nothing is published, acknowledged or put back.
#[derive(Debug)]
pub struct QueueModel {
    queue: String,
    /// The consumer holds so many messages at most.
    prefetch: usize,
    /// Published, perhaps, and neither delivered nor purged: may be ready.
    maybe_ready: BTreeSet<MessageId>,
    /// Published, perhaps, and not even known by name.
    unnamed: u64,
    /// In the queue for certain, ready or not.
    present: BTreeSet<MessageId>,
    /// The messages that the consumer holds.
    unacked: BTreeSet<MessageId>,
    /// Put back, and not delivered again: a purge may come before that.
    requeued: BTreeSet<MessageId>,
    /// Not purged if it was on its way to the consumer just then.
    maybe_unpurged: BTreeSet<MessageId>,
    /// How many of those there may be at most.
    unpurged_max: usize,
}

impl QueueModel {
    /// A queue that is new and empty, with a consumer.
    #[must_use]
    pub fn new(queue: &str, prefetch: u16) -> Self {
        Self {
            queue: queue.to_owned(),
            prefetch: prefetch.into(),
            maybe_ready: BTreeSet::new(),
            unnamed: 0,
            present: BTreeSet::new(),
            unacked: BTreeSet::new(),
            requeued: BTreeSet::new(),
            maybe_unpurged: BTreeSet::new(),
            unpurged_max: 0,
        }
    }

    /// A message was published.
    pub fn published(&mut self, id: MessageId) {
        if !self.unacked.contains(&id) {
            self.maybe_ready.insert(id);
        }
    }

    /// A message was published, perhaps, and what its name is was not told.
    pub fn published_unnamed(&mut self) {
        self.unnamed += 1;
    }

    /// A message that was published is safe.
    pub fn confirmed(&mut self, id: MessageId) {
        self.present.insert(id);
    }

    /// A message has come to the consumer.
    pub fn delivered(&mut self, id: MessageId) {
        self.maybe_ready.remove(&id);
        self.requeued.remove(&id);
        if self.maybe_unpurged.remove(&id) {
            self.unpurged_max = self.unpurged_max.saturating_sub(1);
        }
        self.present.insert(id);
        self.unacked.insert(id);
    }

    /// The consumer has acknowledged a message.
    pub fn acknowledged(&mut self, id: MessageId) {
        self.unacked.remove(&id);
        self.present.remove(&id);
    }

    /// The consumer has put a message back.
    pub fn requeued(&mut self, id: MessageId) {
        self.unacked.remove(&id);
        self.requeued.insert(id);
        self.maybe_ready.insert(id);
    }

    /// Messages are ready in the queue, for certain: what the consumer holds, or is being sent,
    /// does not keep it from being deleted as empty.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        self.bounds().ready.min > 0
    }

    /// To be asked for before something is asked: what comes meanwhile may come before or after the answer is made.
    #[must_use]
    pub fn bounds(&self) -> QueueBounds {
        let unpurged = self.maybe_unpurged.len().min(self.unpurged_max);
        QueueBounds {
            ready: ReadyBounds {
                // As much as it may have at most may be with the consumer.
                min: self.present.len().saturating_sub(self.prefetch) as u64,
                max: (self.maybe_ready.len() + unpurged) as u64 + self.unnamed,
            },
            in_flight_max: self.prefetch.saturating_sub(self.unacked.len()),
        }
    }

    /// An answer has come. Says what it tells of the queue's contents.
    ///
    /// # Errors
    /// A description of the violation.
    pub fn check_response(
        &mut self,
        before: QueueBounds,
        request: Inspection,
        response: &InspectionResponse,
    ) -> Result<(), String> {
        match response {
            InspectionResponse::Counts(ready, consumers) => {
                self.check_counts(before, *ready, *consumers)
            }
            InspectionResponse::Purged(count) => {
                self.purged(before);
                self.check_purged(before, *count)
            }
            InspectionResponse::Deleted => Err(self.describe_violation(request, "it is deleted")),
            InspectionResponse::Refused(404, text) if text.contains(LEADER_UNAVAILABLE) => Ok(()),
            InspectionResponse::Refused(code, text) => {
                let reason = match request {
                    Inspection::Count | Inspection::Purge => None,
                    Inspection::Delete {
                        if_unused: true, ..
                    } => Some("in use"),
                    Inspection::Delete {
                        if_unused: false, ..
                    } => Some("not empty"),
                };
                let is_expected =
                    reason.is_some_and(|reason| *code == 406 && text.ends_with(reason));
                if is_expected {
                    Ok(())
                } else {
                    Err(self.describe_violation(request, &format!("{code} {text}")))
                }
            }
        }
    }

    fn check_counts(&self, before: QueueBounds, ready: u64, consumers: u32) -> Result<(), String> {
        let ReadyBounds { min, max } = before.ready;
        if consumers == 0 {
            return Err(self.describe_violation(Inspection::Count, "it has no consumers"));
        }
        if (min..=max).contains(&ready) {
            return Ok(());
        }
        let detail =
            format!("it has {ready} ready messages, which must be between {min} and {max}");
        Err(self.describe_violation(Inspection::Count, &detail))
    }

    /// A purge may say less than it did: its leader is lost, and the next one finds nothing.
    fn check_purged(&self, before: QueueBounds, count: u64) -> Result<(), String> {
        if count <= before.ready.max {
            return Ok(());
        }
        let detail = format!(
            "{count} messages were purged, although {} at most were ready",
            before.ready.max
        );
        Err(self.describe_violation(Inspection::Purge, &detail))
    }

    /// The queue's messages are gone, but for those with the consumer or on its way there or back.
    fn purged(&mut self, before: QueueBounds) {
        let sure = |id: &MessageId| self.present.contains(id) && !self.requeued.contains(id);
        self.maybe_unpurged
            .extend(self.maybe_ready.extract_if(.., |id| sure(id)));
        self.unpurged_max = before.in_flight_max.min(self.maybe_unpurged.len());
        self.present.retain(|id| self.unacked.contains(id));
    }

    /// Checks a count after the consumer's connection was closed. A consumer that holds messages is
    /// counted, so if none is, they are ready.
    ///
    /// # Errors
    /// If messages are missing.
    pub fn check_after_disconnect(&self, ready: u64, consumers: u32) -> Result<(), String> {
        let min = self.present.len() as u64;
        if consumers > 0 || ready >= min {
            return Ok(());
        }
        Err(format!(
            "queue '{}' has {ready} ready messages after its consumer has left, which must be {min} at least",
            self.queue
        ))
    }

    fn describe_violation(&self, request: Inspection, detail: &str) -> String {
        format!(
            "queue '{}' has a consumer, which holds {} messages; asked to {request:?}, its leader said: {detail}",
            self.queue,
            self.unacked.len()
        )
    }
}

/// How often answers were held against what was known.
#[derive(Debug, Default)]
pub struct Inspections {
    checks: u64,
}

impl Inspections {
    /// Its name.
    pub const NAME: &str = "inspections";

    /// An answer was right.
    pub(crate) fn count_check(&mut self) {
        self.checks += 1;
    }

    /// How many answers were.
    #[must_use]
    pub fn checks(&self) -> u64 {
        self.checks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u32) -> MessageId {
        MessageId {
            publisher: 1,
            number,
        }
    }

    /// Ten messages, of which the consumer holds the first three and has acknowledged the first.
    fn sample_queue() -> QueueModel {
        let mut queue = QueueModel::new("q", 3);
        for number in 1..=10 {
            queue.published(id(number));
            queue.confirmed(id(number));
        }
        (1..=3).for_each(|number| queue.delivered(id(number)));
        queue.acknowledged(id(1));
        queue
    }

    fn respond(
        queue: &mut QueueModel,
        request: Inspection,
        response: InspectionResponse,
    ) -> Result<(), String> {
        let before = queue.bounds();
        queue.check_response(before, request, &response)
    }

    fn refused(code: u16, text: &str) -> InspectionResponse {
        InspectionResponse::Refused(code, text.to_owned())
    }

    const UNUSED: Inspection = Inspection::Delete {
        if_unused: true,
        if_empty: false,
    };
    const EMPTY: Inspection = Inspection::Delete {
        if_unused: false,
        if_empty: true,
    };

    #[test]
    fn count_includes_consumer_and_excludes_unacked() {
        let mut queue = sample_queue();
        let mut count = |ready, consumers| {
            respond(
                &mut queue,
                Inspection::Count,
                InspectionResponse::Counts(ready, consumers),
            )
        };
        // One may be on its way to the consumer.
        count(6, 1).unwrap();
        count(7, 1).unwrap();
        // Nobody knows of one that has left without goodbye yet.
        count(7, 2).unwrap();
        assert!(count(7, 0).unwrap_err().contains("no consumers"));
        assert!(count(8, 1).unwrap_err().contains("between 6 and 7"));
        assert!(count(5, 1).is_err());
    }

    #[test]
    fn purge_removes_only_ready_messages() {
        let purge = |count| {
            respond(
                &mut sample_queue(),
                Inspection::Purge,
                InspectionResponse::Purged(count),
            )
        };
        purge(7).unwrap();
        purge(0).unwrap();
        assert!(purge(8).is_err());
        let mut queue = sample_queue();
        respond(&mut queue, Inspection::Purge, InspectionResponse::Purged(6)).unwrap();
        let mut count = |ready| {
            respond(
                &mut queue,
                Inspection::Count,
                InspectionResponse::Counts(ready, 1),
            )
            .is_ok()
        };
        // One was on its way, perhaps, and is lost with the leader, perhaps.
        assert!(count(0) && count(1) && !count(2));
        queue.delivered(id(4));
        assert_eq!(queue.bounds().ready, ReadyBounds { min: 0, max: 0 });
        queue.check_after_disconnect(3, 0).unwrap();
        queue.check_after_disconnect(2, 1).unwrap();
        assert!(queue.check_after_disconnect(2, 0).is_err());
    }

    #[test]
    fn requeued_and_unconfirmed_messages_may_survive_purge() {
        let mut queue = sample_queue();
        queue.requeued(id(2));
        queue.delivered(id(4));
        queue.delivered(id(5));
        queue.published(id(11));
        queue.published_unnamed();
        assert_eq!(queue.bounds().ready, ReadyBounds { min: 6, max: 8 });
        respond(&mut queue, Inspection::Purge, InspectionResponse::Purged(5)).unwrap();
        assert_eq!(queue.bounds().ready, ReadyBounds { min: 0, max: 3 });
    }

    #[test]
    fn conditional_delete_of_used_queue_must_be_refused() {
        let mut queue = sample_queue();
        assert!(queue.has_ready());
        for request in [UNUSED, EMPTY] {
            assert!(respond(&mut queue, request, InspectionResponse::Deleted).is_err());
            respond(
                &mut queue,
                request,
                refused(404, "the home node is down or inaccessible"),
            )
            .unwrap();
            assert!(respond(&mut queue, request, refused(404, "no queue 'q'")).is_err());
        }
        respond(&mut queue, UNUSED, refused(406, "queue 'q' in use")).unwrap();
        assert!(respond(&mut queue, UNUSED, refused(406, "queue 'q' not empty")).is_err());
        respond(&mut queue, EMPTY, refused(406, "queue 'q' not empty")).unwrap();
        assert!(respond(&mut queue, EMPTY, refused(406, "queue 'q' in use")).is_err());
        assert!(respond(&mut queue, Inspection::Purge, refused(406, "in use")).is_err());
    }
}

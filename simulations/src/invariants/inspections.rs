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
const NOBODY_ANSWERS: &str = "down or inaccessible";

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
pub enum Answer {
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
struct Ready {
    least: u64,
    most: u64,
}

/// The known state of a queue before a question.
#[derive(Clone, Copy, Debug)]
pub struct Before {
    ready: Ready,
    /// The number of messages that the consumer may be sent besides those it holds.
    on_its_way_max: usize,
}

/// A queue as its only clients know it. While something is asked, nothing is published, acknowledged or put back.
#[derive(Debug)]
pub struct Inspected {
    queue: String,
    /// The consumer holds so many messages at most.
    prefetch: usize,
    /// Published, perhaps, and neither delivered nor purged: may be ready.
    open: BTreeSet<MessageId>,
    /// Published, perhaps, and not even known by name.
    unnamed: u64,
    /// In the queue for certain, ready or not.
    there: BTreeSet<MessageId>,
    /// The messages that the consumer holds.
    held: BTreeSet<MessageId>,
    /// Put back, and not delivered again: a purge may come before that.
    put_back: BTreeSet<MessageId>,
    /// Not purged if it was on its way to the consumer just then.
    stray: BTreeSet<MessageId>,
    /// How many of those there may be at most.
    stray_max: usize,
}

impl Inspected {
    /// A queue that is new and empty, with a consumer.
    #[must_use]
    pub fn new(queue: &str, prefetch: u16) -> Self {
        Self {
            queue: queue.to_owned(),
            prefetch: prefetch.into(),
            open: BTreeSet::new(),
            unnamed: 0,
            there: BTreeSet::new(),
            held: BTreeSet::new(),
            put_back: BTreeSet::new(),
            stray: BTreeSet::new(),
            stray_max: 0,
        }
    }

    /// A message was published.
    pub fn published(&mut self, id: MessageId) {
        if !self.held.contains(&id) {
            self.open.insert(id);
        }
    }

    /// A message was published, perhaps, and what its name is was not told.
    pub fn published_unnamed(&mut self) {
        self.unnamed += 1;
    }

    /// A message that was published is safe.
    pub fn confirmed(&mut self, id: MessageId) {
        self.there.insert(id);
    }

    /// A message has come to the consumer.
    pub fn delivered(&mut self, id: MessageId) {
        self.open.remove(&id);
        self.put_back.remove(&id);
        if self.stray.remove(&id) {
            self.stray_max = self.stray_max.saturating_sub(1);
        }
        self.there.insert(id);
        self.held.insert(id);
    }

    /// The consumer has acknowledged a message.
    pub fn acknowledged(&mut self, id: MessageId) {
        self.held.remove(&id);
        self.there.remove(&id);
    }

    /// The consumer has put a message back.
    pub fn put_back(&mut self, id: MessageId) {
        self.held.remove(&id);
        self.put_back.insert(id);
        self.open.insert(id);
    }

    /// Messages are ready in the queue, for certain: what the consumer holds, or is being sent,
    /// does not keep it from being deleted as empty.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        self.before().ready.least > 0
    }

    /// To be asked for before something is asked: what comes meanwhile may come before or after the answer is made.
    #[must_use]
    pub fn before(&self) -> Before {
        let strays = self.stray.len().min(self.stray_max);
        Before {
            ready: Ready {
                // As much as it may have at most may be with the consumer.
                least: self.there.len().saturating_sub(self.prefetch) as u64,
                most: (self.open.len() + strays) as u64 + self.unnamed,
            },
            on_its_way_max: self.prefetch.saturating_sub(self.held.len()),
        }
    }

    /// An answer has come. Says what it tells of the queue's contents.
    ///
    /// # Errors
    /// A description of the violation.
    pub fn answered(
        &mut self,
        before: Before,
        asked: Inspection,
        answer: &Answer,
    ) -> Result<(), String> {
        match answer {
            Answer::Counts(ready, consumers) => self.check_counts(before, *ready, *consumers),
            Answer::Purged(count) => {
                self.purged(before);
                self.check_purged(before, *count)
            }
            Answer::Deleted => Err(self.says(asked, "it is deleted")),
            Answer::Refused(404, text) if text.contains(NOBODY_ANSWERS) => Ok(()),
            Answer::Refused(code, text) => {
                let reason = match asked {
                    Inspection::Count | Inspection::Purge => None,
                    Inspection::Delete {
                        if_unused: true, ..
                    } => Some("in use"),
                    Inspection::Delete {
                        if_unused: false, ..
                    } => Some("not empty"),
                };
                let right = reason.is_some_and(|reason| *code == 406 && text.ends_with(reason));
                if right {
                    Ok(())
                } else {
                    Err(self.says(asked, &format!("{code} {text}")))
                }
            }
        }
    }

    fn check_counts(&self, before: Before, ready: u64, consumers: u32) -> Result<(), String> {
        let Ready { least, most } = before.ready;
        if consumers == 0 {
            return Err(self.says(Inspection::Count, "it has no consumers"));
        }
        if (least..=most).contains(&ready) {
            return Ok(());
        }
        let told =
            format!("it has {ready} ready messages, which must be between {least} and {most}");
        Err(self.says(Inspection::Count, &told))
    }

    /// A purge may say less than it did: its leader is lost, and the next one finds nothing.
    fn check_purged(&self, before: Before, count: u64) -> Result<(), String> {
        if count <= before.ready.most {
            return Ok(());
        }
        let told = format!(
            "{count} messages were purged, although {} at most were ready",
            before.ready.most
        );
        Err(self.says(Inspection::Purge, &told))
    }

    /// The queue's messages are gone, but for those with the consumer or on its way there or back.
    fn purged(&mut self, before: Before) {
        let sure = |id: &MessageId| self.there.contains(id) && !self.put_back.contains(id);
        self.stray.extend(self.open.extract_if(.., |id| sure(id)));
        self.stray_max = before.on_its_way_max.min(self.stray.len());
        self.there.retain(|id| self.held.contains(id));
    }

    /// Checks a count after the consumer's connection was closed. A consumer that holds messages is
    /// counted, so if none is, they are ready.
    ///
    /// # Errors
    /// If messages are missing.
    pub fn check_left(&self, ready: u64, consumers: u32) -> Result<(), String> {
        let least = self.there.len() as u64;
        if consumers > 0 || ready >= least {
            return Ok(());
        }
        Err(format!(
            "queue '{}' has {ready} ready messages after its consumer has left, which must be {least} at least",
            self.queue
        ))
    }

    fn says(&self, asked: Inspection, told: &str) -> String {
        format!(
            "queue '{}' has a consumer, which holds {} messages; asked to {asked:?}, its leader said: {told}",
            self.queue,
            self.held.len()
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
    fn inspected() -> Inspected {
        let mut queue = Inspected::new("q", 3);
        for number in 1..=10 {
            queue.published(id(number));
            queue.confirmed(id(number));
        }
        (1..=3).for_each(|number| queue.delivered(id(number)));
        queue.acknowledged(id(1));
        queue
    }

    fn tell(queue: &mut Inspected, asked: Inspection, answer: Answer) -> Result<(), String> {
        let before = queue.before();
        queue.answered(before, asked, &answer)
    }

    fn refused(code: u16, text: &str) -> Answer {
        Answer::Refused(code, text.to_owned())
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
    fn who_consumes_is_counted_and_what_is_held_is_not_ready() {
        let mut queue = inspected();
        let mut count = |ready, consumers| {
            tell(
                &mut queue,
                Inspection::Count,
                Answer::Counts(ready, consumers),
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
    fn a_purge_takes_what_is_ready_and_no_more() {
        let purge = |count| tell(&mut inspected(), Inspection::Purge, Answer::Purged(count));
        purge(7).unwrap();
        purge(0).unwrap();
        assert!(purge(8).is_err());
        let mut queue = inspected();
        tell(&mut queue, Inspection::Purge, Answer::Purged(6)).unwrap();
        let mut count =
            |ready| tell(&mut queue, Inspection::Count, Answer::Counts(ready, 1)).is_ok();
        // One was on its way, perhaps, and is lost with the leader, perhaps.
        assert!(count(0) && count(1) && !count(2));
        queue.delivered(id(4));
        assert_eq!(queue.before().ready, Ready { least: 0, most: 0 });
        queue.check_left(3, 0).unwrap();
        queue.check_left(2, 1).unwrap();
        assert!(queue.check_left(2, 0).is_err());
    }

    #[test]
    fn what_is_put_back_and_what_has_no_outcome_may_be_ready_after_a_purge() {
        let mut queue = inspected();
        queue.put_back(id(2));
        queue.delivered(id(4));
        queue.delivered(id(5));
        queue.published(id(11));
        queue.published_unnamed();
        assert_eq!(queue.before().ready, Ready { least: 6, most: 8 });
        tell(&mut queue, Inspection::Purge, Answer::Purged(5)).unwrap();
        assert_eq!(queue.before().ready, Ready { least: 0, most: 3 });
    }

    #[test]
    fn a_queue_in_use_is_not_deleted() {
        let mut queue = inspected();
        assert!(queue.has_ready());
        for asked in [UNUSED, EMPTY] {
            assert!(tell(&mut queue, asked, Answer::Deleted).is_err());
            tell(
                &mut queue,
                asked,
                refused(404, "the home node is down or inaccessible"),
            )
            .unwrap();
            assert!(tell(&mut queue, asked, refused(404, "no queue 'q'")).is_err());
        }
        tell(&mut queue, UNUSED, refused(406, "queue 'q' in use")).unwrap();
        assert!(tell(&mut queue, UNUSED, refused(406, "queue 'q' not empty")).is_err());
        tell(&mut queue, EMPTY, refused(406, "queue 'q' not empty")).unwrap();
        assert!(tell(&mut queue, EMPTY, refused(406, "queue 'q' in use")).is_err());
        assert!(tell(&mut queue, Inspection::Purge, refused(406, "in use")).is_err());
    }
}

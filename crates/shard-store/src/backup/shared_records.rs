//! Orders the messages of a chunk or log entry so that a record appears once, with all queues that
//! hold it, and each queue's positions ascend.
//!
//! This is a topological sort: a record is due once it is the next message of all its queues. If no
//! record is, as when a queue holds one twice, a record appears again instead.

use crate::repair::MessageKey;
use bytes::Bytes;
use std::collections::BTreeMap;
use warren_queue::stored;

/// A message's record and arrival time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct TimedRecord {
    pub(super) record: Bytes,
    pub(super) arrived_ms: u64,
}

/// An iterator over records, each with the messages that share it.
#[derive(Default)]
pub(super) struct SharedRecords {
    /// Sorted by queue and position, each with the number of its record.
    messages: Vec<(MessageKey, usize)>,
    /// Each record, with the number of its messages that are not yet the next of their queue.
    records: Vec<(TimedRecord, usize)>,
    /// The messages that are the next of their queue, by record.
    heads: BTreeMap<usize, Vec<usize>>,
    due: Vec<usize>,
}

impl TimedRecord {
    pub(super) fn from_stored(value: &Bytes) -> Self {
        let (record, arrived_ms) = stored::split(value);
        let record = value.slice_ref(record);
        Self { record, arrived_ms }
    }
}

impl SharedRecords {
    /// Messages share a record if theirs are the same memory.
    pub(super) fn new(messages: impl IntoIterator<Item = (MessageKey, TimedRecord)>) -> Self {
        let (mut shared, mut numbers) = (Self::default(), BTreeMap::new());
        for (key, timed) in messages {
            let identity = (timed.record.as_ptr(), timed.record.len(), timed.arrived_ms);
            let number = *numbers.entry(identity).or_insert_with(|| {
                shared.records.push((timed, 0));
                shared.records.len() - 1
            });
            shared.records[number].1 += 1;
            shared.messages.push((key, number));
        }
        shared.messages.sort_unstable();
        for at in 0..shared.messages.len() {
            if at == 0 || !shared.has_successor(at - 1) {
                shared.make_head(at);
            }
        }
        shared
    }

    fn has_successor(&self, at: usize) -> bool {
        let queue_at = |at: usize| self.messages.get(at).map(|((queue, _), _)| queue);
        queue_at(at) == queue_at(at + 1)
    }

    fn make_head(&mut self, at: usize) {
        let (_, number) = self.messages[at];
        self.heads.entry(number).or_default().push(at);
        let (_, behind) = &mut self.records[number];
        *behind -= 1;
        if *behind == 0 {
            self.due.push(number);
        }
    }
}

impl Iterator for SharedRecords {
    type Item = (TimedRecord, Vec<MessageKey>);

    fn next(&mut self) -> Option<Self::Item> {
        let (number, mut heads) = match self.due.pop() {
            Some(number) => self.heads.remove_entry(&number)?,
            None => self.heads.pop_first()?,
        };
        heads.sort_unstable();
        for &at in &heads {
            if self.has_successor(at) {
                self.make_head(at + 1);
            }
        }
        let keys = heads.iter().map(|at| self.messages[*at].0).collect();
        Some((self.records[number].0.clone(), keys))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::QueueId;

    /// Orders queues whose records are letters. Checks each queue, and returns the number of records.
    fn count_records(queues: &[&str]) -> usize {
        let letters = Bytes::from_iter(0..=u8::MAX);
        let mut messages = Vec::new();
        for (id, queue) in (0..).zip(queues) {
            for (position, at) in (0..).zip(queue.bytes().map(usize::from)) {
                let (record, arrived_ms) = (letters.slice(at..=at), 0);
                messages.push(((QueueId(id), position), TimedRecord { record, arrived_ms }));
            }
        }
        let records = Vec::from_iter(SharedRecords::new(messages));
        let mut rebuilt = vec![String::new(); queues.len()];
        for (timed, keys) in &records {
            for (queue, _) in keys {
                rebuilt[queue.0 as usize].push(timed.record[0].into());
            }
        }
        assert_eq!(rebuilt, queues);
        records.len()
    }

    #[test]
    fn record_of_several_queues_appears_once() {
        assert_eq!(count_records(&["bdf", "abcd", "cef", "f"]), 6);
    }

    #[test]
    fn conflicting_orders_repeat_a_record() {
        assert_eq!(count_records(&["ab", "ba"]), 3);
        assert_eq!(count_records(&["aab", "ab"]), 3);
    }
}

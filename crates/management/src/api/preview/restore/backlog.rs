//! Applies the length limits of a queue or a stream to runs of messages, as its leader would.
//!
//! Cost: it grows with the number of runs, not of messages.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use warren_api_types::restore_preview::{MessageRun, RestoredQueue, SavedState};
use warren_model::QueueSettings;
use warren_model::stream::StreamSettings;

/// A priority, and whether a delay has ended. Greater ranks are delivered and dropped first.
type Rank = (i16, bool);

/// The ready messages of a queue in the order of delivery. Each run has a tag of the caller.
pub(super) struct Backlog<T> {
    runs: BTreeMap<(Reverse<Rank>, u64), (MessageRun, T)>,
    pushed: u64,
    messages: u128,
    bytes: u128,
}

impl<T: Copy> Backlog<T> {
    pub(super) fn new() -> Self {
        Self {
            runs: BTreeMap::new(),
            pushed: 0,
            messages: 0,
            bytes: 0,
        }
    }

    pub(super) fn push(&mut self, run: MessageRun, tag: T, settings: &QueueSettings) {
        let priority = match settings.quorum && run.class.was_requeued {
            true => i16::MAX,
            false => settings.priority(run.class.priority),
        };
        self.pushed += 1;
        self.messages += u128::from(run.messages);
        self.bytes += u128::from(run.bytes);
        self.runs.insert(
            (Reverse((priority, run.class.was_delayed)), self.pushed),
            (run, tag),
        );
    }

    /// Removes and returns the messages that exceed the length limits.
    pub(super) fn drop_heads(&mut self, settings: &QueueSettings) -> Vec<(MessageRun, T)> {
        let excess =
            |total: u128, max: Option<u64>| max.map_or(0, |max| total.saturating_sub(max.into()));
        let mut dropped = Vec::new();
        while let Some(mut head) = self.runs.first_entry() {
            let (run, tag) = head.get_mut();
            let (messages, bytes) = (u128::from(run.messages), u128::from(run.bytes));
            let by_bytes = excess(self.bytes, settings.bytes_max)
                .saturating_mul(messages)
                .div_ceil(bytes.max(1));
            let count = excess(self.messages, settings.length_max)
                .max(by_bytes)
                .min(messages);
            if count == 0 || settings.rejects_publishes() {
                break;
            }
            let part = MessageRun {
                messages: count as u64,
                bytes: (bytes * count / messages) as u64,
                class: run.class,
            };
            dropped.push((part, *tag));
            self.messages -= count;
            self.bytes -= u128::from(part.bytes);
            run.messages -= part.messages;
            run.bytes -= part.bytes;
            if run.messages == 0 {
                head.remove();
            }
        }
        dropped
    }

    /// Removes and returns the messages that are past their deadline.
    pub(super) fn expire(&mut self) -> Vec<(MessageRun, T)> {
        let mut expired = Vec::new();
        self.runs.retain(|_, (run, tag)| {
            let is_overdue = run.class.state == SavedState::Overdue;
            if is_overdue {
                self.messages -= u128::from(run.messages);
                self.bytes -= u128::from(run.bytes);
                expired.push((*run, *tag));
            }
            !is_overdue
        });
        expired
    }
}

/// Returns the losses of a stream that gets these runs.
pub(super) fn retain_stream(runs: &[MessageRun], settings: &StreamSettings) -> RestoredQueue {
    let (_, closed_bytes) = find_segment(runs, settings.segment_bytes, u64::MAX);
    let excess = closed_bytes.saturating_sub(settings.bytes_max.unwrap_or(u64::MAX));
    let (mut to_drop, _) = find_segment(runs, settings.segment_bytes, excess);
    let mut row = RestoredQueue::default();
    for run in runs {
        let dropped = to_drop.min(run.messages);
        to_drop -= dropped;
        if run.class.state == SavedState::Truncated {
            row.truncated += run.messages;
            continue;
        }
        row.overflowed += dropped;
        if run.class.state == SavedState::Overdue {
            row.expired += run.messages - dropped;
        }
    }
    row
}

/// Returns the messages and bytes before the first segment that starts at or after the byte `from`, or
/// else before the last segment.
fn find_segment(runs: &[MessageRun], segment_bytes: u64, from: u64) -> (u64, u64) {
    let (mut start, mut messages, mut bytes) = ((0, 0), 0_u64, 0_u64);
    for run in runs {
        // Segments start at the run's message `first`, and then at every `stride` messages.
        let size = (run.bytes / run.messages).max(1);
        let first = segment_bytes.saturating_sub(bytes - start.1).div_ceil(size);
        let stride = segment_bytes.div_ceil(size).max(1);
        if start.1 < from && first < run.messages {
            let wanted = from
                .saturating_sub(bytes + first * size)
                .div_ceil(size)
                .div_ceil(stride);
            let index = first + stride * wanted.min((run.messages - 1 - first) / stride);
            start = (messages + index, bytes + index * size);
        }
        messages += run.messages;
        bytes += run.bytes.max(run.messages);
    }
    start
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_api_types::restore_preview::MessageClass;

    #[test]
    fn runs_lose_as_many_messages_as_their_members() {
        let run = |messages, size| MessageRun {
            messages,
            bytes: messages * size,
            class: MessageClass::default(),
        };
        let shapes = [(7, 3), (1, 40), (30, 10), (4, 1)];
        let joined = shapes.map(|(messages, size)| run(messages, size));
        let single = shapes
            .map(|(messages, size)| vec![run(1, size); messages as usize])
            .concat();
        for limit in 0..400 {
            let settings = QueueSettings {
                bytes_max: Some(limit),
                length_max: Some(36),
                ..QueueSettings::default()
            };
            let outcome = |runs: &[MessageRun]| {
                let mut backlog = Backlog::new();
                runs.iter()
                    .for_each(|run| backlog.push(*run, (), &settings));
                backlog.drop_heads(&settings);
                assert!(!settings.exceeds_limits(backlog.messages as u64, backlog.bytes as u64));
                (backlog.messages, find_segment(runs, 25, limit))
            };
            assert_eq!(outcome(&joined), outcome(&single), "{limit}");
        }
    }
}

//! The `message-spans` invariant: each marked copy of a message that was published in steady state has
//! exactly one final span, once its queue is drained.
//!
//! All nodes export to one [`MessageSpans`]. A message's trace id is its own id, and the id of its parent
//! span is the time of its publish.

use crate::message::MessageId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use warren_node::spans::{MessageSpan, SpanSink, TraceParent};

/// Collects the spans of a run.
#[derive(Debug, Default)]
pub(crate) struct MessageSpans(Mutex<Collected>);

#[derive(Debug, Default)]
struct Collected {
    /// By queue and trace.
    copies: BTreeMap<(String, u128), MarkedCopy>,
    has_overflowed: bool,
}

#[derive(Debug, Default)]
struct MarkedCopy {
    published: Duration,
    /// The `publish` spans that name the queue.
    routed: u32,
    final_spans: u32,
}

impl MessageSpans {
    pub(crate) const NAME: &str = "message-spans";

    /// Returns the `traceparent` of a sampled message.
    pub(crate) fn parent(id: MessageId, now: Duration) -> String {
        let (publisher, number, time) = (id.publisher, id.number, now.as_micros().max(1));
        format!("00-{publisher:016x}{number:016x}-{time:016x}-01")
    }

    /// Checks the copies in `drained` queues that were published after `steady_since`, and returns
    /// their number.
    pub(crate) fn check(&self, drained: &[&str], steady_since: Duration) -> Result<usize, String> {
        let collected = self.0.lock();
        let is_checked = |queue: &str, copy: &MarkedCopy| {
            !collected.has_overflowed && copy.published >= steady_since && drained.contains(&queue)
        };
        let mut checked = 0;
        for ((queue, trace), copy) in &collected.copies {
            if !is_checked(queue, copy) {
                continue;
            }
            if (copy.routed, copy.final_spans) != (1, 1) {
                let (publisher, number) = (trace >> 64, *trace as u64);
                return Err(format!(
                    "the copy of message {publisher}.{number} in '{queue}' has {} publish spans and {} final ones, in steady state since {steady_since:?}",
                    copy.routed, copy.final_spans
                ));
            }
            checked += 1;
        }
        Ok(checked)
    }
}

impl Collected {
    fn copy(&mut self, queue: &str, parent: TraceParent) -> &mut MarkedCopy {
        let entry = self.copies.entry((queue.to_owned(), parent.trace_id));
        entry.or_insert(MarkedCopy {
            published: Duration::from_micros(parent.span_id),
            ..MarkedCopy::default()
        })
    }
}

impl SpanSink for MessageSpans {
    fn record(&self, span: &MessageSpan<'_>) {
        let (mut collected, parent) = (self.0.lock(), span.message.parent);
        for queue in span.queues {
            collected.copy(queue, parent).routed += 1;
        }
        if span.step.is_final() {
            collected.copy(span.destination, parent).final_spans += 1;
        }
    }

    fn count_dropped(&self, _: u64) {
        self.0.lock().has_overflowed = true;
    }

    /// The simulator has no HTTP API.
    fn set_parent(&self, _: &tracing::Span, _: TraceParent, _: &str) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_node::spans::MessageStep::{self, Acked, Delivered, Routed};
    use warren_node::spans::TracedMessage;

    fn verdict(steps: &[MessageStep], steady_since_s: u64) -> Option<usize> {
        let id = MessageId {
            publisher: 1,
            number: 4,
        };
        let parent = MessageSpans::parent(id, Duration::from_secs(5));
        let message = &TracedMessage {
            parent: TraceParent::parse(parent.as_bytes()).unwrap(),
            state: "".into(),
            id: "".into(),
            routing_key: "".into(),
        };
        let (spans, queues) = (MessageSpans::default(), ["q".to_owned()]);
        for &step in steps {
            spans.record(&MessageSpan {
                message,
                step,
                vhost: "/",
                destination: "q",
                queues: &queues[..usize::from(step.is_publish())],
                duration: Duration::ZERO,
            });
        }
        spans
            .check(&["q"], Duration::from_secs(steady_since_s))
            .ok()
    }

    #[test]
    fn copy_needs_one_final_span_unless_a_fault_followed_it() {
        assert_eq!(verdict(&[Routed, Delivered, Acked], 5), Some(1));
        for steps in [&[Routed, Delivered][..], &[Routed, Acked, Acked], &[Acked]] {
            assert_eq!([verdict(steps, 5), verdict(steps, 6)], [None, Some(0)]);
        }
    }
}

//! Committed entries on the leader: they give messages to their queues, and answer sessions.

use super::proposals::Due;
use super::{Leader, Turn};
use crate::entry::{Run, Span, record_at};
use crate::queue::Record;
use crate::shard::Effect;
use bytes::Bytes;
use std::ops::Range;
use std::time::Duration;
use warren_model::QueueId;

impl Leader {
    /// The shard's state has applied an entry of this term, with these effects. Returns how long
    /// the entry was under way, if this leader proposed it.
    pub fn applied(
        &mut self,
        (term, payload): (u64, &Bytes),
        effects: &[Effect],
        turn: &mut Turn<'_>,
    ) -> Option<Duration> {
        let mut reached: Vec<QueueId> = Vec::new();
        for effect in effects {
            match *effect {
                Effect::Arrived {
                    run,
                    position,
                    at_ms,
                } => {
                    self.arrived(payload, &run, (position, at_ms), turn);
                    reached.push(run.queue);
                }
                Effect::Removed(span) => {
                    self.with(span.queue, turn, |served, _| {
                        served.queue.removed(positions(span))
                    });
                }
                Effect::Marked(span, mark) => {
                    self.with(span.queue, turn, |served, _| {
                        served.queue.marked(positions(span), mark)
                    });
                }
                Effect::Applied(session, number) => self.confirm(session, number, turn),
                Effect::Caused(..) => {}
                Effect::Gone(session) => self.batches_forgotten(session),
                Effect::DeliveredTo(queue, _) => self.serve_as_due(queue, turn),
            }
        }
        self.seal(reached, payload);
        let own = self
            .term
            .as_mut()
            .filter(|own| own.number == term && !payload.is_empty());
        let (since, due) = own?.proposals.applied()?;
        for due in due {
            self.fulfil(due, turn);
        }
        Some(turn.now.steady.saturating_sub(since))
    }

    fn arrived(
        &mut self,
        block: &Bytes,
        run: &Run,
        (first, arrived_ms): (u64, u64),
        turn: &mut Turn<'_>,
    ) {
        self.with(run.queue, turn, |served, around| {
            let records =
                (0..run.count).map_while(|n| record_at(block, run.items_at, run.block_at, n));
            for (position, (offset, len)) in (first..).zip(records) {
                served.queue.arrive(
                    position,
                    &Record {
                        block,
                        offset,
                        len,
                        arrived_ms,
                    },
                    around,
                );
            }
        });
    }

    /// These queues have been given all their records of a block.
    pub(super) fn seal(&mut self, mut queues: Vec<QueueId>, block: &Bytes) {
        queues.sort_unstable();
        queues.dedup();
        for id in queues {
            if let Some(served) = self.queues.get_mut(&id) {
                served.queue.seal(block);
            }
        }
    }

    /// Does something when the log has all that was gathered so far; at once if there is no log.
    pub(super) fn when_applied(&mut self, due: Due, turn: &mut Turn<'_>) {
        let now = match &mut self.term {
            Some(term) => term.proposals.when_applied(due),
            None => Some(due),
        };
        if let Some(due) = now {
            self.fulfil(due, turn);
        }
    }

    fn fulfil(&mut self, due: Due, turn: &mut Turn<'_>) {
        match due {
            Due::Answer(session, id, answer) => turn.out.outbox.answer(session, id, answer),
            Due::Renewal(queue) => self.renewed(queue, turn),
            Due::HandOver => turn.out.may_hand_over = true,
            Due::Deletion(question) => self.delete_asked(question, turn),
        }
    }
}

fn positions(span: Span) -> Range<u64> {
    span.position..span.position.saturating_add(span.count.into())
}

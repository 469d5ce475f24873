//! Emits a trace event whenever a message gets a position in a replicated queue. The simulator
//! enables the target `warren::positions`, and checks that no position ever names two messages.

use std::hash::{DefaultHasher, Hasher as _};
use tracing::Level;
use warren_consensus::Committed;
use warren_model::QueueId;
use warren_model::message::Message;
use warren_queue::entry::{MessageRun, record_at};

const TARGET: &str = "warren::positions";

/// Reports a message that the leader of `term` has delivered before its commit.
pub(super) fn delivered_early(term: u64, place: (QueueId, u64), record: &[u8]) {
    emit(term, place, record, true);
}

/// Reports the messages of an applied run, whose first one has the position `first`.
pub(super) fn applied(entry: &Committed, run: &MessageRun, first: u64) {
    if !tracing::event_enabled!(target: TARGET, Level::TRACE) {
        return;
    }
    let payload = &entry.payload;
    let records = (0..run.count).map_while(|n| record_at(payload, run.items_at, run.block_at, n));
    for (position, (offset, len)) in (first..).zip(records) {
        let record = &payload[offset as usize..][..len as usize];
        emit(entry.term, (run.queue, position), record, false);
    }
}

fn emit(term: u64, (queue, position): (QueueId, u64), record: &[u8], early: bool) {
    let digest = || {
        let mut hasher = DefaultHasher::new();
        hasher.write(Message::read(record, 0).map_or(record, |message| message.body));
        hasher.finish()
    };
    tracing::trace!(target: TARGET, term, queue = queue.0, position, digest = digest(), early);
}

//! Writes the contents of a load request to the pending log entry.
//!
//! Consecutive messages with one arrival time form a batch, as they did when they were published. A
//! record is written once, however many queues of the shard receive it.

use crate::format::entry::{EntryBuilder, MessageSpan};
use crate::leader::{QueueLeader, ServedQueue, StepContext};
use crate::load::{LoadChange, LoadItem, LoadRequest, LoadedMessage, LoadedPlacement, TargetState};
use crate::stream::StreamChange;
use crate::types::delivery_state::DeliveryState;
use crate::types::load::LOAD_SESSION;
use crate::types::ttl_history::TtlHistory;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::stream::StreamPayload;
use warren_model::{FeatureLevel, QueueId};

impl QueueLeader {
    /// Logs the valid `items` that the request's loading targets lack. The caller must add each such
    /// queue's changes and progress to the same entry.
    pub(super) fn load_contents(
        &mut self,
        request: &LoadRequest,
        items: &[LoadItem],
        step: &StepContext<'_>,
    ) {
        let targets = request.targets.iter().filter(|target| {
            matches!(
                self.target_state(request.options, target, step),
                TargetState::Loading { .. }
            )
        });
        let targets: Vec<_> = targets.collect();
        let Some(term) = &mut self.term else { return };
        let mut writer = ContentsWriter {
            entry: term.proposals.lazily(),
            queues: &mut self.queues,
            loading: targets.iter().map(|target| target.queue).collect(),
            next_offsets: BTreeMap::new(),
            original_ttls: BTreeMap::new(),
            level: step.now.level,
            batch: Batch::default(),
            now_ms: step.now.wall_ms,
        };
        for target in targets {
            if let Some(offsets) = target.offsets {
                writer
                    .entry
                    .load(target.queue, &LoadChange::NextOffset(offsets.start));
            }
        }
        items.iter().for_each(|item| writer.add(item));
        writer.flush();
        if writer.batch.number > 0 {
            writer.entry.session_ended(LOAD_SESSION);
        }
    }
}

struct ContentsWriter<'a> {
    entry: &'a mut EntryBuilder,
    queues: &'a mut BTreeMap<QueueId, Box<ServedQueue>>,
    loading: BTreeSet<QueueId>,
    /// The offset that follows each stream's last entry with a stated offset.
    next_offsets: BTreeMap<QueueId, u64>,
    original_ttls: BTreeMap<QueueId, TtlHistory>,
    level: FeatureLevel,
    batch: Batch,
    now_ms: u64,
}

/// The messages that have yet to be written.
#[derive(Default)]
struct Batch {
    /// The number of batches written so far.
    number: u64,
    arrived_ms: u64,
    items: Vec<(QueueId, u32, u32)>,
    block: Vec<u8>,
    states: Vec<(MessageSpan, DeliveryState)>,
}

impl ContentsWriter<'_> {
    fn add(&mut self, item: &LoadItem) {
        if !item.queues().any(|queue| self.loading.contains(&queue)) {
            return;
        }
        match item {
            LoadItem::Message(message) => self.add_message(message),
            LoadItem::Ttls(queue, ttls) => {
                self.original_ttls.insert(*queue, ttls.clone());
            }
            LoadItem::Key(queue, key) => {
                if let Some(served) = self.queues.get_mut(queue) {
                    served.queue.load_detached_key(*key, self.now_ms);
                }
            }
            LoadItem::StoredOffset(queue, name, offset) => {
                let change = StreamChange::store_offset(name.clone(), *offset, self.level);
                self.entry.stream(*queue, &change);
            }
            LoadItem::Publisher(queue, publisher) => {
                self.entry
                    .load(*queue, &LoadChange::Publisher(publisher.clone()));
            }
        }
    }

    fn add_message(&mut self, message: &LoadedMessage) {
        let arrived_ms = Some(message.arrived_ms)
            .filter(|ms| *ms > 0)
            .unwrap_or(self.now_ms);
        if arrived_ms != self.batch.arrived_ms {
            self.flush();
            self.batch.arrived_ms = arrived_ms;
        }
        let record = &message.record[..];
        for placed in &message.placements {
            self.skip_gap(placed, record);
        }
        let (offset, items_before) = (self.batch.block.len() as u32, self.batch.items.len());
        for placed in &message.placements {
            if self.advance_progress(placed) && self.admit(placed, record) {
                self.batch
                    .items
                    .push((placed.queue, offset, record.len() as u32));
            }
        }
        if self.batch.items.len() > items_before {
            self.batch.block.extend_from_slice(record);
        }
    }

    /// Gives a stream's entry its original offset. That has no effect if the stream has reached it.
    fn skip_gap(&mut self, placed: &LoadedPlacement, record: &[u8]) {
        if let Some(offset) = placed
            .offset
            .filter(|_| self.loading.contains(&placed.queue))
            && let next = offset + StreamPayload::of(record).records()
            && self.next_offsets.insert(placed.queue, next) != Some(offset)
        {
            self.flush();
            self.entry
                .load(placed.queue, &LoadChange::NextOffset(offset));
        }
    }

    /// Counts a message as loaded. Returns false if it has been loaded before.
    fn advance_progress(&mut self, placed: &LoadedPlacement) -> bool {
        let served = self
            .queues
            .get_mut(&placed.queue)
            .filter(|_| self.loading.contains(&placed.queue));
        let progress = served.and_then(|served| served.queue.load_state_mut()?.progress.as_mut());
        let Some(progress) = progress.filter(|p| placed.position >= p.next_position) else {
            return false;
        };
        progress.next_position = placed.position + 1;
        progress.messages += 1;
        true
    }

    /// Returns whether the message must be written.
    fn admit(&mut self, placed: &LoadedPlacement, record: &[u8]) -> bool {
        let Some(served) = self.queues.get_mut(&placed.queue) else {
            return false;
        };
        if let Some(stream) = &mut served.stream {
            stream.was_written = true;
            return true;
        }
        let original = self.original_ttls.get(&placed.queue);
        served
            .queue
            .record_ttl(original.map(|ttls| ttls.at(placed.position)));
        let Some(admitted) = served.queue.admit_loaded(record, placed, self.now_ms) else {
            return false;
        };
        let span = MessageSpan {
            queue: placed.queue,
            position: admitted.position,
            count: 1,
        };
        self.batch
            .states
            .extend(admitted.state.map(|state| (span, state)));
        true
    }

    fn flush(&mut self) {
        let batch = &mut self.batch;
        if batch.items.is_empty() {
            return;
        }
        batch.number += 1;
        // Each run takes an extent on every replica.
        batch.items.sort_by_key(|(queue, ..)| *queue);
        self.entry.time(batch.arrived_ms);
        self.entry.batch(
            LOAD_SESSION,
            batch.number,
            batch.items.iter().copied(),
            &[],
            &batch.block,
        );
        for (span, state) in batch.states.drain(..) {
            self.entry.set_state(&span, &state);
        }
        batch.items.clear();
        batch.block.clear();
    }
}

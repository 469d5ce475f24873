//! Summarizes the messages of one queue in a backup for the node's preview.
//!
//! Memory is bounded. Beyond a number of runs, the messages of one class within a *window* of
//! consecutive messages form one run, and the window doubles as needed. The counts stay exact.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use warren_api_types::restore::RestoreTarget;
use warren_api_types::restore_preview::{
    Envelope, EnvelopeDetail, MessageClass, MessageRun, SavedQueue, SavedState,
};
use warren_backup::{MessageFrame, Phase, Placement, QueueKind, StoredQueue};
use warren_model::message::{Message, append_head};
use warren_model::metadata::{RecordFlags, RecordMetadata};
use warren_model::stream::StreamPayload;

use crate::commands::backup::restore::Options;

/// The bytes of properties that a queue's envelopes may have for each of its runs.
const PROPERTIES_BYTES_PER_RUN: usize = 128;
const NO_PROPERTIES: &[u8] = &[0, 0];

pub(super) struct Survey<'a> {
    pub(super) saved: SavedQueue,
    queue: &'a StoredQueue,
    target: &'a RestoreTarget,
    options: &'a Options,
    now_ms: u64,
    runs_max: usize,
    window: u64,
    /// The number of messages in the runs.
    messages: u64,
    /// The number of the last window, and the index of each of its runs.
    open_runs: (u64, BTreeMap<MessageClass, usize>),
    /// The index of each envelope's record, for each level of detail.
    envelopes: [BTreeMap<Vec<u8>, u16>; 3],
    properties_bytes_left: usize,
    stream_offsets: u64,
}

impl<'a> Survey<'a> {
    pub(super) fn new(
        queue: &'a StoredQueue,
        target: &'a RestoreTarget,
        options: &'a Options,
        now_ms: u64,
        runs_max: usize,
    ) -> Self {
        Self {
            saved: SavedQueue {
                name: queue.info.name.clone(),
                is_history: queue.info.kind == QueueKind::History,
                loaded: target.messages,
                ..SavedQueue::default()
            },
            queue,
            target,
            options,
            now_ms,
            runs_max,
            window: 1,
            messages: 0,
            open_runs: Default::default(),
            envelopes: Default::default(),
            properties_bytes_left: runs_max * PROPERTIES_BYTES_PER_RUN,
            stream_offsets: 0,
        }
    }

    /// Adds the queue's next message.
    pub(super) fn add(&mut self, message: &MessageFrame, placement: &Placement) {
        let mut metadata = RecordMetadata::of(&message.record);
        if self.queue.info.kind != QueueKind::Queue {
            (metadata.ttl_ms, metadata.delay_ms, metadata.priority) = (None, 0, None);
        }
        let Some(mut class) = self.classify(message, placement, &metadata) else {
            return;
        };
        let mut bytes = u64::from(metadata.body_bytes);
        if let QueueKind::Stream(offsets) = self.queue.info.kind {
            bytes = message.record.len() as u64;
            self.stream_offsets += StreamPayload::of(&message.record).records();
            if self.stream_offsets <= offsets.first - offsets.start {
                class.state = SavedState::Truncated;
            }
        }
        if self.target.has_dead_letter_exchange {
            class.envelope = self.envelope_of(&message.record).unwrap_or_default();
        }
        self.push(MessageRun {
            messages: 1,
            bytes,
            class,
        });
        while self.saved.runs.len() > self.runs_max && self.window < self.messages {
            (self.window, self.messages, self.saved.is_coarse) = (self.window * 2, 0, true);
            self.open_runs.1.clear();
            for run in std::mem::take(&mut self.saved.runs) {
                self.push(run);
            }
        }
    }

    fn push(&mut self, run: MessageRun) {
        let (runs, (window, open)) = (&mut self.saved.runs, &mut self.open_runs);
        if std::mem::replace(window, self.messages / self.window) != *window {
            open.clear();
        }
        self.messages += run.messages;
        let needs_sizes = self.target.bytes_max.is_some() || self.target.has_dead_letter_exchange;
        let continues = runs.last().is_some_and(|last| {
            last.class == run.class
                && (!needs_sizes || (run.messages == 1 && last.bytes == last.messages * run.bytes))
        });
        let index = *open
            .entry(run.class)
            .or_insert(runs.len() - usize::from(continues));
        match runs.get_mut(index) {
            Some(joined) => {
                joined.messages += run.messages;
                joined.bytes += run.bytes;
            }
            None => runs.push(run),
        }
    }

    /// Returns `None` for a message that is parked or still delayed.
    fn classify(
        &self,
        message: &MessageFrame,
        placement: &Placement,
        metadata: &RecordMetadata,
    ) -> Option<MessageClass> {
        let mut since_ms = message.arrived_ms.saturating_add(metadata.delay_ms);
        let (mut due_ms, mut state) = (None, SavedState::Ready);
        match placement.state.map(|state| (state.phase, state.at)) {
            Some((Phase::Parked(_), _)) => return None,
            Some((Phase::DeadLettering(_), _)) => state = SavedState::DeadLettering,
            Some((Phase::Delayed, at)) => due_ms = Some(at),
            Some((Phase::Ready, unparked_ms)) => since_ms = since_ms.max(unparked_ms),
            None => due_ms = (metadata.delay_ms > 0).then_some(since_ms),
        }
        if self.options.restart_ttl || message.arrived_ms == 0 {
            since_ms = since_ms.max(self.now_ms);
        }
        let original = self
            .queue
            .info
            .ttls
            .iter()
            .find(|(end, _)| placement.position < *end);
        let of_queue = self
            .target
            .ttl_ms
            .map(|ttl_ms| ttl_ms.max(original.map_or(0, |step| step.1)));
        let mut ttls = metadata.ttl_ms.into_iter().chain(of_queue);
        if state == SavedState::Ready
            && ttls.any(|ttl_ms| since_ms.saturating_add(ttl_ms) <= self.now_ms)
        {
            state = SavedState::Overdue;
        }
        (due_ms <= Some(self.now_ms)).then_some(MessageClass {
            state,
            priority: metadata.priority,
            was_requeued: placement.state.is_some_and(|state| state.returns > 0),
            was_delayed: due_ms.is_some(),
            is_appended: self.options.append && placement.position >= self.target.next_position,
            envelope: 0,
        })
    }

    /// Returns the most detailed envelope that there is room for.
    fn envelope_of(&mut self, record: &[u8]) -> Option<u16> {
        let Message {
            routing_key,
            properties,
            ..
        } = Message::read(record, 0).ok()?;
        // The name of a `CC` or `BCC` header is followed by the type of an array.
        let has_one_key = !properties.windows(3).any(|bytes| bytes == b"CCA");
        let levels = [
            (
                EnvelopeDetail::Full,
                routing_key,
                properties,
                properties.len() <= self.properties_bytes_left,
            ),
            (EnvelopeDetail::Key, routing_key, NO_PROPERTIES, has_one_key),
            (EnvelopeDetail::Empty, &[][..], NO_PROPERTIES, true),
        ];
        for (detail, key, properties, _) in levels.into_iter().filter(|level| level.3) {
            let (known, mut head) = (&mut self.envelopes[detail as usize], Vec::new());
            append_head(&mut head, &[], key, properties, 0, false);
            if detail == EnvelopeDetail::Full {
                RecordFlags::of(record).set_in(&mut head);
            }
            if let Some(index) = known.get(&head) {
                return Some(*index);
            }
            if known.len() < self.runs_max / 3 {
                self.properties_bytes_left =
                    self.properties_bytes_left.saturating_sub(properties.len());
                let index = self.saved.envelopes.len() as u16;
                self.saved.envelopes.push(Envelope {
                    record: STANDARD.encode(&head),
                    detail,
                });
                known.insert(head, index);
                return Some(index);
            }
        }
        None
    }
}

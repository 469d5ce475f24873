//! [`Extraction`], the second pass over a chain. It yields the frames of an ordinary backup.
//!
//! An increment replaces a queue's messages from a position on, so the live ones ascend through the
//! instants. All increments therefore share one section, which follows those of the first instant.

use super::fold::{Fold, FoldError, FoldedQueue, damaged};
use crate::definitions::read_rows;
use crate::{
    BackupHeader, DetachedKey, Frame, FrameDecoder, KEYS_PER_FRAME, Key, List, MessageFrame,
    MissingQueue, Placement, PublisherSequence, QueueNumber, Scope, StreamNames,
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// Follows the two sections of every possible shard.
const INCREMENTS_SECTION: u32 = 2 << u16::BITS;
const DEFINITIONS_FRAME_BYTES: usize = 1 << 20;

/// The selected contents of an instant. It must not be used after an error.
#[derive(Debug)]
pub struct Extraction {
    header: BackupHeader,
    definitions: Bytes,
    queues: BTreeMap<QueueNumber, ExtractedQueue>,
    missing: BTreeMap<QueueNumber, MissingQueue>,
    /// The instant that is being read.
    instant: usize,
    decoder: FrameDecoder,
    /// The frames that the next [`Self::push`] returns.
    output: Vec<Frame>,
    found: u64,
}

#[derive(Debug)]
struct ExtractedQueue {
    folded: FoldedQueue,
    /// The keys of the live messages, by position.
    keys: BTreeMap<u64, Key>,
    detached_keys: Vec<DetachedKey>,
}

impl Fold {
    /// Ends the first pass, and selects a part of its last instant.
    pub fn select(mut self, scope: &Scope) -> Result<Extraction, FoldError> {
        if self.is_open || self.instants == 0 {
            return Err(damaged("an instant is truncated"));
        }
        self.queues.retain(|_, queue| scope.has_queue(&queue.info));
        self.missing.retain(|_, queue| scope.has_missing(queue));
        let definitions = scope.narrow(self.definitions.join()).map_err(damaged)?;
        let has_queues = !self.queues.is_empty() || !self.missing.is_empty();
        check_selection(scope, &definitions, has_queues)?;
        let counts = self.queues.values().map(|queue| queue.live.count());
        self.header.expected_messages = counts.fold(0, u64::saturating_add);
        let queues = self.queues.into_iter();
        Ok(Extraction {
            header: self.header,
            definitions: definitions.into(),
            queues: queues
                .map(|(number, queue)| (number, ExtractedQueue::new(queue)))
                .collect(),
            missing: self.missing,
            instant: 0,
            decoder: FrameDecoder::default(),
            output: Vec::new(),
            found: 0,
        })
    }
}

fn check_selection(scope: &Scope, definitions: &[u8], has_queues: bool) -> Result<(), FoldError> {
    let Some(vhost) = &scope.vhost else {
        return Ok(());
    };
    let search = read_rows(definitions, &mut |list, _| match list == List::Vhosts {
        true => Err(()),
        false => Ok(()),
    });
    let has_vhost = search.map_err(damaged)?.is_err();
    match &scope.queue {
        _ if !has_vhost => Err(FoldError::NoMatch(format!("vhost '{vhost}'"))),
        Some(queue) if !has_queues => Err(FoldError::NoMatch(format!(
            "durable queue '{queue}' in vhost '{vhost}'"
        ))),
        Some(_) | None => Ok(()),
    }
}

impl Extraction {
    /// Returns the backup's header, with the exact number of messages.
    pub fn header(&self) -> BackupHeader {
        self.header.clone()
    }

    /// Returns all frames of the backup except its messages.
    pub fn state_frames(&self) -> impl Iterator<Item = Frame> {
        let pieces = self.definitions.chunks(DEFINITIONS_FRAME_BYTES);
        let missing = self.missing.iter();
        let queues = self.queues.values();
        pieces
            .map(|piece| Frame::Definitions(self.definitions.slice_ref(piece)))
            .chain(missing.map(|(number, queue)| Frame::Missing(*number, queue.clone())))
            .chain(queues.map(|queue| Frame::Queue(queue.folded.info.clone())))
            .chain(self.queues.values().flat_map(ExtractedQueue::state_frames))
    }

    /// Returns the numbers of the instants that hold selected messages, in the order in which to read them.
    pub fn instants(&self) -> Vec<usize> {
        let queues = self.queues.values();
        let numbers = queues.flat_map(|queue| queue.folded.live.values());
        Vec::from_iter(BTreeSet::from_iter(numbers))
    }

    /// Starts to read one of [`Self::instants`] from its first byte.
    pub fn begin(&mut self, instant: usize) {
        (self.instant, self.decoder) = (instant, FrameDecoder::default());
        self.output = Vec::from_iter((instant > 0).then_some(Frame::Section(INCREMENTS_SECTION)));
    }

    /// Takes the next bytes of the instant, and returns the backup's next frames.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<Frame>, FoldError> {
        self.decoder.push(bytes);
        while let Some(frame) = self.decoder.next_frame().map_err(damaged)? {
            if let Frame::Message(message) = frame {
                self.add_message(message)?;
            } else if self.instant == 0 && matches!(frame, Frame::Section(_)) {
                self.output.push(frame);
            }
        }
        Ok(std::mem::take(&mut self.output))
    }

    fn add_message(&mut self, mut message: MessageFrame) -> Result<(), FoldError> {
        for stored in std::mem::take(&mut message.placements) {
            let queue = self.queues.get(&stored.queue);
            let is_live = |queue: &&ExtractedQueue| {
                queue.folded.live.get(stored.position) == Some(self.instant)
            };
            let Some(queue) = queue.filter(is_live) else {
                continue;
            };
            self.found += 1;
            let placement = queue.placement(stored.position);
            let Some(amendment) = queue.folded.details.amendments.get(&stored.position) else {
                message.placements.push(placement);
                continue;
            };
            let record = amendment.apply_to(&message.record);
            self.output.push(Frame::Message(MessageFrame {
                arrived_ms: message.arrived_ms,
                placements: vec![placement],
                record: record.ok_or_else(|| damaged("a record is malformed"))?,
            }));
        }
        if !message.placements.is_empty() {
            self.output.push(Frame::Message(message));
        }
        Ok(())
    }

    /// Checks that every message was found.
    pub fn finish(&self) -> Result<(), FoldError> {
        let (found, expected) = (self.found, self.header.expected_messages);
        match found == expected {
            true => Ok(()),
            false => Err(damaged(format!(
                "they hold {found} messages instead of {expected}"
            ))),
        }
    }
}

impl ExtractedQueue {
    fn new(mut folded: FoldedQueue) -> Self {
        let (mut keys, mut detached_keys) = (BTreeMap::new(), Vec::new());
        for ((expires_ms, position), hash) in std::mem::take(&mut folded.details.keys) {
            let key = Key { hash, expires_ms };
            if folded.live.get(position).is_some() {
                keys.entry(position).or_insert(key);
            } else if expires_ms != u64::MAX {
                detached_keys.push(DetachedKey { key, position });
            }
        }
        Self {
            folded,
            keys,
            detached_keys,
        }
    }

    fn placement(&self, position: u64) -> Placement {
        let details = &self.folded.details;
        Placement {
            state: details.states.get(&position).copied(),
            key: self.keys.get(&position).copied(),
            offset: details.offsets.get(&position).copied(),
            ..Placement::new(self.folded.info.number, position)
        }
    }

    fn state_frames(&self) -> impl Iterator<Item = Frame> {
        let (number, details) = (self.folded.info.number, &self.folded.details);
        let publishers = details.publishers.clone().into_iter();
        let names = StreamNames {
            offsets: details.stored_offsets.clone().into_iter().collect(),
            publishers: publishers
                .map(|(reference, (sequence, offset))| PublisherSequence {
                    reference,
                    sequence,
                    offset,
                })
                .collect(),
        };
        let tracking = (names != StreamNames::default()).then_some(Frame::Tracking(number, names));
        let keys = self.detached_keys.chunks(KEYS_PER_FRAME);
        keys.map(move |keys| Frame::Keys(number, keys.to_vec()))
            .chain(tracking)
    }
}

//! Compares a shard's copy with what a follower already has, for a continuous backup.
//!
//! Each queue gets a *cut*: the position from which its messages are sent. A queue of the kept copy is cut
//! where it ended there. Any other is cut above its highest witness, and its whole state is sent.
//!
//! Cost: a visit to the extents, delivery states and changed keys of both copies, and a read for each
//! witness.

use super::frames::{exported_record, queue_frame, state};
use super::lookup::Lookup;
use super::{SelectedQueue, ShardCopy, memory_bytes};
use crate::repair::MessageKey;
use std::collections::{BTreeMap, BTreeSet};
use warren_backup::{Change, Edit, Frame, QueueNumber, Witness};
use warren_model::{QueueId, mutant};
use warren_queue::index::QueueIndex;
use warren_queue::shard::ShardState;

const EDITS_PER_FRAME: usize = 16_384;

/// The offsets of the stream entries that follow a gap.
pub(super) type GapOffsets = BTreeMap<MessageKey, u64>;

/// The indexes of a copy that has been read. It pins no data.
pub struct KeptCopy {
    pub(super) state: ShardState,
    pub(super) queues: Vec<SelectedQueue>,
    pub(super) offsets: GapOffsets,
}

/// What a follower has of a shard.
pub struct Baseline<'a> {
    /// The copy of its previous instant. It must be from the same replica.
    pub kept: Option<&'a KeptCopy>,
    /// Sorted.
    pub witnesses: &'a [Witness],
    /// Converts an arrival time to the one in the follower's frames.
    pub shift: &'a dyn Fn(u64) -> u64,
}

/// The result of a comparison.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) frames: Vec<Frame>,
    /// The messages whose annotations the follower lacks.
    pub(super) annotated: Vec<MessageKey>,
    /// The cuts of the queues that have messages to send.
    pub(super) cuts: BTreeMap<QueueId, u64>,
    pub(super) messages: u64,
    pub(super) memory_bytes: u64,
}

/// A queue in one of the two copies.
#[derive(Clone, Copy)]
struct Side<'a> {
    id: QueueId,
    index: &'a QueueIndex,
    offsets: &'a GapOffsets,
}

impl KeptCopy {
    /// Returns the queues that were read.
    pub fn queues(&self) -> &[SelectedQueue] {
        &self.queues
    }

    /// Estimates the copy's memory.
    pub fn memory_bytes(&self) -> u64 {
        let size =
            |queue: &SelectedQueue| size_of_val(queue) + queue.vhost.len() + queue.name.len();
        memory_bytes(&self.state) + self.queues.iter().map(size).sum::<usize>() as u64
    }
}

impl Changes {
    /// Leaves out the `damaged` queues, and adds to them those that have an unreadable message to send.
    pub(super) fn between(
        baseline: &Baseline<'_>,
        copy: &ShardCopy,
        offsets: &GapOffsets,
        queues: &[SelectedQueue],
        damaged: &mut BTreeSet<QueueId>,
    ) -> Self {
        let (mut all, mut lookup) = (Self::default(), Lookup::default());
        let (unused, no_offsets) = (QueueIndex::default(), GapOffsets::new());
        let kept_queues = baseline.kept.iter().flat_map(|kept| &kept.queues);
        let kept_ids = BTreeSet::from_iter(kept_queues.map(|queue| queue.id));
        for queue in queues {
            let (id, mut changes) = (QueueId(queue.id), Self::default());
            let index = copy.state.queue(id).unwrap_or(&unused);
            let new = Side { id, index, offsets };
            let kept = baseline.kept.filter(|_| kept_ids.contains(&queue.id));
            let old = kept.map(|kept| Side {
                id,
                index: kept.state.queue(id).unwrap_or(&unused),
                offsets: &kept.offsets,
            });
            let describe = |side: Side<'_>| queue_frame(queue.clone(), Some(side.index));
            // The index of a queue that is being deleted may have gone.
            match old.filter(|old| old.index.next() <= index.next()) {
                Some(old) if old.index == index => {}
                Some(old) => {
                    let info = Some(describe(new)).filter(|info| *info != describe(old));
                    changes.frames.extend(info);
                    changes.add(old, new, old.index.next(), false);
                }
                None => {
                    changes.frames.push(describe(new));
                    let witnessed = highest_witness(baseline, copy, &mut lookup, new);
                    let cut = witnessed.map_or(unused.next(), |position| position + 1);
                    let (index, offsets) = (&unused, &no_offsets);
                    changes.add(Side { id, index, offsets }, new, cut, true);
                }
            }
            let is_sent = |position: &u64| changes.sends((id, *position));
            if lookup.still_unreadable(copy, id, is_sent).next().is_some() {
                damaged.insert(id);
            }
            if !damaged.contains(&id) {
                all.append(changes);
            }
        }
        all
    }

    /// Whether the changes of one queue include a message or its annotations.
    fn sends(&self, key: MessageKey) -> bool {
        passes_cut(&self.cuts, key) || self.annotated.binary_search(&key).is_ok()
    }

    fn append(&mut self, other: Self) {
        self.frames.extend(other.frames);
        self.annotated.extend(other.annotated);
        self.cuts.extend(other.cuts);
        self.messages += other.messages;
        self.memory_bytes += other.memory_bytes;
    }

    fn add(&mut self, old: Side<'_>, new: Side<'_>, cut: u64, is_reset: bool) {
        let (index, mut edits) = (new.index, Vec::from_iter(is_reset.then_some(Edit::Reset)));
        if is_reset || cut < index.next() {
            edits.push(Edit::Cut(cut, index.next()));
        }
        // Removals only grow, and repeating a part of one is harmless.
        diff(old.removals(), new.removals(), |start, end| {
            edits.extend(end.map(|end| Edit::Removed(start, end)));
        });
        if !edits.is_empty() {
            edits.push(Edit::Totals(index.live(), index.bytes()));
        }
        add_details(old, new, &mut edits);
        let annotations = (
            old.index.exported_annotations(),
            index.exported_annotations(),
        );
        diff(annotations.0, annotations.1, |position, added| {
            self.annotated.extend(added.map(|_| (new.id, position)));
        });
        if let messages @ 1.. = index.live_in(cut..index.next()) {
            self.cuts.insert(new.id, cut);
            self.messages += messages;
        }
        self.memory_bytes += size_of_val(&edits[..]) as u64;
        let frames = edits.chunks(EDITS_PER_FRAME);
        self.frames
            .extend(frames.map(|edits| edits_frame(new.id, edits.to_vec())));
    }
}

fn add_details(old: Side<'_>, new: Side<'_>, edits: &mut Vec<Edit>) {
    if !mutant!(BackupOmitsStates) {
        let states = (old.index.exported_states(), new.index.exported_states());
        diff(states.0, states.1, |position, value| {
            // A removal includes the message's state.
            if new.index.find(position).is_some() {
                edits.push(Edit::State(position, value.map(state)));
            }
        });
    }
    diff(
        old.keys(new),
        new.keys(old),
        |(expires_ms, position), hash| {
            edits.push(Edit::Key(expires_ms, position, hash));
        },
    );
    diff(old.gap_offsets(), new.gap_offsets(), |position, offset| {
        edits.push(Edit::Offset(position, offset));
    });
    diff(
        old.stored_offsets(),
        new.stored_offsets(),
        |name, offset| {
            edits.push(Edit::StoredOffset(name.to_vec(), offset));
        },
    );
    diff(old.publishers(), new.publishers(), |name, last| {
        edits.push(Edit::Publisher(name.to_vec(), last));
    });
}

/// Returns the highest position at which the queue is known to have the same message as the follower.
fn highest_witness(
    baseline: &Baseline<'_>,
    copy: &ShardCopy,
    lookup: &mut Lookup,
    queue: Side<'_>,
) -> Option<u64> {
    let is_equal = |&&Witness(_, position, hash): &&Witness| {
        queue.index.find(position).is_some()
            && lookup.read(copy, (queue.id, position)).is_ok_and(|timed| {
                let arrived_ms = (baseline.shift)(timed.arrived_ms);
                Witness::hash(arrived_ms, &exported_record(timed.record)) == hash
                    || mutant!(BackupTrustsPositions)
            })
    };
    let witnesses = Witness::of_queue(baseline.witnesses, queue.id.0);
    witnesses.iter().rfind(is_equal).map(|witness| witness.1)
}

pub(super) fn passes_cut(cuts: &BTreeMap<QueueId, u64>, (queue, position): MessageKey) -> bool {
    cuts.get(&queue).is_some_and(|cut| *cut <= position)
}

pub(super) fn edits_frame(queue: QueueId, edits: Vec<Edit>) -> Frame {
    Frame::Change(Change::Edits(QueueNumber(queue.0), edits))
}

/// Reports the entries that are new, changed or gone. Both inputs must be sorted by their keys.
fn diff<K: Ord, V: PartialEq>(
    old: impl Iterator<Item = (K, V)>,
    new: impl Iterator<Item = (K, V)>,
    mut report: impl FnMut(K, Option<V>),
) {
    let mut old = old.peekable();
    for (key, value) in new {
        while let Some((gone, _)) = old.next_if(|(earlier, _)| *earlier < key) {
            report(gone, None);
        }
        let before = old.next_if(|(same, _)| *same == key);
        if before.is_none_or(|(_, before)| before != value) {
            report(key, Some(value));
        }
    }
    old.for_each(|(gone, _)| report(gone, None));
}

impl<'a> Side<'a> {
    fn removals(self) -> impl Iterator<Item = (u64, u64)> {
        let ranges = self.index.exported_removals();
        ranges.map(|range| (range.start, range.end))
    }

    /// Omits keys that `other` is known to have too.
    fn keys(self, other: Self) -> impl Iterator<Item = ((u64, u64), [u8; 16])> {
        let keys = self.index.unshared_keys(other.index);
        keys.map(|key| ((key.expires_ms, key.position), key.hash))
    }

    fn gap_offsets(self) -> impl Iterator<Item = (u64, u64)> {
        let offsets = self.offsets.range((self.id, 0)..=(self.id, u64::MAX));
        offsets.map(|((_, position), offset)| (*position, *offset))
    }

    fn stored_offsets(self) -> impl Iterator<Item = (&'a [u8], u64)> {
        let stream = self.index.stream().into_iter();
        stream.flat_map(|stream| stream.named_offsets())
    }

    fn publishers(self) -> impl Iterator<Item = (&'a [u8], (u64, u64))> {
        let stream = self.index.stream().into_iter();
        let publishers = stream.flat_map(|stream| stream.named_publishers());
        publishers.map(|(name, sequence, offset)| (name, (sequence, offset)))
    }
}

//! Replays a log of which some entries are lost, for a shard that has no other replica.
//!
//! A lost entry may have appended any number of messages to any queue. Later messages then get lower
//! positions than they had, so an operation that names such a position could hit another message.
//! The replay applies only the operations on positions that were assigned before the first loss.
//!
//! Invariant: no message outside the lost entries is lost. The price is that later messages are
//! delivered again although they were acknowledged, and that they have no keys. In a queue that drops
//! its head at a length limit, they could displace intact messages, so the excess is parked instead.
//!
//! The caller must end all sessions that have used the shard, because their batch numbers and the
//! positions of their unacked messages no longer apply.

use super::index::{Extent, QueueIndex};
use super::shard::ShardState;
use crate::format::entry::{EntryOp, EntryReader, MalformedEntry, MessageSpan};
use crate::stream::{StreamChange, StreamIndex, StreamLayout};
use crate::types::FIRST_POSITION;
use crate::types::delivery_state::{DeathReason, DeliveryPhase, DeliveryState};
use crate::types::horizon::DeliveryHorizon;
use std::collections::BTreeMap;
use warren_model::queue_settings::Overflow;
use warren_model::stream::StreamSettings;
use warren_model::{QueueId, QueueSettings};

/// Applies the entries of one replay, in order.
#[derive(Debug, Default)]
pub struct LossyReplay {
    streams: Vec<(QueueId, StreamSettings)>,
    /// The settings of the queues that drop their heads at a length limit.
    limited: BTreeMap<QueueId, QueueSettings>,
    /// `None` until an entry is lost.
    ends: Option<ExactEnds>,
}

/// The next position and the next offset of each queue at the first lost entry.
#[derive(Debug)]
struct ExactEnds(BTreeMap<QueueId, (u64, u64)>);

impl LossyReplay {
    /// Adds a queue of the shard. The log does not hold its limits, and a lost entry may have been the
    /// one that made it a stream.
    pub fn add_queue(&mut self, id: QueueId, settings: &QueueSettings) {
        if let Some(stream) = settings.stream {
            self.streams.push((id, stream));
        } else if settings.overflow == Overflow::DropHead
            && (settings.length_max.is_some() || settings.bytes_max.is_some())
        {
            self.limited.insert(id, settings.clone());
        }
    }

    /// Applies the entry at `index`, which is `None` if it is lost.
    pub fn apply(
        &mut self,
        state: &mut ShardState,
        index: u64,
        entry: Option<&[u8]>,
    ) -> Result<(), MalformedEntry> {
        let mut ops = Vec::new();
        match (entry, &self.ends) {
            (Some(entry), None) => return state.apply(index, entry, &mut |_| ()),
            (Some(entry), Some(ends)) => {
                for op in EntryReader::new(entry) {
                    ends.add_safe_part(op?, &mut ops);
                }
            }
            (None, Some(_)) => {}
            (None, None) => return self.apply_first_loss(state, index),
        }
        let (entry, ops) = (entry.unwrap_or_default(), ops.into_iter().map(Ok));
        state.apply_ops(index, entry, ops, &mut |_| ())
    }

    fn apply_first_loss(
        &mut self,
        state: &mut ShardState,
        index: u64,
    ) -> Result<(), MalformedEntry> {
        let missing = self
            .streams
            .iter()
            .filter(|(id, _)| state.stream(*id).is_none());
        let layouts = missing.map(|&(id, settings)| {
            let layout = StreamChange::Layout(StreamLayout::new(settings, 0));
            Ok(EntryOp::Stream(id, layout))
        });
        let layouts: Vec<_> = layouts.collect();
        state.apply_ops(index, &[], layouts.into_iter(), &mut |_| ())?;
        // A reader resumes after its stored offset, so one must exist that precedes all later messages.
        for (_, index) in state.queues_mut() {
            index.skip_unused_first_offset();
        }
        self.ends = Some(ExactEnds::of(state));
        Ok(())
    }

    /// Ends the replay. After a loss, any message may have been delivered before.
    pub fn finish(self, state: &mut ShardState, now_ms: u64) {
        for (id, index) in state.queues_mut() {
            if self.ends.is_some() && index.stream().is_none() {
                index.set_delivered_to(index.delivered_to().max(index.next()));
                index.set_horizon(DeliveryHorizon::default());
                if let Some(settings) = self.limited.get(&id) {
                    park_excess(index, settings, now_ms);
                }
            }
        }
    }
}

/// Parks a queue's oldest messages, so that the others are certain to be within its limits.
fn park_excess(index: &mut QueueIndex, settings: &QueueSettings, now_ms: u64) {
    // The index has no size for a single message, so each extent counts whole.
    let bytes_of = |extent: &Extent| extent.body_bytes_of(extent.count.into());
    let mut length = index
        .extents_from(0)
        .flat_map(|e| counted(index, e))
        .count() as u64;
    let mut bytes: u64 = index.extents_from(0).map(bytes_of).sum();
    let mut excess = Vec::new();
    for extent in index.extents_from(0) {
        for position in counted(index, extent) {
            if settings.exceeds_limits(length, bytes) {
                excess.push(position);
                length -= 1;
            }
        }
        if !settings.exceeds_limits(length, bytes) {
            break;
        }
        bytes -= bytes_of(extent);
    }
    let parked = DeliveryPhase::Parked(DeathReason::Maxlen);
    for position in excess {
        index.set_state(
            position,
            1,
            DeliveryState::default().with_phase(parked, now_ms),
        );
    }
}

/// Returns the positions in `extent` that count towards the queue's length, now or after a delay.
fn counted(index: &QueueIndex, extent: &Extent) -> impl Iterator<Item = u64> {
    let live = (0..extent.count).filter(|n| extent.is_live(*n));
    live.map(|n| extent.first + u64::from(n))
        .filter(|position| {
            !matches!(
                index.states().get(*position).map(|state| state.phase),
                Some(DeliveryPhase::DeadLettering(_) | DeliveryPhase::Parked(_))
            )
        })
}

impl ExactEnds {
    fn of(state: &ShardState) -> Self {
        let ends = state.queues().map(|(id, index)| {
            let offset = index.stream().map_or(0, StreamIndex::next_offset);
            (id, (index.next(), offset))
        });
        Self(ends.collect())
    }

    /// Adds the part of `op` that cannot remove, hide or mislabel a wrong message.
    fn add_safe_part<'a>(&self, op: EntryOp<'a>, ops: &mut Vec<EntryOp<'a>>) {
        match op {
            EntryOp::Batch(batch) => {
                // The session's previous batch may be lost, so the sequence starts again.
                ops.push(EntryOp::SessionEnded(batch.session));
                ops.push(EntryOp::Batch(batch.publishes_as_first_batch()));
                let removals = batch.removals().filter_map(|span| self.clip(span));
                ops.extend(removals.map(EntryOp::Removed));
            }
            EntryOp::Removed(span) => ops.extend(self.clip(span).map(EntryOp::Removed)),
            EntryOp::StateSet(span, state) => {
                ops.extend(self.clip(span).map(|span| EntryOp::StateSet(span, state)));
            }
            EntryOp::Returned(queue, position) | EntryOp::Annotated(queue, position, _) => {
                ops.extend((position < self.position(queue)).then_some(op));
            }
            EntryOp::Keys(queue, mut update) => {
                update
                    .added
                    .retain(|(_, holder)| holder.position < self.position(queue));
                ops.push(EntryOp::Keys(queue, update));
            }
            EntryOp::Stream(queue, change) => {
                ops.push(EntryOp::Stream(queue, self.clip_change(queue, change)));
            }
            EntryOp::Refused(..) => {}
            EntryOp::Dropped(_)
            | EntryOp::SessionEnded(_)
            | EntryOp::IncarnationEnded(..)
            | EntryOp::DeliveredTo(..)
            | EntryOp::Time(_)
            | EntryOp::Paused(..)
            | EntryOp::Sealed(_)
            | EntryOp::Early(_)
            | EntryOp::Skipped(..)
            | EntryOp::Active(..)
            | EntryOp::Load(..)
            | EntryOp::Cause(_)
            | EntryOp::Unused(..)
            | EntryOp::DeadLetterSource(..)
            | EntryOp::Ttls(..)
            | EntryOp::Horizon(..) => ops.push(op),
        }
    }

    fn position(&self, queue: QueueId) -> u64 {
        self.0.get(&queue).map_or(FIRST_POSITION, |ends| ends.0)
    }

    fn clip(&self, span: MessageSpan) -> Option<MessageSpan> {
        let exact = self.position(span.queue).saturating_sub(span.position);
        let count = span.count.min(u32::try_from(exact).unwrap_or(u32::MAX));
        (count > 0).then_some(MessageSpan { count, ..span })
    }

    fn clip_change(&self, queue: QueueId, change: StreamChange) -> StreamChange {
        let end = self.0.get(&queue).map_or(0, |ends| ends.1);
        match change {
            StreamChange::Layout(_) => change,
            StreamChange::Trim(offset) => StreamChange::Trim(offset.min(end)),
            // A reader resumes after its stored offset.
            StreamChange::Offset(name, offset) => {
                StreamChange::Offset(name, offset.map(|at| at.min(end.saturating_sub(1))))
            }
            StreamChange::OffsetInBudget(name, offset) => {
                StreamChange::OffsetInBudget(name, offset.min(end.saturating_sub(1)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::entry::{EntryBuilder, record_at};
    use crate::replica::index::ExtentLocation;
    use crate::testing::{number_of, plain};
    use crate::types::keys::{KeyHolder, KeyUpdate, MessageKey, WITH_MESSAGE};
    use bytes::Bytes;
    use warren_model::SessionId;
    use warren_model::metadata::RecordMetadata;
    use warren_test_support::Rng;

    const QUEUE: QueueId = QueueId(1);

    /// Returns the entry of the batch `number`, which publishes the messages `2n - 1` and `2n`.
    fn batch(number: u64, more: impl FnOnce(&mut EntryBuilder)) -> Bytes {
        let (mut entry, mut block) = (EntryBuilder::default(), Vec::new());
        let items = [2 * number - 1, 2 * number].map(|message| {
            let (record, at) = (plain(message).record(), block.len() as u32);
            block.extend(&record);
            (QUEUE, at, record.len() as u32)
        });
        entry.time(1);
        entry.batch(SessionId::default(), number, items.into_iter(), &[], &block);
        more(&mut entry);
        entry.take()
    }

    fn span(position: u64, count: u32) -> MessageSpan {
        MessageSpan {
            queue: QUEUE,
            position,
            count,
        }
    }

    fn replay(log: &[Bytes], lost: usize, settings: &QueueSettings) -> ShardState {
        let (mut state, mut replay) = (ShardState::default(), LossyReplay::default());
        replay.add_queue(QUEUE, settings);
        for (index, entry) in log.iter().enumerate() {
            let entry = (index != lost).then_some(&entry[..]);
            replay.apply(&mut state, index as u64, entry).unwrap();
        }
        replay.finish(&mut state, 1);
        state
    }

    fn messages(state: &ShardState, log: &[Bytes]) -> Vec<u64> {
        let mut numbers = Vec::new();
        for (entry, extent) in state.queue(QUEUE).unwrap().in_log(u64::MAX) {
            let ExtentLocation::Entry {
                items_at, block_at, ..
            } = extent.location
            else {
                unreachable!()
            };
            for n in (0..extent.count).filter(|n| extent.is_live(*n)) {
                let entry = &log[entry as usize];
                let (start, len) = record_at(entry, items_at, block_at, n).unwrap();
                numbers.push(number_of(&entry[start as usize..][..len as usize]));
            }
        }
        numbers
    }

    #[test]
    fn operations_after_lost_entry_hit_no_wrong_message() {
        let key = |position| KeyUpdate {
            now_ms: 0,
            capacity: 10,
            added: vec![(
                MessageKey::new(0, &[position as u8]),
                KeyHolder {
                    expires_ms: WITH_MESSAGE,
                    position,
                },
            )],
        };
        let log = [
            batch(1, |entry| entry.keys(QUEUE, &key(1))),
            batch(2, |_| ()),
            batch(3, |entry| entry.keys(QUEUE, &key(5))),
            batch(4, |entry| {
                entry.removed(&span(2, 4));
                entry.set_state(&span(6, 1), &DeliveryState::default().delayed(1, 5));
                entry.returned(QUEUE, 6);
            }),
        ];
        let exact = replay(&log, log.len(), &QueueSettings::default());
        assert_eq!(messages(&exact, &log), [1, 6, 7, 8]);
        assert_eq!(exact.queue(QUEUE).unwrap().delivered_to(), 0);

        let state = replay(&log, 1, &QueueSettings::default());
        assert_eq!(messages(&state, &log), [1, 5, 6, 7, 8]);
        let index = state.queue(QUEUE).unwrap();
        assert_eq!(index.states().iter().count(), 0);
        assert_eq!(Vec::from_iter(index.keys().unwrap().positions()), [1]);
        assert_eq!((state.applied(), index.delivered_to()), (3, index.next()));
    }

    /// Returns a log in which random messages are removed or dead-lettered.
    fn random_log(rng: &mut Rng) -> Vec<Bytes> {
        let dead = DeliveryPhase::DeadLettering(DeathReason::Rejected);
        let take_some = |number| {
            batch(number, |entry| {
                for _ in 0..rng.below(4) {
                    let first = 1 + rng.below(2 * number);
                    let span = span(first, 1 + rng.below(2 * number - first + 1).min(2) as u32);
                    match rng.one_in(4) {
                        true => {
                            entry.set_state(&span, &DeliveryState::default().with_phase(dead, 1))
                        }
                        false => entry.removed(&span),
                    }
                }
            })
        };
        (1..=12).map(take_some).collect()
    }

    #[test]
    fn queue_that_drops_its_head_keeps_all_other_messages_and_fits_its_limits() {
        let body_bytes = |n| u64::from(RecordMetadata::of(&plain(n).record()).body_bytes);
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let limited = QueueSettings {
                length_max: Some(rng.below(24)),
                bytes_max: rng.one_in(2).then(|| rng.below(40)),
                ..QueueSettings::default()
            };
            let log = random_log(&mut rng);
            let lost = rng.below_usize(log.len());
            let exact = replay(&log, log.len(), &limited);
            let state = replay(&log, lost, &limited);
            let kept = messages(&state, &log);
            for message in messages(&exact, &log) {
                let is_lost = message.div_ceil(2) == lost as u64 + 1;
                assert_eq!(kept.contains(&message), !is_lost, "seed {seed}");
            }
            let index = state.queue(QUEUE).unwrap();
            let positions = (0..index.next()).filter(|at| index.find(*at).is_some());
            let ready = positions
                .zip(kept)
                .filter(|(at, _)| index.states().get(*at).is_none());
            let sizes: Vec<u64> = ready.map(|(_, message)| body_bytes(message)).collect();
            let length = sizes.len() as u64;
            assert!(
                !limited.exceeds_limits(length, sizes.iter().sum()),
                "seed {seed}"
            );
            if limited.bytes_max.is_none() {
                let unlimited = replay(&log, lost, &QueueSettings::default());
                let index = unlimited.queue(QUEUE).unwrap();
                let all = index.live() - index.states().iter().count() as u64;
                assert_eq!(
                    Some(length),
                    limited.length_max.min(Some(all)),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn stream_survives_lost_layout_and_its_readers_skip_nothing() {
        let settings = StreamSettings {
            bytes_max: None,
            age_max_ms: None,
            segment_bytes: 1 << 20,
        };
        let mut layout = EntryBuilder::default();
        layout.stream(QUEUE, &StreamChange::Layout(StreamLayout::new(settings, 0)));
        let last = batch(3, |entry| {
            entry.stream(QUEUE, &StreamChange::Offset(b"r".to_vec(), Some(3)));
            entry.stream(QUEUE, &StreamChange::Trim(4));
        });
        let log = [layout.take(), batch(1, |_| ()), batch(2, |_| ()), last];
        let settings = QueueSettings {
            stream: Some(settings),
            ..QueueSettings::default()
        };
        let offsets = |lost| {
            let state = replay(&log, lost, &settings);
            let stream = state.stream(QUEUE).unwrap();
            let offsets = stream.first_offset()..stream.next_offset();
            (offsets, stream.stored_offset(b"r"))
        };
        assert_eq!(offsets(0), (1..7, Some(0)));
        assert_eq!(offsets(1), (1..5, Some(0)));
        assert_eq!(offsets(2), (2..4, Some(1)));
    }
}

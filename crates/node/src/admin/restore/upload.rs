//! Divides the frames of a backup among the shards of this cluster. Records are not copied.

use super::targets::Targets;
use super::{Pace, RestoreError};
use std::collections::BTreeMap;
use warren_backup::{
    Frame, Key, MessageFrame, MessageState, Phase, QueueInfo, Reason, StreamNames,
};
use warren_model::{QueueId, ShardId};
use warren_queue::delivery_state::{DeathReason, DeliveryPhase, DeliveryState};
use warren_queue::load::{LoadItem, LoadedKey, LoadedMessage, LoadedPlacement, LoadedPublisher};

/// The items of one request.
pub(super) struct Upload {
    /// The items of each shard, in parts that each come with their size.
    shards: BTreeMap<ShardId, Vec<(usize, Vec<LoadItem>)>>,
    /// The size at which a part is closed. A part becomes one log entry.
    part_bytes: usize,
}

/// Returns the queues that `frames` describe.
pub(super) fn queues_of(frames: &[Frame]) -> Vec<QueueInfo> {
    let mut queues = Vec::new();
    for frame in frames {
        if let Frame::Queue(info) = frame {
            queues.push(info.clone());
        }
    }
    queues
}

impl Upload {
    pub(super) fn new(
        targets: &Targets<'_>,
        frames: Vec<Frame>,
        pace: Pace,
    ) -> Result<Self, RestoreError> {
        let mut upload = Self {
            shards: BTreeMap::new(),
            part_bytes: match pace {
                // An upload of 8 MiB must fit with the overhead of its items.
                Pace::Full => 10 << 20,
                Pace::Yielding => 1 << 20,
            },
        };
        for frame in frames {
            match frame {
                Frame::Queue(_) => {}
                Frame::Message(message) => upload.add_message(targets, &message)?,
                Frame::Keys(number, keys) => {
                    let (shard, queue) = targets.locate(number)?;
                    for detached in keys {
                        upload.add(shard, LoadItem::Key(queue, key_of(detached.key)));
                    }
                }
                Frame::Tracking(number, names) => upload.add_names(targets.locate(number)?, names),
                Frame::Begin(_)
                | Frame::Definitions(_)
                | Frame::Section(_)
                | Frame::Missing(..)
                | Frame::Change(_)
                | Frame::Heartbeat
                | Frame::End { .. }
                | Frame::Failed { .. } => {
                    return Err(RestoreError::UnexpectedFrame);
                }
            }
        }
        Ok(upload)
    }

    pub(super) fn shard_count(&self) -> usize {
        self.shards.len()
    }

    /// Returns the size of the largest part, which is at least 1.
    pub(super) fn part_bytes_max(&self) -> usize {
        self.shards
            .values()
            .flatten()
            .map(|(bytes, _)| *bytes)
            .max()
            .unwrap_or(1)
    }

    /// Returns the parts of each shard, in order.
    pub(super) fn into_shards(self) -> impl Iterator<Item = Vec<Vec<LoadItem>>> {
        self.shards
            .into_values()
            .map(|parts| parts.into_iter().map(|(_, items)| items).collect())
    }

    fn add_message(
        &mut self,
        targets: &Targets<'_>,
        message: &MessageFrame,
    ) -> Result<(), RestoreError> {
        let mut all = Vec::with_capacity(message.placements.len());
        for placement in &message.placements {
            let (shard, queue) = targets.locate(placement.queue)?;
            let placed = LoadedPlacement {
                queue,
                position: placement.position,
                state: placement.state.map(state_of),
                key: placement.key.map(key_of),
                offset: placement.offset,
            };
            all.push((shard, placed));
        }
        all.sort_by_key(|(shard, _)| *shard);
        for of_shard in all.chunk_by(|a, b| a.0 == b.0) {
            let message = LoadedMessage {
                record: message.record.clone(),
                arrived_ms: message.arrived_ms,
                placements: of_shard.iter().map(|(_, placed)| *placed).collect(),
            };
            self.add(of_shard[0].0, LoadItem::Message(message));
        }
        Ok(())
    }

    fn add_names(&mut self, (shard, queue): (ShardId, QueueId), names: StreamNames) {
        for (name, offset) in names.offsets {
            self.add(shard, LoadItem::StoredOffset(queue, name, offset));
        }
        for publisher in names.publishers {
            let publisher = LoadedPublisher {
                reference: publisher.reference,
                sequence: publisher.sequence,
                offset: publisher.offset,
            };
            self.add(shard, LoadItem::Publisher(queue, publisher));
        }
    }

    fn add(&mut self, shard: ShardId, item: LoadItem) {
        let parts = self.shards.entry(shard).or_default();
        match parts.last_mut() {
            Some((bytes, items)) if *bytes < self.part_bytes => {
                *bytes += item.bytes();
                items.push(item);
            }
            Some(_) | None => parts.push((item.bytes(), vec![item])),
        }
    }
}

fn key_of(Key { hash, expires_ms }: Key) -> LoadedKey {
    LoadedKey { hash, expires_ms }
}

fn state_of(state: MessageState) -> DeliveryState {
    DeliveryState {
        phase: match state.phase {
            Phase::Ready => DeliveryPhase::Ready,
            Phase::Delayed => DeliveryPhase::Delayed,
            Phase::DeadLettering(reason) => DeliveryPhase::DeadLettering(reason_of(reason)),
            Phase::Parked(reason) => DeliveryPhase::Parked(reason_of(reason)),
        },
        at: state.at,
        returns: state.returns,
        failures: state.failures,
    }
}

fn reason_of(reason: Reason) -> DeathReason {
    match reason {
        Reason::Rejected => DeathReason::Rejected,
        Reason::Expired => DeathReason::Expired,
        Reason::Maxlen => DeathReason::Maxlen,
        Reason::DeliveryLimit => DeathReason::DeliveryLimit,
    }
}

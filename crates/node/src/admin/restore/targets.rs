//! Finds the queues of a backup in the routing table.

use super::RestoreError;
use std::collections::BTreeMap;
use warren_backup::{QueueInfo, QueueKind, QueueNumber, StreamOffsets};
use warren_model::command::QueueLocation;
use warren_model::mqtt::Store;
use warren_model::{QueueId, QueueRef, ShardId};
use warren_queue::TtlHistory;
use warren_queue::load::{InvalidLoad, LoadConflict, LoadTarget, LoadedOffsets, TargetState};
use warren_routing::Table;

/// A queue of the cluster that can hold a queue of the backup.
pub(super) struct Target<'a> {
    pub(super) info: &'a QueueInfo,
    /// The index of `info` among the queues of the call.
    pub(super) index: usize,
    pub(super) shard: ShardId,
    pub(super) load: LoadTarget,
    /// The TTLs of the original queue, if the backup has them and the cluster supports them.
    pub(super) ttls: Option<TtlHistory>,
}

/// The queues of one call.
pub(super) struct Targets<'a> {
    queues: &'a [QueueInfo],
    /// The state of each queue, as far as the routing table shows it.
    pub(super) states: Vec<TargetState>,
    pub(super) found: BTreeMap<QueueId, Target<'a>>,
    numbers: BTreeMap<QueueNumber, (ShardId, QueueId)>,
}

impl<'a> Targets<'a> {
    pub(super) fn resolve(table: &Table, queues: &'a [QueueInfo]) -> Result<Self, RestoreError> {
        let (mut found, mut numbers) = (BTreeMap::new(), BTreeMap::new());
        let mut states = vec![TargetState::Untouched; queues.len()];
        for (index, info) in queues.iter().enumerate() {
            match Target::find(table, index, info) {
                Ok(target) => {
                    let id = target.load.queue;
                    if numbers.insert(info.number, (target.shard, id)).is_some()
                        || found.insert(id, target).is_some()
                    {
                        return Err(RestoreError::Invalid(describe(info), InvalidLoad::Target));
                    }
                }
                Err(state) => states[index] = state,
            }
        }
        Ok(Self {
            queues,
            states,
            found,
            numbers,
        })
    }

    /// Fails unless every queue has a target.
    pub(super) fn require_all(&self) -> Result<(), RestoreError> {
        let lacking = self
            .states
            .iter()
            .position(|state| *state != TargetState::Untouched);
        lacking.map_or(Ok(()), |index| {
            Err(RestoreError::NotLoading(describe(&self.queues[index])))
        })
    }

    pub(super) fn locate(&self, number: QueueNumber) -> Result<(ShardId, QueueId), RestoreError> {
        let unknown =
            || RestoreError::Invalid(format!("queue number {}", number.0), InvalidLoad::Target);
        self.numbers.get(&number).copied().ok_or_else(unknown)
    }

    /// Returns the selected targets of each shard, sorted by id.
    pub(super) fn by_shard(
        &self,
        is_selected: impl Fn(&Target<'_>) -> bool,
    ) -> Vec<Vec<&Target<'a>>> {
        let mut shards: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
        for target in self.found.values().filter(|target| is_selected(target)) {
            shards.entry(target.shard).or_default().push(target);
        }
        shards.into_values().collect()
    }
}

impl<'a> Target<'a> {
    pub(super) fn queue(&self) -> QueueRef {
        QueueRef {
            id: self.load.queue,
            location: QueueLocation::Shard(self.shard),
        }
    }

    fn find(table: &Table, index: usize, info: &'a QueueInfo) -> Result<Self, TargetState> {
        let (vhost, name) = (&info.vhost, &info.name);
        let (view, offsets) = match info.kind {
            QueueKind::Queue => (table.queue(vhost, name), None),
            QueueKind::Stream(StreamOffsets { start, first, next }) => (
                table.queue(vhost, name),
                Some(LoadedOffsets { start, first, next }),
            ),
            QueueKind::Retained => (table.store_queue(vhost, Store::Retained), None),
            QueueKind::History => {
                let history = table.history_queue(vhost, name);
                if history.is_none() && table.exchange(vhost, name).is_some() {
                    return Err(TargetState::Conflict(LoadConflict::WrongKind));
                }
                (history, None)
            }
        };
        let view = view.ok_or(TargetState::Missing)?;
        let is_durable = view.durable || info.kind == QueueKind::History;
        let (QueueLocation::Shard(shard), None, true) = (view.place, view.exclusive, is_durable)
        else {
            return Err(TargetState::Conflict(LoadConflict::NotDurable));
        };
        Ok(Self {
            info,
            index,
            shard,
            ttls: TtlHistory::from_steps(&info.ttls).filter(|_| !info.ttls.is_empty()),
            load: LoadTarget {
                queue: view.id,
                is_paused: info.is_paused && info.kind == QueueKind::Queue,
                offsets,
            },
        })
    }
}

/// Describes a queue in an error.
pub(super) fn describe(info: &QueueInfo) -> String {
    let kind = match info.kind {
        QueueKind::Queue => "queue",
        QueueKind::Stream(_) => "stream",
        QueueKind::History => "the history of exchange",
        QueueKind::Retained => return format!("the retained store of vhost '{}'", info.vhost),
    };
    format!("{kind} '{}' in vhost '{}'", info.name, info.vhost)
}

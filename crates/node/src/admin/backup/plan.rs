//! Selects a backup's queues from a routing table.

use super::BackupError;
use std::collections::{BTreeMap, BTreeSet};
use warren_backup::{MissingQueue, QueueNumber};
use warren_model::ShardId;
use warren_model::command::QueueLocation;
use warren_model::mqtt::Store;
use warren_routing::{QueueView, STREAM, Table};
use warren_shard_store::backup::{SelectedKind, SelectedQueue};

/// The most queues of a virtual host that are visited under the routing table's lock.
const SAMPLED_QUEUES_MAX: usize = 2048;

/// The queues whose messages a backup holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupScope {
    /// All virtual hosts.
    Cluster,
    /// One virtual host.
    Vhost(String),
    /// One queue or stream.
    Queue {
        /// Its virtual host.
        vhost: String,
        /// Its name.
        name: String,
    },
}

/// The queues of a scope.
#[derive(Default)]
pub(crate) struct BackupPlan {
    pub(crate) shards: BTreeMap<ShardId, Vec<SelectedQueue>>,
    pub(crate) non_durable_queues: u64,
    pub(crate) exclusive_queues: u64,
    /// The queues whose shard has no leader, or that have unreadable messages.
    pub(super) missing: Vec<(QueueNumber, MissingQueue)>,
    /// Whether the queues are those of a follower's previous instant. Only the sources list them then.
    pub(super) is_reused: bool,
}

impl BackupScope {
    /// Predicts the shards of the selected queues, quickly enough for a table that is in use.
    pub(super) fn likely_shards(&self, table: &Table) -> Vec<ShardId> {
        let shard_of = |queue: QueueView<'_>| match queue.place {
            QueueLocation::Shard(shard) => Some(shard),
            QueueLocation::Node(..) => None,
        };
        let is_used = |shard: &ShardId| table.queues_in(*shard) > 0;
        match self {
            Self::Cluster => table.active_shards().filter(is_used).collect(),
            Self::Vhost(vhost) => {
                let sample = table.queues(vhost).take(SAMPLED_QUEUES_MAX);
                Vec::from_iter(BTreeSet::from_iter(sample.filter_map(shard_of)))
            }
            Self::Queue { vhost, name } => {
                Vec::from_iter(table.queue(vhost, name).and_then(shard_of))
            }
        }
    }

    /// Returns the names of the selected virtual host and queue.
    pub(super) fn names(&self) -> (Option<&str>, Option<&str>) {
        match self {
            Self::Cluster => (None, None),
            Self::Vhost(vhost) => (Some(vhost), None),
            Self::Queue { vhost, name } => (Some(vhost), Some(name)),
        }
    }
}

impl BackupPlan {
    /// Visits all queues of the scope, so no node may be using `table`.
    pub(crate) fn new(table: &Table, scope: &BackupScope) -> Result<Self, BackupError> {
        let (mut plan, (only, queue_name)) = (Self::default(), scope.names());
        if let Some(vhost) = only.filter(|vhost| !table.vhost_exists(vhost)) {
            return Err(BackupError::NoVhost(vhost.to_owned()));
        }
        let is_selected = |vhost: &str| only.is_none_or(|only| only == vhost);
        let has_nameless = |vhost: &&str| {
            is_selected(vhost)
                && queue_name.is_none_or(str::is_empty)
                && table.queue(vhost, "").is_some_and(|queue| queue.durable)
        };
        if let Some(vhost) = table.vhosts().find(has_nameless) {
            return Err(BackupError::NamelessQueue(vhost.to_owned()));
        }
        if let BackupScope::Queue { vhost, name } = scope {
            let missing = || BackupError::NoQueue(name.clone(), vhost.clone());
            plan.add(table, &table.queue(vhost, name).ok_or_else(missing)?);
            return match plan.shards.is_empty() {
                true => Err(BackupError::NotDurable(name.clone())),
                false => Ok(plan),
            };
        }
        let vhosts = table.vhosts().filter(|vhost| is_selected(vhost));
        let histories = table
            .history_queues()
            .chain(table.store_queues(Store::Retained))
            .filter(|queue| queue.durable && is_selected(queue.vhost));
        for queue in vhosts
            .flat_map(|vhost| table.queues(vhost))
            .chain(histories)
        {
            plan.add(table, &queue);
        }
        Ok(plan)
    }

    fn add(&mut self, table: &Table, queue: &QueueView<'_>) {
        let kind = match queue.kind {
            _ if table.store_of(queue.id).is_some() => SelectedKind::Retained,
            _ if table.is_history(queue.id) => SelectedKind::History,
            STREAM => SelectedKind::Stream,
            _ => SelectedKind::Queue,
        };
        match queue.place {
            _ if queue.exclusive.is_some() => self.exclusive_queues += 1,
            QueueLocation::Shard(shard) if queue.durable => {
                self.shards.entry(shard).or_default().push(SelectedQueue {
                    id: queue.id.0,
                    vhost: queue.vhost.to_owned(),
                    name: queue.name.to_owned(),
                    kind,
                })
            }
            QueueLocation::Shard(_) | QueueLocation::Node(..) => self.non_durable_queues += 1,
        }
    }

    /// Gives up the queues of the shards whose leader has not responded.
    pub(super) fn omit_silent<T>(
        &mut self,
        responses: &BTreeMap<ShardId, T>,
    ) -> Result<(), BackupError> {
        let is_silent = |shard: &ShardId, _: &mut _| !responses.contains_key(shard);
        let silent = Vec::from_iter(self.shards.extract_if(.., is_silent));
        silent
            .into_iter()
            .try_for_each(|(_, queues)| self.add_missing(queues))
    }

    /// Only an instant that lists its queues can name missing ones, so a reused plan must start over.
    pub(super) fn add_missing(&mut self, queues: Vec<SelectedQueue>) -> Result<(), BackupError> {
        if self.is_reused {
            return Err(BackupError::NeedsWitnesses);
        }
        self.missing.extend(queues.into_iter().map(|queue| {
            let missing = MissingQueue {
                vhost: queue.vhost,
                name: queue.name,
                kind: queue.kind,
                as_of_ms: None,
            };
            (QueueNumber(queue.id), missing)
        }));
        Ok(())
    }

    /// Returns the numbers of all queues, including the missing ones.
    pub(super) fn numbers(&self) -> Vec<QueueNumber> {
        let present = self
            .shards
            .values()
            .flatten()
            .map(|queue| QueueNumber(queue.id));
        present
            .chain(self.missing.iter().map(|(number, _)| *number))
            .collect()
    }
}

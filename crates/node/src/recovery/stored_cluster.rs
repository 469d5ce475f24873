//! What remains of a cluster in the storage of stopped nodes: the newest routing table and the
//! newest replica of each shard. Offline export and [forced recovery](super::force) start from it.
//!
//! Reading changes no definition and no message, and blocks on the disk.
//!
//! Cost: one replay of each replica's log. Only queue indexes stay in memory.

use super::stored_shard::{StoredMessage, StoredShard};
use super::survivor_ranking::{find_rolled_back, have_rolled_back_more};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use warren_consensus::SharedTable;
use warren_consensus::offline::StoredMetadata;
use warren_model::command::QueueLocation;
use warren_model::{NodeId, QueueRef, ShardId, mutant};
use warren_node_core::cluster::clock::recorded_steps;
use warren_node_core::cluster::clock::steps::{ClockSteps, shifted};
use warren_node_core::local::load_number;
use warren_storage::Storage;

/// The storage of a stopped node.
#[derive(Clone)]
pub struct Survivor {
    /// The name of the node, for reports and errors.
    pub name: String,
    /// Its storage, which no node may be using.
    pub storage: Arc<dyn Storage>,
}

/// An error in reading or rewriting the storage of stopped nodes.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The node has never joined a cluster.
    #[error("node '{0}' has no cluster data: it has never joined a cluster")]
    NoCluster(String),
    /// The nodes' data cannot be combined.
    #[error(
        "nodes '{0}' and '{1}' belong to different clusters, so their data cannot be combined; if one has already been recovered, use `warren export` on the other"
    )]
    DifferentClusters(String, String),
    /// The node's identity or routing table is unreadable.
    #[error("failed to read the data of node '{0}': {1}")]
    Read(String, io::Error),
    /// The rewrite is incomplete, and the node stays fenced until it is repeated.
    #[error("failed to rewrite the data of node '{0}': {1}; fix the cause and repeat the command")]
    Write(String, io::Error),
}

/// The state of a shard in the survivors' storage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardReport {
    /// The shard.
    pub shard: ShardId,
    /// The survivor with the newest replica, or `None` if the shard is lost.
    pub source: Option<String>,
    /// Whether the survivors are certain to have every confirmed message.
    pub is_complete: bool,
    /// The shard's queues.
    pub queues: Vec<QueueReport>,
    /// Why replicas could not be used, one sentence for each.
    pub unreadable: Vec<String>,
}

/// A queue of a [`ShardReport`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct QueueReport {
    /// The virtual host.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
    /// The number of surviving messages, including unacked ones. A stream's sub-batch counts as one.
    pub messages: u64,
    /// The queue's id and location.
    pub queue: QueueRef,
}

/// The combined data of one or more stopped nodes of a cluster.
pub struct StoredCluster {
    pub(super) survivors: Vec<(NodeId, Survivor)>,
    pub(super) metadata: StoredMetadata,
    metadata_source: usize,
    /// For each survivor, whether its data was rolled back.
    rolled_back: Vec<bool>,
    /// For each shard, the newest replica with the index of its survivor.
    pub(super) replicas: Vec<Option<(usize, StoredShard)>>,
    reports: Vec<ShardReport>,
    /// The newest of the survivors' records of clock steps.
    pub(super) clock_steps: ClockSteps,
}

impl StoredCluster {
    /// Reads the data of `first` and `others`. An unreadable replica is reported and left out.
    ///
    /// # Errors
    /// Fails if a routing table is unreadable or missing, or the nodes are not of one cluster.
    pub fn read(first: Survivor, others: Vec<Survivor>) -> Result<Self, OfflineError> {
        let (id, mut metadata) = read_metadata(&first)?;
        let mut clock_steps = read_clock_steps(&first)?;
        let (mut survivors, mut ends) = (vec![(id, first)], vec![metadata.end()]);
        for other in others {
            let (id, theirs) = read_metadata(&other)?;
            if theirs.cluster() != metadata.cluster() {
                let first = survivors[0].1.name.clone();
                return Err(OfflineError::DifferentClusters(first, other.name));
            }
            clock_steps = read_clock_steps(&other)?.max(clock_steps);
            survivors.push((id, other));
            ends.push(theirs.end());
        }
        let rolled_back = find_rolled_back(&survivors);
        let preferred = have_rolled_back_more(&survivors, &rolled_back, metadata.shards());
        // Of equal tables, the first survivor's is taken.
        let rank = |source: &usize| (rolled_back[*source] == preferred, ends[*source]);
        let metadata_source = (0..ends.len()).rev().max_by_key(rank).unwrap_or(0);
        if metadata_source > 0 {
            (_, metadata) = read_metadata(&survivors[metadata_source].1)?;
        }
        let mut cluster = Self {
            clock_steps,
            survivors,
            metadata,
            metadata_source,
            rolled_back,
            replicas: Vec::new(),
            reports: Vec::new(),
        };
        for shard in cluster.metadata.shards() {
            let is_retired = cluster.table().read().is_retired(shard);
            if is_retired {
                cluster.replicas.push(None);
            } else {
                cluster.read_shard(shard);
            }
        }
        Ok(cluster)
    }

    /// Returns the newest routing table.
    pub fn table(&self) -> &SharedTable {
        self.metadata.table()
    }

    /// Returns the name of the survivor that has the newest routing table.
    pub fn table_source(&self) -> &str {
        &self.survivors[self.metadata_source].1.name
    }

    /// Returns the names of the survivors whose data was rolled back. They may have confirmed other
    /// messages since than the rest.
    pub fn rolled_back(&self) -> Vec<&str> {
        let all = self.survivors.iter().zip(&self.rolled_back);
        all.filter_map(|((_, survivor), is)| is.then_some(survivor.name.as_str()))
            .collect()
    }

    /// Returns the state of each shard that is not retired, in order.
    pub fn shards(&self) -> &[ShardReport] {
        &self.reports
    }

    /// Returns the surviving messages of a queue, in order of arrival. An unreadable message yields
    /// an error, and the iteration continues after it.
    pub fn messages(&self, queue: &QueueReport) -> impl Iterator<Item = io::Result<StoredMessage>> {
        let replica = match queue.queue.location {
            QueueLocation::Shard(shard) => self.replicas.get(usize::from(shard.0)),
            QueueLocation::Node(..) => None,
        };
        let replica = replica.and_then(Option::as_ref).into_iter();
        let stored = replica.flat_map(|(_, replica)| replica.messages(queue.queue.id));
        let stored = stored.map(|message| {
            let mut message = message?;
            message.due_ms = message
                .due_ms
                .map(|at| shifted(at, self.clock_steps.total_ms()));
            Ok(message)
        });
        stored.flat_map(|message| match message {
            Ok(message) => message
                .into_amqp091(&queue.name)
                .into_iter()
                .map(Ok)
                .collect(),
            Err(error) => vec![Err(error)],
        })
    }

    fn read_shard(&mut self, shard: ShardId) {
        let mut newest: Option<(usize, StoredShard)> = None;
        let (mut holders, mut unreadable) = (BTreeSet::new(), Vec::new());
        for (source, (id, survivor)) in self.survivors.iter().enumerate() {
            match StoredShard::read(&*survivor.storage, shard) {
                Ok(None) => {}
                Ok(Some(replica)) => {
                    let has_all = !replica.log.is_refilling() && !self.rolled_back[source];
                    holders.extend(has_all.then_some(*id));
                    if mutant!(StaleSurvivorChosen) && newest.is_some() {
                        continue;
                    }
                    let is_newer = |(best, other): &(usize, StoredShard)| {
                        self.outranks((source, &replica), (*best, other))
                    };
                    if newest.as_ref().is_none_or(is_newer) {
                        newest = Some((source, replica));
                    }
                }
                Err(error) => unreadable.push(format!(
                    "failed to read the replica of shard {} on node '{}': {error}",
                    shard.0, survivor.name
                )),
            }
        }
        let replica = newest.as_ref().map(|(_, replica)| replica);
        let name = |(source, _): &(usize, _)| self.survivors[*source].1.name.clone();
        self.reports.push(ShardReport {
            shard,
            source: newest.as_ref().map(name),
            is_complete: replica.is_some_and(|replica| replica.log.meets_every_quorum(&holders)),
            queues: self.queues_of(shard, replica),
            unreadable,
        });
        self.replicas.push(newest);
    }

    /// Compares two replicas of a shard, each with the index of its survivor.
    fn outranks(&self, one: (usize, &StoredShard), other: (usize, &StoredShard)) -> bool {
        if !self.rolled_back[one.0] && !self.rolled_back[other.0] {
            return one.1.log.end() > other.1.log.end();
        }
        let table = self.table().read();
        let rank = |(source, replica): (usize, &StoredShard)| {
            let received = replica.received_count(|queue| table.queue_by_id(queue).is_some());
            let matches_table = self.rolled_back[source] == self.rolled_back[self.metadata_source];
            (received, matches_table, replica.log.end())
        };
        rank(one) > rank(other)
    }

    fn queues_of(&self, shard: ShardId, replica: Option<&StoredShard>) -> Vec<QueueReport> {
        let (table, location) = (self.table().read(), QueueLocation::Shard(shard));
        let views = table
            .queues_at(location)
            .filter_map(|id| table.queue_by_id(id));
        // Exclusive queues ended with their connections. An exchange's history has no name under
        // which it could be reported or imported.
        let queues = views.filter(|view| view.exclusive.is_none() && !table.is_history(view.id));
        let report = queues.map(|view| QueueReport {
            vhost: view.vhost.to_owned(),
            name: view.name.to_owned(),
            messages: replica.map_or(0, |replica| replica.message_count(view.id)),
            queue: QueueRef {
                id: view.id,
                location,
            },
        });
        report.collect()
    }
}

fn read_clock_steps(survivor: &Survivor) -> Result<ClockSteps, OfflineError> {
    recorded_steps(&*survivor.storage.log())
        .map_err(|error| OfflineError::Read(survivor.name.clone(), io::Error::other(error)))
}

fn read_metadata(survivor: &Survivor) -> Result<(NodeId, StoredMetadata), OfflineError> {
    let read = || {
        let id = load_number(&*survivor.storage, "identity")?.map(NodeId);
        Ok(id.zip(StoredMetadata::read(&*survivor.storage)?))
    };
    read()
        .map_err(|error| OfflineError::Read(survivor.name.clone(), error))?
        .ok_or_else(|| OfflineError::NoCluster(survivor.name.clone()))
}

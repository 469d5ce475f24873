//! The metadata group of a stopped node.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use warren_model::change::{Attribution, Cause};
use warren_model::command::{NodeUp, Placement};
use warren_model::ring::RingCommand;
use warren_model::{Command, CommandOutcome, NodeId, ShardId};
use warren_routing::changes::EntryChanges;
use warren_routing::{ApplyOutput, Table};
use warren_storage::Storage;
use warren_transport::successor_cluster;

use super::LogEnd;
use crate::metadata::SharedTable;
use crate::metadata::machine::offline;
use crate::raft::log::{METADATA, RaftLog};
use crate::raft::sole_membership;
use crate::raft::{LogId, Member};
use crate::recovery::generations::ROLLBACK_RECORDS;

/// The log indexes that a new cluster skips. Queue ids derive from log indexes, and a shard may hold
/// messages of queues whose declarations no survivor received. Those ids must not be reused.
const SKIPPED_INDEXES: u64 = 1 << 30;

/// A stopped node's routing table, as of the end of its metadata log.
pub struct StoredMetadata {
    table: Arc<SharedTable>,
    history: offline::StoredHistory,
    voters: BTreeSet<NodeId>,
    cluster: u128,
    shards: u16,
    end: LogId,
}

impl StoredMetadata {
    /// Reads the table. Returns `None` if the node has never belonged to a cluster.
    ///
    /// # Errors
    /// Fails if the state or the log cannot be read.
    pub fn read(storage: &dyn Storage) -> io::Result<Option<Self>> {
        let log = RaftLog::open_offline(storage.log(), METADATA)?;
        let offline::LoadedState {
            table,
            history,
            voters,
            end,
        } = offline::load(storage.state(), &log)?;
        let cluster = table.read().cluster();
        Ok(cluster.zip(end).map(|((cluster, shards), end)| Self {
            table,
            history,
            voters,
            cluster,
            shards,
            end,
        }))
    }

    /// Returns the routing table.
    #[must_use]
    pub fn table(&self) -> &SharedTable {
        &self.table
    }

    /// Returns the voters of the metadata group.
    #[must_use]
    pub fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters
    }

    /// Returns the id of the cluster.
    #[must_use]
    pub fn cluster(&self) -> u128 {
        self.cluster
    }

    /// Returns the cluster's shards.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shards).map(ShardId)
    }

    /// Returns how far the log reaches.
    #[must_use]
    pub fn end(&self) -> LogEnd {
        LogEnd(self.end)
    }

    /// Writes this table to `storage` as that of a successor cluster, whose only member is `founder`.
    /// The founder's incarnation must be later than any in the table. `id_tail` must be random.
    ///
    /// # Errors
    /// Fails if the storage cannot be written.
    pub async fn found_successor(
        mut self,
        storage: &dyn Storage,
        founder: NodeUp,
        id_tail: u32,
        time_ms: u64,
    ) -> io::Result<()> {
        let member = Member {
            name: founder.name.clone(),
            address: founder.address.clone(),
        };
        let membership = sole_membership(founder.node, member)?;
        let log = RaftLog::open_offline(storage.log(), METADATA)?;
        let leader = log.begin_term(founder.node, Some(self.end)).await?;
        let id = LogId::new(leader, self.end.index + SKIPPED_INDEXES);
        let commands = self.takeover_commands(&self.table.read(), founder);
        let origin = Cause::ForcedRecovery.into();
        let attributions = vec![Some(Attribution { origin, time_ms }); commands.len()];
        self.table.write(|table| {
            let mut output = ApplyOutput::default();
            for outcome in table.apply(id.index, &commands, &mut output) {
                if let CommandOutcome::Refused(refusal) = outcome {
                    return Err(io::Error::other(refusal.text));
                }
            }
            let history = &mut self.history.log;
            let limits = history.limits();
            history.append(&EntryChanges::new(
                limits,
                table,
                &commands,
                &attributions,
                &output,
            ));
            table.replace_cluster_id(successor_cluster(self.cluster, id_tail), &mut output);
            offline::replace(&*storage.state(), table, &self.history, &membership, id)
        })?;
        // The new cluster must not wait for members of the old one.
        for record in ROLLBACK_RECORDS {
            log.put_number(record, None).await?;
        }
        // With the log purged, joining nodes get the rewritten state as a snapshot.
        log.align_with(Some(id)).await.map(drop)
    }

    /// Returns the commands that leave `founder` as the only node, stopped and with all replicas.
    fn takeover_commands(&self, table: &Table, founder: NodeUp) -> Vec<Command> {
        let (node, incarnation) = (founder.node, founder.incarnation);
        let others = table.nodes().filter(|other| other.id != node);
        let forget = others.map(|other| Command::NodeForgotten { node: other.id });
        let placements = self.shards().map(|shard| Placement {
            shard,
            replicas: vec![node],
        });
        // The founder's replica of a recovered shard may belong to any epoch, so it begins a new one.
        let recovered = table
            .recoveries()
            .filter(|(shard, _)| !table.is_retired(*shard));
        let recover = recovered.map(|(shard, recovery)| {
            Command::Ring(Box::new(RingCommand::BeginRecovery {
                shard,
                epoch: recovery.epoch.next(),
                survivor: node,
            }))
        });
        let take_over = [
            Command::NodeUp(founder),
            Command::DrainNode {
                node,
                draining: false,
            },
            Command::PlaceShards {
                placements: placements.collect(),
            },
            Command::NodeDown { node, incarnation },
        ];
        forget.chain(take_over).chain(recover).collect()
    }
}

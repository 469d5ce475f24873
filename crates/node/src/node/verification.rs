//! This node's side of the [identity check](crate::recovery::identity) in a peer handshake.

use super::Node;
use crate::recovery::RecoveryAction;
use crate::recovery::identity::{
    self, HistoryList, IdentityConflict, Party, RecordedAddress, Statement,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_consensus::DataHistory;
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::DEFAULT_CLUSTER_NAME;
use warren_transport::{AdmitError, Hello};

/// Limits that keep a statement below the transport's maximum size.
const NAME_CHARS_MAX: usize = 255;
const ALIASES_MAX: usize = 8;
const PEER_RUNS_MAX: usize = 256;

const SUPERSEDED: &str =
    "a shard was recovered without this former member, whose replica may have newer messages";

impl Node {
    /// Checks the statement of a peer that is about to link.
    pub(super) fn verify_peer(&self, hello: &Hello, statement: &[u8]) -> Result<(), AdmitError> {
        let statement: Statement = serde_json::from_slice(statement)?;
        let own_address = statement.peer_address.clone();
        let own = Party {
            name: self.name(),
            address: &own_address,
            statement: self.statement_for(hello),
        };
        let peer = Party {
            name: &hello.name,
            address: &hello.address,
            statement,
        };
        identity::verify(&own, &peer)?;
        if !own.knows_newer_data_of(&peer) {
            self.check_superseded(&peer.statement)?;
            if !peer.knows_newer_data_of(&own) {
                let mut histories = peer.peer_histories();
                histories.direct.remove(&self.id());
                histories.indirect.remove(&self.id());
                self.metadata().generations().adopt_histories(histories);
            }
        }
        self.metadata()
            .generations()
            .record_history(hello.node, &peer.history());
        let (ours, theirs) = (
            own.statement.cluster_name,
            shorten(&peer.statement.cluster_name),
        );
        let linked = self.cluster.linked_peers();
        let mut names = self.peer_cluster_names.lock();
        if ours != theirs && names.get(&hello.node) != Some(&theirs) {
            tracing::warn!(
                peer = hello.name,
                ours,
                theirs,
                "cluster.name differs from a peer's; set the same name on all nodes"
            );
        }
        if names.len() > linked.len() + ALIASES_MAX {
            names.retain(|node, _| linked.contains(node));
        }
        names.insert(hello.node, theirs);
        Ok(())
    }

    /// Quarantines the data of a former member instead of letting it join, if it would then discard a
    /// replica. The shard's recovery has not seen that replica, which may be newer than the survivor.
    fn check_superseded(&self, theirs: &Statement) -> Result<(), IdentityConflict> {
        for &(number, epoch) in &theirs.recovered_shards {
            let shard = ShardId(number);
            if self
                .shards
                .stored_epoch(shard)
                .is_ok_and(|own| own.0 < epoch)
                && !matches!(self.shards.stored_log_end(shard), Ok(None))
            {
                self.recovery_action
                    .get_or_init(|| RecoveryAction::Quarantine(SUPERSEDED));
                return Err(IdentityConflict::SupersededReplica(
                    self.name().to_owned(),
                    number,
                ));
            }
        }
        Ok(())
    }

    fn shards_recovered_without(&self, peer: NodeId) -> Vec<(u16, u16)> {
        let table = self.metadata().table().read();
        let missed = table.recoveries().filter(|_| table.node(peer).is_none());
        missed
            .map(|(shard, recovery)| (shard.0, recovery.epoch.0))
            .collect()
    }

    pub(super) fn statement_for(&self, peer: &Hello) -> Statement {
        let metadata = self.metadata();
        let evidence = metadata.generations().evidence_for(peer.node);
        let histories = metadata.generations().peer_histories();
        let is_peer_member = metadata.first_address(peer.node).is_some();
        let (namesake_address, table_epoch) = {
            let table = metadata.table().read();
            let namesake = table
                .nodes()
                .find(|node| node.name == peer.name && node.id != peer.node);
            (namesake.map(|node| node.address.clone()), table.epoch())
        };
        Statement {
            cluster_name: shorten(&self.config().cluster_name),
            cluster_aliases: self.cluster_aliases(),
            is_new: metadata.is_new(),
            is_serving: metadata.may_route(),
            is_relocated_copy: self.is_relocated_copy(),
            history: evidence.history.0,
            own_record: self.recorded_address(self.id()),
            peer_address: peer.address.clone(),
            peer_record: self.recorded_address(peer.node),
            peer_generation: evidence.known,
            peer_histories: recent_runs(histories.direct),
            indirect_histories: recent_runs(histories.indirect),
            is_peer_configured: self.is_configured(peer),
            is_peer_member,
            is_peer_former: evidence.is_peer_former && !is_peer_member,
            namesake_address,
            table_epoch,
            recovered_shards: self.shards_recovered_without(peer.node),
        }
    }

    /// Keeps a cluster that was forced from a copy from fencing this node, also after a restart.
    pub(super) fn on_copied_cluster(self: Arc<Self>, cluster: u128) {
        if self.fence.add_copied_cluster(cluster) {
            let node = self.clone();
            self.cluster.local.spawn_blocking(move || {
                if let Err(error) = node.fence.store_copied_clusters(&*node.storage) {
                    tracing::warn!(%error, "failed to record a forced copy of this cluster; stop that copy before this node restarts");
                }
            });
        }
    }

    /// Returns the recorded address of `peer`, unless it is there or at its configured address.
    pub(super) fn peer_moved_from(&self, peer: &Hello) -> Option<String> {
        let recorded = self.recorded_address(peer.node)?.address;
        (recorded != peer.address && !self.is_configured(peer)).then_some(recorded)
    }

    /// Whether this node runs at an address that its cluster has not recorded yet.
    pub(super) fn has_moved(&self) -> bool {
        self.recorded_address(self.id())
            .is_some_and(|own| own.address != self.config().address)
    }

    fn is_relocated_copy(&self) -> bool {
        let config = self.config();
        if !config.may_be_restored || !self.has_moved() {
            return false;
        }
        let members = Vec::from_iter(self.metadata().table().read().nodes().cloned());
        let others = members.iter().filter(|member| member.id != self.id());
        let are_new = others.filter_map(|member| {
            let listed = &config
                .peers
                .iter()
                .find(|peer| peer.name == member.name)?
                .address;
            // An address that the member had earlier only shows that the configuration is outdated.
            let first = self.metadata().first_address(member.id);
            Some(*listed != member.address && Some(listed) != first.as_ref())
        });
        are_new.reduce(|all, is_new| all && is_new).unwrap_or(false)
    }

    /// Returns the displayed name, which `cluster prepare-join` configures. A node without a name of its
    /// own adds those of the other members.
    fn cluster_aliases(&self) -> Vec<String> {
        let mut of_members = BTreeSet::new();
        if self.config().cluster_name == DEFAULT_CLUSTER_NAME {
            let mut names = self.peer_cluster_names.lock().clone();
            names.retain(|node, _| self.metadata().first_address(*node).is_some());
            of_members.extend(names.into_values());
        }
        let displayed = std::iter::once(shorten(&self.cluster_name()));
        displayed.chain(of_members).take(ALIASES_MAX).collect()
    }

    fn recorded_address(&self, node: NodeId) -> Option<RecordedAddress> {
        let table = self.metadata().table().read();
        table.node(node).map(|record| RecordedAddress {
            address: record.address.clone(),
            incarnation: record.incarnation.0,
        })
    }

    fn is_configured(&self, peer: &Hello) -> bool {
        let mut listed = self.config().peers.iter();
        listed.any(|listed| listed.name == peer.name && listed.address == peer.address)
    }
}

/// Returns the newest ranges of each history. The first also covers all omitted ones.
fn recent_runs(histories: BTreeMap<NodeId, DataHistory>) -> HistoryList {
    let kept = PEER_RUNS_MAX.div_ceil(histories.len().max(1));
    let recent = histories.into_iter().map(|(node, history)| {
        let mut runs = history.0[history.0.len().saturating_sub(kept)..].to_vec();
        if let Some((first, _)) = runs.first_mut() {
            *first = 0;
        }
        (node.0, runs)
    });
    recent.collect()
}

fn shorten(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

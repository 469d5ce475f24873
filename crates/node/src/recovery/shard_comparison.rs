//! Compares the checksums of this node's shard replicas with those of the other voters.
//!
//! Each node judges its own replicas, by the rules of [`StateComparison`]. A replica that a
//! majority outvotes makes the node's storage report corruption: the node hands over its shards,
//! and the [supervisor](super::supervisor) quarantines its data once that is safe. A difference
//! without a majority is only reported.
//!
//! Cost: one request to each peer per round, for the shards that have changed since a majority last
//! agreed with them. Idle shards cost nothing.

use crate::admin::Admin;
use crate::admin::nodes::integrity::ShardChecksums;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{StateComparison, StateDifference, StateSample, Verdict};
use warren_model::{NodeId, ShardId, mutant};
use warren_node_core::cluster::rpc::AdminRequest;
use warren_storage::{Space, StorageError, StorageLocation};

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The voter sets of each shard, by shard number.
type VoterSets = BTreeMap<u16, Vec<Vec<NodeId>>>;

/// Compares the local replicas periodically. Runs until the node stops.
pub(crate) async fn compare_shards(admin: Arc<Admin>) {
    if mutant!(ShardChecksumsIgnored) {
        return;
    }
    let mut comparer = ShardComparer {
        admin,
        settled: BTreeMap::new(),
        witnesses: Witnesses::default(),
    };
    while !comparer.admin.cluster.local.is_stopping() {
        comparer.run_round().await;
        let schedule = &comparer.admin.cluster.local.schedule;
        schedule.sleep_aligned(ROUND_INTERVAL).await;
    }
}

struct ShardComparer {
    admin: Arc<Admin>,
    /// The applied index at which a majority last had the state of each local replica.
    settled: BTreeMap<ShardId, u64>,
    witnesses: Witnesses,
}

/// For each shard with an undecided difference, the voters that offered checksums when it was found.
///
/// Only they can outvote this node. A voter that returns or is added later may have installed the
/// leader's snapshot, which would give the leader's state a second vote.
#[derive(Default)]
struct Witnesses(BTreeMap<ShardId, BTreeSet<NodeId>>);

impl Witnesses {
    /// Returns `verdict`, but undecided if its majority includes a voter that is no witness.
    /// `present` has the voters that offered checksums in this round.
    fn review(
        &mut self,
        shard: ShardId,
        present: BTreeSet<NodeId>,
        mut verdict: Verdict,
    ) -> Verdict {
        match &mut verdict {
            Verdict::Unknown => {}
            Verdict::Agreed => {
                self.0.remove(&shard);
            }
            Verdict::Differs(difference) => {
                let witnesses = self.0.entry(shard).or_insert(present);
                difference.is_outvoted &=
                    difference.peers.keys().all(|peer| witnesses.contains(peer));
            }
        }
        verdict
    }
}

impl ShardComparer {
    async fn run_round(&mut self) {
        let due = self.due_shards();
        if due.is_empty() {
            return;
        }
        let me = self.admin.cluster.id();
        let mut checksums = self.collect_checksums(&due).await;
        for (number, voter_sets) in due {
            let mut samples_of = |node: NodeId| -> Vec<StateSample> {
                let samples = checksums.get_mut(&node).and_then(|all| all.remove(&number));
                let sample = |(index, term, checksum)| StateSample {
                    index,
                    term,
                    checksum,
                };
                samples.into_iter().flatten().map(sample).collect()
            };
            let (shard, own) = (ShardId(number), samples_of(me));
            let newest = own.first().map(|sample| sample.index);
            let voters: BTreeSet<NodeId> = voter_sets.iter().flatten().copied().collect();
            let mut comparison = StateComparison::new(me, own, voter_sets);
            let mut present = BTreeSet::new();
            for voter in voters {
                let samples = samples_of(voter);
                if !samples.is_empty() {
                    present.insert(voter);
                }
                comparison.add(voter, samples);
            }
            if let Some(index) = newest.filter(|_| comparison.is_settled()) {
                self.settled.insert(shard, index);
            }
            let verdict = self.witnesses.review(shard, present, comparison.verdict());
            self.record_verdict(shard, verdict);
        }
    }

    /// Returns the shards that need a comparison, and forgets those that have left this node.
    fn due_shards(&mut self) -> VoterSets {
        let (admin, me) = (&*self.admin, self.admin.cluster.id());
        let open = admin.shards.shards().into_iter();
        let mut statuses: BTreeMap<_, _> = open
            .filter_map(|shard| Some((shard, admin.shards.status(shard)?)))
            .collect();
        // A removed replica may have missed later changes of the membership, and a sole voter has
        // no peer to be compared with.
        statuses.retain(|_, status| {
            let is_member = status.voters.contains(&me) || status.learners.contains(&me);
            is_member && status.voters != [me]
        });
        let mut differences = admin.integrity.shard_differences.lock();
        differences.retain(|shard, found| found.is_outvoted || statuses.contains_key(shard));
        self.witnesses
            .0
            .retain(|shard, _| differences.contains_key(shard));
        self.settled.retain(|shard, index| {
            statuses
                .get(shard)
                .is_some_and(|status| status.applied == Some(*index))
        });
        statuses.retain(|shard, _| {
            let is_outvoted = differences
                .get(shard)
                .is_some_and(|found| found.is_outvoted);
            !is_outvoted && !self.settled.contains_key(shard)
        });
        let due = statuses.into_iter();
        due.map(|(shard, status)| (shard.0, status.voter_sets))
            .collect()
    }

    /// Returns the checksums of this node and of each voter that responds.
    async fn collect_checksums(&self, due: &VoterSets) -> BTreeMap<NodeId, ShardChecksums> {
        let cluster = &*self.admin.cluster;
        let mut wanted = BTreeMap::from([(cluster.id(), BTreeSet::from_iter(due.keys().copied()))]);
        for (shard, voter_sets) in due {
            for voter in voter_sets.iter().flatten() {
                wanted.entry(*voter).or_default().insert(*shard);
            }
        }
        let until = Instant::now() + RESPONSE_TIMEOUT;
        let requests = wanted.into_iter().map(|(node, shards)| async move {
            let request = AdminRequest::ShardChecksums { shards };
            Some((node, cluster.admin_request(node, &request, until).await?))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    fn record_verdict(&self, shard: ShardId, verdict: Verdict) {
        let differences = &self.admin.integrity.shard_differences;
        match verdict {
            Verdict::Unknown => {}
            Verdict::Agreed => {
                if differences.lock().remove(&shard).is_some() {
                    tracing::info!(
                        shard = shard.0,
                        "a majority of the replicas has this node's state again"
                    );
                }
            }
            Verdict::Differs(difference) => {
                let (evidence, is_outvoted) = (self.describe(&difference), difference.is_outvoted);
                let is_new = differences.lock().insert(shard, difference).is_none();
                if is_outvoted {
                    self.report_outvoted(shard, &evidence);
                } else if is_new {
                    tracing::error!(
                        shard = shard.0,
                        evidence,
                        "shard replicas differ and none has a majority; discarding nothing"
                    );
                }
            }
        }
    }

    fn report_outvoted(&self, shard: ShardId, evidence: &str) {
        let shard = shard.0;
        tracing::error!(
            shard,
            evidence,
            "shard replica differs from the majority; handing over all shards; will resync from the peers"
        );
        self.admin
            .cluster
            .metadata()
            .report_corruption(&StorageError::Corrupt {
                detail: format!(
                    "the replica of shard {shard} differs from the majority: {evidence}"
                ),
                location: StorageLocation::State {
                    space: Space::Queue,
                },
            });
    }

    fn describe(&self, difference: &StateDifference) -> String {
        let table = self.admin.cluster.metadata().table().read();
        difference.describe(|node| table.node(node).map(|record| record.name.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reviews a round in which `peers` have one other state than node 1, out of three voters.
    fn is_outvoted(witnesses: &mut Witnesses, present: &[u64], peers: &[u64]) -> bool {
        let verdict = Verdict::Differs(StateDifference {
            own: StateSample {
                index: 9,
                term: 1,
                checksum: 100,
            },
            peers: peers.iter().map(|peer| (NodeId(*peer), 200)).collect(),
            is_outvoted: peers.len() > 1,
        });
        let present = present.iter().copied().map(NodeId).collect();
        let verdict = witnesses.review(ShardId(0), present, verdict);
        matches!(verdict, Verdict::Differs(difference) if difference.is_outvoted)
    }

    #[test]
    fn voter_that_was_absent_does_not_decide_dispute() {
        let mut witnesses = Witnesses::default();
        assert!(!is_outvoted(&mut witnesses, &[2], &[2]));
        assert!(!is_outvoted(&mut witnesses, &[2, 3], &[2, 3]));
        witnesses.review(ShardId(0), BTreeSet::new(), Verdict::Agreed);
        // A voter that merely lags is a witness.
        assert!(!is_outvoted(&mut witnesses, &[2, 3], &[2]));
        assert!(is_outvoted(&mut witnesses, &[2, 3], &[2, 3]));
    }
}

//! The `availability` invariant: the cluster keeps working while a fault lasts, and says so only if
//! it does.
//!
//! A shard *can work* if a majority of its voters runs on working disks and is connected. Within
//! [`TIMEOUT`], such a shard must have a leader that commits, and every node that reports ready
//! must get a publish to it confirmed. The same holds for a shard that such a node reports as
//! running. The time starts again whenever a fault begins or ends. A publish to a leader behind a slow
//! path may also wait for the bytes that are queued on that path. A confirm to the slow node may wait
//! for the deliveries that its leader has sent there, because both use one stream.

use crate::faults::{Conditions, PathDelay};
use crate::options::node_name;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use warren_consensus::{RollbackStatus, ShardStatus};
use warren_model::{NodeId, ShardId};
use warren_node::Node;

/// The time within which the cluster must adapt to a fault.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Tracks since when each shard has been able to work without doing so.
#[derive(Debug, Default)]
pub struct Availability {
    shards: BTreeMap<ShardId, ShardProgress>,
    /// The last time at which a node did not report ready, or was not running.
    unready_at: BTreeMap<usize, Duration>,
    /// The last time at which a node got a confirm from a shard, or did not have to.
    served_at: BTreeMap<(usize, ShardId), Duration>,
    /// The longest delay since then of the slow path between the node and the shard's leader.
    path_delays: BTreeMap<(usize, ShardId), Duration>,
    /// The shards that each node last reported as running.
    reported_running: BTreeMap<usize, BTreeSet<ShardId>>,
}

#[derive(Debug, Default)]
struct ShardProgress {
    /// The term and the voter sets of the latest leader. Running replicas may know only older ones.
    membership: (u64, Vec<Vec<NodeId>>),
    /// The last time at which the shard committed, or did not have to.
    committed_at: Duration,
    /// The end of the leader's log at that time.
    awaited: Option<u64>,
}

/// A running replica.
struct Replica {
    host: usize,
    id: NodeId,
    status: ShardStatus,
}

impl Availability {
    /// The invariant's name.
    pub const NAME: &str = "availability";

    /// Records that a node does not report ready.
    pub(crate) fn record_unready(&mut self, node: usize, now: Duration) {
        self.unready_at.insert(node, now);
    }

    /// Records that a publish through a node was confirmed, or did not have to be.
    pub(crate) fn record_confirm(&mut self, node: usize, shard: ShardId, now: Duration) {
        self.served_at.insert((node, shard), now);
        self.path_delays.remove(&(node, shard));
    }

    /// Records which shards a node reports as running.
    pub(crate) fn record_running(&mut self, node: usize, shards: BTreeSet<ShardId>) {
        self.reported_running.insert(node, shards);
    }

    /// Checks all shards. Call it periodically.
    pub(crate) fn check(
        &mut self,
        running: &[(usize, Arc<Node>)],
        conditions: &Conditions,
        now: Duration,
    ) -> Result<(), String> {
        let tables = running
            .iter()
            .map(|(_, node)| node.metadata().table().read());
        let has_joining_node = running
            .iter()
            .any(|(_, node)| !node.metadata().table().has_served_level());
        let newest = tables.max_by_key(|table| table.index());
        let shards: Vec<ShardId> = newest.map_or(Vec::new(), |t| t.active_shards().collect());
        let known = shards.iter().filter_map(|shard| self.shards.get(shard));
        let voter_sets = known.flat_map(|progress| &progress.membership.1);
        let conditions = &conditions.in_cluster(
            has_joining_node,
            voter_sets.map(Vec::len).min().unwrap_or(0),
        );
        let hosts = running
            .iter()
            .map(|(host, node)| (*host, PathDelay::of(node, running, conditions)));
        let hosts = Vec::from_iter(hosts);
        for shard in shards {
            // A node that waits for the rollback check may not vote yet.
            let participating = running.iter().filter(|(_, node)| {
                node.metadata().rollback_status() == RollbackStatus::Participating
            });
            let replicas = participating.filter_map(|(host, node)| {
                let (host, id, status) = (*host, node.id(), node.shard_status(shard)?);
                Some(Replica { host, id, status })
            });
            self.check_shard(
                shard,
                &replicas.collect::<Vec<_>>(),
                &hosts,
                conditions,
                now,
            )?;
        }
        Ok(())
    }

    /// `hosts` are the running nodes, each with the delay of its path to the slow node.
    fn check_shard(
        &mut self,
        shard: ShardId,
        replicas: &[Replica],
        hosts: &[(usize, PathDelay)],
        conditions: &Conditions,
        now: Duration,
    ) -> Result<(), String> {
        let deadline = |since: Duration| since.max(conditions.since) + TIMEOUT;
        let progress = self.shards.entry(shard).or_insert_with(|| ShardProgress {
            committed_at: now,
            ..ShardProgress::default()
        });
        let can_work = progress.observe(replicas, conditions, now);
        if now > deadline(progress.committed_at) {
            return Err(format!(
                "shard {} has a connected majority, but has committed nothing since {:?}",
                shard.0, progress.committed_at
            ));
        }
        // A shard whose quorum needs the slow node does run, but may take any time to confirm.
        let has_slow_replica = replicas.iter().any(|r| conditions.is_slow(r.host));
        // Clients can send a slow leader more than its path carries, and a probe then waits behind them.
        let leaders = replicas.iter().filter(|r| r.status.leading.is_some());
        let leader = leaders.max_by_key(|r| r.status.leading).map(|r| r.host);
        let has_slow_leader = leader.is_some_and(|host| conditions.is_slow(host));
        let from_leader = hosts.iter().find(|(host, _)| Some(*host) == leader);
        let from_leader = from_leader.map_or(PathDelay::default(), |(_, delay)| *delay);
        for (host, to_slow_node) in hosts {
            let reported = self.reported_running.get(host);
            let is_reported = reported.is_some_and(|running| running.contains(&shard));
            let served_at = self.served_at.entry((*host, shard)).or_insert(now);
            let delay = self.path_delays.entry((*host, shard)).or_default();
            if conditions.may_stall || !(can_work || (is_reported && !has_slow_replica)) {
                (*served_at, *delay) = (now, Duration::ZERO);
            } else if has_slow_leader {
                *delay = (*delay).max(to_slow_node.all);
            } else if conditions.is_slow(*host) {
                *delay = (*delay).max(from_leader.deliveries);
            }
            let since = (*served_at).max(self.unready_at.get(host).copied().unwrap_or_default());
            if now > deadline(since) + *delay {
                let state = if can_work {
                    "has a connected majority"
                } else {
                    "is reported as running"
                };
                return Err(format!(
                    "{} reports ready and shard {} {state}, but no publish was confirmed since {since:?}",
                    node_name(*host),
                    shard.0
                ));
            }
        }
        Ok(())
    }
}

impl ShardProgress {
    /// Records the state of the replicas, and returns whether the shard can work.
    fn observe(&mut self, replicas: &[Replica], conditions: &Conditions, now: Duration) -> bool {
        let leader = replicas
            .iter()
            .filter(|replica| replica.status.leading >= Some(self.membership.0))
            .max_by_key(|replica| replica.status.leading);
        if let Some(Replica { status, .. }) = leader {
            self.membership = (status.term, status.voter_sets.clone());
        }
        let reaches_majority = |replica: &Replica| {
            let is_reached = |id: &&NodeId| {
                let voter = replicas.iter().find(|other| other.id == **id);
                voter.is_some_and(|voter| conditions.connects(replica.host, voter.host))
            };
            // A replica with a longer log refuses its vote, and may be in a joint configuration.
            let ahead = replicas.iter().filter(|other| {
                other.status.last_log > replica.status.last_log && is_reached(&&other.id)
            });
            let logged = ahead.chain([replica]).flat_map(|r| &r.status.voter_sets);
            let mut sets = self.membership.1.iter().chain(logged);
            replica.status.voters.contains(&replica.id)
                && sets.all(|set| set.iter().filter(is_reached).count() * 2 > set.len())
        };
        let can_work = !conditions.may_stall && replicas.iter().any(reaches_majority);
        let committing = leader
            .filter(|leader| reaches_majority(leader) || conditions.is_slow(leader.host))
            .filter(|leader| leader.status.committed >= self.awaited);
        if !can_work || committing.is_some() {
            self.awaited = committing.and_then(|leader| leader.status.last_log);
            self.committed_at = now;
        } else if leader.is_none() {
            // The next leader's log may be shorter.
            self.awaited = None;
        }
        can_work
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::{Fault, FaultKind};

    const SHARD: ShardId = ShardId(0);

    /// Returns one of three voters. Host 0 leads, and has committed its whole log.
    fn replica(host: usize) -> Replica {
        let voters = Vec::from([0, 1, 2].map(NodeId));
        Replica {
            host,
            id: voters[host],
            status: ShardStatus {
                shard: SHARD,
                leader: Some(voters[0]),
                leading: (host == 0).then_some(1),
                term: 1,
                last_log: Some(5),
                last_log_before: None,
                committed: Some(5),
                applied: Some(5),
                checkpointed: None,
                purged: None,
                voter_sets: vec![voters.clone()],
                voters,
                learners: Vec::new(),
                changing: false,
                replicas: Vec::new(),
                failure: None,
            },
        }
    }

    /// Checks a shard that host 0 reports as running, and that confirms nothing during a fault of host 1.
    fn check_without_confirms(kind: FaultKind, running: usize) -> Result<(), String> {
        let fault = Fault {
            at: Duration::ZERO,
            duration: TIMEOUT * 2,
            kind,
            node: 1,
            other: 1,
            parameter: 0,
        };
        let conditions = Conditions::of(&[fault], 3, fault.at);
        let replicas = Vec::from_iter((0..running).map(replica));
        let mut availability = Availability::default();
        availability.record_running(0, [SHARD].into());
        let (all, deliveries) = (TIMEOUT * 2, TIMEOUT * 2);
        let hosts = [(0, PathDelay { all, deliveries })];
        [fault.at, fault.duration].into_iter().try_for_each(|now| {
            availability.check_shard(SHARD, &replicas, &hosts, &conditions, now)
        })
    }

    #[test]
    fn full_disk_excuses_only_small_shards_and_joining_nodes() {
        let fault = Fault {
            at: Duration::ZERO,
            duration: TIMEOUT,
            kind: FaultKind::FullDisk,
            node: 1,
            other: 1,
            parameter: 1,
        };
        let conditions = Conditions::of(&[fault], 3, fault.at);
        let may_stall = [(false, 3), (false, 2), (true, 3)]
            .map(|(is_joining, voters)| conditions.in_cluster(is_joining, voters).may_stall);
        assert_eq!(may_stall, [false, true, true]);
    }

    fn lag_of(node: usize) -> Conditions {
        let fault = Fault {
            at: Duration::ZERO,
            duration: TIMEOUT * 2,
            kind: FaultKind::Lag,
            node,
            other: node,
            parameter: 0,
        };
        Conditions::of(&[fault], 3, fault.at)
    }

    /// Returns whether host 1 may go without a confirm for twice the timeout, while `slow` lags and
    /// the path from `from` to it has this delay.
    fn is_excused(slow: usize, from: usize, all: Duration, deliveries: Duration) -> bool {
        let conditions = lag_of(slow);
        let replicas = Vec::from_iter((0..3).map(replica));
        let mut hosts = [0, 1, 2].map(|host| (host, PathDelay::default()));
        hosts[from].1 = PathDelay { all, deliveries };
        let mut availability = Availability::default();
        [Duration::ZERO, TIMEOUT * 2].into_iter().all(|now| {
            availability.record_confirm(0, SHARD, now);
            availability.record_confirm(2, SHARD, now);
            let verdict = availability.check_shard(SHARD, &replicas, &hosts, &conditions, now);
            verdict.is_ok()
        })
    }

    #[test]
    fn slow_leader_may_confirm_only_as_late_as_the_queued_bytes_explain() {
        assert!(is_excused(0, 1, TIMEOUT, Duration::ZERO));
        assert!(!is_excused(0, 1, TIMEOUT / 2, TIMEOUT));
    }

    #[test]
    fn slow_node_may_get_a_confirm_only_as_late_as_the_leaders_deliveries_explain() {
        assert!(is_excused(1, 0, TIMEOUT, TIMEOUT));
        assert!(!is_excused(1, 0, TIMEOUT * 2, TIMEOUT / 2), "replication");
        assert!(!is_excused(1, 2, TIMEOUT, TIMEOUT), "another node's path");
        assert!(!is_excused(2, 0, TIMEOUT, TIMEOUT), "another node is slow");
    }

    #[test]
    fn confirm_ends_the_allowance_for_a_slow_path() {
        let (conditions, replicas) = (lag_of(1), Vec::from_iter((0..3).map(replica)));
        let mut availability = Availability::default();
        let mut check = |now, deliveries, confirmed: &[usize]| {
            for host in confirmed {
                availability.record_confirm(*host, SHARD, now);
            }
            let all = deliveries;
            let hosts = [
                (0, PathDelay { all, deliveries }),
                (1, PathDelay::default()),
            ];
            availability.check_shard(SHARD, &replicas, &hosts, &conditions, now)
        };
        assert_eq!(check(Duration::ZERO, TIMEOUT * 2, &[]), Ok(()));
        assert_eq!(check(TIMEOUT / 2, Duration::ZERO, &[0, 1]), Ok(()));
        assert!(check(TIMEOUT * 2, Duration::ZERO, &[0]).is_err());
    }

    #[test]
    fn running_shard_must_confirm_unless_its_quorum_needs_the_slow_node() {
        assert_eq!(check_without_confirms(FaultKind::Lag, 2), Ok(()));
        for (kind, running, reason) in [
            (FaultKind::Lag, 3, "has a connected majority"),
            (FaultKind::Partition, 2, "is reported as running"),
        ] {
            let verdict = check_without_confirms(kind, running);
            assert!(verdict.is_err_and(|text| text.contains(reason)), "{reason}");
        }
    }
}

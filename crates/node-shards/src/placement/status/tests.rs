//! Tests of the status model, on reports that the tests make up.

use super::loss::NotLost;
use super::report::{Condition, LeaderReport, NodeReport, ReplicaReport};
use super::shard::{Evidence, ReplicaState, ShardHealth, ShardRecord, ShardState};
use crate::placement::catch_up::awaited_shards;
use crate::placement::stop_turn::{StopIntent, delays_stop};
use warren_model::ring::{RecoveryEpoch, ShardRecovery};
use warren_model::{NodeId, ShardId};

fn ids(nodes: &[u64]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

/// Seven members that respond, and a shard without a leader.
struct Scene {
    record: ShardRecord,
    evidence: Evidence,
}

impl Scene {
    fn new(voters: &[u64]) -> Self {
        let members = (1..=7).map(NodeId);
        let report = |node| (node, NodeReport::default());
        let mut scene = Self {
            record: ShardRecord {
                id: ShardId(0),
                placed: ids(voters),
                announced: None,
                recovery: ShardRecovery::default(),
            },
            evidence: Evidence {
                members: members.clone().map(|node| (node, true)).collect(),
                is_table_current: true,
                reports: members.map(report).collect(),
            },
        };
        for voter in voters {
            *scene.replica(*voter) = ReplicaReport {
                term: 4,
                log_end: Some((4, 100)),
                is_complete: true,
                voter_sets: vec![voters.to_vec()],
                ..ReplicaReport::default()
            };
        }
        scene
    }

    fn node(&mut self, node: u64) -> &mut NodeReport {
        self.evidence.reports.get_mut(&NodeId(node)).unwrap()
    }

    fn replica(&mut self, node: u64) -> &mut ReplicaReport {
        self.node(node).replicas.entry(0).or_default()
    }

    fn lead(&mut self, leader: u64, responding: &[u64]) {
        self.replica(leader).leading = Some(LeaderReport {
            has_lease: true,
            responding: responding.iter().copied().collect(),
            caught_up: responding.iter().copied().collect(),
        });
    }

    fn cut_off(&mut self, node: u64) {
        self.evidence.reports.remove(&NodeId(node));
    }

    fn mark_down(&mut self, node: u64) {
        self.cut_off(node);
        self.evidence.members.insert(NodeId(node), false);
    }

    /// Forgets `node`, and places an empty replica on `by` instead.
    fn replace(&mut self, node: u64, by: u64) {
        self.cut_off(node);
        self.evidence.members.remove(&NodeId(node));
        self.record.placed.retain(|placed| placed.0 != node);
        self.record.placed.push(NodeId(by));
        self.replica(by);
    }

    fn health(&self) -> ShardHealth {
        ShardHealth::new(&self.record, &self.evidence)
    }

    fn survivors(&self) -> (Vec<u64>, bool) {
        let remains = self.health().loss.unwrap();
        let nodes = remains.survivors.iter().map(|(node, _)| node.0);
        (nodes.collect(), remains.is_complete)
    }
}

/// Returns a shard whose leader, node 1, is the only one of three voters that remains.
fn lost_two_of_three() -> Scene {
    let mut scene = Scene::new(&[1, 2, 3]);
    scene.lead(1, &[1]);
    scene.replica(1).leading.as_mut().unwrap().has_lease = false;
    scene.replace(2, 4);
    scene.replace(3, 5);
    scene
}

#[test]
fn shard_on_replaced_disks_has_no_quorum_although_its_placement_is_up() {
    let scene = lost_two_of_three();
    let health = scene.health();
    assert_eq!((health.state, health.leader), (ShardState::NoQuorum, None));
    let states = [1, 2, 4].map(|node| health.replica(NodeId(node)).unwrap().name());
    assert_eq!(states, ["current", "lost", "empty"]);
    assert_eq!(scene.survivors(), (vec![1], false));
    assert!(health.depends_on(NodeId(1)) && !health.depends_on(NodeId(7)));
}

#[test]
fn leaving_node_does_not_count_for_other_replicas() {
    let mut scene = Scene::new(&[1, 2, 3]);
    scene.lead(1, &[1, 2, 3]);
    scene.node(3).stop_intent = StopIntent::Waiting;
    assert!(!scene.health().depends_on(NodeId(1)));
    scene.node(3).stop_intent = StopIntent::Leaving;
    let needed = [1, 2, 3, 7].map(|node| scene.health().depends_on(NodeId(node)));
    assert_eq!(needed, [true, true, false, false]);
}

#[test]
fn replica_that_lacks_one_entry_delays_other_stops() {
    let mut scene = Scene::new(&[1, 2, 3]);
    scene.lead(1, &[1, 2, 3]);
    scene.replica(3).log_end = Some((4, 99));
    let mut health = scene.health();
    assert!(health.require_log_end(health.leader_log_end().unwrap()));
    let nodes = [1, 3, 7].map(NodeId);
    assert_eq!(
        nodes.map(|node| delays_stop(&health, node)),
        [true, false, false]
    );
    assert_eq!(
        nodes.map(|node| health.is_behind(node)),
        [false, true, false].map(Some)
    );
}

#[test]
fn new_replica_delays_readiness_unless_every_node_receives_one() {
    let moving = [[2, 3, 4], [1, 3, 4], [1, 2, 4]].map(|voters| {
        let mut scene = Scene::new(&voters);
        scene.lead(voters[0], &voters);
        scene.record.placed = [1, 2, 3].map(NodeId).to_vec();
        scene.health()
    });
    let verdicts = |shards| -> Vec<_> {
        let awaited = awaited_shards(shards, NodeId(1));
        awaited.map(|shard| shard.is_behind(NodeId(1))).collect()
    };
    assert_eq!(verdicts(&moving[..2]), [Some(true), Some(false)]);
    assert_eq!(verdicts(&moving[..]), [Some(false), Some(false)]);
}

#[test]
fn shard_without_redundancy_delays_no_stop() {
    for voters in [&[1][..], &[1, 2]] {
        let mut scene = Scene::new(voters);
        scene.lead(1, voters);
        let health = scene.health();
        assert!(health.depends_on(NodeId(1)) && !delays_stop(&health, NodeId(1)));
    }
}

#[test]
fn cluster_is_not_stopping_while_unreachable_node_has_link() {
    let mut scene = Scene::new(&[1, 2, 3]);
    for node in 1..=6 {
        scene.node(node).stop_intent = StopIntent::Waiting;
    }
    assert!(!scene.evidence.are_all_stopping());
    scene.cut_off(7);
    assert!(scene.evidence.are_all_stopping());
    scene.node(2).linked.insert(7);
    assert!(!scene.evidence.are_all_stopping());
}

#[test]
fn only_replicas_that_respond_to_the_leader_count() {
    let mut scene = Scene::new(&[1, 2, 3]);
    scene.lead(1, &[1, 2, 3]);
    assert_eq!(scene.health().state, ShardState::Running);
    assert!((1..=7).all(|node| !scene.health().depends_on(NodeId(node))));
    scene.lead(1, &[1, 2]);
    let health = scene.health();
    assert_eq!(health.state, ShardState::Degraded);
    assert_eq!(health.replica(NodeId(3)), Some(ReplicaState::Stalled));
    let needed = [1, 2, 3].map(|node| health.depends_on(NodeId(node)));
    assert_eq!(needed, [true, true, false]);
    scene.lead(1, &[1]);
    let health = scene.health();
    assert_eq!((health.state, health.leader), (ShardState::NoQuorum, None));
    assert_eq!(health.loss, Err(NotLost::HasLeader(NodeId(1))));
    scene.lead(1, &[2, 3]);
    assert_eq!(scene.health().state, ShardState::NoLeader);
}

#[test]
fn deposed_leader_is_not_named() {
    let mut scene = Scene::new(&[1, 2, 3]);
    scene.lead(1, &[1, 2, 3]);
    (scene.replica(2).term, scene.replica(3).term) = (5, 5);
    assert_eq!(scene.health().state, ShardState::NoLeader);
    scene.lead(3, &[2, 3]);
    assert_eq!(scene.health().leader, Some(NodeId(3)));
}

#[test]
fn voters_that_only_the_leader_reaches_count_while_it_has_its_lease() {
    let mut scene = Scene::new(&[1, 2, 3]);
    scene.lead(1, &[1, 2, 3]);
    scene.cut_off(2);
    scene.cut_off(3);
    assert_eq!(scene.health().state, ShardState::Degraded);
    scene.replica(1).leading.as_mut().unwrap().has_lease = false;
    assert_eq!(scene.health().state, ShardState::NoQuorum);
}

#[test]
fn shard_with_fewer_voters_than_placed_is_degraded() {
    let mut scene = Scene::new(&[1]);
    scene.lead(1, &[1]);
    scene.record.placed = ids(&[1, 2, 3]);
    let health = scene.health();
    assert_eq!(
        (health.state, health.working_voters()),
        (ShardState::Degraded, 1)
    );
    assert!(health.depends_on(NodeId(1)));
}

#[test]
fn leader_behind_a_broken_link_is_not_a_loss() {
    let mut scene = Scene::new(&[1, 2, 3]);
    scene.cut_off(3);
    scene.replica(2).live_leader = Some(3);
    scene.node(2).linked.insert(3);
    let health = scene.health();
    assert_eq!(health.state, ShardState::Unreachable);
    assert_eq!(health.loss, Err(NotLost::HasLeader(NodeId(3))));
}

#[test]
fn shard_is_not_lost_while_a_node_is_unaccounted_for() {
    let refusal = |change: fn(&mut Scene)| {
        let mut scene = lost_two_of_three();
        change(&mut scene);
        scene.health().loss.err()
    };
    let unreported = |node| Some(NotLost::Unreported(ids(&[node])));
    assert_eq!(refusal(|scene| scene.cut_off(7)), unreported(7));
    assert_eq!(
        refusal(|scene| scene.node(7).is_starting = true),
        unreported(7)
    );
    assert_eq!(
        refusal(|scene| scene.node(6).linked = [2].into()),
        unreported(2)
    );
    assert_eq!(
        refusal(|scene| scene.mark_down(4)),
        Some(NotLost::Down(ids(&[4])))
    );
    assert_eq!(
        refusal(|scene| scene.mark_down(2)),
        Some(NotLost::Down(ids(&[2])))
    );
    assert_eq!(
        refusal(|scene| scene.evidence.is_table_current = false),
        Some(NotLost::Down(ids(&[2, 3])))
    );
    assert_eq!(
        refusal(|scene| scene.replica(1).condition = Condition::Failed),
        Some(NotLost::Failed(ids(&[1])))
    );
    assert_eq!(
        refusal(|scene| scene.replica(1).condition = Condition::Corrupt),
        None
    );
}

#[test]
fn any_node_that_is_down_may_hold_a_replica_unless_every_quorum_included_a_survivor() {
    let mut scene = lost_two_of_three();
    scene.mark_down(7);
    assert_eq!(scene.health().loss, Err(NotLost::Down(ids(&[7]))));

    let mut pair = Scene::new(&[1, 2]);
    pair.replace(2, 3);
    pair.mark_down(7);
    assert_eq!(pair.survivors(), (vec![1], true));
}

#[test]
fn node_is_needed_by_its_voters_and_not_by_the_placement() {
    let mut scene = Scene::new(&[1, 2]);
    scene.lead(1, &[1, 2]);
    // Node 2 has just stopped, so the leader still has its lease.
    scene.mark_down(2);
    scene.mark_down(7);
    scene.record.placed = ids(&[1, 7]);
    let needed = |scene: &Scene| [2, 7].map(|node| scene.health().may_need(NodeId(node)));
    assert_eq!(needed(&scene), [true, false]);
    scene.replica(1).leading = None;
    assert_eq!(needed(&scene), [true, true]);
}

#[test]
fn sole_replica_is_given_up_only_once_no_node_reaches_it() {
    let mut scene = Scene::new(&[3]);
    scene.mark_down(3);
    assert_eq!(
        scene.health().loss,
        Err(NotLost::SoleReplicaDown(NodeId(3)))
    );
    scene.node(1).linked.insert(3);
    assert_eq!(scene.health().loss, Err(NotLost::Unreported(ids(&[3]))));
    scene.node(1).linked.clear();
    scene.replace(3, 4);
    assert_eq!(scene.survivors(), (vec![], false));
}

#[test]
fn shard_placed_away_from_a_node_that_is_down_is_not_lost() {
    let mut scene = Scene::new(&[3]);
    scene.replace(3, 4);
    scene.mark_down(3);
    assert_eq!(scene.health().loss, Err(NotLost::Down(ids(&[3]))));
}

#[test]
fn membership_of_a_partly_refilled_replica_is_not_trusted() {
    // Node 2 was removed long ago, and node 1 has not been refilled up to that change.
    let mut scene = Scene::new(&[1, 2]);
    scene.replica(1).log_end = Some((4, 101));
    scene.replica(1).is_complete = false;
    assert_eq!(scene.survivors(), (vec![1, 2], false));
    scene.mark_down(7);
    assert_eq!(scene.health().loss, Err(NotLost::Down(ids(&[7]))));
}

#[test]
fn survivor_that_cannot_begin_is_skipped_only_if_corrupt() {
    let mut scene = Scene::new(&[1, 2, 3]);
    scene.record.recovery = ShardRecovery {
        epoch: RecoveryEpoch(1),
        survivor: Some(NodeId(1)),
    };
    scene.replica(1).condition = Condition::Failed;
    assert_eq!(scene.health().loss, Err(NotLost::Failed(ids(&[1]))));
    scene.replica(1).condition = Condition::Corrupt;
    assert_eq!(scene.survivors(), (vec![2, 3], false));
}

#[test]
fn election_is_possible_under_any_replicas_membership() {
    // Node 1 alone has the entry that makes the lost nodes voters, so node 2 or 3 can win.
    let mut scene = Scene::new(&[1, 2, 3]);
    scene.replica(1).log_end = Some((4, 101));
    scene.replica(1).voter_sets.push(vec![1, 8, 9]);
    assert_eq!(scene.health().loss, Err(NotLost::CanElect));
    *scene.replica(2) = scene.replica(1).clone();
    assert_eq!(scene.survivors(), (vec![1, 2, 3], false));
}

#[test]
fn partly_refilled_replica_cannot_elect_itself() {
    let mut scene = Scene::new(&[1]);
    assert_eq!(scene.health().state, ShardState::NoLeader);
    scene.replica(1).is_complete = false;
    assert_eq!(scene.survivors(), (vec![1], false));
}

#[test]
fn survivors_are_ranked_by_term_before_length() {
    let mut scene = Scene::new(&[1, 2, 3, 4, 5]);
    [3, 4, 5]
        .into_iter()
        .for_each(|node| scene.replace(node, 6));
    (scene.replica(1).log_end, scene.replica(2).log_end) = (Some((3, 900)), Some((4, 100)));
    assert_eq!(scene.survivors(), (vec![2, 1], false));

    let mut pair = Scene::new(&[1, 2]);
    pair.replace(2, 3);
    assert_eq!(
        pair.survivors(),
        (vec![1], true),
        "every commit needed node 1"
    );
}

#[test]
fn superseded_group_is_ignored_until_the_survivor_is_lost_too() {
    let mut scene = Scene::new(&[1, 2, 3]);
    scene.lead(2, &[2, 3]);
    scene.record.recovery = ShardRecovery {
        epoch: RecoveryEpoch(1),
        survivor: Some(NodeId(1)),
    };
    assert_eq!(scene.health().loss, Err(NotLost::CanElect));
    scene.replace(1, 4);
    assert_eq!(scene.survivors(), (vec![2, 3], false));
}

#[test]
fn stalled_thread_counts_as_not_responding_although_its_heartbeats_continue() {
    for (voters, stalled, state) in [
        (&[1, 2][..], 1, ShardState::NoQuorum),
        (&[1, 2], 2, ShardState::NoQuorum),
        (&[1, 2, 3], 2, ShardState::Degraded),
        (&[1, 2, 3], 1, ShardState::NoLeader),
    ] {
        let mut scene = Scene::new(voters);
        scene.lead(1, voters);
        scene.replica(stalled).is_stalled = true;
        let health = scene.health();
        assert_eq!(health.state, state, "node {stalled} of {voters:?}");
        assert!(health.loss.is_err());
    }
}

#[test]
fn stale_replica_is_not_recommended_over_rolled_back_ones_with_longer_logs() {
    let mut scene = Scene::new(&[1, 2, 3]);
    scene.node(1).is_rolled_back = true;
    scene.node(2).is_rolled_back = true;
    scene.replica(3).log_end = Some((4, 1));
    assert_eq!(scene.health().loss, Err(NotLost::RolledBack(ids(&[1, 2]))));
    scene.replica(3).log_end = Some((4, 101));
    assert_eq!(scene.survivors(), (vec![3], false));
}

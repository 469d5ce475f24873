//! Tests of nodes that lag behind the leader's log, or are silent.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use warren_model::Command;

use super::cluster::{MetadataCluster, TIMEOUT, declare_ok, eventually};
use super::net::hello;
use crate::metadata::config::Config;

#[derive(PartialEq, Eq, Debug)]
enum Mark {
    Up,
    Lagging,
    Silent,
    Down,
}

struct Scenario {
    world: MetadataCluster,
    leader: String,
    follower: String,
}

impl Scenario {
    async fn new(adjust: fn(&mut Config)) -> Self {
        let world = MetadataCluster::adjusted_cluster(&["a", "b", "c"], adjust).await;
        let leader = world.leader().await;
        let follower = world.names().into_iter().find(|name| *name != leader);
        Self {
            follower: follower.unwrap(),
            world,
            leader,
        }
    }

    /// Starts a cluster, and commits a large entry that does not reach the follower.
    async fn lagging(adjust: fn(&mut Config)) -> Self {
        let scenario = Self::new(adjust).await;
        let world = &scenario.world;
        for name in world.names() {
            world
                .net
                .drop_entries(world.id(&name), world.id(&scenario.follower));
        }
        let proposed = world.at(&scenario.leader).propose(large_command(), TIMEOUT);
        proposed.await.unwrap();
        scenario
    }

    fn mark(&self) -> Mark {
        let node = self.world.id(&self.follower);
        let table = self.world.at(&self.leader).table().read();
        match (table.node(node).unwrap().up, table.is_lagging(node)) {
            (true, false) => Mark::Up,
            (_, true) => Mark::Lagging,
            (false, false) if table.is_silent(node) => Mark::Silent,
            (false, false) => Mark::Down,
        }
    }

    async fn mark_after(&self, millis: u64) -> Mark {
        sleep(Duration::from_millis(millis)).await;
        self.mark()
    }

    /// Lets the follower send nothing but busy notices for ten seconds.
    async fn stall_follower(&self) {
        self.world.isolate(&self.follower);
        let notice = hello(self.world.id(&self.follower), &self.follower);
        for _ in 0..20 {
            sleep(Duration::from_millis(500)).await;
            self.world.at(&self.leader).on_peer_busy(&notice);
        }
    }

    /// Delays the next commit by 15 s. The leader keeps its quorum, and the follower its working disk.
    fn delay_commits(&self) {
        let others = self.world.nodes.iter();
        for (_, node) in others.filter(|(name, _)| **name != self.follower) {
            node.disk.set_sync_delay(Duration::from_secs(15));
        }
    }

    /// Asserts that the follower returns before its pending mark commits, and does not route until it
    /// is marked down.
    async fn assert_follower_returns_without_routing(&self) {
        let (leader, follower) = (self.world.at(&self.leader), self.world.at(&self.follower));
        let id = self.world.id(&self.follower);
        eventually("the node is in contact and has caught up", || {
            let member = leader.status().members.into_iter().find(|m| m.node == id)?;
            let is_in_contact = member.last_seen? < Duration::from_millis(100);
            (is_in_contact && follower.table().version() == leader.table().version()).then_some(())
        })
        .await;
        assert_ne!(self.mark_after(1000).await, Mark::Down, "the mark waits");
        eventually("the node is marked down", || {
            assert!(!follower.may_route(), "the node routes before its end");
            follower.is_marked_down().then_some(())
        })
        .await;
    }
}

fn large_command() -> Command {
    Command::DeleteGlobalParameter {
        name: "x".repeat(200_000),
    }
}

#[tokio::test(start_paused = true)]
async fn lagging_node_stays_up_without_delaying_changes() {
    let scenario = Scenario::lagging(|_| {}).await;
    let world = &scenario.world;
    assert_eq!(scenario.mark_after(1000).await, Mark::Up, "links may run");
    assert_eq!(scenario.mark_after(20_000).await, Mark::Lagging);
    assert!(!world.at(&scenario.follower).may_route());
    let started = Instant::now();
    declare_ok(world.at(&scenario.leader), "q").await;
    assert!(started.elapsed() < Duration::from_millis(100));

    world.net.stop_dropping_entries();
    eventually("the mark ends", || {
        (scenario.mark() == Mark::Up).then_some(())
    })
    .await;
    world.all_routable().await;
    world.assert_equal().await;
}

#[tokio::test(start_paused = true)]
async fn node_that_lags_for_too_long_is_marked_down() {
    let scenario = Scenario::lagging(|config| config.lag_max = Duration::from_secs(12)).await;
    assert_eq!(scenario.mark_after(9000).await, Mark::Lagging);
    assert_eq!(scenario.mark_after(3000).await, Mark::Down);
}

#[tokio::test(start_paused = true)]
async fn lagging_node_that_dies_is_marked_down_in_the_usual_time() {
    let mut scenario = Scenario::lagging(|_| {}).await;
    assert_eq!(scenario.mark_after(3000).await, Mark::Lagging);
    scenario.world.kill(&scenario.follower).await;
    assert_eq!(scenario.mark_after(3300).await, Mark::Silent);
    assert_eq!(scenario.mark_after(7100).await, Mark::Down);
}

#[tokio::test(start_paused = true)]
async fn busy_node_stays_up_until_its_notices_end() {
    let scenario = Scenario::new(|_| {}).await;
    scenario.stall_follower().await;
    assert_eq!(scenario.mark(), Mark::Lagging);
    assert_eq!(scenario.mark_after(3300).await, Mark::Silent);
    assert_eq!(scenario.mark_after(7100).await, Mark::Down);
}

#[tokio::test(start_paused = true)]
async fn node_gets_no_lease_while_its_mark_waits_to_commit() {
    let scenario = Scenario::new(|_| {}).await;
    let world = &scenario.world;
    for name in world.names() {
        world
            .net
            .drop_entries(world.id(&scenario.leader), world.id(&name));
    }
    let proposed = world
        .at(&scenario.leader)
        .propose(large_command(), Duration::from_secs(1));
    proposed.await.unwrap_err();
    scenario.stall_follower().await;
    world.net.heal();
    assert_eq!(scenario.mark_after(8000).await, Mark::Up);
    assert!(world.at(&scenario.leader).may_route());
    assert!(!world.at(&scenario.follower).may_route());

    world.net.stop_dropping_entries();
    world.all_routable().await;
}

#[tokio::test(start_paused = true)]
async fn returning_node_gets_no_lease_while_it_is_being_marked_down() {
    let mut scenario = Scenario::new(|config| config.grace_period = Duration::ZERO).await;
    scenario.world.isolate(&scenario.follower);
    sleep(Duration::from_secs(2)).await;
    scenario.delay_commits();
    sleep(Duration::from_secs(2)).await;
    scenario.world.net.heal();
    scenario.assert_follower_returns_without_routing().await;

    for node in scenario.world.nodes.values() {
        node.disk.set_sync_delay(Duration::ZERO);
    }
    scenario.world.revive().await;
}

#[tokio::test(start_paused = true)]
async fn node_that_catches_up_gets_no_lease_while_it_is_being_marked_down() {
    let scenario = Scenario::lagging(|config| config.lag_max = Duration::from_secs(12)).await;
    assert_eq!(scenario.mark_after(9000).await, Mark::Lagging);
    scenario.delay_commits();
    assert_eq!(scenario.mark_after(3000).await, Mark::Lagging);
    scenario.world.net.stop_dropping_entries();
    scenario.assert_follower_returns_without_routing().await;
}

#[tokio::test(start_paused = true)]
async fn silent_node_resumes_its_incarnation_and_routes_once_it_has_caught_up() {
    let scenario = Scenario::new(|config| config.grace_period = Duration::from_secs(30)).await;
    let world = &scenario.world;
    world.isolate(&scenario.follower);
    assert_eq!(scenario.mark_after(25_000).await, Mark::Silent);
    declare_ok(world.at(&scenario.leader), "missed").await;
    world.net.heal();
    assert!(world.at(&scenario.follower).wait_routable(TIMEOUT).await);
    assert!(super::cluster::has_queue(
        world.at(&scenario.follower),
        "missed"
    ));
    assert_eq!(scenario.mark(), Mark::Up);
}

#[tokio::test(start_paused = true)]
async fn time_without_a_quorum_does_not_count_as_silence() {
    // In the second case, the limit passes before the leader notices the outage.
    for silent_ms in [0, 2400] {
        let scenario = Scenario::new(|config| config.grace_period = Duration::ZERO).await;
        let world = &scenario.world;
        world.isolate(&scenario.follower);
        sleep(Duration::from_millis(silent_ms)).await;
        world.isolate(&scenario.leader);
        sleep(Duration::from_secs(20)).await;
        world.net.heal();
        world.isolate(&scenario.follower);
        assert_eq!(scenario.mark_after(2000).await, Mark::Up);
        assert_eq!(scenario.mark_after(4000).await, Mark::Down);
    }
}

//! The task that reads the peers' clocks, updates this node's [`ClusterClock`], and logs clocks
//! that disagree.
//!
//! Cost: one small request to each peer per second.

use super::agreement::{PeerReading, Round, TOLERANCE_MS};
use super::recorded::TimeRecord;
use super::steps::{ClockSteps, NodeSteps};
use super::{ClockReport, ClusterClock, signed};
use crate::cluster::Cluster;
use crate::cluster::rpc::AdminRequest;
use futures::future::join_all;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_storage::LogStore;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval until the clock has settled.
const STARTUP_INTERVAL: Duration = Duration::from_millis(100);
/// A slower response would be too imprecise.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a starting node that has reached a quorum waits for the clocks of the other members.
const STARTUP_GRACE: Duration = Duration::from_secs(1);

/// The task's state between rounds.
#[derive(Default)]
struct Comparison {
    /// Since when the node has been in contact with a quorum.
    quorum_since: Option<Instant>,
    has_warned: bool,
}

/// Compares clocks until the node stops, and records the agreed time in `log`.
pub async fn compare_clocks(cluster: Weak<Cluster>, log: Arc<dyn LogStore>) {
    let mut comparison = Comparison::default();
    while let Some(cluster) = cluster.upgrade() {
        if cluster.local.is_stopping() {
            return;
        }
        let (clock, earlier_steps) = (&cluster.clock, cluster.clock.steps());
        comparison.run_round(&cluster).await;
        comparison.log_disagreement(clock);
        let (time_ms, steps) = (clock.now_ms(), clock.steps());
        let is_due = clock.status().has_majority && clock.recorded.is_due(time_ms);
        if is_due || steps != earlier_steps {
            let index = cluster.metadata().table().read().index();
            clock
                .recorded
                .update(&*log, TimeRecord { time_ms, index }, &steps);
        }
        if cluster.clock.is_settled() {
            let pause = cluster.local.schedule.sleep_aligned(INTERVAL);
            drop(cluster);
            pause.await;
        } else {
            let _ = tokio::time::timeout(STARTUP_INTERVAL, cluster.clock.wakeup.notified()).await;
        }
    }
}

impl Comparison {
    async fn run_round(&mut self, cluster: &Cluster) {
        let links = cluster.links();
        let responses =
            join_all(links.iter().map(|link| read_peer(cluster, link.hello.node))).await;
        let (peers, steps): (Vec<_>, Vec<_>) = responses.iter().flatten().cloned().unzip();

        // Count names, because a replacement shares its name with the node that it replaces. The
        // Raft membership is used because the table may be stale after a crash.
        let status = cluster.metadata().status();
        let names = status
            .members
            .iter()
            .map(|member| &member.name)
            .chain(links.iter().map(|link| &link.hello.name))
            .chain([&status.name]);
        let members = (!status.members.is_empty()).then(|| names.collect::<BTreeSet<_>>().len());
        let reached = links.len() + 1;
        let has_quorum = status.has_lease || members.is_some_and(|count| reached * 2 > count);
        self.quorum_since = has_quorum.then(|| self.quorum_since.unwrap_or_else(Instant::now));
        let has_all = members == Some(reached) && peers.len() == responses.len();
        let has_waited = self
            .quorum_since
            .is_some_and(|since| since.elapsed() >= STARTUP_GRACE);

        let clock = &cluster.clock;
        let monotonic_ms = clock.monotonic_ms();
        let round = Round {
            monotonic_ms,
            wall_offset_ms: signed((clock.wall_clock_ms)()) - monotonic_ms,
            recorded: clock.recorded.get(),
            peers: &peers,
            members,
            is_final: has_all || has_waited,
        };
        update(clock, &round, steps);
    }

    fn log_disagreement(&mut self, clock: &ClusterClock) {
        let status = clock.status();
        if !clock.is_settled() || status.disagrees() == self.has_warned {
            return;
        }
        self.has_warned = status.disagrees();
        if self.has_warned {
            tracing::warn!(
                offset_ms = status.offset_ms,
                has_majority = status.has_majority,
                "the wall clock disagrees with the cluster's time and is ignored; synchronize the clocks of all nodes"
            );
        } else {
            tracing::info!("the wall clock agrees with the cluster's time again");
        }
    }
}

async fn read_peer(cluster: &Cluster, peer: NodeId) -> Option<(PeerReading, ClockSteps)> {
    let sent_ms = cluster.clock.monotonic_ms();
    let until = Instant::now() + REQUEST_TIMEOUT;
    let report: ClockReport = cluster
        .admin_request(peer, &AdminRequest::Clock, until)
        .await?;
    let round_trip_ms = cluster.clock.monotonic_ms() - sent_ms;
    let reading = PeerReading {
        wall_offset_ms: signed(report.wall_ms) - sent_ms - round_trip_ms / 2,
        cluster_offset_ms: signed(report.cluster_ms) - sent_ms - round_trip_ms / 2,
        error_ms: round_trip_ms / 2 + 1,
        is_settled: report.is_settled,
        // Counted from the request, so that passing a confirmation on never makes it newer.
        confirmed_at_ms: report
            .confirmed_ago_ms
            .map(|ago_ms| sent_ms - signed(ago_ms)),
        recorded: report.recorded,
    };
    // The timeout does not cover a pause of this process after the response has arrived.
    (Instant::now() <= until).then_some((reading, report.steps))
}

/// Applies a round. `peer_steps` has the steps of each of its peers.
fn update(clock: &ClusterClock, round: &Round<'_>, peer_steps: Vec<ClockSteps>) {
    let mut steps = clock.steps.write();
    let before = *clock.estimate.read();
    let after = before.after(round);
    if after.is_settled {
        let time_ms = |offset_ms: i64| round.monotonic_ms + offset_ms;
        let own = NodeSteps {
            steps: steps.clone(),
            cluster_ms: before.is_settled.then(|| time_ms(before.offset_ms)),
            error_ms: 0,
            recorded: round.recorded,
        };
        let peers = round
            .peers
            .iter()
            .zip(peer_steps)
            .map(|(peer, steps)| NodeSteps {
                steps,
                cluster_ms: peer.is_settled.then(|| time_ms(peer.cluster_offset_ms)),
                error_ms: peer.error_ms,
                recorded: peer.recorded,
            });
        let nodes: Vec<_> = peers.chain([own]).collect();
        *steps = ClockSteps::after(&nodes, time_ms(after.offset_ms));
    }
    *clock.estimate.write() = after;
    drop(steps);
    if after.is_settled && !before.is_settled {
        clock.settled.send_replace(true);
    }
    let step_ms = after.offset_ms - before.offset_ms;
    if before.is_settled && step_ms.abs() > TOLERANCE_MS {
        tracing::warn!(
            step_ms,
            has_majority = after.has_majority,
            "the cluster's time has stepped"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    const START_MS: u64 = 1_800_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    thread_local! {
        static WALL_MS: Cell<u64> = const { Cell::new(START_MS) };
    }

    fn compare_alone(clock: &ClusterClock, members: usize) {
        let monotonic_ms = clock.monotonic_ms();
        let round = Round {
            monotonic_ms,
            wall_offset_ms: signed(WALL_MS.get()) - monotonic_ms,
            recorded: None,
            peers: &[],
            members: Some(members),
            is_final: false,
        };
        update(clock, &round, Vec::new());
    }

    #[tokio::test(start_paused = true)]
    async fn time_follows_the_monotonic_clock_until_a_step_is_confirmed() {
        let clock = ClusterClock::new(|| WALL_MS.get());
        tokio::time::advance(Duration::from_secs(5)).await;
        WALL_MS.set(START_MS + 5000 + HOUR_MS);
        compare_alone(&clock, 3);
        assert_eq!(clock.now_ms(), START_MS + 5000);
        assert_eq!(clock.status().offset_ms, signed(HOUR_MS));
        assert!(clock.status().disagrees() && !clock.is_settled());

        compare_alone(&clock, 1);
        assert_eq!(clock.now_ms(), WALL_MS.get());
        assert!(!clock.status().disagrees() && clock.is_settled());

        let queue_ms = WALL_MS.replace(START_MS);
        compare_alone(&clock, 1);
        assert_eq!(
            (clock.now_ms(), clock.queue_time_ms()),
            (START_MS, queue_ms)
        );
    }
}

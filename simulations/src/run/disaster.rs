//! The run in which a cluster loses its majority, and an operator forces a new one.
//!
//! 1. Clients fill queues. In most runs the node that will found the new cluster is isolated first.
//! 2. All nodes lose power. The founder recovers from its disk, and in a cluster of five also from
//!    that of a second survivor.
//! 3. A majority of the former members returns with its old data, and later restarts while the new
//!    cluster is unreachable.
//! 4. They rejoin with empty disks. The founder is then lost, and the queues are drained.

use super::{CHECKING_TIMEOUT, FORMING_TIMEOUT, Run};
use crate::client::{Client, ClientError, Event};
use crate::coverage::Subject;
use crate::faults::FaultKind;
use crate::invariants::{Digests, ForcedRecovery, Leaders};
use crate::message::MessageId;
use crate::options::{Options, node_name};
use crate::oracle::{Oracle, Phase};
use futures::future::{FutureExt as _, LocalBoxFuture};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const QUEUES: [&str; 6] = ["d.0", "d.1", "d.2", "d.3", "d.4", "d.5"];
const PUBLISH_INTERVAL: Duration = Duration::from_millis(40);
/// A publisher abandons its connection after this long without a response.
const PATIENCE: Duration = Duration::from_millis(500);
/// Long enough for a majority to elect a leader and route.
const ELECTION_TIME: Duration = Duration::from_secs(6);

impl Run<'_> {
    pub(super) fn run_disaster(&mut self) -> Option<()> {
        let mut rng = self.options.draws().stream("disaster");
        let mut nodes: Vec<usize> = (0..self.options.nodes).collect();
        nodes.shuffle(&mut rng);
        let (founder, former) = (nodes[0], &nodes[1..]);
        self.oracle.enter(Phase::Working);
        self.pass(self.options.work)?;
        self.lose_majority(founder, former, &mut rng)?;

        let survivors = &former[..self.options.nodes / 2 - 1];
        self.cluster
            .force_at_next_start(founder, survivors.to_vec());
        self.sim.bounce(node_name(founder));
        self.step_until(
            "serves-again",
            "the founder to route",
            FORMING_TIMEOUT,
            |run| run.oracle.routes(founder),
        )?;
        let (returning, emptied) = former.split_at(self.options.nodes / 2 + 1);
        self.restart(emptied, true);
        self.return_with_old_data(returning, &[&[founder], emptied].concat())?;

        self.restart(returning, true);
        self.oracle.enter(Phase::Healing);
        self.step_until(
            Leaders::NAME,
            "the replicas to spread",
            CHECKING_TIMEOUT,
            Self::has_settled,
        )?;
        self.step_until(
            Digests::NAME,
            "all routing tables to converge",
            CHECKING_TIMEOUT,
            Self::tables_are_equal,
        )?;
        self.oracle
            .record_disturbance(format_args!("{} is lost", node_name(founder)));
        self.kill(founder);
        self.oracle.enter(Phase::Checking);
        while !self.step()? {}
        Some(())
    }

    fn lose_majority(&mut self, founder: usize, former: &[usize], rng: &mut StdRng) -> Option<()> {
        let now = self.sim.elapsed();
        self.oracle.state().forced_recovery.contact_lost(now);
        for node in 0..self.options.nodes {
            // Leaders may change at any time from now on.
            self.oracle
                .node_faulted(node, now + Duration::from_secs(3600));
        }
        if rng.random_bool(0.7) {
            self.oracle
                .record_disturbance(format_args!("partition of {}", node_name(founder)));
            self.set_partition(&[founder], former, true);
            self.pass(Duration::from_millis(rng.random_range(500..3000)))?;
        }
        self.oracle.record_disturbance("power loss of all nodes");
        self.oracle.cover(Subject::Fault(FaultKind::PowerLossOfAll));
        for node in 0..self.options.nodes {
            let disk = self.cluster.disk(node);
            disk.crash(&mut |below| rng.random_range(0..below));
            self.kill(node);
        }
        self.set_partition(&[founder], former, false);
        // Let the publishers abandon their connections.
        self.pass(PATIENCE * 2)
    }

    fn return_with_old_data(&mut self, returning: &[usize], members: &[usize]) -> Option<()> {
        self.restart(returning, false);
        self.pass(Duration::from_secs(2))?;
        self.set_partition(returning, members, true);
        self.restart(returning, false);
        self.pass(ELECTION_TIME)?;
        self.set_partition(returning, members, false);
        Some(())
    }

    fn has_settled(&self) -> bool {
        let is_spread = |(_, node): &(usize, std::sync::Arc<warren_node::Node>)| {
            let shards = (0..self.options.shards).map(warren_model::ShardId);
            let mut led =
                shards.filter_map(|shard| node.shard_status(shard).filter(|s| s.leading.is_some()));
            led.all(|status| status.voters.len() == 3 && !status.changing)
                && node
                    .metadata()
                    .status()
                    .members
                    .iter()
                    .all(|member| member.voter)
        };
        self.is_periodic_check_due()
            && self.oracle.all_route(self.options.nodes)
            && self.leader_mismatch().is_none()
            && self.oracle.running().iter().all(is_spread)
    }

    /// Lets time pass, and restarts the nodes that exit to be restarted.
    pub(super) fn pass(&mut self, duration: Duration) -> Option<()> {
        let end = self.sim.elapsed() + duration;
        while self.sim.elapsed() < end {
            self.step()?;
            for node in self.cluster.take_pending_restarts() {
                self.sim.bounce(node_name(node));
            }
        }
        Some(())
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.oracle.node_killed(node);
        self.sim.crash(node_name(node));
    }

    fn restart(&mut self, nodes: &[usize], is_emptied: bool) {
        for &node in nodes {
            let disk = if is_emptied { "an empty" } else { "its old" };
            self.oracle
                .record_disturbance(format_args!("{} starts with {disk} disk", node_name(node)));
            self.kill(node);
            if is_emptied {
                self.cluster.replace_disk(node);
            }
            self.sim.bounce(node_name(node));
        }
    }

    fn set_partition(&mut self, one_side: &[usize], other_side: &[usize], is_cut: bool) {
        for (a, b) in one_side
            .iter()
            .flat_map(|a| other_side.iter().map(move |b| (*a, *b)))
        {
            match is_cut {
                true => self.sim.partition(node_name(a), node_name(b)),
                false => self.sim.repair(node_name(a), node_name(b)),
            }
        }
    }
}

/// Returns a publisher for each queue, and the final drain.
pub(super) fn clients(options: &Options, oracle: &Oracle) -> Vec<LocalBoxFuture<'static, ()>> {
    let nodes = options.nodes;
    let publisher = |(number, queue)| publish(oracle.clone(), queue, number, nodes).boxed_local();
    let publishers = QUEUES.into_iter().enumerate().map(publisher);
    publishers
        .chain([drain_all(oracle.clone(), nodes).boxed_local()])
        .collect()
}

/// Publishes to `queue` through each routing node in turn, until the final checks begin.
async fn publish(oracle: Oracle, queue: &'static str, mut node: usize, nodes: usize) {
    while oracle.phase() < Phase::Checking {
        node = (node + 1) % nodes;
        if oracle.phase() >= Phase::Working && oracle.routes(node) {
            // Any failure only causes a reconnect.
            let _ = publish_through(&oracle, queue, node).await;
        }
        sleep(PUBLISH_INTERVAL).await;
    }
    oracle.client_done();
}

async fn publish_through(oracle: &Oracle, queue: &str, node: usize) -> Option<()> {
    let open = async {
        let mut client = Client::connect(oracle, queue, node, 0, None).await?;
        client.declare_queue(queue, true, false).await?;
        client.confirm().await.map(|()| client)
    };
    let mut client = timeout(PATIENCE, open).await.ok()?.ok()?;
    while oracle.phase() < Phase::Checking {
        let id = client.next_id();
        let confirm = timeout(PATIENCE, client.publish_and_wait("", queue)).await;
        if confirm.ok()?.ok()? == (false, true) {
            let now = oracle.now();
            oracle.state().forced_recovery.confirmed(queue, id, now);
        }
        sleep(PUBLISH_INTERVAL).await;
    }
    Some(())
}

async fn drain_all(oracle: Oracle, nodes: usize) {
    while oracle.clients_done() < QUEUES.len() {
        sleep(PUBLISH_INTERVAL).await;
    }
    let drain_and_check = async |queue| {
        let (mut delivered, until) = (BTreeSet::new(), oracle.now() + CHECKING_TIMEOUT);
        while let Err(error) = drain(&oracle, queue, nodes, &mut delivered).await {
            if oracle.now() > until {
                let description = format_args!("failed to drain queue '{queue}': {error}");
                return oracle.report_violation("serves-again", description);
            }
            sleep(PATIENCE).await;
        }
        let verdict = oracle
            .state()
            .forced_recovery
            .check_drained(queue, &delivered);
        oracle.report_if_failed(ForcedRecovery::NAME, verdict);
    };
    futures::future::join_all(QUEUES.map(&drain_and_check)).await;
}

async fn drain(
    oracle: &Oracle,
    queue: &str,
    nodes: usize,
    delivered: &mut BTreeSet<MessageId>,
) -> Result<(), ClientError> {
    let node = (0..nodes).find(|node| oracle.routes(*node));
    let node = node.ok_or_else(|| ClientError::Lost("no node routes".into()))?;
    let mut client = Client::connect(oracle, "drain", node, 0, None).await?;
    client.consume(queue, 100).await?;
    // A new leader may wait a few seconds for the consumers of the lost founder.
    while let Some(event) = client.next_event(Duration::from_secs(3)).await? {
        if let Event::Delivered(got) = event {
            client.check_delivery(queue, &got);
            delivered.extend(MessageId::from_body(&got.message.body));
            client.ack(got.tag, false).await?;
        }
    }
    client.close().await
}

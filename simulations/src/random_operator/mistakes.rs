//! The operator's mistakes with names, copies and peer lists. It undoes each, and none may cost the
//! cluster a member or a message.

use super::{Operation, Operator, POLL_INTERVAL};
use crate::cluster::strays::Stray;
use crate::faults::FaultKind;
use crate::options::{HOSTS_MAX, node_name};
use crate::run::CLIENTS;
use futures::future::join_all;
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use warren_node::{Config, Node};
use warren_storage::memory::Disk;

/// The invariant that a node with a wrong identity is refused and reported.
pub(crate) const STRAYS_REFUSED: &str = "strays-refused";
/// The time in which a stray reaches its peers.
const CONTACT_TIME: Duration = Duration::from_secs(3);

/// A snapshot of a running node's disk.
pub(super) struct Snapshot {
    pub(super) node: usize,
    pub(super) disk: Disk,
    /// A generation that is at least that of the snapshot.
    generation: u64,
}

impl Operator {
    /// Makes a mistake that needs a healthy cluster, so that its outcome is known.
    pub(super) async fn make_mistake(&mut self, mistake: Operation, node: usize) -> Option<()> {
        self.best_informed()?;
        let mut others = self.cluster.members();
        others.retain(|other| *other != node);
        let other = *others.choose(&mut self.rng)?;
        self.suspend_faults().await;
        let made = if mistake == Operation::Rename {
            self.rename(node).await
        } else if mistake == Operation::SwapVolumes {
            self.start_under_wrong_names(&[(node, other), (other, node)])
                .await
        } else if mistake == Operation::Clone {
            self.run_clones(node).await
        } else if mistake == Operation::WrongClusterName {
            self.join_under_wrong_cluster_name(node).await
        } else {
            self.attach_stale_volumes(node, mistake.is_lossy()).await
        };
        self.await_ready().await;
        self.cluster.hold_faults(false);
        made
    }

    /// Restarts a member with a peer list that lacks some nodes, and mixes up the addresses of the rest.
    pub(super) async fn use_wrong_peers(&mut self, node: usize) -> Option<()> {
        // With a lost disk or an unannounced move, the node would depend on its list.
        self.await_ready().await;
        let (own, right) = {
            let roster = self.cluster.roster();
            (roster.address(node), roster.nodes[node].peers.clone())
        };
        let mut wrong = right.clone();
        wrong.retain(|peer| peer.name != own.name && self.rng.random_bool(0.7));
        let mut addresses = Vec::from_iter(right.iter().map(|peer| peer.address.clone()));
        addresses.shuffle(&mut self.rng);
        for (peer, address) in wrong.iter_mut().zip(addresses) {
            peer.address = address;
        }
        wrong.push(own);
        self.cluster.roster().nodes[node].peers = wrong;
        let restarted = self.restart(node, "configures wrong peers for").await;
        self.cluster.roster().nodes[node].peers = right;
        restarted
    }

    async fn rename(&mut self, node: usize) -> Option<()> {
        let name = self.unused_name()?;
        self.start_under_wrong_names(&[(node, name)]).await
    }

    /// Stops the first node of each pair, and starts its disk under the name of the second.
    async fn start_under_wrong_names(&mut self, pairs: &[(usize, usize)]) -> Option<()> {
        for (node, _) in pairs {
            self.request_fault(FaultKind::Kill, *node, POLL_INTERVAL * 10);
        }
        sleep(POLL_INTERVAL).await;
        for &(node, name) in pairs {
            let action = format!(
                "starts the disk of {} as {}",
                node_name(node),
                node_name(name)
            );
            self.announce(&action);
            let config = self.cluster.stray_config(node, name, self.rng.random());
            let started = Stray::start(config, &self.cluster.disk(node)).await;
            if !started.is_err_and(|error| error.is_wrong_name()) {
                self.report_stray(format_args!("no refusal when the operator {action}"));
            }
        }
        Some(())
    }

    async fn join_under_wrong_cluster_name(&mut self, like: usize) -> Option<()> {
        let name = self.unused_name()?;
        self.announce(format_args!("adds {} of another cluster", node_name(name)));
        let mut config = self.cluster.stray_config(like, name, self.rng.random());
        config.cluster_name = "staging".into();
        let stray = self.start_stray(config, &self.cluster.empty_disk()).await?;
        self.await_report_of(name).await;
        self.check_isolated(&stray, &[]);
        stray.stop().await;
        Some(())
    }

    /// Runs copies of `node` and of some other members beside the cluster, as for a rehearsal.
    async fn run_clones(&mut self, node: usize) -> Option<()> {
        let mut cloned = self.cluster.members();
        cloned.retain(|other| *other == node || self.rng.random_bool(0.7));
        self.announce(format_args!("starts copies of {cloned:?}"));
        let snapshots = self.take_snapshots(&cloned);
        let (lists_copies, mut clones) = (self.rng.random_bool(0.7), Vec::new());
        for Snapshot { node, disk, .. } in &snapshots {
            let mut config = self.cluster.stray_config(*node, *node, self.rng.random());
            config.may_be_restored = self.rng.random_bool(0.3);
            if lists_copies {
                config.peers = cloned.iter().copied().map(Stray::address).collect();
            }
            clones.push(self.start_stray(config, disk).await?);
        }
        self.await_report_of(node).await;
        sleep(CONTACT_TIME).await;
        let at = snapshots
            .iter()
            .position(|snapshot| snapshot.node == node)?;
        // A current copy may take the place of a stopped node, which is how a node moves.
        let is_outdated = self.is_outdated(&snapshots[at]);
        if is_outdated {
            self.inject(FaultKind::Kill, node, CONTACT_TIME).await;
        }
        self.await_ready().await;
        clones
            .iter()
            .for_each(|clone| self.check_isolated(clone, &cloned));
        let has_own_history = clones[at].node.metadata().may_route();
        join_all(clones.into_iter().map(Stray::stop)).await;
        if is_outdated && has_own_history {
            self.start_in_place(node, &snapshots[at].disk).await?;
        }
        Some(())
    }

    /// Stops a node, and starts the disk of its clone with the node's own address.
    async fn start_in_place(&mut self, node: usize, disk: &Disk) -> Option<()> {
        self.announce(format_args!(
            "gives {} the disk of its copy",
            node_name(node)
        ));
        self.request_fault(FaultKind::Kill, node, CONTACT_TIME);
        let mut config = self.cluster.stray_config(node, node, self.rng.random());
        config.address = self.cluster.roster().address(node).address;
        let stray = self.start_stray(config, disk).await?;
        sleep(CONTACT_TIME).await;
        self.check_isolated(&stray, &[]);
        stray.stop().await;
        Some(())
    }

    pub(super) fn take_snapshots(&self, nodes: &[usize]) -> Vec<Snapshot> {
        let running = self.oracle.running().into_iter();
        let snapshots = running
            .filter(|(node, _)| nodes.contains(node))
            .map(|(node, process)| {
                let own = process.metadata().generations().evidence_for(process.id());
                Snapshot {
                    node,
                    disk: self.cluster.disk(node).copy(),
                    // The disk may have one more than the process knows to be durable.
                    generation: own.history.0.last().map_or(0, |(_, last)| last + 1),
                }
            });
        snapshots.collect()
    }

    /// Returns whether all other nodes know that a node has written since its snapshot.
    pub(super) fn is_outdated(&self, snapshot: &Snapshot) -> bool {
        let running = self.oracle.running().into_iter();
        let (own, others): (Vec<_>, Vec<_>) = running.partition(|(node, _)| *node == snapshot.node);
        own.first().is_some_and(|(_, own)| {
            others.iter().all(|(_, other)| {
                other.metadata().generations().evidence_for(own.id()).known > snapshot.generation
            })
        })
    }

    fn unused_name(&self) -> Option<usize> {
        let members = self.cluster.members();
        (0..HOSTS_MAX).find(|node| !members.contains(node))
    }

    async fn start_stray(&self, config: Config, disk: &Disk) -> Option<Stray> {
        let started = Stray::start(config, disk).await;
        let report = |error| self.report_stray(format_args!("a stray failed to start: {error}"));
        started.map_err(report).ok()
    }

    /// Waits until a member reports that it has refused the stray `name`.
    async fn await_report_of(&mut self, name: usize) {
        let (began, address) = (self.oracle.now(), Stray::address(name).address);
        // A refusal expires by the clock of its node, which differs from the operator's.
        let refusals = |via: Arc<Node>| async move { Ok(via.admin().refused_links()) };
        while !self
            .command(refusals)
            .await
            .iter()
            .flatten()
            .any(|link| link.address == address)
        {
            self.keep_waiting("a stray to be reported", began).await;
        }
    }

    /// Checks that a stray has links only to the strays `allowed`, and has moved no member.
    fn check_isolated(&self, stray: &Stray, allowed: &[usize]) {
        let name = stray.node.name();
        for link in stray.node.admin().links() {
            if !allowed.iter().any(|other| node_name(*other) == link.peer) {
                self.report_stray(format_args!("the stray {name} is linked to {}", link.peer));
            }
        }
        for (_, member) in self.oracle.running() {
            let table = member.metadata().table().read();
            if let Some(moved) = table.nodes().find(|node| node.address.starts_with(CLIENTS)) {
                self.report_stray(format_args!("a stray has displaced {}", moved.name));
            }
        }
    }

    fn report_stray(&self, description: impl Display) {
        self.oracle.report_violation(STRAYS_REFUSED, description);
    }
}

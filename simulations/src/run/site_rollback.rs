//! Rolls the whole site back: all disks return to their state of one earlier moment.
//!
//! No node can notice that. The cluster keeps its id and its recovery epochs, and gives the same log
//! indexes, queue ids and positions other contents. Only workloads that expect no message to survive can
//! run beside it.

use super::{FORMING_TIMEOUT, Run};
use crate::coverage::Subject;
use crate::faults::FaultKind;
use crate::options::node_name;
use rand::RngExt as _;
use std::time::Duration;

impl Run<'_> {
    pub(super) fn roll_back_site(&mut self) -> Option<()> {
        let mut rng = self.options.draws().stream("site rollbacks");
        let nodes = 0..self.options.nodes;
        for _ in 0..self.options.site_rollbacks {
            self.pass(Duration::from_millis(rng.random_range(1000..3000)))?;
            self.oracle.record("run", "all disks are copied");
            let copies = Vec::from_iter(nodes.clone().map(|node| self.cluster.disk(node).copy()));
            self.pass(Duration::from_millis(rng.random_range(300..1500)))?;

            self.oracle.record_disturbance("the site is rolled back");
            self.oracle.cover(Subject::Fault(FaultKind::PowerLossOfAll));
            for node in nodes.clone() {
                let until = self.sim.elapsed() + FORMING_TIMEOUT;
                self.oracle.node_faulted(node, until);
                self.kill(node);
            }
            self.cluster.roll_back_site(copies);
            self.oracle.forget_history();
            nodes
                .clone()
                .for_each(|node| self.sim.bounce(node_name(node)));
            self.step_until(
                "serves-again",
                "the rolled-back cluster to route",
                FORMING_TIMEOUT,
                |run| run.oracle.all_route(run.options.nodes),
            )?;
        }
        Some(())
    }
}

//! Carries out the operator's plan through the HTTP API, following the procedures of the manual.
//!
//! Each step starts one operation, injects a fault while replicas move, and waits until the cluster
//! has settled. There is no fault while a single failure would cost a shard its quorum, because the
//! checker expects clients of healthy nodes to be served.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};

use super::{FINAL_LOAD, FaultScheduler};
use crate::faults::PlannedFault;
use crate::history::{FaultKind, FaultLog, IncidentKind};
use crate::http;
use crate::network::NODES;
use crate::nodes::name;
use crate::operator::{Operation, OperatorPlan, Role};
use crate::shared::RoundState;
use warren_test_support::Interrupted;

/// Longer than a node takes to answer that a request has timed out.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Replicas may move for this many hang limits, because a node moves one shard at a time.
const SETTLE_HANG_LIMITS: u32 = 4;

impl FaultScheduler {
    /// Runs operations and faults until `until`. An operation that fails is an incident, and ends
    /// the load.
    pub(super) fn operate(
        &mut self,
        plan: &mut OperatorPlan,
        shared: &RoundState,
        until: Instant,
    ) -> Result<()> {
        let members = plan.members();
        for node in (0..NODES).filter(|node| !members.contains(node)) {
            self.begin_outage(FaultKind::Restart, node);
        }
        while Instant::now() < until || plan.missing_node().is_some() {
            let was_redundant = plan.is_redundant();
            let operation = plan.draw();
            match self.step(plan, (operation, was_redundant), shared) {
                Ok(()) => self.operations += 1,
                Err(error) if error.is::<Interrupted>() => return Err(error),
                Err(error) => {
                    let text = format!("failed to {operation}: {error:#}");
                    self.record_incident(IncidentKind::Hung, text);
                    return Ok(());
                }
            }
        }
        self.wait(FINAL_LOAD, None, Some(shared))
    }

    fn step(
        &mut self,
        plan: &OperatorPlan,
        (operation, was_redundant): (Operation, bool),
        shared: &RoundState,
    ) -> Result<()> {
        let fault = self.plan.draw();
        let pause = fault.map_or(FINAL_LOAD, |fault| fault.pause);
        self.wait(pause, None, Some(shared))?;
        println!("{:9.3} s  operator: {operation}", self.now() as f64 / 1e6);
        self.start_operation(plan, operation, shared)?;
        // These operations take a node down, which is the step's fault.
        let is_fault = matches!(
            operation,
            Operation::Forget(_) | Operation::Replace(_) | Operation::Restart(_)
        );
        if let Some(fault) = fault.filter(|_| was_redundant && plan.is_redundant() && !is_fault) {
            let members = plan.members();
            let node = members[fault.node % members.len()];
            self.inject(&PlannedFault { node, ..fault }, false, shared)?;
        }
        ensure!(self.wait_for_recovery(shared)?, "a node is not ready");
        let timeout = self.hang_limit * SETTLE_HANG_LIMITS;
        self.retry(timeout, shared, |this| this.check_settled(plan))
    }

    /// Performs the operator's part of an operation. `plan` has the cluster that results from it.
    fn start_operation(
        &mut self,
        plan: &OperatorPlan,
        operation: Operation,
        shared: &RoundState,
    ) -> Result<()> {
        let membership = |verb, node| format!("/api/cluster/{verb}/{}", name(node));
        let pin = |shard| format!("/api/ring/pins/{shard}");
        let setting = |name| format!("/api/ring/settings/{name}");
        let (method, path, body) = match operation {
            Operation::Join(node) => return self.start_empty(plan, node, shared),
            Operation::Replace(node) => {
                self.begin_outage(FaultKind::Kill, node);
                self.nodes.kill(node)?;
                return self.start_empty(plan, node, shared);
            }
            Operation::Restart(node) => {
                self.begin_outage(FaultKind::Restart, node);
                self.stop(node, Some(shared))?;
                return self.nodes.start(node);
            }
            Operation::Remove(node) => {
                self.begin_outage(FaultKind::Restart, node);
                self.stop(node, Some(shared))?;
                ("POST", membership("forget", node), Value::Null)
            }
            Operation::Forget(node) => {
                self.begin_outage(FaultKind::Kill, node);
                self.nodes.kill(node)?;
                ("POST", membership("forget", node), Value::Null)
            }
            Operation::Drain(node) => ("POST", membership("drain", node), Value::Null),
            Operation::Revive(node) => ("POST", membership("revive", node), Value::Null),
            Operation::SetReplicas(count) => ("PUT", setting("replicas"), json!({"value": count})),
            Operation::Pin(shard, node) => ("PUT", pin(shard), json!({"node": name(node)})),
            Operation::Unpin(shard) => ("DELETE", pin(shard), Value::Null),
            Operation::AddShards(added) => {
                let ring =
                    self.retry(self.hang_limit, shared, |this| this.get(plan, "/api/ring"))?;
                let shards = ring["shards"].as_u64().context("the ring has no shards")?;
                let total = shards + u64::from(added);
                ("PUT", setting("shards"), json!({"value": total}))
            }
        };
        self.nodes.members = plan.members();
        let forgets = matches!(operation, Operation::Remove(_) | Operation::Forget(_));
        self.retry(self.hang_limit, shared, |this| {
            let response = this.request(plan, (method, &path), &body)?;
            // An attempt that timed out may have forgotten the node.
            let is_done = response.status / 100 == 2 || (forgets && response.status == 404);
            ensure!(is_done, "{} {}", response.status, response.body);
            Ok(())
        })
    }

    /// Starts a node with an empty data directory, and waits until it is a member.
    fn start_empty(&mut self, plan: &OperatorPlan, node: usize, shared: &RoundState) -> Result<()> {
        self.nodes.members = plan.members();
        self.nodes.install(node)?;
        self.nodes.start(node)?;
        self.retry(self.hang_limit, shared, |this| {
            let tail = || this.nodes.log_tail(node);
            ensure!(this.nodes.is_ready(node), "not ready:\n      {}", tail());
            Ok(())
        })
    }

    /// Records that a node is down, so that the checker tolerates what its clients observe.
    fn begin_outage(&mut self, kind: FaultKind, node: usize) {
        let begin = self.now();
        self.faults.push(FaultLog {
            kind,
            node,
            begin,
            healed: None,
            recovered: None,
            overlaps_previous: false,
        });
    }

    /// Fails unless the cluster has the plan's members, and all replicas are in place.
    fn check_settled(&self, plan: &OperatorPlan) -> Result<()> {
        let rows = |list: &Value| list.as_array().cloned().unwrap_or_default();
        let members = rows(&self.get(plan, "/api/cluster")?["members"]);
        let count = members.len();
        ensure!(count == plan.members().len(), "there are {count} members");
        for member in &members {
            let is_draining = member["draining"] != member["drained"];
            ensure!(member["up"] == true && !is_draining, "waiting for {member}");
        }
        let ring = self.get(plan, "/api/ring")?;
        let active: Vec<Value> = plan
            .nodes(Role::Active)
            .into_iter()
            .map(|node| name(node).into())
            .collect();
        for shard in rows(&ring["placements"]) {
            let replicas = rows(&shard["replicas"]);
            let is_placed = replicas.len() == plan.replicas()
                && replicas.iter().all(|node| active.contains(node));
            ensure!(
                is_placed && !shard["leader"].is_null(),
                "waiting for {shard}"
            );
        }
        // Leaderships may go on moving, as they do after any election.
        let moves = rows(&ring["moves"]);
        if let Some(pending) = moves.iter().find(|row| row["what"] == "replica") {
            bail!("waiting for {pending}");
        }
        Ok(())
    }

    fn get(&self, plan: &OperatorPlan, path: &str) -> Result<Value> {
        let response = self.request(plan, ("GET", path), &Value::Null)?;
        let status = response.status;
        ensure!(status == 200, "GET {path}: {status} {}", response.body);
        Ok(response.body)
    }

    /// Sends a request to a member, which changes from one operation to the next.
    fn request(
        &self,
        plan: &OperatorPlan,
        route: (&str, &str),
        body: &Value,
    ) -> Result<http::Response> {
        let members = plan.members();
        let node = members[self.operations % members.len()];
        let address = self.nodes.network().addresses(node).http;
        http::request(address, route, body, REQUEST_TIMEOUT)
            .with_context(|| format!("{} {} on {}", route.0, route.1, name(node)))
    }

    /// Repeats `attempt` until it succeeds. Returns its last error after `timeout`.
    fn retry<T>(
        &mut self,
        timeout: Duration,
        shared: &RoundState,
        attempt: impl Fn(&Self) -> Result<T>,
    ) -> Result<T> {
        let deadline = Instant::now() + timeout;
        loop {
            let result = attempt(self);
            if result.is_ok() || Instant::now() > deadline {
                return result.with_context(|| format!("timed out after {} s", timeout.as_secs()));
            }
            self.wait(POLL_INTERVAL, None, Some(shared))?;
        }
    }
}

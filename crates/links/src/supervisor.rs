//! Starts and stops this node's links to match the plan.
//!
//! # Invariants
//!
//! - A link's next task starts only after the previous one has ended.
//! - All tasks are aborted within [`LEASE_GRACE`] of losing the lease. The cluster waits longer
//!   than that before it marks the node down and gives its links to another. A cluster's only node
//!   keeps its tasks, because an abort counts as a failed delivery at each source.
//!
//! Cost: none while no shovel or upstream has been started. Otherwise the supervisor wakes every
//! [`TICK`], and plans again if the routing table has changed, except in virtual hosts without links.

use crate::definition::DefinitionError;
use crate::host::Host;
use crate::plan::{Definition, Link, LinkId, LinkKind, Plan, Runner};
use crate::run::{
    Batches, DRAIN_TIMEOUT, FormerQueues, LargeMessageAllowance, PublishTurns, QueueCleanup, Stop,
    Task,
};
use crate::status::{Report, Status, Totals};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

const TICK: Duration = Duration::from_millis(100);
/// How long links keep running without a lease, so that a change of the metadata leader does not
/// interrupt them.
const LEASE_GRACE: Duration = Duration::from_millis(750);
/// The pause after planning, for each object examined. It bounds the share of time spent planning.
/// The pause is also at least as long as the planning took.
const PAUSE_PER_OBJECT: Duration = Duration::from_micros(50);
/// How long a shutdown waits for links to stop. It outlasts their wait for confirms, because a link
/// returns its unconfirmed messages only afterwards, and an abort counts as a failed delivery.
const SHUTDOWN_TIMEOUT: Duration = DRAIN_TIMEOUT.saturating_add(Duration::from_secs(1));

struct Running {
    task: Arc<Task>,
    definition: Result<Definition, DefinitionError>,
    handle: JoinHandle<()>,
    /// Whether the task is stopping because an operator has paused the link.
    is_pausing: bool,
}

impl Running {
    fn report(&self, status: Status) -> Report {
        Report {
            id: self.task.id.clone(),
            revision: self.task.revision,
            status,
        }
    }
}

/// The links of one node.
pub struct Supervisor {
    host: Arc<dyn Host>,
    running: Mutex<BTreeMap<LinkId, Running>>,
    /// The counters of the links that ran here until they were paused. Locked after `running`, and
    /// has none of its keys.
    paused: Mutex<BTreeMap<LinkId, Report>>,
    totals: Arc<Mutex<BTreeMap<LinkKind, Totals>>>,
    turns: PublishTurns,
    batches: Batches,
    former_queues: FormerQueues,
    /// The allowance of each virtual host that has limited links, and that of the other links.
    allowances: Mutex<BTreeMap<Option<String>, LargeMessageAllowance>>,
    /// Each task holds a receiver, so the channel closes when the last one ends.
    live_tasks: watch::Sender<()>,
    wake: Notify,
    /// Set by [`Self::wake`], because a replaced table counts its changes anew.
    must_plan: AtomicBool,
    is_stopping: AtomicBool,
}

impl Supervisor {
    /// Creates a supervisor, which does nothing until [`Self::run`] is called.
    pub fn new(host: Arc<dyn Host>) -> Self {
        Self {
            host,
            running: Mutex::default(),
            paused: Mutex::default(),
            totals: Arc::default(),
            turns: PublishTurns::default(),
            batches: Batches::default(),
            former_queues: FormerQueues::default(),
            allowances: Mutex::default(),
            live_tasks: watch::Sender::new(()),
            wake: Notify::new(),
            must_plan: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
        }
    }

    /// Returns the node.
    pub fn host(&self) -> &dyn Host {
        &*self.host
    }

    /// Must be called when the state of a link changes in the routing table, or the table is
    /// replaced.
    pub fn wake(&self) {
        self.must_plan.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    /// Supervises links until [`Self::shutdown`].
    pub async fn run(self: Arc<Self>) {
        let (mut plan, mut planned_version) = (Plan::default(), None);
        let (mut next_plan, mut last_leased) = (Instant::now(), Instant::now());
        let mut cleanup = QueueCleanup::new(self.former_queues.clone());
        while !self.is_stopping.load(Ordering::Acquire) {
            let has_states = self.host.table().has_link_states();
            if !has_states && self.running.lock().is_empty() {
                (plan, planned_version) = (Plan::default(), None);
                self.paused.lock().clear();
                cleanup.update(&self.host, &plan);
                self.wake.notified().await;
                continue;
            }
            if self.host.has_lease() {
                last_leased = Instant::now();
                if self.must_plan.swap(false, Ordering::AcqRel) {
                    planned_version = None;
                }
                let version = Some(plan.input_count(&self.host.table()));
                if version != planned_version && last_leased >= next_plan {
                    let started = last_leased;
                    let Some(new) = self.plan_while_leased(&mut last_leased).await else {
                        continue;
                    };
                    cleanup.update(&self.host, &new);
                    let by_cost = PAUSE_PER_OBJECT * u32::try_from(new.cost).unwrap_or(u32::MAX);
                    next_plan = Instant::now() + by_cost.max(started.elapsed());
                    planned_version = version.filter(|_| new.vhosts == plan.vhosts);
                    plan = new;
                }
                self.reconcile(&plan);
            } else if last_leased.elapsed().max(self.host.lease_expired_for()) > LEASE_GRACE
                && self.has_other_nodes()
            {
                self.abort_all();
                // The links may have another owner by the time that the lease returns.
                (planned_version, next_plan) = (None, Instant::now());
            }
            let _ = timeout(TICK, self.wake.notified()).await;
        }
    }

    /// Plans, unless the lease is lost first. A long plan must not delay the abort of the tasks.
    async fn plan_while_leased(&self, last_leased: &mut Instant) -> Option<Plan> {
        let limit = self.host.settings().max_per_vhost;
        let plan = Plan::new(|| self.host.table(), None, limit);
        while_leased(|| self.host.has_lease(), last_leased, plan).await
    }

    fn has_other_nodes(&self) -> bool {
        let own = self.host.node();
        self.host.table().nodes().any(|node| node.id != own)
    }

    fn reconcile(&self, plan: &Plan) {
        let runs_here = |link: &Link| link.runner.node(&*self.host) == Some(self.host.node());
        let mut running = self.running.lock();
        let mut paused = self.paused.lock();
        for (id, link) in running.extract_if(.., |_, link| link.handle.is_finished()) {
            if link.is_pausing {
                let status = link.task.status.lock().counters();
                paused.insert(id, link.report(status));
            }
        }
        paused.retain(|id, report| {
            let link = plan.links.get(id);
            link.filter(|link| link.revision == report.revision)
                .is_some_and(|link| link.runner == Runner::Paused || runs_here(link))
        });
        self.allowances
            .lock()
            .retain(|_, allowance| allowance.is_shared());
        for (
            id,
            Running {
                task,
                definition,
                is_pausing,
                ..
            },
        ) in running.iter_mut()
        {
            let planned = plan.links.get(id);
            *is_pausing |= planned.is_some_and(|link| link.runner == Runner::Paused);
            let is_current = |link: &Link| {
                runs_here(link)
                    && link.revision == task.revision
                    && link.authority == task.authority
                    && link.definition == *definition
            };
            if plan.is_removed(id) {
                task.request_stop(Stop::Removed);
            } else if !planned.is_some_and(is_current) {
                task.request_stop(Stop::Suspended);
            }
        }
        // Checked under the lock, so that a shutdown sees every task.
        if self.is_stopping.load(Ordering::Acquire) {
            return;
        }
        for (id, link) in &plan.links {
            if !running.contains_key(id) && runs_here(link) {
                let counters = paused.remove(id).map(|report| report.status);
                let started = self.start(id, link, counters.unwrap_or_default());
                running.insert(id.clone(), started);
            }
        }
    }

    fn start(&self, id: &LinkId, link: &Link, counters: Status) -> Running {
        let status = Status {
            since: self.host.unix_time(),
            // Spreads links over the URIs of a list.
            attempt: id.short().into(),
            ..counters
        };
        let task = Arc::new(Task {
            id: id.clone(),
            revision: link.revision,
            authority: link.authority.clone(),
            host: self.host.clone(),
            status: Mutex::new(status),
            stop: watch::Sender::new(None),
            totals: self.totals.clone(),
            turns: self.turns.clone(),
            batches: self.batches.clone(),
            former_queues: self.former_queues.clone(),
            allowance: self.allowance_of(link.authority.is_limited.then(|| id.vhost.clone())),
        });
        let (own, definition) = (task.clone(), link.definition.clone());
        let live = self.live_tasks.subscribe();
        let handle = tokio::spawn(async move {
            match definition {
                Ok(definition) => own.run_while_permitted(definition).await,
                Err(error) => own.report_invalid(error).await,
            }
            drop(live);
        });
        Running {
            handle,
            definition: link.definition.clone(),
            task,
            is_pausing: false,
        }
    }

    fn allowance_of(&self, vhost: Option<String>) -> LargeMessageAllowance {
        let new = LargeMessageAllowance::new(vhost.is_some());
        self.allowances.lock().entry(vhost).or_insert(new).clone()
    }

    fn abort_all(&self) {
        let running = std::mem::take(&mut *self.running.lock());
        if !running.is_empty() {
            tracing::warn!(
                links = running.len(),
                "aborting shovels and federation links"
            );
        }
        for link in running.into_values() {
            link.handle.abort();
        }
    }

    /// Stops all links in an orderly way. Other nodes take them over once this one is marked down.
    pub async fn shutdown(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.wake();
        for link in self.running.lock().values() {
            link.task.request_stop(Stop::Suspended);
        }
        let ended = timeout(SHUTDOWN_TIMEOUT, self.live_tasks.closed()).await;
        self.running
            .lock()
            .retain(|_, link| ended.is_err() && !link.handle.is_finished());
        self.abort_all();
    }

    /// Restarts a link if it runs on this node, and returns whether it does.
    pub fn restart(&self, id: &LinkId) -> bool {
        let running = self.running.lock();
        running
            .get(id)
            .inspect(|link| link.task.request_stop(Stop::Suspended))
            .is_some()
    }

    /// Returns the status of up to `limit` of this node's links, in order, starting behind `after`.
    pub fn reports(&self, after: Option<&LinkId>, limit: usize) -> Vec<Report> {
        let running = self.running.lock();
        let links = values_after(&running, after).take(limit);
        let reports = links.map(|link| link.report(link.task.status.lock().reported()));
        reports.collect()
    }

    /// Like [`Self::reports`], but includes the links that ran here until they were paused.
    pub fn reports_with_paused(&self, after: Option<&LinkId>, limit: usize) -> Vec<Report> {
        let mut reports = self.reports(after, limit);
        let paused = self.paused.lock();
        reports.extend(values_after(&paused, after).take(limit).cloned());
        reports.sort_by(|a, b| a.id.cmp(&b.id));
        reports.truncate(limit);
        reports
    }

    /// Returns this node's counters for one kind of link.
    pub fn totals(&self, kind: LinkKind) -> Totals {
        self.totals.lock().get(&kind).copied().unwrap_or_default()
    }
}

fn values_after<'a, T>(
    links: &'a BTreeMap<LinkId, T>,
    after: Option<&LinkId>,
) -> impl Iterator<Item = &'a T> + use<'a, T> {
    let start = after.map_or(Bound::Unbounded, Bound::Excluded);
    let range = links.range::<LinkId, _>((start, Bound::Unbounded));
    range.map(|(_, value)| value)
}

/// Runs `work`, or abandons it and returns `None` once the lease is lost.
async fn while_leased<T>(
    has_lease: impl Fn() -> bool,
    last_leased: &mut Instant,
    work: impl Future<Output = T>,
) -> Option<T> {
    let lease_lost = async {
        while has_lease() {
            *last_leased = Instant::now();
            sleep(TICK).await;
        }
    };
    tokio::select! {
        biased;
        // First, because a timer does not fire after `work` has used up the task's budget.
        () = lease_lost => None,
        output = work => Some(output),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicUsize;

    #[tokio::test]
    async fn lost_lease_interrupts_work_that_uses_the_whole_budget() {
        let (checks, start) = (AtomicUsize::new(0), Instant::now());
        let has_lease = || checks.fetch_add(1, Ordering::Relaxed) == 0;
        let work = async {
            while start.elapsed() < Duration::from_secs(20) {
                tokio::task::consume_budget().await;
            }
        };
        let mut last_leased = start;
        assert_eq!(while_leased(has_lease, &mut last_leased, work).await, None);
    }
}

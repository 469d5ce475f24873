//! Batches proposals on the metadata leader, and withholds their results until every lease holder
//! has applied them.
//!
//! [`ProposalBatcher::submit`] receives proposals from this node and its peers, in arrival order.
//! At most `ENTRIES_MAX` entries are in flight. Proposals that arrive in the meantime are combined
//! into one entry when an earlier entry completes, so a burst costs one sync. Once an entry is
//! applied locally, its results go to the lease table, which holds them until no node can route
//! with a table that lacks the entry.
//!
//! All of this runs within the triggering call: no task sits between a proposal and openraft.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::metadata::lease::table::LeaseTable;
use crate::raft::entry::{Decision, Proposal, ProposalBatch};
use crate::raft::{CallbackResponder, LeaderId, Payload, WriteResult};

/// Maximum number of entries in flight. A higher limit would only produce smaller entries, since
/// pending proposals are combined into the next one.
const ENTRIES_MAX: usize = 3;
/// An entry takes no further submission once it has this many proposals, so that a burst of declares does
/// not make it large.
const PROPOSALS_MAX: usize = 512;

/// Callback that receives the decisions for a submission, or `None` if this node is not the leader.
pub(crate) type DecisionCallback = Box<dyn FnOnce(Option<Vec<Decision>>) + Send>;

/// Proposals submitted together by one node.
struct Submission {
    proposals: Vec<Proposal>,
    respond: DecisionCallback,
}

/// The withheld results of one entry.
pub(crate) struct DeferredResults(Vec<(DecisionCallback, Vec<Decision>)>);

impl DeferredResults {
    /// Delivers the results. Called once every lease holder has applied the entry.
    pub(crate) fn release(self) {
        for (respond, results) in self.0 {
            respond(Some(results));
        }
    }

    /// Reports that this node is no longer the leader, so that the proposers retry with its
    /// successor.
    pub(crate) fn abort(self) {
        for (respond, _) in self.0 {
            respond(None);
        }
    }
}

impl std::fmt::Debug for DeferredResults {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} results", self.0.len())
    }
}

/// The lease table behind a lock, with a task that releases results as leases expire.
#[derive(Debug)]
pub(crate) struct SharedLeaseTable {
    lease_table: Mutex<LeaseTable<DeferredResults>>,
    /// Notified when the next expiry may have changed.
    wake: Notify,
}

impl SharedLeaseTable {
    pub(crate) fn new(lease_table: LeaseTable<DeferredResults>) -> Self {
        Self {
            lease_table: Mutex::new(lease_table),
            wake: Notify::new(),
        }
    }

    /// Runs `act` on the lease table, unlocks it, and delivers the results that `act` returned.
    pub(crate) fn release_with(
        &self,
        act: impl FnOnce(&mut LeaseTable<DeferredResults>) -> Vec<DeferredResults>,
    ) {
        let due = act(&mut self.lease_table.lock());
        for deferred in due {
            deferred.release();
        }
    }

    /// Runs `act` on the lease table, unlocks it, and aborts the results that `act` returned.
    pub(crate) fn abort_with(
        &self,
        act: impl FnOnce(&mut LeaseTable<DeferredResults>) -> Vec<DeferredResults>,
    ) {
        let aborted = act(&mut self.lease_table.lock());
        for deferred in aborted {
            deferred.abort();
        }
    }

    /// Runs `act` on the locked lease table.
    pub(crate) fn with<R>(&self, act: impl FnOnce(&mut LeaseTable<DeferredResults>) -> R) -> R {
        act(&mut self.lease_table.lock())
    }

    /// Withholds an entry's results until every lease holder has applied `index`.
    fn defer(&self, leader: LeaderId, index: u64, deferred: DeferredResults) {
        let result = self
            .lease_table
            .lock()
            .wait(leader, index, deferred, Instant::now());
        match result {
            Ok(due) => {
                // The results may now be waiting for an unresponsive node's lease to expire.
                self.wake.notify_one();
                for deferred in due {
                    deferred.release();
                }
            }
            Err(deferred) => deferred.abort(),
        }
    }

    /// Releases results as leases expire. Never returns.
    pub(crate) async fn run(&self) {
        loop {
            self.release_with(|lease_table| lease_table.expire(Instant::now()));
            let next = self.with(|lease_table| lease_table.next_expiry(Instant::now()));
            match next {
                Some(at) => tokio::select! {
                    () = tokio::time::sleep_until(at) => {}
                    () = self.wake.notified() => {}
                },
                None => self.wake.notified().await,
            }
        }
    }
}

/// The leader's entry point for proposals, which combines them into log entries.
pub(crate) struct ProposalBatcher {
    lease_table: Arc<SharedLeaseTable>,
    /// Self-reference for the guards of in-flight entries.
    this: Weak<ProposalBatcher>,
    queue: Mutex<SubmissionQueue>,
    /// Held while entries are passed to openraft.
    writing: Mutex<()>,
    /// Set once openraft is built.
    writer: OnceLock<EntryWriter>,
}

/// Passes an entry to openraft.
type EntryWriter = Box<dyn Fn(Payload, LeaderId, CallbackResponder<WriteResult>) + Send + Sync>;

#[derive(Default)]
struct SubmissionQueue {
    submissions: VecDeque<Submission>,
    /// Number of entries passed to openraft and not applied yet.
    in_flight: usize,
}

impl ProposalBatcher {
    pub(crate) fn new(lease_table: Arc<SharedLeaseTable>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            lease_table,
            this: Weak::clone(this),
            queue: Mutex::default(),
            writing: Mutex::default(),
            writer: OnceLock::new(),
        })
    }

    /// Sets the function that passes entries to openraft. It must do so within the call, to keep
    /// them in order.
    pub(crate) fn set_writer(&self, writer: EntryWriter) {
        // Called only once, while the group is opened.
        drop(self.writer.set(writer));
    }

    /// Queues proposals. They become an entry immediately, or part of the next entry if
    /// `ENTRIES_MAX` are in flight.
    pub(crate) fn submit(&self, proposals: Vec<Proposal>, respond: DecisionCallback) {
        if self
            .lease_table
            .with(|lease_table| lease_table.leading())
            .is_none()
        {
            return respond(None);
        }
        // The queue needs no limit, because each proposer limits its outstanding proposals.
        self.queue
            .lock()
            .submissions
            .push_back(Submission { proposals, respond });
        self.write_waiting();
    }

    /// Turns queued submissions into entries, up to the in-flight limit.
    ///
    /// Only one caller writes at a time, so that entries reach openraft in queue order. That caller
    /// also handles submissions that arrive in the meantime and entries that fail immediately.
    fn write_waiting(&self) {
        loop {
            let Some(writing) = self.writing.try_lock() else {
                return;
            };
            loop {
                // Unlock the queue before writing: an entry that fails immediately locks it to
                // decrement `in_flight`.
                let next = self.queue.lock().next_entry();
                let Some((batch, callbacks)) = next else {
                    break;
                };
                self.write(batch, callbacks);
            }
            drop(writing);
            // Another caller may have queued work and failed to take the lock just before it was
            // released.
            if !self.queue.lock().has_work() {
                return;
            }
        }
    }

    fn write(&self, batch: ProposalBatch, callbacks: Vec<(DecisionCallback, usize)>) {
        let in_flight = InFlightEntry(Weak::clone(&self.this));
        let (leader, payload, writer) = (
            self.lease_table.with(|lease_table| lease_table.leading()),
            batch.encode(),
            self.writer.get(),
        );
        let (Some(leader), Ok(payload), Some(writer)) = (leader, payload, writer) else {
            return callbacks.into_iter().for_each(|(respond, _)| respond(None));
        };
        let lease_table = Arc::clone(&self.lease_table);
        let callback = CallbackResponder::new(move |result: WriteResult| {
            drop(in_flight);
            handle_write_result(&lease_table, leader, callbacks, result);
        });
        writer(payload, leader, callback);
    }
}

impl SubmissionQueue {
    fn has_work(&self) -> bool {
        self.in_flight < ENTRIES_MAX && !self.submissions.is_empty()
    }

    /// Takes as many queued submissions as fit in one entry, and counts that entry as in flight.
    fn next_entry(&mut self) -> Option<(ProposalBatch, Vec<(DecisionCallback, usize)>)> {
        if !self.has_work() {
            return None;
        }
        self.in_flight += 1;
        let mut batch = ProposalBatch {
            proposals: Vec::new(),
        };
        let mut callbacks = Vec::new();
        while batch.proposals.len() < PROPOSALS_MAX
            && let Some(Submission { proposals, respond }) = self.submissions.pop_front()
        {
            callbacks.push((respond, proposals.len()));
            batch.proposals.extend(proposals);
        }
        Some((batch, callbacks))
    }
}

/// Guard for an in-flight entry, dropped when the entry is applied or fails.
struct InFlightEntry(Weak<ProposalBatcher>);

impl Drop for InFlightEntry {
    fn drop(&mut self) {
        if let Some(batcher) = self.0.upgrade() {
            batcher.queue.lock().in_flight -= 1;
            batcher.write_waiting();
        }
    }
}

/// Handles openraft's result for an entry, which was either applied or never appended.
fn handle_write_result(
    lease_table: &SharedLeaseTable,
    leader: LeaderId,
    callbacks: Vec<(DecisionCallback, usize)>,
    result: WriteResult,
) {
    let response = match result {
        Ok(response) => response,
        Err(error) => {
            tracing::debug!(%error, "failed to append proposals; their proposers will retry");
            return callbacks.into_iter().for_each(|(respond, _)| respond(None));
        }
    };
    let index = response.log_id.index;
    let mut results = response.data.results.into_iter();
    let deferred = callbacks
        .into_iter()
        .map(|(respond, count)| (respond, results.by_ref().take(count).collect()))
        .collect();
    lease_table.defer(leader, index, DeferredResults(deferred));
}

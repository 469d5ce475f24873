//! The leader's handling of proposals: one entry for all that wait, and answers when every lease
//! holder has applied it.
//!
//! Flow: [`ProposalBatcher::submit`] takes batches of proposals in the order of their arrival. A few entries are under way at once; what
//! arrives meanwhile becomes one entry when one of them is done, so that a burst costs one sync. When an entry is applied
//! here, its answers go into the ledger, which holds them until nobody can route by a table that lacks the entry.
//! All of this happens within the calls that cause it: no task stands between a proposal and openraft.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::entry::{Decision, Proposal, ProposalBatch};
use crate::ledger::LeaseTable;
use crate::raft::{CallbackResponder, LeaderId, Payload, WriteResult};

/// Entries under way at once. More would make smaller ones: what waits meanwhile goes into the next.
const ENTRIES_MAX: usize = 3;
/// Proposals in one entry at most: their positions are numbered with 16 bits.
const PROPOSALS_MAX: usize = 8192;

/// Gives the answer to a batch, or says that this node does not lead.
pub(crate) type DecisionCallback = Box<dyn FnOnce(Option<Vec<Decision>>) + Send>;

/// A batch of one proposing node.
struct Submission {
    proposals: Vec<Proposal>,
    respond: DecisionCallback,
}

/// An entry's answers, on hold.
pub(crate) struct DeferredResults(Vec<(DecisionCallback, Vec<Decision>)>);

impl DeferredResults {
    /// The entry is applied wherever it must be.
    pub(crate) fn release(self) {
        for (respond, results) in self.0 {
            respond(Some(results));
        }
    }

    /// This node leads no more: the proposers must ask its successor.
    pub(crate) fn abort(self) {
        for (respond, _) in self.0 {
            respond(None);
        }
    }
}

impl std::fmt::Debug for DeferredResults {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} answers", self.0.len())
    }
}

/// The ledger with what waits for its leases to run out.
#[derive(Debug)]
pub(crate) struct SharedLeaseTable {
    lease_table: Mutex<LeaseTable<DeferredResults>>,
    /// Woken when the next expiry may have moved.
    wake: Notify,
}

impl SharedLeaseTable {
    pub(crate) fn new(lease_table: LeaseTable<DeferredResults>) -> Self {
        Self {
            lease_table: Mutex::new(lease_table),
            wake: Notify::new(),
        }
    }

    /// Uses the ledger, and releases the answers that `act` returns after unlocking it.
    pub(crate) fn release_with(
        &self,
        act: impl FnOnce(&mut LeaseTable<DeferredResults>) -> Vec<DeferredResults>,
    ) {
        let due = act(&mut self.lease_table.lock());
        for deferred in due {
            deferred.release();
        }
    }

    /// Uses the ledger, and disowns the answers that `act` returns after unlocking it.
    pub(crate) fn abort_with(
        &self,
        act: impl FnOnce(&mut LeaseTable<DeferredResults>) -> Vec<DeferredResults>,
    ) {
        let aborted = act(&mut self.lease_table.lock());
        for deferred in aborted {
            deferred.abort();
        }
    }

    /// Uses the ledger.
    pub(crate) fn with<R>(&self, act: impl FnOnce(&mut LeaseTable<DeferredResults>) -> R) -> R {
        act(&mut self.lease_table.lock())
    }

    /// Holds an entry's answers.
    fn defer(&self, leader: LeaderId, index: u64, deferred: DeferredResults) {
        let result = self
            .lease_table
            .lock()
            .wait(leader, index, deferred, Instant::now());
        match result {
            Ok(due) => {
                // Something may be left waiting for a silent node.
                self.wake.notify_one();
                for deferred in due {
                    deferred.release();
                }
            }
            Err(deferred) => deferred.abort(),
        }
    }

    /// Releases answers as leases run out. Never ends.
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

/// Where proposals arrive at the leader.
pub(crate) struct ProposalBatcher {
    lease_table: Arc<SharedLeaseTable>,
    /// The same desk, for the entries under way.
    this: Weak<ProposalBatcher>,
    queue: Mutex<SubmissionQueue>,
    /// Held by whoever gives entries to openraft.
    writing: Mutex<()>,
    /// Set once openraft is built.
    writer: OnceLock<EntryWriter>,
}

/// How an entry is given to openraft.
type EntryWriter = Box<dyn Fn(Payload, LeaderId, CallbackResponder<WriteResult>) + Send + Sync>;

#[derive(Default)]
struct SubmissionQueue {
    submissions: VecDeque<Submission>,
    /// Entries that are not applied yet.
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

    /// Says how entries are given to openraft: within the call, so that they keep their order.
    pub(crate) fn set_writer(&self, writer: EntryWriter) {
        // Called once, when the part is built.
        drop(self.writer.set(writer));
    }

    /// Takes a batch in. It becomes an entry at once, or part of the next one if enough are under way.
    pub(crate) fn submit(&self, proposals: Vec<Proposal>, respond: DecisionCallback) {
        if self
            .lease_table
            .with(|lease_table| lease_table.leading())
            .is_none()
        {
            return respond(None);
        }
        // Not bounded here: every proposer bounds what it has open.
        self.queue
            .lock()
            .submissions
            .push_back(Submission { proposals, respond });
        self.write_waiting();
    }

    /// Turns what waits into entries as far as they may be under way. One caller at a time writes, so that entries are given
    /// to openraft in the order of the line; what others bring meanwhile, and entries that fail at once, that one sees to.
    fn write_waiting(&self) {
        loop {
            let Some(writing) = self.writing.try_lock() else {
                return;
            };
            loop {
                // The line must not be locked while writing: an entry that fails at once counts itself out.
                let next = self.queue.lock().next_entry();
                let Some((batch, callbacks)) = next else {
                    break;
                };
                self.write(batch, callbacks);
            }
            drop(writing);
            // A caller that came in vain before this lock was given back has left its work in the
            // line.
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

    /// Takes everything that waits, as far as it fits in an entry, and counts the entry as under way.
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

/// An entry under way; dropped when it is applied or has failed.
struct InFlightEntry(Weak<ProposalBatcher>);

impl Drop for InFlightEntry {
    fn drop(&mut self) {
        if let Some(batcher) = self.0.upgrade() {
            batcher.queue.lock().in_flight -= 1;
            batcher.write_waiting();
        }
    }
}

/// An entry was applied, or was not appended at all.
fn handle_write_result(
    lease_table: &SharedLeaseTable,
    leader: LeaderId,
    callbacks: Vec<(DecisionCallback, usize)>,
    result: WriteResult,
) {
    let response = match result {
        Ok(response) => response,
        Err(error) => {
            tracing::debug!(%error, "proposals were not appended; their proposers will ask again");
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

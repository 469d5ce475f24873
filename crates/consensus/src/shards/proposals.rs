//! Passes a leader's proposals to openraft, and resubmits those that it rejects after a stall.
//!
//! openraft rejects a write once its own lease has expired. If the shard's thread stalls, that can
//! happen although the node heartbeats have kept the real lease valid. The leader then renews
//! openraft's lease and submits all proposals again that the log has not stored yet.
//!
//! Meanwhile openraft may accept a proposal that follows a rejected one, or accept one twice. Each
//! proposal therefore has a sequence number, and the log stores a payload only if it is the next in
//! sequence. Any other becomes a blank entry. The stored proposals of a term are thus a prefix of
//! those proposed, without duplicates. Every other rejection fences the term.
//!
//! A payload is retained only until the log has it, which is normally within the same iteration of
//! the thread's event loop.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use openraft::Instant as _;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft_rt_tokio::TokioInstant;
use parking_lot::Mutex;

use super::group::ShardGroup;
use crate::raft::entry::proposed_payload;
use crate::raft::{CallbackResponder, LeaderId, Payload, TypeConfig, WriteResult};

/// The proposals that were submitted to openraft and that the log has not stored yet.
#[derive(Default)]
pub(super) struct UnstoredProposals(Mutex<Unstored>);

#[derive(Default)]
struct Unstored {
    term: u64,
    /// The sequence number of the last proposal.
    sequence: u64,
    payloads: VecDeque<Payload>,
    is_resubmission_due: bool,
}

impl UnstoredProposals {
    /// Numbers a proposal and retains it. Proposals of earlier terms are dropped.
    pub(super) fn push(&self, term: u64, payload: Payload) -> Payload {
        let mut unstored = self.0.lock();
        if std::mem::replace(&mut unstored.term, term) != term {
            unstored.payloads.clear();
        }
        unstored.sequence += 1;
        let payload = payload.with_sequence(unstored.sequence);
        unstored.payloads.push_back(payload.clone());
        payload
    }

    /// Releases the oldest proposal if it has this sequence number, and returns whether it has.
    pub(super) fn take_if_next(&self, sequence: u64) -> bool {
        let payloads = &mut self.0.lock().payloads;
        let is_next = payloads.front().map(Payload::sequence) == Some(sequence);
        is_next && payloads.pop_front().is_some()
    }

    /// Drops the proposals of `term` and of earlier terms.
    pub(super) fn discard_through(&self, term: u64) {
        let mut unstored = self.0.lock();
        if unstored.term <= term {
            unstored.payloads.clear();
        }
    }

    /// Returns true unless a resubmission is already waiting to begin.
    fn request_resubmission(&self) -> bool {
        !std::mem::replace(&mut self.0.lock().is_resubmission_due, true)
    }

    /// Returns the term and its proposals. A rejection after this call needs another resubmission.
    fn begin_resubmission(&self) -> (u64, VecDeque<Payload>) {
        let mut unstored = self.0.lock();
        unstored.is_resubmission_due = false;
        (unstored.term, unstored.payloads.clone())
    }
}

impl ShardGroup {
    /// Passes an entry to openraft within the call. If openraft's queue is full or its lease must be
    /// renewed, a task waits for that, and later proposals queue behind it.
    pub(crate) fn propose(self: &Arc<Self>, term: u64, parts: &[Bytes]) -> bool {
        if self.feed.leading() != Some(term) {
            return false;
        }
        let payload = proposed_payload(&self.leader_id(term), parts);
        let (group, proposed_at) = (Arc::clone(self), TokioInstant::now());
        let write = async move {
            group.renew_raft_lease(proposed_at).await;
            let payload = group.feed.unstored.push(term, payload);
            group.submit(term, payload).await
        };
        match self.proposals.call(write, |rest| drop(self.spawn(rest))) {
            Poll::Ready(sent) => sent,
            Poll::Pending => true,
        }
    }

    fn leader_id(&self, term: u64) -> LeaderId {
        let node_id = self.me();
        LeaderId { term, node_id }
    }

    /// Queues a write in openraft. Returns false if openraft has stopped.
    pub(super) async fn submit(self: &Arc<Self>, term: u64, payload: Payload) -> bool {
        // openraft holds the callback, and the group holds openraft.
        let group = Arc::downgrade(self);
        let callback = CallbackResponder::new(move |result: WriteResult| {
            if let Err(error) = result
                && let Some(group) = group.upgrade()
            {
                group.handle_rejection(term, &error);
            }
        });
        let write = self.raft.write(payload).with_leader(self.leader_id(term));
        let sent = write.responder(callback).await;
        if sent.is_err() {
            self.feed.fence(term);
        }
        sent.is_ok()
    }

    fn handle_rejection(self: Arc<Self>, term: u64, error: &ClientWriteError<TypeConfig>) {
        let has_raft_lease_expired = matches!(
            error,
            ClientWriteError::ForwardToLeader(to) if to.reason == ForwardReason::LeaseExpired
        );
        let may_keep_term = self.has_leader_lease(self.config.lease + self.election_delay());
        if !has_raft_lease_expired || !may_keep_term {
            tracing::debug!(term, %error, "failed to append an entry; fencing the term");
            self.feed.fence(term);
        } else if self.feed.unstored.request_resubmission() {
            // The queue keeps new proposals from overtaking the resubmitted ones.
            let resubmit = Arc::clone(&self).resubmit();
            let _ = self.proposals.call(resubmit, |rest| drop(self.spawn(rest)));
        }
    }

    async fn resubmit(self: Arc<Self>) {
        // Let openraft finish rejecting its batch, and publish its metrics.
        tokio::task::yield_now().await;
        self.renew_raft_lease(TokioInstant::now()).await;
        let (term, payloads) = self.feed.unstored.begin_resubmission();
        tracing::debug!(
            shard = self.shard.0,
            term,
            proposals = payloads.len(),
            "resubmitting proposals after a stall"
        );
        for payload in payloads {
            self.submit(term, payload).await;
        }
    }
}

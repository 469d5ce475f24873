//! Fences, with which a closing channel or connection waits until the queue leaders have processed
//! its earlier messages.

use super::stores::reads_deliveries;
use super::{PendingQueueRequest, SessionHost};
use std::collections::{BTreeMap, BTreeSet};
use warren_amqp091::CONNECTION_FORCED;
use warren_model::{NodeId, QueueId, Refusal};
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::wire::{
    ControlAction, QueueRequest, QueueRequestKind, QueueResponse, ToQueueLeader, ToSession,
};
use warren_node_core::proposals::COMMAND_TIMEOUT;
use warren_node_core::tasks;
use warren_session_host::{CONNECTION_CHANNEL, HostReply, QueueSession};

/// A request that completes when several workers have responded.
pub(super) struct PendingFence {
    /// The node of each worker that has yet to respond, keyed by request id.
    pub(super) pending: BTreeMap<u64, NodeId>,
    channel: u16,
    id: u64,
}

impl SessionHost {
    /// Sends a fence to every worker that knows this session, and replies once all have processed
    /// the session's earlier messages. On [`CONNECTION_CHANNEL`], the connection is closing.
    pub(super) fn fence(&mut self, channel: u16, id: u64) {
        if channel == CONNECTION_CHANNEL {
            self.send_last_batches();
            // A closing connection sends no more retained messages, so its pages are not requested.
            self.waiting_gets
                .retain(|_, request| !reads_deliveries(&request.kind));
        }
        self.flush();
        if channel == CONNECTION_CHANNEL && self.has_unfinished_work() {
            // Finish the client's publishes and requests before acknowledging its close.
            self.closing_fence = Some(id);
            return;
        }
        if channel == CONNECTION_CHANNEL {
            // Only the close can still tell the client that a change without a reply was refused.
            if let Some(refusal) = self.unsent_proposals.take_unreported() {
                return self.reply_through_inbox(channel, id, HostReply::Refused(refusal));
            }
            self.leave_queues();
        }
        let mut pending = BTreeMap::new();
        for &address in self.publisher.contacted_workers() {
            self.last_internal_request += 1;
            let message = QueueRequest {
                session: self.id,
                id: self.last_internal_request,
                queue: QueueId::default(),
                kind: QueueRequestKind::Fence,
            };
            if self
                .handles
                .messenger
                .send_to_worker(address, ToQueueLeader::Request(message))
                .is_ok()
            {
                pending.insert(self.last_internal_request, address.node);
            }
        }
        if channel == CONNECTION_CHANNEL
            && let Some(end) = self.take_end_command()
        {
            self.last_internal_request += 1;
            let own = self.last_internal_request;
            pending.insert(own, self.handles.cluster.id());
            let (inbox, deleted) = (
                self.inbox.clone(),
                self.handles
                    .clone()
                    .delete_exclusive(self.id, end, self.proposals.clone()),
            );
            tasks::spawn(async move {
                // The client waits no longer than the command timeout, even if the deletion fails.
                let _ = tokio::time::timeout(COMMAND_TIMEOUT, deleted).await;
                let _ = inbox.send(InboxMessage::Queue(ToSession::Response {
                    id: own,
                    response: QueueResponse::Done,
                }));
            });
        }
        if pending.is_empty() {
            self.reply_through_inbox(channel, id, HostReply::Done);
        } else {
            self.fences.push(PendingFence {
                pending,
                channel,
                id,
            });
        }
    }

    /// Sends the remaining work of a closing connection. Its settlements are logged at once.
    pub(super) fn send_last_batches(&mut self) {
        self.finish_commits();
        self.flush();
        self.publisher.hurry_settlements();
    }

    /// Ends the session at its queues. While settlements may have to be resent, the shards must keep
    /// its batch numbers, so only its consumers are removed.
    pub(super) fn leave_queues(&mut self) {
        if !self.publisher.has_uncommitted_settlements() {
            return self.publisher.notify_session_end();
        }
        let consumers: BTreeSet<u32> = self.attachments.keys().copied().collect();
        let mut queues = BTreeSet::new();
        // The messages of a released consumer must not go to another one of this session.
        for &consumer in &consumers {
            if let Some((address, queue)) = self.leader_of(consumer)
                && !queues.insert(queue)
            {
                self.send_supplement(address, queue, QueueRequestKind::Cancel { consumer });
            }
        }
        for consumer in consumers {
            self.consumer_call(consumer, ControlAction::Release);
        }
    }

    /// Closes the connection on behalf of an operator or the node. If the client's own close is
    /// waiting for unfinished work, it fails with `reason`.
    pub(crate) fn force_close(&mut self, session: &mut impl QueueSession, reason: &str) {
        match self.closing_fence.take() {
            Some(id) => {
                let reply = HostReply::Refused(Refusal::new(CONNECTION_FORCED, reason));
                session.reply(CONNECTION_CHANNEL, id, reply, self);
            }
            None => session.force_close(reason, self),
        }
    }

    /// Returns whether the connection's close waits only for the responses to its fence.
    pub(super) fn has_sent_closing_fence(&self) -> bool {
        self.fences.iter().any(|f| f.channel == CONNECTION_CHANNEL)
    }

    /// Returns whether any publish or request must complete before the connection closes. A client
    /// may close without waiting for responses, and only its connection can resend them to a new
    /// leader.
    pub(super) fn has_unfinished_work(&self) -> bool {
        let may_be_retried = |request: &PendingQueueRequest| {
            request.kind.is_harmful_if_late() && request.kind.consumer().is_none()
        };
        self.publisher.has_uncommitted_publishes()
            || !self.ordered.is_empty()
            || self.publisher.has_uncommitted_gets()
            || !self.held_back.is_empty()
            || !self.unsent_proposals.is_empty()
            || self.pending.values().any(may_be_retried)
    }

    /// Removes workers that have responded or were lost from all fences, and replies to the fences
    /// that are complete.
    pub(super) fn advance_fences(
        &mut self,
        session: &mut impl QueueSession,
        passed: impl Fn(u64, NodeId) -> bool,
    ) {
        for fence in &mut self.fences {
            fence.pending.retain(|&id, node| !passed(id, *node));
        }
        let done: Vec<PendingFence> = self
            .fences
            .extract_if(.., |f| f.pending.is_empty())
            .collect();
        for fence in done {
            session.reply(fence.channel, fence.id, HostReply::Done, self);
        }
    }
}

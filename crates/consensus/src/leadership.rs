//! Leadership, and this node's lease: the task that tells the ledger of this node's elections, and
//! the one that keeps the lease.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ServerState};
use openraft_rt_tokio::TokioInstant;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_transport::{Frame, RequestError, TrafficClass};

use crate::entry::Proposal;
use crate::in_order;
use crate::metadata::{BOOTSTRAP, MetadataCore};
use crate::proposer::{BatchError, BatchResult};
use crate::raft::LeaderId;
use crate::wire::{LeaderHint, Reply, Request};

/// The shortest time between two looks at openraft's metrics, which change with every entry.
const METRICS_POLL_INTERVAL: Duration = Duration::from_millis(2);

impl MetadataCore {
    /// Tells the ledger of elections of this node and the others of who leads. Never ends.
    pub(crate) async fn watch_leadership(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        loop {
            let (elected, leader) = {
                let latest = metrics.borrow_watched();
                let mine = latest.vote.committed && latest.vote.leader_id.node_id == self.me();
                (
                    (latest.state == ServerState::Leader && mine).then_some(latest.vote.leader_id),
                    latest.current_leader,
                )
            };
            if self.lease_table.with(|lease_table| lease_table.elected()) != elected {
                match elected {
                    Some(leader) => self.begin_leading(leader),
                    None => self
                        .lease_table
                        .abort_with(|lease_table| lease_table.resign()),
                }
            }
            // As long as this node is not ready to lead, nobody should ask it to.
            let leader = leader.filter(|leader| *leader != self.me() || elected.is_some());
            let changed = self.leader.send_if_modified(|current| {
                let changed = *current != leader;
                *current = leader;
                changed
            });
            if changed {
                tracing::info!(node = %self.config.name, ?leader, "metadata leader changed");
                self.wake_all_tasks();
            }
            if metrics.changed().await.is_err() {
                // openraft has stopped.
                self.lease_table
                    .abort_with(|lease_table| lease_table.resign());
                self.leader.send_replace(None);
                return;
            }
            tokio::time::sleep(METRICS_POLL_INTERVAL).await;
        }
    }

    fn begin_leading(&self, leader: LeaderId) {
        let members: Vec<NodeId> = {
            let metrics = self.raft.metrics();
            let latest = metrics.borrow_watched();
            let effective = latest.membership_config.nodes().map(|(node, _)| *node);
            effective
                .chain(
                    latest
                        .committed_membership_config
                        .nodes()
                        .map(|(node, _)| *node),
                )
                .filter(|node| *node != self.me())
                .collect()
        };
        // The applied id is read under the ledger's lock: what is applied later, the ledger will be told.
        self.lease_table.abort_with(|lease_table| {
            lease_table.lead(leader, members, self.machine.applied(), Instant::now())
        });
    }

    /// When this leader sent what a majority has answered last, if it leads.
    pub(crate) fn quorum_ack(&self) -> Option<Instant> {
        let metrics = self.raft.metrics();
        let latest = metrics.borrow_watched();
        if latest.state != ServerState::Leader {
            return None;
        }
        let alone = latest
            .membership_config
            .voter_ids()
            .all(|voter| voter == self.me());
        // The clock is read before the age is taken, so that the result is no later than the truth.
        let read = Instant::now();
        if alone {
            return Some(read);
        }
        let age = TokioInstant::now() - latest.last_quorum_acked?.into_inner();
        read.checked_sub(age)
    }

    /// Whether this leader has been cut off from its majority: what it takes into its log may be committed much later, when whoever asked has been refused.
    fn has_lost_quorum(&self) -> bool {
        // One that was just elected has not asked anybody yet.
        let ack = self.quorum_ack();
        ack.is_some_and(|ack| ack + self.config.lease < Instant::now())
    }

    /// Renews this node's lease. Never ends.
    pub(crate) async fn renew_lease(self: Arc<Self>) {
        let mut leaders = self.leader.subscribe();
        let period = self.config.lease / 5;
        loop {
            let leader = *leaders.borrow_and_update();
            let pause = match leader {
                None => period,
                Some(leader) if leader == self.me() => {
                    self.renew_own_lease();
                    self.config.heartbeat / 2
                }
                Some(leader) => {
                    let renewed = tokio::select! {
                        renewed = self.renew_with(leader) => renewed,
                        // A dead leader never answers, and its successor would at once.
                        _ = leaders.changed() => continue,
                    };
                    if renewed {
                        period
                    } else {
                        self.config.heartbeat / 4
                    }
                }
            };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                // The sender lives as long as `self`.
                _ = leaders.changed() => {}
            }
        }
    }

    /// The leader's own lease: as long as the quorum's word, once everything answered before is applied here.
    pub(crate) fn renew_own_lease(&self) {
        let acked_index = self.lease_table.with(|lease_table| {
            lease_table
                .leading()
                .and_then(|_| lease_table.acked_index())
        });
        if let (Some(acked_index), Some(ack)) = (acked_index, self.quorum_ack()) {
            self.lease.grant(ack, ack + self.config.lease, acked_index);
        }
    }

    async fn renew_with(&self, leader: NodeId) -> bool {
        let applied = self.machine.table().version();
        let request = Request::Renew {
            incarnation: self.config.incarnation,
            applied,
        };
        // The lease counts from here: whatever happens on the way makes it shorter.
        let requested_at = Instant::now();
        let reply = self
            .send_request(leader, &request, self.config.lease / 2)
            .await;
        *self.unresponsive_leader.lock() = reply.is_none().then_some(leader);
        match reply {
            Some(Reply::Granted(grant)) => {
                self.lease.grant(
                    requested_at,
                    requested_at + Duration::from_nanos(grant.nanos),
                    grant.must_apply,
                );
                true
            }
            Some(Reply::NotMember) => {
                self.note_not_a_member();
                false
            }
            // A leader that does not know this node as a member sends nothing that would tell it who leads.
            Some(Reply::NotLeader { leader: Some(hint) })
                if hint.node != leader && hint.node != self.me() =>
            {
                let hinted_reply = self.send_request(hint.node, &request, self.config.lease / 2);
                if let Some(Reply::NotMember) = hinted_reply.await {
                    self.note_not_a_member();
                }
                false
            }
            Some(_) | None => false,
        }
    }

    /// The leader does not know this node as a member.
    fn note_not_a_member(&self) {
        self.not_a_member.store(true, Ordering::Release);
        self.wakeups[BOOTSTRAP].notify_one();
    }

    /// The index that the leader says must be applied to see everything that is answered.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "a reply that does not fit the request is one error, whichever it is"
    )]
    pub(crate) async fn read_index(&self, timeout: Duration) -> Option<u64> {
        let leader = (*self.leader.borrow())?;
        if leader == self.me() {
            self.renew_own_lease();
            return None;
        }
        match self
            .send_request(leader, &Request::ReadIndex, timeout.min(self.config.lease))
            .await?
        {
            Reply::Index(index) => Some(index),
            _ => None,
        }
    }

    /// Sends a request on the Control class; none if no reply that can be read comes.
    pub(crate) async fn send_request(
        &self,
        node: NodeId,
        request: &Request,
        timeout: Duration,
    ) -> Option<Reply> {
        let head = request
            .encode()
            .inspect_err(|error| tracing::error!(%error, "a request cannot be encoded"))
            .ok()?;
        let reply = self
            .wire
            .request(
                node,
                TrafficClass::Control,
                Frame {
                    head,
                    bulk: Bytes::new(),
                },
                timeout,
            )
            .await
            .ok()?;
        Reply::decode(&reply.head)
            .inspect_err(|error| tracing::warn!(%node, %error, "a reply cannot be read"))
            .ok()
    }

    /// Sends a batch of this node's proposals to the leader, within the call, and calls back once.
    pub(crate) fn send_proposals(
        &self,
        leader: NodeId,
        proposals: Vec<Proposal>,
        on_result: Box<dyn FnOnce(BatchResult) + Send>,
    ) {
        if leader == self.me() {
            let leads = self
                .lease_table
                .with(|lease_table| lease_table.leading())
                .is_some();
            if !leads || self.has_lost_quorum() {
                return on_result(Err(BatchError::NotSent));
            }
            return self.batcher.submit(
                proposals,
                Box::new(move |decisions| on_result(decisions.ok_or(BatchError::Unknown))),
            );
        }
        // A leader that has died is linked until the transport notices, which may be after this node's lease has run out: what were sent to
        // it would be neither made nor refused.
        if *self.unresponsive_leader.lock() == Some(leader) {
            return on_result(Err(BatchError::NotSent));
        }
        let head = match (Request::Propose { proposals }).encode() {
            Ok(head) => head,
            Err(error) => {
                tracing::error!(%error, "proposals cannot be encoded");
                return on_result(Err(BatchError::NotSent));
            }
        };
        // The leader holds answers back for as long as a silent node may hold a lease.
        let timeout = self.config.lease * 2 + Duration::from_secs(1);
        let reply = self.wire.request(
            leader,
            TrafficClass::Control,
            Frame {
                head,
                bulk: Bytes::new(),
            },
            timeout,
        );
        let complete = async move {
            on_result(match reply.await.map(|reply| Reply::decode(&reply.head)) {
                Ok(Ok(Reply::Proposed { results })) => Ok(results),
                // It does not lead, or does not any more; or its reply cannot be read.
                Ok(Ok(_) | Err(_)) => Err(BatchError::Unknown),
                Err(RequestError::Unreachable) => Err(BatchError::NotSent),
                Err(_) => Err(BatchError::Unknown),
            });
        };
        // The first poll queues the request.
        let mut complete = Box::pin(complete);
        if in_order::poll_first(&mut complete).is_pending() {
            drop(self.spawn(complete));
        }
    }

    /// The node to ask instead of this one.
    pub(crate) fn leader_hint(&self) -> Option<LeaderHint> {
        let leader = (*self.leader.borrow())?;
        if let Some(record) = self.machine.table().read().node(leader) {
            return Some(LeaderHint {
                node: leader,
                name: record.name.clone(),
                address: record.address.clone(),
            });
        }
        let metrics = self.raft.metrics();
        let latest = metrics.borrow_watched();
        let member = latest.membership_config.get_node(&leader)?;
        Some(LeaderHint {
            node: leader,
            name: member.name.clone(),
            address: member.address.clone(),
        })
    }
}

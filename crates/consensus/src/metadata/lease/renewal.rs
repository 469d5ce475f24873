//! Leader tracking and lease renewal in the metadata group.
//!
//! One task watches openraft, publishes the current leader, and informs the lease table when this
//! node gains or loses leadership. Another renews this node's routing lease. The module also sends
//! this node's control requests and proposals to the leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};
use warren_model::NodeId;
use warren_transport::{Frame, RequestError, TrafficClass};

use crate::metadata::proposer::{BatchError, BatchResult};
use crate::metadata::{BOOTSTRAP, MetadataCore};
use crate::raft::entry::Proposal;
use crate::raft::leadership::lease_clock::LeaseInstant;
use crate::raft::messages::{LeaderHint, Reply, Request};
use crate::raft::{LeaderId, in_order};

/// Minimum interval between reads of openraft's metrics, which change with every entry.
const METRICS_POLL_INTERVAL: Duration = Duration::from_millis(2);

impl MetadataCore {
    /// Informs the lease table when this node gains or loses leadership, and publishes the current
    /// leader to the other tasks. Runs until openraft stops.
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
            // Do not publish this node as leader until it is ready to lead.
            let leader = leader.filter(|leader| *leader != self.me() || elected.is_some());
            let changed = self.leader.send_if_modified(|current| {
                let changed = *current != leader;
                *current = leader;
                changed
            });
            if changed {
                self.log_leader(leader);
                self.wake_all_tasks();
            }
            if metrics.changed().await.is_err() {
                // openraft has stopped.
                self.lease_table
                    .abort_with(|lease_table| lease_table.resign());
                self.leader.send_replace(None);
                return;
            }
            sleep(METRICS_POLL_INTERVAL).await;
        }
    }

    fn log_leader(&self, leader: Option<NodeId>) {
        let node = &self.config.name;
        let Some(leader) = leader else {
            return tracing::info!(%node, "metadata group has no leader");
        };
        // Right after a restart, only the Raft membership may know the leader's name.
        let in_table = self
            .machine
            .table()
            .read()
            .node(leader)
            .map(|record| record.name.clone());
        let in_membership = || {
            let metrics = self.raft.metrics();
            let latest = metrics.borrow_watched();
            latest
                .membership_config
                .get_node(&leader)
                .map(|member| member.name.clone())
        };
        let leader = in_table
            .or_else(in_membership)
            .unwrap_or_else(|| leader.to_string());
        tracing::info!(%node, %leader, "metadata leader changed");
    }

    fn begin_leading(&self, leader: LeaderId) {
        self.config.health.elections.note_leading(None, leader.term);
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
        // The lease table is locked while the routing table is, and that while the applied id is. The
        // id must therefore be read outside. The second read covers an entry applied in between.
        let applied = self.machine.applied();
        self.lease_table
            .abort_with(|lease_table| lease_table.lead(leader, members, applied, Instant::now()));
        if let Some(id) = self.machine.applied() {
            self.lease_table
                .with(|lease_table| lease_table.applied_here(id));
        }
    }

    /// Returns when this node sent the last heartbeat that a quorum acknowledged, or `None` if it
    /// is not the leader.
    pub(crate) fn quorum_ack(&self) -> Option<LeaseInstant> {
        let metrics = self.raft.metrics();
        let latest = metrics.borrow_watched();
        if latest.state != ServerState::Leader {
            return None;
        }
        let voter_sets = latest.membership_config.membership().get_joint_config();
        self.acks
            .quorum_ack(self.me(), latest.current_term, voter_sets)
    }

    /// Whether this leader has lost contact with its quorum. An entry appended now could commit
    /// long after its proposer was refused.
    pub(crate) fn has_lost_quorum(&self) -> bool {
        // A newly elected leader has no acknowledgement yet, which does not count as a loss.
        let ack = self.quorum_ack();
        ack.is_some_and(|ack| self.config.lease_clock.since(ack) > self.config.lease)
    }

    /// Renews this node's lease periodically. Never returns.
    pub(crate) async fn renew_lease(self: Arc<Self>) {
        let mut leaders = self.leader.subscribe();
        loop {
            let leader = *leaders.borrow_and_update();
            tokio::select! {
                () = self.renew_and_pause(leader) => {}
                // Do not wait for a dead leader to time out when its successor can respond
                // immediately. The sender lives as long as `self`.
                _ = leaders.changed() => {}
            }
        }
    }

    /// Tries to renew the lease, and waits until the next attempt is due.
    async fn renew_and_pause(&self, leader: Option<NodeId>) {
        let (period, heartbeat) = (self.config.lease / 5, self.config.heartbeat);
        let schedule = &self.config.schedule;
        self.report_large_entry();
        if self.lease.is_valid() {
            let applied_index = self.machine.table().version();
            self.proposer.record_progress(applied_index);
        }
        match leader {
            None => sleep(period).await,
            Some(leader) if leader == self.me() => {
                self.renew_own_lease();
                match self.lease.is_valid() {
                    true => schedule.sleep_to_tick(heartbeat).await,
                    false => sleep(heartbeat / 2).await,
                }
            }
            Some(_) if self.should_withdraw() => sleep(period).await,
            Some(leader) => match self.renew_with(leader).await {
                true => schedule.sleep_to_heartbeat(leader, period).await,
                false => sleep(heartbeat / 4).await,
            },
        }
    }

    /// Renews the leader's own lease. It lasts one lease period from the last quorum
    /// acknowledgement, and is valid once all acknowledged entries are applied locally.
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
        // The leader takes this index as an acknowledgement. The table's version is unsuitable,
        // because it rises before a change of users or permissions is synced.
        let applied = self.lease.applied_index();
        let request = Request::Renew {
            incarnation: self.config.incarnation,
            applied,
        };
        // Count the lease from before the request, so that any delay only shortens it.
        let requested_at = self.config.lease_clock.now();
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
            // A leader sends nothing to a non-member, so this node would never learn of the new
            // leader through Raft. Check its membership with the hinted node.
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

    /// Records that the leader does not list this node as a member, and wakes the bootstrap task.
    fn note_not_a_member(&self) {
        self.not_a_member.store(true, Ordering::Release);
        self.wakeups[BOOTSTRAP].notify_one();
    }

    /// Requests from the leader the index that must be applied to see all acknowledged changes. On
    /// the leader itself, renews the lease and returns `None`.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "every unexpected reply is handled as one error"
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

    /// Sends a request on the `Control` traffic class. Returns `None` if no valid reply arrives in
    /// time.
    pub(crate) async fn send_request(
        &self,
        node: NodeId,
        request: &Request,
        timeout: Duration,
    ) -> Option<Reply> {
        let head = request
            .encode()
            .inspect_err(|error| tracing::error!(%error, "failed to encode a request"))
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
            .inspect_err(|error| tracing::warn!(%node, %error, "failed to decode a reply"))
            .ok()
    }

    /// Sends a batch of this node's proposals to `leader` within the call. Calls `on_result` once.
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
        // A dead leader stays connected until the transport notices, possibly after this node's
        // lease has expired. Proposals sent to it would have an unknown outcome, so fail them as
        // not sent.
        if *self.unresponsive_leader.lock() == Some(leader) {
            return on_result(Err(BatchError::NotSent));
        }
        let head = match (Request::Propose { proposals }).encode() {
            Ok(head) => head,
            Err(error) => {
                tracing::error!(%error, "failed to encode proposals");
                return on_result(Err(BatchError::NotSent));
            }
        };
        // The leader withholds results for as long as an unresponsive node may hold a lease.
        let timeout = self.config.lease * 2 + Duration::from_secs(1);
        let reply = self.wire.request_with_metadata(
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
                // The peer is not, or no longer, the leader, or its reply is malformed.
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

    /// Returns the current leader's id and address, for redirecting a request.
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

//! Handles link events, requests and messages from peers for the metadata group.
//!
//! The transport's tasks call these functions, which return without waiting. Appends reach openraft
//! in arrival order: each is submitted within the call, and only its response is awaited in another
//! task. Raft requests first pass the rollback check of `DataGenerations`.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use warren_model::{Incarnation, NodeId};
use warren_transport::{Frame, Hello, TrafficClass};

use crate::metadata::lease::table::{AppliedReport, LeaseRefusal};
use crate::metadata::{BOOTSTRAP, MetadataCore, PeerRefusal, WrongName};
use crate::raft::bulk::unpack_entries;
use crate::raft::entry::{Malformed, Proposal};
use crate::raft::leadership::vote_policy::VoteKind;
use crate::raft::log::METADATA;
use crate::raft::messages::{Notification, Reply, Request};
use crate::raft::position::LowerBounds;
use crate::raft::serve;
use crate::raft::wire::ReplySender;

impl MetadataCore {
    pub(crate) fn admit(&self, peer: &Hello) -> Result<(), PeerRefusal> {
        let (ours, level) = {
            let table = self.machine.table().read();
            // A stale table may have an outdated name.
            if let Some(record) = table.node(peer.node).filter(|_| self.lease.is_valid()) {
                WrongName::check(&peer.name, &record.name, table.nodes().count())?;
            }
            (table.cluster().map(|(cluster, _)| cluster), table.level())
        };
        match (ours, peer.cluster) {
            (Some(ours), Some(theirs)) if ours != theirs => Err(PeerRefusal::OtherCluster {
                peer: peer.name.clone(),
                theirs,
                node: self.config.name.clone(),
                ours,
            }),
            (Some(_) | None, Some(_) | None) if peer.level < level => {
                Err(PeerRefusal::OldRelease {
                    peer: peer.name.clone(),
                    supported: peer.level,
                    level,
                })
            }
            (Some(_) | None, Some(_) | None) => Ok(()),
        }
    }

    pub(crate) fn link_up(self: &Arc<Self>, peer: &Hello) {
        self.links.lock().insert(peer.node, peer.clone());
        self.update_alone();
        if let Some(notification) = self.generations.link_up(peer) {
            self.send_notification(peer.node, &notification);
        }
        self.wake_all_tasks();
        // openraft backs off from an unreachable node. Reset the backoff now that the node is
        // connected.
        let (core, node) = (Arc::clone(self), peer.node);
        drop(self.spawn(async move { core.raft.trigger().reset_backoff([node]).await }));
    }

    pub(crate) fn link_down(&self, peer: &Hello) {
        self.generations.link_down(peer.node);
        self.links.lock().remove(&peer.node);
        self.snapshots.lock().remove(&peer.node);
    }

    pub(crate) fn handle_message(&self, from: NodeId, class: TrafficClass, frame: &Frame) {
        match Notification::decode(&frame.head) {
            // A node still applies entries while its state store hangs, and each report would count as
            // a sign of life. Unless the node withdraws, its lease requests carry the same index.
            Ok(Notification::Applied { .. }) if self.config.health.is_peer_disk_hung(from) => {}
            Ok(Notification::Applied {
                incarnation,
                applied,
            }) => {
                self.lease_table.release_with(|lease_table| {
                    lease_table.report(
                        from,
                        AppliedReport {
                            incarnation,
                            applied,
                        },
                        Instant::now(),
                    )
                });
            }
            Ok(Notification::Generations { own, yours }) => {
                if let Some(notification) = self.generations.handle_report(from, own, yours) {
                    self.send_notification(from, &notification);
                }
            }
            Ok(Notification::ApplyingLargeEntry) => self.handle_large_entry_notice(from),
            Err(error) => tracing::warn!(%from, ?class, %error, "failed to decode a message"),
        }
    }

    /// Sends a one-way message, which may be lost.
    pub(crate) fn send_notification(&self, node: NodeId, notification: &Notification) {
        match notification.encode() {
            Ok(head) => self
                .wire
                .send(node, TrafficClass::Control, Frame::from_head(head)),
            Err(error) => tracing::error!(%error, "failed to encode a message"),
        }
    }

    pub(crate) fn handle_request(
        self: &Arc<Self>,
        from: NodeId,
        request: Request,
        bulk: Bytes,
        reply_to: ReplySender,
    ) {
        if request.is_raft_request() {
            // Use a weak reference: `self` owns the gate in which the request may wait.
            let core = Arc::downgrade(self);
            self.generations.enter(from, move || {
                if let Some(core) = core.upgrade() {
                    core.serve_request(from, request, bulk, reply_to);
                }
            });
        } else {
            self.serve_request(from, request, bulk, reply_to);
        }
    }

    fn serve_request(
        self: &Arc<Self>,
        from: NodeId,
        request: Request,
        bulk: Bytes,
        reply_to: ReplySender,
    ) {
        if self.stopped.load(Ordering::Acquire) {
            // Dropping `reply_to` signals to the requester that no reply will come.
            return;
        }
        if request.is_raft_request() && self.log.is_suspended() {
            let reason = "the metadata log of this node is waiting for a repair";
            return reply_to.send(&Reply::Failed(reason.into()));
        }
        let bound = self.generations.enforced_bound(METADATA);
        if let Some(refusal) = bound.and_then(|bound| bound.refuse_deposed_leader(&request)) {
            return reply_to.send(&refusal);
        }
        if let Some(refusal) = self.commit_guard.refuse_snapshot(&request) {
            return reply_to.send(&refusal);
        }
        let health = &self.config.health;
        if let Some(reply) =
            serve::reply_if_log_hangs(health, &self.heartbeat_acker, &request, &bulk)
        {
            return reply_to.send(&reply);
        }
        let (raft, acker) = (self.raft.clone(), Arc::clone(&self.heartbeat_acker));
        match request {
            Request::Append {
                vote,
                previous,
                committed,
            } => match unpack_entries(bulk) {
                Ok(entries) => {
                    let rpc = serve::append_request(vote, previous, committed, entries);
                    if let Some(refusal) = self.commit_guard.refuse_append(&rpc) {
                        return reply_to.send(&refusal);
                    }
                    self.elections.observe_commit(rpc.leader_commit);
                    self.reply_in_order(serve::append(raft, acker, rpc), reply_to);
                }
                Err(error) => reply_to.send(&Reply::Failed(error.to_string())),
            },
            Request::Vote(candidacy) | Request::PreVote(candidacy) => {
                let kind = match matches!(request, Request::Vote(_)) {
                    true => VoteKind::Vote,
                    false => VoteKind::PreVote,
                };
                let policy = &self.vote_policy;
                let vote = serve::vote(raft, acker, policy, bound, false, kind, candidacy);
                self.reply_in_order(vote, reply_to);
            }
            Request::Transfer { from, to, last } => {
                let transfer = serve::transfer(raft, acker, from, to, last);
                self.reply_in_order(transfer, reply_to);
            }
            Request::Snapshot {
                transfer,
                number,
                end,
            } => self.handle_snapshot_part(from, transfer, number, end, bulk, reply_to),
            Request::Propose { proposals } => self.handle_proposals(from, proposals, reply_to),
            Request::Renew {
                incarnation,
                applied,
            } => reply_to.send(&self.handle_renew(
                from,
                AppliedReport {
                    incarnation,
                    applied,
                },
            )),
            Request::Release { incarnation } => {
                self.handle_release(from, incarnation);
                reply_to.send(&Reply::Done);
            }
            Request::ReadIndex => reply_to.send(&self.handle_read_index()),
            Request::TableDigest { index } => self.handle_table_digest(index, reply_to),
            Request::NodeUpCheck => reply_to.send(&self.handle_node_up_check(from)),
            Request::SnapshotBase | Request::SnapshotOffer { .. } => reply_to.send(&Reply::Failed(
                "request is not supported by the metadata group".into(),
            )),
            Request::Positions => {
                let core = Arc::clone(self);
                drop(self.spawn(async move {
                    let reply = |positions| Reply::Positions(positions, core.members());
                    let failed = |error: std::io::Error| Reply::Failed(error.to_string());
                    reply_to.send(&core.raft_positions().await.map_or_else(failed, reply))
                }));
            }
            Request::Probe => reply_to.send(&self.handle_probe()),
            Request::BootstrapPromise { names } => {
                reply_to.send(&self.handle_bootstrap_promise(from, &names))
            }
            Request::Join { name, address } => {
                let core = Arc::clone(self);
                drop(self.spawn(async move {
                    reply_to.send(&core.admit_member(from, name, address).await)
                }));
            }
        }
    }

    /// Submits a request to openraft within this call, and awaits the response in another task.
    fn reply_in_order(
        &self,
        reply: impl Future<Output = Reply> + Send + 'static,
        reply_to: ReplySender,
    ) {
        serve::reply_in_order(reply, reply_to, |rest| drop(self.spawn(rest)));
    }

    fn handle_proposals(
        self: &Arc<Self>,
        from: NodeId,
        proposals: Vec<Proposal>,
        reply_to: ReplySender,
    ) {
        if proposals.iter().any(|proposal| proposal.node != from) {
            let error = Malformed::new("proposals", "the proposer is not the sending node");
            return reply_to.send(&Reply::Failed(error.to_string()));
        }
        let core = Arc::clone(self);
        let respond = move |results: Option<Vec<_>>| match results {
            Some(results) => reply_to.send(&Reply::Proposed { results }),
            None => reply_to.send(&Reply::NotLeader {
                leader: core.leader_hint(),
            }),
        };
        self.batcher.submit(proposals, Box::new(respond));
    }

    fn handle_renew(&self, node: NodeId, state: AppliedReport) -> Reply {
        let is_member = {
            let metrics = self.raft.metrics();
            let latest = metrics.borrow_watched();
            latest.committed_membership_config.get_node(&node).is_some()
        };
        let now = Instant::now();
        let mut granted = Err(LeaseRefusal::NotLeading);
        // The age is read after `now`, so the result errs on the early side.
        let age = self
            .quorum_ack()
            .map(|ack| self.config.lease_clock.since(ack));
        let ack = age.and_then(|age| now.checked_sub(age));
        self.lease_table.release_with(|lease_table| {
            granted = lease_table.renew(node, state, ack, is_member, now);
            lease_table.expire(now)
        });
        match granted {
            Ok(grant) => Reply::Granted(grant),
            Err(LeaseRefusal::NotLeading) => Reply::NotLeader {
                leader: self.leader_hint(),
            },
            Err(LeaseRefusal::NoQuorum) => Reply::Refused("leader has lost its quorum".into()),
            Err(LeaseRefusal::NotMember) => Reply::NotMember,
            Err(LeaseRefusal::Lagging { is_first }) => {
                if is_first {
                    tracing::warn!(
                        %node,
                        applied = state.applied,
                        "a node lags behind the metadata log; it stops routing until it has caught up"
                    );
                }
                Reply::Refused("the node lags behind the metadata log".into())
            }
        }
    }

    fn handle_release(&self, node: NodeId, incarnation: Incarnation) {
        self.lease_table
            .release_with(|lease_table| lease_table.release(node, incarnation, Instant::now()));
    }

    /// Returns the last acknowledged index. While this leader holds its own lease, no other leader
    /// can have acknowledged a later one.
    fn handle_read_index(&self) -> Reply {
        self.renew_own_lease();
        let acked_index = self.lease_table.with(|lease_table| {
            lease_table
                .leading()
                .and_then(|_| lease_table.acked_index())
        });
        match acked_index {
            Some(index) if self.lease.is_valid() => Reply::Index(index),
            Some(_) | None => Reply::NotLeader {
                leader: self.leader_hint(),
            },
        }
    }

    fn handle_node_up_check(&self, from: NodeId) -> Reply {
        // `NodeUp` displaces a namesake, which only a node that `admit_member` accepted may do.
        if !self.is_raft_member(from) {
            Reply::NotMember
        } else if self.is_continuity_known(from) {
            Reply::Done
        } else {
            Reply::Refused("not yet known whether the whole cluster restarted".into())
        }
    }

    /// Describes this node's cluster and leader to a node that is looking for one.
    fn handle_probe(&self) -> Reply {
        let cluster = self
            .machine
            .table()
            .read()
            .cluster()
            .map(|(cluster, _)| cluster);
        Reply::ClusterInfo {
            cluster,
            fresh: self.may_bootstrap(),
            leader: self.leader_hint(),
        }
    }

    fn handle_bootstrap_promise(&self, from: NodeId, names: &[String]) -> Reply {
        let requester = self.links.lock().get(&from).map(|hello| hello.name.clone());
        if !self.may_bootstrap() {
            return Reply::Refused(format!(
                "node '{}' already belongs or has belonged to a cluster",
                self.config.name
            ));
        }
        if names != self.config.names() {
            let reason = format!(
                "node '{}' is configured with the nodes {:?}, not {names:?}; the list must be the same on all nodes",
                self.config.name,
                self.config.names()
            );
            tracing::error!(%reason, "failed to bootstrap the cluster: node lists differ");
            return Reply::Refused(reason);
        }
        if requester.as_deref() != names.first().map(String::as_str) {
            return Reply::Refused(format!(
                "only the node whose name sorts first, '{}', may bootstrap the cluster",
                names.first().map_or("", String::as_str)
            ));
        }
        self.wakeups[BOOTSTRAP].notify_one();
        Reply::Done
    }
}

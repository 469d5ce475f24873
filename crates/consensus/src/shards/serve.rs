//! Handles peers' Raft requests to a shard group.
//!
//! The transport's tasks call these functions, which return without waiting. Appends reach openraft
//! in arrival order. Vote requests first pass the group's `VotePolicy`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use warren_model::{NodeId, ShardId};
use warren_transport::{Frame, TrafficClass};

use super::append_space::NewEntries;
use super::group::ShardGroup;
use super::snapshots::SnapshotPart;
use crate::raft::bulk::{unpack_entries, unpack_single_entry};
use crate::raft::entry::{LogIdRecord, Malformed};
use crate::raft::leadership::vote_policy::VoteKind;
use crate::raft::messages::{BulkFormat, GroupId, Reply, Request};
use crate::raft::network::{NO_SPACE, payload_bytes};
use crate::raft::position::LowerBounds;
use crate::raft::wire::ReplySender;
use crate::raft::{Entry, TypeConfig, log, serve};

/// Decodes a request and dispatches it to its shard's group.
pub(crate) fn handle_request(
    find: impl FnOnce(ShardId) -> Option<Arc<ShardGroup>>,
    from: NodeId,
    class: TrafficClass,
    frame: Frame,
    reply_to: ReplySender,
) {
    let (shard, format, request) = match GroupId::decode_shard_head(&frame.head) {
        Ok(read) => read,
        Err(error) => {
            tracing::warn!(%from, ?class, %error, "failed to decode a shard request");
            return reply_to.send(&Reply::Failed(error.to_string()));
        }
    };
    match find(shard) {
        Some(group)
            if class == TrafficClass::Shard && matches!(request, Request::Append { .. }) =>
        {
            group.serve_append_in_order(from, request, (format, frame.bulk), reply_to);
        }
        Some(group) => group.serve(from, request, format, frame.bulk, reply_to),
        None => reply_to.send(&Reply::Failed(format!(
            "shard {} is not running on this node",
            shard.0
        ))),
    }
}

impl ShardGroup {
    pub(super) fn serve(
        self: &Arc<Self>,
        from: NodeId,
        request: Request,
        format: BulkFormat,
        bulk: Bytes,
        reply_to: ReplySender,
    ) {
        if self.ended.load(Ordering::Acquire) {
            return reply_to.send(&Reply::Failed(format!(
                "the Raft group of shard {} has stopped on this node",
                self.shard.0
            )));
        }
        if self.yields_to_peers_after_stall() {
            return reply_to.send(&Reply::Failed(
                "the shard's thread is not responding".into(),
            ));
        }
        if let Some(refusal) = self.refuse_other_epoch(&request) {
            return reply_to.send(&refusal);
        }
        let bound = self.generations.enforced_bound(log::group_of(self.shard));
        let bound = bound.filter(|bound| bound.applies_in(self.epoch));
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
        // The log cannot be reclaimed while the state store hangs, so entries would fill the disk.
        if !bulk.is_empty() && self.should_withdraw() {
            return reply_to.send(&serve::hung_disk_reply());
        }
        let spawn = |rest| drop(self.spawn(rest));
        let (raft, acker) = (self.raft.clone(), Arc::clone(&self.heartbeat_acker));
        match request {
            Request::Append {
                vote,
                previous,
                committed,
            } => match decode_entries(previous, format, bulk) {
                Ok(entries) => {
                    let rpc = serve::append_request(vote, previous, committed, entries);
                    self.handle_append(rpc, reply_to);
                }
                Err(error) => reply_to.send(&Reply::Failed(error.to_string())),
            },
            Request::Vote(candidacy) | Request::PreVote(candidacy) => {
                let kind = match matches!(request, Request::Vote(_)) {
                    true => VoteKind::Vote,
                    false => VoteKind::PreVote,
                };
                let policy = &self.vote_policy;
                let has_lease = self.is_acked_within(self.config.lease);
                let vote = serve::vote(raft, acker, policy, bound, has_lease, kind, candidacy);
                serve::reply_in_order(vote, reply_to, spawn);
            }
            Request::Transfer { from, to, last } => {
                let transfer = serve::transfer(raft, acker, from, to, last);
                serve::reply_in_order(transfer, reply_to, spawn);
            }
            Request::Snapshot {
                transfer,
                number,
                end,
            } => {
                let part = SnapshotPart {
                    from,
                    transfer,
                    number,
                    end,
                    bulk,
                };
                self.handle_snapshot_part(part, reply_to);
            }
            Request::SnapshotBase => self.handle_snapshot_base(None, reply_to),
            Request::SnapshotOffer { vote } => self.handle_snapshot_offer(vote, bulk, reply_to),
            Request::Propose { .. }
            | Request::Renew { .. }
            | Request::Release { .. }
            | Request::ReadIndex
            | Request::TableDigest { .. }
            | Request::Probe
            | Request::BootstrapPromise { .. }
            | Request::Join { .. }
            | Request::NodeUpCheck
            | Request::Positions => reply_to.send(&Reply::Failed(
                "request is not supported by shard groups".into(),
            )),
        }
    }

    fn handle_append(
        self: &Arc<Self>,
        rpc: AppendEntriesRequest<TypeConfig>,
        reply_to: ReplySender,
    ) {
        if let Some(refusal) = self.commit_guard.refuse_append(&rpc) {
            return reply_to.send(&refusal);
        }
        self.elections.observe_commit(rpc.leader_commit);
        let reserve = |entries| {
            let log_end = || self.elections.last_log_id().map(|id| id.index);
            if self.config.health.is_passive_in(self.shard)
                && self.append_space.declines(entries, log_end())
            {
                return None;
            }
            self.append_space.reserve(entries)
        };
        let reservation = match self.new_entries(&rpc).map(reserve) {
            Some(None) => return reply_to.send(&Reply::Failed(NO_SPACE.into())),
            reservation => reservation.flatten(),
        };
        let last = rpc
            .entries
            .last()
            .map(|entry| entry.log_id)
            .or(rpc.prev_log_id);
        let reaches_commit = rpc.leader_commit.is_some() && last >= rpc.leader_commit;
        let (raft, acker) = (self.raft.clone(), Arc::clone(&self.heartbeat_acker));
        let (group, leader) = (Arc::clone(self), rpc.vote.leader_id);
        let append = async move {
            let reply = serve::append(raft, acker, rpc).await;
            drop(reservation);
            if reply.accepts_leader() {
                group.leader_monitor.record_contact(leader);
            }
            if reaches_commit && reply == Reply::Appended {
                group.append_space.record_caught_up();
            }
            reply
        };
        serve::reply_in_order(append, reply_to, |rest| drop(self.spawn(rest)));
    }

    /// Describes the entries of an append, unless they end within the log.
    fn new_entries(&self, rpc: &AppendEntriesRequest<TypeConfig>) -> Option<NewEntries> {
        let (first, last) = (rpc.entries.first()?.log_id, rpc.entries.last()?.log_id);
        let log_end = self.elections.last_log_id().map(|id| id.index);
        (Some(last.index) > log_end).then(|| NewEntries {
            bytes: payload_bytes(&rpc.entries) as u64,
            is_committed: Some(first) <= rpc.leader_commit,
        })
    }
}

fn decode_entries(
    previous: Option<LogIdRecord>,
    format: BulkFormat,
    bulk: Bytes,
) -> Result<Vec<Entry>, Malformed> {
    match format {
        BulkFormat::Packed => unpack_entries(bulk),
        BulkFormat::Single => {
            let index = previous.map_or(0, |previous| previous.index + 1);
            Ok(vec![unpack_single_entry(index, &bulk)?])
        }
        BulkFormat::Pieces => Err(Malformed::new("append", "shared bodies in a heartbeat")),
    }
}

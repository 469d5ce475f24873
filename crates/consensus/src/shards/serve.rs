//! Handles peers' Raft requests to a shard group.
//!
//! The transport's tasks call these functions, which return without waiting. Appends reach openraft
//! in arrival order. A vote request can be refused before openraft sees it: if it is below the
//! lower bound of a restored backup, if this replica has just restarted, if the candidate lacks
//! entries that this replica once held, or if another candidate has the vote for that term.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use openraft::ServerState;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};
use warren_transport::{Frame, TrafficClass};

use super::group::ShardGroup;
use super::snapshots::SnapshotPart;
use crate::raft::entry::{LogIdRecord, Malformed};
use crate::raft::log;
use crate::raft::serve;
use crate::raft::wire::{
    BulkFormat, Candidacy, GroupId, Reply, ReplySender, Request, unpack_entries,
    unpack_single_entry,
};
use crate::raft::{Entry, LogId};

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
        Some(group) => group.serve(from, request, format, frame.bulk, reply_to),
        None => reply_to.send(&Reply::Failed(format!(
            "shard {} is not running on this node",
            shard.0
        ))),
    }
}

impl ShardGroup {
    fn serve(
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
        if let Some(refusal) = self
            .generations
            .refusal(log::group_of(self.shard), &request)
        {
            return reply_to.send(&refusal);
        }
        let spawn = |rest| drop(self.spawn(rest));
        // A leader that transfers leadership no longer relies on its lease.
        let may_vote =
            |candidacy: &Candidacy| candidacy.transfer || Instant::now() >= self.votes_from;
        let (raft, acker) = (self.raft.clone(), Arc::clone(&self.heartbeat_acker));
        match request {
            Request::Append {
                vote,
                previous,
                committed,
            } => match decode_entries(previous, format, bulk) {
                Ok(entries) => {
                    let rpc = serve::append_request(vote, previous, committed, entries);
                    let group = Arc::clone(self);
                    let append = async move {
                        let reply = serve::append(raft, acker, rpc).await;
                        if accepts_leader(&reply) {
                            group.leader_monitor.reset();
                        }
                        reply
                    };
                    serve::reply_in_order(append, reply_to, spawn);
                }
                Err(error) => reply_to.send(&Reply::Failed(error.to_string())),
            },
            Request::Vote(candidacy) | Request::PreVote(candidacy) if !may_vote(&candidacy) => {
                reply_to.send(&Reply::Failed(
                    "vote refused: this node has just restarted".into(),
                ))
            }
            Request::Vote(candidacy) | Request::PreVote(candidacy)
                if candidacy.last.map(LogId::from) < self.last_cleared =>
            {
                reply_to.send(&Reply::Failed(
                    "vote refused: the candidate lacks entries that this replica once held".into(),
                ))
            }
            Request::Vote(candidacy) if !self.try_grant_vote(&candidacy) => {
                reply_to.send(&Reply::Failed(
                    "vote refused: already voted for another candidate in this term".into(),
                ))
            }
            Request::Vote(candidacy) => {
                let vote = serve::vote(raft, acker, candidacy, false);
                serve::reply_in_order(vote, reply_to, spawn);
            }
            Request::PreVote(candidacy) => {
                let vote = serve::vote(raft, acker, candidacy, true);
                serve::reply_in_order(vote, reply_to, spawn);
            }
            Request::Transfer {
                from: vote,
                to,
                last,
            } => {
                let rpc = serve::transfer_request(vote, to, last);
                serve::reply_in_order(serve::transfer(raft, acker, rpc), reply_to, spawn);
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
            Request::Propose { .. }
            | Request::Renew { .. }
            | Request::Release { .. }
            | Request::ReadIndex
            | Request::Probe
            | Request::BootstrapPromise { .. }
            | Request::Join { .. }
            | Request::NodeUpCheck
            | Request::Positions => reply_to.send(&Reply::Failed(
                "request is not supported by shard groups".into(),
            )),
        }
    }
}

impl ShardGroup {
    fn try_grant_vote(&self, candidacy: &Candidacy) -> bool {
        let (known, is_candidate) = self.with_metrics(|metrics| {
            let known = metrics.vote.leader_id;
            let is_candidate =
                metrics.state == ServerState::Candidate && known.node_id == self.me();
            ((known.term, known.node_id), is_candidate)
        });
        let candidate = (candidacy.vote.term, candidacy.vote.node);
        self.ballot.lock().try_grant(candidate, known, is_candidate)
    }
}

/// Whether the reply to an append accepts its sender as the current leader.
fn accepts_leader(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::Appended | Reply::AppendedUpTo(_) | Reply::Conflict
    )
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
    }
}

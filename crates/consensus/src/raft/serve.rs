//! Passes appends, votes and leadership transfers from peers to openraft, for both kinds of group.
//!
//! Each function's future submits its request on the first poll, so requests that are first polled
//! in arrival order reach openraft in that order. openraft's queue always has room: it holds tens
//! of thousands of requests, and a leader has only a few dozen in flight to one node.

use std::future::Future;
use std::sync::Arc;
use std::task::Poll;

use futures::future::BoxFuture;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::storage::RaftStateMachine;
use parking_lot::Mutex;
use tokio::time::Instant;
use warren_model::NodeId;

use super::leadership::heartbeat_ack::HeartbeatAcker;
use super::leadership::vote_policy::{VoteKind, VotePolicy, Voter};
use crate::health::NodeHealth;
use crate::raft::entry::{LogIdRecord, VoteRecord};
use crate::raft::messages::{Candidacy, Reply, Request};
use crate::raft::position::RaftPosition;
use crate::raft::wire::ReplySender;
use crate::raft::{Entry, LogId, TypeConfig, Vote, in_order};

type Raft<M> = openraft::Raft<TypeConfig, M>;

/// Polls `reply` once within this call, which submits the request to openraft. If the reply is not
/// ready, passes the remaining wait to `spawn`.
pub(crate) fn reply_in_order(
    reply: impl Future<Output = Reply> + Send + 'static,
    reply_to: ReplySender,
    spawn: impl FnOnce(BoxFuture<'static, ()>),
) {
    let mut reply = Box::pin(reply);
    match in_order::poll_first(&mut reply) {
        Poll::Ready(reply) => reply_to.send(&reply),
        Poll::Pending => spawn(Box::pin(async move { reply_to.send(&reply.await) })),
    }
}

/// Returns the reply of a replica whose log hangs, if `request` needs the log. openraft would hold
/// the request and its entries until the disk returns, however often the leader repeats it.
/// Heartbeats are still acknowledged.
pub(crate) fn reply_if_log_hangs(
    health: &NodeHealth,
    acker: &HeartbeatAcker,
    request: &Request,
    bulk: &[u8],
) -> Option<Reply> {
    if !health.is_log_hung() || !request.is_raft_request() {
        return None;
    }
    if let Request::Append { vote, previous, .. } = request
        && bulk.is_empty()
        && acker.try_ack_heartbeat(Vote::from(*vote).leader_id, previous.map(LogId::from))
    {
        return Some(Reply::Appended);
    }
    Some(hung_disk_reply())
}

pub(crate) fn hung_disk_reply() -> Reply {
    Reply::Failed("the disk is not responding".into())
}

pub(crate) fn append_request(
    vote: VoteRecord,
    previous: Option<LogIdRecord>,
    committed: Option<LogIdRecord>,
    entries: Vec<Entry>,
) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: vote.into(),
        prev_log_id: previous.map(LogId::from),
        entries,
        leader_commit: committed.map(LogId::from),
    }
}

pub(crate) async fn append<M: RaftStateMachine<TypeConfig>>(
    raft: Raft<M>,
    acker: Arc<HeartbeatAcker>,
    request: AppendEntriesRequest<TypeConfig>,
) -> Reply {
    let (leader, previous) = (request.vote.leader_id, request.prev_log_id);
    let is_heartbeat = request.entries.is_empty();
    tokio::select! {
        // Poll openraft first so that it always receives the request. Its response may wait for the
        // disk, and is not needed if the heartbeat is acknowledged below.
        biased;
        appended = raft.append_entries(request) => match appended {
            Ok(Ok(last)) => {
                acker.record_append_ack(leader, last);
                Reply::Appended
            }
            Ok(Err(AppendError::Conflict { .. })) => Reply::Conflict,
            Ok(Err(AppendError::HigherVote(vote))) => Reply::HigherVote(vote.into()),
            Err(error) => Reply::Failed(error.to_string()),
        },
        () = acker.ack_heartbeat(leader, previous), if is_heartbeat => Reply::Appended,
    }
}

/// Checks a vote request against the group's `policy` within this call. The future passes the
/// request to openraft, unless it was refused. `has_lease` means that this replica is a leader with a
/// valid lease.
pub(crate) fn vote<M: RaftStateMachine<TypeConfig>>(
    raft: Raft<M>,
    acker: Arc<HeartbeatAcker>,
    policy: &Mutex<VotePolicy>,
    lower_bound: Option<RaftPosition>,
    has_lease: bool,
    kind: VoteKind,
    candidacy: Candidacy,
) -> impl Future<Output = Reply> + use<M> {
    let (vote, is_candidate) = {
        let metrics = raft.metrics();
        let latest = metrics.borrow_watched();
        let voted = latest.vote.leader_id;
        let is_candidate = latest.state == ServerState::Candidate && voted.node_id == latest.id;
        ((voted.term, voted.node_id), is_candidate)
    };
    let voter = Voter {
        now: Instant::now(),
        lower_bound,
        vote,
        is_candidate,
        is_in_cooldown: acker.is_in_vote_cooldown(),
        has_live_leader: has_lease || acker.has_live_leader(),
    };
    let checked = policy.lock().check(kind, &candidacy, &voter);
    async move {
        match checked {
            Ok(()) => submit_vote(raft, &acker, kind, candidacy).await,
            Err(refusal) => refusal.into(),
        }
    }
}

async fn submit_vote<M: RaftStateMachine<TypeConfig>>(
    raft: Raft<M>,
    acker: &HeartbeatAcker,
    kind: VoteKind,
    candidacy: Candidacy,
) -> Reply {
    if candidacy.transfer {
        acker.release(candidacy.vote.term.saturating_sub(1));
    }
    // The request does not name the leader that authorized a transfer, but that leader's term
    // precedes the candidate's. A leader of a later term keeps its lease.
    let followed = raft.metrics().borrow_watched().vote;
    let is_authorized = candidacy.transfer && followed.leader_id.term < candidacy.vote.term;
    let request = VoteRequest {
        vote: candidacy.vote.into(),
        last_log_id: candidacy.last.map(LogId::from),
        leadership_transfer_from: is_authorized.then_some(followed),
    };
    let response = match kind {
        VoteKind::PreVote => raft.pre_vote(request).await,
        VoteKind::Vote => raft.vote(request).await,
    };
    match response {
        Ok(VoteResponse {
            vote,
            vote_granted,
            last_log_id,
        }) => Reply::Vote {
            vote: vote.into(),
            granted: vote_granted,
            last: last_log_id.map(Into::into),
        },
        Err(error) => Reply::Failed(error.to_string()),
    }
}

pub(crate) async fn transfer<M: RaftStateMachine<TypeConfig>>(
    raft: Raft<M>,
    acker: Arc<HeartbeatAcker>,
    from: VoteRecord,
    to: NodeId,
    last: Option<LogIdRecord>,
) -> Reply {
    acker.release(from.term);
    let request = TransferLeaderRequest::<TypeConfig>::new(from.into(), to, last.map(LogId::from));
    match raft.handle_transfer_leader(request).await {
        Ok(Ok(())) => Reply::Transferring,
        Ok(Err(TransferLeaderError::VoteChanged { expected, actual })) => {
            Reply::TransferVoteChanged {
                expected: expected.into(),
                actual: actual.into(),
            }
        }
        Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual })) => {
            Reply::TransferNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            }
        }
        Err(error) => Reply::Failed(error.to_string()),
    }
}

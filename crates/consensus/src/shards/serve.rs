//! The answers of a shard's group to other nodes.
//!
//! Calls come from the transport's tasks and return at once; appends reach openraft in the order of their arrival.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use openraft::ServerState;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};
use warren_transport::{Frame, TrafficClass};

use super::group::Group;
use super::incoming::Part;
use crate::entry::{LogIdRecord, Malformed};
use crate::log;
use crate::raft::{Entry, LogId};
use crate::serve_raft;
use crate::wire::{
    Answer, BulkForm, Candidacy, Group as Address, Reply, Request, unpack_entries,
    unpack_sole_entry,
};

/// Serves a request to a shard's group.
pub(crate) fn request(
    find: impl FnOnce(ShardId) -> Option<Arc<Group>>,
    from: NodeId,
    class: TrafficClass,
    frame: Frame,
    answer: Answer,
) {
    let (shard, form, request) = match Address::of_shard(&frame.head) {
        Ok(read) => read,
        Err(error) => {
            tracing::warn!(%from, ?class, %error, "a request to a shard cannot be read");
            return answer.send(&Reply::Failed(error.to_string()));
        }
    };
    match find(shard) {
        Some(group) => group.serve(from, request, form, frame.bulk, answer),
        None => answer.send(&Reply::Failed(format!(
            "shard {} does not run here",
            shard.0
        ))),
    }
}

impl Group {
    fn serve(
        self: &Arc<Self>,
        from: NodeId,
        request: Request,
        form: BulkForm,
        bulk: Bytes,
        answer: Answer,
    ) {
        if self.ended.load(Ordering::Acquire) {
            return answer.send(&Reply::Failed(format!(
                "the group of shard {} has stopped here",
                self.shard.0
            )));
        }
        if let Some(refusal) = self.editions.refusal(log::group_of(self.shard), &request) {
            return answer.send(&refusal);
        }
        let spawn = |rest| drop(self.spawn(rest));
        // A leader that hands over counts on its lease no more.
        let may_vote =
            |candidacy: &Candidacy| candidacy.transfer || Instant::now() >= self.votes_from;
        let (raft, following) = (self.raft.clone(), Arc::clone(&self.following));
        match request {
            Request::Append {
                vote,
                previous,
                committed,
            } => match entries(previous, form, bulk) {
                Ok(entries) => {
                    let rpc = serve_raft::append_request(vote, previous, committed, entries);
                    let group = Arc::clone(self);
                    let append = async move {
                        let reply = serve_raft::append(raft, following, rpc).await;
                        if is_to_leader(&reply) {
                            group.silence.end();
                        }
                        reply
                    };
                    serve_raft::answer_in_order(append, answer, spawn);
                }
                Err(error) => answer.send(&Reply::Failed(error.to_string())),
            },
            Request::Vote(candidacy) | Request::PreVote(candidacy) if !may_vote(&candidacy) => {
                answer.send(&Reply::Failed("it has started just now".into()))
            }
            Request::Vote(candidacy) | Request::PreVote(candidacy)
                if candidacy.last.map(LogId::from) < self.had =>
            {
                answer.send(&Reply::Failed("the candidate lacks what was here".into()))
            }
            Request::Vote(candidacy) if !self.may_give_vote(&candidacy) => answer.send(
                &Reply::Failed("it has voted for another in this term".into()),
            ),
            Request::Vote(candidacy) => {
                let vote = serve_raft::vote(raft, following, candidacy, false);
                serve_raft::answer_in_order(vote, answer, spawn);
            }
            Request::PreVote(candidacy) => {
                let vote = serve_raft::vote(raft, following, candidacy, true);
                serve_raft::answer_in_order(vote, answer, spawn);
            }
            Request::Transfer {
                from: vote,
                to,
                last,
            } => {
                let rpc = serve_raft::transfer_request(vote, to, last);
                serve_raft::answer_in_order(
                    serve_raft::transfer(raft, following, rpc),
                    answer,
                    spawn,
                );
            }
            Request::Snapshot {
                transfer,
                number,
                end,
            } => {
                let part = Part {
                    from,
                    transfer,
                    number,
                    end,
                    bulk,
                };
                self.take_part(part, answer);
            }
            Request::Propose { .. }
            | Request::Renew { .. }
            | Request::Release { .. }
            | Request::ReadIndex
            | Request::Probe
            | Request::Promise { .. }
            | Request::Join { .. }
            | Request::ComeUp
            | Request::Reaches => {
                answer.send(&Reply::Failed("a shard's group has no such request".into()))
            }
        }
    }
}

impl Group {
    fn may_give_vote(&self, candidacy: &Candidacy) -> bool {
        let (known, stands) = self.with_metrics(|now| {
            let known = now.vote.leader_id;
            let stands = now.state == ServerState::Candidate && known.node_id == self.me();
            ((known.term, known.node_id), stands)
        });
        let candidate = (candidacy.vote.term, candidacy.vote.node);
        self.ballot.lock().may_give(candidate, known, stands)
    }
}

/// Whether an append was answered as the leader's that this node follows.
fn is_to_leader(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::Appended | Reply::AppendedUpTo(_) | Reply::Conflict
    )
}

fn entries(
    previous: Option<LogIdRecord>,
    form: BulkForm,
    bulk: Bytes,
) -> Result<Vec<Entry>, Malformed> {
    match form {
        BulkForm::Packed => unpack_entries(bulk),
        BulkForm::Sole => {
            let index = previous.map_or(0, |previous| previous.index + 1);
            Ok(vec![unpack_sole_entry(index, &bulk)?])
        }
    }
}

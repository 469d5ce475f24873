//! Fetches the messages that a damaged source lacks from the shard's other replicas, one replica
//! after another, and establishes which messages none of them has.

use super::wire::{self, KEYS_MAX};
use crate::worker::WorkerHandles;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_consensus::ShardStatus;
use warren_model::{NodeId, ShardId, mutant};
use warren_node_core::cluster::rpc::AdminRequest;
use warren_shard_store::repair::lookup::{Answer, Answers};
use warren_shard_store::repair::salvage::Salvage;
use warren_shard_store::repair::{DamagedSource, MessageKey, Patch};
use warren_transport::Frame;

/// How long a peer that shows signs of life may take to read and send a few chunks.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// What the other replicas have contributed to a round.
#[derive(Debug, Default)]
pub struct PeerResults {
    /// The number of messages that they have supplied.
    pub(super) fetched: u64,
    /// The messages that each of them has answered that it will never have.
    pub(super) lost: BTreeSet<MessageKey>,
}

/// Moves the messages that any peer has from `salvage.lacking` to its patch.
pub(super) async fn from_peers(
    handles: &WorkerHandles,
    shard: ShardId,
    source: DamagedSource,
    salvage: &mut Salvage,
) -> PeerResults {
    let status = handles.shards.status(shard);
    let Some(status) = status.filter(|_| !salvage.lacking.is_empty()) else {
        return PeerResults::default();
    };
    let (me, members) = (handles.cluster.id(), members_of(&status));
    let mut results = PeerResults::default();
    // A replica whose log ends before this entry can only catch up by a snapshot, which has to
    // carry the damaged messages.
    let log_resumes_at = match source {
        DamagedSource::Entry(index) => index,
        DamagedSource::Chunk(_) => status.purged.unwrap_or(0),
    };
    let (wanted, mut lost) = (
        salvage.lacking.len(),
        BTreeSet::from_iter(salvage.lacking.clone()),
    );
    for &peer in members.iter().filter(|member| **member != me) {
        if mutant!(PeersNotAsked) {
            break;
        }
        let fetch = PeerFetch {
            handles,
            status: &status,
            peer,
            log_resumes_at,
        };
        let lost_there = fetch.run(salvage.lacking.clone(), &mut salvage.patch).await;
        salvage
            .lacking
            .retain(|key| !salvage.patch.contains_key(key));
        lost.retain(|key| lost_there.contains(key));
    }
    results.fetched = (wanted - salvage.lacking.len()) as u64;
    // The answers are complete only if these were all the replicas throughout.
    let is_unchanged = |now: &ShardStatus| {
        !status.changing && !now.changing && now.term == status.term && members_of(now) == members
    };
    if members.contains(&me)
        && handles
            .shards
            .status(shard)
            .as_ref()
            .is_some_and(is_unchanged)
    {
        results.lost = lost;
    }
    results
}

fn members_of(status: &ShardStatus) -> BTreeSet<NodeId> {
    let voters = status.voter_sets.iter().flatten();
    voters.chain(&status.learners).copied().collect()
}

/// The requests of one round to one peer.
struct PeerFetch<'a> {
    handles: &'a WorkerHandles,
    status: &'a ShardStatus,
    peer: NodeId,
    log_resumes_at: u64,
}

impl PeerFetch<'_> {
    /// Adds those of `wanted` that the peer has to `patch`, and returns those that it will never have.
    async fn run(&self, mut wanted: Vec<MessageKey>, patch: &mut Patch) -> BTreeSet<MessageKey> {
        let mut lost = BTreeSet::new();
        while !wanted.is_empty() {
            let later = wanted.split_off(wanted.len().min(KEYS_MAX));
            let Some(response) = self.request(&wanted).await else {
                break;
            };
            // The end of the peer's log may consist of entries that the leader will overwrite.
            let progress = self
                .status
                .replicas
                .iter()
                .find(|replica| replica.node == self.peer);
            let reached =
                progress.map_or(response.last_entry, |replica| replica.matched.unwrap_or(0));
            let (asked, is_stranded) = (wanted.len(), reached < self.log_resumes_at);
            for (key, answer) in std::mem::take(&mut wanted)
                .into_iter()
                .zip(response.answers)
            {
                match answer {
                    Answer::Value(index) => {
                        patch.insert(key, response.values[index as usize].clone());
                    }
                    Answer::Lost => lost.extend([key]),
                    Answer::NotReceived => lost.extend(is_stranded.then_some(key)),
                    Answer::Deferred => wanted.push(key),
                    Answer::Unknown => {}
                }
            }
            if wanted.len() == asked {
                break;
            }
            wanted.extend(later);
        }
        lost
    }

    async fn request(&self, keys: &[MessageKey]) -> Option<Answers> {
        let request = AdminRequest::Messages {
            shard: self.status.shard.0,
            term: self.status.term,
            runs: wire::encode_keys(keys),
        };
        let frame = Frame::new(Bytes::new(), serde_json::to_vec(&request).ok()?);
        let cluster = &self.handles.cluster;
        let response = cluster
            .request_peer(self.peer, frame, RESPONSE_TIMEOUT)
            .await?;
        wire::decode_answers(response.bulk, keys.len())
    }
}

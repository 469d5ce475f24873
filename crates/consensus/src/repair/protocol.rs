//! The request for a peer's log entries, and the peer's side of it.
//!
//! Requests for all groups travel on the `Shard` traffic class, because an entry may be large. A
//! request has [`HEAD`] as its head and an archived [`Query`] as its bulk. The reply has an archived
//! [`Offer`] as its head, which is empty after a failure, and packed entries as its bulk.
//!
//! The reply commits the peer to nothing, so it does not wait for the rollback check. That check may
//! itself be waiting for the damaged node.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use rkyv::{Archive, Deserialize, Serialize, rancor};
use warren_model::NodeId;
use warren_model::ring::{RecoveryEpoch, SHARDS_MAX};
use warren_transport::{Frame, TrafficClass};

use crate::raft::blocking::BlockingPool;
use crate::raft::bulk::{pack_entries, unpack_entries};
use crate::raft::entry::{LogIdRecord, Malformed};
use crate::raft::log::RaftLog;
use crate::raft::wire::WireSlot;
use crate::raft::{Entry, LogId};
use crate::recovery::{DataGenerations, RollbackStatus};

/// The head of a request. No request to a single group has this prefix.
pub(crate) const HEAD: &[u8] = &[0xff, 0xff, 3];
/// Maximum size of the entries in a reply, unless the first is larger.
pub(super) const FETCH_BYTES: usize = 1 << 20;
/// Leaves time for the largest entry. A lost link fails the request at once.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A request for the entries with `from <= index < until`.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub(super) struct Query {
    /// The number of the group's log.
    pub(super) group: u64,
    pub(super) from: u64,
    pub(super) until: u64,
    /// The index for [`Offer::later`].
    pub(super) anchor: Option<u64>,
    /// Whether the peer first reads all its entries from `from` on.
    pub(super) verifies: bool,
}

/// Describes the log that the entries of a reply are from. They are consecutive, and start with the
/// first requested one that the peer can read.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default)]
pub(crate) struct Offer {
    /// The entry before the first requested one.
    pub(super) previous: Option<LogIdRecord>,
    /// The first readable entry at or after the query's anchor.
    pub(super) later: Option<LogIdRecord>,
    /// The last entry, if the replica is a running voter and its node knows of nothing wrong with it.
    pub(crate) intact_through: Option<LogIdRecord>,
    /// Whether the log has damaged entries.
    pub(super) has_damage: bool,
}

impl Offer {
    /// Whether the peer has every committed entry of a log that ends with `last`.
    pub(super) fn succeeds(&self, last: Option<LogId>) -> bool {
        // A superseded replica is left to the recovery of its shard.
        let epoch = |id: LogId| RecoveryEpoch::of_term(id.committed_leader_id().term);
        let ends = self.intact_through.map(LogId::from).zip(last);
        ends.is_some_and(|(theirs, ours)| theirs >= ours && epoch(theirs) == epoch(ours))
    }
}

/// Sends `query` to a peer. Returns `None` unless it replies validly.
pub(super) async fn ask(
    wire: &WireSlot,
    peer: NodeId,
    query: Query,
) -> Option<(Offer, Vec<Entry>)> {
    let bulk = rkyv::to_bytes::<rancor::Error>(&query).ok()?.to_vec();
    let frame = Frame::new(HEAD, bulk);
    let reply = wire.request(peer, TrafficClass::Shard, frame, TIMEOUT);
    let reply = reply.await.ok().filter(|reply| !reply.head.is_empty())?;
    let offer = rkyv::from_bytes::<Offer, rancor::Error>(&reply.head).ok()?;
    let entries = unpack_entries(reply.bulk).ok()?;
    let first = entries.first().map_or(0, |first| first.log_id.index);
    let expected = first.max(query.from)..query.until;
    let indexes = entries.iter().map(|entry| entry.log_id.index);
    indexes
        .eq(expected.take(entries.len()))
        .then_some((offer, entries))
}

/// Returns the reply to a request. Reads on the blocking pool.
pub(crate) async fn respond(
    generations: DataGenerations,
    blocking: BlockingPool,
    bulk: Bytes,
) -> Frame {
    let reply = blocking.run(move || read_reply(&generations, &bulk)).await;
    let reply = reply.map_err(io::Error::other).and_then(|reply| reply);
    reply.unwrap_or_else(|error| {
        tracing::debug!(%error, "failed to read the log entries that a peer needs");
        Frame::new(Bytes::new(), Bytes::new())
    })
}

fn read_reply(generations: &DataGenerations, bulk: &[u8]) -> io::Result<Frame> {
    let malformed = |error: rancor::Error| Malformed::new("log query", error).io();
    let query = rkyv::from_bytes::<Query, rancor::Error>(bulk).map_err(malformed)?;
    if query.group > u64::from(SHARDS_MAX) {
        return Err(Malformed::new("log query", "unknown group").io());
    }
    let status = generations.rollback_status();
    if let RollbackStatus::RolledBack { .. } = status {
        return Err(io::Error::other("this node's data was rolled back"));
    }
    let storage = generations.storage();
    let log = RaftLog::open_offline(storage.log(), query.group)?;
    if query.verifies {
        log.search_for_damage(query.from);
    }
    let surroundings = || {
        let previous = query.from.checked_sub(1).and_then(|index| log.id_at(index));
        let later = query
            .anchor
            .and_then(|anchor| log.first_intact(anchor..u64::MAX));
        (previous, later)
    };
    let (previous, later) = surroundings();
    let first = log.first_intact(query.from..query.until);
    let read = |first: LogId| log.read_intact(first.index..query.until, FETCH_BYTES);
    let entries = first.map_or_else(Vec::new, read);
    let last = log.last_id_bound()?;
    if surroundings() != (previous, later) || log.was_cleared()? {
        return Err(io::Error::other("the log changed while it was being read"));
    }
    let has_damage = log.damage().is_some();
    // A replica that discards entries votes only for a log that has them. That log must be a voter's,
    // or the group might never elect a leader again.
    let is_running_voter = generations.metrics(query.group).is_some_and(|receiver| {
        let metrics = receiver.borrow_watched();
        // A removed voter stands for election until it knows that its removal is committed.
        let committed = metrics.committed_membership_config.voter_ids();
        let mut voters = metrics.membership_config.voter_ids().chain(committed);
        metrics.running_state.is_ok() && voters.any(|voter| voter == metrics.id)
    });
    let is_intact = is_running_voter
        && !has_damage
        && status == RollbackStatus::Participating
        && storage.corruption().or_else(|| storage.failure()).is_none();
    let offer = Offer {
        previous: previous.map(Into::into),
        later: later.map(Into::into),
        intact_through: last.filter(|_| is_intact).map(Into::into),
        has_damage,
    };
    let head = rkyv::to_bytes::<rancor::Error>(&offer).map_err(malformed)?;
    let bulk = pack_entries(&entries).map_err(Malformed::io)?;
    Ok(Frame::new(head.to_vec(), bulk))
}

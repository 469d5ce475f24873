//! Replaces the damaged entries of a Raft log by a peer's copies, after "Protocol-Aware Recovery for
//! Consensus-Based Storage" (Alagappan et al., FAST 2018).
//!
//! Both sides work on the stored logs, so neither group has to be running or have a leader. The node
//! calls `repair_log` on [`crate::Shards`] and [`crate::Metadata`] while its log store lists damage,
//! and chooses a remedy for the entries that no peer has sent.
//!
//! [`protocol`] is the exchange with a peer, and [`identity`] decides whether a peer's entries are
//! the damaged ones. [`adoption`] passes the entries after the damage to a peer that is behind.
//!
//! # Invariants
//! - A repair changes no entry that is readable.
//! - Entries are discarded only if an intact voter has a log that is at least as up-to-date, and thus
//!   has every one of them that is committed.
//! - A replica that has discarded entries keeps its vote, and neither votes for nor stands with a log
//!   that ends before them.
//!
//! # Cost
//! None without damage. Otherwise one request to each peer per run of damaged entries or per MiB.

mod adoption;
mod identity;
pub(crate) mod protocol;

use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use warren_model::NodeId;
use warren_storage::{LogDamage, StorageError};

use self::identity::Identity;
use self::protocol::{FETCH_BYTES, Offer, Query};
use crate::raft::log::RaftLog;
use crate::raft::wire::WireSlot;
use crate::raft::{Entry, LogId};

/// The result of one attempt to repair all damaged entries of a log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RepairOutcome {
    /// The number of entries that were repaired.
    pub repaired: u64,
    /// The runs of entries that no peer has sent, or whose copies are unreadable too, in ascending
    /// order.
    pub missing: Vec<Range<u64>>,
    /// Why the first of them is unreadable. `None` if there is none, or it has just become readable.
    pub cause: Option<StorageError>,
    /// Whether a peer has failed to respond or has damage of its own, so that the missing entries
    /// may yet turn up.
    pub is_inconclusive: bool,
    /// An intact voter whose log is at least as up-to-date as this one.
    pub successor: Option<NodeId>,
}

/// Whether openraft is working on the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GroupState {
    Closed,
    /// With the id of the last entry, which openraft knows even if that entry is unreadable.
    Open(Option<LogId>),
}

/// The repair of one group's log on this node.
pub(crate) struct LogRepair<'a> {
    pub(crate) log: RaftLog,
    pub(crate) wire: &'a WireSlot,
    pub(crate) group_state: &'a (dyn Fn() -> GroupState + Sync),
    /// Keeps the group from being opened while it is held.
    pub(crate) open_lock: Arc<tokio::sync::Mutex<()>>,
}

impl LogRepair<'_> {
    /// Tries once to repair each damaged entry from `peers`.
    pub(crate) async fn run(&self, peers: &[NodeId]) -> io::Result<RepairOutcome> {
        let (mut outcome, mut next) = (RepairOutcome::default(), 0);
        while let Some(damage) = self.log.damage()
            && let Some(run) = self
                .log
                .runs_of(&damage)
                .into_iter()
                .find(|run| run.end > next)
            && !self.log.was_cleared()?
        {
            let run = run.start.max(next)..run.end;
            let repaired = self.repair_run(&damage, run.clone(), peers, &mut outcome);
            let Some(repaired) = repaired.await? else {
                next = run.end;
                outcome.missing.push(run);
                continue;
            };
            // Further copies would achieve nothing on a disk that fails all reads.
            let first = repaired.start;
            if self
                .log
                .run_blocking(move |log| log.id_at(first))
                .await?
                .is_none()
            {
                outcome.missing.push(first..run.end.max(repaired.end));
                break;
            }
            outcome.repaired += repaired.end - repaired.start;
            next = repaired.end;
        }
        if let Some(first) = outcome.missing.first().map(|run| run.start) {
            let read = self.log.run_blocking(move |log| log.payload(first));
            outcome.cause = read.await?.err();
        }
        Ok(outcome)
    }

    /// Repairs some consecutive entries of `run`, and returns their indexes.
    async fn repair_run(
        &self,
        damage: &LogDamage,
        run: Range<u64>,
        peers: &[NodeId],
        outcome: &mut RepairOutcome,
    ) -> io::Result<Option<Range<u64>>> {
        // The entries may still be cached, or the failure may have passed.
        let indexes = run.clone();
        let reread = move |log: &RaftLog| log.read_intact(indexes, FETCH_BYTES);
        let own = self.log.run_blocking(reread).await?;
        if !own.is_empty() {
            return self.replace(damage, &own).await;
        }
        let identity = self.identify(run.clone()).await?;
        let query = Query {
            group: damage.group,
            from: run.start,
            until: identity.end_of_run(run.end),
            anchor: identity.anchor(),
            verifies: false,
        };
        let own_last = self.log.run_blocking(RaftLog::last_id_bound).await??;
        let ask = |&peer| async move { (peer, protocol::ask(self.wire, peer, query).await) };
        let mut responses: FuturesUnordered<_> = peers.iter().map(ask).collect();
        while let Some((peer, response)) = responses.next().await {
            let Some((offer, mut entries)) = response else {
                outcome.is_inconclusive = true;
                continue;
            };
            entries.truncate(identity.count_proven(&offer, &entries));
            if entries.is_empty() {
                outcome.is_inconclusive |= offer.has_damage;
                outcome.successor = outcome
                    .successor
                    .or(offer.succeeds(own_last).then_some(peer));
                continue;
            }
            if !identity.may_change_entries() {
                return self.replace(damage, &entries).await;
            }
            // An open group knows the ids of its entries, so none may change.
            let _closed = self.open_lock.lock().await;
            if self.identify(run.clone()).await? == identity {
                return self.replace(damage, &entries).await;
            }
            outcome.is_inconclusive = true;
        }
        Ok(None)
    }

    async fn identify(&self, run: Range<u64>) -> io::Result<Identity> {
        let group_state = (self.group_state)();
        let identify = move |log: &RaftLog| Identity::of(log, run, group_state);
        self.log.run_blocking(identify).await?
    }

    async fn replace(
        &self,
        damage: &LogDamage,
        entries: &[Entry],
    ) -> io::Result<Option<Range<u64>>> {
        self.log.replace(damage, entries).await?;
        let ends = entries.first().zip(entries.last());
        Ok(ends.map(|(first, last)| first.log_id.index..last.log_id.index + 1))
    }

    /// Truncates the log of a group that is not open, before the first of the `missing` entries that
    /// follows `applied`. A leader then sends the rest again, or a snapshot.
    ///
    /// Returns that entry's index, or `None` if it is no longer damaged or `successor` cannot stand
    /// in for the discarded entries.
    pub(crate) async fn discard_tail(
        &self,
        applied: Option<LogId>,
        missing: &[Range<u64>],
        successor: NodeId,
    ) -> io::Result<Option<u64>> {
        let _closed = self.open_lock.lock().await;
        let next = applied.map_or(0, |id| id.index + 1);
        let run = missing.iter().find(|run| run.end > next);
        let from = run.map(|run| run.start.max(next));
        let Some(from) = from.filter(|_| (self.group_state)() == GroupState::Closed) else {
            return Ok(None);
        };
        let own_last = self.log.run_blocking(RaftLog::last_id_bound).await??;
        let offer = self.ask_to_verify(successor, from).await;
        let is_damaged = self
            .log
            .damaged_run_from(from)
            .is_some_and(|run| run.start == from);
        if !is_damaged || !offer.is_some_and(|offer| offer.succeeds(own_last)) {
            return Ok(None);
        }
        self.log.discard_from(from, own_last).await?;
        Ok(Some(from))
    }

    /// Makes `peer` read its entries from `from` on, because it may not know of its own damage yet.
    pub(crate) async fn ask_to_verify(&self, peer: NodeId, from: u64) -> Option<Offer> {
        let query = Query {
            group: self.log.group(),
            from,
            until: from,
            anchor: None,
            verifies: true,
        };
        let response = protocol::ask(self.wire, peer, query).await;
        response.map(|(offer, _)| offer)
    }
}

//! [`WaitingBatches`]: the batches that a shard leader has received and not yet admitted.
//!
//! A session's batches wait in order, and its first one sets their [`WaitReason`]. Sessions that wait
//! for room in the [window](super::window) take turns.
//!
//! Cost: logarithmic in the number of waiting sessions. Each session's own window bounds its batches.

use crate::protocol::ShardBatch;
use std::collections::BTreeMap;
use warren_model::SessionId;

/// A batch as its leader has received it.
#[derive(Debug)]
pub(super) struct OfferedBatch {
    pub(super) batch: ShardBatch,
    /// Set for an [unawaited](crate::protocol::UnawaitedBatch) batch.
    pub(super) first_term: Option<u64>,
}

/// Why a session's first batch waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WaitReason {
    /// One of its queues cannot decide on admission yet.
    Queue,
    /// The log has no room.
    Turn,
}

#[derive(Debug, Default)]
pub(super) struct WaitingBatches {
    /// Each session's place in `turns` or `blocked`, and its batches.
    sessions: BTreeMap<SessionId, (u64, Vec<OfferedBatch>)>,
    turns: BTreeMap<u64, SessionId>,
    blocked: BTreeMap<u64, SessionId>,
    last_place: u64,
}

impl WaitingBatches {
    /// Returns the number of a session's last waiting batch.
    pub(super) fn last_number(&self, session: SessionId) -> Option<u64> {
        Some(self.sessions.get(&session)?.1.last()?.batch.number)
    }

    /// Adds a batch. The reason matters only for a session's first.
    pub(super) fn push(&mut self, offered: OfferedBatch, reason: WaitReason) {
        let session = offered.batch.session;
        let (_, batches) = self.sessions.entry(session).or_insert_with(|| {
            self.last_place += 1;
            match reason {
                WaitReason::Queue => self.blocked.insert(self.last_place, session),
                WaitReason::Turn => self.turns.insert(self.last_place, session),
            };
            (self.last_place, Vec::new())
        });
        batches.push(offered);
    }

    /// Removes the batches of a session.
    pub(super) fn take(&mut self, session: SessionId) -> Vec<OfferedBatch> {
        let Some((place, batches)) = self.sessions.remove(&session) else {
            return Vec::new();
        };
        self.turns.remove(&place);
        self.blocked.remove(&place);
        batches
    }

    /// Returns the session whose turn is next.
    pub(super) fn next_in_turn(&self) -> Option<SessionId> {
        self.turns.values().next().copied()
    }

    /// Gives the sessions that wait for a queue another turn.
    pub(super) fn unblock(&mut self) {
        self.turns.append(&mut self.blocked);
    }

    /// Returns the sessions that wait only for their turns, each with the number of its first batch.
    pub(super) fn in_turn(&self) -> impl Iterator<Item = (SessionId, u64)> {
        let first = |session| {
            Some((
                session,
                self.sessions.get(&session)?.1.first()?.batch.number,
            ))
        };
        self.turns.values().copied().filter_map(first)
    }

    pub(super) fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.sessions.keys().copied()
    }

    /// Returns the sessions that have a matching batch.
    pub(super) fn sessions_with(&self, matches: impl Fn(&ShardBatch) -> bool) -> Vec<SessionId> {
        let sessions = self.sessions.iter();
        let found = sessions
            .filter(|(_, (_, batches))| batches.iter().any(|offered| matches(&offered.batch)));
        found.map(|(session, _)| *session).collect()
    }

    pub(super) fn batches_mut(&mut self, session: SessionId) -> Option<&mut Vec<OfferedBatch>> {
        Some(&mut self.sessions.get_mut(&session)?.1)
    }
}

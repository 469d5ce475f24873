//! [`ElectionGate`], which decides when a replica may stand for election. It is the only code that
//! enables openraft's elections, in both kinds of group.
//!
//! A candidate counts its own vote, and a sole voter sends no request at all, so `VotePolicy` never
//! sees that vote. A replica therefore stands only if it would vote for another candidate with the
//! same log. Without this rule, a replica that is being refilled could stop at an old membership in
//! which it is the only voter, elect itself and overwrite its peers.
//!
//! # Invariant
//! Elections are disabled while the log ends before any of these entries:
//! - The last entry that the replica held before its log was cleared.
//! - The last entry of its lower bound, while its data may be a restored backup.
//! - The last entry that a leader has reported as committed. This covers the membership under which
//!   the replica was added. It costs no availability, because Raft never elects such a candidate.
//!
//! A leadership transfer needs no check, because its target has the leader's whole log.

use std::pin::pin;
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use parking_lot::Mutex;
use warren_model::mutant;

use crate::raft::position::LowerBounds;
use crate::raft::{LogId, TypeConfig, in_order};

/// The id of a log's last entry, which `RaftLog` keeps current.
pub(crate) type LastLogId = Arc<Mutex<Option<LogId>>>;

/// Enables and disables the elections of one replica.
pub(crate) struct ElectionGate {
    group: u64,
    bounds: Arc<dyn LowerBounds>,
    last: LastLogId,
    enable: Box<dyn Fn(bool) + Send + Sync>,
    begin_pre_vote: Box<dyn Fn() + Send + Sync>,
    state: Mutex<GateState>,
}

#[derive(Default)]
struct GateState {
    /// The highest entry that was cleared here or reported as committed.
    required: Option<LogId>,
    /// Whether the checks at startup have passed.
    is_started: bool,
    is_paused: bool,
    /// openraft's setting. Writing it wakes openraft, even if the value stays the same.
    is_enabled: bool,
}

impl ElectionGate {
    /// Creates the gate of a group that was built with elections disabled. They stay so until
    /// [`Self::start`].
    pub(crate) fn new<M: RaftStateMachine<TypeConfig>>(
        raft: openraft::Raft<TypeConfig, M>,
        group: u64,
        bounds: Arc<dyn LowerBounds>,
        last: LastLogId,
        last_cleared: Option<LogId>,
    ) -> Self {
        let candidate = raft.clone();
        let begin_pre_vote = move || {
            // If openraft's queue is full, its own timer starts the election a little later.
            let trigger = candidate.trigger();
            drop(in_order::poll_first(&mut pin!(trigger.elect(true))));
        };
        Self {
            group,
            bounds,
            last,
            enable: Box::new(move |is_enabled| raft.runtime_config().elect(is_enabled)),
            begin_pre_vote: Box::new(begin_pre_vote),
            state: Mutex::new(GateState {
                required: last_cleared,
                ..GateState::default()
            }),
        }
    }

    /// Allows elections, once the node has passed its checks at startup.
    pub(crate) fn start(&self) {
        self.update(|state| state.is_started = true);
    }

    /// Pauses or resumes elections. Call it periodically, because it also notices that the log has
    /// caught up.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        self.update(|state| state.is_paused = is_paused);
    }

    /// Resumes elections, and begins one without waiting for openraft's timer.
    pub(crate) fn stand_now(&self) {
        self.update(|state| {
            state.is_paused = false;
            // openraft obeys this trigger even while its elections are disabled.
            if self.may_stand(state) {
                (self.begin_pre_vote)();
            }
        });
    }

    /// Records a leader's commit index. Call it before openraft receives the leader's entries.
    pub(crate) fn observe_commit(&self, committed: Option<LogId>) {
        self.update(|state| state.required = state.required.max(committed));
    }

    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        *self.last.lock()
    }

    /// Whether the log is complete enough for this replica to stand for election.
    pub(crate) fn is_log_complete(&self) -> bool {
        self.reaches(self.state.lock().required)
    }

    fn reaches(&self, required: Option<LogId>) -> bool {
        if mutant!(StandsOnOldMembership) {
            return true;
        }
        let bound = self.bounds.enforced_bound(self.group);
        let required = required.max(bound.and_then(|bound| bound.last()));
        *self.last.lock() >= required
    }

    fn may_stand(&self, state: &GateState) -> bool {
        state.is_started && !state.is_paused && self.reaches(state.required)
    }

    fn update(&self, change: impl FnOnce(&mut GateState)) {
        let mut state = self.state.lock();
        change(&mut state);
        let is_enabled = self.may_stand(&state);
        if std::mem::replace(&mut state.is_enabled, is_enabled) != is_enabled {
            (self.enable)(is_enabled);
        }
    }
}

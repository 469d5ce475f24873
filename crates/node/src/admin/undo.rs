//! Reverses a change of the routing history on behalf of an operator.

use crate::admin::Admin;
use crate::auth::audit::{self, Actor};
use crate::auth::proposals::Proposer;
use std::time::Duration;
use warren_consensus::ProposeError;
use warren_model::change::Undo;
use warren_model::{Command, CommandOutcome};
use warren_routing::changes::ChangeError;

/// An undo can be as large as an import.
const UNDO_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of attempts, each with newly chosen queue locations.
const ATTEMPTS_MAX: usize = 5;

/// The reason why a change was not undone.
#[derive(Debug, thiserror::Error)]
pub enum UndoError {
    /// No change has this id yet.
    #[error("no change {0} in the routing history")]
    Unknown(u64),
    /// The change has been trimmed.
    #[error("change {0} is no longer kept in the routing history")]
    Trimmed(u64),
    /// The change cannot be reversed in the present state.
    #[error("{0}")]
    Conflict(String),
    /// The nodes that were chosen for queues kept going down.
    #[error("nothing was undone: cluster membership kept changing; retry")]
    Unplaced,
    /// The history could not be read.
    #[error(transparent)]
    Read(#[from] ChangeError),
    /// The undo was not acknowledged. It may still be applied, unless the error says otherwise.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl UndoError {
    /// Returns the error for a change that is not among the `retained` ones.
    pub fn missing(id: u64, retained: &std::ops::Range<u64>) -> Self {
        match (1..retained.start).contains(&id) {
            true => Self::Trimmed(id),
            false => Self::Unknown(id),
        }
    }
}

impl Admin {
    /// Reverses change `id` atomically.
    ///
    /// # Errors
    /// Only after [`UndoError::Propose`] can anything have changed.
    pub async fn undo(&self, id: u64, actor: &Actor) -> Result<(), UndoError> {
        let proposer = Proposer {
            cluster: self.cluster.clone(),
            counters: self.counters.clone(),
        };
        for _ in 0..ATTEMPTS_MAX {
            let undo = self.plan_undo(id).await.inspect_err(|error| {
                audit::change_refused(
                    actor,
                    "routing.undo",
                    "",
                    &id.to_string(),
                    &error.to_string(),
                );
            })?;
            let proposed =
                proposer.propose_for(&|| actor.clone(), Command::Undo(undo.into()), UNDO_TIMEOUT);
            match proposed.await?.outcome {
                CommandOutcome::Done | CommandOutcome::Queue { .. } => return Ok(()),
                CommandOutcome::Refused(refusal) => return Err(UndoError::Conflict(refusal.text)),
                CommandOutcome::Retry => {}
            }
        }
        Err(UndoError::Unplaced)
    }

    /// Returns the command that would reverse change `id` now.
    ///
    /// # Errors
    /// Fails if the change is not in the history, or cannot be undone.
    pub async fn plan_undo(&self, id: u64) -> Result<Undo, UndoError> {
        let cluster = self.cluster.clone();
        let planned = self.cluster.metadata().read_changes(move |history| {
            let planned = history.find_map(id..id.saturating_add(1), |_, change| {
                let table = cluster.metadata().table().read();
                Some(table.plan_undo(id, &change, |queue| cluster.locate_new_queue(&table, queue)))
            })?;
            Ok(match planned {
                Some(planned) => planned.map_err(|refusal| UndoError::Conflict(refusal.text)),
                None => Err(UndoError::missing(id, &history.retained())),
            })
        });
        planned.await?
    }
}

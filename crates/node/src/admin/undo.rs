//! Reverses a change of the routing history on behalf of an operator.

use crate::admin::Admin;
use crate::admin::queues::reorder::ReorderError;
use std::time::Duration;
use warren_consensus::ProposeError;
use warren_model::{Command, CommandOutcome, Definition};
use warren_node_core::audit::{self, Actor};
use warren_routing::changes::{ChangeError, UndoPlan};

/// An undo can be as large as an import.
const UNDO_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of attempts, each with a new plan.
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
    /// A queue cannot return to its earlier priorities now.
    #[error(transparent)]
    Reorder(#[from] ReorderError),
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

/// The description of an applied undo.
pub trait UndoReport {
    /// Adds the description of a second undo, which has restored queues that the first one skipped.
    fn merge(&mut self, second: Self);
}

impl UndoReport for () {
    fn merge(&mut self, (): Self) {}
}

impl Admin {
    /// Reverses change `id` atomically. Before a plan is proposed, `authorize` may refuse or amend it.
    /// `describe` gets it next, and its results for the applied plans are returned.
    ///
    /// A queue that the undo skips may have a pending deletion, for example of a prune that has timed
    /// out. A second undo then restores it. The wait must not precede the first, which cancels a prune.
    ///
    /// # Errors
    /// Only after [`UndoError::Propose`], or if that second undo fails, can anything have changed.
    pub async fn undo<E, A, F>(
        &self,
        id: u64,
        actor: &Actor,
        authorize: impl Fn(UndoPlan) -> A,
        describe: impl Fn(UndoPlan) -> F,
    ) -> Result<F::Output, E>
    where
        E: From<UndoError>,
        A: Future<Output = Result<UndoPlan, E>>,
        F: Future<Output: UndoReport>,
    {
        let (mut description, skipped) = self.undo_once(id, actor, &authorize, &describe).await?;
        match self.survive_pending_deletions(&skipped).await {
            Ok(true) => {}
            Ok(false) => {
                let (second, _) = self.undo_once(id, actor, &authorize, &describe).await?;
                description.merge(second);
            }
            // The undo has been applied, so the error must not say that nothing has changed.
            Err(_) => {
                let waited = UNDO_TIMEOUT;
                return Err(UndoError::Propose(ProposeError::TimedOut { waited }).into());
            }
        }
        Ok(description)
    }

    /// Waits for the pending deletions of `queues`, and returns whether all of them still exist.
    async fn survive_pending_deletions(&self, queues: &[Definition]) -> Result<bool, ProposeError> {
        if queues.is_empty() {
            return Ok(true);
        }
        let metadata = self.cluster.metadata();
        metadata.propose(Command::Barrier, UNDO_TIMEOUT).await?;
        self.await_pending_deletions(queues, UNDO_TIMEOUT).await?;
        let table = metadata.table().read();
        Ok(queues.iter().all(|definition| {
            matches!(definition, Definition::Queue(queue) if table.queue(&queue.vhost, &queue.name).is_some())
        }))
    }

    /// Returns the description of the applied plan, and the existing queues that it has skipped without
    /// waiting for their deletions.
    async fn undo_once<E: From<UndoError>, A: Future<Output = Result<UndoPlan, E>>, F: Future>(
        &self,
        id: u64,
        actor: &Actor,
        authorize: &impl Fn(UndoPlan) -> A,
        describe: &impl Fn(UndoPlan) -> F,
    ) -> Result<(F::Output, Vec<Definition>), E> {
        let proposer = self.proposer();
        let mut failure = UndoError::Unplaced;
        for _ in 0..ATTEMPTS_MAX {
            let plan = self.plan_after_deletions(id).await.inspect_err(|error| {
                audit::change_refused(
                    actor,
                    "routing.undo",
                    "",
                    &id.to_string(),
                    &error.to_string(),
                );
            })?;
            let plan = authorize(plan).await?;
            if plan.undo.records.is_empty() {
                return Ok((describe(plan).await, Vec::new()));
            }
            let (undo, skipped) = (plan.undo.clone(), plan.existing_queues());
            let result = (describe(plan).await, skipped);
            let proposed =
                proposer.propose_for(&|| actor.clone(), Command::Undo(undo.into()), UNDO_TIMEOUT);
            failure = match proposed.await.map_err(UndoError::from)?.outcome {
                CommandOutcome::Done | CommandOutcome::Queue { .. } => return Ok(result),
                // The next plan may skip the object that has changed meanwhile.
                CommandOutcome::Refused(refusal) => UndoError::Conflict(refusal.text),
                CommandOutcome::Retry => UndoError::Unplaced,
            };
        }
        Err(failure.into())
    }

    /// Returns the plan that would reverse change `id` now.
    ///
    /// # Errors
    /// Fails if the change is not in the history, or cannot be undone.
    pub async fn plan_undo(&self, id: u64) -> Result<UndoPlan, UndoError> {
        self.check_plan(id, self.plan_inverse(id).await?).await
    }

    /// Like [`Self::plan_undo`]. If nothing seems left to do, as in a repetition after a timeout, it
    /// first waits for the pending deletions of the skipped queues.
    async fn plan_after_deletions(&self, id: u64) -> Result<UndoPlan, UndoError> {
        let plan = self.plan_inverse(id).await?;
        if plan.undo.records.is_empty()
            && !self
                .survive_pending_deletions(&plan.existing_queues())
                .await?
        {
            return self.plan_undo(id).await;
        }
        self.check_plan(id, plan).await
    }

    async fn plan_inverse(&self, id: u64) -> Result<UndoPlan, UndoError> {
        let cluster = self.cluster.clone();
        let planned = self.cluster.metadata().read_changes(move |history| {
            let departures = history.departures_since(id)?;
            let planned = history.find_map(id..id.saturating_add(1), |_, change| {
                let table = cluster.metadata().table().cloned();
                Some(table.plan_undo(id, &change, &departures, |queue| {
                    cluster.locate_new_queue(&table, queue)
                }))
            })?;
            Ok(match planned {
                Some(planned) => planned.map_err(|refusal| UndoError::Conflict(refusal.text)),
                None => Err(UndoError::missing(id, &history.retained())),
            })
        });
        planned.await?
    }

    async fn check_plan(&self, id: u64, plan: UndoPlan) -> Result<UndoPlan, UndoError> {
        if plan.undo.records.is_empty()
            && let Some(by) = self.undone_by(id).await?
        {
            return Err(UndoError::Conflict(plan.refuse_repetition(by).text));
        }
        self.check_reordering(&plan.restored()).await?;
        Ok(plan)
    }

    /// Returns the newest change that has reversed change `id`.
    ///
    /// # Errors
    /// Fails if the history cannot be read.
    pub async fn undone_by(&self, id: u64) -> Result<Option<u64>, ChangeError> {
        let found = self.cluster.metadata().read_changes(move |history| {
            history.find_map(id..u64::MAX, |later, change| {
                (change.header.undoes == Some(id)).then_some(later)
            })
        });
        found.await
    }
}

//! Commits a planned change of a topology on behalf of an operator. [`prune`] then deletes its queues.

pub(crate) mod prune;

use crate::admin::Admin;
use std::time::Duration;
use warren_consensus::ProposeError;
use warren_model::topology::TopologyChange;
use warren_model::{Command, CommandOutcome, Definition, QueueId, Refusal, mutant};
use warren_node_core::audit::Actor;
use warren_node_core::proposals::Proposer;
use warren_routing::changes::ChangeError;
use warren_routing::plan::is_record_of;

/// Maximum number of attempts, each with newly chosen queue locations.
const ATTEMPTS_MAX: usize = 5;

/// The reason why a change was not applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The routing table refused it, usually because the plan is outdated.
    #[error("{}", .0.text)]
    Refused(Refusal),
    /// The nodes that could host its queues are down.
    #[error("no running node can host the new queues")]
    Unplaced,
    /// The history could not be read.
    #[error(transparent)]
    Read(#[from] ChangeError),
    /// The change was not acknowledged. It may still be applied, unless the error says otherwise.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// A change by which all nodes route. Its pruned queues are unbound, and still exist.
#[derive(Clone, Debug)]
pub struct AppliedTopology {
    /// The change's id in the routing history, unless that could not be read.
    pub id: Option<u64>,
    vhost: String,
    pruned_queues: Vec<QueueId>,
    /// The cluster's time before the change was proposed.
    proposed_ms: u64,
}

impl Admin {
    /// Applies a change as one log entry.
    ///
    /// # Errors
    /// Only after [`ApplyError::Propose`] can anything have changed.
    pub async fn apply_topology(
        &self,
        mut change: TopologyChange,
        actor: &Actor,
        timeout: Duration,
    ) -> Result<AppliedTopology, ApplyError> {
        let metadata = self.cluster.metadata();
        let next_id = metadata
            .read_changes(|history| Ok(history.retained().end))
            .await?;
        let proposed_ms = self.cluster.clock.now_ms();
        self.commit_topology(&mut change, actor, timeout).await?;
        let is_own = is_record_of(&change);
        let id = metadata.read_changes(move |history| {
            history.find_map(next_id..u64::MAX, |id, found| is_own(&found).then_some(id))
        });
        let id = id.await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to look up the id of an applied change");
            None
        });
        Ok(AppliedTopology {
            id,
            vhost: change.vhost,
            pruned_queues: change.pruned_queues,
            proposed_ms,
        })
    }

    async fn commit_topology(
        &self,
        change: &mut TopologyChange,
        actor: &Actor,
        timeout: Duration,
    ) -> Result<(), ApplyError> {
        let propose = |command| {
            self.proposer()
                .propose_for(&|| actor.clone(), command, timeout)
        };
        for _ in 0..ATTEMPTS_MAX {
            for definition in &mut change.put {
                if let Definition::Queue(queue) = definition {
                    tokio::task::consume_budget().await;
                    let table = self.cluster.metadata().table().read();
                    let location = self.cluster.locate_new_queue(&table, queue);
                    queue.location = location.ok_or(ApplyError::Unplaced)?;
                }
            }
            if mutant!(ApplyInTwoEntries) && !change.remove.is_empty() {
                let definitions = std::mem::take(&mut change.put);
                change.expected.clear();
                propose(Command::Import { definitions }).await?;
            }
            match propose(Command::Apply(change.clone().into()))
                .await?
                .outcome
            {
                CommandOutcome::Done | CommandOutcome::Queue { .. } => return Ok(()),
                CommandOutcome::Refused(refusal) => return Err(ApplyError::Refused(refusal)),
                CommandOutcome::Retry => {}
            }
        }
        Err(ApplyError::Unplaced)
    }

    pub(super) fn proposer(&self) -> Proposer {
        Proposer {
            cluster: self.cluster.clone(),
            counters: self.counters.clone(),
        }
    }
}

//! Deletes the queues that a change of a topology has unbound.
//!
//! No node keeps state for this. After an interruption the queues stay, and the next plan prunes them.

use super::AppliedTopology;
use crate::admin::Admin;
use crate::admin::browse::{
    RETRY_DELAY, held_age_min, publish_time_max, recoveries_of, request_once,
};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use warren_model::{Command, QueueId, QueueRef};
use warren_node_core::audit::Actor;
use warren_node_core::cluster::wire::{QueueRequestKind, QueueResponse};
use warren_node_core::proposals::{COMMAND_TIMEOUT, into_refusal_result};

/// The number of queues that are deleted together.
const BATCH_QUEUES: usize = 512;
/// How long the leaders get to report their queues.
const USAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a prune waits for the publishes that busy leaders hold, before it keeps its queues.
const HELD_WAIT_MAX: Duration = Duration::from_secs(20);
const HELD_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The loss that deleting a queue would cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueUsage {
    /// The ready, unacked, delayed and parked messages.
    pub messages: u64,
    /// The consumers, or the readers of a stream.
    pub consumers: u32,
}

/// Why a pruned queue was not deleted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PruneError {
    /// It has messages.
    #[error("it is not empty")]
    NotEmpty,
    /// It has consumers.
    #[error("it has consumers")]
    InUse,
    /// A client or an operator wants it again.
    #[error("it has been bound again, or the change has been undone")]
    Restored,
    /// Its leader did not respond.
    #[error("its leader did not respond, and may still delete it if it is empty")]
    Unavailable,
    /// A publish that was routed before the change may still reach it.
    #[error(
        "earlier publishes may still be in flight, because a shard is overloaded or a node does not respond"
    )]
    PublishesInFlight,
    /// The deletion was refused or was not acknowledged.
    #[error("{0}")]
    Failed(String),
}

impl Admin {
    /// Waits for the publishes in flight, and deletes the pruned queues. Unless `allows_loss` is set,
    /// they must be empty and unused. Returns the result for each name.
    pub async fn delete_pruned(
        &self,
        applied: &AppliedTopology,
        allows_loss: bool,
        actor: &Actor,
    ) -> Vec<(String, Result<(), PruneError>)> {
        let queues = Vec::from_iter(
            applied
                .pruned_queues
                .iter()
                .filter_map(|id| self.find_queue(*id)),
        );
        if !queues.is_empty() {
            if self.may_have_publishes_in_flight(applied, &queues).await {
                sleep(publish_time_max(self)).await;
            }
            if timeout(HELD_WAIT_MAX, self.wait_for_held_publishes())
                .await
                .is_err()
            {
                let keep = |(name, _)| (name, Err(PruneError::PublishesInFlight));
                return queues.into_iter().map(keep).collect();
            }
        }
        let mut results = Vec::with_capacity(queues.len());
        for batch in queues.chunks(BATCH_QUEUES) {
            let (in_effect, mut deletions) = (&self.check_in_effect(applied).await, Vec::new());
            for (name, queue) in batch {
                deletions.push(async move {
                    in_effect.clone()?;
                    if allows_loss {
                        return self
                            .delete_unbound(&applied.vhost, name, queue.id, actor)
                            .await;
                    }
                    let deleted =
                        timeout(COMMAND_TIMEOUT, self.delete_if_unused(*queue, actor)).await;
                    deleted.unwrap_or(Err(PruneError::Unavailable))
                });
            }
            results.extend(join_all(deletions).await);
        }
        queues
            .into_iter()
            .map(|(name, _)| name)
            .zip(results)
            .collect()
    }

    /// Returns the usage of each queue, or `None` if its leader does not respond.
    pub async fn queue_usage(&self, ids: Vec<QueueId>) -> Vec<Option<QueueUsage>> {
        if ids.is_empty() {
            return Vec::new();
        }
        let reported = self.queue_counts(Some(ids.clone()), USAGE_TIMEOUT).await;
        let leaders = self
            .cluster
            .queue_leaders(&self.cluster.metadata().table().read());
        let usage = |id| {
            if let Some((_, queue)) = self.find_queue(id) {
                reported.reporting_node(queue.location, &leaders)?;
            }
            let (counts, stats) = reported.queues.get(&id).copied().unwrap_or_default();
            let gauges = stats.details();
            Some(QueueUsage {
                messages: counts.ready + counts.unacked + gauges.delayed + gauges.parked,
                consumers: counts.consumers,
            })
        };
        let mut usages: Vec<_> = ids.iter().copied().map(usage).collect();
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        for (id, usage) in ids.into_iter().zip(&mut usages) {
            let is_history = self.cluster.metadata().table().read().is_history(id);
            if is_history && usage.is_some() {
                *usage = timeout_at(deadline, self.history_usage(id))
                    .await
                    .ok()
                    .flatten();
            }
        }
        usages
    }

    /// Counts the history of an exchange, which the leaders' statistics leave out.
    async fn history_usage(&self, id: QueueId) -> Option<QueueUsage> {
        let (_, queue) = self.find_queue(id)?;
        let recoveries = recoveries_of(&self.publish, queue);
        let response = request_once(&self.publish, queue, QueueRequestKind::Count, recoveries);
        let QueueResponse::Counts {
            messages,
            consumers,
        } = response.await?
        else {
            return None;
        };
        Some(QueueUsage {
            messages,
            consumers,
        })
    }

    /// Waits for the publishes that have outlived the usual deadline, because their leaders are busy.
    async fn wait_for_held_publishes(&self) {
        let (began, age_min) = (Instant::now(), held_age_min(self));
        let age = || age_min + began.elapsed();
        while self.cluster.may_hold_publishes_older_than(age()).await {
            sleep(HELD_POLL_INTERVAL).await;
        }
    }

    /// Returns whether one of the queues has recently lost a binding, in this change or in an earlier
    /// attempt at it.
    async fn may_have_publishes_in_flight(
        &self,
        applied: &AppliedTopology,
        queues: &[(String, QueueRef)],
    ) -> bool {
        // The history has the time of a proposal, and nodes apply it later.
        let recently = publish_time_max(self) + COMMAND_TIMEOUT;
        let since_ms = applied
            .proposed_ms
            .saturating_sub(recently.as_millis() as u64);
        let names: BTreeSet<_> = queues.iter().map(|(name, _)| name.clone()).collect();
        let (vhost, own) = (applied.vhost.clone(), applied.id.unwrap_or(0));
        let found = self.cluster.metadata().read_changes(move |history| {
            history.find_map(0..u64::MAX, |id, change| {
                match id < own && change.header.time_ms < since_ms {
                    true => Some(false),
                    false => change.may_have_unbound(&vhost, &names).then_some(true),
                }
            })
        });
        !matches!(found.await, Ok(None | Some(false)))
    }

    /// Brings this node's table up to date, and fails if the change has been undone.
    async fn check_in_effect(&self, applied: &AppliedTopology) -> Result<(), PruneError> {
        let barrier = self.cluster.metadata().barrier(COMMAND_TIMEOUT).await;
        barrier.map_err(|error| PruneError::Failed(error.to_string()))?;
        let Some(id) = applied.id else {
            return Ok(());
        };
        match self.undone_by(id).await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => Err(PruneError::Restored),
            Err(error) => Err(PruneError::Failed(error.to_string())),
        }
    }

    async fn delete_unbound(
        &self,
        vhost: &str,
        name: &str,
        id: QueueId,
        actor: &Actor,
    ) -> Result<(), PruneError> {
        self.check_unbound(id)?;
        let command = Command::DeleteQueue {
            vhost: vhost.to_owned(),
            name: name.to_owned(),
            only: Some(id),
            session: self.cluster.local.own_session(),
        };
        let proposed = self
            .proposer()
            .propose_for(&|| actor.clone(), command, COMMAND_TIMEOUT);
        into_refusal_result(proposed.await).map_err(|refusal| PruneError::Failed(refusal.text))
    }

    /// Has the leader delete a queue, which accepts no publish between its check and the deletion.
    async fn delete_if_unused(&self, queue: QueueRef, actor: &Actor) -> Result<(), PruneError> {
        while self.find_queue(queue.id).is_some() {
            self.check_unbound(queue.id)?;
            let request = QueueRequestKind::Prune {
                user: actor.user.clone(),
                peer: actor.forwarded_peer(self.cluster.level()),
            };
            let recoveries = recoveries_of(&self.publish, queue);
            match request_once(&self.publish, queue, request, recoveries).await {
                Some(QueueResponse::MessageCount(_)) => break,
                Some(QueueResponse::Counts { messages: 0, .. }) => return Err(PruneError::InUse),
                Some(QueueResponse::Counts { .. }) => return Err(PruneError::NotEmpty),
                Some(QueueResponse::Refused { text, .. }) => return Err(PruneError::Failed(text)),
                Some(_) | None => sleep(RETRY_DELAY).await,
            }
        }
        Ok(())
    }

    fn check_unbound(&self, id: QueueId) -> Result<(), PruneError> {
        let bindings = self
            .cluster
            .metadata()
            .table()
            .read()
            .queue_binding_count(id);
        (bindings == 0).ok_or(PruneError::Restored)
    }

    fn find_queue(&self, id: QueueId) -> Option<(String, QueueRef)> {
        let table = self.cluster.metadata().table().read();
        let queue = table.queue_by_id(id)?;
        let location = queue.place;
        Some((queue.name.to_owned(), QueueRef { id, location }))
    }
}

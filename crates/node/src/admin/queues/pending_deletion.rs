//! Lets a declare that bypasses a queue's leader wait for a deletion which that leader has begun.
//!
//! Cost: one request for each existing queue, which counts as a use of it like any redeclare. Nothing is
//! logged unless a leader delays its response or has deleted the queue.

use crate::admin::Admin;
use crate::admin::browse::{recoveries_of, request_once};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use warren_consensus::ProposeError;
use warren_model::command::QueueLocation;
use warren_model::{Command, Definition, QueueRef};
use warren_node_core::cluster::wire::{QueueRequestKind, QueueResponse};
use warren_node_core::proposals::COMMAND_TIMEOUT;

/// Maximum requests in flight to one shard or node.
const REQUESTS_MAX: usize = 64;

impl Admin {
    /// Waits for a queue's pending deletion, and returns whether its leader has deleted it. Call this
    /// after a proposal has committed.
    pub async fn await_pending_deletion(&self, queue: QueueRef) -> bool {
        self.is_deleted(queue).await == Ok(true)
    }

    /// Waits until the local table has the pending deletions of the queues among `definitions`.
    ///
    /// # Errors
    /// If a deletion may be pending, and the metadata log does not commit within `commit_timeout`.
    pub async fn await_pending_deletions(
        &self,
        definitions: &[Definition],
        commit_timeout: Duration,
    ) -> Result<(), ProposeError> {
        let mut queues: BTreeMap<QueueLocation, Vec<QueueRef>> = BTreeMap::new();
        for definition in definitions {
            tokio::task::consume_budget().await;
            if let Definition::Queue(queue) = definition
                && let table = self.cluster.metadata().table().read()
                && let Some(found) = table.queue(&queue.vhost, &queue.name)
            {
                let (id, location) = (found.id, found.place);
                queues
                    .entry(location)
                    .or_default()
                    .push(QueueRef { id, location });
            }
        }
        let mut queues = Vec::from_iter(queues.into_values());
        // If disks stall, the first round times out, and its barrier outlasts the stall.
        for _ in 0..2 {
            queues = join_all(queues.iter().map(|group| self.unconfirmed(group))).await;
            if queues.iter().all(Vec::is_empty) {
                break;
            }
            self.cluster
                .metadata()
                .propose(Command::Barrier, commit_timeout)
                .await?;
        }
        Ok(())
    }

    /// Returns those of one location's queues that are deleted, or may be. Stops asking after a timeout.
    async fn unconfirmed(&self, mut queues: &[QueueRef]) -> Vec<QueueRef> {
        let mut unconfirmed = Vec::new();
        while !queues.is_empty() {
            let asked;
            (asked, queues) = queues.split_at(queues.len().min(REQUESTS_MAX));
            let results = join_all(asked.iter().map(|queue| self.is_deleted(*queue))).await;
            for (queue, result) in asked.iter().zip(&results) {
                unconfirmed.extend((*result != Ok(false)).then_some(*queue));
            }
            if results.iter().any(Result::is_err) {
                unconfirmed.extend(queues);
                break;
            }
        }
        unconfirmed
    }

    async fn is_deleted(&self, queue: QueueRef) -> Result<bool, Elapsed> {
        // A queue without a quorum must stay declarable.
        if matches!(queue.location, QueueLocation::Shard(shard) if self.cluster.is_shard_unavailable(shard))
        {
            return Ok(false);
        }
        let recoveries = recoveries_of(&self.publish, queue);
        // A leader holds a count back while it deletes the queue, which takes several syncs of a slow disk.
        let count = request_once(&self.publish, queue, QueueRequestKind::Count, recoveries);
        let response = timeout(COMMAND_TIMEOUT, count).await?;
        Ok(matches!(
            response,
            Some(QueueResponse::Refused { code: 404, .. })
        ))
    }
}

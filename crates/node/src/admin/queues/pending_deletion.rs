//! Lets a declare that bypasses a queue's leader wait for a deletion which that leader has begun.

use crate::admin::Admin;
use crate::admin::browse::{recoveries_of, request_once};
use crate::cluster::wire::{QueueRequestKind, QueueResponse};
use std::time::Duration;
use tokio::time::timeout;
use warren_model::QueueRef;

/// The caller has just committed a proposal, so a pending deletion commits soon too. A leader that takes
/// longer is unavailable, which must not fail the declare.
const DELETION_TIMEOUT: Duration = Duration::from_secs(2);

impl Admin {
    /// Waits for a queue's pending deletion, and returns whether its leader has deleted it.
    pub async fn await_pending_deletion(&self, queue: QueueRef) -> bool {
        let recoveries = recoveries_of(&self.publish, queue);
        // A leader holds a count back while it deletes the queue.
        let count = request_once(&self.publish, queue, QueueRequestKind::Count, recoveries);
        let response = timeout(DELETION_TIMEOUT, count).await;
        matches!(response, Ok(Some(QueueResponse::Refused { code: 404, .. })))
    }
}

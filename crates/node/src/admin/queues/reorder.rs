//! Refuses new priorities for backlogs whose leaders lack the memory to reorder them. The memory alarm
//! cannot prevent that growth, because it only blocks publishers.
//!
//! Updates, plans and undo call the check. Like a preview, it reserves nothing.
//!
//! Cost: no request unless a queue gains priorities, and no survey unless there is a long backlog.

use super::losses::CONCURRENT_SURVEYS_MAX;
use crate::admin::Admin;
use crate::admin::browse::{QueueOperationError, execute};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::command::Destination;
use warren_model::queue_settings::PriorityScale;
use warren_model::{Definition, NodeId, QueueRef};
use warren_node_core::cluster::wire::{QueueOperation, QueueResponse};
use warren_queue::protocol::survey::{Survey, SurveyRequest};

/// The time for each of the check's stages: message counts, surveys and memory reports.
const STAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// So few messages need negligible memory, and may be reordered even during an alarm.
const UNCHECKED_MESSAGES_MAX: u64 = 10_000;
const MIB: u64 = 1 << 20;

/// The reason why queues cannot get new priorities now.
#[derive(Debug, thiserror::Error)]
pub enum ReorderError {
    /// A node would pass its memory watermark.
    #[error(
        "ordering the backlog of {queues} by the new priorities needs {} MiB of memory, but the leader's node has {} MiB left below its watermark; shorten the backlog or raise limits.memory_watermark",
        .needed_bytes.div_ceil(MIB),
        .free_bytes / MIB
    )]
    TooLarge {
        /// Describes the queues that the node leads.
        queues: String,
        /// The memory that they need together.
        needed_bytes: u64,
        /// The memory that the node can use before it raises the alarm.
        free_bytes: u64,
    },
    /// The leader of this queue did not respond.
    #[error(
        "cannot check the memory for the new priorities of {0}: its leader did not respond; retry"
    )]
    Unresponsive(String),
}

/// A queue that gains priorities.
struct Reorder {
    label: String,
    queue: QueueRef,
    scale: PriorityScale,
}

/// The memory that a queue would add to its leader's node.
struct Growth {
    label: String,
    node: NodeId,
    bytes: u64,
}

impl Admin {
    /// Checks that the updates among `definitions` together take no node past its memory watermark.
    ///
    /// # Errors
    /// See [`ReorderError`].
    pub async fn check_reordering(&self, definitions: &[Definition]) -> Result<(), ReorderError> {
        let mut reorders = Vec::new();
        for definition in definitions {
            tokio::task::consume_budget().await;
            reorders.extend(self.reorder_of(definition));
        }
        if reorders.is_empty() {
            return Ok(());
        }
        let reorders = self.with_backlogs(reorders).await;
        let deadline = Instant::now() + STAGE_TIMEOUT;
        let surveys = stream::iter(reorders).map(|reorder| self.survey_growth(reorder, deadline));
        let growths: Vec<_> = surveys
            .buffered(CONCURRENT_SURVEYS_MAX)
            .try_collect()
            .await?;
        let mut by_node = BTreeMap::<NodeId, Vec<Growth>>::new();
        for growth in growths.into_iter().flatten() {
            by_node.entry(growth.node).or_default().push(growth);
        }
        if by_node.is_empty() {
            return Ok(());
        }
        let reports = self.processes(STAGE_TIMEOUT).await;
        by_node.iter().try_for_each(|(node, growths)| {
            let free_bytes = reports.get(*node).map(|report| {
                report
                    .queued_bytes_limit
                    .saturating_sub(report.queued_bytes)
            });
            check_node(growths, free_bytes)
        })
    }

    fn reorder_of(&self, definition: &Definition) -> Option<Reorder> {
        let Definition::Arguments(update) = definition else {
            return None;
        };
        let Destination::Queue(name) = &update.target else {
            return None;
        };
        let table = self.cluster.metadata().table().read();
        let view = table.queue(&update.vhost, name)?;
        let scale = warren_routing::priority_scale(&update.arguments);
        scale
            .separates_more_than(warren_routing::priority_scale(view.arguments))
            .then(|| Reorder {
                label: update.to_string(),
                queue: QueueRef {
                    id: view.id,
                    location: view.place,
                },
                scale,
            })
    }

    /// Returns the queues that need a survey, including those of unknown length.
    async fn with_backlogs(&self, mut reorders: Vec<Reorder>) -> Vec<Reorder> {
        let ids = reorders.iter().map(|reorder| reorder.queue.id).collect();
        let reported = self.queue_counts(Some(ids), STAGE_TIMEOUT).await;
        let leaders = self
            .cluster
            .queue_leaders(&self.cluster.metadata().table().read());
        let ready = |reorder: &Reorder| {
            reported.reporting_node(reorder.queue.location, &leaders)?;
            Some(
                reported
                    .queues
                    .get(&reorder.queue.id)
                    .map_or(0, |(counts, _)| counts.ready),
            )
        };
        let is_long = reorders.iter().filter_map(ready).sum::<u64>() > UNCHECKED_MESSAGES_MAX;
        reorders.retain(|reorder| ready(reorder).is_none_or(|count| is_long && count > 0));
        reorders
    }

    /// Returns `None` if the queue would not grow. Extrapolates once `deadline` has passed.
    async fn survey_growth(
        &self,
        reorder: Reorder,
        deadline: Instant,
    ) -> Result<Option<Growth>, ReorderError> {
        let Reorder {
            label,
            queue,
            scale,
        } = reorder;
        let mut request = SurveyRequest {
            ttl_ms: None,
            bytes_max: None,
            after: None,
            count: u32::MAX,
            scale: Some(scale),
        };
        let (mut bytes, mut examined) = (0_u64, 0_u64);
        loop {
            let operation = QueueOperation::Survey(request.into());
            let survey = match execute(&self.publish, queue, operation).await {
                Ok(QueueResponse::Survey(survey)) => survey,
                Err(QueueOperationError::Deleted) => return Ok(None),
                Ok(_) | Err(_) => return Err(ReorderError::Unresponsive(label)),
            };
            let Survey::Runs(page) = *survey else {
                return Ok(None);
            };
            bytes = bytes.saturating_add(page.added_bytes);
            examined = examined.saturating_add(page.examined);
            request.after = page.resume_after;
            if request.after.is_none() {
                break;
            }
            if Instant::now() >= deadline {
                bytes = bytes.saturating_mul(page.ready) / examined.max(1);
                break;
            }
        }
        match self.cluster.worker_for_queue(queue) {
            _ if bytes == 0 => Ok(None),
            Some(leader) => Ok(Some(Growth {
                label,
                node: leader.node,
                bytes,
            })),
            None => Err(ReorderError::Unresponsive(label)),
        }
    }
}

/// Checks the queues of one node. `free_bytes` is `None` if it has not reported its memory.
fn check_node(growths: &[Growth], free_bytes: Option<u64>) -> Result<(), ReorderError> {
    let Some(Growth { label, .. }) = growths.iter().max_by_key(|growth| growth.bytes) else {
        return Ok(());
    };
    let free_bytes = free_bytes.ok_or_else(|| ReorderError::Unresponsive(label.clone()))?;
    let needed_bytes = growths
        .iter()
        .map(|growth| growth.bytes)
        .fold(0, u64::saturating_add);
    if needed_bytes <= free_bytes {
        return Ok(());
    }
    let queues = match growths.len() - 1 {
        0 => label.clone(),
        others => format!("{label} and {others} more"),
    };
    Err(ReorderError::TooLarge {
        queues,
        needed_bytes,
        free_bytes,
    })
}

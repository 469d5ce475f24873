//! Asks the leaders of the queues that a set of changes restricts or deletes, and reports their losses.

use crate::limits::PEER_TIMEOUT;
use std::collections::BTreeMap;
use warren_api_types::preview::{Accuracy, QueueLoss};
use warren_model::queue_settings::DeadLetterTarget;
use warren_model::{QueueId, QueueRef};
use warren_node::Node;
use warren_queue::preview::{Loss, Restriction};

/// The forecast for each candidate, or `None` if it is unknown.
pub(super) type Losses = BTreeMap<QueueId, (Candidate, Option<Loss>)>;

/// A queue that may lose messages.
pub(super) struct Candidate {
    pub(super) vhost: String,
    pub(super) name: String,
    pub(super) queue: QueueRef,
    pub(super) restriction: Restriction,
    pub(super) dead_letters: Option<DeadLetterTarget>,
    /// Whether cycle detection may drop them instead.
    pub(super) may_cycle: bool,
}

pub(super) async fn ask_leaders(node: &Node, candidates: Vec<Candidate>) -> Losses {
    let queues = candidates
        .iter()
        .map(|found| (found.queue, found.restriction))
        .collect();
    let losses = node.admin().forecast_losses(queues, PEER_TIMEOUT).await;
    candidates
        .into_iter()
        .zip(losses)
        .map(|(found, loss)| (found.queue.id, (found, loss)))
        .collect()
}

pub(super) fn to_row((candidate, loss): (Candidate, Option<Loss>)) -> Option<QueueLoss> {
    let accuracy = match loss {
        None => Accuracy::Unknown,
        Some(loss) if loss.is_harmless() => return None,
        Some(loss) if loss.is_estimate => Accuracy::Estimated,
        Some(_) => Accuracy::Exact,
    };
    let loss = loss.unwrap_or_default();
    Some(QueueLoss {
        vhost: candidate.vhost,
        name: candidate.name,
        messages: loss.messages,
        expired: loss.expired,
        overflowed: loss.overflowed,
        deleted: loss.deleted,
        at_risk: loss.at_risk,
        dropped_at_expiry: loss.dropped_at_expiry,
        deletes_queue: loss.deletes_queue,
        refuses_publishes: loss.refuses_publishes,
        dead_letter_exchange: candidate
            .dead_letters
            .filter(|_| !candidate.may_cycle && loss.total() + loss.at_risk > loss.deleted)
            .map(|target| String::from_utf8_lossy(&target.exchange).into_owned()),
        accuracy,
    })
}

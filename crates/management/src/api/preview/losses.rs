//! Finds the queues that a set of changes restricts or deletes, and reports what they would lose.

use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use crate::server::listing::run_blocking;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_api_types::preview::{Accuracy, QueueLoss};
use warren_model::command::Policy;
use warren_model::{Definition, FeatureLevel, QueueRef};
use warren_node::Node;
use warren_queue::preview::{Loss, Restriction};
use warren_routing::{ProposedPolicies, QueueCopy};

/// The changes that concern the queues of one virtual host.
struct VhostChange {
    vhost: String,
    policies: ProposedPolicies,
    deleted_queues: BTreeSet<String>,
    level: FeatureLevel,
}

/// A queue that may lose messages.
struct Candidate {
    vhost: String,
    name: String,
    queue: QueueRef,
    restriction: Restriction,
    dead_letter_exchange: Option<String>,
}

/// Returns the losses if these policies were set and these objects removed, the largest first.
pub(super) async fn forecast(
    node: &Node,
    policies: &[&Policy],
    removed: &[Definition],
) -> Vec<QueueLoss> {
    let mut changes = BTreeMap::new();
    for definition in removed {
        if let Definition::Policy(policy) = definition {
            change_of(&mut changes, node, &policy.vhost)
                .policies
                .remove(policy);
        } else if let Definition::Queue(queue) = definition {
            change_of(&mut changes, node, &queue.vhost)
                .deleted_queues
                .insert(queue.name.clone());
        }
    }
    for policy in policies {
        // The table would refuse an invalid policy too, so it removes no message.
        let _ = change_of(&mut changes, node, &policy.vhost)
            .policies
            .put(policy);
        tokio::task::yield_now().await;
    }
    let mut candidates = Vec::new();
    for change in changes.into_values() {
        candidates.extend(find_candidates(node, change.into()).await);
    }
    let queues = candidates
        .iter()
        .map(|found| (found.queue, found.restriction))
        .collect();
    let losses = node.admin().forecast_losses(queues, PEER_TIMEOUT).await;
    let mut rows: Vec<_> = candidates
        .into_iter()
        .zip(losses)
        .filter_map(to_row)
        .collect();
    rows.sort_by_key(|row| Reverse(row.total()));
    rows
}

fn change_of<'a>(
    changes: &'a mut BTreeMap<String, VhostChange>,
    node: &Node,
    vhost: &str,
) -> &'a mut VhostChange {
    changes.entry(vhost.to_owned()).or_insert_with(|| {
        let table = node.metadata().table().read();
        VhostChange {
            vhost: vhost.to_owned(),
            policies: table.propose_policies(vhost),
            deleted_queues: BTreeSet::new(),
            level: table.level(),
        }
    })
}

/// Matches one chunk at a time, so that a slow pattern stops using a thread when its request ends.
async fn find_candidates(node: &Node, change: Arc<VhostChange>) -> Vec<Candidate> {
    let (mut candidates, mut after) = (Vec::new(), String::new());
    loop {
        let queues: Vec<QueueCopy> = {
            let table = node.metadata().table().read();
            let chunk = table.queues_after(&change.vhost, &after).take(CHUNK_SIZE);
            chunk.map(|queue| table.copy_queue(&queue)).collect()
        };
        let Some(last) = queues.last() else {
            return candidates;
        };
        after.clone_from(&last.name);
        let change = change.clone();
        let select = move || {
            Vec::from_iter(
                queues
                    .into_iter()
                    .filter_map(|queue| change.candidate(queue)),
            )
        };
        candidates.extend(run_blocking(select).await);
    }
}

impl VhostChange {
    fn candidate(&self, queue: QueueCopy) -> Option<Candidate> {
        let [before, after] = self.policies.settings(&queue);
        let stays = !self.deleted_queues.contains(&queue.name);
        Some(Candidate {
            restriction: Restriction::of(&before, stays.then_some(&after), self.level)?,
            vhost: self.vhost.clone(),
            name: queue.name,
            queue: queue.reference,
            dead_letter_exchange: (after.dead_letters)
                .map(|target| String::from_utf8_lossy(&target.exchange).into_owned()),
        })
    }
}

fn to_row((candidate, loss): (Candidate, Option<Loss>)) -> Option<QueueLoss> {
    let accuracy = match loss {
        None => Accuracy::Unknown,
        Some(loss) if loss.total() == 0 => return None,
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
        dead_letter_exchange: (candidate.dead_letter_exchange)
            .filter(|_| loss.total() > loss.deleted),
        accuracy,
    })
}

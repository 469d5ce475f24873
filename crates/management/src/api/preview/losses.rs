//! Finds the queues that a set of changes restricts or deletes, and reports their losses.

use super::dead_letters::{self, Source};
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use crate::server::listing::run_blocking;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_api_types::preview::{Accuracy, QueueLoss};
use warren_model::command::Destination;
use warren_model::queue_settings::DeadLetterTarget;
use warren_model::{Definition, FeatureLevel, QueueId, QueueRef};
use warren_node::Node;
use warren_queue::preview::{Loss, Restriction};
use warren_routing::{ProposedPolicies, QueueCopy};

type SharedChanges = BTreeMap<String, Arc<VhostChange>>;
/// The forecast for each candidate, or `None` if it is unknown.
type Losses = BTreeMap<QueueId, (Candidate, Option<Loss>)>;

/// The changes that concern the queues of one virtual host.
struct VhostChange {
    vhost: String,
    policies: ProposedPolicies,
    deleted_queues: BTreeSet<String>,
    /// The new arguments of updated queues, by name.
    arguments: BTreeMap<String, Vec<u8>>,
    level: FeatureLevel,
}

/// A queue that may lose messages.
pub(super) struct Candidate {
    pub(super) vhost: String,
    pub(super) name: String,
    pub(super) queue: QueueRef,
    pub(super) restriction: Restriction,
    pub(super) dead_letters: Option<DeadLetterTarget>,
}

/// Returns the losses if these policies and arguments were set and these objects removed, the
/// largest first.
pub(super) async fn forecast(
    node: &Node,
    settings: &[&Definition],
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
    for definition in settings {
        if let Definition::Policy(policy) = definition {
            // The table would refuse an invalid policy too, so it removes no message.
            let _ = change_of(&mut changes, node, &policy.vhost)
                .policies
                .put(policy);
            tokio::task::yield_now().await;
        } else if let Definition::Arguments(update) = definition
            && let Destination::Queue(name) = &update.target
        {
            let change = change_of(&mut changes, node, &update.vhost);
            change
                .arguments
                .insert(name.clone(), update.arguments.clone());
        }
    }
    let changes: SharedChanges = changes
        .into_iter()
        .map(|(vhost, change)| (vhost, Arc::new(change)))
        .collect();
    let mut candidates = Vec::new();
    for change in changes.values() {
        candidates.extend(find_candidates(node, change.clone()).await);
    }
    let mut losses = ask_leaders(node, candidates).await;
    let receivers = find_receivers(node, &changes, &losses).await;
    losses.extend(ask_leaders(node, receivers).await);
    let mut rows: Vec<_> = losses.into_values().filter_map(to_row).collect();
    rows.sort_by_key(|row| Reverse(row.total()));
    rows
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

/// Returns the bounded queues that would receive the lost messages as dead letters.
async fn find_receivers(node: &Node, changes: &SharedChanges, losses: &Losses) -> Vec<Candidate> {
    let sources: Vec<_> = losses
        .values()
        .filter_map(|(found, loss)| {
            Some(Source {
                vhost: &found.vhost,
                name: &found.name,
                queue: found.queue,
                target: found.dead_letters.as_ref()?,
                count: loss
                    .map(|loss| loss.expired + loss.overflowed)
                    .filter(|count| *count > 0)?,
            })
        })
        .collect();
    let mut receivers = Vec::new();
    for (id, arrivals) in dead_letters::arrivals(node, sources).await {
        let found = {
            let table = node.metadata().table().read();
            table.queue_by_id(id).and_then(|queue| {
                Some((changes.get(queue.vhost)?.clone(), table.copy_queue(&queue)))
            })
        };
        if let Some((change, queue)) = found {
            receivers.extend(run_blocking(move || change.candidate(queue, Some(arrivals))).await);
        }
    }
    receivers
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
            arguments: BTreeMap::new(),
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
                    .filter_map(|queue| change.candidate(queue, None)),
            )
        };
        candidates.extend(run_blocking(select).await);
    }
}

impl VhostChange {
    fn candidate(&self, queue: QueueCopy, arrivals: Option<(u64, u64)>) -> Option<Candidate> {
        let arguments = self.arguments.get(&queue.name).map(Vec::as_slice);
        let [before, after] = self.policies.settings(&queue, arguments);
        let stays = !self.deleted_queues.contains(&queue.name);
        let own = Restriction::of(&before, stays.then_some(&after), self.level);
        Some(Candidate {
            restriction: match arrivals {
                Some((messages, bytes)) => own
                    .unwrap_or_default()
                    .with_arrivals(&after, messages, bytes)?,
                None => own?,
            },
            vhost: self.vhost.clone(),
            name: queue.name,
            queue: queue.reference,
            dead_letters: after.dead_letters,
        })
    }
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
        deletes_queue: loss.deletes_queue,
        refuses_publishes: loss.refuses_publishes,
        dead_letter_exchange: candidate
            .dead_letters
            .filter(|_| loss.total() + loss.at_risk > loss.deleted)
            .map(|target| String::from_utf8_lossy(&target.exchange).into_owned()),
        accuracy,
    })
}

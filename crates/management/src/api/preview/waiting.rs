//! Finds the dead letters that wait for a full queue now, and that a change may let through.
//!
//! Only their number is known, so the result errs towards too many. A change that does not concern their
//! route releases none, because a busy queue always has some dead letters in flight.
//!
//! Cost: a visit of the virtual host's queues. Their leaders are asked only if a route changes, or if some
//! queue has `drop-head` and a length limit.

use super::ChangeSet;
use super::proposal::Proposal;
use super::reach::Reach;
use super::settings::SettingsReport;
use crate::api::topology::queues;
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use crate::server::listing::run_blocking;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::command::{Destination, QueueLocation};
use warren_model::queue_settings::{DeadLetterTarget, Overflow};
use warren_model::{Definition, QueueId, QueueSettings};
use warren_node::Node;
use warren_queue::preview::{keeps_dead_letters, unparkable};

/// The waiting dead letters that a change may release.
#[derive(Default)]
pub(super) struct Released {
    pub(super) sources: Vec<Waiting>,
    /// The queues that may drop messages when dead letters arrive.
    pub(super) dropping_queues: BTreeSet<String>,
}

/// The dead letters that wait in one queue.
pub(super) struct Waiting {
    pub(super) queue: String,
    /// `None` if the queue's leader has not responded, so that any number may wait.
    pub(super) counts: Option<WaitingCounts>,
    /// False if the queue's new settings give them up, which its own forecast counts.
    pub(super) keeps_dead_letters: bool,
    /// Where they go after the change.
    pub(super) target: DeadLetterTarget,
    /// Where they go now. Those in flight keep a route that their queue has lost, and that is unknown.
    present_target: Option<DeadLetterTarget>,
}

pub(super) struct WaitingCounts {
    pub(super) waiting: u64,
    /// An upper bound for their average body size, if one is known.
    pub(super) body_bytes: Option<u64>,
    /// The queue's messages, in any state.
    pub(super) messages: u64,
    /// The messages that the queue drops if none of its waiting dead letters has a route.
    pub(super) unparkable: u64,
}

/// The parts of a queue's settings that hold dead letters back.
struct QueueRole {
    name: String,
    location: QueueLocation,
    /// The dead-letter target before and after the change.
    targets: [Option<DeadLetterTarget>; 2],
    rejects: bool,
    /// The number of its own waiting dead letters from which the queue may refuse messages.
    full_at: Option<u64>,
    is_changed: bool,
    will_drop_head: bool,
    will_keep_dead_letters: bool,
}

/// Returns the waiting dead letters that `changes` may release, if that can lose any message.
pub(super) async fn released(
    node: &Node,
    proposal: &Arc<Proposal>,
    changes: ChangeSet<'_>,
    report: &SettingsReport,
) -> Released {
    let roles = queue_roles(node, proposal).await;
    let dropping_queues = dropping_queues(&proposal.vhost, changes, &roles).await;
    let reroutes = proposal.cuts_any_route()
        || report.changes_alternates()
        || roles
            .values()
            .any(|role| role.targets[0] != role.targets[1]);
    if dropping_queues.is_empty() && !reroutes {
        return Released::default();
    }
    let (mut held, full) = find_waiting(node, proposal, &roles).await;
    if held.is_empty() {
        return Released::default();
    }
    let changed = roles.into_values().filter(|role| role.is_changed);
    let mut changed: BTreeSet<String> = changed.map(|role| role.name).collect();
    let mut present = Reach::after(node, &proposal.vhost, ChangeSet::default()).await;
    let mut released = Vec::new();
    // A queue that gets rid of its own dead letters accepts those of others again.
    loop {
        let known = released.len();
        for waiting in std::mem::take(&mut held) {
            tokio::task::consume_budget().await;
            let is_released = match &waiting.present_target {
                None => true,
                Some(target) if *target != waiting.target => true,
                Some(target) => {
                    let route = present.of(target).await;
                    let mut blockers = route.queues.intersection(&full).peekable();
                    proposal.cuts(&route)
                        || report.changes_alternate_of(&proposal.vhost, &route.exchanges)
                        || (blockers.peek().is_some() && proposal.extends(&route))
                        || blockers.any(|name| changed.contains(name))
                }
            };
            if is_released {
                changed.insert(waiting.queue.clone());
                released.push(waiting);
            } else {
                held.push(waiting);
            }
        }
        if released.len() == known {
            return Released {
                sources: released,
                dropping_queues,
            };
        }
    }
}

/// Returns the queues that will have `drop-head` and a length limit, and all that the change creates.
async fn dropping_queues(
    vhost: &str,
    changes: ChangeSet<'_>,
    roles: &BTreeMap<QueueId, QueueRole>,
) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for definition in changes.put {
        tokio::task::consume_budget().await;
        if let Definition::Queue(queue) = definition
            && queue.vhost == vhost
        {
            names.insert(queue.name.clone());
        }
    }
    for role in roles.values() {
        tokio::task::consume_budget().await;
        match role.will_drop_head {
            true => names.insert(role.name.clone()),
            false => names.remove(&role.name),
        };
    }
    names
}

async fn queue_roles(node: &Node, proposal: &Arc<Proposal>) -> BTreeMap<QueueId, QueueRole> {
    let (mut ids, mut roles) = (Vec::new(), BTreeMap::new());
    queues::for_each(node, &proposal.vhost, |queue| ids.push(queue.id)).await;
    for chunk in ids.chunks(CHUNK_SIZE) {
        let copies: Vec<_> = {
            let table = node.metadata().table().read();
            let views = chunk.iter().filter_map(|id| table.queue_by_id(*id));
            views.map(|view| table.copy_queue(&view)).collect()
        };
        let proposal = proposal.clone();
        let describe_all = move || {
            Vec::from_iter(copies.into_iter().map(|queue| {
                let settings = proposal.settings(&queue);
                (
                    queue.reference.id,
                    QueueRole::new(queue.name, queue.reference.location, settings),
                )
            }))
        };
        roles.extend(run_blocking(describe_all).await);
    }
    roles
}

/// Returns the waiting dead letters, and the names of the queues that may be refusing them.
async fn find_waiting(
    node: &Node,
    proposal: &Proposal,
    roles: &BTreeMap<QueueId, QueueRole>,
) -> (Vec<Waiting>, BTreeSet<String>) {
    let ids = roles.keys().copied().collect();
    let (reported, nodes) = tokio::join!(
        node.admin().queue_counts(Some(ids), PEER_TIMEOUT),
        node.admin().processes(PEER_TIMEOUT)
    );
    let (mut waiting, mut full) = (Vec::new(), BTreeSet::new());
    let leaders = node.queue_leaders(&node.metadata().table().read());
    for (id, role) in roles {
        let (counts, stats) = reported.queues.get(id).copied().unwrap_or_default();
        let gauges = stats.details();
        let count = gauges.dead_lettering;
        let is_unknown =
            role.targets[0].is_some() && reported.reporting_node(role.location, &leaders).is_none();
        if role.rejects || role.full_at.is_some_and(|max| is_unknown || count >= max) {
            full.insert(role.name.clone());
        }
        if count == 0 && !is_unknown {
            continue;
        }
        let counts = (!is_unknown).then(|| {
            let others = gauges.ready_bytes + gauges.unacked_bytes;
            let average = counts.bytes.saturating_sub(others).div_ceil(count);
            let is_replicated = matches!(role.location, QueueLocation::Shard(_));
            let stays = proposal.will_have(node, &Destination::Queue(role.name.clone()));
            WaitingCounts {
                waiting: count,
                body_bytes: (average > 0).then_some(average),
                messages: gauges.all_messages(&counts),
                unparkable: match stays {
                    true => unparkable(&counts, gauges, is_replicated),
                    false => count,
                },
            }
        });
        let [before, after] = role.targets.clone();
        waiting.push(Waiting {
            queue: role.name.clone(),
            counts,
            keeps_dead_letters: role.will_keep_dead_letters,
            // The default exchange without a key stands for any queue.
            target: after.or_else(|| before.clone()).unwrap_or_default(),
            present_target: before,
        });
    }
    let deleted = nodes
        .responses
        .iter()
        .flat_map(|(_, report)| &report.stuck_dead_letters);
    for stuck in deleted.filter(|stuck| stuck.vhost == proposal.vhost) {
        let target = DeadLetterTarget {
            exchange: stuck.exchange.clone().into_bytes(),
            routing_key: stuck.routing_key.clone().map(String::into_bytes),
            strategy: None,
        };
        waiting.push(Waiting {
            queue: stuck.queue.clone(),
            counts: Some(WaitingCounts {
                waiting: stuck.messages,
                body_bytes: None,
                messages: stuck.messages,
                unparkable: stuck.messages,
            }),
            keeps_dead_letters: true,
            present_target: Some(target.clone()),
            target,
        });
    }
    (waiting, full)
}

impl QueueRole {
    fn new(name: String, location: QueueLocation, [before, after]: [QueueSettings; 2]) -> Self {
        let by_bytes = before.bytes_max.map(|_| 1);
        Self {
            name,
            location,
            will_keep_dead_letters: keeps_dead_letters(&after),
            rejects: before.rejects_publishes(),
            full_at: by_bytes.or(before.length_max.map(|max| max.max(1))),
            is_changed: before != after,
            will_drop_head: after.overflow == Overflow::DropHead
                && after.length_max.or(after.bytes_max).is_some(),
            targets: [before.dead_letters, after.dead_letters],
        }
    }
}

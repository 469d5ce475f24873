//! Follows the dead letters of a change through bounded queues, whose own messages they displace.
//!
//! Dead letters take the routes that exist after the change. The first messages of a queue stand for all
//! that it dead-letters. Those that cannot be read count for every queue that they may reach.

use super::losses::{Losses, ask_leaders};
use super::proposal::Proposal;
use super::reach::Reach;
use super::waiting::Waiting;
use super::{ChangeSet, dead_letters};
use crate::api::definitions::proposed::ProposedTopology;
use crate::server::listing::run_blocking;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};
use warren_api_types::preview::{Accuracy, QueueLoss};
use warren_api_types::restore_preview::EnvelopeDetail;
use warren_model::command::Destination;
use warren_model::message::Message;
use warren_model::queue_settings::{DeadLetterTarget, Overflow};
use warren_model::{QueueId, QueueRef};
use warren_node::Node;
use warren_node::browse::{Bookmark, QueueBrowser};
use warren_queue::death::DeadLetterPublish;
use warren_queue::delivery_state::DeathReason;
use warren_queue::protocol::{BrowsedMessage, MessageSet};
use warren_routing::Table;

/// Maximum messages of one source that are routed.
const SAMPLE_MAX: u64 = 100;
/// Maximum queues that a dead letter passes. Full queues can form a cycle.
const HOPS_MAX: usize = 8;
/// An upper bound for the counts, which a cycle of fanout exchanges multiplies at each hop.
const ARRIVALS_MAX: u64 = 1 << 48;
/// The body size that is assumed if nothing is known of a dead letter.
const UNKNOWN_BODY_BYTES: u64 = 1 << 20;

/// The dead letters of one virtual host, as far as they have been followed.
pub(super) struct Displacement<'a> {
    node: &'a Node,
    proposal: &'a Arc<Proposal>,
    changes: ChangeSet<'a>,
    /// The time after which no further message is read.
    deadline: Instant,
    /// The routes after the change, unless they are the cluster's present ones.
    topology: Option<ProposedTopology<'a>>,
    /// The routes of unread dead letters, once there are any.
    reach: Option<Reach<'a>>,
    arrivals: BTreeMap<String, Arrivals>,
    /// The losses of the queues that the change creates.
    new_queues: BTreeMap<String, QueueLoss>,
    /// The number of each queue's dead letters that have been followed.
    followed: BTreeMap<String, u64>,
}

/// The dead letters that one queue receives.
struct Arrivals {
    messages: u64,
    bytes: u64,
    /// A queue in which some of them can be read, and the routing key that replaces theirs.
    origin: (Option<QueueRef>, Option<Vec<u8>>),
}

/// `count` dead letters of the queue `name`, which resemble the first messages of `sample`.
struct Source {
    name: String,
    sample: Option<QueueRef>,
    target: DeadLetterTarget,
    count: u64,
    /// Their average body size, if it is known without a sample.
    body_bytes: Option<u64>,
}

impl<'a> Displacement<'a> {
    pub(super) fn new(
        node: &'a Node,
        proposal: &'a Arc<Proposal>,
        changes: ChangeSet<'a>,
        deadline: Instant,
    ) -> Self {
        Self {
            node,
            proposal,
            changes,
            deadline,
            topology: None,
            reach: None,
            new_queues: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            followed: BTreeMap::new(),
        }
    }

    /// Adds the receivers of the dead letters of `queues`, and of the `waiting` ones, to `losses`. Returns
    /// the losses of the queues that do not exist yet. `reroutes` says whether any route changes.
    pub(super) async fn follow(
        mut self,
        queues: Vec<QueueId>,
        waiting: Vec<Waiting>,
        reroutes: bool,
        losses: &mut Losses,
    ) -> Vec<QueueLoss> {
        let mut sources = self.sources_among(&queues, losses);
        sources.extend(waiting.into_iter().filter_map(|waiting| {
            let counts = waiting.counts?;
            Some(Source {
                name: waiting.queue,
                sample: None,
                target: waiting.target,
                count: counts.waiting,
                body_bytes: counts.body_bytes,
            })
        }));
        if reroutes && !sources.is_empty() {
            let (vhost, changes) = (&self.proposal.vhost, self.changes);
            let topology = ProposedTopology::after(self.node, vhost, changes.put, changes.remove);
            self.topology = Some(topology.await);
        }
        for _ in 0..HOPS_MAX {
            let reached = self.deliver(std::mem::take(&mut sources)).await;
            let mut receivers = Vec::new();
            for name in reached {
                let queue = {
                    let table = self.node.metadata().table().read();
                    let queue = table.queue(&self.proposal.vhost, &name);
                    queue.map(|queue| table.copy_queue(&queue))
                };
                let Some(queue) = queue else {
                    sources.extend(self.sources_of_new_queue(&name));
                    continue;
                };
                let (proposal, arrivals) = (self.proposal.clone(), &self.arrivals[&name]);
                let (messages, bytes) = (arrivals.messages, arrivals.bytes);
                receivers
                    .extend(run_blocking(move || proposal.receiver(queue, messages, bytes)).await);
            }
            let forecasts = ask_leaders(self.node, receivers).await;
            let queues = Vec::from_iter(forecasts.keys().copied());
            losses.extend(forecasts);
            sources.extend(self.sources_among(&queues, losses));
        }
        self.new_queues.into_values().collect()
    }

    fn sources_among(&mut self, queues: &[QueueId], losses: &Losses) -> Vec<Source> {
        let mut sources = Vec::new();
        for (found, loss) in queues.iter().filter_map(|id| losses.get(id)) {
            if let (Some(target), Some(loss)) = (&found.dead_letters, loss) {
                let total = loss.expired + loss.overflowed + loss.at_risk;
                let own = Some((found.queue, loss.messages));
                sources.extend(self.new_sources(&found.name, own, target, total));
            }
        }
        sources
    }

    /// A queue that the change creates has no leader to ask, and no messages of its own.
    fn sources_of_new_queue(&mut self, name: &str) -> Vec<Source> {
        let settings = self.topology.as_ref().and_then(|topology| {
            let queue = topology.table.queue(&self.proposal.vhost, name)?;
            Some(topology.table.queue_settings(&queue))
        });
        let settings = settings.unwrap_or_default();
        let Arrivals {
            messages, bytes, ..
        } = self.arrivals[name];
        let average = bytes.div_ceil(messages.max(1));
        let fitting = settings.bytes_max.and_then(|max| max.checked_div(average));
        let capacity = fitting.into_iter().chain(settings.length_max).min();
        let at_risk = messages.saturating_sub(capacity.unwrap_or(u64::MAX));
        if at_risk == 0 || settings.overflow != Overflow::DropHead {
            return Vec::new();
        }
        let target = settings.dead_letters.as_ref();
        let loss = QueueLoss {
            vhost: self.proposal.vhost.clone(),
            name: name.to_owned(),
            at_risk,
            dead_letter_exchange: target
                .map(|to| String::from_utf8_lossy(&to.exchange).into_owned()),
            accuracy: Accuracy::Estimated,
            ..QueueLoss::default()
        };
        self.new_queues.insert(name.to_owned(), loss);
        target.map_or_else(Vec::new, |target| {
            self.new_sources(name, None, target, at_risk)
        })
    }

    /// Returns those of a queue's `total` dead letters that have not been followed. Its `own` messages
    /// leave before those that have arrived.
    fn new_sources(
        &mut self,
        name: &str,
        own: Option<(QueueRef, u64)>,
        target: &DeadLetterTarget,
        total: u64,
    ) -> Vec<Source> {
        let followed = self.followed.entry(name.to_owned()).or_default();
        let (first, end) = (*followed, total.max(*followed));
        *followed = end;
        let own_end = own.map_or(0, |(_, messages)| messages).clamp(first, end);
        let source = |sample, routing_key: &Option<Vec<u8>>, count, body_bytes| Source {
            name: name.to_owned(),
            sample,
            target: DeadLetterTarget {
                routing_key: target.routing_key.clone().or_else(|| routing_key.clone()),
                ..target.clone()
            },
            count,
            body_bytes,
        };
        let own = own.map(|(queue, _)| source(Some(queue), &None, own_end - first, None));
        let passed = self.arrivals.get(name).map(|arrivals| {
            let (queue, key) = &arrivals.origin;
            let average = arrivals.bytes.div_ceil(arrivals.messages.max(1));
            source(*queue, key, end - own_end, Some(average))
        });
        let sources = own.into_iter().chain(passed);
        sources.filter(|source| source.count > 0).collect()
    }

    /// Routes the sources that can be read in time, the largest first. Returns the queues that they reach.
    async fn deliver(&mut self, mut sources: Vec<Source>) -> BTreeSet<String> {
        let mut reached = BTreeSet::new();
        sources.sort_by_key(|source| source.count);
        while let Some(source) = sources.pop().filter(|_| Instant::now() < self.deadline) {
            let sample = self.read_sample(&source).await;
            if sample.is_empty() {
                let body_bytes = source.body_bytes.unwrap_or(UNKNOWN_BODY_BYTES);
                let queues = self.possible_queues(&source.target).await;
                for name in queues.iter() {
                    tokio::task::consume_budget().await;
                    let arrivals = self.add_arrivals(name, &source, source.count, body_bytes);
                    // No sample of earlier arrivals stands for these.
                    let (sample, key) = &mut arrivals.origin;
                    *sample = None;
                    key.take_if(|key| source.target.routing_key.as_ref() != Some(&*key));
                    reached.insert(name.clone());
                }
            }
            for (number, found) in (0..).zip(&sample) {
                // The shares add up to the count.
                let share = (source.count + number) / sample.len() as u64;
                let routed = self.route(&source, &found.record).await;
                let (queues, body_bytes) = routed.unwrap_or_default();
                for name in queues {
                    self.add_arrivals(&name, &source, share, body_bytes);
                    reached.insert(name);
                }
            }
        }
        reached
    }

    /// Returns nothing if the source has no ready messages, or they cannot be read in time.
    async fn read_sample(&self, source: &Source) -> Vec<BrowsedMessage> {
        let Some(queue) = source.sample else {
            return Vec::new();
        };
        let admin = self.node.admin();
        let mut browser = QueueBrowser::new(admin, queue, MessageSet::Ready, Bookmark::START);
        let count = source.count.min(SAMPLE_MAX) as u32;
        let sample = timeout_at(self.deadline, browser.next(count)).await;
        sample.ok().and_then(Result::ok).unwrap_or_default()
    }

    async fn possible_queues(&mut self, target: &DeadLetterTarget) -> Arc<BTreeSet<String>> {
        let reach = match self.reach.take() {
            Some(reach) => reach,
            None => Reach::after(self.node, &self.proposal.vhost, self.changes).await,
        };
        self.reach.insert(reach).of(target).await.queues
    }

    fn add_arrivals(
        &mut self,
        queue: &str,
        source: &Source,
        count: u64,
        body_bytes: u64,
    ) -> &mut Arrivals {
        let arrivals = self.arrivals.entry(queue.to_owned());
        let arrivals = arrivals.or_insert_with(|| Arrivals {
            messages: 0,
            bytes: 0,
            origin: (source.sample, source.target.routing_key.clone()),
        });
        arrivals.messages = arrivals.messages.saturating_add(count).min(ARRIVALS_MAX);
        let bytes = count.saturating_mul(body_bytes);
        arrivals.bytes = arrivals.bytes.saturating_add(bytes).min(ARRIVALS_MAX);
        arrivals
    }

    /// Returns the queues that a dead letter reaches, and its body bytes.
    async fn route(&mut self, source: &Source, record: &[u8]) -> Option<(Vec<String>, u64)> {
        let letter =
            dead_letters::build(record, &source.name, DeathReason::Maxlen, &source.target)?;
        let body_bytes = Message::read(record, 0).ok()?.body.len() as u64;
        self.copy_routes(&source.target, &letter).await;
        let names_in = |table: &Table| {
            let vhost = &self.proposal.vhost;
            let queues = dead_letters::route(table, vhost, &letter, EnvelopeDetail::Full)?;
            Some(Vec::from_iter(
                queues.iter().map(|queue| queue.name.to_owned()),
            ))
        };
        let names = match &self.topology {
            Some(topology) => names_in(&topology.table),
            None => names_in(&self.node.metadata().table().read()),
        };
        Some((names?, body_bytes))
    }

    /// Adds the objects that a dead letter can reach to the proposed topology.
    async fn copy_routes(&mut self, target: &DeadLetterTarget, letter: &DeadLetterPublish) {
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        let starts: Vec<_> = match target.exchange.is_empty() {
            true => letter
                .keys
                .iter()
                .map(|key| Destination::Queue(text(key)))
                .collect(),
            false => vec![Destination::Exchange(text(&target.exchange))],
        };
        for start in starts {
            let Some(topology) = &mut self.topology else {
                return;
            };
            if !topology.reached.contains(&start) && topology.reach(start).await.is_err() {
                // There are too many bindings to copy, so the present routes stand for the new ones.
                self.topology = None;
            }
        }
    }
}

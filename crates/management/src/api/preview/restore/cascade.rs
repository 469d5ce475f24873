//! Puts the messages of a backup into models of their queues, and follows the dead letters from queue to
//! queue until no more overflow.
//!
//! Invariant: a dead letter whose route is uncertain goes to every queue that it could reach.

use super::backlog::{Backlog, retain_stream};
use crate::api::definitions::proposed::ProposedTopology;
use crate::api::preview::dead_letters;
use crate::error::Error;
use crate::server::bounds::reserve;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use warren_api_types::restore_preview::{
    EnvelopeDetail, MessageClass, MessageRun, RestoredQueue, SavedQueue, SavedState,
};
use warren_memory::{Charge, round_down};
use warren_model::QueueSettings;
use warren_model::command::Destination;
use warren_queue::delivery_state::DeathReason;
use warren_routing::{QueueView, Table};

/// Bounds the memory and the time of one cascade. Each record counts with its size, and each step along
/// a route as `STEP_BYTES`.
const COST_BYTES_MAX: usize = 64 << 20;
const STEP_BYTES: usize = 128;

/// The name of a queue, and whether it stands for the history of an exchange.
pub(super) type QueueKey = (String, bool);

pub(super) struct Cascade<'a> {
    pub(super) topology: ProposedTopology<'a>,
    pub(super) queues: BTreeMap<QueueKey, QueueModel>,
    /// The losses of each saved queue.
    pub(super) rows: Vec<RestoredQueue>,
    vhost: &'a str,
    envelopes: Vec<(Vec<u8>, EnvelopeDetail)>,
    /// The dead letters to route, each with the queue that it leaves.
    pending: VecDeque<(QueueKey, DeathReason, MessageRun, Tag)>,
    /// The objects that each dead-letter exchange leads to.
    reachable: BTreeMap<String, BTreeSet<Destination>>,
    cost_bytes: usize,
}

pub(super) struct QueueModel {
    pub(super) settings: QueueSettings,
    /// The messages and bytes that the restore adds to the live ones.
    pub(super) arrivals: (u64, u64),
    /// The row of its own saved messages, and those from which it gets dead letters.
    pub(super) row: Option<usize>,
    pub(super) senders: BTreeSet<usize>,
    /// Whether some of those dead letters may take another route.
    pub(super) is_uncertain: bool,
    is_estimate: bool,
    backlog: Backlog<Tag>,
}

/// Says where a run comes from, and how it is routed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Tag {
    row: usize,
    envelope: usize,
    is_dead_letter: bool,
}

pub(super) fn find<'t>(
    table: &'t Table,
    vhost: &str,
    (name, is_history): &QueueKey,
) -> Option<QueueView<'t>> {
    match is_history {
        true => table.history_queue(vhost, name),
        false => table.queue(vhost, name),
    }
}

impl<'a> Cascade<'a> {
    pub(super) fn new(topology: ProposedTopology<'a>, vhost: &'a str) -> Self {
        Self {
            topology,
            queues: BTreeMap::new(),
            rows: Vec::new(),
            vhost,
            envelopes: Vec::new(),
            pending: VecDeque::new(),
            reachable: BTreeMap::new(),
            cost_bytes: 0,
        }
    }

    /// Adds the row of a saved queue. As at its leader, the length limits apply before the deadlines.
    pub(super) fn load(&mut self, saved: &SavedQueue) -> Result<(), Error> {
        let (key, row, first_envelope) = (
            (saved.name.clone(), saved.is_history),
            self.rows.len(),
            self.envelopes.len(),
        );
        for envelope in &saved.envelopes {
            let record = STANDARD
                .decode(&envelope.record)
                .map_err(|error| Error::bad_request(format!("invalid envelope: {error}")))?;
            self.envelopes.push((record, envelope.detail));
        }
        let queue = self.model(&key);
        if let Some(stream) = queue.settings.stream {
            let mut losses = retain_stream(&saved.runs, &stream);
            losses.is_estimate = saved.is_coarse && losses.overflowed > 0;
            self.rows.push(losses);
            return Ok(());
        }
        queue.row = Some(row);
        queue.is_estimate = saved.is_coarse && queue.settings.bytes_max.is_some();
        let mut leaving = Vec::new();
        for run in &saved.runs {
            let tag = Tag {
                row,
                envelope: first_envelope + usize::from(run.class.envelope),
                is_dead_letter: false,
            };
            match run.class.state == SavedState::DeadLettering {
                true => leaving.push((*run, tag)),
                false => queue.push(*run, tag),
            }
        }
        let overflowed = queue.backlog.drop_heads(&queue.settings);
        let expired = match queue.settings.is_inert {
            true => Vec::new(),
            false => queue.backlog.expire(),
        };
        let dead_letter_exchange = queue
            .settings
            .dead_letters
            .as_ref()
            .map(|target| String::from_utf8_lossy(&target.exchange).into_owned());
        self.rows.push(RestoredQueue {
            dead_letter_exchange,
            ..RestoredQueue::default()
        });
        self.remove(&key, DeathReason::Rejected, leaving);
        self.remove(&key, DeathReason::Maxlen, overflowed);
        self.remove(&key, DeathReason::Expired, expired);
        Ok(())
    }

    pub(super) async fn follow_dead_letters(&mut self, charge: &mut Charge) -> Result<(), Error> {
        while let Some((source, reason, run, mut tag)) = self.pending.pop_front() {
            let (targets, is_certain) = self.route(&source, reason, &mut tag).await?;
            let is_uncertain = !is_certain || self.model(&source).is_uncertain;
            for name in targets {
                tokio::task::consume_budget().await;
                let key = (name, false);
                let queue = self.model(&key);
                if queue
                    .settings
                    .length_max
                    .or(queue.settings.bytes_max)
                    .is_some()
                {
                    queue.senders.insert(tag.row);
                    queue.is_uncertain |= is_uncertain;
                    queue.push(run, tag);
                    let overflowed = queue.backlog.drop_heads(&queue.settings);
                    self.remove(&key, DeathReason::Maxlen, overflowed);
                }
            }
            if self.cost_bytes > COST_BYTES_MAX {
                return Err(Error::bad_request("the dead letters take too many routes"));
            }
            reserve(charge, round_down(self.cost_bytes as u64), "previews")?;
        }
        Ok(())
    }

    /// Makes `tag` that of a dead letter. Returns its queues, and whether it reaches all of them.
    async fn route(
        &mut self,
        source: &QueueKey,
        reason: DeathReason,
        tag: &mut Tag,
    ) -> Result<(Vec<String>, bool), Error> {
        let Some(target) = self.model(source).settings.dead_letters.clone() else {
            return Ok((Vec::new(), true));
        };
        let invalid = || Error::bad_request(format!("queue '{}' lacks a valid envelope", source.0));
        let (record, detail) = self.envelopes.get(tag.envelope).ok_or_else(invalid)?;
        let letter = dead_letters::build(record, &source.0, reason, &target).ok_or_else(invalid)?;
        let detail = match *detail == EnvelopeDetail::Empty && target.routing_key.is_some() {
            true => EnvelopeDetail::Key,
            false => *detail,
        };
        let exchange = String::from_utf8_lossy(&target.exchange).into_owned();
        if exchange.is_empty() {
            for key in &letter.keys {
                let name = String::from_utf8_lossy(key).into_owned();
                self.topology.reach(Destination::Queue(name)).await?;
            }
        } else if !self.reachable.contains_key(&exchange) {
            let objects = self
                .topology
                .reach(Destination::Exchange(exchange.clone()))
                .await?;
            self.cost_bytes += objects.len() * STEP_BYTES;
            self.reachable.insert(exchange.clone(), objects);
        }
        let routed = dead_letters::route(&self.topology.table, self.vhost, &letter, detail);
        let mut names = Vec::from_iter(routed.iter().flatten().map(|queue| queue.name.to_owned()));
        let possible = self.reachable.get(&exchange).filter(|_| routed.is_none());
        for object in possible.into_iter().flatten() {
            if let Destination::Queue(name) = object
                && !dead_letters::excludes(&letter, name)
            {
                names.push(name.clone());
            }
        }
        self.cost_bytes += letter.record.len() + (letter.keys.len() + names.len()) * STEP_BYTES;
        (tag.envelope, tag.is_dead_letter) = (self.envelopes.len(), true);
        self.envelopes.push((letter.record, detail));
        Ok((names, routed.is_some()))
    }

    /// Counts messages that leave a queue, and joins those that take the same route.
    fn remove(&mut self, source: &QueueKey, reason: DeathReason, runs: Vec<(MessageRun, Tag)>) {
        let (is_estimate, mut letters) = (self.model(source).is_estimate, BTreeMap::new());
        let is_uncertain = self.model(source).is_uncertain;
        for (run, tag) in runs {
            if !tag.is_dead_letter {
                let row = &mut self.rows[tag.row];
                match reason {
                    DeathReason::Expired => row.expired += run.messages,
                    DeathReason::Maxlen if is_uncertain => row.at_risk += run.messages,
                    DeathReason::Maxlen => row.overflowed += run.messages,
                    DeathReason::Rejected | DeathReason::DeliveryLimit => {
                        row.dead_lettering += run.messages
                    }
                }
                row.is_estimate |= is_estimate && row.overflowed > 0;
            }
            let total: &mut (u64, u64) = letters.entry((tag, run.class.priority)).or_default();
            *total = (total.0 + run.messages, total.1 + run.bytes);
        }
        for ((tag, priority), (messages, bytes)) in letters {
            let class = MessageClass {
                priority,
                is_appended: true,
                ..MessageClass::default()
            };
            self.pending.push_back((
                source.clone(),
                reason,
                MessageRun {
                    messages,
                    bytes,
                    class,
                },
                tag,
            ));
        }
    }

    fn model(&mut self, key: &QueueKey) -> &mut QueueModel {
        let table = &self.topology.table;
        self.queues
            .entry(key.clone())
            .or_insert_with(|| QueueModel {
                settings: find(table, self.vhost, key)
                    .map(|queue| table.queue_settings(&queue))
                    .unwrap_or_default(),
                arrivals: (0, 0),
                row: None,
                senders: BTreeSet::new(),
                is_uncertain: false,
                is_estimate: false,
                backlog: Backlog::new(),
            })
    }
}

impl QueueModel {
    fn push(&mut self, run: MessageRun, tag: Tag) {
        if run.class.is_appended {
            let add = |total: u64, more: u64| (total + more).min(super::TOTAL_MAX);
            self.arrivals = (
                add(self.arrivals.0, run.messages),
                add(self.arrivals.1, run.bytes),
            );
        }
        self.backlog.push(run, tag, &self.settings);
    }
}

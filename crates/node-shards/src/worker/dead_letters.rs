//! Forwards one leader's dead letters to their target queues, in a task separate from the worker.
//!
//! Each dead letter gets its death history and is routed once. Every target has its own backlog, so
//! a target that is full or has no leader is retried without duplicating the message in other
//! targets. The leader receives the result once all targets are finished. Before that, it receives
//! [`DeadLetterOutcome::Refused`] for each dead letter that waits for a target which is not just slow.
//!
//! Invariants:
//! - After a refusal, a target's backlog waits for all outstanding results and restarts from its
//!   oldest message.
//! - Dead letters do not fill an in-memory queue on a node that has a memory alarm. They wait in
//!   their source queue, unless that queue is itself using scarce memory. The target still gets as
//!   many as its consumers take, because the waiting dead letters may themselves hold the alarm.
//! - A dead letter's exchange and its route come from one version of the routing table.
//! - A dead letter that has lost a target is routed again, except to the queues that have it.
//! - A dead letter that cannot return to a queue of its retry loop is parked, even if other queues
//!   accept it. They may belong to other applications.
//! - A deleted queue's dead letters never reach a later virtual host with the same name.
//! - The leader bounds the number of dead letters in flight.
//! - The task ends with its leader. The next leader resends the messages that the log marks as
//!   dead-lettering. Before a planned change of leader, a [`hold`] leaves none in flight.

mod hold;

pub(super) use hold::DeadLetterHold;

use super::{QueueGroup, ShardMessage, WorkerMessage, queue_reports};
use crate::worker::WorkerHandles;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use warren_admission::{Account, Writer};
use warren_model::command::QueueLocation;
use warren_model::message::Message;
use warren_model::metadata::RecordFlags;
use warren_model::mqtt::native::routed_topic;
use warren_model::queue_settings::{DeadLetterStrategy, Overflow};
use warren_model::{NodeId, QueueId, QueueRef, mutant};
use warren_node_core::publish::history::HistoryWrite;
use warren_node_core::publish::internal::{self, InternalMessage, InternalPublisher};
use warren_node_core::stats::routing::internal::{InternalRoute, InternalTraffic};
use warren_node_core::tasks;
use warren_queue::death::{DeadLetterPublish, Death, with_exchange_delay};
use warren_queue::delivery_state::DeathReason;
use warren_queue::leader::{DeadLetterBatch, QueueDefinition};
use warren_queue::{DeadLetter, DeadLetterOutcome};
use warren_routing::{Publish, Route, RouteError, Table};

/// Delay before retrying a target that refused a message, or routing while the node has no lease.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The record bytes up to which dead letters fill an in-memory queue during a memory alarm.
const ALARM_TARGET_BYTES: u64 = 256 << 10;
/// How long the size of such a queue is awaited. Dead letters for other targets wait meanwhile.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(500);

/// The worker's handle to the forwarding task.
#[derive(Clone)]
pub(super) struct DeadLetterForwarder(mpsc::UnboundedSender<ForwarderRequest>);

enum ForwarderRequest {
    Send(DeadLetterBatch),
    Abandon(QueueId),
    Drain(oneshot::Sender<()>),
}

/// A target queue and a dead letter's sequence number.
type ForwardTag = (QueueRef, u64);
/// The outcomes that the leader has yet to receive, by queue and position.
type Results = BTreeMap<QueueId, Vec<(u64, DeadLetterOutcome)>>;

/// A dead letter that has at least one target.
struct RoutedLetter {
    publish: DeadLetterPublish,
    /// Whether a further target was left out, because it would close a retry loop.
    is_cut_from_retry: bool,
}

/// A routed dead letter that has not reached all of its targets.
struct InFlightLetter {
    queue: QueueId,
    /// The source queue, with the settings by which the dead letter was routed.
    source: QueueDefinition,
    dead: DeadLetter,
    record: Bytes,
    /// The routing keys that were used.
    keys: Vec<Vec<u8>>,
    /// The record to send to targets behind a delayed-message exchange, and the sorted ids of those
    /// targets.
    delayed: Option<(Bytes, Vec<QueueId>)>,
    /// Number of targets that have not accepted the message yet.
    pending_targets: usize,
    /// The targets that have accepted the message.
    accepted_by: Vec<QueueId>,
    /// Whether a target was deleted or unbound before it accepted the message.
    has_lost_target: bool,
    /// See [`RoutedLetter::is_cut_from_retry`].
    is_cut_from_retry: bool,
    /// The writes to history queues that have no outcome yet.
    history_writes: Vec<(QueueId, HistoryWrite)>,
}

impl InFlightLetter {
    /// Returns whether a target that refused the message still exists and is still on its route. Unbinding
    /// a full queue thus releases the dead letters that wait for it, and those behind them.
    fn still_routes_to(&self, target: QueueId, table: &Table) -> bool {
        let route = &mut Route::of_all_candidates();
        let found = find_targets(table, &self.source.vhost, (&self.record, &self.keys), route);
        found.is_ok()
            && route.queues.iter().any(|queue| queue.id == target)
            && !self.has_new_route(table)
    }

    /// Returns whether the source has another dead-letter exchange or key by now, which leads to a queue.
    /// After a typo, the message thus keeps waiting for its old targets.
    fn has_new_route(&self, table: &Table) -> bool {
        let source = current_source(table, self.queue, &self.source);
        let to = source.settings.dead_letters.as_ref();
        let to = to.filter(|to| self.source.settings.dead_letters.as_ref() != Some(*to));
        let death = Death {
            queue: &source.name,
            reason: self.dead.reason,
            time_s: 0,
        };
        let Some(letter) = to.and_then(|to| death.dead_letter(&self.dead.record, to)) else {
            return false;
        };
        let route = &mut Route::of_all_candidates();
        let found = find_targets(table, &source.vhost, (&letter.record, &letter.keys), route);
        exclude_queues(table, &source.vhost, &letter.excluded_queues, route);
        found.is_ok() && !route.queues.is_empty()
    }

    fn report_refusal(&self, results: &mut Results) {
        let refusal = (self.dead.position, DeadLetterOutcome::Refused);
        results.entry(self.queue).or_default().push(refusal);
    }

    fn is_at_most_once(&self) -> bool {
        self.source.settings.strategy() == Some(DeadLetterStrategy::AtMostOnce)
    }

    fn record_for(&self, target: QueueId) -> &Bytes {
        let delayed = self
            .delayed
            .as_ref()
            .filter(|(_, ids)| ids.binary_search(&target).is_ok());
        delayed.map_or(&self.record, |(record, _)| record)
    }
}

/// Returns a source queue with the dead-letter settings that `table` has for it. Those of its leader may
/// be older, and name an exchange that is gone. They still apply if the queue was deleted or no longer
/// dead-letters, so that a message which is already dead is not dropped.
fn current_source(table: &Table, queue: QueueId, known: &QueueDefinition) -> QueueDefinition {
    let current = table
        .queue_by_id(queue)
        .map(|view| table.queue_settings(&view));
    let current = current.filter(|current| current.dead_letters.is_some());
    QueueDefinition {
        settings: current.map_or_else(|| known.settings.clone(), Arc::new),
        ..known.clone()
    }
}

/// Why a dead letter is not sent now.
enum NotSent {
    /// It has no target, and this is its result.
    Finished(DeadLetterOutcome),
    /// An exchange on its route is replaying its history.
    Later,
}

impl From<DeadLetterOutcome> for NotSent {
    fn from(result: DeadLetterOutcome) -> Self {
        Self::Finished(result)
    }
}

/// Routes a dead letter into `route`. This fails if, for example, the exchange is missing.
fn find_targets(
    table: &Table,
    vhost: &str,
    (record, keys): (&[u8], &[Vec<u8>]),
    route: &mut Route,
) -> Result<(), NotSent> {
    let message = Message::read(record, 0).map_err(|_| DeadLetterOutcome::Unroutable)?;
    let publish = Publish {
        vhost,
        exchange: message.exchange,
        routing_keys: &keys.iter().map(Vec::as_slice).collect::<Vec<_>>(),
        mqtt_topic: routed_topic(message.native, message.routing_key),
        properties: message.properties,
    };
    table
        .route_internally(&publish, route)
        .map_err(|error| match error == RouteError::Replaying {
            true => NotSent::Later,
            false => DeadLetterOutcome::Unroutable.into(),
        })
}

fn exclude_queues(table: &Table, vhost: &str, names: &[Vec<u8>], route: &mut Route) {
    for name in names {
        if let Some(excluded) = table.queue(vhost, &String::from_utf8_lossy(name)) {
            route.queues.retain(|target| target.id != excluded.id);
        }
    }
}

/// Returns the node of a queue at `target`, if its memory alarm limits the queue's dead letters.
fn limiting_node(handles: &WorkerHandles, source: QueueGroup, target: QueueRef) -> Option<NodeId> {
    let QueueLocation::Node(node, _) = target.location else {
        return None;
    };
    if handles.alarms.admits_all_messages() {
        return None;
    }
    let table = handles.cluster.metadata().table().read();
    let queue = table.queue_by_id(target.id);
    let writer = Writer::DeadLetter {
        vhost: queue.map_or(Account::Nobody, |queue| Account::BeyondLimit(queue.vhost)),
        is_from_memory: source == QueueGroup::Memory,
    };
    let verdict = handles.alarms.decide(writer, || [target.location]);
    verdict.is_err().then_some(node)
}

/// Returns the record bytes that each of a node's in-memory queues may receive during its memory
/// alarm. Returns `None` if the node does not respond.
async fn measure_room(
    handles: &WorkerHandles,
    node: NodeId,
    ids: Vec<QueueId>,
) -> Option<BTreeMap<QueueId, u64>> {
    let report = if node == handles.cluster.id() {
        let report = queue_reports::local_report(&handles.workers, &ids);
        timeout(MEASURE_TIMEOUT, report).await.ok()?
    } else {
        let rows = queue_reports::WantedRows::Queues(&ids);
        queue_reports::remote_report(&handles.cluster, node, rows, MEASURE_TIMEOUT).await?
    };
    // The report omits unused and deleted queues. The latter refuse their dead letters.
    let mut room: BTreeMap<_, _> = ids.iter().map(|id| (*id, ALARM_TARGET_BYTES)).collect();
    for (id, counts, _) in report.queues {
        room.insert(id, ALARM_TARGET_BYTES.saturating_sub(counts.bytes));
    }
    Some(room)
}

/// The dead letters pending for one target queue.
#[derive(Default)]
struct TargetBacklog {
    unsent: BTreeSet<u64>,
    sent: usize,
    /// Set after a refusal: the number of messages allowed in flight, and the time at which sending
    /// may resume.
    backoff: Option<(usize, Instant)>,
    /// Set while the target has no room during a memory alarm: when it is measured again.
    measure_at: Option<Instant>,
    /// The last dead letter that was reported as refused without having been sent.
    last_reported: u64,
}

impl TargetBacklog {
    /// Whether the target has no room, or has accepted nothing since it refused a message.
    fn is_refusing(&self) -> bool {
        self.measure_at.is_some() || matches!(self.backoff, Some((1, _)))
    }

    /// Whether nothing is in flight, and a held forwarder would send nothing more.
    fn is_drained(&self) -> bool {
        self.sent == 0 && (self.unsent.is_empty() || self.is_refusing())
    }

    fn retry(&mut self, number: u64) {
        self.unsent.insert(number);
        self.backoff = Some((1, Instant::now() + RETRY_DELAY));
    }
}

struct ForwarderTask {
    handles: Arc<WorkerHandles>,
    source: QueueGroup,
    publisher: InternalPublisher<ForwardTag>,
    unrouted: VecDeque<DeadLetterBatch>,
    letters: BTreeMap<u64, InFlightLetter>,
    last_letter: u64,
    backlogs: BTreeMap<QueueRef, TargetBacklog>,
    results: Results,
    route: Route,
    /// The drains that wait for the dead letters in flight.
    drains: Vec<oneshot::Sender<()>>,
}

impl DeadLetterForwarder {
    pub(super) fn start(
        handles: Arc<WorkerHandles>,
        worker: u8,
        group: QueueGroup,
        term: u64,
        hold: DeadLetterHold,
    ) -> Self {
        let (sender, mut letters) = mpsc::unbounded_channel();
        let (report, mut outcomes) = mpsc::unbounded_channel();
        let mut task = ForwarderTask {
            publisher: InternalPublisher::start(handles.publish.clone(), move |results| {
                drop(report.send(results))
            }),
            route: handles.cluster.new_route(handles.cluster.clock.now_ms()),
            handles,
            source: group,
            unrouted: VecDeque::new(),
            letters: BTreeMap::new(),
            last_letter: 0,
            backlogs: BTreeMap::new(),
            results: BTreeMap::new(),
            drains: Vec::new(),
        };
        tasks::spawn(async move {
            loop {
                let waits = !task.unrouted.is_empty()
                    || !task.letters.is_empty()
                    || task.backlogs.values().any(|l| l.sent == 0);
                tokio::select! {
                    biased;
                    more = letters.recv() => match more {
                        Some(ForwarderRequest::Send(more)) => task.unrouted.push_back(more),
                        Some(ForwarderRequest::Abandon(queue)) => task.abandon(queue),
                        Some(ForwarderRequest::Drain(done)) => task.drains.push(done),
                        None => return,
                    },
                    Some(outcomes) = outcomes.recv() => task.handle_outcomes(outcomes),
                    () = sleep(RETRY_DELAY), if waits => {}
                }
                let is_held = hold.applies(&task.handles, group);
                if !is_held {
                    task.drains.clear();
                    task.route_all();
                }
                task.report_blocked_letters();
                let room = task.measure_limited_targets().await;
                task.send(&room, is_held);
                for (queue, results) in std::mem::take(&mut task.results) {
                    // Workers live as long as the node.
                    let _ = task.handles.workers.send(
                        worker,
                        WorkerMessage::Forwarded {
                            group,
                            term,
                            queue,
                            results,
                        },
                    );
                }
                task.report_drained();
            }
        });
        Self(sender)
    }

    pub(super) fn send(&self, letters: DeadLetterBatch) {
        // The task outlives this sender unless the runtime is shutting down.
        let _ = self.0.send(ForwarderRequest::Send(letters));
    }

    /// Drops the dead letters of a deleted queue that has given them up.
    pub(super) fn abandon(&self, queue: QueueId) {
        let _ = self.0.send(ForwarderRequest::Abandon(queue));
    }

    /// Passes `done` back to the worker once no dead letter is in flight, if they are held.
    fn drain(&self, done: oneshot::Sender<()>) {
        let _ = self.0.send(ForwarderRequest::Drain(done));
    }
}

impl ForwarderTask {
    /// Ends the waiting drains if nothing is in flight. The worker must get the results first.
    fn report_drained(&mut self) {
        if let Some(shard) = self.source.shard()
            && !self.drains.is_empty()
            && self.backlogs.values().all(TargetBacklog::is_drained)
        {
            for done in self.drains.drain(..) {
                let message = ShardMessage::DeadLettersDrained(done);
                self.handles.workers.send_to_shard(shard, message);
            }
        }
    }

    fn abandon(&mut self, queue: QueueId) {
        self.unrouted.retain(|batch| batch.queue != queue);
        self.letters.retain(|_, letter| letter.queue != queue);
        for backlog in self.backlogs.values_mut() {
            backlog
                .unsent
                .retain(|number| self.letters.contains_key(number));
        }
    }

    /// Reports the dead letters that are not sent because their target is refusing others.
    fn report_blocked_letters(&mut self) {
        for backlog in self.backlogs.values_mut().filter(|b| b.is_refusing()) {
            for number in backlog.unsent.range(backlog.last_reported + 1..) {
                backlog.last_reported = *number;
                if let Some(letter) = self.letters.get(number) {
                    letter.report_refusal(&mut self.results);
                }
            }
        }
    }

    fn route_all(&mut self) {
        let handles = self.handles.clone();
        while handles.cluster.metadata().may_route()
            && let Some(batch) = self.unrouted.pop_front()
        {
            let DeadLetterBatch {
                queue,
                definition,
                mut letters,
            } = batch;
            let time_s = handles.cluster.clock.now_ms() / 1000;
            if mutant!(DeadLettersReordered) {
                letters.reverse();
            }
            let mut traffic = InternalTraffic::new(handles.counters.clone());
            let (mut source, mut version) = (definition.clone(), None);
            let mut letters = letters.into_iter();
            while let Some(letter) = letters.next() {
                let table = handles.cluster.metadata().table().read();
                if version.replace(table.index()) != Some(table.index()) {
                    source = current_source(&table, queue, &definition);
                }
                match self.route(
                    &table,
                    (queue, &source),
                    &letter,
                    time_s,
                    Some(&mut traffic),
                ) {
                    Ok(routed) => {
                        self.enqueue((queue, source.clone()), letter, routed, Vec::new());
                    }
                    Err(NotSent::Later) => {
                        drop(table);
                        let letters = std::iter::once(letter).chain(letters).collect();
                        self.unrouted.push_front(DeadLetterBatch {
                            queue,
                            definition,
                            letters,
                        });
                        return;
                    }
                    Err(NotSent::Finished(result)) => self
                        .results
                        .entry(queue)
                        .or_default()
                        .push((letter.position, result)),
                }
            }
        }
    }

    /// Builds and routes a dead letter. Leaves the targets in `self.route`, or returns its final
    /// result if it has none.
    fn route(
        &mut self,
        table: &Table,
        (queue, from): (QueueId, &QueueDefinition),
        dead: &DeadLetter,
        time_s: u64,
        traffic: Option<&mut InternalTraffic>,
    ) -> Result<RoutedLetter, NotSent> {
        let to = from
            .settings
            .dead_letters
            .as_ref()
            .ok_or(DeadLetterOutcome::Dropped)?;
        let death = Death {
            queue: &from.name,
            reason: dead.reason,
            time_s,
        };
        let letter = death
            .dead_letter(&dead.record, to)
            .ok_or(DeadLetterOutcome::Unroutable)?;
        find_targets(
            table,
            &from.vhost,
            (&letter.record, &letter.keys),
            &mut self.route,
        )?;
        if !table.has_vhost_of(&from.vhost, queue) {
            return Err(DeadLetterOutcome::Unroutable.into());
        }
        if let Some(traffic) = traffic
            && let Ok(message) = Message::read(&letter.record, 0)
        {
            let routed = InternalRoute {
                table,
                publish: Publish {
                    vhost: &from.vhost,
                    exchange: message.exchange,
                    routing_keys: &Vec::from_iter(letter.keys.iter().map(Vec::as_slice)),
                    mqtt_topic: routed_topic(message.native, message.routing_key),
                    properties: message.properties,
                },
                body: message.body,
                route: &self.route,
                dead_letter_queue: Some(&from.name),
            };
            traffic.count(&routed, || self.handles.cluster.clock.now_ms());
        }
        if self.route.queues.is_empty() {
            return Err(DeadLetterOutcome::Unroutable.into());
        }
        let closes_retry = |name: &Vec<u8>| {
            letter.closes_retry_cycle(name)
                && table
                    .queue(&from.vhost, &String::from_utf8_lossy(name))
                    .is_some_and(|queue| self.route.queues.iter().any(|to| to.id == queue.id))
        };
        let is_retry = letter.excluded_queues.iter().any(closes_retry);
        exclude_queues(table, &from.vhost, &letter.excluded_queues, &mut self.route);
        if self.route.queues.is_empty() {
            // A dead letter that this full queue rejected was returning from a retry. That is not a
            // cycle of its own, so it counts as unroutable instead of being dropped.
            let is_rejected_dead_letter = dead.reason == DeathReason::Maxlen
                && from.settings.overflow == Overflow::RejectPublishDlx
                && RecordFlags::of(&dead.record).has(RecordFlags::DEAD_LETTER);
            return Err(NotSent::Finished(if is_rejected_dead_letter {
                DeadLetterOutcome::Unroutable
            } else if is_retry {
                DeadLetterOutcome::RetryCycle
            } else {
                DeadLetterOutcome::Cycle
            }));
        }
        Ok(RoutedLetter {
            publish: letter,
            is_cut_from_retry: is_retry,
        })
    }

    /// Builds the value of [`InFlightLetter::delayed`].
    fn delayed(&self, record: &[u8]) -> Option<(Bytes, Vec<QueueId>)> {
        let ids = self.route.queues.iter().map(|target| target.id);
        let ids: Vec<_> = ids.filter(|id| self.route.is_delayed(*id)).collect();
        if ids.is_empty() {
            return None;
        }
        Some((with_exchange_delay(record)?.into(), ids))
    }

    /// Adds a dead letter to the backlogs of the targets in `self.route`. The routing table must
    /// still be locked, so that no replay starts before the writes to history queues have begun.
    fn enqueue(
        &mut self,
        (queue, source): (QueueId, QueueDefinition),
        dead: DeadLetter,
        routed: RoutedLetter,
        accepted_by: Vec<QueueId>,
    ) {
        let publish = routed.publish;
        let begin_write = |id: &QueueId| (*id, self.handles.publish.histories.begin_write(*id));
        let letter = InFlightLetter {
            queue,
            source,
            dead,
            delayed: self.delayed(&publish.record),
            record: publish.record.into(),
            keys: publish.keys,
            pending_targets: self.route.queues.len(),
            accepted_by,
            has_lost_target: false,
            is_cut_from_retry: routed.is_cut_from_retry,
            history_writes: self.route.histories().iter().map(begin_write).collect(),
        };
        self.last_letter += 1;
        self.letters.insert(self.last_letter, letter);
        for target in &self.route.queues {
            let target = QueueRef {
                id: target.id,
                location: target.place,
            };
            self.backlogs
                .entry(target)
                .or_default()
                .unsent
                .insert(self.last_letter);
        }
    }

    /// Returns the room of the targets that a memory alarm limits, and that have dead letters waiting
    /// and none in flight.
    async fn measure_limited_targets(&mut self) -> BTreeMap<QueueId, u64> {
        let (now, mut due) = (Instant::now(), BTreeMap::<NodeId, Vec<QueueId>>::new());
        for (target, backlog) in &mut self.backlogs {
            if backlog.sent == 0
                && !backlog.unsent.is_empty()
                && backlog.measure_at.is_none_or(|at| at <= now)
                && let Some(node) = limiting_node(&self.handles, self.source, *target)
            {
                backlog.measure_at = Some(now + RETRY_DELAY);
                due.entry(node).or_default().push(target.id);
            }
        }
        let mut room = BTreeMap::new();
        for (node, ids) in due {
            let measured = measure_room(&self.handles, node, ids).await;
            room.extend(measured.into_iter().flatten());
        }
        room
    }

    /// Sends the waiting dead letters. A target that a memory alarm limits gets only as many as fit
    /// into its `room`; the last one may exceed that. During a hold, a refusing target gets none.
    fn send(&mut self, room: &BTreeMap<QueueId, u64>, is_held: bool) {
        let now = Instant::now();
        self.backlogs
            .retain(|_, backlog| backlog.sent + backlog.unsent.len() > 0);
        let mut misrouted = Vec::new();
        for (target, backlog) in &mut self.backlogs {
            if is_held && backlog.is_refusing() {
                continue;
            }
            let mut bytes_left = match limiting_node(&self.handles, self.source, *target) {
                Some(_) => room.get(&target.id).copied().unwrap_or(0),
                None => u64::MAX,
            };
            let earlier = misrouted.len();
            while bytes_left > 0
                && backlog
                    .backoff
                    .is_none_or(|(window, from)| backlog.sent < window && from <= now)
                && let Some(number) = backlog.unsent.pop_first()
                && let Some(letter) = self.letters.get(&number)
            {
                // The change that has taken a full queue off the route may also have made it accept messages.
                let table = self.handles.cluster.metadata().table();
                if backlog.backoff.is_some()
                    && !letter.is_at_most_once()
                    && !letter.still_routes_to(target.id, &table.read())
                {
                    misrouted.push(((*target, number), internal::PublishResult::Refused));
                    continue;
                }
                backlog.sent += 1;
                backlog.measure_at = None;
                bytes_left = bytes_left.saturating_sub(letter.record.len() as u64);
                self.publisher.send(InternalMessage {
                    tag: (*target, number),
                    record: letter.record_for(target.id).clone(),
                    to: *target,
                });
            }
            backlog.sent += misrouted.len() - earlier;
        }
        self.handle_outcomes(misrouted);
    }

    fn handle_outcomes(&mut self, outcomes: Vec<(ForwardTag, internal::PublishResult)>) {
        let handles = self.handles.clone();
        for ((target, number), outcome) in outcomes {
            let Some(backlog) = self.backlogs.get_mut(&target) else {
                continue;
            };
            backlog.sent -= 1;
            let Some(letter) = self.letters.get_mut(&number) else {
                continue;
            };
            let table = handles.cluster.metadata().table().read();
            if outcome == internal::PublishResult::Accepted {
                letter.accepted_by.push(target.id);
            } else if !letter.is_at_most_once() {
                if letter.still_routes_to(target.id, &table) {
                    letter.report_refusal(&mut self.results);
                    backlog.retry(number);
                    continue;
                }
                letter.has_lost_target = true;
            }
            if let Some((window, _)) = &mut backlog.backoff {
                *window += 1;
            }
            letter.history_writes.retain(|(id, _)| *id != target.id);
            letter.pending_targets -= 1;
            if letter.pending_targets == 0
                && let Some(letter) = self.letters.remove(&number)
            {
                self.finish((target, number), letter, &table);
            }
        }
    }

    /// Handles a dead letter whose last target has finished.
    fn finish(&mut self, (target, number): ForwardTag, mut letter: InFlightLetter, table: &Table) {
        let mut result = DeadLetterOutcome::Unroutable;
        if letter.has_lost_target {
            let source = current_source(table, letter.queue, &letter.source);
            let time_s = self.handles.cluster.clock.now_ms() / 1000;
            // The exchanges have already counted the message.
            let routed = self.route(table, (letter.queue, &source), &letter.dead, time_s, None);
            let targets = &mut self.route.queues;
            targets.retain(|queue| !letter.accepted_by.contains(&queue.id));
            match routed {
                Ok(_) if targets.is_empty() => {}
                Ok(routed) => {
                    let from = (letter.queue, source);
                    return self.enqueue(from, letter.dead, routed, letter.accepted_by);
                }
                Err(NotSent::Later) => {
                    letter.pending_targets = 1;
                    self.letters.insert(number, letter);
                    return self.backlogs.entry(target).or_default().retry(number);
                }
                Err(NotSent::Finished(finished)) => result = finished,
            }
        }
        if !letter.accepted_by.is_empty() {
            result = match letter.is_cut_from_retry && !letter.is_at_most_once() {
                true => DeadLetterOutcome::RetryCycle,
                false => DeadLetterOutcome::Confirmed,
            };
        }
        let results = self.results.entry(letter.queue).or_default();
        results.push((letter.dead.position, result));
    }
}

//! Replays the history of an exchange to its new bindings. The metadata leader runs the rounds:
//!
//! 1. It commits the round's beginning. No node routes to the exchange after that.
//! 2. It waits until every node's earlier writes to the history queue have outcomes.
//! 3. It reads the history and publishes it to each binding's destination.
//! 4. It commits the round's end. The bindings become live, and publishers continue.
//!
//! A binding therefore gets every confirmed message once and in order. If a round is interrupted,
//! the next one starts over, so its bindings may get part of the history twice.

use super::browse::execute;
use crate::auth::proposals::COMMAND_TIMEOUT;
use crate::cluster::rpc::AdminRequest;
use crate::cluster::wire::{BrowsedMessage, MessageSet, QueueOperation, QueueResponse};
use crate::publish::PublishHandles;
use crate::publish::internal::{InternalMessage, InternalPublisher, PublishResult};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use warren_model::command::{Destination, QueueLocation, ReplayStep};
use warren_model::message::Message;
use warren_model::metadata::{DELIVERY_DELAY, RecordFlags, RecordMetadata, delay_ms};
use warren_model::{Command, QueueId, QueueRef};
use warren_protocol::{Properties, Table, Value};
use warren_routing::{Publish, ReplayBinding, ReplayRound, Retention, Route};

/// How often a node checks whether it must take over while any replay is pending.
const TAKEOVER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest pause between two rounds of one exchange, in which waiting publishers retry.
const PAUSE_MIN: Duration = Duration::from_millis(25);
/// The shortest pause after a round that failed for some binding.
const RETRY_DELAY: Duration = Duration::from_millis(500);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a node waits for its writes before it reports that some remain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The record bytes without a result at which a round waits for them.
const UNCONFIRMED_MAX: usize = 2 << 20;
/// The record bytes of a recent history that a round replays. The history queue limits only bodies,
/// and properties can be large too.
const RECENT_BYTES_MAX: usize = 128 << 20;

/// Runs the rounds of all exchanges while this node is the metadata leader.
pub(crate) async fn run(handles: Arc<PublishHandles>) {
    let mut running: BTreeMap<QueueId, JoinHandle<()>> = BTreeMap::new();
    while !handles.cluster.local.is_stopping() {
        running.retain(|_, task| !task.is_finished());
        let pending: Vec<QueueId> = {
            let table = handles.cluster.metadata().table().read();
            table.pending_replays().collect()
        };
        for &history in pending.iter().filter(|id| may_begin(&handles, **id)) {
            let start = || tokio::spawn(run_rounds(handles.clone(), history));
            running.entry(history).or_insert_with(start);
        }
        let needed = handles.histories.replay_needed.notified();
        if pending.is_empty() {
            needed.await;
        } else {
            let _ = timeout(TAKEOVER_POLL_INTERVAL, needed).await;
        }
    }
}

fn may_begin(handles: &PublishHandles, history: QueueId) -> bool {
    let (cluster, metadata) = (&handles.cluster, handles.cluster.metadata());
    metadata.leader() == Some(cluster.id())
        && metadata.may_route()
        && !cluster.local.is_stopping()
        && metadata
            .table()
            .read()
            .pending_replays()
            .any(|id| id == history)
}

async fn run_rounds(handles: Arc<PublishHandles>, history: QueueId) {
    while may_begin(&handles, history) {
        let started = Instant::now();
        let pause = match run_round(&handles, history).await {
            Some(true) => PAUSE_MIN,
            Some(false) | None => RETRY_DELAY,
        };
        // However many clients bind, publishers get at least half of the time.
        sleep(pause.max(started.elapsed()).min(COMMAND_TIMEOUT / 4)).await;
    }
}

/// Runs one round. Returns whether all its bindings became live, or `None` if it was interrupted.
async fn run_round(handles: &Arc<PublishHandles>, history: QueueId) -> Option<bool> {
    let metadata = handles.cluster.metadata();
    let propose = |step| metadata.propose(Command::Replay(Box::new(step)), COMMAND_TIMEOUT);
    let begun = propose(ReplayStep::Begin(history)).await.ok()?;
    let round = metadata.table().read().replay_round(history);
    let round = round.filter(|round| round.number == begun.index)?;
    let failed = replay(handles, &round).await.unwrap_or_else(|| {
        let bindings = round.bindings.iter();
        bindings.map(|binding| binding.record_key.clone()).collect()
    });
    let (
        ReplayRound {
            vhost, exchange, ..
        },
        bindings,
    ) = (&round, failed.len());
    if bindings > 0 {
        tracing::warn!(
            vhost,
            exchange,
            bindings,
            "failed to replay the history of an exchange; retrying"
        );
    }
    let finish = ReplayStep::Finish {
        history,
        round: round.number,
        failed,
    };
    propose(finish).await.ok()?;
    Some(bindings == 0)
}

/// Gives the history to the round's bindings. Returns the record keys of those that did not get all
/// of it, or `None` if the history could not be read.
async fn replay(handles: &Arc<PublishHandles>, round: &ReplayRound) -> Option<Vec<Vec<u8>>> {
    if is_unavailable(handles, round.history) {
        return None;
    }
    drain_all_nodes(handles, round).await?;
    let recent = match round.retention {
        Retention::Recent(length) => Some(read_recent(handles, round.history, length).await?),
        Retention::LastValues(_) => None,
    };
    let mut sender = ReplaySender::new(handles, round);
    for (index, binding) in round.bindings.iter().enumerate() {
        let last_value;
        let messages = match &recent {
            Some(recent) => recent,
            None => {
                let routing_key = binding.key.clone();
                let operation = QueueOperation::LastValue { routing_key };
                last_value = read(handles, round.history, operation).await?;
                &last_value
            }
        };
        for message in messages {
            sender.send(index, binding, message);
            sender.wait_for_results(UNCONFIRMED_MAX).await?;
        }
    }
    sender.wait_for_results(0).await?;
    let failed = round
        .bindings
        .iter()
        .zip(sender.has_failed)
        .filter(|(_, failed)| *failed);
    Some(
        failed
            .map(|(binding, _)| binding.record_key.clone())
            .collect(),
    )
}

fn is_unavailable(handles: &PublishHandles, queue: QueueRef) -> bool {
    matches!(queue.location, QueueLocation::Shard(shard) if handles.cluster.is_shard_unavailable(shard))
}

/// Waits until every node has drained its writes to the history queue or is marked down.
async fn drain_all_nodes(handles: &PublishHandles, round: &ReplayRound) -> Option<()> {
    let request = &AdminRequest::DrainHistory {
        history: round.history.id.0,
        round: round.number,
    };
    let (cluster, until) = (&handles.cluster, Instant::now() + COMMAND_TIMEOUT);
    while Instant::now() < until {
        let drained = cluster
            .request_all(|node| cluster.admin_request::<bool>(node, request, until))
            .await;
        if drained.unresponsive.is_empty() && drained.responses.iter().all(|(_, done)| *done) {
            return Some(());
        }
        sleep(PAUSE_MIN).await;
    }
    None
}

/// Waits until this node has applied the beginning of a round, and its writes to the history queue
/// have outcomes. Returns false on timeout.
pub(super) async fn drain(handles: &PublishHandles, history: QueueId, round: u64) -> bool {
    let drained = async {
        while handles.histories.is_writing(history) {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    };
    handles
        .cluster
        .metadata()
        .wait_applied(round, DRAIN_TIMEOUT)
        .await
        && timeout(DRAIN_TIMEOUT, drained).await.is_ok()
}

/// Reads the last `length` messages of a history queue, oldest first.
async fn read_recent(
    handles: &Arc<PublishHandles>,
    history: QueueRef,
    length: u32,
) -> Option<Vec<BrowsedMessage>> {
    let (mut messages, mut bytes, mut after) = (VecDeque::new(), 0, None);
    loop {
        let browse = QueueOperation::Browse {
            set: MessageSet::Ready,
            after,
            before: u64::MAX,
            count: u32::MAX,
        };
        let page = read(handles, history, browse).await?;
        let Some(last) = page.last() else {
            return Some(messages.into());
        };
        after = Some(last.cursor);
        bytes += page
            .iter()
            .map(|message| message.record.len())
            .sum::<usize>();
        messages.extend(page);
        // The queue may be behind in dropping its oldest messages.
        while (messages.len() > length as usize || bytes > RECENT_BYTES_MAX)
            && let Some(oldest) = messages.pop_front()
        {
            bytes -= oldest.record.len();
        }
    }
}

async fn read(
    handles: &Arc<PublishHandles>,
    history: QueueRef,
    operation: QueueOperation,
) -> Option<Vec<BrowsedMessage>> {
    let QueueResponse::Browsed { messages, .. } =
        execute(handles, history, operation).await.ok()?
    else {
        return None;
    };
    Some(messages)
}

/// The index of a binding in its round, a queue that the binding leads to, and a record's size.
type ReplayTag = (usize, QueueId, usize);

/// Publishes a round's messages and tracks which bindings have failed.
struct ReplaySender<'a> {
    handles: &'a PublishHandles,
    round: &'a ReplayRound,
    route: Route,
    publisher: InternalPublisher<ReplayTag>,
    results: mpsc::UnboundedReceiver<Vec<(ReplayTag, PublishResult)>>,
    unconfirmed: usize,
    has_failed: Vec<bool>,
}

impl<'a> ReplaySender<'a> {
    fn new(handles: &'a Arc<PublishHandles>, round: &'a ReplayRound) -> Self {
        let (report, results) = mpsc::unbounded_channel();
        Self {
            handles,
            round,
            route: handles.cluster.new_route(round.number),
            publisher: InternalPublisher::start(handles.clone(), move |results| {
                drop(report.send(results))
            }),
            results,
            unconfirmed: 0,
            has_failed: vec![false; round.bindings.len()],
        }
    }

    /// Sends a message through a binding, unless it has expired.
    fn send(&mut self, index: usize, binding: &ReplayBinding, stored: &BrowsedMessage) {
        let Ok(message) = Message::read(&stored.record, 0) else {
            return;
        };
        let metadata = RecordMetadata::of(&stored.record);
        if metadata
            .ttl_ms
            .is_some_and(|ttl_ms| ttl_ms <= stored.age_ms)
        {
            return;
        }
        let properties = Properties::parse(message.properties).unwrap_or_default();
        let headers = properties.headers.unwrap_or_default();
        let delay_has_passed =
            (headers.get(DELIVERY_DELAY)).is_some_and(|delay| delay_ms(&delay) <= stored.age_ms);
        for (to, is_delayed) in self.targets(binding, &message, headers) {
            self.has_failed[index] |= is_unavailable(self.handles, to);
            if self.has_failed[index] {
                return;
            }
            let mut flags = metadata.flags | RecordFlags::for_publish(headers, is_delayed);
            if delay_has_passed {
                flags = flags.without(RecordFlags::DELIVERY_DELAY);
            }
            // The stored header extension has no delay, so the publisher must build a new one.
            let mut record = Vec::new();
            message.append(&mut record);
            flags.set_in(&mut record);
            self.unconfirmed += record.len();
            let (tag, record) = ((index, to.id, record.len()), record.into());
            self.publisher.send(InternalMessage { tag, record, to });
        }
    }

    /// Returns the queues that a binding leads a message to, and whether `x-delay` applies in each.
    fn targets(
        &mut self,
        binding: &ReplayBinding,
        message: &Message<'_>,
        headers: Table<'_>,
    ) -> Vec<(QueueRef, bool)> {
        let (table, vhost) = (
            self.handles.cluster.metadata().table().read(),
            &self.round.vhost,
        );
        let exchange = match &binding.destination {
            Destination::Exchange(name) => name.as_bytes(),
            Destination::Queue(name) => {
                let queue = table.queue(vhost, name);
                return Vec::from_iter(queue.map(|q| {
                    (
                        QueueRef {
                            id: q.id,
                            location: q.place,
                        },
                        false,
                    )
                }));
            }
        };
        let mut keys = vec![message.routing_key];
        for name in ["CC", "BCC"] {
            if let Some(Value::Array(list)) = headers.get(name) {
                for item in list.iter() {
                    if let Value::LongStr(key) = item {
                        keys.push(key);
                    }
                }
            }
        }
        let publish = Publish {
            vhost,
            exchange,
            routing_keys: &keys,
            properties: message.properties,
        };
        if table
            .route_replayed(self.round.history.id, &publish, &mut self.route)
            .is_err()
        {
            return Vec::new();
        }
        let targets = self.route.queues.iter();
        targets
            .map(|q| {
                (
                    QueueRef {
                        id: q.id,
                        location: q.place,
                    },
                    self.route.is_delayed(q.id),
                )
            })
            .collect()
    }

    /// Waits until at most `limit` bytes are unconfirmed.
    async fn wait_for_results(&mut self, limit: usize) -> Option<()> {
        while self.unconfirmed > limit {
            let results = self.results.recv().await?;
            let table = self.handles.cluster.metadata().table().read();
            for ((index, queue, bytes), result) in results {
                self.unconfirmed -= bytes;
                // A full queue may refuse the history like any other message.
                let must_accept = || {
                    let queue = table.queue_by_id(queue);
                    queue.is_some_and(|queue| !table.queue_settings(&queue).rejects_publishes())
                };
                self.has_failed[index] |= result == PublishResult::Refused && must_accept();
            }
        }
        Some(())
    }
}

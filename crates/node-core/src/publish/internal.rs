//! A task that publishes the broker's own messages, such as dead letters, directly to queues.
//!
//! [`InternalPublisher::send`] never blocks. The task sends messages in order as its window allows,
//! and reports each [`PublishResult`] exactly once. It holds a session only while it has work.
//!
//! Invariants:
//! - A queue receives each message once and in order, even across leader changes.
//! - Permissions and alarms do not apply, because the message is already in the broker. Messages for
//!   queues on shards only slow down during a disk alarm, and wait while a disk is exhausted.
//! - The caller bounds the number of messages that await a result.

use super::standalone::{SessionInterrupted, StandalonePublisher};
use super::{PublishTag, Publisher};
use crate::alarms::RECHECK_INTERVAL;
use crate::publish::PublishHandles;
use crate::tasks;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use warren_admission::Writer;
use warren_model::QueueRef;
use warren_model::command::QueueLocation;
use warren_session_host::PublishOutcome;

/// How long an idle session is kept, because opening and closing one adds entries to shard logs.
pub(super) const LINGER: Duration = Duration::from_secs(2);
/// Delay before reopening an interrupted session, so that a node waiting for its sessions to end
/// sees none.
pub(super) const REOPEN_DELAY: Duration = Duration::from_millis(100);

/// A message for the internal publisher, addressed to one queue.
#[derive(Clone, Debug)]
pub struct InternalMessage<T> {
    /// Returned with the result.
    pub tag: T,
    /// One complete encoded record.
    pub record: Bytes,
    pub to: QueueRef,
}

/// Result of an internal publish.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PublishResult {
    /// The queue accepted the message, with the same guarantee as a publisher confirm.
    Accepted,
    /// The queue refused the message, or the queue or this node was unreachable for too long. The
    /// queue may still have received it.
    Refused,
    /// The queue no longer exists.
    QueueDeleted,
}

/// Handle to the publishing task. The task ends once this is dropped and all results are reported.
#[derive(Debug)]
pub struct InternalPublisher<T>(mpsc::UnboundedSender<InternalMessage<T>>);

impl<T: Send + 'static> InternalPublisher<T> {
    /// Starts the task on the caller's runtime. `report` is called from the task with each
    /// iteration's results and must not block.
    pub fn start(
        handles: Arc<PublishHandles>,
        report: impl FnMut(Vec<(T, PublishResult)>) + Send + 'static,
    ) -> Self {
        let (sender, messages) = mpsc::unbounded_channel();
        let task = PublisherTask {
            handles,
            messages,
            report: Box::new(report),
            waiting: VecDeque::new(),
            held: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            last_sequence: 0,
            results: Vec::new(),
            unroutable_since: None,
        };
        tasks::spawn(task.run());
        Self(sender)
    }

    /// Queues a message behind those sent earlier.
    pub fn send(&self, message: InternalMessage<T>) {
        // The task outlives this sender unless the runtime is shutting down.
        let _ = self.0.send(message);
    }
}

type Report<T> = Box<dyn FnMut(Vec<(T, PublishResult)>) + Send>;

struct PublisherTask<T> {
    handles: Arc<PublishHandles>,
    messages: mpsc::UnboundedReceiver<InternalMessage<T>>,
    report: Report<T>,
    waiting: VecDeque<InternalMessage<T>>,
    /// Messages that wait for disk space. They precede those in `waiting`.
    held: BTreeMap<warren_model::ShardId, VecDeque<InternalMessage<T>>>,
    in_flight: BTreeMap<u64, T>,
    last_sequence: u64,
    /// Results not yet reported.
    results: Vec<(T, PublishResult)>,
    unroutable_since: Option<Instant>,
}

impl<T> PublisherTask<T> {
    async fn run(mut self) {
        loop {
            if !self.has_waiting() {
                let Some(first) = self.messages.recv().await else {
                    return;
                };
                self.waiting.push_back(first);
            }
            if let Err(reason) = self.serve(StandalonePublisher::open(&self.handles)).await {
                tracing::debug!(%reason, "internal publisher session ended");
                let lost = std::mem::take(&mut self.in_flight).into_values();
                self.results
                    .extend(lost.map(|tag| (tag, PublishResult::Refused)));
                match reason {
                    // The waiting messages were never sent, and may be for healthy shards.
                    SessionInterrupted::ShardRecovered => {}
                    SessionInterrupted::Closed(_) | SessionInterrupted::OutcomeUnknown(_) => {
                        self.refuse_waiting();
                    }
                }
                self.report();
                sleep(REOPEN_DELAY).await;
            }
        }
    }

    /// Publishes messages until the session has been idle for [`LINGER`], or is idle on a stopping node.
    async fn serve(&mut self, mut session: StandalonePublisher) -> Result<(), SessionInterrupted> {
        let (mut has_sender, mut changes) = (true, self.handles.alarms.changes());
        loop {
            self.dispatch(&mut session.publisher);
            self.report();
            let is_idle = !self.has_waiting() && self.in_flight.is_empty();
            if is_idle && self.handles.cluster.local.is_stopping() {
                return Ok(());
            }
            let awaits_lease = self.has_waiting() && self.unroutable_since.is_some();
            tokio::select! {
                biased;
                step = session.drive() => {
                    self.collect(&mut session.publisher);
                    step?;
                }
                message = self.messages.recv(), if has_sender => {
                    has_sender = message.is_some();
                    self.waiting.extend(message);
                }
                _ = self.handles.cluster.metadata().wait_routable(RECHECK_INTERVAL), if awaits_lease => {}
                () = changes.next(), if !self.held.is_empty() => {}
                () = sleep(LINGER), if is_idle => return Ok(()),
            }
        }
    }

    /// Publishes waiting messages as far as the lease and the window allow.
    fn dispatch(&mut self, publisher: &mut Publisher) {
        while let Ok(message) = self.messages.try_recv() {
            self.waiting.push_back(message);
        }
        let is_stopping = self.handles.cluster.local.is_stopping();
        if self.has_waiting() && !self.handles.cluster.metadata().may_route() {
            let since = *self.unroutable_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= self.handles.cluster.settings().unroutable_wait || is_stopping {
                self.refuse_waiting();
            }
            return;
        }
        self.unroutable_since = None;
        let assignment = self.handles.cluster.current_assignment();
        while publisher.has_room()
            && let Some(InternalMessage { tag, record, to }) = self.next_message(publisher)
        {
            let hop = publisher.hop(&assignment, to.id, to.location);
            self.last_sequence += 1;
            let (series, sequence) = (0, self.last_sequence);
            publisher.enqueue_record(&record, hop, PublishTag { series, sequence });
            self.in_flight.insert(sequence, tag);
        }
        // The caller has ended or is about to, and its successor sends these messages again.
        if !self.held.is_empty() && (self.messages.is_closed() || is_stopping) {
            self.refuse_waiting();
        }
    }

    fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.held.is_empty()
    }

    /// Returns the oldest message for which the disks have room.
    fn next_message(&mut self, publisher: &Publisher) -> Option<InternalMessage<T>> {
        let alarms = &self.handles.alarms;
        let in_flight_bytes = publisher.in_flight_bytes;
        let must_wait = |shard| {
            let to = || [QueueLocation::Shard(shard)];
            alarms
                .decide(Writer::Forward { in_flight_bytes }, to)
                .is_err()
        };
        let mut held = self.held.iter_mut();
        if let Some((&shard, messages)) = held.find(|(shard, _)| !must_wait(**shard)) {
            let message = messages.pop_front();
            if messages.is_empty() {
                self.held.remove(&shard);
            }
            return message;
        }
        loop {
            let message = self.waiting.pop_front()?;
            match message.to.location {
                QueueLocation::Shard(shard)
                    if self.held.contains_key(&shard) || must_wait(shard) =>
                {
                    self.held.entry(shard).or_default().push_back(message);
                }
                QueueLocation::Node(..) | QueueLocation::Shard(_) => return Some(message),
            }
        }
    }

    fn collect(&mut self, publisher: &mut Publisher) {
        publisher.report_outcomes(|PublishTag { sequence, .. }, outcome| {
            let result = match outcome {
                PublishOutcome::Accepted => PublishResult::Accepted,
                PublishOutcome::QueueDeleted => PublishResult::QueueDeleted,
                PublishOutcome::Neutral | PublishOutcome::Rejected { .. } => PublishResult::Refused,
            };
            self.results
                .extend(self.in_flight.remove(&sequence).map(|tag| (tag, result)));
        });
    }

    fn refuse_waiting(&mut self) {
        self.unroutable_since = None;
        let refused = std::mem::take(&mut self.held)
            .into_values()
            .flatten()
            .chain(self.waiting.drain(..))
            .map(|p| (p.tag, PublishResult::Refused));
        self.results.extend(refused);
    }

    fn report(&mut self) {
        if !self.results.is_empty() {
            (self.report)(std::mem::take(&mut self.results));
        }
    }
}

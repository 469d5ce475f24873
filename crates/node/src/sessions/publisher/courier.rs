//! A task that carries the broker's own messages, such as dead letters, to queues.
//!
//! Flow: [`InternalPublisher::send`] never waits. The task sends parcels in their order while its window has
//! room, and reports each one's [`PublishResult`] once. It has a session only while it has work.
//! Invariants: a queue gets parcels in the order in which they were sent, each once, through
//! changes of its leader too. No permission is asked and no alarm holds a parcel back: the message
//! is in the broker already. The caller bounds the parcels whose fate it has not heard yet.

use super::standalone::{LEASE_POLL_INTERVAL, SessionInterrupted, StandalonePublisher};
use super::{PublishTag, Publisher};
use crate::node::Node;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use warren_model::QueueRef;

/// A session without work ends after so long: each beginning and end costs entries in the logs.
const LINGER: Duration = Duration::from_secs(2);
/// The pause after a session was interrupted, in which a node that waits for its sessions' end
/// finds them gone.
const REOPEN_DELAY: Duration = Duration::from_millis(100);

/// A message to be carried.
#[derive(Clone, Debug)]
pub(crate) struct InternalMessage<T> {
    /// Comes back with the fate.
    pub(crate) tag: T,
    /// One whole record.
    pub(crate) record: Bytes,
    pub(crate) to: QueueRef,
}

/// The end of a parcel's way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PublishResult {
    /// Its queue has it, as a confirm would say.
    Accepted,
    /// Its queue has refused it or was out of reach for too long, or this node was. The queue may
    /// have it all the same.
    Refused,
}

/// The sender's end. The task ends when this is dropped and all fates are reported.
#[derive(Debug)]
pub(crate) struct InternalPublisher<T>(mpsc::UnboundedSender<InternalMessage<T>>);

impl<T: Send + 'static> InternalPublisher<T> {
    /// Starts the task on the caller's runtime. `report` is called there with the fates of a turn,
    /// and must not block.
    pub(crate) fn start(
        node: Arc<Node>,
        report: impl FnMut(Vec<(T, PublishResult)>) + Send + 'static,
    ) -> Self {
        let (sender, messages) = mpsc::unbounded_channel();
        let task = PublisherTask {
            node,
            messages,
            report: Box::new(report),
            waiting: VecDeque::new(),
            in_flight: BTreeMap::new(),
            last_sequence: 0,
            results: Vec::new(),
            unroutable_since: None,
        };
        tokio::spawn(task.run());
        Self(sender)
    }

    /// Adds a parcel behind those that were sent before.
    pub(crate) fn send(&self, message: InternalMessage<T>) {
        // The task outlives this sender, unless the runtime ends.
        let _ = self.0.send(message);
    }
}

type Report<T> = Box<dyn FnMut(Vec<(T, PublishResult)>) + Send>;

struct PublisherTask<T> {
    node: Arc<Node>,
    messages: mpsc::UnboundedReceiver<InternalMessage<T>>,
    report: Report<T>,
    waiting: VecDeque<InternalMessage<T>>,
    in_flight: BTreeMap<u64, T>,
    last_sequence: u64,
    /// Not reported yet.
    results: Vec<(T, PublishResult)>,
    unroutable_since: Option<Instant>,
}

impl<T> PublisherTask<T> {
    async fn run(mut self) {
        while let Some(first) = self.messages.recv().await {
            self.waiting.push_back(first);
            if let Err(why) = self.serve(StandalonePublisher::open(&self.node)).await {
                tracing::debug!(%why, "a courier's session has ended");
                let lost = std::mem::take(&mut self.in_flight).into_values();
                self.results
                    .extend(lost.map(|tag| (tag, PublishResult::Refused)));
                self.refuse_waiting();
                self.report();
                sleep(REOPEN_DELAY).await;
            }
        }
    }

    /// Carries parcels until none has come for a while.
    async fn serve(&mut self, mut session: StandalonePublisher) -> Result<(), SessionInterrupted> {
        let mut has_sender = true;
        loop {
            self.dispatch(&mut session.publisher);
            self.report();
            let is_idle = self.waiting.is_empty() && self.in_flight.is_empty();
            let awaits_lease = !self.waiting.is_empty() && self.unroutable_since.is_some();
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
                () = sleep(LEASE_POLL_INTERVAL), if awaits_lease => {}
                () = sleep(LINGER), if is_idle => return Ok(()),
            }
        }
    }

    /// Publishes the parcels that wait, as far as the lease and the window allow.
    fn dispatch(&mut self, publisher: &mut Publisher) {
        while let Ok(message) = self.messages.try_recv() {
            self.waiting.push_back(message);
        }
        if !self.waiting.is_empty() && !self.node.metadata().may_route() {
            let since = *self.unroutable_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= self.node.settings().unroutable_wait {
                self.refuse_waiting();
            }
            return;
        }
        self.unroutable_since = None;
        let assignment = self.node.current_assignment();
        while publisher.has_room()
            && let Some(InternalMessage { tag, record, to }) = self.waiting.pop_front()
        {
            let hop = publisher.hop(&assignment, to.id, to.location);
            self.last_sequence += 1;
            let (series, sequence) = (0, self.last_sequence);
            publisher.enqueue_record(&record, hop, PublishTag { series, sequence });
            self.in_flight.insert(sequence, tag);
        }
    }

    fn collect(&mut self, publisher: &mut Publisher) {
        for (PublishTag { sequence, .. }, is_accepted) in publisher.outcomes() {
            let result = if is_accepted {
                PublishResult::Accepted
            } else {
                PublishResult::Refused
            };
            self.results
                .extend(self.in_flight.remove(&sequence).map(|tag| (tag, result)));
        }
    }

    fn refuse_waiting(&mut self) {
        self.unroutable_since = None;
        let refused = self
            .waiting
            .drain(..)
            .map(|p| (p.tag, PublishResult::Refused));
        self.results.extend(refused);
    }

    fn report(&mut self) {
        if !self.results.is_empty() {
            (self.report)(std::mem::take(&mut self.results));
        }
    }
}

//! A task that carries the broker's own messages, such as dead letters, to queues.
//!
//! Flow: [`Courier::send`] never waits. The task sends parcels in their order while its window has
//! room, and reports each one's [`Fate`] once. It has a session only while it has work.
//! Invariants: a queue gets parcels in the order in which they were sent, each once, through
//! changes of its leader too. No permission is asked and no alarm holds a parcel back: the message
//! is in the broker already. The caller bounds the parcels whose fate it has not heard yet.

use super::standalone::{Interrupted, LEASE_PAUSE, Standalone};
use super::{Publisher, Tag};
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
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

/// A message to be carried.
#[derive(Clone, Debug)]
pub(crate) struct Parcel<T> {
    /// Comes back with the fate.
    pub(crate) tag: T,
    /// One whole record.
    pub(crate) record: Bytes,
    pub(crate) to: QueueRef,
}

/// The end of a parcel's way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    /// Its queue has it, as a confirm would say.
    Taken,
    /// Its queue has refused it or was out of reach for too long, or this node was. The queue may
    /// have it all the same.
    Refused,
}

/// The sender's end. The task ends when this is dropped and all fates are reported.
#[derive(Debug)]
pub(crate) struct Courier<T>(mpsc::UnboundedSender<Parcel<T>>);

impl<T: Send + 'static> Courier<T> {
    /// Starts the task on the caller's runtime. `report` is called there with the fates of a turn,
    /// and must not block.
    pub(crate) fn start(
        node: Arc<Node>,
        report: impl FnMut(Vec<(T, Fate)>) + Send + 'static,
    ) -> Self {
        let (sender, parcels) = mpsc::unbounded_channel();
        let task = Task {
            node,
            parcels,
            report: Box::new(report),
            waiting: VecDeque::new(),
            under_way: BTreeMap::new(),
            last_sequence: 0,
            fates: Vec::new(),
            unroutable_since: None,
        };
        tokio::spawn(task.run());
        Self(sender)
    }

    /// Adds a parcel behind those that were sent before.
    pub(crate) fn send(&self, parcel: Parcel<T>) {
        // The task outlives this sender, unless the runtime ends.
        let _ = self.0.send(parcel);
    }
}

type Report<T> = Box<dyn FnMut(Vec<(T, Fate)>) + Send>;

struct Task<T> {
    node: Arc<Node>,
    parcels: mpsc::UnboundedReceiver<Parcel<T>>,
    report: Report<T>,
    waiting: VecDeque<Parcel<T>>,
    under_way: BTreeMap<u64, T>,
    last_sequence: u64,
    /// Not reported yet.
    fates: Vec<(T, Fate)>,
    unroutable_since: Option<Instant>,
}

impl<T> Task<T> {
    async fn run(mut self) {
        while let Some(first) = self.parcels.recv().await {
            self.waiting.push_back(first);
            if let Err(why) = self.serve(Standalone::open(&self.node)).await {
                tracing::debug!(%why, "a courier's session has ended");
                let lost = std::mem::take(&mut self.under_way).into_values();
                self.fates.extend(lost.map(|tag| (tag, Fate::Refused)));
                self.refuse_waiting();
                self.report();
                sleep(REOPEN_PAUSE).await;
            }
        }
    }

    /// Carries parcels until none has come for a while.
    async fn serve(&mut self, mut session: Standalone) -> Result<(), Interrupted> {
        let mut has_sender = true;
        loop {
            self.dispatch(&mut session.publisher);
            self.report();
            let is_idle = self.waiting.is_empty() && self.under_way.is_empty();
            let awaits_lease = !self.waiting.is_empty() && self.unroutable_since.is_some();
            tokio::select! {
                biased;
                turn = session.turn() => {
                    self.collect(&mut session.publisher);
                    turn?;
                }
                parcel = self.parcels.recv(), if has_sender => {
                    has_sender = parcel.is_some();
                    self.waiting.extend(parcel);
                }
                () = sleep(LEASE_PAUSE), if awaits_lease => {}
                () = sleep(LINGER), if is_idle => return Ok(()),
            }
        }
    }

    /// Publishes the parcels that wait, as far as the lease and the window allow.
    fn dispatch(&mut self, publisher: &mut Publisher) {
        while let Ok(parcel) = self.parcels.try_recv() {
            self.waiting.push_back(parcel);
        }
        if !self.waiting.is_empty() && !self.node.metadata().may_route() {
            let since = *self.unroutable_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= self.node.settings().unroutable_wait {
                self.refuse_waiting();
            }
            return;
        }
        self.unroutable_since = None;
        let owners = self.node.current_owners();
        while publisher.has_room()
            && let Some(Parcel { tag, record, to }) = self.waiting.pop_front()
        {
            let hop = publisher.hop(&owners, to.id, to.place);
            self.last_sequence += 1;
            let (series, sequence) = (0, self.last_sequence);
            publisher.enqueue_record(&record, hop, Tag { series, sequence });
            self.under_way.insert(sequence, tag);
        }
    }

    fn collect(&mut self, publisher: &mut Publisher) {
        for (Tag { sequence, .. }, is_taken) in publisher.outcomes() {
            let fate = if is_taken { Fate::Taken } else { Fate::Refused };
            self.fates
                .extend(self.under_way.remove(&sequence).map(|tag| (tag, fate)));
        }
    }

    fn refuse_waiting(&mut self) {
        self.unroutable_since = None;
        let refused = self.waiting.drain(..).map(|p| (p.tag, Fate::Refused));
        self.fates.extend(refused);
    }

    fn report(&mut self) {
        if !self.fates.is_empty() {
            (self.report)(std::mem::take(&mut self.fates));
        }
    }
}

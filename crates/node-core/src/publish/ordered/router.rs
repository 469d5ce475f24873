//! The task that routes the committed publishes of one store, beside that store's leader.
//!
//! Invariants:
//! - It sends them through one session, so each queue gets them in the order of the store.
//! - If that session ends, or the leader changes, the unfinished ones are sent again. An MQTT subscriber
//!   recognizes such a repeat by its [`OrderStamp`].
//! - A failure is reported at once. If the publish were sent again and succeeded, that queue's subscriber
//!   would take it for a repeat, so its publisher must still resend it.
//! - The leader's window bounds the publishes that wait, and the session's window those that are sent. Each
//!   store has its own task, so the slow queue of one virtual host delays no other.
//! - Publishes to a shard without a majority fail early if they fill the session's window.

use crate::publish::internal::{LINGER, REOPEN_DELAY};
use crate::publish::obstacle::RoutingObstacle;
use crate::publish::outcomes::ItemOutcome;
use crate::publish::standalone::{SessionInterrupted, StandalonePublisher};
use crate::publish::{OutgoingMessage, PublishHandles, PublishTag, Publisher};
use crate::tasks;
use std::collections::{BTreeMap, VecDeque};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use warren_model::QueueId;
use warren_model::message::Message;
use warren_model::metadata::OrderStamp;
use warren_model::mqtt::Qos;
use warren_model::mqtt::native::MqttPart;
use warren_queue::protocol::store::RoutingFailure;
use warren_queue::{DeadLetter, RoutedPublish};
use warren_routing::RouteError;

/// How often the owner is asked whether it still holds the publishes.
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The leader that a router works for.
pub trait RouterOwner: Send + 'static {
    /// Returns whether no publish may be begun, because the next leader would send it again.
    fn is_held(&self) -> bool;
    /// Passes results to the leader, and the position after the last publish that has been sent.
    fn report(&self, results: Vec<RoutedPublish>, sent_end: u64);
}

/// The handle to the task, which ends when this is dropped.
pub struct OrderedRouter(mpsc::UnboundedSender<Request>);

enum Request {
    Route(Vec<DeadLetter>),
    Drain(oneshot::Sender<()>),
}

/// A publish that awaits the outcomes of its queues.
struct Sent {
    copy: DeadLetter,
    outcomes_left: u32,
    failure: Option<RoutingFailure>,
}

struct RouterTask<O> {
    handles: Arc<PublishHandles>,
    owner: O,
    store: QueueId,
    vhost: Arc<str>,
    requests: mpsc::UnboundedReceiver<Request>,
    waiting: VecDeque<DeadLetter>,
    /// By position. All of them precede the waiting ones.
    sent: BTreeMap<u64, Sent>,
    results: Vec<RoutedPublish>,
    drains: Vec<oneshot::Sender<()>>,
}

impl OrderedRouter {
    pub fn start(
        handles: Arc<PublishHandles>,
        (store, vhost): (QueueId, Arc<str>),
        owner: impl RouterOwner,
    ) -> Self {
        let (sender, requests) = mpsc::unbounded_channel();
        let task = RouterTask {
            handles,
            owner,
            store,
            vhost,
            requests,
            waiting: VecDeque::new(),
            sent: BTreeMap::new(),
            results: Vec::new(),
            drains: Vec::new(),
        };
        tasks::spawn(task.run());
        Self(sender)
    }

    /// Queues the store's copies of committed publishes behind the earlier ones.
    pub fn send(&self, copies: Vec<DeadLetter>) {
        // The task outlives this sender unless the runtime is shutting down.
        let _ = self.0.send(Request::Route(copies));
    }

    /// Returns a receiver that is closed once the owner has the results of all begun publishes.
    pub fn drain(&self) -> oneshot::Receiver<()> {
        let (done, drained) = oneshot::channel();
        let _ = self.0.send(Request::Drain(done));
        drained
    }
}

impl<O: RouterOwner> RouterTask<O> {
    async fn run(mut self) {
        while !self.requests.is_closed() {
            if self.waiting.is_empty() {
                self.drains.clear();
                let request = self.requests.recv().await;
                self.accept(request);
            } else if let Err(reason) = self.serve(StandalonePublisher::open(&self.handles)).await {
                tracing::debug!(%reason, "the session that routes retained messages has ended");
                if !self.results.is_empty() {
                    self.report();
                }
                for sent in std::mem::take(&mut self.sent).into_values().rev() {
                    self.waiting.push_front(sent.copy);
                }
                sleep(REOPEN_DELAY).await;
            } else if !self.waiting.is_empty() {
                // A stopping node waits until it has no sessions.
                self.drains.clear();
                let request = self.requests.recv().await;
                self.accept(request);
            }
        }
    }

    fn accept(&mut self, request: Option<Request>) {
        match request {
            Some(Request::Route(copies)) => self.waiting.extend(copies),
            Some(Request::Drain(done)) => self.drains.push(done),
            None => {}
        }
    }

    /// Routes until the session has been idle for [`LINGER`], or the node or the leader stops.
    async fn serve(&mut self, mut session: StandalonePublisher) -> Result<(), SessionInterrupted> {
        while !self.requests.is_closed() {
            while let Ok(request) = self.requests.try_recv() {
                self.accept(Some(request));
            }
            let waiting = self.waiting.len();
            let obstacle = self.dispatch(&mut session.publisher);
            if !self.results.is_empty() || self.waiting.len() < waiting {
                self.report();
            }
            if self.sent.is_empty() {
                self.drains.clear();
                if self.handles.cluster.local.is_stopping() {
                    break;
                }
            }
            if !self.waiting.is_empty() {
                session.publisher.flush();
                if !session.publisher.has_room() {
                    let expired = session.publisher.expire_blocking_batches();
                    expired.inspect_err(|_| self.collect(&mut session.publisher))?;
                }
            }
            let must_retry = !self.waiting.is_empty() && session.publisher.has_room();
            let cluster = self.handles.cluster.clone();
            let retry = async {
                match obstacle {
                    Some(obstacle) => obstacle.wait(&cluster).await,
                    None => sleep(HOLD_POLL_INTERVAL).await,
                }
            };
            let is_idle = self.waiting.is_empty() && self.sent.is_empty();
            tokio::select! {
                biased;
                step = session.drive() => {
                    self.collect(&mut session.publisher);
                    step?;
                }
                request = self.requests.recv() => self.accept(request),
                () = retry, if must_retry => {}
                () = sleep(LINGER), if is_idle => break,
            }
        }
        Ok(())
    }

    fn report(&mut self) {
        let sent_end = self.sent.keys().next_back().map_or(0, |last| last + 1);
        let results = std::mem::take(&mut self.results);
        self.owner.report(results, sent_end);
    }

    /// Sends the waiting publishes, as far as the lease, the owner and the window allow.
    fn dispatch(&mut self, publisher: &mut Publisher) -> Option<RoutingObstacle> {
        if self.waiting.is_empty() || self.owner.is_held() {
            return None;
        }
        if !self.handles.cluster.metadata().may_route() {
            return Some(RoutingObstacle::NoLease);
        }
        let replay = RoutingObstacle::possible_replay(&self.handles.cluster);
        while publisher.has_room()
            && let Some(copy) = self.waiting.pop_front()
        {
            let Some(outcomes_left) = self.route(publisher, &copy) else {
                self.waiting.push_front(copy);
                return Some(replay);
            };
            let sent = Sent {
                copy,
                outcomes_left,
                failure: None,
            };
            match outcomes_left {
                0 => self.results.push(sent.result()),
                _ => drop(self.sent.insert(sent.copy.position, sent)),
            }
        }
        None
    }

    /// Returns the number of outcomes to expect, or `None` if the publish must wait.
    fn route(&self, publisher: &mut Publisher, copy: &DeadLetter) -> Option<u32> {
        let table = self.handles.cluster.metadata().table();
        // A later virtual host with the same name must not get the message.
        let exists = table.read().store_of(self.store).is_some();
        let (true, Ok(message)) = (exists, Message::read(&copy.record, 0)) else {
            return Some(0);
        };
        let tag = PublishTag {
            series: 0,
            sequence: copy.position,
        };
        let stored = OutgoingMessage::from(message);
        match publisher.route_ordered(&self.vhost, &stored, copy.order, Some(tag)) {
            Ok(outcomes) => Some(outcomes),
            // If the exchange was deleted meanwhile, so were the subscriptions.
            Err(error) => (error != RouteError::Replaying).then_some(0),
        }
    }

    fn collect(&mut self, publisher: &mut Publisher) {
        for (tag, outcome) in publisher.outcomes.drain(..) {
            let Some(sent) = self.sent.get_mut(&tag.sequence) else {
                continue;
            };
            let exists = |queue| {
                let table = self.handles.cluster.metadata().table().read();
                table.queue_by_id(queue).is_some()
            };
            sent.outcomes_left -= 1;
            let kind_before = sent.failure.as_ref().map(discriminant);
            sent.failure = match outcome {
                ItemOutcome::Refused(queue) if exists(queue) => {
                    sent.failure.or(Some(RoutingFailure::Refused(queue)))
                }
                ItemOutcome::Unreachable(queue) if exists(queue) => {
                    Some(RoutingFailure::Unreachable(queue))
                }
                ItemOutcome::Accepted
                | ItemOutcome::Neutral
                | ItemOutcome::QueueDeleted
                | ItemOutcome::Refused(_)
                | ItemOutcome::Unreachable(_)
                | ItemOutcome::ReplyDropped => sent.failure,
            };
            if sent.outcomes_left == 0 || sent.failure.as_ref().map(discriminant) != kind_before {
                self.results.push(sent.result());
            }
            if sent.outcomes_left == 0 {
                self.sent.remove(&tag.sequence);
            }
        }
    }
}

impl Sent {
    fn result(&self) -> RoutedPublish {
        let has_response = |_: &_| {
            let message = Message::read(&self.copy.record, 0).ok();
            let part = message.and_then(|message| MqttPart::read(message.native));
            part.is_some_and(|part| part.qos != Qos::AtMostOnce)
        };
        RoutedPublish {
            position: self.copy.position,
            ticket: OrderStamp::of(&self.copy.record).map_or(0, |stamp| stamp.number),
            failure: self.failure.filter(has_response),
            is_finished: self.outcomes_left == 0,
        }
    }
}

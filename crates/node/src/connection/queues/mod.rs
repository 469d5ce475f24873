//! The node's side of one AMQP session: its requests to queues, its consumers and its
//! [`Publisher`].
//!
//! The session calls [`Host`] while it processes input. Publishes and settlements are batched, and
//! [`Client::flush`] sends them at the end of the iteration or before a request, so that a queue
//! leader sees everything in order. After a leader change, consumers of replicated queues are
//! reattached with their unacked messages.

pub(crate) mod cleanup;
mod credit;
mod events;
mod failover;
mod host;
mod locks;
mod log;
mod login;
mod publish;
mod requests;
mod retries;
mod streams;
mod transactions;

use crate::auth::audit::Actor;
use crate::auth::limits::CountedConnection;
use crate::auth::principal::Principal;
use crate::cluster::directory::assignment::WorkerAddress;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::wire::{
    ConsumerControl, ControlAction, Deliveries, QueueRequestKind, ToQueueLeader,
};
use crate::connection::ConnectionHandles;
use crate::connection::exclusives::InFlightCounter;
use crate::publish::Publisher;
use crate::publish::replies::ReplyAddress;
use crate::stats::churn::ChurnEvent;
use crate::stats::connection::ConsumerInfo;
use bytes::Bytes;
use credit::{CreditPool, CreditWindow};
use hashbrown::HashMap;
use log::ClientLog;
use retries::Retries;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use transactions::Transactions;
use warren_model::command::QueueLocation;
use warren_model::message::{Message, preload};
use warren_model::{
    ConsumerId, ConsumerOptions, NodeId, QueueRef, SessionId, Settlement, ShardId, Subscription,
};
use warren_session::{ConsumerDelivery, Host as _, Phase, Session};

/// Delay between attempts to reach a queue leader that was lost or has moved.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Queue positions use 48 bits. The bits above hold the attachment epoch, which identifies
/// settlements from an earlier attachment.
const ATTACHMENT_SHIFT: u32 = 48;

/// A message fetched from a replicated queue by a `basic.get` in no-ack mode, waiting for its
/// settlement to commit.
///
/// The client receives the message only after the commit. By then it is removed from the queue for
/// all observers, so a leader change can neither lose nor duplicate it.
struct PendingGet {
    channel: u16,
    /// The request id.
    id: u64,
    block: Bytes,
    offset: u32,
    position: u64,
    redelivered: bool,
    remaining: u64,
}

/// A consumer's registration with its queue leader. A channel's gets from one queue share a
/// pseudo-consumer, called a getter.
struct Attachment {
    queue: QueueRef,
    /// The worker that the consumer is attached to; `None` while the leader is lost.
    address: Option<WorkerAddress>,
    subscription: Subscription,
    window: CreditWindow,
    terms: ConsumerOptions,
    /// Whether this is the active consumer, if the queue uses single active consumer.
    single_active: Option<bool>,
    tag: Vec<u8>,
    /// Incremented each time the consumer is detached; see [`ATTACHMENT_SHIFT`].
    epoch: u64,
    /// True for a consumer, false for a getter or a cancelled consumer.
    is_consuming: bool,
    /// For a replicated queue, the term of the leader that the consumer is attached to. Late
    /// messages from earlier terms are ignored.
    term: u64,
    /// Set for a no-ack consumer of a replicated queue. The session acknowledges each message after
    /// writing it to the client, so that the record of the delivery survives the leader's failure.
    auto_settle: bool,
    /// For a consumer that is cancelled on failover, the term of its first leader.
    cancel_after_term: Option<u64>,
    /// For a replicated queue, whether the link to the leader was lost and no leader has been
    /// announced since.
    is_disconnected: bool,
    /// Id of the latest reattach request. The leader may send more than one response to it.
    reattach_request: u64,
    /// For a getter, the id of the last request that returned a message, and that message's
    /// position.
    last_get: (u64, u64),
}

impl Attachment {
    /// Notifies the session that the consumer no longer holds the messages at these queue
    /// positions.
    fn report_lost(&self, session: &mut Session, consumer: u32, positions: &[u64]) {
        let epoch_bits = self.epoch << ATTACHMENT_SHIFT;
        let lost: Vec<u64> = positions
            .iter()
            .map(|position| position | epoch_bits)
            .collect();
        session.mark_deliveries_lost(consumer, &lost);
    }

    fn shard(&self) -> Option<ShardId> {
        match self.queue.location {
            QueueLocation::Shard(shard) => Some(shard),
            QueueLocation::Node(..) => None,
        }
    }
}

/// A request that awaits a response from a queue leader.
struct PendingQueueRequest {
    to: Option<WorkerAddress>,
    /// Whether the request has been sent to a leader at least once.
    sent: bool,
    retries: Retries,
    channel: u16,
    queue: QueueRef,
    kind: QueueRequestKind,
    deadline: Instant,
    on_response: ResponseAction,
}

impl PendingQueueRequest {
    /// Returns whether the request is refused when it times out. A reattach is instead retried
    /// until the queue responds or is deleted.
    fn can_time_out(&self) -> bool {
        self.kind.can_time_out() && !matches!(self.on_response, ResponseAction::Reattached(_))
    }
}

/// How to handle a queue leader's response.
#[derive(Clone)]
enum ResponseAction {
    Reply,
    /// Completes a no-ack get from a replicated queue; see [`PendingGet`].
    SettleGet,
    /// Completes the deletion of the queue `name`. `messages` is the length that the leader
    /// reported when it began, kept in case the leader is lost before its final response.
    Delete {
        name: String,
        messages: u64,
    },
    /// Completes the reattachment of a consumer whose leader was lost.
    Reattached(u32),
}

/// A request that completes when several workers have responded.
struct Fence {
    /// The node of each worker that has yet to respond, keyed by request id.
    pending: BTreeMap<u64, NodeId>,
    channel: u16,
    id: u64,
}

/// Marks the ids of internal requests, for which no channel is waiting.
const INTERNAL_REQUEST: u64 = 1 << 63;

/// The node-side state of one AMQP session.
pub(crate) struct Client {
    handles: Arc<ConnectionHandles>,
    id: SessionId,
    peer: SocketAddr,
    inbox: mpsc::UnboundedSender<InboxMessage>,
    vhost: String,
    user: String,
    /// The user who has logged in. Until then, it is a user without a name or permissions.
    principal: Principal,
    /// Receives the principal of a login or renewal that is being checked.
    next_principal: Option<oneshot::Receiver<Principal>>,
    /// The generation of an authorization backend's answers on which the cached routes rely.
    answer_generation: u64,
    /// This connection's entry in the usage counts, while it is open.
    usage: Option<CountedConnection>,
    /// Whether this node may route. Refreshed in each iteration.
    routable: bool,
    /// Start of the current iteration, in milliseconds since the node started.
    now_ms: u64,
    unroutable_since: Option<Instant>,
    /// Whether a publish waits for an exchange to replay its history, and since when.
    pub(crate) awaits_replay: bool,
    /// Whether a publish waits for room in the publisher's window.
    pub(crate) awaits_window: bool,
    replay_wait_since: Option<Instant>,
    publisher: Publisher,
    /// The queue that receives every publish of a link that keeps routes.
    pub(crate) target_queue: Option<String>,
    transactions: Transactions,
    /// Direct reply-to addresses, keyed by consumer.
    reply_addresses: BTreeMap<u32, ReplyAddress>,
    /// Bytes of direct replies in the inbox.
    reply_bytes: Arc<AtomicU64>,
    /// Gets that await their settlement, keyed by request id.
    pending_gets: BTreeMap<u64, PendingGet>,
    attachments: HashMap<u32, Attachment>,
    streams: streams::StreamConsumers,
    pending: BTreeMap<u64, PendingQueueRequest>,
    /// Pending requests that are held back until the given batch has an outcome, because their
    /// response must reflect the publishes in it.
    held_back: BTreeMap<u64, (ShardId, u64)>,
    /// Id of the fence that closes the connection, while it waits for unfinished requests.
    closing_fence: Option<u64>,
    fences: Vec<Fence>,
    last_internal_request: u64,
    /// Whether the session has declared an exclusive queue.
    exclusive: bool,
    /// Counts in-flight proposals.
    proposals: Arc<InFlightCounter>,
    /// Credit withheld from each consumer while the client is not reading.
    withheld: Option<BTreeMap<u32, u32>>,
    credit_pool: CreditPool,
    log: ClientLog,
    events: events::ClientEvents,
}

impl Client {
    pub(crate) fn new(
        handles: Arc<ConnectionHandles>,
        id: SessionId,
        peer: SocketAddr,
        inbox: mpsc::UnboundedSender<InboxMessage>,
    ) -> Self {
        Self {
            publisher: Publisher::new(handles.publish.clone(), id),
            handles,
            id,
            peer,
            inbox,
            vhost: String::new(),
            user: String::new(),
            principal: Principal::internal(""),
            next_principal: None,
            answer_generation: 0,
            usage: None,
            routable: false,
            now_ms: 0,
            unroutable_since: None,
            awaits_replay: false,
            awaits_window: false,
            replay_wait_since: None,
            target_queue: None,
            transactions: Transactions::default(),
            reply_addresses: BTreeMap::new(),
            reply_bytes: Arc::default(),
            pending_gets: BTreeMap::new(),
            attachments: HashMap::new(),
            streams: Default::default(),
            pending: BTreeMap::new(),
            held_back: BTreeMap::new(),
            closing_fence: None,
            fences: Vec::new(),
            last_internal_request: INTERNAL_REQUEST,
            exclusive: false,
            proposals: Arc::default(),
            withheld: None,
            credit_pool: CreditPool::default(),
            log: ClientLog::default(),
            events: events::ClientEvents::default(),
        }
    }

    /// Returns the client's identity for the audit log.
    pub(crate) fn actor(&self) -> Actor {
        Actor {
            user: self.user.clone(),
            peer: self.peer.to_string(),
            via: "amqp",
        }
    }

    pub(crate) fn publisher(&mut self) -> &mut Publisher {
        &mut self.publisher
    }

    /// Refreshes the cached time and lease state at the start of an iteration.
    pub(crate) fn refresh(&mut self) {
        self.now_ms = self.handles.cluster.local.started.elapsed().as_millis() as u64;
        self.routable = self.handles.cluster.metadata().may_route();
        if self.routable {
            self.unroutable_since = None;
        }
    }

    /// Returns whether publishes are currently accepted.
    pub(crate) fn can_publish(&self) -> bool {
        self.routable && !self.awaits_replay && !self.handles.alarms.is_active()
    }

    /// Updates the connection and channel counts. Called before output is written, so that a close
    /// is counted before the client learns of it.
    pub(crate) fn update_usage(&mut self, session: &Session) {
        let in_use = &self.handles.access.usage;
        let changed = match (&mut self.usage, session.phase()) {
            (None, _) => false,
            (Some(used), Phase::Running) => {
                let open = session.channel_count() as u64;
                let closed = used.channels().saturating_sub(open);
                self.handles
                    .counters
                    .churn
                    .count(ChurnEvent::ChannelClosed, closed);
                in_use.count_channels(used, open)
            }
            (Some(_), _) => self.release_usage(),
        };
        if changed {
            self.handles.access.usage_changed();
        }
    }

    fn release_usage(&mut self) -> bool {
        let Some(used) = self.usage.take() else {
            return false;
        };
        let closed = used.channels();
        self.handles
            .counters
            .churn
            .count(ChurnEvent::ChannelClosed, closed);
        self.handles.access.usage.close(used);
        true
    }

    /// Handles a routing table snapshot, in which the session's user or virtual host may have been
    /// deleted.
    pub(crate) fn table_replaced(&mut self, session: &mut Session) {
        let (user, vhost) = (session.user().to_owned(), session.vhost().to_owned());
        let (has_user, has_vhost) = {
            let table = self.handles.cluster.metadata().table().read();
            (table.user(&user).is_some(), table.vhost_exists(&vhost))
        };
        if !has_user {
            self.user_deleted(session, &user);
        }
        if !has_vhost {
            session.vhost_deleted(&vhost, self);
        }
    }

    /// Passes deliveries from a queue leader to the session's consumers.
    pub(crate) fn handle_deliveries(&mut self, session: &mut Session, deliveries: &Deliveries) {
        let mut attached: Option<(u32, u64, bool, u32)> = None;
        let term = deliveries.term;
        preload(deliveries.items.iter().filter_map(|item| {
            let block = deliveries.blocks.get(item.block as usize)?;
            Some((&block[..], item.offset))
        }));
        for item in &deliveries.items {
            if attached.is_none_or(|(consumer, ..)| consumer != item.consumer) {
                let Some(attachment) = self
                    .attachments
                    .get_mut(&item.consumer)
                    .filter(|a| term >= a.term)
                else {
                    attached = None;
                    continue;
                };
                attached = Some((
                    item.consumer,
                    attachment.epoch << ATTACHMENT_SHIFT,
                    attachment.auto_settle,
                    attachment.window.next_batch(),
                ));
            }
            let Some((_, epoch_bits, auto_settle, credit_batch)) = attached else {
                continue;
            };
            let Some(block) = deliveries.blocks.get(item.block as usize) else {
                continue;
            };
            match Message::read(block, item.offset) {
                Ok(message) => {
                    let delivered = ConsumerDelivery {
                        consumer: item.consumer,
                        position: item.position | epoch_bits,
                        redelivered: item.redelivered,
                        message,
                        credit_batch,
                    };
                    if session.deliver(&delivered, self) && auto_settle {
                        self.settle(item.consumer, delivered.position, Settlement::AutoAck);
                    }
                }
                Err(error) => {
                    tracing::error!(%error, session = %self.id, "failed to decode a delivery")
                }
            }
        }
    }

    /// Lists the session's consumers for the admin API.
    pub(crate) fn consumers(&self, session: &Session) -> Vec<ConsumerInfo> {
        let now_ms = self.handles.cluster.local.started.elapsed().as_millis() as u64;
        let consumers = session.consumers();
        consumers
            .filter_map(|consumer| {
                let of_queue =
                    self.attachments
                        .get(&consumer.number)
                        .map(|attachment| ConsumerInfo {
                            queue: attachment.queue.id.0,
                            exclusive: attachment.subscription.exclusive,
                            prefetch: attachment.subscription.prefetch,
                            active: attachment.address.is_some(),
                            single_active: attachment.single_active,
                            timeout_ms: attachment.terms.timeout_ms,
                            ..ConsumerInfo::default()
                        });
                Some(ConsumerInfo {
                    channel: consumer.channel,
                    tag: String::from_utf8_lossy(consumer.tag).into_owned(),
                    acks: !consumer.no_ack,
                    arguments: consumer.arguments.to_vec(),
                    unacked: consumer.unacked,
                    stalled_ms: (consumer.stalled_since_ms)
                        .map_or(0, |since_ms| now_ms.saturating_sub(since_ms)),
                    ..of_queue.or_else(|| self.streams.describe(consumer.number))?
                })
            })
            .collect()
    }

    /// Returns whether all nodes support the session messages added in feature level 3.
    fn supports_queue_settings(&self) -> bool {
        self.handles.cluster.metadata().table().level()
            >= warren_model::FeatureLevel::QUEUE_SETTINGS
    }

    pub(crate) fn set_single_active(&mut self, consumer: u32, active: bool) {
        if let Some(attachment) = self.attachments.get_mut(&consumer) {
            attachment.single_active = Some(active);
        }
    }

    /// Handles an acknowledgement timeout. The queue has cancelled the consumer and requeued these
    /// messages; the consumer may still hold others.
    pub(crate) fn handle_ack_timeout(
        &mut self,
        session: &mut Session,
        consumer: u32,
        positions: &[u64],
        timeout_ms: u64,
    ) {
        let Some(attachment) = self.attachments.get_mut(&consumer) else {
            return;
        };
        attachment.is_consuming = false;
        let queue = attachment.queue;
        attachment.report_lost(session, consumer, positions);
        self.log_ack_timeout(consumer, timeout_ms);
        if matches!(queue.location, QueueLocation::Shard(_)) {
            // The notice may come from an earlier leader, with the consumer already attached to its
            // successor.
            self.force_reattach(session, consumer);
        }
        session.handle_consumer_timeout(consumer, timeout_ms, self);
    }

    pub(crate) fn handle_cancelled(&mut self, session: &mut Session, consumer: u32) {
        self.attachments.remove(&consumer);
        self.streams.remove(consumer, None);
        session.cancel_consumer(consumer, self);
    }

    /// Records whether the client is reading. While it is not, its consumers get no credit, so its
    /// pending deliveries stay within their windows.
    pub(crate) fn set_reading(&mut self, is_reading: bool) {
        if !is_reading {
            self.withheld.get_or_insert_default();
        } else if let Some(due) = self.withheld.take() {
            for (consumer, bytes) in due {
                self.return_credit(consumer, bytes);
            }
        }
    }

    pub(super) fn consumer_call(&mut self, consumer: u32, call: ControlAction) {
        let Some(attachment) = self.attachments.get(&consumer) else {
            return;
        };
        let queue = attachment.queue.id;
        let address = match attachment.shard() {
            Some(shard) => self.handles.cluster.worker_for_shard(shard),
            None => attachment.address,
        };
        let Some(address) = address else { return };
        let call = ConsumerControl {
            consumer: ConsumerId {
                session: self.id,
                number: consumer,
            },
            queue,
            action: call,
        };
        // If the leader is lost, the consumer will be reattached.
        let _ = self
            .handles
            .messenger
            .send_to_worker(address, ToQueueLeader::Consumer(call));
    }

    /// Releases the session's resources after the connection has ended.
    pub(crate) fn on_disconnect(&mut self) {
        self.finish_commits();
        self.flush();
        self.send_held_back_purges();
        if self.release_usage() {
            self.handles.access.usage_changed();
        }
        self.end_events();
        self.publisher.notify_session_end();
        if self.exclusive {
            self.handles
                .clone()
                .delete_exclusive(self.id, self.proposals.clone());
        }
    }
}

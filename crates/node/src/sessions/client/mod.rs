//! The node's side of one AMQP session: its requests, its consumers and its [`Publisher`].
//!
//! Flow: the session calls [`Host`] while it digests input. Publishes and settlements are gathered,
//! and sent by [`Client::flush`] at the end of the turn or before a request, so that an owner sees
//! all of them in their order. Consumers of replicated queues are attached to each next leader with
//! what they hold.

mod failover;
mod host;
mod locks;
mod publish;
mod repeats;
mod requests;
mod transactions;

use crate::access::audit::Actor;
use crate::access::limits::CountedConnection;
use crate::access::permissions::Permissions;
use crate::node::counters::churn::ChurnEvent;
use crate::node::directory::owners::WorkerAddress;
use crate::node::{InFlightCounter, Node};
use crate::sessions::connection::InboxMessage;
use crate::sessions::publisher::Publisher;
use crate::sessions::registry::ConsumerInfo;
use crate::sessions::replies::ReplyAddress;
use crate::wire::{ConsumerControl, ControlAction, Deliveries, QueueRequestKind, ToQueueLeader};
use bytes::Bytes;
use hashbrown::HashMap;
use repeats::Retries;
pub(crate) use requests::into_refusal_result;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use transactions::Transactions;
use warren_model::command::QueueLocation;
use warren_model::message::{Message, preload};
use warren_model::{
    ConsumerId, ConsumerOptions, NodeId, QueueRef, SessionId, Settlement, ShardId, Subscription,
};
use warren_session::{ConsumerDelivery, Host as _, Phase, Session};

/// Between tries to find a queue's owner after it was lost or has moved.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Positions are 48 bits; above them is the number of the consumer's attachment, so that settlements of an earlier one are known.
const ATTACHMENT_SHIFT: u32 = 48;

/// A message that a client without acknowledgements got from a replicated queue, while it is being settled. The client is given it when that is in the log: then it is gone wherever
/// one looks, and no change of leader can lose or double it.
struct PendingGet {
    channel: u16,
    /// The request's.
    id: u64,
    block: Bytes,
    offset: u32,
    position: u64,
    redelivered: bool,
    remaining: u64,
}

/// A consumer, or what a channel got from a queue, as its owner knows it.
struct Attachment {
    queue: QueueRef,
    /// Where it is attached now; `None` while the owner is lost.
    address: Option<WorkerAddress>,
    subscription: Subscription,
    terms: ConsumerOptions,
    /// Whether it is the active one, if its queue has a single active consumer.
    single_active: Option<bool>,
    tag: Vec<u8>,
    /// Counts attachments: see [`ATTACHMENT_SHIFT`].
    epoch: u64,
    /// It is a consumer, not a getter.
    is_consuming: bool,
    /// Of a replicated queue: the leader's term that it is attached to. Late messages from leaders
    /// of earlier terms do not count.
    term: u64,
    /// Of a replicated queue, by a consumer that does not acknowledge: what was written to the client is acknowledged for it, so that a leader that dies does
    /// not take along the knowledge that it was delivered.
    auto_settle: bool,
    /// Of a consumer that is to be cancelled by a failover: the term of the leader that it began with.
    cancel_after_term: Option<u64>,
    /// Of a replicated queue: the link to its leader broke, and no leader has announced itself since.
    is_disconnected: bool,
    /// The request by which it was last attached again. A leader may add to its answer.
    reattach_request: u64,
    /// Of a getter: the request that was last answered with a message, and that one's position.
    last_get: (u64, u64),
}

impl Attachment {
    /// Its consumer does not hold the messages at these positions of the queue.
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

/// A request that an owner is to answer.
struct PendingQueueRequest {
    to: Option<WorkerAddress>,
    /// It has been on its way to an owner.
    sent: bool,
    retries: Retries,
    channel: u16,
    queue: QueueRef,
    kind: QueueRequestKind,
    deadline: Instant,
    on_response: ResponseAction,
}

impl PendingQueueRequest {
    /// Whether the session refuses it when nobody answers in time. What attaches a consumer again is asked until its queue answers or goes.
    fn can_time_out(&self) -> bool {
        self.kind.can_time_out() && !matches!(self.on_response, ResponseAction::Reattached(_))
    }
}

/// The purpose of an owner's answer.
#[derive(Clone)]
enum ResponseAction {
    Reply,
    /// A get from a replicated queue whose client does not acknowledge: see [`Take`].
    SettleGet,
    /// The deletion of the queue of this name, which had so many messages as its owner began with it: that may be lost before it can answer.
    Delete {
        name: String,
        messages: u64,
    },
    /// A consumer whose owner was lost is attached again.
    Reattached(u32),
}

/// A request that is answered when several lanes have answered.
struct Fence {
    /// Lanes that have not answered yet, by the id that they were asked with.
    pending: BTreeMap<u64, NodeId>,
    channel: u16,
    id: u64,
}

/// Marks the ids of requests that no channel waits for.
const INTERNAL_REQUEST: u64 = 1 << 63;

pub(crate) struct Client {
    node: Arc<Node>,
    id: SessionId,
    peer: SocketAddr,
    inbox: mpsc::UnboundedSender<InboxMessage>,
    vhost: String,
    user: String,
    permissions: Permissions,
    /// Its share of the usage that limits count, while it is open.
    usage: Option<CountedConnection>,
    /// Whether this node may route now; asked anew each turn.
    routable: bool,
    /// The turn's beginning, since the node's start.
    now_ms: u64,
    unroutable_since: Option<Instant>,
    publisher: Publisher,
    transactions: Transactions,
    /// By consumer.
    reply_addresses: BTreeMap<u32, ReplyAddress>,
    /// Bytes of direct replies in the inbox.
    reply_bytes: Arc<AtomicU64>,
    /// By the id of their request.
    pending_gets: BTreeMap<u64, PendingGet>,
    attachments: HashMap<u32, Attachment>,
    pending: BTreeMap<u64, PendingQueueRequest>,
    /// Of them, those that are sent to an owner only once this batch has an outcome: it has
    /// publishes of this session that the answer is to count with.
    held_back: BTreeMap<u64, (ShardId, u64)>,
    /// The fence that ends the connection, while it waits for those.
    closing_fence: Option<u64>,
    fences: Vec<Fence>,
    last_internal_request: u64,
    /// Has declared an exclusive queue.
    exclusive: bool,
    /// Proposals that are under way.
    proposals: Arc<InFlightCounter>,
    /// While the client does not read: credit that its consumers have due.
    withheld: Option<BTreeMap<u32, u32>>,
}

impl Client {
    pub(crate) fn new(
        node: Arc<Node>,
        id: SessionId,
        peer: SocketAddr,
        inbox: mpsc::UnboundedSender<InboxMessage>,
    ) -> Self {
        Self {
            publisher: Publisher::new(node.clone(), id),
            node,
            id,
            peer,
            inbox,
            vhost: String::new(),
            user: String::new(),
            permissions: Permissions::default(),
            usage: None,
            routable: false,
            now_ms: 0,
            unroutable_since: None,
            transactions: Transactions::default(),
            reply_addresses: BTreeMap::new(),
            reply_bytes: Arc::default(),
            pending_gets: BTreeMap::new(),
            attachments: HashMap::new(),
            pending: BTreeMap::new(),
            held_back: BTreeMap::new(),
            closing_fence: None,
            fences: Vec::new(),
            last_internal_request: INTERNAL_REQUEST,
            exclusive: false,
            proposals: Arc::default(),
            withheld: None,
        }
    }

    /// The client's identity, for the audit log.
    pub(crate) fn actor(&self) -> Actor {
        Actor {
            user: self.user.clone(),
            peer: self.peer.to_string(),
            via: "amqp",
        }
    }

    /// The session's number.
    pub(crate) fn number(&self) -> u64 {
        self.id.number
    }

    pub(crate) fn publisher(&mut self) -> &mut Publisher {
        &mut self.publisher
    }

    /// Called at the start of each turn.
    pub(crate) fn refresh(&mut self) {
        self.now_ms = self.node.started().elapsed().as_millis() as u64;
        self.routable = self.node.metadata().may_route();
        if self.routable {
            self.unroutable_since = None;
        }
    }

    /// Whether publishes are taken now.
    pub(crate) fn can_publish(&self) -> bool {
        self.routable && !self.node.alarms().is_active()
    }

    /// Keeps the account of connections and channels: after a turn, so that a close has counted before the client is told of it.
    pub(crate) fn update_usage(&mut self, session: &Session) {
        let in_use = &self.node.access.usage;
        let changed = match (&mut self.usage, session.phase()) {
            (None, _) => false,
            (Some(used), Phase::Running) => {
                let open = session.channel_count() as u64;
                let closed = used.channels().saturating_sub(open);
                self.node
                    .counters()
                    .churn
                    .count(ChurnEvent::ChannelClosed, closed);
                in_use.count_channels(used, open)
            }
            (Some(_), _) => self.release_usage(),
        };
        if changed {
            self.node.access().usage_changed();
        }
    }

    fn release_usage(&mut self) -> bool {
        let Some(used) = self.usage.take() else {
            return false;
        };
        let closed = used.channels();
        self.node
            .counters()
            .churn
            .count(ChurnEvent::ChannelClosed, closed);
        self.node.access.usage.close(used);
        true
    }

    /// The table came as a whole: the session's user or virtual host may have been deleted
    /// meanwhile.
    pub(crate) fn table_replaced(&mut self, session: &mut Session) {
        let (user, vhost) = (session.user().to_owned(), session.vhost().to_owned());
        let (has_user, has_vhost) = {
            let table = self.node.metadata().table().read();
            (table.user(&user).is_some(), table.vhost_exists(&vhost))
        };
        if !has_user {
            session.user_deleted(&user, self);
        }
        if !has_vhost {
            session.vhost_deleted(&vhost, self);
        }
    }

    /// Messages for the session's consumers.
    pub(crate) fn handle_deliveries(&mut self, session: &mut Session, deliveries: &Deliveries) {
        let mut attached: Option<(u32, u64, bool)> = None;
        let term = deliveries.term;
        preload(deliveries.items.iter().filter_map(|item| {
            let block = deliveries.blocks.get(item.block as usize)?;
            Some((&block[..], item.offset))
        }));
        for item in &deliveries.items {
            if attached.is_none_or(|(consumer, ..)| consumer != item.consumer) {
                let Some(attachment) = self
                    .attachments
                    .get(&item.consumer)
                    .filter(|a| term >= a.term)
                else {
                    attached = None;
                    continue;
                };
                attached = Some((
                    item.consumer,
                    attachment.epoch << ATTACHMENT_SHIFT,
                    attachment.auto_settle,
                ));
            }
            let Some((_, epoch_bits, auto_settle)) = attached else {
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
                    };
                    if session.deliver(&delivered, self) && auto_settle {
                        self.settle(item.consumer, delivered.position, Settlement::AutoAck);
                    }
                }
                Err(error) => {
                    tracing::error!(%error, session = %self.id, "a delivery could not be read")
                }
            }
        }
    }

    /// The session's consumers, for operators.
    pub(crate) fn consumers(&self, session: &Session) -> Vec<ConsumerInfo> {
        let consumers = session.consumers();
        consumers
            .filter_map(|consumer| {
                let attachment = self.attachments.get(&consumer.number)?;
                Some(ConsumerInfo {
                    channel: consumer.channel,
                    tag: String::from_utf8_lossy(consumer.tag).into_owned(),
                    queue: attachment.queue.id.0,
                    acks: !consumer.no_ack,
                    exclusive: attachment.subscription.exclusive,
                    prefetch: attachment.subscription.prefetch,
                    arguments: consumer.arguments.to_vec(),
                    active: attachment.address.is_some(),
                    single_active: attachment.single_active,
                    timeout_ms: attachment.terms.timeout_ms,
                })
            })
            .collect()
    }

    /// Whether all nodes know what level 3 has added to the calls of sessions.
    fn supports_queue_settings(&self) -> bool {
        self.node.metadata().table().level() >= warren_model::FeatureLevel::QUEUE_SETTINGS
    }

    pub(crate) fn set_single_active(&mut self, consumer: u32, active: bool) {
        if let Some(attachment) = self.attachments.get_mut(&consumer) {
            attachment.single_active = Some(active);
        }
    }

    /// A queue has cancelled a consumer and taken these messages back; it may hold others yet.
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
        tracing::warn!(session = %self.id, user = self.user, timeout_ms, "a consumer did not acknowledge in time, and is cancelled");
        attachment.report_lost(session, consumer, positions);
        if matches!(queue.location, QueueLocation::Shard(_)) {
            // The word may be an earlier leader's, and the consumer attached to the next by now.
            self.force_reattach(session, consumer);
        }
        session.handle_consumer_timeout(consumer, timeout_ms, self);
    }

    pub(crate) fn handle_cancelled(&mut self, session: &mut Session, consumer: u32) {
        self.attachments.remove(&consumer);
        session.cancel_consumer(consumer, self);
    }

    /// Whether the client takes what it is sent. While it does not, its consumers get no credit:
    /// what waits for it stays within their windows.
    pub(crate) fn set_reading(&mut self, is_reading: bool) {
        if !is_reading {
            self.withheld.get_or_insert_default();
        } else if let Some(due) = self.withheld.take() {
            for (consumer, bytes) in due {
                self.consumer_call(consumer, ControlAction::Credit(bytes));
            }
        }
    }

    pub(super) fn consumer_call(&mut self, consumer: u32, call: ControlAction) {
        let Some(attachment) = self.attachments.get(&consumer) else {
            return;
        };
        let queue = attachment.queue.id;
        let address = match attachment.shard() {
            Some(shard) => self.node.worker_for_shard(shard),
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
        // If the owner is lost, the consumer is attached anew.
        let _ = self
            .node
            .send_to_worker(address, ToQueueLeader::Consumer(call));
    }

    /// The connection is over.
    pub(crate) fn on_disconnect(&mut self) {
        self.finish_commits();
        self.flush();
        self.send_held_back_purges();
        if self.release_usage() {
            self.node.access().usage_changed();
        }
        self.publisher.notify_session_end();
        if self.exclusive {
            self.node
                .clone()
                .delete_exclusive(self.id, self.proposals.clone());
        }
    }
}

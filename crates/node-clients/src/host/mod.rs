//! The session host: the node's side of a session that publishes to queues and consumes from them,
//! for any protocol. It calls the session only through [`warren_session_host::QueueSession`].
//!
//! The session calls [`warren_session_host::Host`] while it processes input. Publishes and settlements are
//! batched, and [`SessionHost::flush`] sends them at the end of the iteration or before a request, so
//! that a queue leader sees everything in order. After a leader change, consumers of replicated
//! queues are reattached with their unacked messages. An adapter runs the steps in [`iteration`].
//!
//! Memory is bounded by the flow control windows, and counts towards the memory alarm. A consumer
//! gets an additional window only when its shard's leader changes.

mod admission;
mod attachment;
mod calls;
mod client_id;
mod consumer_memory;
mod consumers;
mod credit;
mod direct_replies;
mod events;
mod failover;
mod fences;
mod iteration;
mod link_consumers;
mod link_credit;
mod log;
mod ordered;
mod permissions;
mod proposals;
mod publish;
mod receipts;
mod requests;
mod reservations;
mod retries;
mod stores;
mod streams;
mod transactions;
mod wait;
mod watches;
mod written;

use super::ConnectionHandles;
use super::events::ConnectionEvents;
use super::identity::ClientIdentity;
use super::lease::LeaseWatch;
use super::registry::ListedObjects;
use super::topology::exclusives::InFlightCounter;
use super::unread::UnreadAccount;
use attachment::Attachment;
use bytes::Bytes;
use fences::PendingFence;
use hashbrown::HashMap;
use log::ClientLog;
use retries::Retries;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use transactions::Transactions;
use warren_model::{NodeId, QueueId, QueueRef, SessionId, ShardId};
use warren_node_core::cluster::directory::assignment::WorkerAddress;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::wire::QueueRequestKind;
use warren_node_core::publish::Publisher;
use warren_node_core::publish::quotas::Throttle;
use warren_node_core::publish::replies::ReplyAddress;

/// Delay between attempts to reach a queue leader that was lost or has moved.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A message fetched from a quorum queue by a get in no-ack mode, waiting for its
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
    is_last: bool,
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
    /// Completes a no-ack get from a replicated queue, whose message the session settles.
    SettleGet,
    /// Completes the deletion of the queue `name`. `messages` is the length that the leader
    /// reported when it began, kept in case the leader is lost before its final response.
    Delete {
        name: String,
        messages: u64,
    },
    /// Completes the reattachment of a consumer whose leader was lost.
    Reattached(u32),
    /// Completes the session's ordered publishes.
    Routed,
}

/// Marks the ids of internal requests, for which no channel is waiting.
const INTERNAL_REQUEST: u64 = 1 << 63;

/// The node-side state of one session that uses queues.
pub struct SessionHost {
    handles: Arc<ConnectionHandles>,
    id: SessionId,
    inbox: mpsc::UnboundedSender<InboxMessage>,
    pub(super) identity: ClientIdentity,
    lease: LeaseWatch,
    /// Start of the current iteration, in milliseconds since the node started.
    now_ms: u64,
    wait: wait::PublishWait,
    /// Whether the client has introduced itself as a Warren link. Any client can, which only slows its
    /// own deliveries; see [`credit`].
    pub(super) credit_awaits_acks: bool,
    /// The node whose in-memory queue a trusted link empties into this session.
    pub(super) drained_node: Arc<OnceLock<NodeId>>,
    pub(super) publisher: Publisher,
    /// Set if the client is a shovel or federation link of this node.
    pub(super) link_routing: Option<warren_links::LocalRouting>,
    /// The source, if the client is a shovel from one queue to another in its virtual host.
    pub(super) moves_from: Option<String>,
    vhost_block: admission::VhostBlock,
    pub(super) throttle: Throttle,
    transactions: Transactions,
    ordered: ordered::OrderedPublishes,
    /// Direct reply-to addresses, keyed by consumer.
    reply_addresses: BTreeMap<u32, ReplyAddress>,
    pub(super) unread: UnreadAccount,
    /// Gets and reads of retained messages that wait for a reservation or for the client to read. They do
    /// not time out meanwhile.
    waiting_gets: BTreeMap<u64, PendingQueueRequest>,
    /// Gets that await their settlement, keyed by request id.
    pending_gets: BTreeMap<u64, PendingGet>,
    /// Requests that await the commit of settlements, keyed by receipt.
    awaited_receipts: BTreeMap<u64, receipts::AwaitedReceipts>,
    attachments: HashMap<u32, Attachment>,
    /// The link consumers whose grants have yet to be sent.
    changed_links: BTreeSet<u32>,
    watches: BTreeMap<QueueId, watches::QueueWatch>,
    streams: streams::StreamConsumers,
    pending: BTreeMap<u64, PendingQueueRequest>,
    /// Pending requests that are held back until the given batch has an outcome, because their
    /// response must reflect the publishes in it.
    held_back: BTreeMap<u64, (ShardId, u64)>,
    /// Id of the fence that closes the connection, while it waits for unfinished work.
    closing_fence: Option<u64>,
    fences: Vec<PendingFence>,
    last_internal_request: u64,
    /// The command that must follow the session's end, if it has exclusive queues or a client id.
    end_command: Option<warren_model::Command>,
    unsent_proposals: proposals::UnsentProposals,
    /// Counts in-flight proposals.
    proposals: Arc<InFlightCounter>,
    /// Credit withheld from each consumer while the client is not reading.
    withheld: Option<BTreeMap<u32, u32>>,
    log: ClientLog,
    events: ConnectionEvents,
    listed: ListedObjects,
}

impl SessionHost {
    pub(super) fn new(identity: ClientIdentity) -> Self {
        let (handles, id) = (identity.handles.clone(), identity.id);
        Self {
            publisher: Publisher::new(handles.publish.clone(), id),
            throttle: Throttle::new(handles.publish.quotas.clone()),
            lease: LeaseWatch::new(handles.cluster.clone()),
            events: ConnectionEvents::new(handles.clone(), id),
            listed: ListedObjects::new(&handles.registry, id.number),
            unread: UnreadAccount::new(handles.clone(), id.number, identity.inbox.clone()),
            handles,
            id,
            inbox: identity.inbox.clone(),
            identity,
            now_ms: 0,
            wait: wait::PublishWait::default(),
            credit_awaits_acks: false,
            drained_node: Arc::default(),
            link_routing: None,
            moves_from: None,
            vhost_block: admission::VhostBlock::default(),
            transactions: Transactions::default(),
            ordered: Default::default(),
            reply_addresses: BTreeMap::new(),
            waiting_gets: BTreeMap::new(),
            pending_gets: BTreeMap::new(),
            awaited_receipts: BTreeMap::new(),
            attachments: HashMap::new(),
            changed_links: BTreeSet::new(),
            watches: BTreeMap::new(),
            streams: Default::default(),
            pending: BTreeMap::new(),
            held_back: BTreeMap::new(),
            closing_fence: None,
            fences: Vec::new(),
            last_internal_request: INTERNAL_REQUEST,
            end_command: None,
            unsent_proposals: proposals::UnsentProposals::default(),
            proposals: Arc::default(),
            withheld: None,
            log: ClientLog::default(),
        }
    }
}

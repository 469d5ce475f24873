//! Messages between sessions (client connections) and queue leaders, within a node and between
//! nodes. Sessions send `ToQueueLeader` and receive `ToSession`.
//!
//! Between nodes these types travel as rkyv archives, which earlier releases read by layout. A
//! struct must therefore never gain a field. A new variant must come last, must be no larger than
//! the largest existing one (box it otherwise), and may be sent only once the cluster has reached
//! its feature level. The golden tests check the layouts.

// rkyv's derive generates public archived types that cannot be documented.
#![allow(missing_docs)]

pub mod link;
pub mod matcher;
pub mod search;
pub mod store;
pub mod survey;

use crate::load::{LoadRequest, LoadResponse};
use crate::stats::GroupStats;
use crate::stream::{StreamRequest, StreamResponse};
use crate::types::delivery_state::DeathReason;
use bytes::Bytes;
use link::{LinkNotice, LinkRequest};
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize};
use search::{SearchRequest, SearchStep};
use store::{OrderedPage, RoutingProgress, RoutingQuery, StorePage, StoreRead};
use survey::{Survey, SurveyRequest};
use warren_model::{
    ConsumerId, ConsumerOptions, Credit, QueueId, SessionId, Settlement, ShardId, Subscription,
    mutant,
};

/// A message from a session to the queue worker that leads a queue. Messages from one session to
/// one worker arrive in order.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub enum ToQueueLeader {
    Publish(PublishBatch),
    Shard(ShardBatch),
    Settle(SettlementBatch),
    Consumer(ConsumerControl),
    Request(QueueRequest),
    /// The session has ended.
    SessionGone(SessionId),
    /// Replaces `Publish` between nodes.
    Retained(Box<RetainedBatch>),
    /// Replaces `Shard` if no client awaits the batch's commit. Requires feature level 12.
    Unawaited(Box<UnawaitedBatch>),
}

impl ToQueueLeader {
    /// Returns the sending session.
    pub fn session(&self) -> SessionId {
        match self {
            Self::Publish(PublishBatch { session, .. })
            | Self::Shard(ShardBatch { session, .. })
            | Self::Settle(SettlementBatch { session, .. })
            | Self::Request(QueueRequest { session, .. })
            | Self::SessionGone(session) => *session,
            Self::Consumer(control) => control.consumer.session,
            Self::Retained(retained) => retained.batch.session,
            Self::Unawaited(unawaited) => unawaited.batch.session,
        }
    }

    /// Returns the most recently created queue that the message refers to. The receiver's routing
    /// table must have caught up with it before the message is handled.
    pub fn newest_queue(&self) -> Option<QueueId> {
        let of_items = |items: &[PublishItem]| items.iter().map(|item| item.queue).max();
        let of_shard_batch = |batch: &ShardBatch| {
            of_items(&batch.items).max(batch.settled.iter().map(|s| s.queue).max())
        };
        match self {
            Self::Publish(batch) => of_items(&batch.items),
            Self::Retained(retained) => of_items(&retained.batch.items),
            Self::Shard(batch) => of_shard_batch(batch),
            Self::Unawaited(unawaited) => of_shard_batch(&unawaited.batch),
            Self::Request(request) => Some(request.queue),
            Self::Consumer(control) => Some(control.queue),
            Self::Settle(_) | Self::SessionGone(_) => None,
        }
    }
}

/// A session's publishes to the unreplicated queues of one queue worker.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct PublishBatch {
    pub session: SessionId,
    /// The batch's number within the session, echoed in [`ToSession::Published`].
    pub number: u64,
    pub items: Vec<PublishItem>,
    /// The message records that the items point into.
    #[rkyv(with = Skip)]
    pub block: Bytes,
}

/// A batch that the session's node resends over each new peer connection until it has an outcome. That
/// node numbers it, because it may outlive its session.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct RetainedBatch {
    /// A random id of the sending process, whose numbers start again after a restart.
    pub process: u64,
    pub slot: u8,
    /// Sequence number among that process's batches for the worker slot.
    pub number: u64,
    /// No batch with a lower number will be resent.
    pub completed_below: u64,
    pub batch: PublishBatch,
}

/// A session's publishes and settlements for queues of one shard.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct ShardBatch {
    pub shard: ShardId,
    pub session: SessionId,
    /// Sequence number among the session's batches for this shard. It starts at 1 and has no gaps,
    /// so a leader can detect duplicate and missing batches.
    pub number: u64,
    pub items: Vec<PublishItem>,
    pub settled: Vec<SettlementItem>,
    /// The message records that the items point into.
    #[rkyv(with = Skip)]
    pub block: Bytes,
}

impl ShardBatch {
    /// Whether the leader logs the batch without delay, together with all earlier changes. A session
    /// sends an empty batch for just that effect. An [`UnawaitedBatch`] may wait briefly all the same.
    pub fn is_urgent(&self) -> bool {
        !self.items.is_empty()
            || self.settled.is_empty()
            || self
                .settled
                .iter()
                .any(|item| item.settlement == Settlement::AutoAckGet)
    }
}

/// A batch of publishes without confirms. Classic queues may deliver them before their commit.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct UnawaitedBatch {
    /// The term of the leader to which the batch was first sent. No other leader delivers it early.
    pub first_term: u64,
    pub batch: ShardBatch,
}

/// One publish to one queue: the location of its record in the batch's block.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct PublishItem {
    pub queue: QueueId,
    pub offset: u32,
    pub len: u32,
}

/// A session's settlements for the unreplicated queues of one queue worker.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct SettlementBatch {
    pub session: SessionId,
    pub items: Vec<SettlementItem>,
}

/// The settlement of one delivered message.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct SettlementItem {
    pub queue: QueueId,
    pub consumer: u32,
    pub position: u64,
    pub settlement: Settlement,
}

/// A flow-control or release message for one consumer. It has no response.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct ConsumerControl {
    pub consumer: ConsumerId,
    pub queue: QueueId,
    pub action: ControlAction,
}

/// The action of a [`ConsumerControl`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum ControlAction {
    /// Returns this many bytes to the consumer's credit window.
    Credit(u32),
    /// Grants this many permits under a channel-wide prefetch limit.
    GrantPermits(u32),
    /// Sets whether each delivery needs a prefetch permit.
    SetNeedsPermits(bool),
    /// Removes the consumer and requeues its unacked messages, because its channel has closed.
    Release,
    /// Like `Release`, but the deliveries do not count as failed.
    Detach,
    /// Answers [`ToSession::Reserve`]: there is memory for this many bytes, which may exceed the request.
    Reserved(u32),
    /// Answers [`ToSession::Reserve`]: `Reserved` follows later, so other consumers should be asked.
    ReservationDelayed,
}

/// A request to a queue's leader, which replies with [`ToSession::Response`] and the same `id`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct QueueRequest {
    pub session: SessionId,
    pub id: u64,
    pub queue: QueueId,
    pub kind: QueueRequestKind,
}

/// The operation of a [`QueueRequest`].
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum QueueRequestKind {
    Count,
    Consume {
        consumer: u32,
        subscription: Subscription,
        tag: Vec<u8>,
    },
    /// Reattaches a consumer after a leader change or a link failure, and lists its unacked
    /// messages. Without a subscription it reattaches a getter, the pseudo-consumer for a channel's
    /// gets.
    Reattach {
        consumer: u32,
        subscription: Option<Subscription>,
        unacked: Vec<u64>,
    },
    Cancel {
        consumer: u32,
    },
    Get {
        consumer: u32,
        no_ack: bool,
    },
    Purge,
    /// Deletes the queue. The leader checks the conditions and completes the deletion even if the
    /// session ends meanwhile. No publish is accepted between the check and the deletion.
    Delete {
        if_unused: bool,
        if_empty: bool,
        /// The requesting user, recorded in the audit log together with `peer`.
        user: String,
        /// The client's protocol, a space and its address. 1.1.0 may send only the address.
        peer: String,
    },
    /// Completes once all earlier messages of the session have been processed and the deletions
    /// they triggered have finished. It addresses no particular queue.
    Fence,
    /// Sets the options of the consumer that the session attaches next. It has no response.
    ConsumerOptions {
        consumer: u32,
        options: ConsumerOptions,
    },
    /// An administrative operation.
    Admin(Box<QueueOperation>),
    /// Follows [`QueueRequestKind::Reattach`] and reports how long each message has been unacked.
    /// It has no response.
    UnackedAges {
        consumer: u32,
        ages: Vec<UnackedAge>,
    },
    /// Sets the initial credit of the consumer that the session attaches next, instead of
    /// [`Credit::WINDOW`], or the memory that is reserved for a getter's next get. It has no response.
    InitialCredit {
        consumer: u32,
        credit: Credit,
    },
    /// An operation on a stream.
    Stream(Box<StreamRequest>),
    /// Attaches a link consumer or sets its credit.
    Link(Box<LinkRequest>),
    /// Like `Count`, but includes the uncommitted messages that will be ready, at least up to the
    /// session's `batch`. The response may be [`QueueResponse::NeedsCommit`].
    EarlyCount {
        batch: u64,
        /// Whether the client awaits a confirm from that batch.
        awaits_confirm: bool,
    },
    /// Like `Delete`, but only if the queue or stream has no consumer and no message in any state.
    /// Otherwise the response is [`QueueResponse::Counts`] of those.
    Prune {
        user: String,
        peer: String,
    },
    /// Like a `Get` with acknowledgement. The response may have further small messages, up to `count` in
    /// all. Sessions send it from [`warren_model::FeatureLevel::BATCHED_GETS`] on.
    GetMany {
        consumer: u32,
        count: u32,
    },
}

/// How long a delivered message has been unacked.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnackedAge {
    pub position: u64,
    pub unacked_ms: u64,
}

impl QueueRequestKind {
    /// Whether the request resets the queue's `x-expires` timer.
    pub fn resets_idle_timer(&self) -> bool {
        if mutant!(UsesForgotten) {
            return false;
        }
        // Unparking counts as use. Otherwise the queue could expire before a consumer has had a
        // chance to take the messages.
        if let QueueRequestKind::Admin(operation) = self {
            return matches!(
                **operation,
                QueueOperation::Unpark { .. } | QueueOperation::UnparkIfRoom { .. }
            );
        }
        matches!(
            self,
            QueueRequestKind::Count
                | QueueRequestKind::EarlyCount { .. }
                | QueueRequestKind::Get { .. }
                | QueueRequestKind::GetMany { .. }
                | QueueRequestKind::Consume { .. }
                | QueueRequestKind::Reattach {
                    subscription: Some(_),
                    ..
                }
        )
    }

    /// Returns the read of a store, if the request is one.
    pub fn store_read(&self) -> Option<&StoreRead> {
        if let QueueRequestKind::Admin(operation) = self
            && let QueueOperation::ReadStore(read) | QueueOperation::ReadInOrder(read) =
                &**operation
        {
            return Some(read);
        }
        None
    }

    /// Returns the getter, if the request is a get.
    #[inline]
    pub fn getter(&self) -> Option<u32> {
        if let QueueRequestKind::Get { consumer, .. } | QueueRequestKind::GetMany { consumer, .. } =
            self
        {
            return Some(*consumer);
        }
        None
    }

    /// Returns the consumer or getter that the request attaches to the queue.
    pub fn consumer(&self) -> Option<u32> {
        match self {
            QueueRequestKind::Consume { consumer, .. }
            | QueueRequestKind::Reattach { consumer, .. }
            | QueueRequestKind::Get { consumer, .. }
            | QueueRequestKind::GetMany { consumer, .. }
            | QueueRequestKind::InitialCredit { consumer, .. }
            | QueueRequestKind::ConsumerOptions { consumer, .. } => Some(*consumer),
            QueueRequestKind::Link(link) => Some(link.consumer),
            QueueRequestKind::Count
            | QueueRequestKind::EarlyCount { .. }
            | QueueRequestKind::Cancel { .. }
            | QueueRequestKind::Purge
            | QueueRequestKind::Delete { .. }
            | QueueRequestKind::Prune { .. }
            | QueueRequestKind::Fence
            | QueueRequestKind::UnackedAges { .. }
            | QueueRequestKind::Stream(_)
            | QueueRequestKind::Admin(_) => None,
        }
    }

    /// Returns the response for a queue that is no longer in the routing table.
    pub fn response_for_deleted_queue(&self) -> QueueResponse {
        match self {
            QueueRequestKind::Cancel { .. }
            | QueueRequestKind::Fence
            | QueueRequestKind::ConsumerOptions { .. }
            | QueueRequestKind::InitialCredit { .. }
            | QueueRequestKind::UnackedAges { .. } => QueueResponse::Done,
            // Other nodes may still route to the queue, so the session must go through the metadata
            // log.
            QueueRequestKind::Delete { .. } | QueueRequestKind::Prune { .. } => {
                QueueResponse::NotLeader
            }
            QueueRequestKind::Count
            | QueueRequestKind::EarlyCount { .. }
            | QueueRequestKind::Consume { .. }
            | QueueRequestKind::Reattach { .. }
            | QueueRequestKind::Get { .. }
            | QueueRequestKind::GetMany { .. }
            | QueueRequestKind::Purge
            | QueueRequestKind::Stream(_)
            | QueueRequestKind::Link(_)
            | QueueRequestKind::Admin(_) => {
                let warren_model::Refusal { code, text } = warren_model::Refusal::queue_deleted();
                QueueResponse::Refused { code, text }
            }
        }
    }

    /// Whether the response depends on the queue's consumers and their unacked messages.
    pub fn depends_on_consumers(&self, auto_delete: bool) -> bool {
        match self {
            QueueRequestKind::Count
            | QueueRequestKind::EarlyCount { .. }
            | QueueRequestKind::Consume { .. }
            | QueueRequestKind::Get { .. }
            | QueueRequestKind::GetMany { .. }
            | QueueRequestKind::Purge
            | QueueRequestKind::Prune { .. }
            | QueueRequestKind::Stream(_)
            | QueueRequestKind::Admin(_) => true,
            QueueRequestKind::Delete {
                if_unused,
                if_empty,
                ..
            } => *if_unused || *if_empty,
            QueueRequestKind::Cancel { .. } => auto_delete,
            QueueRequestKind::Reattach { .. }
            | QueueRequestKind::Fence
            | QueueRequestKind::ConsumerOptions { .. }
            | QueueRequestKind::InitialCredit { .. }
            | QueueRequestKind::Link(_)
            | QueueRequestKind::UnackedAges { .. } => false,
        }
    }

    /// Whether the request must not take effect after the requester has received a response and
    /// moved on. An unconditional deletion is harmless, because the queue is already gone by then.
    pub fn is_harmful_if_late(&self) -> bool {
        matches!(
            self,
            QueueRequestKind::Get { .. }
                | QueueRequestKind::GetMany { .. }
                | QueueRequestKind::Purge
                | QueueRequestKind::Delete {
                    if_unused: true,
                    ..
                }
                | QueueRequestKind::Delete { if_empty: true, .. }
                | QueueRequestKind::Prune { .. }
        )
    }

    /// Whether the request fails when no response arrives in time. Other requests, such as
    /// reattaching or cancelling, wait for as long as the queue exists.
    pub fn can_time_out(&self) -> bool {
        match self {
            QueueRequestKind::Count
            | QueueRequestKind::EarlyCount { .. }
            | QueueRequestKind::Get { .. }
            | QueueRequestKind::GetMany { .. }
            | QueueRequestKind::Purge
            | QueueRequestKind::Consume { .. }
            | QueueRequestKind::Delete { .. }
            | QueueRequestKind::Prune { .. }
            | QueueRequestKind::Stream(_)
            | QueueRequestKind::Admin(_) => true,
            QueueRequestKind::Reattach { .. }
            | QueueRequestKind::Cancel { .. }
            | QueueRequestKind::Fence
            | QueueRequestKind::ConsumerOptions { .. }
            | QueueRequestKind::InitialCredit { .. }
            | QueueRequestKind::Link(_)
            | QueueRequestKind::UnackedAges { .. } => false,
        }
    }
}

/// Marks an index in [`ToSession::Published`] as that of an item whose queue no longer exists.
pub const DELETED_QUEUE_FLAG: u32 = 1 << 31;

/// An event from a queue worker to a session.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub enum ToSession {
    Deliveries(Deliveries),
    /// A batch has been processed. `refused` lists the indexes of the items that were refused.
    /// The [ignored settlements](ShardBatch::ignored_settlements) follow.
    /// The items of deleted queues then appear again, with [`DELETED_QUEUE_FLAG`].
    Published {
        /// The shard whose batch sequence `number` belongs to, or `None` for unreplicated queues.
        shard: Option<ShardId>,
        number: u64,
        refused: Vec<u32>,
    },
    Response {
        id: u64,
        response: QueueResponse,
    },
    /// Messages are ready for a consumer that needs prefetch permits.
    RequestPermits {
        consumer: u32,
    },
    /// Returns unused prefetch permits to the channel.
    ReturnPermits {
        consumer: u32,
        unused: u32,
    },
    Cancelled {
        consumer: u32,
    },
    /// The consumer has become the queue's single active consumer, or is on standby.
    Activity {
        consumer: u32,
        active: bool,
    },
    /// The consumer timed out: it is cancelled and the messages at these positions are requeued.
    TimedOut {
        consumer: u32,
        positions: Vec<u64>,
        timeout_ms: u64,
    },
    /// An event for a link consumer.
    Link(Box<LinkNotice>),
    /// Requests memory for a large body. A size of 0 returns an unused reservation.
    Reserve {
        consumer: u32,
        bytes: u32,
    },
    /// The queue holds `count` messages for a consumer until the session answers with
    /// [`ControlAction::GrantPermits`], which it does even if it has none.
    Offer {
        consumer: u32,
        count: u32,
    },
    /// The shard is busy, but commits. Its leader holds the session's batches from `number` on, and
    /// repeats this every few seconds.
    Held {
        shard: ShardId,
        number: u64,
    },
}

#[derive(Archive, Serialize, Deserialize, Clone, Default, Debug)]
pub struct Deliveries {
    /// The Raft term of the sending shard leader, or 0 for unreplicated queues.
    pub term: u64,
    pub items: Vec<DeliveryItem>,
    /// The record blocks, indexed by each item's `block`.
    #[rkyv(with = Skip)]
    pub blocks: Vec<Bytes>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct DeliveryItem {
    pub position: u64,
    pub consumer: u32,
    pub block: u32,
    pub offset: u32,
    pub len: u32,
    pub redelivered: bool,
}

/// The response to a [`QueueRequest`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub enum QueueResponse {
    Done,
    Counts {
        messages: u64,
        consumers: u32,
    },
    /// The number of messages that the request affected.
    MessageCount(u64),
    Empty,
    GetOk {
        remaining: u64,
        deliveries: Deliveries,
    },
    Refused {
        code: u16,
        text: String,
    },
    /// This node does not serve the queue. The session must look up the queue leader again.
    NotLeader,
    /// The consumer is reattached, but its claims to the `lost` positions were rejected. The
    /// response is sent a second time if more claims are rejected later.
    Attached {
        lost: Vec<u64>,
    },
    /// Browsed messages, and the position that the queue's next message will get.
    Browsed {
        messages: Vec<BrowsedMessage>,
        next: u64,
    },
    /// The response to [`QueueRequestKind::Stream`].
    Stream(Box<StreamResponse>),
    /// The response to [`QueueOperation::Load`].
    Load(Box<LoadResponse>),
    /// The response to [`QueueOperation::Groups`].
    Groups(Box<BlockedGroups>),
    /// The response to [`QueueOperation::Progress`].
    Progress(Box<QueueProgress>),
    /// The response to [`QueueOperation::Survey`].
    Survey(Box<Survey>),
    /// The get or the read of a store must be repeated with this much memory.
    NeedsReservation(u32),
    /// The leader cannot predict the result of an `EarlyCount`. The session must send `Count` once its batch
    /// has an outcome.
    NeedsCommit,
    /// The response to [`QueueOperation::Search`].
    Searched(Box<SearchStep>),
    /// The response to [`QueueOperation::ReadStore`].
    Stored(Box<StorePage>),
    /// The response to [`QueueOperation::ReadInOrder`].
    StoredInOrder(Box<OrderedPage>),
    /// The response to [`RoutingQuery::Tickets`].
    Routing(Box<RoutingProgress>),
    /// The value of a [`RoutingQuery::Value`] is routed, and so are all values before this position.
    RoutedValues(u64),
    /// The response to [`QueueOperation::Unacked`], with the oldest delivery first.
    Unacked(Vec<UnackedDelivery>),
}

/// An administrative operation on a queue.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum QueueOperation {
    /// Pauses or resumes deliveries. Response: [`QueueResponse::Done`].
    Pause(bool),
    /// Copies up to `count` messages that follow the cursor `after` and precede the position
    /// `before`; fewer if they are large. Response: [`QueueResponse::Browsed`].
    Browse {
        set: MessageSet,
        after: Option<BrowseCursor>,
        before: u64,
        count: u32,
    },
    /// Removes those of the messages that are still in the set. Response:
    /// [`QueueResponse::MessageCount`].
    Remove {
        set: MessageSet,
        positions: Vec<u64>,
    },
    /// Makes parked messages ready again. Response: [`QueueResponse::MessageCount`].
    Unpark { positions: Vec<u64> },
    /// Copies the message with this routing key from a queue of last values. Response:
    /// [`QueueResponse::Browsed`].
    LastValue { routing_key: Vec<u8> },
    /// A step of a restore, which may include other queues of the shard. Response:
    /// [`QueueResponse::Load`].
    Load(Box<LoadRequest>),
    /// Lists up to `count` blocked message groups, and at most 100. Response:
    /// [`QueueResponse::Groups`].
    Groups { count: u32 },
    /// Reports how far the messages are finished. Response: [`QueueResponse::Progress`].
    Progress,
    /// Examines a queue or stream for a preview. Response: [`QueueResponse::Survey`].
    Survey(Box<SurveyRequest>),
    /// Like `Browse`, but copies only selected messages. Response: [`QueueResponse::Searched`].
    Search(Box<SearchRequest>),
    /// Like `Remove`, for messages that no other queue has received. They count as discarded.
    Delete {
        set: MessageSet,
        positions: Vec<u64>,
    },
    /// Like `Unpark`, but changes nothing and responds with [`QueueResponse::Empty`] if the queue would
    /// drop messages. The caller supplies the total size, which the leader could only estimate.
    UnparkIfRoom {
        positions: Vec<u64>,
        body_bytes: u64,
    },
    /// Reads a page of a store, once the writes that its leader has admitted are applied. Response:
    /// [`QueueResponse::Stored`].
    ReadStore(Box<StoreRead>),
    /// Like `ReadStore`. Response: [`QueueResponse::StoredInOrder`]. Requires feature level 12.
    ReadInOrder(Box<StoreRead>),
    /// Waits for a store's ordered publishes. Requires feature level 12.
    AwaitRouting(Box<RoutingQuery>),
    /// Lists up to `count` unacked messages, and at most [`UNACKED_LISTED_MAX`]. Response:
    /// [`QueueResponse::Unacked`]. Requires feature level 12.
    Unacked { count: u32 },
}

/// The most messages in a [`QueueResponse::Unacked`].
pub const UNACKED_LISTED_MAX: u32 = 1000;

/// A message that a client has received and not settled.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnackedDelivery {
    /// The consumer or getter that holds the message.
    pub consumer: ConsumerId,
    /// The time since the delivery.
    pub age_ms: u64,
    /// The number of this delivery: 1 plus the times that the message was requeued.
    pub delivery_count: u32,
    /// An estimate if an earlier leader delivered the message.
    pub body_bytes: u32,
}

/// The blocked message groups of a queue. It is empty for a queue without groups.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct BlockedGroups {
    pub stats: GroupStats,
    /// The groups with the most waiting messages, largest first.
    pub groups: Vec<BlockedGroup>,
}

/// A message group whose next message cannot be delivered.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct BlockedGroup {
    /// The first 255 bytes of the key.
    pub key: Vec<u8>,
    pub is_truncated: bool,
    pub reason: BlockReason,
    /// The consumer or getter of the oldest unacked message, until it settles that message.
    pub consumer: Option<ConsumerId>,
    /// The time since the unacked message was delivered, or since the delayed one arrived.
    pub age_ms: u64,
    /// The group's other messages, as far as the leader has scanned.
    pub waiting: u64,
}

/// Why a message group is blocked.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockReason {
    /// A message is unacked, or its settlement is not yet committed.
    Unacked,
    /// The first message is delayed.
    Delayed,
}

/// How far a queue's messages are finished.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueProgress {
    /// The lowest position of a ready, unacked or delayed message.
    pub first_unfinished: Option<u64>,
    /// The position that the next message will get.
    pub next: u64,
}

/// Selects the ready, parked or delayed messages of a queue.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageSet {
    Ready,
    Parked,
    Delayed,
}

/// A message's sort key within its [`MessageSet`], used to resume browsing.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BrowseCursor {
    pub rank: i16,
    pub due_ms: u64,
    pub position: u64,
}

/// A copy of a message, returned by [`QueueOperation::Browse`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct BrowsedMessage {
    pub cursor: BrowseCursor,
    pub redelivered: bool,
    /// How long the message has been ready or parked. For a delayed one, the time since it arrived.
    pub age_ms: u64,
    /// Why the message was parked, if it was.
    pub reason: Option<DeathReason>,
    pub record: Vec<u8>,
}

//! Calls between sessions and a queue's leader, on one node and between nodes.
//!
//! Between nodes these are rkyv archives, which nodes of earlier releases read by their layout. So
//! no struct gets another field, and a new variant comes last, is no larger than the largest there
//! is (else it is boxed), and is sent only from its level on. The golden tests hold them to that.

// rkyv's derive makes public archived twins that cannot be given docs.
#![allow(missing_docs)]

use crate::mark::DeathReason;
use bytes::Bytes;
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::{
    ConsumerId, ConsumerOptions, QueueId, SessionId, Settlement, ShardId, Subscription, planted,
};

/// From a session to a queue owner's lane. Everything a session sends to one lane arrives in order.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub enum ToQueueLeader {
    Publish(PublishBatch),
    Shard(ShardBatch),
    Settle(SettlementBatch),
    Consumer(ConsumerControl),
    Request(QueueRequest),
    /// The session is over.
    SessionGone(SessionId),
}

impl ToQueueLeader {
    /// The session that it comes from.
    pub fn session(&self) -> SessionId {
        match self {
            Self::Publish(PublishBatch { session, .. })
            | Self::Shard(ShardBatch { session, .. })
            | Self::Settle(SettlementBatch { session, .. })
            | Self::Request(QueueRequest { session, .. })
            | Self::SessionGone(session) => *session,
            Self::Consumer(control) => control.consumer.session,
        }
    }

    /// The newest of the queues that the routing table must know for it.
    pub fn newest_queue(&self) -> Option<QueueId> {
        let of_items = |items: &[PublishItem]| items.iter().map(|item| item.queue).max();
        match self {
            Self::Publish(batch) => of_items(&batch.items),
            Self::Shard(batch) => {
                of_items(&batch.items).max(batch.settled.iter().map(|s| s.queue).max())
            }
            Self::Request(request) => Some(request.queue),
            Self::Consumer(control) => Some(control.queue),
            Self::Settle(_) | Self::SessionGone(_) => None,
        }
    }
}

/// Publishes of one session for queues of one lane that are not replicated.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct PublishBatch {
    pub session: SessionId,
    /// Number of the batch within the session; its outcome names it.
    pub number: u64,
    pub items: Vec<PublishItem>,
    /// The records.
    #[rkyv(with = Skip)]
    pub block: Bytes,
}

/// A session's publishes and settlements for queues of one shard.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct ShardBatch {
    pub shard: ShardId,
    pub session: SessionId,
    /// Counts the session's batches for this shard, from 1 on, without gaps: so a leader knows what it has, and what it lacks.
    pub number: u64,
    pub items: Vec<PublishItem>,
    pub settled: Vec<SettlementItem>,
    /// The records.
    #[rkyv(with = Skip)]
    pub block: Bytes,
}

/// One message for one queue.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct PublishItem {
    pub queue: QueueId,
    pub offset: u32,
    pub len: u32,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct SettlementBatch {
    pub session: SessionId,
    pub items: Vec<SettlementItem>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct SettlementItem {
    pub queue: QueueId,
    pub consumer: u32,
    pub position: u64,
    pub settlement: Settlement,
}

/// Something about a consumer that needs no answer.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
pub struct ConsumerControl {
    pub consumer: ConsumerId,
    pub queue: QueueId,
    pub action: ControlAction,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum ControlAction {
    Credit(u32),
    GrantPermits(u32),
    SetNeedsPermits(bool),
    Release,
}

/// A request that is answered with [`ToSession::Response`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct QueueRequest {
    pub session: SessionId,
    pub id: u64,
    pub queue: QueueId,
    pub kind: QueueRequestKind,
}

#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum QueueRequestKind {
    Count,
    Consume {
        consumer: u32,
        subscription: Subscription,
        tag: Vec<u8>,
    },
    /// A consumer (or, without subscription, what stands for a channel's gets) that another leader or link has served comes back, with what it holds.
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
    /// The queue's owner checks the conditions and sees to the deletion, also when the session ends meanwhile. Nothing slips in before it is applied.
    Delete {
        if_unused: bool,
        if_empty: bool,
        /// The user who asks for it, and from where, for the audit log.
        user: String,
        peer: String,
    },
    /// Answered when all that the session sent before is dealt with, and the deletions that it led to are done. Of no queue.
    Fence,
    /// The terms of the consumer that the session asks for next. Nobody awaits its answer. From
    /// level 3 on.
    ConsumerOptions {
        consumer: u32,
        options: ConsumerOptions,
    },
    /// From level 3 on.
    Admin(Box<QueueOperation>),
    /// Follows [`Ask::Reattach`]. Nobody awaits its answer. From level 4 on.
    UnackedAges {
        consumer: u32,
        ages: Vec<UnackedAge>,
    },
}

/// The time for which a consumer has held a message.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnackedAge {
    pub position: u64,
    pub unacked_ms: u64,
}

impl QueueRequestKind {
    /// Whether it keeps a queue from expiring.
    pub fn resets_idle_timer(&self) -> bool {
        if planted!(UsesForgotten) {
            return false;
        }
        // Else a queue that stayed only for its parked messages would take them along.
        if let QueueRequestKind::Admin(operation) = self {
            return matches!(**operation, QueueOperation::Unpark { .. });
        }
        matches!(
            self,
            QueueRequestKind::Count
                | QueueRequestKind::Get { .. }
                | QueueRequestKind::Consume { .. }
                | QueueRequestKind::Reattach {
                    subscription: Some(_),
                    ..
                }
        )
    }

    /// The consumer or getter that it attaches to the queue.
    pub fn consumer(&self) -> Option<u32> {
        match self {
            QueueRequestKind::Consume { consumer, .. }
            | QueueRequestKind::Reattach { consumer, .. }
            | QueueRequestKind::Get { consumer, .. }
            | QueueRequestKind::ConsumerOptions { consumer, .. } => Some(*consumer),
            QueueRequestKind::Count
            | QueueRequestKind::Cancel { .. }
            | QueueRequestKind::Purge
            | QueueRequestKind::Delete { .. }
            | QueueRequestKind::Fence
            | QueueRequestKind::UnackedAges { .. }
            | QueueRequestKind::Admin(_) => None,
        }
    }

    /// The answer if its queue is not in the routing table any more.
    pub fn response_for_deleted_queue(&self) -> QueueResponse {
        match self {
            QueueRequestKind::Cancel { .. }
            | QueueRequestKind::Fence
            | QueueRequestKind::ConsumerOptions { .. }
            | QueueRequestKind::UnackedAges { .. } => QueueResponse::Done,
            // Other nodes may route to it yet: the session asks the log.
            QueueRequestKind::Delete { .. } => QueueResponse::NotLeader,
            QueueRequestKind::Count
            | QueueRequestKind::Consume { .. }
            | QueueRequestKind::Reattach { .. }
            | QueueRequestKind::Get { .. }
            | QueueRequestKind::Purge
            | QueueRequestKind::Admin(_) => {
                let warren_model::Refusal { code, text } = warren_model::Refusal::queue_deleted();
                QueueResponse::Refused { code, text }
            }
        }
    }

    /// Whether the answer depends on who consumes from the queue and holds its messages.
    pub fn depends_on_consumers(&self, auto_delete: bool) -> bool {
        match self {
            QueueRequestKind::Count
            | QueueRequestKind::Consume { .. }
            | QueueRequestKind::Get { .. }
            | QueueRequestKind::Purge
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
            | QueueRequestKind::UnackedAges { .. } => false,
        }
    }

    /// Whether it must not take effect after its requester has had an answer and gone on. A
    /// deletion without conditions has left nothing to delete by then.
    pub fn is_harmful_if_late(&self) -> bool {
        matches!(
            self,
            QueueRequestKind::Get { .. }
                | QueueRequestKind::Purge
                | QueueRequestKind::Delete {
                    if_unused: true,
                    ..
                }
                | QueueRequestKind::Delete { if_empty: true, .. }
        )
    }

    /// Whether the requester is told so when nobody answers in time. A session that comes back or
    /// ends something waits for as long as the queue is there.
    pub fn can_time_out(&self) -> bool {
        match self {
            QueueRequestKind::Count
            | QueueRequestKind::Get { .. }
            | QueueRequestKind::Purge
            | QueueRequestKind::Consume { .. }
            | QueueRequestKind::Delete { .. }
            | QueueRequestKind::Admin(_) => true,
            QueueRequestKind::Reattach { .. }
            | QueueRequestKind::Cancel { .. }
            | QueueRequestKind::Fence
            | QueueRequestKind::ConsumerOptions { .. }
            | QueueRequestKind::UnackedAges { .. } => false,
        }
    }
}

/// From a lane to a session.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub enum ToSession {
    Deliveries(Deliveries),
    /// A batch is dealt with; the numbered items were refused.
    Published {
        /// Of the batches for this shard; `None`: of those for lanes.
        shard: Option<ShardId>,
        number: u64,
        refused: Vec<u32>,
    },
    Response {
        id: u64,
        response: QueueResponse,
    },
    /// A consumer that needs leave has messages.
    RequestPermits {
        consumer: u32,
    },
    ReturnPermits {
        consumer: u32,
        unused: u32,
    },
    Cancelled {
        consumer: u32,
    },
    /// A consumer is its queue's single active one, or waits to be. From level 3 on.
    Activity {
        consumer: u32,
        active: bool,
    },
    /// A consumer is cancelled, and does not hold these positions any more. From level 3 on.
    TimedOut {
        consumer: u32,
        positions: Vec<u64>,
        timeout_ms: u64,
    },
}

#[derive(Archive, Serialize, Deserialize, Clone, Default, Debug)]
pub struct Deliveries {
    /// Term in which the shard's leader sends them; 0 from queues that are not replicated.
    pub term: u64,
    pub items: Vec<DeliveryItem>,
    /// The blocks that the items' block numbers stand for.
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

#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub enum QueueResponse {
    Done,
    Counts {
        messages: u64,
        consumers: u32,
    },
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
    /// The queue is not with this node (any more): resolve its owner anew.
    NotLeader,
    /// A consumer is attached again, and does not hold these positions, though it says so. It comes
    /// a second time if the consumer has claimed more in vain; earlier releases pass that over.
    Attached {
        lost: Vec<u64>,
    },
    /// Messages, and the position that the queue's next one will get. From level 3 on.
    Browsed {
        messages: Vec<BrowsedMessage>,
        next: u64,
    },
}

/// An operator's request to a queue. From level 3 on.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum QueueOperation {
    /// Deliveries wait, or go on. Answer: [`Answer::Done`].
    Pause(bool),
    /// Copies of messages `before` a position, fewer than `count` if they are large.
    /// Answer: [`Answer::Browsed`].
    Browse {
        set: MessageSet,
        after: Option<BrowseCursor>,
        before: u64,
        count: u32,
    },
    /// Messages go, as far as they are still on the shelf. Answer: [`Answer::MessageCount`].
    Remove {
        set: MessageSet,
        positions: Vec<u64>,
    },
    /// Parked messages become ready. Answer: [`Answer::MessageCount`].
    Unpark { positions: Vec<u64> },
}

/// The messages of a queue that an operator means.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageSet {
    Ready,
    Parked,
}

/// A message's place in the order of its shelf.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BrowseCursor {
    pub rank: i16,
    pub due_ms: u64,
    pub position: u64,
}

/// A message that a look has found.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct BrowsedMessage {
    pub cursor: BrowseCursor,
    pub redelivered: bool,
    /// How long it has been on its shelf.
    pub age_ms: u64,
    /// Why it is parked, if it is.
    pub reason: Option<DeathReason>,
    pub record: Vec<u8>,
}

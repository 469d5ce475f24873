//! The messages between a *link consumer* and its queue leader. The layout rules of
//! [`crate::protocol`] apply.
//!
//! A link consumer receives only up to a limit that its session sets. The limit is a count of the
//! deliveries in one *generation*, so repeating it is harmless. Each request to attach begins a
//! generation, whose first event is [`LinkEvent::Attached`]. The session drops all deliveries between
//! its request and that event, and the leader requeues them. Both therefore count the same ones.

use crate::codec::{ByteReader, put_u32, put_u64};
use crate::protocol::{QueueRequestKind, ShardBatch};
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::consumer::Modification;
use warren_model::{Settlement, Subscription};

/// Sets a link consumer's credit. It has a response only if it also attaches the consumer.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct LinkRequest {
    pub consumer: u32,
    pub grant: LinkGrant,
    pub attach: Option<LinkAttach>,
}

/// The equivalent of [`QueueRequestKind::Consume`] or, with `unacked`, of
/// [`QueueRequestKind::Reattach`]. As a separate request, it could take effect without its grant.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct LinkAttach {
    pub subscription: Subscription,
    pub unacked: Option<Vec<u64>>,
}

/// The session's flow state of a link.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkGrant {
    pub generation: u64,
    /// Increases whenever the client sets `limit` and `drain`.
    pub sequence: u64,
    /// The total number of deliveries that this generation may have.
    pub limit: u64,
    /// Whether the next report waits for the ready messages, and then ends the credit.
    pub drain: bool,
    /// Requests one [`LinkEvent::Report`]. A later grant cannot withdraw the request.
    pub wants_report: bool,
    /// The number of [`LinkEvent::TimedOut`] that the session has received in this generation.
    pub timeouts: u64,
    /// Whether the client has yet to settle deliveries that have timed out.
    pub is_suspended: bool,
}

/// An event for one generation of a link consumer. It is in order with the deliveries.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct LinkNotice {
    pub consumer: u32,
    pub generation: u64,
    pub event: LinkEvent,
}

#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum LinkEvent {
    /// The generation begins. The response to the request follows.
    Attached,
    /// The grant with this `sequence` has taken effect, and `available` messages are ready.
    Report { sequence: u64, available: u64 },
    /// The consumer has become the single active consumer, or is on standby.
    Activity { is_active: bool, is_quorum: bool },
    /// These messages were requeued, and the consumer is suspended.
    TimedOut {
        positions: Vec<u64>,
        timeout_ms: u64,
    },
    /// A settlement took effect, but some annotations were over a limit. It is sent once.
    AnnotationsDropped,
}

impl LinkGrant {
    /// Applies a later grant, unless it belongs to another generation.
    pub(crate) fn update(&mut self, later: Self) {
        if later.generation == self.generation {
            // A repeated limit must not restore the credit that a drain has ended.
            let is_new = later.sequence > self.sequence;
            *self = Self {
                limit: if is_new { later.limit } else { self.limit },
                wants_report: self.wants_report || later.wants_report,
                ..later
            };
        }
    }
}

impl LinkAttach {
    /// Converts a request that subscribes a consumer. Returns `None` for any other.
    pub fn from_request(kind: &QueueRequestKind) -> Option<Self> {
        let (subscription, unacked) = if let QueueRequestKind::Consume { subscription, .. } = kind {
            (*subscription, None)
        } else if let QueueRequestKind::Reattach {
            subscription,
            unacked,
            ..
        } = kind
        {
            ((*subscription)?, Some(unacked.clone()))
        } else {
            return None;
        };
        Some(Self {
            subscription,
            unacked,
        })
    }

    pub(crate) fn into_request(self, consumer: u32) -> QueueRequestKind {
        match self.unacked {
            None => QueueRequestKind::Consume {
                consumer,
                subscription: self.subscription,
                tag: Vec::new(),
            },
            Some(unacked) => QueueRequestKind::Reattach {
                consumer,
                subscription: Some(self.subscription),
                unacked,
            },
        }
    }
}

impl ShardBatch {
    /// Returns the index of settlement `n` in the batch's outcome, which counts the publishes first.
    pub(crate) fn settlement_index(&self, n: usize) -> u32 {
        (self.items.len() + n) as u32
    }

    /// Returns the consumer and the position of each settlement in the outcome `refused`. These had
    /// no effect, because their queues had taken the messages back.
    pub fn ignored_settlements(&self, refused: &[u32]) -> impl Iterator<Item = (u32, u64)> {
        refused.iter().filter_map(|&index| {
            let n = (index as usize).checked_sub(self.items.len())?;
            let item = self.settled.get(n)?;
            let position = match item.settlement == Settlement::Modify {
                true => decode_modification(&self.block, item.position)?.0,
                false => item.position,
            };
            Some((item.consumer, position))
        })
    }
}

/// Appends the details of a [`Settlement::Modify`] to a shard batch's block:
/// `position (8) failed (1) undeliverable (1) due time or 0 (8) length (4) annotations`.
pub fn encode_modification(position: u64, modification: &Modification<'_>, block: &mut Vec<u8>) {
    put_u64(block, position);
    block.extend([modification.failed, modification.undeliverable].map(u8::from));
    put_u64(block, modification.due_ms.unwrap_or(0));
    put_u32(block, modification.annotations.len() as u32);
    block.extend_from_slice(modification.annotations);
}

/// Returns the position and the modification at `offset`, or `None` if they are malformed.
pub(crate) fn decode_modification(block: &[u8], offset: u64) -> Option<(u64, Modification<'_>)> {
    let mut read = ByteReader(block.get(usize::try_from(offset).ok()?..)?);
    let (position, failed, undeliverable) = (read.u64()?, read.flag()?, read.flag()?);
    let (due_ms, len) = (read.u64()?, read.u32()?);
    let modification = Modification {
        failed,
        undeliverable,
        annotations: read.0.get(..len as usize)?,
        due_ms: (due_ms > 0).then_some(due_ms),
    };
    Some((position, modification))
}

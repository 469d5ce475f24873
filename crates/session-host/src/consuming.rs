//! Consumers and their deliveries, in both directions: a session calls [`Consuming`], and its host
//! calls [`ConsumerSession`].
//!
//! A consumer is identified by a number that is unique within its session. *Credit* is a window in
//! bytes per consumer. *Prefetch permits* implement a limit that consumers of several queues share.

use crate::{CancelCause, DeliveryHistory, Host, LinkFlow, LinkReport, Modification};
use std::collections::BTreeMap;
use warren_model::message::Message;
use warren_model::{QueueId, Refusal, Settlement};

/// Queue positions use this many bits. In a delivery's position, the host uses the bits above.
pub const POSITION_BITS: u32 = 48;

/// Returns the part of a delivery's position that is the same whenever the message is delivered.
#[inline]
pub fn queue_position(position: u64) -> u64 {
    position & ((1 << POSITION_BITS) - 1)
}

/// Connects a session's consumers to their queues. [`crate::HostRequest::Consume`] starts one.
pub trait Consuming {
    /// Settles the message at `position` that was delivered to `consumer`.
    fn settle(&mut self, consumer: u32, position: u64, settlement: Settlement);
    /// Allows the queue leader to send `bytes` more bytes to the consumer.
    fn credit(&mut self, consumer: u32, bytes: u32);
    /// Returns how many deliveries of `bytes` each a consumer may leave unacknowledged before its
    /// credit waits for a settlement. The result is at least 1.
    fn unacked_max(&self, bytes: usize) -> u32;
    /// Grants the consumer `count` permits under the channel-wide prefetch limit.
    fn grant(&mut self, consumer: u32, count: u32);
    /// Sets whether deliveries to the consumer require prefetch permits.
    fn set_needs_permits(&mut self, consumer: u32, needs_permits: bool);
    /// Removes a consumer whose channel has closed, and requeues its unacked messages.
    fn release(&mut self, consumer: u32);
    /// Discards the state of a cancelled consumer that has no unacked messages. Its number is never
    /// reused.
    fn forget(&mut self, consumer: u32);
    /// Replaces a link consumer's credit, which then survives changes of the queue's leader. After
    /// a reduction, the deliveries in flight still arrive.
    ///
    /// A drain or an echo is answered through [`ConsumerSession::report_link`]. If further calls
    /// precede the answer, there is one report, and the last call decides whether it ends a drain.
    fn set_link_credit(&mut self, consumer: u32, flow: LinkFlow);
    /// Like [`Self::settle`], for a link consumer that returns or rejects a message.
    fn modify(&mut self, consumer: u32, position: u64, modification: &Modification<'_>);
    /// Reports that a modification lacks some of the client's annotations.
    fn annotations_dropped(&mut self, _consumer: u32) {}
    /// Like [`Self::release`], but the link's unacked deliveries do not count as failed.
    fn detach_link(&mut self, consumer: u32);
    /// Resumes deliveries after [`ConsumerSession::handle_link_timeout`].
    fn resume_link(&mut self, consumer: u32);
    /// Requests one call of [`ConsumerSession::handle_queue_deleted`] once the queue is gone.
    fn watch_queue(&mut self, queue: QueueId);
    /// Undoes one call of [`Self::watch_queue`].
    fn unwatch_queue(&mut self, queue: QueueId);
    /// Creates a direct reply-to address, which exists until the consumer is cancelled or released.
    fn open_reply_address(&mut self, consumer: u32) -> String;
    /// Returns the queues of all consumers, for [`crate::Identity::update_secret`].
    fn consumed_queues(&self) -> Vec<QueueId>;
    /// Applies the permissions of a renewed identity. Returns the consumers whose queues the user
    /// may no longer read, or 530 if the user has lost access to the virtual host.
    fn review_access(&mut self) -> Result<Vec<u32>, Refusal>;
    /// Notifies the host that a queue has accepted a consumer.
    fn consumer_started(&mut self, _consumer: &ConsumerStatus<'_>) {}
    /// Notifies the host that the client or the server has cancelled a consumer.
    fn consumer_cancelled(&mut self, _consumer: u32) {}
    /// Notifies the host of a message that is written for a consumer or a get.
    fn delivered(&mut self, _consumer: u32, _channel: u16, _redelivered: bool, _: &Message<'_>) {}
}

/// A session that has consumers. It keeps their unacked messages, which survive a change of a
/// queue's leader. The defaults suit a protocol without gets, direct replies, permits or links.
pub trait ConsumerSession {
    /// Writes a delivery to a consumer. Returns false and drops the delivery if the consumer or its
    /// channel is gone; the queue leader requeues the message when it processes the close.
    fn deliver(&mut self, delivery: &ConsumerDelivery<'_>, host: &mut impl Host) -> bool;
    /// Returns whether the session can take another delivery for a stream's consumer, which has no
    /// byte credit.
    fn has_room(&self, _consumer: u32) -> bool {
        true
    }
    /// Writes the message that a [`crate::HostRequest::Get`] returned, and completes that request.
    fn deliver_get(&mut self, _channel: u16, _id: u64, _: &GetDelivery<'_>, _: &mut impl Host) {}
    /// Writes a message to a direct reply-to consumer, whose address is the routing key. Returns false
    /// if the message is dropped, because the consumer is gone or cannot take it.
    fn deliver_reply(&mut self, _consumer: u32, _: &Message<'_>) -> bool {
        false
    }
    /// Calls `each` with the consumer, position and delivery time of every unacked message. The
    /// host reports these to a queue's new leader, which has no record of them.
    fn for_each_unacked(&self, each: impl FnMut(u32, u64, u64));
    /// Marks deliveries that the queue leader no longer attributes to `consumer`, because they went
    /// to other consumers while the peer link was down. The client may still settle them, which has
    /// no effect.
    fn mark_deliveries_lost(&mut self, consumer: u32, positions: &[u64]);
    /// Reports the consumers and positions of settlements that had no effect, because their queues
    /// had taken the messages back. This precedes the reply to the
    /// [`crate::HostRequest::AwaitSettlements`] that covers them.
    fn mark_settlements_ignored(&mut self, _settlements: &[(u32, u64)]) {}
    /// Handles a consumer that its queue has cancelled for exceeding the acknowledgement timeout.
    fn handle_consumer_timeout(&mut self, consumer: u32, timeout_ms: u64, host: &mut impl Host);
    /// Takes the prefetch permits for up to `count` offered messages, and returns their number.
    fn accept_offer(&mut self, _consumer: u32, _count: u32) -> u32 {
        0
    }
    /// Handles a queue leader's request for prefetch permits for a consumer.
    fn request_permits(&mut self, _consumer: u32, _: &mut impl Host) {}
    /// Takes back unused prefetch permits. After a leader change, which may have lost permits, pass
    /// `u32::MAX` to return all of the consumer's permits.
    fn return_permits(&mut self, _consumer: u32, _unused: u32, _: &mut impl Host) {}
    /// Cancels a consumer whose queue or queue leader is gone.
    fn cancel_consumer(&mut self, consumer: u32, host: &mut impl Host);
    /// Like [`Self::cancel_consumer`], for a protocol that reports the cause to its client.
    fn cancel_with_cause(&mut self, consumer: u32, _: CancelCause, host: &mut impl Host) {
        self.cancel_consumer(consumer, host);
    }
    /// Answers a link consumer's drain or echo, after the deliveries that precede the answer.
    fn report_link(&mut self, _consumer: u32, _: LinkReport, _: &mut impl Host) {}
    /// Reports whether a link is the single active consumer of a quorum queue, initially and on
    /// each change.
    fn handle_link_activity(&mut self, _consumer: u32, _is_active: bool, _: &mut impl Host) {}
    /// Handles a link's deliveries that have timed out and were marked as lost. The link keeps its
    /// credit, but receives nothing until [`Consuming::resume_link`].
    fn handle_link_timeout(&mut self, _consumer: u32, _positions: &[u64], _: &mut impl Host) {}
    /// Handles the deletion of a queue that was passed to [`Consuming::watch_queue`].
    fn handle_queue_deleted(&mut self, _: QueueId, _: &mut impl Host) {}
    /// Returns whether the client learns of a consumer that the server cancels.
    fn supports_cancel_notify(&self) -> bool;
    /// Returns whether the session has a consumer, or has used a get on an open channel.
    fn has_consumers(&self) -> bool;
    /// Returns the active consumers that the client knows of, in ascending order of number.
    fn consumers(&self) -> impl Iterator<Item = ConsumerStatus<'_>>;
    /// Returns the oldest unsettled delivery of each consumer that has one, keyed by the consumer's
    /// number. Takes time proportional to the number of unsettled deliveries.
    fn oldest_unacked(&self) -> BTreeMap<u32, OldestUnacked<'_>>;
}

/// A message for one of the session's consumers.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerDelivery<'a> {
    /// The consumer's number.
    pub consumer: u32,
    /// The message's position in its queue, used to settle it.
    pub position: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The message.
    pub message: Message<'a>,
    /// Minimum number of bytes of credit to return at a time. It must be well below the consumer's
    /// window.
    pub credit_batch: u32,
    /// The message's earlier deliveries. Only link consumers of queues get them.
    pub history: DeliveryHistory,
    /// The message's place in the order of retained publishes, if it has one.
    pub order: Option<warren_model::metadata::OrderStamp>,
}

impl ConsumerDelivery<'_> {
    /// Whether no link or consumer can have received the message before.
    pub fn is_first_acquirer(&self) -> bool {
        !self.redelivered && self.history == DeliveryHistory::default()
    }
}

/// A message returned by a get.
#[derive(Clone, Copy, Debug)]
pub struct GetDelivery<'a> {
    /// The message's position in its queue, used to settle it.
    pub position: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// Ready messages that remain.
    pub remaining: u64,
    /// Whether the message completes its request.
    pub is_last: bool,
    /// The message.
    pub message: Message<'a>,
}

/// The session's information about a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConsumerStatus<'a> {
    /// The number that identifies the consumer to the host.
    pub number: u32,
    /// The channel number.
    pub channel: u16,
    /// The consumer tag.
    pub tag: &'a [u8],
    /// The consumer's arguments as raw field table entries. Empty if they were too large to keep.
    pub arguments: &'a [u8],
    /// Whether the consumer is in no-ack mode.
    pub no_ack: bool,
    /// Deliveries that wait for an acknowledgement.
    pub unacked: u32,
    /// The time, from [`crate::Host::now_ms`], since which the consumer has had unacked deliveries
    /// without settling any.
    pub stalled_since_ms: Option<u64>,
}

/// The oldest delivery that a consumer has not settled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OldestUnacked<'a> {
    /// The channel number.
    pub channel: u16,
    /// The consumer tag, which is empty for messages from a get.
    pub consumer_tag: &'a [u8],
    /// The delivery tag.
    pub delivery_tag: u64,
    /// The delivery time, from [`crate::Host::now_ms`].
    pub since_ms: u64,
    /// The number of deliveries that the consumer has not settled.
    pub unacked: u64,
}

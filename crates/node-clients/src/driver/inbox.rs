//! A session's inbox: the messages that do not come from its client, and the order in which they
//! are processed.
//!
//! While the client is not reading, deliveries wait here. Other messages do not, because a shard's
//! new leader, admin requests and the session's own timeouts depend on them.

use std::collections::VecDeque;
use std::task::{Context, Poll};
use tokio::sync::mpsc;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::wire::{Deliveries, ToSession};

/// Maximum messages taken per iteration.
const BATCH_MAX: usize = 64;
/// Deferred deliveries smaller than this are always copied, because a block from another node is a
/// slice of a larger buffer.
const DENSE_BYTES_MIN: usize = 64 << 10;

/// How a message is handled while the client is not reading.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum InboxPolicy {
    /// Deferred until the client reads again.
    Defer,
    /// Processed immediately, ahead of deferred messages, because their relative order does not
    /// matter.
    Overtake,
    /// Processed immediately, but after all deferred messages, because it may depend on them.
    Flush,
}

impl InboxPolicy {
    fn of(message: &InboxMessage) -> Self {
        match message {
            InboxMessage::Queue(
                ToSession::Deliveries(_)
                | ToSession::RequestPermits { .. }
                | ToSession::ReturnPermits { .. }
                | ToSession::TimedOut { .. }
                | ToSession::Link(_)
                | ToSession::Cancelled { .. },
            )
            | InboxMessage::DirectReply(_)
            | InboxMessage::ReplyLost(_) => Self::Defer,
            // The client may keep publishing, and may need to before it reads again.
            InboxMessage::Queue(
                ToSession::Published { .. }
                | ToSession::Held { .. }
                | ToSession::Offer { .. }
                | ToSession::Activity { .. }
                | ToSession::Reserve { .. },
            )
            | InboxMessage::Stream(_)
            | InboxMessage::BatchWaiting(_)
            | InboxMessage::BatchStranded(_)
            | InboxMessage::ConsumerGroupChanged
            | InboxMessage::ClientIdChanged
            | InboxMessage::Close(_)
            | InboxMessage::ShardRecovered(_)
            | InboxMessage::Describe(..)
            | InboxMessage::UserDeleted(_)
            | InboxMessage::PermissionsChanged
            | InboxMessage::VhostDeleted(_)
            | InboxMessage::QueueDeleted(_)
            | InboxMessage::EventBindingsChanged
            | InboxMessage::AlarmsChanged
            | InboxMessage::RoutingChanged
            | InboxMessage::TableReplaced => Self::Overtake,
            InboxMessage::Queue(ToSession::Response { .. })
            | InboxMessage::Reply { .. }
            | InboxMessage::RetryRequest(_)
            | InboxMessage::ProposalsAwaited
            | InboxMessage::LoginChecked(_)
            | InboxMessage::NodeLost(_)
            | InboxMessage::NodeLinked(_)
            | InboxMessage::MembersChanged
            | InboxMessage::LeaderAnnounced(_) => Self::Flush,
        }
    }
}

/// Copies deliveries into a block of their own, unless they already fill most of their blocks.
fn compact(deliveries: &mut Deliveries) {
    let Deliveries { items, blocks, .. } = deliveries;
    let used: usize = items.iter().map(|item| item.len as usize).sum();
    let pinned: usize = blocks.iter().map(|block| block.len()).sum();
    if (used >= DENSE_BYTES_MIN && pinned <= 2 * used) || u32::try_from(used).is_err() {
        return;
    }
    let mut copy = Vec::with_capacity(used);
    for item in items {
        let start = std::mem::replace(&mut item.offset, copy.len() as u32) as usize;
        let block = &blocks[std::mem::take(&mut item.block) as usize];
        copy.extend_from_slice(&block[start..][..item.len as usize]);
    }
    *blocks = vec![copy.into()];
}

/// Returns the memory of a deferred message. Direct replies account for themselves.
fn deferred_size(message: &InboxMessage) -> u64 {
    let InboxMessage::Queue(ToSession::Deliveries(Deliveries { items, blocks, .. })) = message
    else {
        return 0;
    };
    let blocks: usize = blocks.iter().map(|block| block.len()).sum();
    (size_of::<InboxMessage>() + size_of_val(&items[..]) + blocks) as u64
}

/// The receiving end of a session's inbox.
pub(crate) struct SessionInbox {
    inbox: mpsc::UnboundedReceiver<InboxMessage>,
    fresh: Vec<InboxMessage>,
    /// Messages deferred because the client is not reading.
    deferred: VecDeque<InboxMessage>,
    deferred_bytes: u64,
}

impl SessionInbox {
    pub(crate) fn new(inbox: mpsc::UnboundedReceiver<InboxMessage>) -> Self {
        Self {
            inbox,
            fresh: Vec::new(),
            deferred: VecDeque::new(),
            deferred_bytes: 0,
        }
    }

    /// Discards the deferred deliveries, and returns the receiver of further messages.
    pub(crate) fn into_receiver(self) -> mpsc::UnboundedReceiver<InboxMessage> {
        self.inbox
    }

    /// Returns the memory of the deferred deliveries.
    pub(crate) fn deferred_bytes(&self) -> u64 {
        self.deferred_bytes
    }

    /// Appends the messages that are ready to `taken`, and returns whether there were any.
    /// `is_reading` is whether the client keeps up with its output.
    pub(crate) fn poll_take(
        &mut self,
        is_reading: bool,
        taken: &mut Vec<InboxMessage>,
        cx: &mut Context<'_>,
    ) -> bool {
        if is_reading {
            if self.deferred.is_empty() {
                return matches!(
                    self.inbox.poll_recv_many(cx, taken, BATCH_MAX),
                    Poll::Ready(1..)
                );
            }
            let count = self.deferred.len().min(BATCH_MAX);
            for message in self.deferred.drain(..count) {
                self.deferred_bytes -= deferred_size(&message);
                taken.push(message);
            }
            if self.deferred.is_empty() {
                // Free the capacity that accumulated while the client was not reading.
                self.deferred = VecDeque::new();
            }
            return true;
        }
        while let Poll::Ready(1..) = self.inbox.poll_recv_many(cx, &mut self.fresh, BATCH_MAX) {
            for mut message in self.fresh.drain(..) {
                match InboxPolicy::of(&message) {
                    InboxPolicy::Defer => {
                        if let InboxMessage::Queue(ToSession::Deliveries(deliveries)) = &mut message
                        {
                            compact(deliveries);
                        }
                        self.deferred_bytes += deferred_size(&message);
                        self.deferred.push_back(message);
                    }
                    InboxPolicy::Overtake => taken.push(message),
                    InboxPolicy::Flush => {
                        taken.extend(self.deferred.drain(..));
                        self.deferred_bytes = 0;
                        taken.push(message);
                    }
                }
            }
        }
        !taken.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;
    use warren_node_core::cluster::wire::QueueResponse;
    use warren_queue::protocol::DeliveryItem;

    fn delivery(term: u64) -> InboxMessage {
        let deliveries = Deliveries {
            term,
            ..Deliveries::default()
        };
        InboxMessage::Queue(ToSession::Deliveries(deliveries))
    }

    fn published() -> InboxMessage {
        InboxMessage::Queue(ToSession::Published {
            shard: None,
            number: 1,
            refused: Vec::new(),
        })
    }

    fn queue_response() -> InboxMessage {
        let response = QueueResponse::Done;
        InboxMessage::Queue(ToSession::Response { id: 1, response })
    }

    #[test]
    fn deferred_delivery_releases_its_block_and_is_counted() {
        let (sender, inbox) = mpsc::unbounded_channel();
        let (mut inbox, mut cx) = (SessionInbox::new(inbox), Context::from_waker(Waker::noop()));
        let block: bytes::Bytes = (0..=255).cycle().take(1 << 18).collect();
        let item = DeliveryItem {
            position: 1,
            consumer: 1,
            block: 0,
            offset: 300,
            len: 1000,
            redelivered: false,
        };
        let deliveries = Deliveries {
            term: 1,
            items: vec![item],
            blocks: vec![block.clone()],
        };
        let message = InboxMessage::Queue(ToSession::Deliveries(deliveries));
        sender.send(message).unwrap();
        let mut taken = Vec::new();
        assert!(!inbox.poll_take(false, &mut taken, &mut cx));
        assert!(block.is_unique());
        assert!((1000..2000).contains(&inbox.deferred_bytes()));
        assert!(inbox.poll_take(true, &mut taken, &mut cx));
        let [InboxMessage::Queue(ToSession::Deliveries(copy))] = &taken[..] else {
            panic!("{taken:?}")
        };
        assert_eq!(copy.blocks, [block.slice(300..1300)]);
        assert_eq!((copy.items[0].offset, inbox.deferred_bytes()), (0, 0));
    }

    #[test]
    fn only_deliveries_are_deferred_while_client_is_not_reading() {
        let (sender, inbox) = mpsc::unbounded_channel();
        let (mut session_inbox, mut cx) =
            (SessionInbox::new(inbox), Context::from_waker(Waker::noop()));
        let mut take = |is_reading, messages: Vec<InboxMessage>| {
            for message in messages {
                sender.send(message).unwrap();
            }
            let mut taken = Vec::new();
            let some = session_inbox.poll_take(is_reading, &mut taken, &mut cx);
            assert_eq!(some, !taken.is_empty());
            let name = |message: &InboxMessage| {
                if let InboxMessage::Queue(ToSession::Deliveries(deliveries)) = message {
                    deliveries.term.to_string()
                } else if let InboxMessage::Queue(ToSession::Published { .. }) = message {
                    "published".into()
                } else {
                    format!("{:?}", InboxPolicy::of(message))
                }
            };
            taken.iter().map(name).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(take(true, vec![delivery(1), queue_response()]), "1 Flush");
        assert_eq!(take(false, vec![delivery(2), delivery(3)]), "");
        assert_eq!(take(false, vec![published()]), "published");
        // An alarm must not make all stalled connections copy their deliveries at once.
        assert_eq!(take(false, vec![InboxMessage::AlarmsChanged]), "Overtake");
        // The response was sent after the deliveries and may depend on them.
        let crossing = vec![delivery(4), queue_response(), delivery(5)];
        assert_eq!(take(false, crossing), "2 3 4 Flush");
        assert_eq!(take(true, vec![delivery(6)]), "5");
        assert_eq!(take(true, vec![]), "6");
        assert_eq!(take(true, vec![]), "");
    }
}

//! A session's inbox: the messages that do not come from its client, and the order in which they
//! are processed.
//!
//! While the client is not reading, deliveries wait here. Other messages do not, because a shard's
//! new leader, admin requests and the session's own timeouts depend on them.

use crate::cluster::inbox::InboxMessage;
use crate::cluster::wire::ToSession;
use std::collections::VecDeque;
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// Maximum messages taken per iteration.
const BATCH_MAX: usize = 64;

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

impl InboxMessage {
    fn policy(&self) -> InboxPolicy {
        match self {
            Self::Queue(
                ToSession::Deliveries(_)
                | ToSession::RequestPermits { .. }
                | ToSession::ReturnPermits { .. }
                | ToSession::TimedOut { .. }
                | ToSession::Cancelled { .. },
            )
            | Self::DirectReply(_) => InboxPolicy::Defer,
            // The client may keep publishing, and may need to before it reads again.
            Self::Queue(ToSession::Published { .. } | ToSession::Activity { .. })
            | Self::Close(_)
            | Self::Describe(..)
            | Self::UserDeleted(_)
            | Self::VhostDeleted(_)
            | Self::TableReplaced => InboxPolicy::Overtake,
            Self::Queue(ToSession::Response { .. })
            | Self::Reply { .. }
            | Self::RetryRequest(_)
            | Self::LoginChecked(_)
            | Self::NodeLost(_)
            | Self::MembersChanged
            | Self::LeaderAnnounced(_)
            | Self::Alarm(_) => InboxPolicy::Flush,
        }
    }
}

/// The receiving end of a session's inbox.
pub(super) struct SessionInbox {
    inbox: mpsc::UnboundedReceiver<InboxMessage>,
    fresh: Vec<InboxMessage>,
    /// Messages deferred because the client is not reading.
    deferred: VecDeque<InboxMessage>,
}

impl SessionInbox {
    pub(super) fn new(inbox: mpsc::UnboundedReceiver<InboxMessage>) -> Self {
        Self {
            inbox,
            fresh: Vec::new(),
            deferred: VecDeque::new(),
        }
    }

    /// Appends the messages that are ready to `taken`, and returns whether there were any.
    /// `is_reading` is whether the client keeps up with its output.
    pub(super) fn poll_take(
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
            taken.extend(self.deferred.drain(..count));
            if self.deferred.is_empty() {
                // Free the capacity that accumulated while the client was not reading.
                self.deferred = VecDeque::new();
            }
            return true;
        }
        while let Poll::Ready(1..) = self.inbox.poll_recv_many(cx, &mut self.fresh, BATCH_MAX) {
            for message in self.fresh.drain(..) {
                match message.policy() {
                    InboxPolicy::Defer => self.deferred.push_back(message),
                    InboxPolicy::Overtake => taken.push(message),
                    InboxPolicy::Flush => {
                        taken.extend(self.deferred.drain(..));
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
    use crate::cluster::wire::{Deliveries, QueueResponse};
    use std::task::Waker;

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
                    format!("{:?}", message.policy())
                }
            };
            taken.iter().map(name).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(take(true, vec![delivery(1), queue_response()]), "1 Flush");
        assert_eq!(take(false, vec![delivery(2), delivery(3)]), "");
        assert_eq!(take(false, vec![published()]), "published");
        // The response was sent after the deliveries and may depend on them.
        let crossing = vec![delivery(4), queue_response(), delivery(5)];
        assert_eq!(take(false, crossing), "2 3 4 Flush");
        assert_eq!(take(true, vec![delivery(6)]), "5");
        assert_eq!(take(true, vec![]), "6");
        assert_eq!(take(true, vec![]), "");
    }
}

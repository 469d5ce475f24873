//! Messages that reach a session other than from its client, and the order in which they are taken.
//!
//! While the client does not read, deliveries wait here, and nothing else does: a shard's new
//! leader, an operator and the session's own deadlines wait for the rest of it.

use crate::node::directory::leaders::ReattachGuard;
use crate::node::inquiry::ConnectionDetail;
use crate::sessions::registry::ConnectionStatus;
use crate::sessions::replies::DirectReply;
use crate::wire::ToSession;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::{mpsc, oneshot};
use warren_model::NodeId;
use warren_session::HostReply;

/// Messages taken a turn.
const BATCH_MAX: usize = 64;

/// A message that reaches a session other than from its client.
#[derive(Debug)]
pub(crate) enum InboxMessage {
    Queue(ToSession),
    Reply {
        channel: u16,
        id: u64,
        reply: HostReply,
    },
    DirectReply(Box<DirectReply>),
    RetryRequest(u64),
    /// The verdict on the client's login.
    LoginChecked(Result<(), String>),
    NodeLost(NodeId),
    MembersChanged,
    /// A shard has a leader that wants to know what consumers hold: dropped when it has been told.
    LeaderAnnounced(Arc<ReattachGuard>),
    /// An alarm starts, with its reason, or all have ended.
    Alarm(Option<String>),
    /// The connection is to end (320).
    Close(String),
    /// An operator wants to know how it is.
    Describe(ConnectionDetail, oneshot::Sender<ConnectionStatus>),
    /// The connection is to end if it is this user's.
    UserDeleted(String),
    /// The connection is to end if it uses this virtual host.
    VhostDeleted(String),
    /// The connection is to end if the table, which came as a whole, lacks its user or its virtual
    /// host.
    TableReplaced,
}

/// The handling of a message while the client does not read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum InboxPolicy {
    /// It waits for the client.
    Defer,
    /// It is taken at once, before what waits: its order among that means nothing.
    Overtake,
    /// It is taken at once, after all that waits: what that says came before it.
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
            // The client may go on publishing, and may have to before it reads.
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

/// A session's end of its inbox.
pub(super) struct SessionInbox {
    inbox: mpsc::UnboundedReceiver<InboxMessage>,
    fresh: Vec<InboxMessage>,
    /// Messages that have come for a client that does not read.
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

    /// Takes what is due; false if that is nothing. `reads`: the client takes what it is sent.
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
                // A client that read nothing for long must not pin the room for ever.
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
    use crate::wire::{Deliveries, QueueResponse};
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
        assert_eq!(
            take(true, vec![delivery(1), queue_response()]),
            "1 TakesAlong"
        );
        assert_eq!(take(false, vec![delivery(2), delivery(3)]), "");
        assert_eq!(take(false, vec![published()]), "published");
        // The answer's content came after the deliveries, and may depend on them.
        let crossing = vec![delivery(4), queue_response(), delivery(5)];
        assert_eq!(take(false, crossing), "2 3 4 TakesAlong");
        assert_eq!(take(true, vec![delivery(6)]), "5");
        assert_eq!(take(true, vec![]), "6");
        assert_eq!(take(true, vec![]), "");
    }
}

//! Messages that reach a session other than from its client, and the order in which they are taken.
//!
//! While the client does not read, deliveries wait here, and nothing else does: a shard's new
//! leader, an operator and the session's own deadlines wait for the rest of it.

use crate::node::directory::leaders::Reattaching;
use crate::node::inquiry::Detail;
use crate::sessions::registry::Live;
use crate::sessions::replies::DirectReply;
use crate::wire::ToSession;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::{mpsc, oneshot};
use warren_model::NodeId;
use warren_session::Reply;

/// Messages taken a turn.
const TURN_MAX: usize = 64;

/// A message that reaches a session other than from its client.
#[derive(Debug)]
pub(crate) enum Inbox {
    Owner(ToSession),
    Reply {
        channel: u16,
        id: u64,
        reply: Reply,
    },
    DirectReply(Box<DirectReply>),
    AskAgain(u64),
    /// The verdict on the client's login.
    LoginChecked(Result<(), String>),
    NodeLost(NodeId),
    MembersChanged,
    /// A shard has a leader that wants to know what consumers hold: dropped when it has been told.
    Leader(Arc<Reattaching>),
    /// An alarm starts, with its reason, or all have ended.
    Alarm(Option<String>),
    /// The connection is to end (320).
    Close(String),
    /// An operator wants to know how it is.
    Describe(Detail, oneshot::Sender<Live>),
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
enum Manner {
    /// It waits for the client.
    Waits,
    /// It is taken at once, before what waits: its order among that means nothing.
    Passes,
    /// It is taken at once, after all that waits: what that says came before it.
    TakesAlong,
}

impl Inbox {
    fn manner(&self) -> Manner {
        match self {
            Self::Owner(
                ToSession::Deliveries(_)
                | ToSession::AskLeave { .. }
                | ToSession::GiveBack { .. }
                | ToSession::TimedOut { .. }
                | ToSession::Cancelled { .. },
            )
            | Self::DirectReply(_) => Manner::Waits,
            // The client may go on publishing, and may have to before it reads.
            Self::Owner(ToSession::Published { .. } | ToSession::Activity { .. })
            | Self::Close(_)
            | Self::Describe(..)
            | Self::UserDeleted(_)
            | Self::VhostDeleted(_)
            | Self::TableReplaced => Manner::Passes,
            Self::Owner(ToSession::Answer { .. })
            | Self::Reply { .. }
            | Self::AskAgain(_)
            | Self::LoginChecked(_)
            | Self::NodeLost(_)
            | Self::MembersChanged
            | Self::Leader(_)
            | Self::Alarm(_) => Manner::TakesAlong,
        }
    }
}

/// A session's end of its inbox.
pub(super) struct Mail {
    inbox: mpsc::UnboundedReceiver<Inbox>,
    fresh: Vec<Inbox>,
    /// Messages that have come for a client that does not read.
    waiting: VecDeque<Inbox>,
}

impl Mail {
    pub(super) fn new(inbox: mpsc::UnboundedReceiver<Inbox>) -> Self {
        Self {
            inbox,
            fresh: Vec::new(),
            waiting: VecDeque::new(),
        }
    }

    /// Takes what is due; false if that is nothing. `reads`: the client takes what it is sent.
    pub(super) fn poll_take(
        &mut self,
        reads: bool,
        taken: &mut Vec<Inbox>,
        cx: &mut Context<'_>,
    ) -> bool {
        if reads {
            if self.waiting.is_empty() {
                return matches!(
                    self.inbox.poll_recv_many(cx, taken, TURN_MAX),
                    Poll::Ready(1..)
                );
            }
            let turn = self.waiting.len().min(TURN_MAX);
            taken.extend(self.waiting.drain(..turn));
            if self.waiting.is_empty() {
                // A client that read nothing for long must not pin the room for ever.
                self.waiting = VecDeque::new();
            }
            return true;
        }
        while let Poll::Ready(1..) = self.inbox.poll_recv_many(cx, &mut self.fresh, TURN_MAX) {
            for message in self.fresh.drain(..) {
                match message.manner() {
                    Manner::Waits => self.waiting.push_back(message),
                    Manner::Passes => taken.push(message),
                    Manner::TakesAlong => {
                        taken.extend(self.waiting.drain(..));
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
    use crate::wire::{Answer, Deliveries};
    use std::task::Waker;

    fn delivery(term: u64) -> Inbox {
        let deliveries = Deliveries {
            term,
            ..Deliveries::default()
        };
        Inbox::Owner(ToSession::Deliveries(deliveries))
    }

    fn published() -> Inbox {
        Inbox::Owner(ToSession::Published {
            shard: None,
            number: 1,
            refused: Vec::new(),
        })
    }

    fn answer() -> Inbox {
        let answer = Answer::Done;
        Inbox::Owner(ToSession::Answer { id: 1, answer })
    }

    #[test]
    fn only_deliveries_wait_for_a_client_that_does_not_read() {
        let (sender, inbox) = mpsc::unbounded_channel();
        let (mut mail, mut cx) = (Mail::new(inbox), Context::from_waker(Waker::noop()));
        let mut take = |reads, messages: Vec<Inbox>| {
            for message in messages {
                sender.send(message).unwrap();
            }
            let mut taken = Vec::new();
            let some = mail.poll_take(reads, &mut taken, &mut cx);
            assert_eq!(some, !taken.is_empty());
            let name = |message: &Inbox| {
                if let Inbox::Owner(ToSession::Deliveries(deliveries)) = message {
                    deliveries.term.to_string()
                } else if let Inbox::Owner(ToSession::Published { .. }) = message {
                    "published".into()
                } else {
                    format!("{:?}", message.manner())
                }
            };
            taken.iter().map(name).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(take(true, vec![delivery(1), answer()]), "1 TakesAlong");
        assert_eq!(take(false, vec![delivery(2), delivery(3)]), "");
        assert_eq!(take(false, vec![published()]), "published");
        // The answer's content came after the deliveries, and may depend on them.
        let crossing = vec![delivery(4), answer(), delivery(5)];
        assert_eq!(take(false, crossing), "2 3 4 TakesAlong");
        assert_eq!(take(true, vec![delivery(6)]), "5");
        assert_eq!(take(true, vec![]), "6");
        assert_eq!(take(true, vec![]), "");
    }
}

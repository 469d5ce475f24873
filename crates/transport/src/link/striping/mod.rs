//! Striping, which spreads heavy message traffic over the thread links, so that the main runtime
//! does not encrypt, send and receive all of it.
//!
//! Frequent small messages with the same [`Affinity`] take the link of that thread instead. A queue's
//! leader then receives a request, handles it and sends the response without waking another thread.
//!
//! The sender numbers the messages of each class in [`STRIPED`]. A message that takes a thread link
//! is retained until the peer has handled it, and is resent on the main link if that thread link
//! fails or either of its threads stalls. The receiver drops duplicates and restores the order.
//!
//! A slow path is no failure, however long its messages wait. Resending them would add to its load.
//!
//! A blocked port or a stalled thread therefore only delays messages. The thread that fills a gap handles
//! the messages behind it, so while it is suspended, the peer's later messages and `link_down` wait.
//!
//! Two nodes stripe if both have at least two shard threads.
//!
//! # Invariants
//! - The handler sees each message once and in order. Only the loss of the main link loses any, and
//!   none is handled after `link_down`.
//! - A message that arrives on the main link is handled on the main runtime. The first message
//!   always takes that link, so none is handled before `link_up`.
//! - Numbers belong to one main link. A thread link carries messages only after a [`query`] has
//!   shown that both ends attach it to the same one.
//!
//! # Cost
//! Light traffic stays on the main link, and needs no timer, no retention and no further packet.
//! Other traffic costs one query per 10 ms on each thread link that is in use.

mod query;
mod receiver;
mod sender;
mod supervisor;
mod timeout;
mod turn;

pub(crate) use receiver::Arrival;
pub(crate) use sender::StripeSender;

use crate::link::PeerConnection;
use crate::link::close::CloseCode;
use crate::transport::TransportState;
use crate::{Frame, ShardThreads, TrafficClass};
use futures::future::join_all;
use query::{ConnectionToken, Progress};
use receiver::StripeReceiver;
use std::sync::Arc;
use warren_memory::Pool;
use warren_model::ShardId;

/// The classes whose messages can be striped.
const STRIPED: [TrafficClass; 2] = [TrafficClass::Publish, TrafficClass::Delivery];

/// The shard thread on which a message starts or ends.
#[derive(Clone, Copy, Debug)]
pub enum Affinity {
    /// No particular thread.
    Any,
    /// This node's thread with this index sends the message.
    FromThread(usize),
    /// The peer's thread for this shard processes the message.
    ToShard(ShardId),
}

impl Affinity {
    /// Returns the index of a carrier that includes the thread. `main` must be striped.
    fn carrier(self, main: &PeerConnection) -> Option<usize> {
        match self {
            Self::Any => None,
            Self::FromThread(index) => Some(index),
            Self::ToShard(shard) => Some(ShardThreads::index_of(shard, main.thread_ports.len())),
        }
    }
}

/// The receiving side of striping, which a main link shares with its thread links.
#[derive(Default)]
pub(crate) struct Receivers {
    token: Option<ConnectionToken>,
    classes: [StripeReceiver; STRIPED.len()],
}

impl Receivers {
    /// Returns the receiver of a class, if that class can be striped.
    pub(crate) fn of(&self, class: TrafficClass) -> Option<&StripeReceiver> {
        let index = STRIPED.iter().position(|striped| *striped == class)?;
        Some(&self.classes[index])
    }

    /// Returns the reply to a query, or `None` if it is malformed or is for another main link.
    /// `received_bytes` reads a counter of the thread link on which the query has arrived.
    pub(crate) fn reply_to(
        &self,
        query: &Frame,
        received_bytes: impl FnOnce(TrafficClass) -> u64,
    ) -> Option<Frame> {
        let (token, class) = query::decode(query)?;
        let receiver = self.of(class).filter(|_| self.token == Some(token))?;
        Some(query::encode_reply(Progress {
            next_number: receiver.next_number(),
            received_bytes: received_bytes(class),
        }))
    }

    /// Discards the waiting messages, and returns once the handler has left the last one.
    pub(crate) async fn close(&self) {
        for receiver in &self.classes {
            receiver.close().await;
        }
    }

    /// Returns whether [`Self::close`] has completed.
    pub(crate) fn are_finished(&self) -> bool {
        self.classes.iter().all(StripeReceiver::is_finished)
    }
}

/// Prepares a new main link for striping. It sends no numbered messages unless both nodes support
/// that and have several threads. A single shard thread would only be a narrower bottleneck.
pub(crate) fn prepare(inner: &TransportState, main: &mut PeerConnection) {
    let token = ConnectionToken::of(&main.connection);
    main.stripe_receivers = Arc::new(Receivers {
        token,
        ..Receivers::default()
    });
    let (local, remote) = (inner.threads.len(), main.thread_ports.len());
    if local.min(remote) > 1 {
        let sender = |class| StripeSender::new(class, local.max(remote), inner.limits.stripe_bytes);
        main.stripe_senders = STRIPED.map(sender).into();
    }
}

/// Rounds the size of a buffer. A smaller step would wake the main runtime for ordinary reordering.
fn rounded(bytes: usize) -> usize {
    bytes - bytes % (2 << 20)
}

/// Does the main runtime's part of striping for a main link. Never returns.
pub(crate) async fn run(inner: &Arc<TransportState>, main: &Arc<PeerConnection>) -> ! {
    let receivers = STRIPED.into_iter().zip(&main.stripe_receivers.classes);
    let receiving = receivers.map(|(class, receiver)| async move {
        let handle = |frame| inner.handler.message(main.hello.node, class, frame);
        let mut charge = inner.memory.charge(Pool::PeerFrames);
        let report_size = |bytes| charge.set(rounded(bytes) as u64);
        receiver.handle_leftovers(handle, report_size).await;
        let reason = format!("too many messages of class {class:?} wait for an earlier one");
        main.close(CloseCode::Stalled, &reason);
    });
    let senders = main.stripe_senders.iter();
    let sending = senders.map(|sender| supervisor::run(inner, main, sender));
    futures::future::join(join_all(receiving), join_all(sending)).await;
    std::future::pending().await
}

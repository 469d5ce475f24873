//! The source side of `amq.rabbitmq.event`: subsystems report what happens through [`Events`], and
//! the task in `publish::events` publishes it.
//!
//! Each event has one node that reports it. A change to the routing table is reported by the node
//! that proposed it, which also knows the user. A connection, channel or consumer is reported by
//! its own node, and its end by another node if that one dies first.
//!
//! Cost: while nothing is bound to the exchange, a report is one atomic load and builds nothing.

mod event;
mod redact;

pub use event::Event;
pub(crate) use event::encode_within_frame;

use parking_lot::Mutex;
use rkyv::{Archive, Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use warren_model::{Incarnation, NodeId, SessionId};
use warren_routing::RecordChange;

/// A client's object whose end must be reported. The objects of a session sort in the order in
/// which they close.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ClientObject {
    Consumer(u32),
    Channel(u16),
    Connection,
}

/// A change to a node's open client objects, of which its peers keep a copy.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum PresenceUpdate {
    /// An object is open, and this event will report its end.
    Opened(SessionId, ClientObject, Event),
    /// An object's end has been reported, or no longer needs to be.
    Closed(SessionId, ClientObject),
    /// The complete list of the sender's incarnation follows, and replaces the earlier one.
    Resync(Incarnation),
}

impl PresenceUpdate {
    /// Returns the approximate size in a message.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Opened(_, _, closed) => size_of::<Self>() + closed.size(),
            Self::Closed(..) | Self::Resync(_) => size_of::<Self>(),
        }
    }
}

/// A message to the task that publishes events.
#[derive(Debug)]
pub enum Report {
    Event(Event),
    /// The changes made by one command, and the user who requested it.
    Changes(Vec<RecordChange>, Option<String>),
    Opened {
        session: SessionId,
        object: ClientObject,
        /// `None` for an object that was open before anything was bound to the exchange.
        created: Option<Event>,
        closed: Event,
    },
    Closed(SessionId, ClientObject),
    /// All remaining objects of the session have closed.
    SessionEnded(SessionId),
    FromPeer(NodeId, Vec<PresenceUpdate>),
    LinkUp(NodeId),
    MembersChanged,
    /// Requests a signal once all earlier events have been published.
    Flush(oneshot::Sender<()>),
}

/// Accepts events for `amq.rabbitmq.event`. No method blocks.
#[derive(Debug)]
pub struct Events {
    is_wanted: AtomicBool,
    dropped: AtomicU64,
    sender: mpsc::UnboundedSender<Report>,
    receiver: Mutex<Option<mpsc::UnboundedReceiver<Report>>>,
}

impl Events {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self {
            is_wanted: AtomicBool::new(false),
            dropped: AtomicU64::new(0),
            sender,
            receiver: Mutex::new(Some(receiver)),
        }
    }

    /// Publishes the event that `build` returns, after those emitted earlier on this node. `build`
    /// is not called while nothing is bound to the exchange. The event must contain no credentials.
    pub fn emit(&self, build: impl FnOnce() -> Event) {
        if self.is_wanted() {
            self.report(Report::Event(build()));
        }
    }

    /// Returns how many events and firehose copies this node has dropped under overload.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    pub(crate) fn count_dropped(&self) {
        self.dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether anything is bound to the exchange.
    #[inline]
    pub fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Acquire)
    }

    /// Records whether anything is bound to the exchange. Returns true if that has changed.
    pub fn set_wanted(&self, is_wanted: bool) -> bool {
        self.is_wanted.swap(is_wanted, Ordering::AcqRel) != is_wanted
    }

    /// Waits up to `timeout` until the events reported so far have been published.
    pub async fn flush(&self, timeout: Duration) {
        let (sender, flushed) = oneshot::channel();
        self.report(Report::Flush(sender));
        if tokio::time::timeout(timeout, flushed).await.is_err() {
            tracing::warn!("timed out publishing the last events; their queues are unreachable");
        }
    }

    pub fn report(&self, report: Report) {
        // The task ends only with the runtime.
        let _ = self.sender.send(report);
    }

    pub(crate) fn take_receiver(&self) -> Option<mpsc::UnboundedReceiver<Report>> {
        self.receiver.lock().take()
    }
}

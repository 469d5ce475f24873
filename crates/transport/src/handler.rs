//! A transport's calls to its user, and how the user answers requests.

use crate::{Frame, Hello, LinkId, RequestError, TrafficClass, link::Link};
use std::{fmt, sync::Arc};
use tokio::sync::oneshot;
use warren_model::NodeId;

/// The user of a transport. Calls come from the transport's own tasks and must return soon: while
/// one runs, its stream stands still.
pub trait Handler: Send + Sync + 'static {
    /// Whether to be linked with this peer. An error refuses the link; its text reaches the peer. Asked at each attempt, also
    /// when a peer only asks to be dialled.
    fn admit(&self, peer: &Hello) -> Result<(), String>;

    /// A link to the peer is up: sending works from now on, and nothing of this link has been received before.
    fn link_up(&self, peer: &Hello, link: LinkId);

    /// The link is down: nothing of it is received any more, its open requests have failed, what was queued on it is lost.
    fn link_down(&self, peer: &Hello, link: LinkId);

    /// A one-way message; in order per class.
    fn message(&self, from: NodeId, class: TrafficClass, frame: Frame);

    /// A request; in order per class, together with messages. The reply may be given later and from
    /// anywhere.
    fn request(&self, from: NodeId, class: TrafficClass, frame: Frame, reply: ReplyTo);

    /// The peer at this address refused our dial, or we refused the peer found there. Called once a reason, not at each retry.
    fn dial_refused(&self, peer_address: &str, reason: String) {
        let _ = (peer_address, reason);
    }

    /// Somebody who connected from this address, as far as is known who, was not let in. Called once a reason, not at each attempt.
    fn incoming_refused(&self, peer: &str, address: &str, reason: &str) {
        let _ = (peer, address, reason);
    }
}

/// Answers one request. Dropping it tells the requester at once that no reply will come.
pub struct ReplyTo(Option<ReplyRoute>);

enum ReplyRoute {
    Link {
        link: Arc<Link>,
        class: TrafficClass,
        id: u64,
    },
    Loopback(oneshot::Sender<Result<Frame, RequestError>>),
}

impl ReplyTo {
    pub(crate) fn for_link(link: Arc<Link>, class: TrafficClass, id: u64) -> Self {
        Self(Some(ReplyRoute::Link { link, class, id }))
    }

    pub(crate) fn for_loopback(requester: oneshot::Sender<Result<Frame, RequestError>>) -> Self {
        Self(Some(ReplyRoute::Loopback(requester)))
    }

    /// Sends the reply, on the stream that the request came on. It is lost if the link is down by
    /// now.
    pub fn send(mut self, frame: Frame) {
        match self.0.take() {
            Some(ReplyRoute::Link { link, class, id }) => link.reply(class, id, frame),
            // The requester may have given up.
            Some(ReplyRoute::Loopback(requester)) => drop(requester.send(Ok(frame))),
            None => {}
        }
    }
}

impl Drop for ReplyTo {
    fn drop(&mut self) {
        match self.0.take() {
            Some(ReplyRoute::Link { link, class, id }) => link.send_no_reply(class, id),
            Some(ReplyRoute::Loopback(requester)) => {
                drop(requester.send(Err(RequestError::Refused)))
            }
            None => {}
        }
    }
}

impl fmt::Debug for ReplyTo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(ReplyRoute::Link { link, class, id }) => {
                write!(f, "ReplyTo({}, {class:?}, {id})", link.hello.name)
            }
            Some(ReplyRoute::Loopback(_)) => write!(f, "ReplyTo(own)"),
            None => write!(f, "ReplyTo(answered)"),
        }
    }
}

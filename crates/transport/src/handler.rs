//! The callbacks through which a transport reports events to the application, and the handle for
//! replying to requests.

use crate::{
    Frame, Hello, MemberClaim, PeerAddress, PeerConnectionId, ServiceState, TrafficClass,
    link::PeerConnection,
};
use std::{fmt, sync::Arc};
use warren_model::NodeId;

/// The application's reason for refusing a link.
pub type AdmitError = Box<dyn std::error::Error + Send + Sync>;

/// Receives link events, messages and requests from a transport.
///
/// Methods are called on the transport's tasks and must return quickly, because a stream is not
/// read while its callback runs.
pub trait Handler: Send + Sync + 'static {
    /// Decides whether to accept a link with `peer`. An error refuses the link, and its text is
    /// sent to the peer. Called on every attempt, including dial-back requests.
    fn admit(&self, peer: &Hello) -> Result<(), AdmitError>;

    /// Returns the data by which `peer` [verifies](Self::verify) this node, in less than 64 KiB. For both
    /// methods, a peer that does not run at its announced address has its source address instead.
    fn statement(&self, peer: &Hello) -> Vec<u8> {
        let _ = peer;
        Vec::new()
    }

    /// Decides from the statement of an admitted peer whether to link with it. The dialler decides
    /// first.
    fn verify(&self, peer: &Hello, statement: &[u8]) -> Result<(), AdmitError> {
        let _ = (peer, statement);
        Ok(())
    }

    /// Returns the recorded address of `peer`, if it has unexpectedly announced another. The link is
    /// refused while the node still responds there.
    fn moved_from(&self, peer: &Hello) -> Option<String> {
        let _ = peer;
        None
    }

    /// Called when a link comes up, before any of its frames are delivered. Sending to the peer
    /// works from now on.
    fn link_up(&self, peer: &Hello, link: PeerConnectionId);

    /// Called when a link goes down. No more of its frames are delivered, its pending requests have
    /// failed, and its queued frames are lost.
    fn link_down(&self, peer: &Hello, link: PeerConnectionId);

    /// Handles a one-way message. Calls for one peer and class are ordered and never overlap.
    fn message(&self, from: NodeId, class: TrafficClass, frame: Frame);

    /// Handles a request. Requests of one class arrive in order. The reply may be sent later, from any task.
    fn request(&self, from: NodeId, class: TrafficClass, frame: Frame, reply: ReplyTo);

    /// Called when an outgoing connection to `peer_address` is refused by either side. Called once
    /// per distinct reason, not on every retry.
    fn dial_refused(&self, peer_address: &str, reason: String) {
        let _ = (peer_address, reason);
    }

    /// Called when the node named `peer` belongs to a cluster that has replaced this node's by a
    /// forced recovery. Called on every attempt to link with it.
    fn superseded(&self, peer: &str) {
        let _ = peer;
    }

    /// Called when the successor `cluster` turns out to be forced from a copy of a running member.
    fn found_copied_cluster(&self, cluster: u128) {
        let _ = cluster;
    }

    /// Returns whether `cluster` was [found to be a copy](Self::found_copied_cluster).
    fn is_copied_cluster(&self, cluster: u128) -> bool {
        let _ = cluster;
        false
    }

    /// Returns whether the main runtime is in a computation that will end by itself. Called on the
    /// standby thread while that runtime stalls, so it must take no lock.
    fn is_busy(&self) -> bool {
        false
    }

    /// Called about twice per second while a peer [is busy](Self::is_busy). Its link may be down.
    fn peer_busy(&self, peer: &Hello) {
        let _ = peer;
    }

    /// Returns the state to report to a probe.
    fn service_state(&self) -> ServiceState {
        ServiceState::Waiting
    }

    /// Returns the members of this node's cluster to which it has no link, with their recorded
    /// addresses.
    fn missing_members(&self) -> Vec<PeerAddress> {
        Vec::new()
    }

    /// Returns the recorded address of a node that this node's cluster has lost and forgotten.
    fn former_address(&self, name: &str) -> Option<String> {
        let _ = name;
        None
    }

    /// Called when the node named `peer` belongs to another cluster, which has a member with this
    /// node's name and address. Called on every attempt of that node to link.
    fn claimed(&self, peer: &str, claim: &MemberClaim) {
        let _ = (peer, claim);
    }

    /// Called when an incoming connection from `address` is refused. `peer` describes the remote
    /// node as far as it is known. Called once per distinct reason, not on every attempt.
    fn incoming_refused(&self, peer: &str, address: &str, reason: &str) {
        let _ = (peer, address, reason);
    }
}

/// A handle for replying to one request. Dropping it immediately notifies the requester that there
/// will be no reply.
pub struct ReplyTo(Option<ReplyRoute>);

struct ReplyRoute {
    link: Arc<PeerConnection>,
    class: TrafficClass,
    id: u64,
}

impl ReplyTo {
    pub(crate) fn for_link(link: Arc<PeerConnection>, class: TrafficClass, id: u64) -> Self {
        Self(Some(ReplyRoute { link, class, id }))
    }

    /// Makes the reply take the stream of `reply_class` instead of the request's.
    #[must_use]
    pub fn with_class(mut self, reply_class: TrafficClass) -> Self {
        if let Some(ReplyRoute { class, .. }) = &mut self.0 {
            *class = reply_class;
        }
        self
    }

    /// Sends the reply, by default on the request's stream. It is lost if the link has gone down.
    pub fn send(mut self, frame: Frame) {
        if let Some(ReplyRoute { link, class, id }) = self.0.take() {
            link.reply(class, id, frame);
        }
    }
}

impl Drop for ReplyTo {
    fn drop(&mut self) {
        if let Some(ReplyRoute { link, class, id }) = self.0.take() {
            link.send_no_reply(class, id);
        }
    }
}

impl fmt::Debug for ReplyTo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(ReplyRoute { link, class, id }) => {
                write!(f, "ReplyTo({}, {class:?}, {id})", link.hello.name)
            }
            None => write!(f, "ReplyTo(replied)"),
        }
    }
}

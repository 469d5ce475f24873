//! [`Host`], which gives a session all services of its node.

use crate::{Consuming, HostRequest, Identity, Publishing, Topology};
use warren_model::command::Binding;
use warren_model::{Refusal, SessionId};

/// The services that a session needs in order to use queues. No method may block.
///
/// Publishes and settlements share their batches, so one object implements both. The identity and
/// the topology do not depend on it.
pub trait Host: Publishing + Consuming {
    /// Returns the login services.
    fn identity(&mut self) -> &mut impl Identity;
    /// Returns the topology of the virtual host that the session has opened.
    fn topology(&mut self) -> &mut impl Topology;
    /// Returns this session's id.
    fn session(&self) -> SessionId;
    /// Returns monotonic time in milliseconds since an arbitrary origin.
    fn now_ms(&self) -> u64;
    /// Returns a unique string of 22 characters for server-generated queue names and consumer tags.
    fn unique_name_suffix(&mut self) -> String;
    /// Returns whether routing table lookups can be trusted now. They cannot while the local table
    /// may lack changes that were already confirmed to clients. The session then retries later, and
    /// the host returns an error once the wait times out.
    fn may_look_up(&mut self) -> Result<bool, NoLease>;
    /// Starts an asynchronous request for a channel. The host passes `id` back with the reply.
    fn request(&mut self, channel: u16, id: u64, request: HostRequest);
    /// Notifies the host that a channel has opened.
    fn channel_opened(&mut self, _channel: u16) {}
    /// Notifies the host that a channel has closed while the connection stays open.
    fn channel_closed(&mut self, _channel: u16) {}
    /// Notifies the host that the server is closing a channel with this reply code and text.
    fn channel_failed(&mut self, _channel: u16, _code: u16, _text: &str) {}
    /// Returns the bindings of a queue, without checking permissions. They are the subscriptions of
    /// a stored MQTT session.
    fn queue_bindings(&self, _queue: &str) -> Vec<Binding> {
        Vec::new()
    }
    /// Returns 403 unless the user may receive the messages that such a binding selects.
    fn check_subscription(&self, _binding: &Binding) -> Result<(), Refusal> {
        Err(Refusal::access_refused("this host has no stored sessions"))
    }
    /// Returns how long a queue may be unused, by its arguments and its policies.
    fn queue_expiry_ms(&self, _queue: &str) -> Option<u64> {
        None
    }
    /// Counts a message that is routed although the store has refused to retain it.
    fn count_unretained(&mut self) {}
}

/// The node has been without its lease for too long. The session must end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this node has lost contact with the majority of the cluster; connect to another node")]
pub struct NoLease;

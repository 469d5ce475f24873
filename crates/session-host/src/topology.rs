//! Permission checks and lookups in the host's local routing table.

use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination, QueueLocation};
use warren_model::{CommandOutcome, QueueRef, Refusal};

/// The exchanges, queues and bindings of a session's virtual host, as its user may see and change
/// them. The changes themselves are [`crate::HostRequest`]s.
pub trait Topology {
    /// Translates other brokers' spellings in an exchange declaration. This precedes all checks.
    fn translate_exchange(&self, _command: &mut DeclareExchange) {}
    /// Translates other brokers' spellings in a queue declaration. This precedes all checks.
    fn translate_queue(&self, _command: &mut DeclareQueue) {}
    /// Checks an exchange declaration against the local routing table.
    fn check_exchange(&self, command: &DeclareExchange) -> DeclareCheck;
    /// Handles a passive declaration. Returns 403 for the default exchange and for a name on which
    /// the user has no permission, whether or not the exchange exists. Otherwise returns 404 if it
    /// does not exist.
    fn find_exchange(&self, name: &str) -> Result<(), Refusal>;
    /// Returns 403 unless the user may delete the exchange, whether or not it exists.
    fn check_exchange_deletion(&self, name: &str) -> Result<(), Refusal>;
    /// Returns 403 unless the user may publish to the exchange, or through the default exchange to
    /// the queue, whether or not it exists. Topic permissions are checked for each message.
    fn check_write_permission(&self, target: &Destination) -> Result<(), Refusal>;
    /// Returns 404 if the exchange does not exist, and 403 if it is internal.
    fn check_publishable(&self, exchange: &str) -> Result<(), Refusal>;
    /// Checks a queue declaration against the local routing table.
    fn check_queue(&self, command: &DeclareQueue) -> DeclareCheck;
    /// Notifies the host of an equivalent queue redeclaration, for which no command is proposed.
    fn queue_declared(&mut self) {}
    /// Returns 403 unless the user has some permission on the queue, whether or not it exists. This
    /// hides a queue's existence from users without permissions.
    fn check_any_permission(&self, queue: &str) -> Result<(), Refusal>;
    /// Returns 403 unless the user has read permission on the queue, whether or not it exists.
    fn check_read_permission(&self, queue: &str) -> Result<(), Refusal>;
    /// Returns 403 unless the user has configure permission on the queue, whether or not it exists.
    fn check_configure_permission(&self, queue: &str) -> Result<(), Refusal>;
    /// Returns 406 unless the queue accepts a consumer with these arguments (raw field table
    /// entries).
    fn check_consumer(&self, queue: &str, arguments: &[u8]) -> Result<(), Refusal>;
    /// Looks up a queue in the session's virtual host. Returns 404 if it does not exist, and 405 if
    /// it is exclusive to another connection.
    fn find_queue(&self, name: &str) -> Result<QueueRef, Refusal>;
    /// Describes a queue, without checking permissions or exclusive ownership.
    fn describe_queue(&self, name: &str) -> Option<QueueDescription>;
    /// Returns whether the queue is exclusive to a connection on another node, which may have
    /// failed.
    fn is_locked_elsewhere(&self, queue: &str) -> bool;
    /// Returns whether the queue or exchange exists, and the failure of another node could delete
    /// it.
    fn depends_on_other_nodes(&self, _object: &Destination) -> bool {
        false
    }
    /// Returns whether the queue expires when unused. Its leader must then be notified of every
    /// declare.
    fn may_expire(&self, queue: &str) -> bool;
    /// Returns whether every node that may route has applied the local state of this exchange,
    /// including its absence.
    fn is_exchange_known_everywhere(&self, exchange: &str) -> bool;
    /// Returns whether every node that may route has applied the local state of this queue,
    /// including its absence.
    fn is_queue_known_everywhere(&self, queue: &str) -> bool;
    /// Checks a new binding against the local routing table.
    fn check_bind(&self, command: &Binding) -> DeclareCheck;
    /// Checks the removal of a binding against the local routing table.
    fn check_unbind(&self, command: &Binding) -> DeclareCheck;
    /// Returns the arguments of the bindings that have the source, destination and key of `binding`.
    /// Returns 403 unless the user may remove them, and 406 if they are too large to list.
    fn binding_arguments(&self, binding: &Binding) -> Result<Vec<Vec<u8>>, Refusal>;
    /// Returns whether the destination of `binding` has bindings, but none from its source.
    fn has_only_other_sources(&self, _binding: &Binding) -> bool {
        false
    }
    /// Chooses the shard or node for a queue that is about to be declared. The result replaces the
    /// location in `queue`.
    fn choose_queue_location(&mut self, queue: &DeclareQueue) -> QueueLocation;
}

/// The definition and placement of a queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueueDescription {
    /// The queue's id and location.
    pub queue: QueueRef,
    /// The queue type: `classic`, `quorum` or `stream`.
    pub kind: &'static str,
    /// Whether the queue was declared durable.
    pub durable: bool,
    /// Whether the queue is deleted when it loses its last consumer.
    pub auto_delete: bool,
    /// Whether the queue is exclusive to a connection.
    pub exclusive: bool,
    /// The declared arguments, as raw field table entries.
    pub arguments: Vec<u8>,
    /// The name of the node that serves the queue, if one is known.
    pub leader: Option<String>,
    /// The names of the nodes that should store the queue, including those that are down.
    pub replicas: Vec<String>,
}

/// The result of checking a declaration against the local routing table before proposing it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DeclareCheck {
    /// The declaration changes nothing and has this outcome. The table is current, so the session
    /// can reply without a proposal.
    Equivalent(CommandOutcome),
    /// The declaration will change the table.
    New,
    /// The declaration is refused.
    Refused(Refusal),
}

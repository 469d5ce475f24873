//! Resolves the leader locator of a new queue, which the declaring node uses to choose the queue's
//! location.
//!
//! The locator comes from `x-queue-leader-locator`, its older name `x-queue-master-locator`, or the
//! corresponding policy keys.

use crate::arguments::as_text;
use crate::policy::queue_arguments::type_name;
use crate::table::Table;
use warren_amqp091::Table as FieldTable;
use warren_model::command::DeclareQueue;

/// The strategy for choosing the node that leads a new queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Locator {
    /// Use the node that the declaring client is connected to.
    ClientLocal,
    /// Spread queue leaders evenly across nodes.
    Balanced,
}

impl Table {
    /// Returns the locator that applies to a queue declaration. As in RabbitMQ, the newer name
    /// takes precedence over the older one, and for each name a policy takes precedence over an
    /// argument.
    pub fn locator(&self, declare: &DeclareQueue) -> Option<Locator> {
        let (vhost, arguments) = (&declare.vhost, &declare.arguments[..]);
        let flags = [declare.durable, declare.exclusive, declare.auto_delete];
        let kind = self.default_type(vhost, flags, arguments);
        let kind = kind.unwrap_or_else(|| type_name(arguments));
        let policies = self.policy_of_queue(vhost, &declare.name, kind);
        let [policies, arguments] =
            [&policies.definition, arguments].map(|raw| FieldTable::parse(raw).unwrap_or_default());
        let value = policies
            .get("queue-leader-locator")
            .or_else(|| arguments.get("x-queue-leader-locator"))
            .or_else(|| policies.get("queue-master-locator"))
            .or_else(|| arguments.get("x-queue-master-locator"))?;
        match as_text(&value)? {
            b"client-local" => Some(Locator::ClientLocal),
            b"balanced" | b"random" | b"least-leaders" | b"min-masters" => Some(Locator::Balanced),
            _ => None,
        }
    }
}

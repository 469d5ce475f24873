//! Where a queue that is about to be declared wants its leader: `x-queue-leader-locator`, its
//! older name `x-queue-master-locator`, and their keys in policies.

use crate::arguments::as_text;
use crate::queue_arguments::type_name;
use crate::table::Table;
use warren_model::command::DeclareQueue;
use warren_protocol::Table as FieldTable;

/// A queue's wish for the node that leads it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Locator {
    /// The node that it is declared at.
    ClientLocal,
    /// Each node as often as any other.
    Balanced,
}

impl Table {
    /// The locator of a queue that is to be declared so. As in RabbitMQ, a policy goes before an
    /// argument, and the newer name before the older one.
    pub fn locator(&self, declare: &DeclareQueue) -> Option<Locator> {
        let (vhost, arguments) = (&declare.vhost, &declare.arguments[..]);
        let flags = [declare.durable, declare.exclusive, declare.auto_delete];
        let kind = self.default_type(vhost, flags, arguments);
        let kind = kind.unwrap_or_else(|| type_name(arguments));
        let policies = self.policy_of_queue(vhost, &declare.name, kind);
        let [policies, arguments] =
            [&policies.definition, arguments].map(|raw| FieldTable::parse(raw).unwrap_or_default());
        let value = (policies.get("queue-leader-locator"))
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

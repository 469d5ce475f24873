//! Decides which arguments can change in place. `apply` runs these checks, so their outcome must not
//! change within a feature level.

use super::{Slot, changed_arguments};
use crate::command::aliases::argument;
use crate::command::check::RESERVED_PREFIX;
use crate::exchange::Exchange;
use crate::policy::queue_arguments::{self, type_allows_flags, type_name};
use crate::table::Table;
use crate::{DELAYED_ALIAS, DELAYED_TYPE, STREAM, needs_disk};
use warren_model::Refusal;
use warren_model::command::{DeclareExchange, DeclareQueue, QueueLocation};
use warren_model::queue_settings::RESTORED_COPY;
use warren_model::update::ArgumentUpdate;

/// The argument that marks the objects of links, and restored copies.
const PURPOSE: &str = RESTORED_COPY.0;
/// The arguments that select a variant of an exchange's type.
const TYPE_ARGUMENTS: [&str; 12] = [
    DELAYED_TYPE,
    DELAYED_ALIAS,
    "hash-header",
    "hash-property",
    "x-hash-on",
    "x-recent-history-length",
    "x-cache-size",
    "x-super-stream",
    "x-max-hops",
    "x-downstream-name",
    "x-downstream-id",
    "x-downstream-vhost",
];

/// Why an object cannot be updated.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("'durable' cannot change in place, because it decides how the object is stored")]
    Durability,
    #[error("'{0}' cannot change in place, because it is not an argument")]
    Flag(&'static str),
    #[error(
        "its type cannot change from '{0}' to '{1}' in place, because its bindings would change their meaning"
    )]
    ExchangeType(String, String),
    #[error("'{0}' cannot change in place, because it is part of the exchange's type")]
    TypeArgument(&'static str),
    #[error("it is built in; use a policy")]
    BuiltIn,
    #[error("it is exclusive to a connection")]
    Exclusive,
    #[error("'{PURPOSE}' marks the objects that a link or a restore manages")]
    Managed,
    #[error(
        "its type cannot change from '{0}' to '{1}' in place, because streams and queues store messages differently"
    )]
    Stream(&'static str, &'static str),
    #[error(
        "a quorum queue must be durable and not auto-delete, and those properties cannot change in place"
    )]
    QuorumFlags,
    #[error("it is kept in the memory of one node, and a lazy queue needs a disk")]
    NeedsDisk,
    #[error("that replica count needs another shard, and a queue cannot leave its shard")]
    OtherPool,
    #[error("its arguments would exceed {0} bytes")]
    TooLarge(usize),
}

impl Obstacle {
    pub(super) fn refuse(&self, update: &ArgumentUpdate) -> Refusal {
        Refusal::precondition_failed(format!("cannot update {update}: {self}"))
    }
}

impl Table {
    /// Checks an update whose target does not have its arguments yet.
    pub(crate) fn check_update(&self, update: &ArgumentUpdate) -> Result<(), Refusal> {
        let slot = self.find_target(&update.vhost, &update.target)?;
        if !changed_arguments(self.arguments_of(slot), &update.expected).is_empty() {
            let text = format!("the arguments of {update} have been changed since");
            return Err(Refusal::new(ArgumentUpdate::CONFLICT, text));
        }
        if argument(&update.expected, PURPOSE)
            .or(argument(&update.arguments, PURPOSE))
            .is_some()
        {
            return Err(Obstacle::Managed.refuse(update));
        }
        match slot {
            Slot::Queue(slot) => {
                let [before, after] = [&update.expected, &update.arguments]
                    .map(|arguments| self.queue_declaration(slot, arguments));
                self.check_queue_change(&before, &after)
                    .map_err(|why| why.refuse(update))?;
                queue_arguments::check(&after, self.level())?;
                self.check_updated_bound(&after)
            }
            Slot::Exchange(slot) => {
                check_exchange_change(update).map_err(|why| why.refuse(update))?;
                let after = self.exchange_declaration(slot, &update.arguments);
                Exchange::declared(self.exchanges[slot].vhost, &after).map(drop)
            }
        }
    }

    fn check_queue_change(
        &self,
        before: &DeclareQueue,
        after: &DeclareQueue,
    ) -> Result<(), Obstacle> {
        let (old_type, new_type) = (type_name(&before.arguments), type_name(&after.arguments));
        let is_in_memory = matches!(after.location, QueueLocation::Node(..));
        let group_size = |queue: &DeclareQueue| queue_arguments::group_size(&queue.arguments);
        if after.exclusive {
            Err(Obstacle::Exclusive)
        } else if (old_type == STREAM) != (new_type == STREAM) {
            Err(Obstacle::Stream(old_type, new_type))
        } else if !type_allows_flags(new_type, after.durable, after.exclusive, after.auto_delete) {
            Err(Obstacle::QuorumFlags)
        } else if is_in_memory && needs_disk(after) && !needs_disk(before) {
            Err(Obstacle::NeedsDisk)
        } else if group_size(before) != group_size(after)
            && self.pool_for(before) != self.pool_for(after)
        {
            Err(Obstacle::OtherPool)
        } else {
            Ok(())
        }
    }

    /// Returns the declaration of an existing queue, with other arguments.
    pub(crate) fn queue_declaration(&self, slot: u32, arguments: &[u8]) -> DeclareQueue {
        let queue = &self.queues[slot];
        DeclareQueue {
            vhost: self.vhost_name(queue.vhost).to_string(),
            name: queue.name.to_string(),
            durable: queue.durable,
            exclusive: queue.exclusive.is_some(),
            auto_delete: queue.auto_delete,
            server_named: queue.name.starts_with(RESERVED_PREFIX),
            arguments: arguments.to_vec(),
            session: queue.exclusive.unwrap_or_default(),
            location: queue.place,
        }
    }

    /// Returns the declaration of an existing exchange, with other arguments.
    pub(crate) fn exchange_declaration(&self, slot: u32, arguments: &[u8]) -> DeclareExchange {
        let exchange = &self.exchanges[slot];
        DeclareExchange {
            vhost: self.vhost_name(exchange.vhost).to_string(),
            name: exchange.name.to_string(),
            kind: exchange.matcher.name().to_owned(),
            durable: exchange.durable,
            auto_delete: exchange.auto_delete,
            internal: exchange.internal,
            arguments: arguments.to_vec(),
        }
    }
}

fn check_exchange_change(update: &ArgumentUpdate) -> Result<(), Obstacle> {
    if update.name().is_empty() || update.name().starts_with(RESERVED_PREFIX) {
        return Err(Obstacle::BuiltIn);
    }
    let changed = changed_arguments(&update.expected, &update.arguments);
    let fixed = TYPE_ARGUMENTS
        .into_iter()
        .find(|name| changed.contains(*name));
    fixed.map_or(Ok(()), |name| Err(Obstacle::TypeArgument(name)))
}

//! Applies the commands that delete queues, exchanges and virtual hosts.
//!
//! Deletion cascades within the same command: it removes the object's bindings, then any
//! auto-delete exchange that lost its last binding, and so on.
//!
//! Cost: proportional to the number of deleted objects. Deleting a queue walks its own binding
//! list, never those of the exchanges.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::command::check::check_exchange_deletion;

use crate::record;
use crate::table::Table;
use crate::table::bindings::{BindingList, DestinationSlot};
use crate::table::slab::NONE;
use crate::text;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_model::{CommandOutcome, NodeId, QueueId, Refusal, SessionId};

impl Table {
    pub(crate) fn delete_queue_command(
        &mut self,
        vhost: &str,
        name: &str,
        only: Option<QueueId>,
        session: SessionId,
        applied: &mut ApplyOutput,
    ) -> Result<CommandOutcome, Refusal> {
        let number = self.vhost(vhost)?;
        let Some(slot) = self.find_queue(number, name.as_bytes()) else {
            return Ok(CommandOutcome::Done);
        };
        let queue = &self.queues[slot];
        if only.is_some_and(|only| only != queue.id) {
            return Ok(CommandOutcome::Done);
        }
        // The broker itself (session number 0) may delete an exclusive queue that expired or lost
        // its last consumer, provided that it identifies the queue by id.
        let housekeeping = session.number == 0 && only.is_some();
        if !housekeeping && queue.exclusive.is_some_and(|owner| owner != session) {
            return Err(text::locked(vhost, name));
        }
        let outcome = CommandOutcome::Queue {
            id: queue.id,
            location: queue.place,
            created: false,
        };
        self.delete_queues(&[queue.id], applied);
        Ok(outcome)
    }

    pub(crate) fn take_over_queue(&mut self, node: NodeId, id: QueueId, applied: &mut ApplyOutput) {
        if let Some(slot) = self.find_queue_id(id).filter(|_| self.is_silent(node)) {
            let queue = &self.queues[slot];
            let (name, owner) = (queue.name.to_string(), queue.exclusive);
            applied.events.push(TableEvent::QueueTakenOver {
                id,
                name,
                node,
                owner,
            });
            self.delete_lost_queues(&[id], applied);
        }
    }

    /// Deletes queues because their node is silent or down, and reports them as lost.
    pub(crate) fn delete_lost_queues(&mut self, ids: &[QueueId], applied: &mut ApplyOutput) {
        for slot in ids.iter().filter_map(|id| self.find_queue_id(*id)) {
            let queue = &self.queues[slot];
            if let Some(node) = self.absent_node_of(queue) {
                applied.events.push(self.loss_of(queue, Some(node)));
            }
        }
        self.delete_queues(ids, applied);
    }

    pub(crate) fn delete_exchange_command(
        &mut self,
        vhost: &str,
        name: &str,
        if_unused: bool,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let number = self.vhost(vhost)?;
        check_exchange_deletion(vhost, name)?;
        let Some(slot) = self.find_exchange(number, name.as_bytes()) else {
            return Ok(());
        };
        if if_unused && self.exchanges[slot].outgoing.len > 0 {
            return Err(Refusal::precondition_failed(format!(
                "{} in use",
                text::exchange(vhost, name)
            )));
        }
        self.delete_exchange(slot, applied);
        Ok(())
    }

    pub(crate) fn delete_vhost(
        &mut self,
        name: &str,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let Some(vhost) = self.find_vhost(name) else {
            return Ok(());
        };
        let queues: Vec<QueueId> = self.vhosts[vhost]
            .queues
            .values()
            .map(|slot| self.queues[*slot].id)
            .collect();
        self.delete_queues(&queues, applied);
        while let Some(slot) = self.vhosts[vhost].exchanges.values().next().copied() {
            self.delete_exchange(slot, applied);
        }
        let granted = self.permissions().filter(|granted| granted.vhost == name);
        let users: Vec<String> = granted.map(|granted| granted.user.clone()).collect();
        for user in users {
            self.clear_permission(&user, name, applied)?;
        }
        self.erase_topic_permissions_in(name, applied);
        self.erase_policies(vhost, applied);
        self.erase_vhost_limits(vhost, applied);
        self.erase_parameters(name, applied);
        self.erase_vhost_details(vhost, applied);
        self.erase_vhost_creation(vhost, applied);
        self.vhosts.remove(vhost);
        self.vhost_numbers.remove(name);
        self.erase(applied, record::vhost_key(name), &record::empty_value());
        applied.events.push(TableEvent::VhostDeleted {
            name: name.to_owned(),
        });
        Ok(())
    }

    /// Deletes queues in the given order. Unknown ids are skipped.
    pub(crate) fn delete_queues(&mut self, ids: &[QueueId], applied: &mut ApplyOutput) {
        for id in ids {
            let Some(slot) = self.find_queue_id(*id) else {
                continue;
            };
            let mut unused = Vec::new();
            while let Some(binding) = first(self.queues[slot].incoming.head) {
                self.drop_binding(binding, &mut unused, applied);
            }
            self.erase_consumer_groups(*id, applied);
            let queue = self.unindex_queue(slot);
            let vhost = self.vhost_name(queue.vhost).to_string();
            let name = queue.name.to_string();
            let key = record::queue_key(&vhost, &name);
            self.set_previous_arguments(&key, None, applied);
            self.erase(applied, key, &record::queue_value(&queue.as_record()));
            applied.events.push(TableEvent::QueueDeleted {
                id: queue.id,
                vhost,
                name,
                place: queue.place,
            });
            self.delete_unused(unused, applied);
        }
    }

    pub(crate) fn delete_exchange(&mut self, slot: u32, applied: &mut ApplyOutput) {
        let mut unused = Vec::new();
        self.delete_one_exchange(slot, &mut unused, applied);
        self.delete_unused(unused, applied);
    }

    /// Deletes the auto-delete exchanges in `unused`, which belong to one virtual host, and any
    /// others that lose their last binding as a result.
    ///
    /// Exchanges are deleted in name order. A restored table orders its bindings differently from
    /// one built incrementally, and all nodes must emit the same events.
    pub(crate) fn delete_unused(&mut self, mut unused: Vec<u32>, applied: &mut ApplyOutput) {
        let mut by_name = BTreeMap::new();
        loop {
            // No exchange is created in this loop, so an occupied slot still holds the original
            // exchange.
            for slot in unused.drain(..) {
                if let Some(exchange) = self.exchanges.get(slot) {
                    by_name.insert(Arc::clone(&exchange.name), slot);
                }
            }
            let Some((_, slot)) = by_name.pop_first() else {
                return;
            };
            self.delete_one_exchange(slot, &mut unused, applied);
        }
    }

    fn delete_one_exchange(&mut self, slot: u32, unused: &mut Vec<u32>, applied: &mut ApplyOutput) {
        while let Some(binding) = first(self.exchanges[slot].outgoing.head) {
            self.drop_binding(binding, unused, applied);
        }
        while let Some(binding) = first(self.exchanges[slot].incoming.head) {
            self.drop_binding(binding, unused, applied);
        }
        self.delete_history(slot, applied);
        let exchange = self.unindex_exchange(slot);
        let vhost = self.vhost_name(exchange.vhost).to_string();
        let key = record::exchange_key(&vhost, &exchange.name);
        self.set_previous_arguments(&key, None, applied);
        self.erase(applied, key, &exchange.to_value());
        applied.events.push(TableEvent::ExchangeDeleted {
            vhost,
            name: exchange.name.to_string(),
        });
    }

    /// Deletes a binding. If it was the last binding of an auto-delete exchange, adds that exchange
    /// to `unused`.
    pub(crate) fn drop_binding(
        &mut self,
        number: u32,
        unused: &mut Vec<u32>,
        applied: &mut ApplyOutput,
    ) {
        let key = self.binding_record_key(number);
        self.erase(applied, key, &record::empty_value());
        let (source, destination) = {
            let binding = self.bindings.get(number);
            (binding.source, binding.destination)
        };
        if !self.erase_pending(number, applied) {
            self.remove_from_matcher(number);
        }
        let exchange = &mut self.exchanges[source];
        self.bindings
            .unlink(BindingList::Source, &mut exchange.outgoing.head, number);
        exchange.outgoing.len -= 1;
        if exchange.auto_delete && exchange.outgoing.len == 0 {
            unused.push(source);
        }
        let bound = self.incoming_mut(destination);
        bound.len -= 1;
        let mut head = bound.head;
        self.bindings
            .unlink(BindingList::Destination, &mut head, number);
        self.incoming_mut(destination).head = head;
        let binding = self.bindings.remove(number);
        self.names.release(binding.key);
        self.names.release(binding.arguments);
    }

    /// Returns the list of bindings whose destination is `end`.
    pub(crate) fn incoming_mut(
        &mut self,
        end: DestinationSlot,
    ) -> &mut crate::table::bindings::ListHead {
        match (end.as_queue(), end.as_exchange()) {
            (Some(queue), _) => &mut self.queues[queue].incoming,
            (None, Some(exchange)) => &mut self.exchanges[exchange].incoming,
            (None, None) => unreachable!("a destination is either a queue or an exchange"),
        }
    }
}

fn first(head: u32) -> Option<u32> {
    (head != NONE).then_some(head)
}

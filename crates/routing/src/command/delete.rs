//! Applies the commands that delete queues, exchanges and virtual hosts.
//!
//! Deletion cascades within the same command: it removes the object's bindings, then any
//! auto-delete exchange that lost its last binding, and so on. If an object has too many records, or hidden
//! bindings, the command only hides it for the [sweep](crate::sweep).
//!
//! Cost: proportional to the number of deleted objects. Deleting a queue walks its own binding
//! list, never those of the exchanges.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::command::check::check_exchange_deletion;
use crate::record;
use crate::sweep::EndKind;
use crate::table::Table;
use crate::table::bindings::{BindingList, DestinationSlot};
use crate::table::slab::NONE;
use crate::text;
use crate::vhost::system_exchanges::is_system_exchange;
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
        if let Some(slot) = self.visible_queue(id).filter(|_| self.is_silent(node)) {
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
        for slot in ids.iter().filter_map(|id| self.visible_queue(*id)) {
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
        self.erase_exposures_if(|binding| binding.vhost == name, applied);
        self.delete_stores(vhost, applied);
        let hides = self.hidden.has_ends_in(vhost)
            || self.hidden.exceeds_step(self.stored_records_in(vhost));
        if !hides {
            let slots = self.vhosts[vhost].queues.values();
            let queues = Vec::from_iter(slots.map(|slot| self.queues[*slot].id));
            // The contents go at once, although a binding between two exchanges counts for both.
            let step = self.hidden.replace_step(None);
            self.delete_queues(&queues, applied);
            while let Some(slot) = self.vhosts[vhost].exchanges.values().next().copied() {
                self.delete_exchange(slot, applied);
            }
            self.hidden.replace_step(step);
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
        match hides {
            true => self.hide_vhost(vhost, applied),
            false => self.erase_vhost(vhost, applied),
        }
        applied.events.push(TableEvent::VhostDeleted {
            name: name.to_owned(),
        });
        Ok(())
    }

    /// Erases the last record of a virtual host, and frees its slot.
    pub(crate) fn erase_vhost(&mut self, number: u32, applied: &mut ApplyOutput) {
        let name = self.vhosts.remove(number).name;
        self.vhost_numbers.remove(&name);
        self.erase(applied, record::vhost_key(&name), &record::empty_value());
    }

    /// Deletes queues in the given order. Skips unknown ids, and the queues of hidden virtual hosts.
    pub(crate) fn delete_queues(&mut self, ids: &[QueueId], applied: &mut ApplyOutput) {
        let slots = ids.iter().filter_map(|id| self.visible_queue(*id));
        let records = slots.map(|slot| 1 + self.queues[slot].incoming.len as usize);
        let is_large = self.hidden.exceeds_step(records.sum());
        for id in ids {
            let Some(slot) = self.visible_queue(*id) else {
                continue;
            };
            let (incoming, mut unused) = (self.queues[slot].incoming, Vec::new());
            // A queue without bindings is one record, and so would be its mark.
            match incoming.hidden > 0 || (is_large && incoming.len > 0) {
                true => self.hide_queue(slot, &mut unused, applied),
                false => self.erase_queue(slot, &mut unused, applied),
            }
            self.delete_unused(unused, applied);
        }
    }

    /// Erases the records of a queue and its bindings, whether or not they are hidden.
    pub(crate) fn erase_queue(
        &mut self,
        slot: u32,
        unused: &mut Vec<u32>,
        applied: &mut ApplyOutput,
    ) {
        while let Some(binding) = first(self.queues[slot].incoming.head) {
            self.drop_binding(binding, unused, applied);
        }
        let queue = &self.queues[slot];
        let key = record::queue_key(self.vhost_name(queue.vhost), &queue.name);
        match self.hidden.remove(EndKind::Queue, queue.vhost, &queue.name) {
            true => self.erase(applied, record::hidden_key(&key), &record::empty_value()),
            false => self.retire_queue(slot, applied),
        }
        let queue = self.queues.remove(slot);
        self.erase(applied, key, &record::queue_value(&queue.as_record()));
    }

    /// Ends a queue for the rest of the node. Only its slot and its own record remain.
    pub(crate) fn retire_queue(&mut self, slot: u32, applied: &mut ApplyOutput) {
        let queue = &self.queues[slot];
        let (id, place) = (queue.id, queue.place);
        let (vhost, name) = (
            self.vhost_name(queue.vhost).to_string(),
            queue.name.to_string(),
        );
        self.erase_consumer_groups(id, applied);
        self.erase_exposures_of_queue(id, applied);
        self.erase_exemption(id, applied);
        self.unindex_queue(slot);
        if !self.previous_arguments.is_empty() {
            self.set_previous_arguments(&record::queue_key(&vhost, &name), None, applied);
        }
        applied.events.push(TableEvent::QueueDeleted {
            id,
            vhost,
            name,
            place,
        });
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
        if self.is_hidden_exchange(slot) {
            return;
        }
        let exchange = &self.exchanges[slot];
        let records = self.stored_records_of(EndKind::Exchange, slot);
        let hides = exchange.outgoing.hidden + exchange.incoming.hidden > 0
            || self.hidden.exceeds_step(records);
        // The broker creates a system exchange again without a command that names it.
        match hides && !is_system_exchange(exchange.name.as_bytes()) {
            true => self.hide_exchange(slot, unused, applied),
            false => self.erase_exchange(slot, unused, applied),
        }
    }

    /// Erases the records of an exchange and its bindings, whether or not they are hidden.
    pub(crate) fn erase_exchange(
        &mut self,
        slot: u32,
        unused: &mut Vec<u32>,
        applied: &mut ApplyOutput,
    ) {
        while let Some(binding) = first(self.exchanges[slot].outgoing.head) {
            self.drop_binding(binding, unused, applied);
        }
        while let Some(binding) = first(self.exchanges[slot].incoming.head) {
            self.drop_binding(binding, unused, applied);
        }
        let exchange = &self.exchanges[slot];
        let key = record::exchange_key(self.vhost_name(exchange.vhost), &exchange.name);
        match self
            .hidden
            .remove(EndKind::Exchange, exchange.vhost, &exchange.name)
        {
            true => self.erase(applied, record::hidden_key(&key), &record::empty_value()),
            false => self.retire_exchange(slot, applied),
        }
        let exchange = self.exchanges.remove(slot);
        self.erase(applied, key, &exchange.to_value());
    }

    /// Like [`Self::retire_queue`], for an exchange.
    pub(crate) fn retire_exchange(&mut self, slot: u32, applied: &mut ApplyOutput) {
        if let Some(history) = &self.exchanges[slot].history {
            self.erase_exposures_of_queue(history.id, applied);
        }
        self.delete_history(slot, applied);
        self.unindex_exchange(slot);
        let exchange = &self.exchanges[slot];
        let (vhost, name) = (
            self.vhost_name(exchange.vhost).to_string(),
            exchange.name.to_string(),
        );
        self.set_previous_arguments(&record::exchange_key(&vhost, &name), None, applied);
        applied
            .events
            .push(TableEvent::ExchangeDeleted { vhost, name });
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
        self.erase_declarers(number, applied);
        self.remove_membership(number, applied);
        let (source, destination) = {
            let binding = self.bindings.get(number);
            (binding.source, binding.destination)
        };
        if !self.erase_pending(number, applied) {
            self.remove_from_matcher(number);
        }
        let was_hidden = self.bindings.is_hidden(number);
        let exchange = &mut self.exchanges[source];
        self.bindings
            .unlink(BindingList::Source, &mut exchange.outgoing.head, number);
        exchange.outgoing.count_removal(was_hidden);
        if !was_hidden && exchange.is_unused() {
            unused.push(source);
        }
        let bound = self.incoming_mut(destination);
        bound.count_removal(was_hidden);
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

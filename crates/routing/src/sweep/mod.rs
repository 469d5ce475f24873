//! Deletes large objects in bounded steps.
//!
//! A deletion of more records than a *step* only [hides](hide) its virtual host, exchange or queues. The
//! metadata leader then [plans](plan) one step after another, and each [removes](remove) some of the hidden
//! records. The step size is a record too, so all nodes hide the same objects. A table without that record
//! deletes everything at once.
//!
//! A hidden object keeps its slot and its record, and has a second record that marks it. No lookup by name
//! finds it. The queues of a hidden virtual host keep their ids and messages until their step, even if
//! their session, node or shard ends first.
//!
//! # Invariants
//!
//! - A binding is hidden exactly if its source or its destination is a hidden queue or exchange.
//! - No name is both hidden and in use: a command first removes the hidden objects whose names it declares.
//! - An exchange in use that picks one destination has no hidden bindings.
//! - No hidden binding waits for a replay, and no hidden exchange or virtual host has a history.

mod hide;
mod plan;
mod remove;

pub(crate) use hide::HiddenRecords;

use crate::record::{self, kind, restore::reject_duplicate};
use crate::table::Table;
use crate::table::bindings::{Binding, BindingList, DestinationSlot, ListHead};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::QueueId;
use warren_model::command::Destination;

/// The kinds of objects at the ends of bindings, in the order of their records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EndKind {
    Exchange,
    Queue,
}

impl EndKind {
    fn slot(self, slot: u32) -> DestinationSlot {
        match self {
            Self::Exchange => DestinationSlot::exchange(slot),
            Self::Queue => DestinationSlot::queue(slot),
        }
    }

    fn record_key(self, vhost: &str, name: &str) -> Vec<u8> {
        match self {
            Self::Exchange => record::exchange_key(vhost, name),
            Self::Queue => record::queue_key(vhost, name),
        }
    }
}

/// The objects that have been deleted, and whose records remain.
#[derive(Clone, Debug, Default)]
pub(crate) struct HiddenObjects {
    step: Option<u32>,
    vhosts: BTreeSet<u32>,
    /// The slots of exchanges and queues, by virtual host and name. No inner map is empty.
    ends: BTreeMap<(EndKind, u32), BTreeMap<Arc<str>, u32>>,
}

impl HiddenObjects {
    pub fn is_empty(&self) -> bool {
        self.vhosts.is_empty() && self.ends.is_empty()
    }

    /// Whether a deletion of so many records hides them.
    pub fn exceeds_step(&self, records: usize) -> bool {
        self.step.is_some_and(|step| records > step as usize)
    }

    /// Sets the step size, and returns the previous one.
    pub fn replace_step(&mut self, step: Option<u32>) -> Option<u32> {
        std::mem::replace(&mut self.step, step)
    }

    #[inline]
    pub fn has_vhost(&self, vhost: u32) -> bool {
        self.vhosts.contains(&vhost)
    }

    /// Whether a virtual host has hidden exchanges or queues.
    pub fn has_ends_in(&self, vhost: u32) -> bool {
        let has = |kind| self.ends.contains_key(&(kind, vhost));
        has(EndKind::Exchange) || has(EndKind::Queue)
    }

    pub fn find(&self, kind: EndKind, vhost: u32, name: &str) -> Option<u32> {
        self.ends.get(&(kind, vhost))?.get(name).copied()
    }

    /// Returns whether the object was hidden.
    pub fn remove(&mut self, kind: EndKind, vhost: u32, name: &str) -> bool {
        let Some(names) = self.ends.get_mut(&(kind, vhost)) else {
            return false;
        };
        let was_hidden = names.remove(name).is_some();
        if names.is_empty() {
            self.ends.remove(&(kind, vhost));
        }
        was_hidden
    }

    fn insert(&mut self, kind: EndKind, vhost: u32, name: Arc<str>, slot: u32) {
        self.ends
            .entry((kind, vhost))
            .or_default()
            .insert(name, slot);
    }
}

impl Table {
    /// Returns the number of records per step, or `None` while every deletion is immediate.
    pub fn sweep_step(&self) -> Option<u32> {
        self.hidden.step
    }

    /// Returns whether any records of deleted objects remain.
    pub fn has_hidden_objects(&self) -> bool {
        !self.hidden.is_empty()
    }

    /// Returns the number of hidden queues, and of queues in hidden virtual hosts.
    pub(crate) fn hidden_queue_count(&self) -> usize {
        let ends = self.hidden.ends.range((EndKind::Queue, 0)..);
        let vhosts = self.hidden.vhosts.iter();
        let in_vhosts = vhosts.map(|vhost| self.vhosts[*vhost].queues.len());
        ends.map(|(_, names)| names.len()).chain(in_vhosts).sum()
    }

    /// Returns the number of bindings that are hidden only because their virtual host is.
    pub(crate) fn binding_count_of_hidden_vhosts(&self) -> usize {
        let vhosts = self.hidden.vhosts.iter();
        vhosts.map(|vhost| self.binding_count_in(*vhost)).sum()
    }

    /// Returns the binding in slot `number`, unless the slot is free or the binding has been deleted.
    pub(crate) fn visible_binding(&self, number: u32) -> Option<&Binding> {
        self.bindings.try_get(number).filter(|binding| {
            self.hidden.vhosts.is_empty()
                || !self.hidden.has_vhost(self.exchanges[binding.source].vhost)
        })
    }

    /// Returns the slot of a queue, unless the queue or its virtual host has been deleted.
    pub(crate) fn visible_queue(&self, id: QueueId) -> Option<u32> {
        self.find_queue_id(id)
            .filter(|slot| !self.hidden.has_vhost(self.queues[*slot].vhost))
    }

    /// Returns the slots of the virtual hosts that are not hidden, in the order of their names.
    pub(crate) fn visible_vhosts(&self) -> impl Iterator<Item = u32> {
        let all = self.vhost_numbers.values().copied();
        all.filter(|number| !self.hidden.has_vhost(*number))
    }

    pub(crate) fn is_hidden_exchange(&self, slot: u32) -> bool {
        let exchange = &self.exchanges[slot];
        let hidden = self
            .hidden
            .find(EndKind::Exchange, exchange.vhost, &exchange.name);
        hidden.is_some()
    }

    /// Looks up a virtual host, even if it is hidden.
    pub(crate) fn stored_vhost(&self, name: &str) -> Option<u32> {
        self.vhost_numbers.get(name).copied()
    }

    /// Looks up an exchange or a queue, even if it is hidden.
    pub(crate) fn stored_end(&self, kind: EndKind, vhost: u32, name: &str) -> Option<u32> {
        let in_use = match kind {
            EndKind::Exchange => self.find_exchange(vhost, name.as_bytes()),
            EndKind::Queue => self.find_queue(vhost, name.as_bytes()),
        };
        in_use.or_else(|| self.hidden.find(kind, vhost, name))
    }

    /// Returns the exchanges or the queues of a virtual host by name, including the hidden ones.
    pub(crate) fn stored_ends(
        &self,
        kind: EndKind,
        vhost: u32,
    ) -> impl Iterator<Item = (&Arc<str>, &u32)> {
        let in_use = match kind {
            EndKind::Exchange => &self.vhosts[vhost].exchanges,
            EndKind::Queue => &self.vhosts[vhost].queues,
        };
        let hidden = self.hidden.ends.get(&(kind, vhost)).into_iter().flatten();
        let (mut in_use, mut hidden) = (in_use.iter().peekable(), hidden.peekable());
        std::iter::from_fn(move || {
            let next = in_use.peek().copied();
            let earlier = hidden.next_if(|hidden| next.is_none_or(|next| *hidden < next));
            earlier.or_else(|| in_use.next())
        })
    }

    /// Returns the binding lists of an exchange or a queue.
    fn lists_of(&self, kind: EndKind, slot: u32) -> [(BindingList, ListHead); 2] {
        let (outgoing, incoming) = match kind {
            EndKind::Exchange => (self.exchanges[slot].outgoing, self.exchanges[slot].incoming),
            EndKind::Queue => (ListHead::default(), self.queues[slot].incoming),
        };
        [
            (BindingList::Source, outgoing),
            (BindingList::Destination, incoming),
        ]
    }

    /// Counts the records that the removal of an exchange or a queue erases, apart from its mark.
    pub(crate) fn stored_records_of(&self, kind: EndKind, slot: u32) -> usize {
        let [(_, outgoing), (_, incoming)] = self.lists_of(kind, slot);
        1 + outgoing.stored_len() + incoming.stored_len()
    }

    /// Returns the marks of all hidden objects and the step size, sorted by key.
    pub(crate) fn sweep_records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let vhosts = self.hidden.vhosts.iter();
        let vhosts = vhosts.map(|vhost| record::vhost_key(self.vhost_name(*vhost)));
        let ends = self.hidden.ends.iter().flat_map(|((kind, vhost), names)| {
            let vhost = self.vhost_name(*vhost);
            names.keys().map(move |name| kind.record_key(vhost, name))
        });
        let mark = |key: Vec<u8>| (record::hidden_key(&key), record::empty_value());
        let mut records = Vec::from_iter(vhosts.chain(ends).map(mark));
        records.sort_unstable();
        let step = self.hidden.step.map(record::sweep_step_value);
        records.extend(step.map(|value| (vec![kind::SWEEP_STEP], value)));
        records
    }

    /// Hides a restored virtual host, or one of its exchanges or queues.
    pub(crate) fn load_hidden(
        &mut self,
        vhost: &str,
        end: Option<Destination>,
    ) -> Result<(), &'static str> {
        let vhost = self
            .stored_vhost(vhost)
            .ok_or("its virtual host is missing")?;
        let (kind, name) = match end {
            None => return reject_duplicate(!self.hidden.vhosts.insert(vhost)),
            Some(Destination::Exchange(name)) => (EndKind::Exchange, name),
            Some(Destination::Queue(name)) => (EndKind::Queue, name),
        };
        reject_duplicate(self.hidden.find(kind, vhost, &name).is_some())?;
        let slot = self.stored_end(kind, vhost, &name);
        let slot = slot.ok_or("its queue or exchange is missing")?;
        for (list, chain) in self.lists_of(kind, slot) {
            for number in Vec::from_iter(self.bindings.iter(list, chain.head)) {
                self.hide_in_lists(number);
            }
        }
        match kind {
            EndKind::Exchange => self.unindex_exchange(slot),
            EndKind::Queue => self.unindex_queue(slot),
        }
        self.hidden.insert(kind, vhost, name.into(), slot);
        Ok(())
    }
}

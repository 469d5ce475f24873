//! Hides the objects of a large deletion, and lists their records for the routing history.
//!
//! Cost: a virtual host takes a visit to each exchange. An exchange or a queue takes one record, and sets a
//! bit for each binding. The list for the history ends at the size limit of a change.

use super::EndKind;
use crate::changes::{ChangeSummary, LogLimits};
use crate::command::apply::{ApplyOutput, RecordChange};
use crate::command::check::RESERVED_PREFIX;
use crate::record::{self, kind};
use crate::table::Table;
use crate::table::bindings::BindingList;

/// The history stores at least so many bytes beside the key of a deleted object.
const OBJECT_OVERHEAD_BYTES: usize = 9;

/// The records that one command has hidden. The history shows them as deleted by that command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HiddenRecords {
    /// Without temporary queues and their bindings.
    deletions: Vec<RecordChange>,
    bytes: usize,
    summary: ChangeSummary,
}

impl HiddenRecords {
    /// Returns the deletions, or `None` if they are too large for the history.
    pub fn deletions(&self) -> Option<&[RecordChange]> {
        (!self.is_full()).then_some(&self.deletions)
    }

    pub fn summary(&self) -> &ChangeSummary {
        &self.summary
    }

    fn is_full(&self) -> bool {
        self.bytes > LogLimits::default().change_bytes
    }

    fn count(&mut self, vhost: &str, kind: u8, records: usize) {
        if records > 0 {
            *self.summary.counts.entry(kind).or_default() += records as u64;
        }
        if !self.summary.vhosts.contains(vhost) {
            self.summary.vhosts.insert(vhost.to_owned());
        }
    }

    fn push(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.bytes += key.len() + OBJECT_OVERHEAD_BYTES;
        self.deletions.push(RecordChange {
            key,
            value: None,
            previous: Some(value),
        });
    }
}

impl Table {
    /// Hides a queue and its bindings. Adds the auto-delete exchanges that lose their last one to `unused`.
    pub(crate) fn hide_queue(
        &mut self,
        slot: u32,
        unused: &mut Vec<u32>,
        applied: &mut ApplyOutput,
    ) {
        let vhost = self.queues[slot].vhost;
        self.hide_bindings(EndKind::Queue, slot, vhost, unused, applied);
        let hidden = applied.hidden_records();
        hidden.count(self.vhost_name(vhost), kind::QUEUE, 1);
        self.list_queue(slot, hidden);
        self.retire_queue(slot, applied);
        self.mark_end(EndKind::Queue, slot, vhost, applied);
    }

    /// Like [`Self::hide_queue`], for an exchange.
    pub(crate) fn hide_exchange(
        &mut self,
        slot: u32,
        unused: &mut Vec<u32>,
        applied: &mut ApplyOutput,
    ) {
        let vhost = self.exchanges[slot].vhost;
        self.hide_bindings(EndKind::Exchange, slot, vhost, unused, applied);
        let hidden = applied.hidden_records();
        hidden.count(self.vhost_name(vhost), kind::EXCHANGE, 1);
        self.list_exchange(slot, hidden);
        self.retire_exchange(slot, applied);
        self.mark_end(EndKind::Exchange, slot, vhost, applied);
    }

    /// Hides a virtual host that has only its exchanges, queues and bindings left.
    pub(crate) fn hide_vhost(&mut self, number: u32, applied: &mut ApplyOutput) {
        // Backups and replays find a history without the name of its virtual host.
        let sources = self.histories.values().copied();
        let sources = sources.filter(|slot| self.exchanges[*slot].vhost == number);
        self.delete_unused(sources.collect(), applied);
        let (vhost, hidden) = (&self.vhosts[number], applied.hidden_records());
        let key = record::vhost_key(&vhost.name);
        hidden.count(&vhost.name, kind::VHOST, 1);
        hidden.count(&vhost.name, kind::EXCHANGE, vhost.exchanges.len());
        hidden.count(&vhost.name, kind::QUEUE, vhost.queues.len());
        hidden.count(&vhost.name, kind::BINDING, self.binding_count_in(number));
        hidden.push(key.clone(), record::empty_value());
        self.list_contents(number, hidden);
        self.hidden.vhosts.insert(number);
        self.put(applied, record::hidden_key(&key), record::empty_value());
    }

    fn mark_end(&mut self, kind: EndKind, slot: u32, vhost: u32, applied: &mut ApplyOutput) {
        let name = self.destination_name(kind.slot(slot)).clone();
        let key = kind.record_key(self.vhost_name(vhost), &name);
        self.hidden.insert(kind, vhost, name, slot);
        self.put(applied, record::hidden_key(&key), record::empty_value());
    }

    fn hide_bindings(
        &mut self,
        kind: EndKind,
        slot: u32,
        vhost: u32,
        unused: &mut Vec<u32>,
        applied: &mut ApplyOutput,
    ) {
        let mut count = 0;
        for side in 0..2 {
            // Removing an exchange's binding to itself can change the head of its other list.
            let (list, chain) = self.lists_of(kind, slot)[side];
            for number in Vec::from_iter(self.bindings.iter(list, chain.head)) {
                let source = self.bindings.get(number).source;
                // A source that stays in use would pick the hidden binding, and lose the message.
                let may_be_picked = matches!(list, BindingList::Destination)
                    && self.exchanges[source].matcher.picks_one();
                if may_be_picked || self.is_pending(number) {
                    self.drop_binding(number, unused, applied);
                    continue;
                }
                count += 1;
                self.list_binding(number, applied.hidden_records());
                self.hide_in_lists(number);
                unused.extend(self.exchanges[source].is_unused().then_some(source));
            }
        }
        applied
            .hidden_records()
            .count(self.vhost_name(vhost), kind::BINDING, count);
    }

    pub(super) fn hide_in_lists(&mut self, number: u32) {
        let binding = self.bindings.get(number);
        let (source, destination) = (binding.source, binding.destination);
        self.bindings.hide(number);
        self.exchanges[source].outgoing.count_hiding();
        self.incoming_mut(destination).count_hiding();
    }

    fn list_contents(&self, vhost: u32, hidden: &mut HiddenRecords) {
        for slot in self.vhosts[vhost].exchanges.values() {
            self.list_exchange(*slot, hidden);
            let head = self.exchanges[*slot].outgoing.head;
            for number in self.bindings.iter(BindingList::Source, head) {
                if hidden.is_full() {
                    return;
                }
                self.list_binding(number, hidden);
            }
        }
        for slot in self.vhosts[vhost].queues.values() {
            self.list_queue(*slot, hidden);
        }
    }

    fn list_exchange(&self, slot: u32, hidden: &mut HiddenRecords) {
        if !hidden.is_full() {
            let exchange = &self.exchanges[slot];
            let key = record::exchange_key(self.vhost_name(exchange.vhost), &exchange.name);
            hidden.push(key, exchange.to_value());
        }
    }

    fn list_queue(&self, slot: u32, hidden: &mut HiddenRecords) {
        if !hidden.is_full() && !self.is_temporary_queue(slot) {
            let queue = &self.queues[slot];
            let key = record::queue_key(self.vhost_name(queue.vhost), &queue.name);
            hidden.push(key, record::queue_value(&queue.as_record()));
        }
    }

    fn list_binding(&self, number: u32, hidden: &mut HiddenRecords) {
        let queue = self.bindings.get(number).destination.as_queue();
        if !hidden.is_full() && !queue.is_some_and(|slot| self.is_temporary_queue(slot)) {
            hidden.push(self.binding_record_key(number), record::empty_value());
        }
    }

    fn is_temporary_queue(&self, slot: u32) -> bool {
        let queue = &self.queues[slot];
        queue.exclusive.is_some() || queue.name.starts_with(RESERVED_PREFIX)
    }
}

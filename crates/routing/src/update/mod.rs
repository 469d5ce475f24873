//! Changes the arguments of queues and exchanges in place.
//!
//! The proposer turns a wanted definition into an [`ArgumentUpdate`] with [`plan`]. Both it and `apply`
//! check the [`rules`]. The replaced arguments are kept as the object's [`previous`] ones.
//!
//! Cost: O(n log n) in the number of arguments, regardless of the object's bindings.

mod plan;
pub(crate) mod previous;
mod rules;

use crate::arguments::{as_text, equivalent};
use crate::command::aliases::{ALTERNATE, argument};
use crate::command::apply::ApplyOutput;
use crate::policy::queue_arguments::{TYPE, is_default_type};
use crate::table::{Table, set_group_size};
use crate::{record, text};
use std::collections::{BTreeMap, BTreeSet};
use warren_amqp091::{Table as FieldTable, Value};
use warren_model::Refusal;
use warren_model::command::Destination;
use warren_model::update::ArgumentUpdate;

/// The slot of an update's target.
#[derive(Clone, Copy)]
enum Slot {
    Queue(u32),
    Exchange(u32),
}

/// The current and the previous arguments of an object.
pub(crate) struct ArgumentState {
    slot: Slot,
    current: Vec<u8>,
    previous: Option<Vec<u8>>,
}

/// Returns the names of the arguments that differ. Their order, the width of a number, and whether
/// a classic queue names its type do not count.
pub fn changed_arguments(before: &[u8], after: &[u8]) -> BTreeSet<String> {
    if before == after {
        return BTreeSet::new();
    }
    let (before, after) = (by_name(before), by_name(after));
    let is_same = |name: &Vec<u8>| {
        before
            .get(name)
            .zip(after.get(name))
            .is_some_and(|(old, new)| equivalent(old, new))
    };
    before
        .keys()
        .chain(after.keys())
        .filter(|name| !is_same(name))
        .map(|name| String::from_utf8_lossy(name).into_owned())
        .collect()
}

fn by_name(raw: &[u8]) -> BTreeMap<Vec<u8>, Value<'_>> {
    let mut values = BTreeMap::new();
    for (name, value) in FieldTable::parse(raw).unwrap_or_default() {
        // The first of several entries with one name takes effect.
        values.entry(name.as_bytes().to_vec()).or_insert(value);
    }
    values.retain(|name, value| name != TYPE.as_bytes() || !is_default_type(value));
    values
}

impl Table {
    pub(crate) fn update_arguments(
        &mut self,
        update: &ArgumentUpdate,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let mut state = self.argument_state(update)?;
        if !self.has_updated_arguments(update) {
            self.check_update(update)?;
            state.current.clone_from(&update.arguments);
        }
        state.previous = Some(update.expected.clone());
        self.set_argument_state(state, applied);
        Ok(())
    }

    /// Whether the target of an update exists, and already has its arguments.
    pub(crate) fn has_updated_arguments(&self, update: &ArgumentUpdate) -> bool {
        self.find_target(&update.vhost, &update.target)
            .is_ok_and(|slot| {
                changed_arguments(self.arguments_of(slot), &update.arguments).is_empty()
            })
    }

    pub(crate) fn argument_state(&self, update: &ArgumentUpdate) -> Result<ArgumentState, Refusal> {
        let slot = self.find_target(&update.vhost, &update.target)?;
        Ok(ArgumentState {
            slot,
            current: self.arguments_of(slot).to_vec(),
            previous: self
                .previous_arguments(&update.vhost, &update.target)
                .map(<[u8]>::to_vec),
        })
    }

    /// Stores valid arguments, and recomputes the settings that the table derives from them.
    pub(crate) fn set_argument_state(&mut self, state: ArgumentState, applied: &mut ApplyOutput) {
        let (key, before) = self.record_of(state.slot);
        self.set_previous_arguments(&key, state.previous, applied);
        if self.arguments_of(state.slot) == state.current {
            return;
        }
        match state.slot {
            Slot::Queue(slot) => {
                let level = self.level();
                let queue = &mut self.queues[slot];
                queue.arguments = state.current.into();
                let policies = &self.vhosts[queue.vhost].policies;
                let group_size = policies.group_size(&queue.name, &queue.arguments, level);
                set_group_size(&mut self.group_sizes, queue, group_size);
                self.report_changed_settings([slot], applied);
            }
            Slot::Exchange(slot) => {
                let exchange = &mut self.exchanges[slot];
                let alternate = argument(&state.current, ALTERNATE.native);
                exchange.alternate = alternate
                    .as_ref()
                    .and_then(as_text)
                    .map(|name| String::from_utf8_lossy(name).into());
                exchange.arguments = state.current.into();
            }
        }
        let (_, after) = self.record_of(state.slot);
        self.update_record(applied, key, Some(before), Some(after));
    }

    fn find_target(&self, vhost: &str, target: &Destination) -> Result<Slot, Refusal> {
        let number = self.vhost(vhost)?;
        match target {
            Destination::Queue(name) => self
                .find_queue(number, name.as_bytes())
                .map(Slot::Queue)
                .ok_or_else(|| text::no_queue(vhost, name)),
            Destination::Exchange(name) => self
                .find_exchange(number, name.as_bytes())
                .map(Slot::Exchange)
                .ok_or_else(|| text::no_exchange(vhost, name)),
        }
    }

    fn arguments_of(&self, slot: Slot) -> &[u8] {
        match slot {
            Slot::Queue(slot) => &self.queues[slot].arguments,
            Slot::Exchange(slot) => &self.exchanges[slot].arguments,
        }
    }

    fn record_of(&self, slot: Slot) -> (Vec<u8>, Vec<u8>) {
        match slot {
            Slot::Queue(slot) => {
                let queue = &self.queues[slot];
                let key = record::queue_key(self.vhost_name(queue.vhost), &queue.name);
                (key, record::queue_value(&queue.as_record()))
            }
            Slot::Exchange(slot) => {
                let exchange = &self.exchanges[slot];
                let key = record::exchange_key(self.vhost_name(exchange.vhost), &exchange.name);
                (key, exchange.to_value())
            }
        }
    }
}

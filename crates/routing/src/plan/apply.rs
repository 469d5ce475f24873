//! Applies a planned change, unless its objects have changed since it was planned.
//!
//! The additions are applied like an import, which rolls back if one is refused. The removals follow,
//! and cannot fail. All of it happens under one lock, so no message is routed by a part of the change.

use super::objects::comparable_key;
use crate::{ApplyOutput, Table, record};
use std::collections::{BTreeMap, BTreeSet};
use warren_model::command::Destination;
use warren_model::topology::TopologyChange;
use warren_model::{CommandOutcome, Definition, Refusal};

/// The code of the refusal of an outdated plan. No AMQP client receives it.
pub const STALE_PLAN: u16 = 409;

impl Table {
    /// Applies a change, whose new queues get ids from position `first`.
    pub(crate) fn apply_topology(
        &mut self,
        change: &TopologyChange,
        first: u16,
        applied: &mut ApplyOutput,
    ) -> CommandOutcome {
        if let Some((object, event)) = self.find_stale(change) {
            let text = format!("{object} {event} since the plan was made");
            return CommandOutcome::Refused(Refusal::new(STALE_PLAN, text));
        }
        let outcome = self.import(self.index, first, &change.put, applied);
        if outcome != CommandOutcome::Done {
            return outcome;
        }
        for definition in change.remove.iter().rev() {
            let removed = self.remove_definition(definition, applied);
            debug_assert_eq!(removed, Ok(()), "the object is as it was planned");
        }
        self.hold_until_replayed(&change.put, applied);
        // Rewriting a pruned queue's record puts it in this change's history, for an undo.
        for id in &change.pruned_queues {
            if let Some(slot) = self.find_queue_id(*id) {
                let key = record::queue_key(&change.vhost, &self.queues[slot].name);
                let value = record::queue_value(&self.queues[slot].as_record());
                self.update_record(applied, key, Some(value.clone()), Some(value));
            }
        }
        outcome
    }

    /// Returns an object that is not as the planner saw it, and what has happened to it.
    fn find_stale<'a>(&self, change: &'a TopologyChange) -> Option<(&'a Definition, &'static str)> {
        let vhost = &change.vhost;
        for planned in change.remove.iter().chain(&change.expected) {
            match self.compare(vhost, planned) {
                None => return Some((planned, "has been deleted")),
                Some(false) => return Some((planned, "has been changed")),
                Some(true) => {}
            }
        }
        let replaced: BTreeSet<_> = change.expected.iter().map(comparable_key).collect();
        let is_created = |new: &&Definition| {
            self.compare(vhost, new).is_some() && !replaced.contains(&comparable_key(new))
        };
        if let Some(created) = change.put.iter().find(is_created) {
            return Some((created, "has been created"));
        }
        let queues = change
            .remove
            .iter()
            .filter(|old| matches!(old, Definition::Queue(_)));
        let mut queues = queues.zip(&change.pruned_queues);
        if let Some((queue, _)) = queues.find(|(_, id)| self.find_queue_id(**id).is_none()) {
            return Some((queue, "has been declared again"));
        }
        let mut removed_ends = BTreeMap::<Destination, u32>::new();
        for definition in &change.remove {
            if let Definition::Binding(binding) = definition {
                for end in binding.ends() {
                    *removed_ends.entry(end).or_default() += 1;
                }
            }
        }
        let bound = change.remove.iter().find(|old| {
            old.as_destination().is_some_and(|end| {
                self.binding_ends(vhost, &end) > Some(removed_ends.get(&end).copied().unwrap_or(0))
            })
        });
        bound.map(|object| (object, "has gained a binding"))
    }

    /// Returns whether an object equals `planned`, or `None` if it does not exist.
    fn compare(&self, vhost: &str, planned: &Definition) -> Option<bool> {
        if let Definition::Binding(binding) = planned {
            self.find_binding(binding).ok()?.map(|_| true)
        } else if let Definition::Policy(policy) = planned {
            Some(self.policy(vhost, policy.operator, &policy.name)? == policy)
        } else {
            Some(self.end_definition(vhost, &planned.as_destination()?)? == *planned)
        }
    }

    /// Counts the ends of bindings at a queue or an exchange.
    pub(crate) fn binding_ends(&self, vhost: &str, end: &Destination) -> Option<u32> {
        let vhost = self.find_vhost(vhost)?;
        Some(match end {
            Destination::Queue(name) => {
                self.queues[self.find_queue(vhost, name.as_bytes())?]
                    .incoming
                    .len
            }
            Destination::Exchange(name) => {
                let exchange = &self.exchanges[self.find_exchange(vhost, name.as_bytes())?];
                exchange.incoming.len + exchange.outgoing.len
            }
        })
    }
}

//! Finds the queues whose settings an entry's policy changes can affect, so that no node looks at others.
//!
//! Cost: one match for each name that starts with the literal prefix of a changed pattern. An entry that
//! would match each queue of a virtual host more than [`SCANS_MAX`] times reports all of them instead.

use super::CompiledPolicy;
use super::pattern::Pattern;
use crate::command::apply::{ApplyOutput, TableEvent};
use crate::table::{Table, Vhost};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::command::ApplyTo;

const SCANS_MAX: usize = 4;

/// The old and new patterns of the queue policies that the current entry has changed, by virtual host. It
/// is empty between entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangedPatterns(BTreeMap<Arc<str>, Vec<Pattern>>);

impl ChangedPatterns {
    pub(super) fn add(&mut self, vhost: &Arc<str>, changed: &CompiledPolicy) {
        if changed.policy.apply_to != ApplyTo::Exchanges {
            let patterns = self.0.entry(vhost.clone()).or_default();
            patterns.push(changed.pattern.clone());
        }
    }
}

impl Table {
    /// Reports the queues that a changed policy matches or has matched. Call it at the end of an entry.
    pub(crate) fn report_policy_changes(&mut self, applied: &mut ApplyOutput) {
        for (vhost, patterns) in std::mem::take(&mut self.changed_patterns.0) {
            if let Some(number) = self.find_vhost(&vhost) {
                let slots = matching_queues(&self.vhosts[number], &patterns);
                self.report_changed_settings(slots, applied);
            }
        }
    }

    /// Has the leaders of these queues look up their settings.
    pub(crate) fn report_changed_settings(
        &self,
        slots: impl IntoIterator<Item = u32>,
        applied: &mut ApplyOutput,
    ) {
        let queues = slots.into_iter().map(|slot| &self.queues[slot]);
        let mut queues = Vec::from_iter(queues.map(|queue| (queue.id, queue.place)));
        // Slots differ between replicas.
        queues.sort_unstable_by_key(|(id, _)| *id);
        if !queues.is_empty() {
            applied
                .events
                .push(TableEvent::QueueSettingsChanged { queues });
        }
    }
}

fn matching_queues(vhost: &Vhost, patterns: &[Pattern]) -> BTreeSet<u32> {
    let candidates = patterns.iter().flat_map(|pattern| {
        let names = pattern.candidates(&vhost.queues);
        names.map(move |(name, slot)| (pattern, name, slot))
    });
    let mut slots = BTreeSet::new();
    for (matches, (pattern, name, slot)) in candidates.enumerate() {
        if matches == SCANS_MAX * vhost.queues.len() {
            return vhost.queues.values().copied().collect();
        }
        slots.extend(pattern.is_match(name).then_some(slot));
    }
    slots
}

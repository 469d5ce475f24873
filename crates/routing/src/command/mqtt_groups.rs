//! Counts the persistent MQTT sessions that are members of each shared subscription, so that its queue
//! can end with the last one.
//!
//! Such a session records its membership as a binding of its QoS 1 queue to the shared filter. Other
//! members are only consumers, and any consumer keeps a queue from expiring.
//!
//! Invariant: the counts follow from the stored bindings alone, and none is 0.

use crate::command::apply::ApplyOutput;
use crate::table::Table;
use crate::table::view::QueueView;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use warren_amqp091::{Table as FieldTable, Value};
use warren_model::FeatureLevel;
use warren_model::mqtt::queues::{
    ENDS_WITH_MEMBERS_ARGUMENT, FORMER_DEFAULT_EXPIRY_MS, GROUP_LINGER_S, QueueKind, SHARE_PREFIX,
    has_unrequested_expiry,
};
use warren_model::mqtt::topic;

/// The slot of a virtual host, and the name of a group's queue.
type Group = (u32, String);

#[derive(Clone, Debug, Default)]
pub(crate) struct GroupMembers {
    counts: BTreeMap<Group, u32>,
}

impl Table {
    /// Returns how long the queue of a shared subscription may be unused, if no session keeps it.
    pub(crate) fn abandoned_group_expiry_ms(&self, queue: &QueueView<'_>) -> Option<u64> {
        if QueueKind::of(queue.name) != Some(QueueKind::Shared)
            || self.level() < FeatureLevel::SAFE_DEFAULTS
        {
            return None;
        }
        let group = (self.find_vhost(queue.vhost)?, queue.name.to_owned());
        if self.group_members.counts.contains_key(&group) {
            return None;
        }
        let arguments = FieldTable::parse(queue.arguments).unwrap_or_default();
        if arguments.get(ENDS_WITH_MEMBERS_ARGUMENT) == Some(Value::Bool(true)) {
            return Some(u64::from(GROUP_LINGER_S) * 1000);
        }
        // An operator may have chosen that day, so that messages wait for members without a session.
        has_unrequested_expiry(queue.name, arguments)
            .then_some(FORMER_DEFAULT_EXPIRY_MS.unsigned_abs())
    }

    /// Counts a binding that has been added, if it is a membership.
    pub(crate) fn add_membership(&mut self, binding: u32) {
        if let Some(group) = self.group_of(binding) {
            *self.group_members.counts.entry(group).or_default() += 1;
        }
    }

    /// Stops counting a binding that is about to be removed.
    pub(crate) fn remove_membership(&mut self, binding: u32, applied: &mut ApplyOutput) {
        self.report_sole_membership(binding, applied);
        let entry = self
            .group_of(binding)
            .map(|group| self.group_members.counts.entry(group));
        match entry {
            Some(Entry::Occupied(count)) if *count.get() == 1 => _ = count.remove(),
            Some(Entry::Occupied(mut count)) => *count.get_mut() -= 1,
            Some(Entry::Vacant(_)) => debug_assert!(false, "every membership is counted"),
            None => {}
        }
    }

    /// Has the queues' leaders look up their settings, if a group's expiry depends on this binding.
    pub(crate) fn report_sole_membership(&self, binding: u32, applied: &mut ApplyOutput) {
        if let Some(group) = self.group_of(binding)
            && self.group_members.counts.get(&group) == Some(&1)
        {
            self.report_changed_settings(self.find_queue(group.0, group.1.as_bytes()), applied);
        }
    }

    fn group_of(&self, binding: u32) -> Option<Group> {
        let binding = self.bindings.get(binding);
        let key = Some(self.names.get(binding.key)).filter(|key| key.starts_with(b"$"))?;
        let queue = &self.queues[binding.destination.as_queue()?];
        QueueKind::Qos1.owner(&queue.name)?;
        let filter = topic::filter_of_binding(key, self.names.get(binding.arguments));
        let owner = str::from_utf8(&filter).ok()?.strip_prefix(SHARE_PREFIX)?;
        Some((queue.vhost, QueueKind::Shared.name(owner)))
    }
}

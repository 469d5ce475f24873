//! Finds the size limits that streams would have after a change, for the check against `max-bytes`.
//!
//! Cost: a policy is compared on each stream that its pattern matches.

use super::queue_arguments::{STREAM, type_name};
use super::queue_settings::settings_of;
use super::restored_copy::is_restored_copy;
use super::{CompiledPolicy, Policies, PolicyTarget, matching_slots};
use crate::table::Table;
use warren_model::QueueId;
use warren_model::command::{DeclareQueue, Policy};

impl Policies {
    /// Returns the size limit of a queue if it is a stream that no age limit frees.
    fn lasting_bound(&self, name: &str, arguments: &[u8]) -> Option<u64> {
        if type_name(arguments) != STREAM {
            return None;
        }
        let definition = match is_restored_copy(arguments) {
            true => Vec::new(),
            false => self.effective(PolicyTarget::Queue(name, STREAM)).definition,
        };
        let stream = settings_of(STREAM, arguments, &definition).stream?;
        stream.bytes_max.filter(|_| stream.age_max_ms.is_none())
    }
}

impl Table {
    /// Returns the lasting size limit that a stream has with these arguments, under the present policies.
    pub(crate) fn lasting_bound(&self, declare: &DeclareQueue, arguments: &[u8]) -> Option<u64> {
        let policies = &self.vhosts[self.find_vhost(&declare.vhost)?].policies;
        policies.lasting_bound(&declare.name, arguments)
    }

    /// Returns each stream that `policy` matches, with its lasting size limit before and after the change.
    pub(crate) fn bounds_around(&self, policy: &Policy) -> Vec<(QueueId, [Option<u64>; 2])> {
        let compiled = CompiledPolicy::for_level(policy.clone(), self.level());
        let (Some(vhost), Ok(compiled)) = (self.find_vhost(&policy.vhost), compiled) else {
            return Vec::new();
        };
        let before = &self.vhosts[vhost].policies;
        let slots = matching_slots(&self.vhosts[vhost].queues, Some(&compiled.pattern));
        let mut after = before.clone();
        (after.of_kind(policy.operator)).insert(policy.name.clone(), compiled);
        let queues = slots.into_iter().map(|slot| &self.queues[slot]);
        Vec::from_iter(queues.filter_map(|queue| {
            let bound = |policies: &Policies| policies.lasting_bound(&queue.name, &queue.arguments);
            let new = bound(&after)?;
            Some((queue.id, [bound(before), Some(new)]))
        }))
    }
}

//! Computes effective settings under policies and arguments that have not been applied, for previews. It
//! works on copies, because a proposed pattern may be slow and must not hold the table's lock.

use super::comparison::{SettingChange, Side, compare};
use super::former_expiry::without_former_expiry;
use super::queue_arguments::type_name;
use super::queue_settings::settings_of;
use super::restored_copy::is_restored_copy;
use super::session_queues::{add_implicit_settings, remove_default_delivery_limit};
use super::skipped::{self, SkippedPolicy};
use super::{
    CompiledPolicy, Policies, PolicyTarget, delivery_rate, has_exchange_key, select_policy,
};
use crate::table::Table;
use crate::table::view::QueueView;
use warren_model::command::Policy;
use warren_model::{FeatureLevel, QueueRef, QueueSettings, Refusal};

/// The policies and operator policies of a virtual host, before and after a change.
#[derive(Debug)]
pub struct ProposedPolicies {
    before: Policies,
    after: Policies,
    level: FeatureLevel,
}

/// A queue, with everything but the policies that determines its settings.
#[derive(Debug)]
pub struct QueueCopy {
    /// The queue's id and location.
    pub reference: QueueRef,
    /// The queue's name.
    pub name: String,
    arguments: Vec<u8>,
    is_exclusive: bool,
    is_migrating: bool,
    /// The settings of a restored copy, to which no policy applies.
    fixed_settings: Option<Box<QueueSettings>>,
}

impl Table {
    /// Starts a change of a virtual host's policies. It has none if it does not exist.
    pub fn propose_policies(&self, vhost: &str) -> ProposedPolicies {
        let of_vhost = |number| self.vhosts[number].policies.clone();
        let before: Policies = self.find_vhost(vhost).map(of_vhost).unwrap_or_default();
        ProposedPolicies {
            after: before.clone(),
            before,
            level: self.level(),
        }
    }

    /// Copies a queue for [`ProposedPolicies::compare_queue`].
    pub fn copy_queue(&self, queue: &QueueView<'_>) -> QueueCopy {
        QueueCopy {
            reference: QueueRef {
                id: queue.id,
                location: queue.place,
            },
            name: queue.name.to_owned(),
            arguments: queue.arguments.to_vec(),
            is_exclusive: queue.exclusive.is_some(),
            is_migrating: self.is_migrating(queue),
            fixed_settings: is_restored_copy(queue.arguments)
                .then(|| self.queue_settings(queue).into()),
        }
    }
}

impl ProposedPolicies {
    /// Adds or replaces a policy.
    ///
    /// # Errors
    /// Fails if the policy's pattern is invalid.
    pub fn put(&mut self, policy: &Policy) -> Result<(), Refusal> {
        let compiled = CompiledPolicy::new(policy.clone())?;
        self.after
            .of_kind(policy.operator)
            .insert(policy.name.clone(), compiled);
        Ok(())
    }

    /// Removes the policy that has the same kind and name.
    pub fn remove(&mut self, policy: &Policy) {
        self.after.of_kind(policy.operator).remove(&policy.name);
    }

    /// Returns a queue's settings before and after the change, which may give it `new_arguments`, and
    /// their differences.
    pub fn compare_queue(
        &self,
        queue: &QueueCopy,
        new_arguments: Option<&[u8]>,
    ) -> ([QueueSettings; 2], Vec<SettingChange>) {
        if let Some(settings) = &queue.fixed_settings {
            return ([(); 2].map(|()| QueueSettings::clone(settings)), Vec::new());
        }
        let [old, new] = [None, new_arguments].map(|arguments| {
            let arguments = arguments.unwrap_or(&queue.arguments);
            without_former_expiry(&queue.name, arguments, self.level)
        });
        let sides = [(&self.before, &*old), (&self.after, &*new)];
        let [before, after] = sides.map(|(policies, arguments)| {
            let kind = type_name(arguments);
            let effective = policies.for_settings(&queue.name, kind, arguments, self.level);
            let mut settings = settings_of(kind, arguments, &effective.definition);
            add_implicit_settings(&mut settings, (&queue.name, queue.is_exclusive), self.level);
            let configured = (arguments, &effective.definition[..]);
            remove_default_delivery_limit(
                &mut settings,
                (&queue.name, kind),
                configured,
                self.level,
            );
            delivery_rate::remove_below_level(&mut settings, self.level);
            settings.expires_ms.take_if(|_| queue.is_migrating);
            let side = Side {
                policies,
                effective,
                arguments,
                queue_type: Some(kind),
            };
            (settings, side)
        });
        let mut changes = compare(&before.1, &after.1);
        changes.retain(|change| delivery_rate::is_key_active(change.key, self.level));
        ([before.0, after.0], changes)
    }

    /// Returns the policies that a queue skips after the change, unless it skips the same ones now.
    pub fn newly_skipped(
        &self,
        queue: &QueueCopy,
        new_arguments: Option<&[u8]>,
    ) -> Vec<SkippedPolicy> {
        if queue.fixed_settings.is_some() {
            return Vec::new();
        }
        let name = &queue.name;
        let kind = type_name(new_arguments.unwrap_or(&queue.arguments));
        let is_new = |policy: &&Policy| {
            let mut before = self.before.skipped(name, type_name(&queue.arguments));
            before.all(|known| known != *policy)
        };
        let after = self.after.skipped(name, kind).filter(is_new);
        after
            .map(|policy| skipped::describe(policy, kind))
            .collect()
    }

    /// Returns a new or changed policy that matches a queue, with the policy that applies instead only
    /// because its name sorts first. Operator policies can add a second pair.
    pub fn lost_ties(&self, queue: &QueueCopy, new_arguments: Option<&[u8]>) -> Vec<[&Policy; 2]> {
        if queue.fixed_settings.is_some() {
            return Vec::new();
        }
        let kind = type_name(new_arguments.unwrap_or(&queue.arguments));
        self.ties_of(PolicyTarget::Queue(&queue.name, kind))
    }

    /// Like [`Self::lost_ties`], for an exchange.
    pub fn lost_exchange_ties(&self, name: &str) -> Vec<[&Policy; 2]> {
        self.ties_of(PolicyTarget::Exchange(name))
    }

    fn ties_of(&self, object: PolicyTarget<'_>) -> Vec<[&Policy; 2]> {
        // A policy matches exchanges by default, even if it is meant for queues.
        let is_exchange = matches!(object, PolicyTarget::Exchange(_));
        let kinds = [
            (&self.before.user, &self.after.user),
            (&self.before.operator, &self.after.operator),
        ];
        let ties = kinds.into_iter().filter_map(|(before, after)| {
            let applied = select_policy(after, object)?;
            let loser = after.values().find(|new| {
                let policy = &new.policy;
                policy.priority == applied.priority
                    && policy.name != applied.name
                    && (before.get(&policy.name)).is_none_or(|old| old.policy != *policy)
                    && new.applies(object)
                    && (!is_exchange || has_exchange_key(policy))
            })?;
            Some([&loser.policy, applied])
        });
        ties.collect()
    }

    /// Returns the differences in the settings of an exchange, given its arguments before and after the
    /// change.
    pub fn compare_exchange(&self, name: &str, arguments: [&[u8]; 2]) -> Vec<SettingChange> {
        let sides = [(&self.before, arguments[0]), (&self.after, arguments[1])];
        let [before, after] = sides.map(|(policies, arguments)| Side {
            policies,
            effective: policies.effective(PolicyTarget::Exchange(name)),
            arguments,
            queue_type: None,
        });
        compare(&before, &after)
    }
}

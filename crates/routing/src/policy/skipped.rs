//! Finds the policies that would apply to a queue, if its type supported all their keys.
//!
//! Such a policy is skipped as a whole, as in RabbitMQ. Its dead-letter exchange still applies if
//! nothing else sets one, because the queue would otherwise discard what the policy means to keep.
//! Its limits stay inactive: they would remove messages that the queue has kept so far.

use super::queue_arguments::{QUORUM, STREAM};
use super::queue_settings::configured_settings;
use super::restored_copy::is_restored_copy;
use super::{
    CLASSIC_KEYS, CompiledPolicy, EffectivePolicy, Policies, PoliciesByName, PolicyTarget,
    QUEUE_KEYS, QUORUM_KEYS, STREAM_KEYS, merge_definitions, select_policy, sets_key,
};
use crate::command::aliases::argument;
use crate::table::Table;
use crate::table::view::QueueView;
use std::cmp::Reverse;
use std::fmt;
use warren_amqp091::TableBuilder;
use warren_model::FeatureLevel;
use warren_model::command::Policy;

const DEAD_LETTER_EXCHANGE: &str = "dead-letter-exchange";
/// The keys that a skipped policy can supply.
pub(super) const DEAD_LETTER_KEYS: [&str; 2] = [DEAD_LETTER_EXCHANGE, "dead-letter-routing-key"];

/// A policy that does not apply to a queue only because of the queue's type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SkippedPolicy {
    /// The policy's name.
    pub name: String,
    /// Whether it is an operator policy.
    pub is_operator: bool,
    /// The queue's type.
    pub queue_type: String,
    /// One of the policy's keys that this type does not support.
    pub key: &'static str,
}

/// Continues a sentence such as "Queue 'a' skips".
impl fmt::Display for SkippedPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, kind, key) = (&self.name, &self.queue_type, self.key);
        let operator = if self.is_operator { "operator " } else { "" };
        write!(
            f,
            "{operator}policy '{name}', because {kind} queues do not support {key}"
        )
    }
}

impl Table {
    /// Returns the policies and operator policies that a queue skips because of its type.
    pub fn skipped_policies(&self, queue: &QueueView<'_>) -> Vec<SkippedPolicy> {
        self.policies_for(queue).map_or_else(Vec::new, |policies| {
            let skipped = policies.skipped(queue.name, queue.kind);
            skipped.map(|policy| describe(policy, queue.kind)).collect()
        })
    }

    /// Like [`Self::policy_of_queue`], but includes the dead-letter keys of a skipped policy.
    pub(super) fn policy_for_settings(&self, queue: &QueueView<'_>) -> EffectivePolicy<'_> {
        self.policies_for(queue)
            .map_or_else(EffectivePolicy::default, |policies| {
                policies.for_settings(queue.name, queue.kind, queue.arguments, self.level())
            })
    }

    fn policies_for(&self, queue: &QueueView<'_>) -> Option<&Policies> {
        let number = self.find_vhost(queue.vhost)?;
        (!is_restored_copy(queue.arguments)).then(|| &self.vhosts[number].policies)
    }
}

impl Policies {
    /// Returns the policies that determine the settings of a queue.
    pub(super) fn for_settings(
        &self,
        name: &str,
        kind: &str,
        arguments: &[u8],
        level: FeatureLevel,
    ) -> EffectivePolicy<'_> {
        let mut effective = self.effective(PolicyTarget::Queue(name, kind));
        let has_own_exchange = |definition| {
            configured_settings(kind, arguments, definition)
                .any(|(key, ..)| key == DEAD_LETTER_EXCHANGE)
        };
        if level >= FeatureLevel::SAFE_DEFAULTS
            && kind != STREAM
            && let Some(policy) = skipped_among(&self.user, name, kind)
                .find(|policy| sets_key(policy, DEAD_LETTER_EXCHANGE))
            && !has_own_exchange(&effective.definition)
        {
            let mut keys = TableBuilder::new();
            for key in DEAD_LETTER_KEYS {
                if let Some(value) = argument(&policy.definition, key) {
                    keys.put_value(key.as_bytes(), &value);
                }
            }
            effective.definition = merge_definitions(&keys.into_bytes(), &effective.definition);
            effective.dead_letter_policy = Some(&policy.name);
        }
        effective
    }

    pub(super) fn skipped(
        &self,
        name: &str,
        kind: &str,
    ) -> impl Iterator<Item = &Policy> + use<'_> {
        let of_kind = |policies| skipped_among(policies, name, kind);
        of_kind(&self.user).chain(of_kind(&self.operator))
    }
}

/// Returns the skipped policies that outrank the one that applies, the highest first.
fn skipped_among<'a>(
    policies: &'a PoliciesByName,
    name: &str,
    kind: &str,
) -> std::vec::IntoIter<&'a Policy> {
    let object = PolicyTarget::Queue(name, kind);
    let is_skipped = |compiled: &&CompiledPolicy| {
        !compiled.supports_queue_type(kind)
            && compiled.targets_queue_type(kind)
            && compiled.pattern.is_match(name)
    };
    let skipped = policies.values().filter(is_skipped);
    let mut skipped = Vec::from_iter(skipped.map(|compiled| &compiled.policy));
    let rank = |policy: &'a Policy| (Reverse(policy.priority), &policy.name);
    if !skipped.is_empty()
        && let Some(applied) = select_policy(policies, object)
    {
        skipped.retain(|policy| rank(policy) < rank(applied));
    }
    skipped.sort_by_key(|policy| rank(policy));
    skipped.into_iter()
}

pub(super) fn describe(policy: &Policy, kind: &str) -> SkippedPolicy {
    SkippedPolicy {
        name: policy.name.clone(),
        is_operator: policy.operator,
        queue_type: kind.to_owned(),
        key: unsupported_key(policy, kind).unwrap_or_default(),
    }
}

/// Returns a key of the policy that queues of this type do not support.
pub(super) fn unsupported_key(policy: &Policy, kind: &str) -> Option<&'static str> {
    let lists: &[&[&'static str]] = match kind {
        QUORUM => &[&CLASSIC_KEYS, &STREAM_KEYS],
        STREAM => &[&QUEUE_KEYS, &QUORUM_KEYS, &CLASSIC_KEYS],
        _ => &[&QUORUM_KEYS, &STREAM_KEYS],
    };
    let mut keys = lists.iter().copied().flatten().copied();
    keys.find(|key| sets_key(policy, key))
}

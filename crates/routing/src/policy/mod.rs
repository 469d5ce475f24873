//! Policies and operator policies.
//!
//! A policy supplies settings to the queues and exchanges of a virtual host whose names match its
//! pattern. Only one policy applies to an object: the one with the highest priority, with ties
//! going to the first name. The operator policy is chosen the same way. A policy does not match a
//! queue whose type does not support one of its keys; see [`skipped`].
//!
//! If both policies set a key, the lower value wins for [`LOWER_WINS_KEYS`], the higher for
//! [`HIGHER_WINS_KEYS`], and the operator's value otherwise.
//!
//! Two derived values are cached so that routing and placement never evaluate policies: an
//! exchange's alternate exchange and a quorum queue's replica count. Cache any new routing or
//! placement key likewise in [`Table::refresh_policy_caches`]. Keys that affect a queue's messages
//! belong in [`Table::queue_settings`].
//!
//! Cost: a policy change visits the [affected] objects, which its old or new pattern matches. A
//! declaration scans the virtual host's policies.

pub(crate) mod affected;
pub(crate) mod comparison;
pub(crate) mod delivery_rate;
mod former_expiry;
pub(crate) mod group_by;
pub(crate) mod locator;
pub(crate) mod matcher;
pub(crate) mod pattern;
pub(crate) mod pcre;
pub(crate) mod proposed;
pub(crate) mod queue_arguments;
pub(crate) mod queue_settings;
pub(crate) mod restored_copy;
mod session_queues;
pub(crate) mod skipped;
pub(crate) mod stream_arguments;
mod stream_bounds;

use crate::command::apply::ApplyOutput;
use crate::exchange::Exchange;
use crate::policy::pattern::Pattern;
use crate::record::{self, restore::reject_duplicate};
use crate::replay_rules;
use crate::table::{Table, set_group_size};
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_amqp091::{Table as FieldTable, TableBuilder, Value};
use warren_model::command::{ApplyTo, Policy};
use warren_model::{FeatureLevel, Refusal, author};

/// Keys for which the lower of the policy and operator policy values applies.
const LOWER_WINS_KEYS: [&[u8]; 10] = [
    b"consumer-disconnected-timeout",
    b"consumer-timeout",
    b"message-ttl",
    b"expires",
    b"max-length",
    b"max-length-bytes",
    b"max-in-memory-bytes",
    b"max-in-memory-length",
    b"delivery-limit",
    b"delayed-retry-max",
];
/// Keys for which the higher value applies, so that the operator policy sets a minimum.
const HIGHER_WINS_KEYS: [&[u8]; 2] = [GROUP_SIZE.as_bytes(), b"delayed-retry-min"];
/// Policy key for the exchange that receives unroutable messages.
const ALTERNATE: &str = "alternate-exchange";
/// Policy key for the replica count of quorum queues.
const GROUP_SIZE: &str = "target-group-size";
/// Policy key for the replica count of streams.
const CLUSTER_SIZE: &str = "initial-cluster-size";
/// Keys that only streams support. This list and the next two mirror RabbitMQ's
/// `unsupported_policies`.
const STREAM_KEYS: [&str; 3] = [CLUSTER_SIZE, "max-age", "stream-max-segment-size-bytes"];
/// Keys that classic queues do not support.
const QUORUM_KEYS: [&str; 5] = [
    "dead-letter-strategy",
    "delivery-limit",
    "max-in-memory-bytes",
    "max-in-memory-length",
    GROUP_SIZE,
];
/// Keys that quorum queues do not support.
const CLASSIC_KEYS: [&str; 8] = [
    "ha-mode",
    "ha-params",
    "ha-promote-on-failure",
    "ha-promote-on-shutdown",
    "ha-sync-mode",
    "max-priority",
    "queue-master-locator",
    "queue-mode",
];
/// Keys that streams do not support, in addition to the previous two lists.
const QUEUE_KEYS: [&str; 10] = [
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "delivery-burst",
    "delivery-rate",
    "expires",
    "group-by",
    "max-length",
    "message-ttl",
    "overflow",
    "x-message-deduplication",
];
/// Limit on the compiled size of a policy's pattern.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// The policies in effect for one queue or exchange.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct EffectivePolicy<'a> {
    /// The policy that applies.
    pub policy: Option<&'a str>,
    /// The operator policy that applies.
    pub operator_policy: Option<&'a str>,
    /// The merged definition of both policies, as a raw field table.
    pub definition: Vec<u8>,
    /// The skipped policy whose dead-letter keys the definition includes.
    dead_letter_policy: Option<&'a str>,
}

/// A virtual host's policies of one kind, by name.
type PoliciesByName = BTreeMap<String, CompiledPolicy>;

/// The policies of one virtual host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policies {
    user: PoliciesByName,
    operator: PoliciesByName,
}

/// A policy with its compiled pattern.
#[derive(Clone, Debug)]
pub(crate) struct CompiledPolicy {
    policy: Policy,
    pattern: Pattern,
    /// Whether classic queues support all of the policy's keys.
    supports_classic: bool,
    /// Whether quorum queues support all of the policy's keys.
    supports_quorum: bool,
    /// Whether streams support all of the policy's keys.
    supports_streams: bool,
}

/// An object that a policy may apply to.
#[derive(Clone, Copy)]
enum PolicyTarget<'a> {
    Exchange(&'a str),
    /// The queue's name and type.
    Queue(&'a str, &'a str),
    /// Likewise, before [`replay_rules::matches_keys_by_type`].
    QueueIgnoringKeys(&'a str, &'a str),
}

/// Returns whether a policy defines federation links.
pub(crate) fn federates(policy: &Policy) -> bool {
    FieldTable::parse(&policy.definition)
        .unwrap_or_default()
        .iter()
        .any(|(name, _)| name.as_bytes().starts_with(b"federation-upstream"))
}

/// Returns whether a policy sets anything for an exchange.
fn has_exchange_key(policy: &Policy) -> bool {
    let definition = FieldTable::parse(&policy.definition).unwrap_or_default();
    definition.get(ALTERNATE).is_some() || federates(policy)
}

impl CompiledPolicy {
    pub(crate) fn new(policy: Policy) -> Result<Self, Refusal> {
        Self::for_level(policy, FeatureLevel::NEWEST)
    }

    fn for_level(policy: Policy, level: FeatureLevel) -> Result<Self, Refusal> {
        let text = &policy.pattern;
        let pattern = Pattern::for_level(level, text, PATTERN_BYTES_MAX).map_err(|error| {
            Refusal::precondition_failed(format!(
                "the pattern of policy '{}' is not a valid regular expression: {error}",
                policy.name
            ))
        })?;
        let supports = |kind| skipped::unsupported_key(&policy, kind).is_none();
        Ok(Self {
            supports_classic: supports("classic"),
            supports_quorum: supports(queue_arguments::QUORUM),
            supports_streams: supports(queue_arguments::STREAM),
            policy,
            pattern,
        })
    }

    fn supports_queue_type(&self, kind: &str) -> bool {
        match kind {
            queue_arguments::QUORUM => self.supports_quorum,
            queue_arguments::STREAM => self.supports_streams,
            _ => self.supports_classic,
        }
    }

    fn targets_queue_type(&self, kind: &str) -> bool {
        match self.policy.apply_to {
            ApplyTo::All | ApplyTo::Queues => true,
            ApplyTo::ClassicQueues => kind == "classic",
            ApplyTo::QuorumQueues => kind == "quorum",
            ApplyTo::Streams => kind == "stream",
            ApplyTo::Exchanges => false,
        }
    }

    fn applies(&self, object: PolicyTarget<'_>) -> bool {
        let (name, kind_matches) = match object {
            PolicyTarget::Exchange(name) => {
                let all = matches!(self.policy.apply_to, ApplyTo::All | ApplyTo::Exchanges);
                (name, all)
            }
            PolicyTarget::Queue(name, kind) => (
                name,
                self.targets_queue_type(kind) && self.supports_queue_type(kind),
            ),
            PolicyTarget::QueueIgnoringKeys(name, kind) => (name, self.targets_queue_type(kind)),
        };
        kind_matches && self.pattern.is_match(name)
    }
}

/// Returns the highest-priority policy that matches `object`.
fn select_policy<'a>(policies: &'a PoliciesByName, object: PolicyTarget<'_>) -> Option<&'a Policy> {
    let matching = policies
        .values()
        .filter(|compiled| compiled.applies(object));
    // `max_by_key` returns the last of equal maxima, so reverse the order to make the first name
    // win.
    matching
        .rev()
        .max_by_key(|compiled| compiled.policy.priority)
        .map(|compiled| &compiled.policy)
}

/// Returns whether the policy's value for `key` takes precedence over the operator policy's.
fn policy_value_wins(key: &[u8], policy_value: i128, operator_value: i128) -> bool {
    // A negative delivery limit means unlimited, so it counts as the highest value.
    if key == b"delivery-limit" && policy_value.min(operator_value) < 0 {
        return policy_value > operator_value;
    }
    (LOWER_WINS_KEYS.contains(&key) && policy_value < operator_value)
        || (HIGHER_WINS_KEYS.contains(&key) && policy_value > operator_value)
}

/// Merges the definitions of a policy and an operator policy.
fn merge_definitions(policy: &[u8], operator: &[u8]) -> Vec<u8> {
    let [policy, operator] =
        [policy, operator].map(|raw| FieldTable::parse(raw).unwrap_or_default());
    let mut all: BTreeMap<&[u8], Value<'_>> = BTreeMap::new();
    for (key, value) in policy.iter() {
        all.entry(key.as_bytes()).or_insert(value);
    }
    for (key, value) in operator.iter() {
        let key = key.as_bytes();
        let policy_value = all.get(key).and_then(Value::as_integer);
        let both = policy_value.zip(value.as_integer());
        if !both.is_some_and(|(policy_value, operator_value)| {
            policy_value_wins(key, policy_value, operator_value)
        }) {
            all.insert(key, value);
        }
    }
    let mut builder = TableBuilder::new();
    for (key, value) in &all {
        builder.put_value(key, value);
    }
    builder.into_bytes()
}

/// Returns the slots of all objects, or of those that match `only`.
fn matching_slots(slots: &BTreeMap<Arc<str>, u32>, only: Option<&Pattern>) -> Vec<u32> {
    let Some(pattern) = only else {
        return slots.values().copied().collect();
    };
    let matching = pattern
        .candidates(slots)
        .filter(|(name, _)| pattern.is_match(name));
    matching.map(|(_, slot)| slot).collect()
}

fn sets_key(policy: &Policy, key: &str) -> bool {
    let definition = FieldTable::parse(&policy.definition);
    definition.is_ok_and(|definition| definition.get(key).is_some())
}

impl Policies {
    fn of_kind(&mut self, operator: bool) -> &mut PoliciesByName {
        if operator {
            &mut self.operator
        } else {
            &mut self.user
        }
    }

    fn effective(&self, object: PolicyTarget<'_>) -> EffectivePolicy<'_> {
        if self.user.is_empty() && self.operator.is_empty() {
            return EffectivePolicy::default();
        }
        let policy = select_policy(&self.user, object);
        let operator = select_policy(&self.operator, object);
        let raw = |policy: Option<&Policy>| policy.map_or(Vec::new(), |p| p.definition.clone());
        EffectivePolicy {
            policy: policy.map(|policy| policy.name.as_str()),
            operator_policy: operator.map(|policy| policy.name.as_str()),
            definition: merge_definitions(&raw(policy), &raw(operator)),
            dead_letter_policy: None,
        }
    }

    /// Returns the alternate exchange that policies set for `exchange`. The default exchange never
    /// has one.
    pub(crate) fn alternate(&self, exchange: &str) -> Option<Box<str>> {
        if exchange.is_empty() {
            return None;
        }
        let effective = self.effective(PolicyTarget::Exchange(exchange));
        let definition = FieldTable::parse(&effective.definition).ok()?;
        let Some(Value::LongStr(name)) = definition.get(ALTERNATE) else {
            return None;
        };
        Some(String::from_utf8_lossy(name).into())
    }

    /// Returns the replica count that a queue requests. As in RabbitMQ, this is the greater of its
    /// argument and its policy value, or 0 if neither is set.
    pub(crate) fn group_size(&self, name: &str, arguments: &[u8], level: FeatureLevel) -> u32 {
        let by_argument = queue_arguments::group_size(arguments).unwrap_or(0);
        let kind = queue_arguments::type_name(arguments);
        let key = match kind {
            queue_arguments::QUORUM => GROUP_SIZE,
            queue_arguments::STREAM => CLUSTER_SIZE,
            _ => return by_argument,
        };
        let effective = self.effective(match replay_rules::matches_keys_by_type(level) {
            true => PolicyTarget::Queue(name, kind),
            false => PolicyTarget::QueueIgnoringKeys(name, kind),
        });
        let definition = FieldTable::parse(&effective.definition).unwrap_or_default();
        let by_policy = definition.get(key).and_then(|value| value.as_integer());
        let by_policy = by_policy.map_or(0, |size| u32::try_from(size.max(0)).unwrap_or(u32::MAX));
        by_argument.max(by_policy)
    }

    fn all(&self) -> impl Iterator<Item = &Policy> {
        let all = self.user.values().chain(self.operator.values());
        all.map(|compiled| &compiled.policy)
    }
}

impl Exchange {
    /// Returns the name of the alternate exchange. The exchange's own argument takes precedence
    /// over a policy.
    #[inline]
    pub(crate) fn alternate(&self) -> Option<&str> {
        self.alternate
            .as_deref()
            .or(self.policy_alternate.as_deref())
            // The default exchange cannot be an alternate, because it has no explicit bindings to
            // follow.
            .filter(|name| !name.is_empty())
    }
}

impl Table {
    pub(crate) fn put_policy(
        &mut self,
        policy: &Policy,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let vhost = self.vhost(&policy.vhost)?;
        let compiled = CompiledPolicy::for_level(policy.clone(), self.level())?;
        if compiled.pattern.needs_backtracking() && !replay_rules::allows_backtracking(self.level())
        {
            return Err(Refusal::precondition_failed(format!(
                "the pattern of policy '{}' uses look-around or backreferences",
                policy.name
            )));
        }
        let key = record::policy_key(&policy.vhost, policy.operator, &policy.name);
        let value = record::policy_value(policy);
        let by_name = self.vhosts[vhost].policies.of_kind(policy.operator);
        let before = by_name.insert(policy.name.clone(), compiled.clone());
        if before.as_ref().is_some_and(|old| old.policy == *policy) {
            return Ok(());
        }
        let previous = before.as_ref().map(|old| record::policy_value(&old.policy));
        self.update_record(applied, key, previous, Some(value));
        let removed = before.as_ref().map(|old| &old.policy);
        for changed in before.iter().chain([&compiled]) {
            self.follow_policy_change(vhost, changed, removed);
        }
        Ok(())
    }

    pub(crate) fn delete_policy(
        &mut self,
        vhost: &str,
        operator: bool,
        name: &str,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let number = self.vhost(vhost)?;
        let by_name = self.vhosts[number].policies.of_kind(operator);
        if let Some(compiled) = by_name.remove(name) {
            let key = record::policy_key(vhost, operator, name);
            self.erase(applied, key, &record::policy_value(&compiled.policy));
            self.erase_author(&author::policy_key(vhost, name), applied);
            self.follow_policy_change(number, &compiled, Some(&compiled.policy));
        }
        Ok(())
    }

    /// Updates the objects that match `changed`, which has just been added or removed.
    fn follow_policy_change(
        &mut self,
        vhost: u32,
        changed: &CompiledPolicy,
        removed: Option<&Policy>,
    ) {
        self.changed_patterns.add(&self.vhosts[vhost].name, changed);
        self.refresh_policy_caches(vhost, Some(&changed.pattern), removed);
    }

    /// Recomputes the cached policy values of a virtual host's objects, or of those that match `only`.
    /// `removed` is the policy that was just deleted or replaced.
    fn refresh_policy_caches(
        &mut self,
        vhost: u32,
        only: Option<&Pattern>,
        removed: Option<&Policy>,
    ) {
        let (entry, level) = (&self.vhosts[vhost], self.level());
        // Most policies set neither key. Skipping the scan keeps an import of many policies from
        // matching each against every exchange and queue.
        let is_key_used = |key| {
            entry
                .policies
                .all()
                .chain(removed)
                .any(|p| sets_key(p, key))
        };
        if is_key_used(ALTERNATE) {
            for slot in matching_slots(&entry.exchanges, only) {
                let exchange = &mut self.exchanges[slot];
                exchange.policy_alternate = entry.policies.alternate(&exchange.name);
            }
        }
        if is_key_used(GROUP_SIZE) || is_key_used(CLUSTER_SIZE) {
            for slot in matching_slots(&entry.queues, only) {
                let queue = &mut self.queues[slot];
                let group_size = entry
                    .policies
                    .group_size(&queue.name, &queue.arguments, level);
                set_group_size(&mut self.group_sizes, queue, group_size);
            }
        }
    }

    /// Recompiles all patterns and recomputes cached values. Called after a restore and when the
    /// feature level rises.
    pub(crate) fn recompile_policies(&mut self) {
        let vhosts: Vec<u32> = self.vhost_numbers.values().copied().collect();
        let level = self.level();
        for vhost in vhosts {
            let Policies { user, operator } = &mut self.vhosts[vhost].policies;
            for compiled in user.values_mut().chain(operator.values_mut()) {
                // The pattern was accepted at this feature level or a lower one, so it still
                // compiles.
                if let Ok(pattern) =
                    Pattern::for_level(level, &compiled.policy.pattern, PATTERN_BYTES_MAX)
                {
                    compiled.pattern = pattern;
                }
            }
            self.refresh_policy_caches(vhost, None, None);
        }
    }

    /// Erases the policies of a virtual host that is being deleted.
    pub(crate) fn erase_policies(&mut self, vhost: u32, applied: &mut ApplyOutput) {
        let policies = std::mem::take(&mut self.vhosts[vhost].policies);
        for policy in policies.all() {
            let key = record::policy_key(&policy.vhost, policy.operator, &policy.name);
            self.erase(applied, key, &record::policy_value(policy));
            self.erase_author(&author::policy_key(&policy.vhost, &policy.name), applied);
        }
        // The queues of a hidden virtual host remain, and must have the same group sizes as after a restore.
        let sets_size =
            |policy: &&Policy| sets_key(policy, GROUP_SIZE) || sets_key(policy, CLUSTER_SIZE);
        self.refresh_policy_caches(vhost, None, policies.all().find(sets_size));
    }

    pub(crate) fn load_policy(&mut self, policy: Policy) -> Result<(), &'static str> {
        let vhost = self.loaded_vhost(&policy.vhost)?;
        let (name, operator) = (policy.name.clone(), policy.operator);
        // The feature level may not be loaded yet. `recompile_policies` applies it afterwards.
        let compiled = CompiledPolicy::new(policy)
            .map_err(|_| "its pattern is not a valid regular expression")?;
        let by_name = self.vhosts[vhost].policies.of_kind(operator);
        reject_duplicate(by_name.insert(name, compiled).is_some())
    }

    pub(crate) fn policy_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        self.vhost_numbers
            .values()
            .flat_map(|number| self.vhosts[*number].policies.all())
            .map(|policy| {
                let key = record::policy_key(&policy.vhost, policy.operator, &policy.name);
                (key, record::policy_value(policy))
            })
    }

    /// Returns a virtual host's policies or operator policies, sorted by name. Empty if the virtual
    /// host does not exist.
    pub fn policies(&self, vhost: &str, operator: bool) -> impl Iterator<Item = &Policy> {
        let entries = self.find_vhost(vhost).map(|number| {
            let policies = &self.vhosts[number].policies;
            if operator {
                policies.operator.values()
            } else {
                policies.user.values()
            }
        });
        entries
            .into_iter()
            .flatten()
            .map(|compiled| &compiled.policy)
    }

    /// Looks up a policy or operator policy by name.
    pub fn policy(&self, vhost: &str, operator: bool, name: &str) -> Option<&Policy> {
        let Policies {
            user,
            operator: of_operator,
        } = &self.vhosts[self.find_vhost(vhost)?].policies;
        let by_name = if operator { of_operator } else { user };
        Some(&by_name.get(name)?.policy)
    }

    /// The policies in effect for an exchange. The default exchange has none.
    pub fn policy_of_exchange(&self, vhost: &str, name: &str) -> EffectivePolicy<'_> {
        match self.find_vhost(vhost) {
            Some(number) if !name.is_empty() => {
                let policies = &self.vhosts[number].policies;
                policies.effective(PolicyTarget::Exchange(name))
            }
            Some(_) | None => EffectivePolicy::default(),
        }
    }

    /// The policies in effect for a queue of this type.
    pub fn policy_of_queue(&self, vhost: &str, name: &str, kind: &str) -> EffectivePolicy<'_> {
        let is_inert = self
            .queue(vhost, name)
            .is_some_and(|queue| restored_copy::is_restored_copy(queue.arguments));
        let number = self.find_vhost(vhost).filter(|_| !is_inert);
        number.map_or_else(EffectivePolicy::default, |number| {
            let policies = &self.vhosts[number].policies;
            policies.effective(PolicyTarget::Queue(name, kind))
        })
    }
}

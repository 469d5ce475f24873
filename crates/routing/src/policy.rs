//! Policies: arguments for all queues and exchanges of a virtual host whose names match, and operator policies, which bound them.
//!
//! Of the policies that match an object the one with the greatest priority applies, whole; among
//! equals the one whose name comes first. The same goes for operator policies. Where both set a
//! key, the lower number applies if the key is a bound ([`LOWER_WINS_KEYS`]), the higher one if it is a
//! least one ([`HIGHER_WINS_KEYS`]), else what the operator says. A policy with a key that a queue's type
//! lacks does not match the queue. Values derived from policies are kept as they change, so that
//! routing does not ask for them: an exchange's alternate exchange, and how many replicas a quorum
//! queue asks for. A new key that acts on routing or placement is kept alike in
//! [`Table::refresh_policy_caches`]; one that acts on a queue's contents is part of its
//! [`Table::queue_settings`].
//! Cost: while any policy of a virtual host has such a key, a change of its policies takes a look
//! at each of its exchanges or queues; a declare looks at the virtual host's policies.

use crate::apply::{ApplyOutput, TableEvent};
use crate::exchange::Exchange;
use crate::pattern::Pattern;
use crate::queue::Queue;
use crate::queue_arguments;
use crate::record;
use crate::table::{Table, set_group_size};
use std::collections::BTreeMap;
use warren_model::command::{ApplyTo, Policy};
use warren_model::{FeatureLevel, Refusal};
use warren_protocol::{Table as FieldTable, TableBuilder, Value};

/// Keys of which the lower one applies.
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
/// Keys of which the higher one applies: what an operator asks for at least.
const HIGHER_WINS_KEYS: [&[u8]; 2] = [GROUP_SIZE.as_bytes(), b"delayed-retry-min"];
/// Where an exchange's messages go that it has no binding for.
const ALTERNATE: &str = "alternate-exchange";
/// How many replicas quorum queues are to have.
const GROUP_SIZE: &str = "target-group-size";
/// Keys that only streams have. These three lists are RabbitMQ's `unsupported_policies`.
const STREAM_KEYS: [&str; 3] = [
    "initial-cluster-size",
    "max-age",
    "stream-max-segment-size-bytes",
];
/// Keys that classic queues lack.
const QUORUM_KEYS: [&str; 5] = [
    "dead-letter-strategy",
    "delivery-limit",
    "max-in-memory-bytes",
    "max-in-memory-length",
    GROUP_SIZE,
];
/// Keys that quorum queues lack.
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
/// A pattern's compiled size.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// The policies in effect for one queue or exchange.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct EffectivePolicy<'a> {
    /// The policy that applies.
    pub policy: Option<&'a str>,
    /// The operator policy that applies.
    pub operator_policy: Option<&'a str>,
    /// Both merged: raw field table entries.
    pub definition: Vec<u8>,
}

/// A virtual host's policies of one kind, by name.
type PoliciesByName = BTreeMap<String, CompiledPolicy>;

/// The policies of one virtual host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policies {
    user: PoliciesByName,
    operator: PoliciesByName,
}

#[derive(Clone, Debug)]
struct CompiledPolicy {
    policy: Policy,
    pattern: Pattern,
    /// Classic queues have all its keys.
    supports_classic: bool,
    /// Quorum queues have all its keys.
    supports_quorum: bool,
}

/// An object that a policy may apply to.
#[derive(Clone, Copy)]
enum PolicyTarget<'a> {
    Exchange(&'a str),
    /// Name, type, and the cluster's level.
    Queue(&'a str, &'a str, FeatureLevel),
}

impl CompiledPolicy {
    fn new(policy: Policy, level: FeatureLevel) -> Result<Self, Refusal> {
        let text = &policy.pattern;
        let pattern = Pattern::for_level(level, text, PATTERN_BYTES_MAX).map_err(|error| {
            let reason = match Pattern::with_size_limit(text, PATTERN_BYTES_MAX) {
                Ok(_) => "takes a newer release on all nodes".to_owned(),
                Err(_) => format!("is no regular expression: {error}"),
            };
            Refusal::precondition_failed(format!(
                "the pattern of policy '{}' {reason}",
                policy.name
            ))
        })?;
        let lacks = |keys: &[&str]| {
            !keys
                .iter()
                .chain(&STREAM_KEYS)
                .any(|key| sets_key(&policy, key))
        };
        Ok(Self {
            supports_classic: lacks(&QUORUM_KEYS),
            supports_quorum: lacks(&CLASSIC_KEYS),
            policy,
            pattern,
        })
    }

    fn supports_queue_type(&self, kind: &str) -> bool {
        if kind == queue_arguments::QUORUM {
            self.supports_quorum
        } else {
            self.supports_classic
        }
    }

    fn applies(&self, object: PolicyTarget<'_>) -> bool {
        let (name, kind_matches) = match object {
            PolicyTarget::Exchange(name) => {
                let all = matches!(self.policy.apply_to, ApplyTo::All | ApplyTo::Exchanges);
                (name, all)
            }
            PolicyTarget::Queue(name, kind, level) => {
                let kind_matches = match self.policy.apply_to {
                    ApplyTo::All | ApplyTo::Queues => true,
                    ApplyTo::ClassicQueues => kind == "classic",
                    ApplyTo::QuorumQueues => kind == "quorum",
                    ApplyTo::Streams => kind == "stream",
                    ApplyTo::Exchanges => false,
                };
                // Nodes of older releases look at no keys, and all have to agree on replicas.
                (
                    name,
                    kind_matches
                        && (level < FeatureLevel::KEYS_BY_TYPE || self.supports_queue_type(kind)),
                )
            }
        };
        kind_matches && self.pattern.is_match(name)
    }
}

/// The one that applies.
fn select_policy<'a>(policies: &'a PoliciesByName, object: PolicyTarget<'_>) -> Option<&'a Policy> {
    let matching = policies
        .values()
        .filter(|compiled| compiled.applies(object));
    // Of several greatest ones `max_by_key` takes the last, which the order by name turned round makes the first.
    matching
        .rev()
        .max_by_key(|compiled| compiled.policy.priority)
        .map(|compiled| &compiled.policy)
}

/// Whether a policy's number applies although an operator policy has one.
fn policy_value_wins(key: &[u8], policy_value: i128, operator_value: i128) -> bool {
    // A negative one means that there is no limit, which is the most.
    if key == b"delivery-limit" && policy_value.min(operator_value) < 0 {
        return policy_value > operator_value;
    }
    (LOWER_WINS_KEYS.contains(&key) && policy_value < operator_value)
        || (HIGHER_WINS_KEYS.contains(&key) && policy_value > operator_value)
}

/// Merges definitions.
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
        }
    }

    /// The alternate exchange that policies give an exchange. The default exchange takes everything and has none.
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

    /// How many replicas a queue asks for: by its argument or by policy, whichever is more, as in RabbitMQ; 0 if neither says.
    pub(crate) fn group_size(&self, queue: &Queue, level: FeatureLevel) -> u32 {
        let by_argument = queue_arguments::group_size(&queue.arguments).unwrap_or(0);
        let kind = queue_arguments::type_name(&queue.arguments);
        if kind != queue_arguments::QUORUM {
            return by_argument;
        }
        let effective = self.effective(PolicyTarget::Queue(&queue.name, kind, level));
        let definition = FieldTable::parse(&effective.definition).unwrap_or_default();
        let by_policy = definition
            .get(GROUP_SIZE)
            .and_then(|value| value.as_integer());
        let by_policy = by_policy.map_or(0, |size| u32::try_from(size.max(0)).unwrap_or(u32::MAX));
        by_argument.max(by_policy)
    }

    fn all(&self) -> impl Iterator<Item = &Policy> {
        let all = self.user.values().chain(self.operator.values());
        all.map(|compiled| &compiled.policy)
    }
}

impl Exchange {
    /// Where a message goes that this exchange has no binding for: by its own definition, else by policy.
    #[inline]
    pub(crate) fn alternate(&self) -> Option<&str> {
        self.alternate
            .as_deref()
            .or(self.policy_alternate.as_deref())
            // The default exchange has no bindings that could be followed from another one.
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
        let compiled = CompiledPolicy::new(policy.clone(), self.level())?;
        // Nodes of older releases refuse it, and all have to agree.
        if compiled.pattern.needs_backtracking() && self.level() < FeatureLevel::PATTERN_LOOKAROUND
        {
            return Err(Refusal::precondition_failed(format!(
                "the pattern of policy '{}' looks around: that takes a newer release on all nodes",
                policy.name
            )));
        }
        let key = record::policy_key(&policy.vhost, policy.operator, &policy.name);
        let value = record::policy_value(policy);
        let by_name = self.vhosts[vhost].policies.of_kind(policy.operator);
        let before = by_name.insert(policy.name.clone(), compiled);
        match &before {
            Some(before) if before.policy == *policy => return Ok(()),
            Some(before) => {
                self.replace(applied, key, &record::policy_value(&before.policy), value);
            }
            None => self.put(applied, key, value),
        }
        applied.events.push(TableEvent::QueueSettingsChanged);
        self.refresh_policy_caches(vhost, before.map(|compiled| compiled.policy).as_ref());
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
            applied.events.push(TableEvent::QueueSettingsChanged);
            self.refresh_policy_caches(number, Some(&compiled.policy));
        }
        Ok(())
    }

    /// Derives anew what is kept of policies. `gone`: one that does not hold any more.
    fn refresh_policy_caches(&mut self, vhost: u32, removed: Option<&Policy>) {
        let (entry, level) = (&self.vhosts[vhost], self.level());
        // Most policies set neither, and then nothing is kept of any: an import of many asks none of them about each exchange and queue.
        let is_key_used = |key| {
            entry
                .policies
                .all()
                .chain(removed)
                .any(|p| sets_key(p, key))
        };
        if is_key_used(ALTERNATE) {
            for slot in entry.exchanges.values() {
                let exchange = &mut self.exchanges[*slot];
                exchange.policy_alternate = entry.policies.alternate(&exchange.name);
            }
        }
        if is_key_used(GROUP_SIZE) {
            for slot in entry.queues.values() {
                let queue = &mut self.queues[*slot];
                let group_size = entry.policies.group_size(queue, level);
                set_group_size(&mut self.group_sizes, queue, group_size);
            }
        }
    }

    /// All policies of a table that is restored are there, or the level has changed which apply.
    pub(crate) fn recompile_policies(&mut self) {
        let vhosts: Vec<u32> = self.vhost_numbers.values().copied().collect();
        let level = self.level();
        for vhost in vhosts {
            let Policies { user, operator } = &mut self.vhosts[vhost].policies;
            for compiled in user.values_mut().chain(operator.values_mut()) {
                // A pattern was taken at this level or a lower one, so it is taken now.
                if let Ok(pattern) =
                    Pattern::for_level(level, &compiled.policy.pattern, PATTERN_BYTES_MAX)
                {
                    compiled.pattern = pattern;
                }
            }
            self.refresh_policy_caches(vhost, None);
        }
    }

    /// The virtual host is about to go.
    pub(crate) fn erase_policies(&mut self, vhost: u32, applied: &mut ApplyOutput) {
        let policies = std::mem::take(&mut self.vhosts[vhost].policies);
        for policy in policies.all() {
            let key = record::policy_key(&policy.vhost, policy.operator, &policy.name);
            self.erase(applied, key, &record::policy_value(policy));
        }
    }

    pub(crate) fn load_policy(&mut self, policy: Policy) -> Result<(), &'static str> {
        let vhost = self
            .find_vhost(&policy.vhost)
            .ok_or("its virtual host is missing")?;
        let (name, operator) = (policy.name.clone(), policy.operator);
        // The level may not be loaded yet: `recompile_policies` reads the pattern by it.
        let compiled = CompiledPolicy::new(policy, FeatureLevel::NEWEST)
            .map_err(|_| "its pattern is no regular expression")?;
        let by_name = self.vhosts[vhost].policies.of_kind(operator);
        if by_name.insert(name, compiled).is_some() {
            return Err("it is given twice");
        }
        Ok(())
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

    pub(crate) fn put_global(
        &mut self,
        name: &str,
        value: &str,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let (key, new) = (record::global_key(name), record::global_value(value));
        match self.globals.insert(name.to_owned(), value.to_owned()) {
            Some(before) if before == value => {}
            Some(before) => self.replace(applied, key, &record::global_value(&before), new),
            None => self.put(applied, key, new),
        }
        Ok(())
    }

    pub(crate) fn delete_global(
        &mut self,
        name: &str,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        if let Some(value) = self.globals.remove(name) {
            self.erase(
                applied,
                record::global_key(name),
                &record::global_value(&value),
            );
        }
        Ok(())
    }

    pub(crate) fn global_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let all = self.globals.iter();
        all.map(|(name, value)| (record::global_key(name), record::global_value(value)))
    }

    /// A virtual host's policies, or its operator policies, by name. None if there is no such virtual host.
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

    /// A policy.
    pub fn policy(&self, vhost: &str, operator: bool, name: &str) -> Option<&Policy> {
        self.policies(vhost, operator).find(|p| p.name == name)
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
        let number = self.find_vhost(vhost);
        number.map_or_else(EffectivePolicy::default, |number| {
            let policies = &self.vhosts[number].policies;
            policies.effective(PolicyTarget::Queue(name, kind, self.level()))
        })
    }

    /// The JSON of a global parameter.
    pub fn global_parameter(&self, name: &str) -> Option<&str> {
        self.globals.get(name).map(String::as_str)
    }

    /// Global parameters by name, with their JSON.
    pub fn global_parameters(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.globals.iter();
        all.map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

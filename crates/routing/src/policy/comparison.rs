//! Compares the effective settings of one queue or exchange before and after a proposed change.
//!
//! A change need not name the object. Another policy can displace its policy, and a new queue type can
//! detach it.

use super::queue_arguments::{DEFAULT_TYPE, QUORUM};
use super::queue_settings::{DEFAULT_DELIVERY_LIMIT, configured_settings};
use super::skipped::DEAD_LETTER_KEYS;
use super::{ALTERNATE, CLUSTER_SIZE, EffectivePolicy, GROUP_SIZE, Policies};
use crate::arguments::{as_text, equivalent};
use crate::command::aliases::argument;
use std::collections::{BTreeMap, BTreeSet};
use warren_amqp091::{OwnedValue, Table as FieldTable, Value};
use warren_model::command::Policy;

const FEDERATION_KEYS: [&str; 3] = [
    "federation-upstream",
    "federation-upstream-pattern",
    "federation-upstream-set",
];
const DELIVERY_LIMIT: &str = "delivery-limit";

/// A setting whose effective value changes.
#[derive(Clone, Debug)]
pub struct SettingChange {
    /// The policy key.
    pub key: &'static str,
    /// The present setting, if there is one.
    pub before: Option<Setting>,
    /// The new setting, if there is one.
    pub after: Option<Setting>,
    /// Whether the present value comes from a policy that stays as it is, but stops applying.
    pub is_displaced: bool,
}

/// The effective value of a setting.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The value.
    pub value: OwnedValue,
    /// Where it comes from.
    pub origin: SettingOrigin,
}

/// Where the effective value of a setting comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingOrigin {
    /// The default of the queue's type.
    Default,
    /// An argument of the object.
    Argument,
    /// The policy with this name.
    Policy(String),
    /// The operator policy with this name.
    OperatorPolicy(String),
}

/// Everything that determines an object's settings on one side of a change.
pub(super) struct Side<'a> {
    pub(super) policies: &'a Policies,
    pub(super) effective: EffectivePolicy<'a>,
    pub(super) arguments: &'a [u8],
    /// The queue's type, or `None` for an exchange.
    pub(super) queue_type: Option<&'static str>,
}

type Values<'a> = BTreeMap<&'static str, (Value<'a>, SettingOrigin)>;

/// Returns the settings whose values differ, sorted by key.
pub(super) fn compare(before: &Side<'_>, after: &Side<'_>) -> Vec<SettingChange> {
    if before.arguments == after.arguments
        && before.effective.definition == after.effective.definition
    {
        return Vec::new();
    }
    let (old, new) = (before.values(), after.values());
    let keys: BTreeSet<&'static str> = old.keys().chain(new.keys()).copied().collect();
    let to_setting = |(value, origin): &(Value<'_>, SettingOrigin)| Setting {
        value: value.to_owned_value(),
        origin: origin.clone(),
    };
    let changes = keys.into_iter().filter_map(|key| {
        let (old, new) = (old.get(key), new.get(key));
        let is_same = old.zip(new).is_some_and(|(a, b)| equivalent(&a.0, &b.0));
        (!is_same).then(|| SettingChange {
            key,
            before: old.map(to_setting),
            after: new.map(to_setting),
            is_displaced: old.is_some_and(|(_, origin)| {
                !after.uses(origin, key)
                    && before.policy(origin).is_some()
                    && before.policy(origin) == after.policy(origin)
            }),
        })
    });
    changes.collect()
}

impl Side<'_> {
    fn values(&self) -> Values<'_> {
        let mut values = Values::new();
        match self.queue_type {
            Some(kind) => self.add_queue_values(kind, &mut values),
            None => {
                self.add_policy_values(&[ALTERNATE], &mut values);
                if let Some(own) = argument(self.arguments, ALTERNATE) {
                    values.insert(ALTERNATE, (own, SettingOrigin::Argument));
                }
                // The default exchange cannot be an alternate exchange.
                values.retain(|_, (value, _)| as_text(value).is_some_and(|name| !name.is_empty()));
            }
        }
        self.add_policy_values(&FEDERATION_KEYS, &mut values);
        values
    }

    fn add_queue_values<'a>(&'a self, kind: &'static str, values: &mut Values<'a>) {
        let configured = configured_settings(kind, self.arguments, &self.effective.definition);
        for (key, value, is_argument) in configured {
            let origin = match is_argument {
                true => SettingOrigin::Argument,
                false => self.policy_origin(key, &value),
            };
            values.insert(key, (value, origin));
        }
        self.add_policy_values(&[GROUP_SIZE, CLUSTER_SIZE], values);
        let type_origin = match kind == DEFAULT_TYPE {
            true => SettingOrigin::Default,
            false => SettingOrigin::Argument,
        };
        values.insert("queue-type", (Value::LongStr(kind.as_bytes()), type_origin));
        if kind == QUORUM {
            let limit = Value::I64(DEFAULT_DELIVERY_LIMIT as i64);
            values
                .entry(DELIVERY_LIMIT)
                .or_insert((limit, SettingOrigin::Default));
        } else {
            values.remove(DELIVERY_LIMIT);
        }
    }

    fn add_policy_values<'a>(&'a self, keys: &[&'static str], values: &mut Values<'a>) {
        let definition = FieldTable::parse(&self.effective.definition).unwrap_or_default();
        for &key in keys {
            if let Some(value) = definition.get(key) {
                values.insert(key, (value, self.policy_origin(key, &value)));
            }
        }
    }

    /// Returns which of the merged policies has supplied a value.
    fn policy_origin(&self, key: &str, value: &Value<'_>) -> SettingOrigin {
        let operator = self.effective.operator_policy;
        let operator = operator.map(|name| SettingOrigin::OperatorPolicy(name.to_owned()));
        let has_value = |origin: &SettingOrigin| {
            self.policy(origin)
                .and_then(|policy| argument(&policy.definition, key))
                .is_some_and(|own| equivalent(&own, value))
        };
        let skipped = self.skipped_policy_for(key);
        let skipped = skipped.map(|name| SettingOrigin::Policy(name.to_owned()));
        let mut others = operator.into_iter().chain(skipped);
        others.find(has_value).unwrap_or_else(|| {
            SettingOrigin::Policy(self.effective.policy.unwrap_or_default().to_owned())
        })
    }

    /// Returns the skipped policy that can supply `key`.
    fn skipped_policy_for(&self, key: &str) -> Option<&str> {
        let name = self.effective.dead_letter_policy;
        name.filter(|_| DEAD_LETTER_KEYS.contains(&key))
    }

    /// Returns the policy that an origin names, whether or not it applies to the object.
    fn policy(&self, origin: &SettingOrigin) -> Option<&Policy> {
        let compiled = match origin {
            SettingOrigin::Policy(name) => self.policies.user.get(name),
            SettingOrigin::OperatorPolicy(name) => self.policies.operator.get(name),
            SettingOrigin::Default | SettingOrigin::Argument => None,
        };
        compiled.map(|compiled| &compiled.policy)
    }

    fn uses(&self, origin: &SettingOrigin, key: &str) -> bool {
        match origin {
            SettingOrigin::Policy(name) => {
                [self.effective.policy, self.skipped_policy_for(key)].contains(&Some(name.as_str()))
            }
            SettingOrigin::OperatorPolicy(name) => {
                self.effective.operator_policy == Some(name.as_str())
            }
            SettingOrigin::Default | SettingOrigin::Argument => true,
        }
    }
}

//! Collects the changes of effective settings, and warns of those that are easy to overlook.
//!
//! One policy can affect a million queues, so objects with the same changes form one group. The number
//! of groups and warnings is bounded.

use crate::json::arguments;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use warren_amqp091::TableBuilder;
use warren_api_types::preview::{self as api, EffectiveChange, EffectiveSetting, Preview};
use warren_model::command::{Destination, Policy};
use warren_routing::{Setting, SettingChange, SettingOrigin};

const NAMES_MAX: usize = 10;
/// Maximum characters of a value. Any exchange name or routing key fits.
const VALUE_CHARS_MAX: usize = 512;
const DEAD_LETTER_EXCHANGE: &str = "dead-letter-exchange";
pub(super) const ALTERNATE_EXCHANGE: &str = "alternate-exchange";
/// The settings that decide where messages go, so that another value is as surprising as none.
const ROUTE_KEYS: [&str; 3] = [
    DEAD_LETTER_EXCHANGE,
    "dead-letter-routing-key",
    ALTERNATE_EXCHANGE,
];

/// The differences in one queue or exchange that stays.
pub(super) struct ObjectComparison {
    pub(super) object: Destination,
    pub(super) changes: Vec<SettingChange>,
    pub(super) removed_arguments: Vec<String>,
    /// Whether someone other than the author of the change is responsible for the object.
    pub(super) is_outside_scope: bool,
    /// Whether the changes may let waiting dead letters leave or enter the object.
    pub(super) may_release: bool,
    /// The dead-letter exchange that a queue gets, if it has none or another one now.
    pub(super) new_dead_letter_exchange: Option<String>,
}

/// The changed settings of all objects that have been compared.
#[derive(Default)]
pub(super) struct SettingsReport {
    /// The groups, by virtual host, kind and the JSON text of their changes.
    groups: BTreeMap<(String, &'static str, String), EffectiveChange>,
    ungrouped: u64,
    warnings: Notices,
    /// These have their own bound, so that they cannot displace a warning of lost messages.
    unused_policies: Notices,
    outside_scope: Notices,
    /// The exchanges that get another alternate exchange, or none, by virtual host.
    new_alternates: BTreeMap<String, BTreeSet<String>>,
}

/// For each virtual host, kind of object and effect, the first affected name and the number of names.
#[derive(Default)]
struct Notices(BTreeMap<(String, &'static str, String), (String, u64)>);

impl SettingsReport {
    pub(super) fn add(&mut self, vhost: &str, comparison: &ObjectComparison) {
        let (kind, name) = kind_and_name(&comparison.object);
        let changes = &comparison.changes;
        if changes.iter().any(|one| one.key == ALTERNATE_EXCHANGE) {
            let names = self.new_alternates.entry(vhost.to_owned()).or_default();
            names.insert(name.to_owned());
        }
        for effect in overlooked_effects(changes) {
            self.warnings.add(vhost, kind, name, effect);
        }
        if comparison.is_outside_scope {
            let mut removed = comparison.removed_arguments.clone();
            let from_policies = changes
                .iter()
                .filter(|change| is_removal(change) && policy_of(change).is_some());
            removed.extend(from_policies.map(|change| change.key.to_owned()));
            self.add_outside_scope(vhost, kind, name, &removed);
        }
        if !changes.is_empty() {
            self.add_to_group(vhost, kind, name, changes);
        }
    }

    /// Adds a warning. `effect` continues a sentence whose subject is the queue.
    pub(super) fn warn_of_queue(&mut self, vhost: &str, name: &str, effect: String) {
        self.warnings.add(vhost, "queue", name, effect);
    }

    /// Like [`Self::warn_of_queue`], for a policy that does not apply to a queue or an exchange.
    pub(super) fn warn_of_unused_policy(
        &mut self,
        vhost: &str,
        object: &Destination,
        effect: String,
    ) {
        let (kind, name) = kind_and_name(object);
        self.unused_policies.add(vhost, kind, name, effect);
    }

    /// Records the keys that a policy outside the scope loses.
    pub(super) fn add_foreign_policy(&mut self, policy: &Policy, removed: &[String]) {
        self.add_outside_scope(&policy.vhost, "policy", &policy.name, removed);
    }

    /// Whether some exchange gets another alternate exchange, or none.
    pub(super) fn changes_alternates(&self) -> bool {
        !self.new_alternates.is_empty()
    }

    /// Whether one of these exchanges gets another alternate exchange, or none.
    pub(super) fn changes_alternate_of(&self, vhost: &str, exchanges: &BTreeSet<String>) -> bool {
        let changed = self.new_alternates.get(vhost);
        changed.is_some_and(|changed| !changed.is_disjoint(exchanges))
    }

    /// Adds the groups and the warnings to `preview`, and returns the removals outside the scope.
    pub(super) fn finish(self, preview: &mut Preview) -> Vec<String> {
        preview.settings = self.groups.into_values().collect();
        preview.more_settings = (self.ungrouped > 0).then_some(self.ungrouped);
        preview.warnings.extend(self.warnings.into_lines());
        preview.warnings.extend(self.unused_policies.into_lines());
        self.outside_scope.into_lines().collect()
    }

    fn add_outside_scope(&mut self, vhost: &str, kind: &'static str, name: &str, keys: &[String]) {
        if !keys.is_empty() {
            let keys = shortened(&keys.join(", "));
            let effect = format!("is outside the match pattern, but loses {keys}");
            self.outside_scope.add(vhost, kind, name, effect);
        }
    }

    fn add_to_group(
        &mut self,
        vhost: &str,
        kind: &'static str,
        name: &str,
        changes: &[SettingChange],
    ) {
        let settings = Vec::from_iter(changes.iter().map(|change| api::SettingChange {
            key: change.key.to_owned(),
            before: change.before.as_ref().map(describe),
            after: change.after.as_ref().map(describe),
        }));
        let text = serde_json::to_string(&settings).unwrap_or_default();
        let key = (vhost.to_owned(), kind, text);
        if self.groups.len() == Preview::OBJECTS_MAX && !self.groups.contains_key(&key) {
            self.ungrouped += 1;
            return;
        }
        let group = self.groups.entry(key).or_insert_with(|| EffectiveChange {
            kind: kind.to_owned(),
            vhost: vhost.to_owned(),
            names: Vec::new(),
            count: 0,
            settings,
        });
        group.count += 1;
        if group.names.len() < NAMES_MAX {
            group.names.push(name.to_owned());
        }
    }
}

impl Notices {
    fn add(&mut self, vhost: &str, kind: &'static str, name: &str, effect: String) {
        let key = (vhost.to_owned(), kind, effect);
        if self.0.len() < Preview::OBJECTS_MAX || self.0.contains_key(&key) {
            self.0.entry(key).or_insert_with(|| (name.to_owned(), 0)).1 += 1;
        }
    }

    fn into_lines(self) -> impl Iterator<Item = String> {
        self.0
            .into_iter()
            .map(|((vhost, kind, effect), (name, count))| {
                let others = match count - 1 {
                    0 => String::new(),
                    others => format!(" (and {others} more)"),
                };
                format!("{kind} '{name}'{others} in vhost '{vhost}' {effect}")
            })
    }
}

fn kind_and_name(object: &Destination) -> (&'static str, &str) {
    match object {
        Destination::Queue(name) => ("queue", name),
        Destination::Exchange(name) => ("exchange", name),
    }
}

/// Describes the settings that go with a displaced policy, and the messages that lose their route.
fn overlooked_effects(changes: &[SettingChange]) -> Vec<String> {
    let (mut displaced, mut effects) = (BTreeMap::<_, BTreeSet<_>>::new(), Vec::new());
    for change in changes {
        if change.is_displaced
            && (is_removal(change) || ROUTE_KEYS.contains(&change.key))
            && let Some(policy) = policy_of(change)
        {
            displaced.entry(policy).or_default().insert(change.key);
        }
        let effect = match (change.key, &change.after) {
            (DEAD_LETTER_EXCHANGE, None) => {
                "loses its dead-letter exchange, so it drops the messages that are rejected, expire or overflow"
            }
            (ALTERNATE_EXCHANGE, None) => {
                "loses its alternate exchange, so it drops unroutable messages"
            }
            _ => continue,
        };
        effects.push(effect.to_owned());
    }
    effects.extend(displaced.into_iter().map(|(policy, keys)| {
        let keys = Vec::from_iter(keys).join(", ");
        format!("no longer gets {keys} from {policy}, which stops applying to it")
    }));
    effects
}

fn is_removal(change: &SettingChange) -> bool {
    let after = change.after.as_ref();
    after.is_none_or(|setting| setting.origin == SettingOrigin::Default)
}

/// Names the policy that supplies the present value.
fn policy_of(change: &SettingChange) -> Option<String> {
    match &change.before.as_ref()?.origin {
        SettingOrigin::Policy(name) => Some(format!("policy '{name}'")),
        SettingOrigin::OperatorPolicy(name) => Some(format!("operator policy '{name}'")),
        SettingOrigin::Default | SettingOrigin::Argument => None,
    }
}

fn describe(setting: &Setting) -> EffectiveSetting {
    let (source, policy) = match &setting.origin {
        SettingOrigin::Default => ("default", None),
        SettingOrigin::Argument => ("argument", None),
        SettingOrigin::Policy(name) => ("policy", Some(name.clone())),
        SettingOrigin::OperatorPolicy(name) => ("operator_policy", Some(name.clone())),
    };
    let mut entry = TableBuilder::new();
    entry.put("value", &setting.value);
    let value = arguments::to_json(entry.as_table().as_bytes())["value"].take();
    let text = value.to_string();
    EffectiveSetting {
        value: match text.len() > VALUE_CHARS_MAX {
            true => Value::String(shortened(value.as_str().unwrap_or(&text))),
            false => value,
        },
        source: source.to_owned(),
        policy,
    }
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_policies_do_not_displace_other_warnings() {
        let (mut report, queue) = (
            SettingsReport::default(),
            Destination::Queue("q".to_owned()),
        );
        for number in 0..=Preview::OBJECTS_MAX {
            report.warn_of_unused_policy("/", &queue, format!("skips policy {number}"));
        }
        report.warn_of_queue("/", "q", "drops messages".to_owned());
        let mut preview = Preview::default();
        report.finish(&mut preview);
        assert_eq!(preview.warnings[0], "queue 'q' in vhost '/' drops messages");
        assert_eq!(preview.warnings.len(), 1 + Preview::OBJECTS_MAX);
    }
}

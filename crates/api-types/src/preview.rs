//! The effects that a set of changes would have.

use crate::changes::ChangedObject;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt;

/// The effects of a policy, an import, a restore or an undo on the cluster as it is now.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Preview {
    /// The number of new objects.
    pub added: u64,
    /// The number of existing objects that change.
    pub changed: u64,
    /// The number of objects that are removed.
    pub removed: u64,
    /// Up to 1,000 of these objects. New ones are the first to be left out.
    pub objects: Vec<ChangedObject>,
    /// All queues and streams that would or might lose or refuse messages, the largest loss first.
    pub queues: Vec<QueueLoss>,
    /// The queues and exchanges whose effective settings change, in up to 1,000 groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<EffectiveChange>,
    /// The number of further queues and exchanges whose effective settings change, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub more_settings: Option<u64>,
    /// Other effects that may be unintended, such as a policy that stops applying.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Queues or exchanges of one virtual host whose effective settings change in the same way.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EffectiveChange {
    /// `queue` or `exchange`.
    pub kind: String,
    /// The virtual host.
    pub vhost: String,
    /// The names of up to 10 of them.
    pub names: Vec<String>,
    /// Their number.
    pub count: u64,
    /// The settings whose values change.
    pub settings: Vec<SettingChange>,
}

/// One effective setting before and after a change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SettingChange {
    /// The setting's policy key, such as `message-ttl`.
    pub key: String,
    /// The present value, or null if the setting is new.
    pub before: Option<EffectiveSetting>,
    /// The new value, or null if the setting is removed.
    pub after: Option<EffectiveSetting>,
}

/// The value of a setting, and its origin.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EffectiveSetting {
    /// The value. A very long one is shortened.
    pub value: Value,
    /// `argument`, `policy`, `operator_policy` or `default`.
    pub source: String,
    /// The name of that policy or operator policy.
    pub policy: Option<String>,
}

/// The messages that one queue or stream would lose. Each counts under one cause.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QueueLoss {
    /// The virtual host.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
    /// The messages that it has, in any state.
    pub messages: u64,
    /// Those that would expire at once.
    pub expired: u64,
    /// Those that would exceed a length limit.
    pub overflowed: u64,
    /// Those that would be deleted with the queue, also by `expires` unless a client uses it in time,
    /// and pending dead letters that would be given up.
    pub deleted: u64,
    /// An estimate of further messages that exceed a length limit if unacked and delayed ones become
    /// ready, and dead letters of this change arrive, before consumers make room.
    pub at_risk: u64,
    /// An upper bound for the other messages that have a TTL, and would be dropped when it ends because
    /// the queue loses its dead-letter exchange.
    #[serde(default)]
    pub dropped_at_expiry: u64,
    /// Whether the queue itself would be deleted, with its bindings. It may be empty.
    pub deletes_queue: bool,
    /// Whether the queue accepts publishes now, but would be full and refuse them.
    pub refuses_publishes: bool,
    /// The exchange that would receive the expired and overflowed messages.
    pub dead_letter_exchange: Option<String>,
    /// How reliable the numbers are.
    pub accuracy: Accuracy,
}

/// How reliable the numbers of a loss are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Accuracy {
    /// They were counted.
    #[default]
    Exact,
    /// They are extrapolated, because not all messages could be examined.
    Estimated,
    /// The queue could not be examined. The numbers are 0, but any message might be lost.
    #[serde(other)]
    Unknown,
}

impl Preview {
    /// The maximum length of [`Self::objects`].
    pub const OBJECTS_MAX: usize = 1000;

    /// Returns the number of objects that are counted but not listed.
    pub fn more_objects(&self) -> u64 {
        (self.added + self.changed + self.removed).saturating_sub(self.objects.len() as u64)
    }

    /// Adds the preview of independent changes.
    pub fn merge(&mut self, other: Self) {
        self.added += other.added;
        self.changed += other.changed;
        self.removed += other.removed;
        self.objects.extend(other.objects);
        self.objects.sort_by_key(|object| object.before.is_null());
        self.objects.truncate(Self::OBJECTS_MAX);
        self.queues.extend(other.queues);
        self.warnings.extend(other.warnings);
        self.settings.extend(other.settings);
        let unlisted = self
            .settings
            .drain(self.settings.len().min(Self::OBJECTS_MAX)..);
        let more = unlisted
            .map(|change| change.count)
            .chain(other.more_settings);
        self.more_settings = more.chain(self.more_settings).reduce(u64::saturating_add);
        self.queues
            .sort_by_key(|loss| std::cmp::Reverse(loss.total()));
    }
}

impl QueueLoss {
    /// Whether an update or an apply with this effect needs `allow_loss`.
    pub fn needs_consent(&self) -> bool {
        self.total() > 0
            || self.at_risk > 0
            || self.dropped_at_expiry > 0
            || self.deletes_queue
            || self.accuracy == Accuracy::Unknown
    }

    /// Returns the number of messages that would leave the queue.
    pub fn total(&self) -> u64 {
        self.expired
            .saturating_add(self.overflowed)
            .saturating_add(self.deleted)
    }
}

impl fmt::Display for QueueLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "queue '{}' in vhost '{}' ", self.name, self.vhost)?;
        let about = match self.accuracy {
            Accuracy::Exact => "",
            Accuracy::Estimated => "about ",
            Accuracy::Unknown => return f.write_str("may lose messages: it could not be examined"),
        };
        let causes = [
            (self.expired, "expired"),
            (self.overflowed, "over the length limit"),
            (self.deleted, "deleted"),
        ];
        let causes = causes.iter().filter(|(count, _)| *count > 0);
        let causes = Vec::from_iter(causes.map(|(count, cause)| format!("{count} {cause}")));
        let (total, messages, causes) = (self.total(), self.messages, causes.join(", "));
        let mut effects = Vec::new();
        if total > 0 {
            effects.push(format!(
                "loses {about}{total} of {messages} messages: {causes}"
            ));
        }
        if self.at_risk > 0 {
            let when = "when requeued, delayed or dead-lettered messages arrive";
            effects.push(format!(
                "may drop {} at its length limit {when}",
                self.at_risk
            ));
        }
        if self.dropped_at_expiry > 0 {
            effects.push(format!(
                "drops up to {} waiting messages when they expire, instead of dead-lettering them",
                self.dropped_at_expiry
            ));
        }
        if self.refuses_publishes {
            effects.push("is at its length limit, and refuses publishes".to_owned());
        }
        if self.deletes_queue {
            effects.push("is deleted with its bindings if it stays unused".to_owned());
        }
        f.write_str(&effects.join("; it "))?;
        match &self.dead_letter_exchange {
            Some(exchange) => write!(f, " (dead-letter exchange '{exchange}')"),
            None => Ok(()),
        }
    }
}

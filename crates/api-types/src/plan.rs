//! The difference between a definitions file and a virtual host, and the result of applying it.

use crate::definitions::WithoutEffect;
use crate::preview::Preview;
use crate::traffic::TrafficCheck;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The change that gives a virtual host the exchanges, queues, bindings and policies of a file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DefinitionsPlan {
    /// Identifies the change and the present state of its objects. Pass it to apply as `plan`.
    pub id: String,
    /// The virtual host.
    pub vhost: String,
    /// The objects that change, and the losses of the queues that stay. Its warnings are moved to
    /// `warnings`, because both fields have the same key.
    #[serde(flatten)]
    pub preview: Preview,
    /// The removed and changed objects for which `objects` has no room, as in `- queue orders`.
    pub further_objects: Vec<String>,
    /// Effects that may be unintended, such as a pruned exchange that remains a dead-letter exchange.
    pub warnings: Vec<String>,
    /// The objects that are pruned together with their messages.
    pub pruned: Vec<PrunedStore>,
    /// The objects that the file lacks and pruning keeps, other than built-in ones.
    pub kept: Vec<KeptObject>,
    /// The `keep` patterns that the node has applied. The `warrenctl` of 1.1.0 requires them.
    pub keep: Vec<String>,
    /// The settings that objects outside `match` lose. They need `allow_loss`.
    pub outside_match: Vec<String>,
    /// The parts of the file that are left out, or stored without effect.
    pub without_effect: Vec<WithoutEffect>,
    /// The effect of the change on recently seen routing keys.
    pub traffic: TrafficCheck,
    /// The effects that an undo does not reverse.
    pub irreversible: Vec<String>,
    /// Whether applying the plan needs `allow_loss`.
    pub needs_allow_loss: bool,
    /// The number of the file's routing tests, all of which have passed.
    pub routing_tests: u64,
}

/// A pruned queue, or a pruned exchange that keeps a history of messages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PrunedStore {
    /// `queue` or `exchange`.
    pub kind: String,
    /// The name.
    pub name: String,
    /// Its messages in any state, or null if its leader did not respond.
    pub messages: Option<u64>,
    /// Its consumers, or null if its leader did not respond.
    pub consumers: Option<u32>,
}

/// An object that stays although the file lacks it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct KeptObject {
    /// `queue`, `exchange`, `binding` or `policy`.
    pub kind: String,
    /// The name.
    pub name: String,
    /// Why it stays.
    pub reason: String,
}

/// The result of applying a definitions file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AppliedPlan {
    /// The change in the routing history, which an undo takes. Null if there was nothing to do.
    pub change: Option<u64>,
    /// The pruned queues that have been deleted.
    pub deleted_queues: Vec<String>,
    /// The pruned queues that have only been unbound.
    pub remaining_queues: Vec<KeptObject>,
    /// The plan that was applied.
    pub plan: DefinitionsPlan,
}

impl DefinitionsPlan {
    /// Returns whether the virtual host already matches the file.
    pub fn is_empty(&self) -> bool {
        self.preview.added + self.preview.changed + self.preview.removed == 0
    }

    /// Describes each effect that needs `allow_loss`.
    pub fn losses(&self) -> impl Iterator<Item = String> {
        self.message_losses()
            .chain(self.outside_match.iter().cloned())
    }

    /// Describes the messages and consumers that are lost.
    pub fn message_losses(&self) -> impl Iterator<Item = String> {
        let restricted = self
            .preview
            .queues
            .iter()
            .filter(|loss| loss.needs_consent());
        self.pruned
            .iter()
            .filter_map(PrunedStore::loss)
            .chain(restricted.map(ToString::to_string))
    }
}

impl PrunedStore {
    /// Describes what is lost with the object, if anything.
    pub fn loss(&self) -> Option<String> {
        let counted =
            |count: u64, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        let effect = match self.messages.zip(self.consumers) {
            Some((0, 0)) => return None,
            Some((messages, 0)) => format!("is deleted with {}", counted(messages, "message")),
            Some((messages, consumers)) => format!(
                "is deleted with {} and {}",
                counted(messages, "message"),
                counted(consumers.into(), "consumer")
            ),
            None => "may lose messages: it could not be examined".to_owned(),
        };
        Some(format!("{} '{}' {effect}", self.kind, self.name))
    }
}

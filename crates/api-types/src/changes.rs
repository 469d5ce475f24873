//! The history of changes to the routing table, and the result of undoing one.

use crate::preview::{EffectiveChange, QueueLoss};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// A part of the routing history, from `GET /api/routing/history`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RoutingHistory {
    /// The matching changes, newest first. Empty if the net difference was requested.
    pub changes: Vec<RoutingChange>,
    /// The net difference, if it was requested.
    pub diff: Option<RoutingNetChange>,
    /// The `before` parameter of the next page, or null on the last page.
    pub next_before: Option<u64>,
    /// Whether the query reached back to changes that are no longer kept.
    pub truncated: bool,
    /// The oldest change that is kept, or null if there is none.
    pub oldest_id: Option<u64>,
    /// The newest change, or null if there is none.
    pub newest_id: Option<u64>,
}

/// The effects of one request, or of one automatic deletion.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RoutingChange {
    /// A number that grows by one with each change.
    pub id: u64,
    /// When the change was requested, in RFC 3339 format.
    pub time: String,
    /// The user who requested it, or null for the broker itself.
    pub user: Option<String>,
    /// The address of that user's client.
    pub peer: Option<String>,
    /// `amqp`, `mqtt`, `stomp`, `stream`, `http`, `local`, `link`, `startup` or `broker`.
    pub via: String,
    /// The kind of request, such as `queue.delete`.
    pub action: String,
    /// The cause of an automatic deletion, such as `expired`.
    pub cause: Option<String>,
    /// The change that this one reversed.
    pub undoes: Option<u64>,
    /// The affected objects that match the query.
    pub objects: Vec<ChangedObject>,
    /// The number of further objects, which the `offset` parameter reaches.
    pub more_objects: u64,
    /// The summary that replaces the objects, if the change was too large.
    pub summary: Option<RoutingChangeSummary>,
}

/// One object before and after a change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChangedObject {
    /// `exchange`, `queue`, `binding`, `policy`, `permission`, `user` and so on.
    pub kind: String,
    /// The virtual host, if the object belongs to one.
    pub vhost: Option<String>,
    /// The name. A binding has `SOURCE -> DESTINATION [KEY]`, and a permission has its user's.
    pub name: String,
    /// The object's fields, or null if it was created.
    pub before: Value,
    /// The object's fields, or null if it was deleted.
    pub after: Value,
    /// Whether a password or a parameter's value was written. Neither is stored.
    pub secret_changed: bool,
    /// `last-binding-gone` for an auto-delete exchange that the change left unused, `pruned` for a queue
    /// that an apply deletes afterwards, or why an undo skips the object.
    pub cause: Option<String>,
}

/// The extent of a change whose objects are not kept.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RoutingChangeSummary {
    /// The number of objects of each kind.
    pub counts: BTreeMap<String, u64>,
    /// Their virtual hosts, unless there are more than 100.
    pub vhosts: Vec<String>,
}

/// The net effect of a range of changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RoutingNetChange {
    /// The oldest matching change, if there is one.
    pub first_id: Option<u64>,
    /// The newest matching change.
    pub last_id: Option<u64>,
    /// The objects that differ.
    pub objects: Vec<ChangedObject>,
    /// The number of further objects, which the `offset` parameter reaches.
    pub more_objects: u64,
    /// The number of changes that are left out, because only their summaries are kept.
    pub summarized_changes: u64,
}

/// The result of `POST /api/routing/history/{id}/undo`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RoutingUndo {
    /// The change that is reversed.
    pub undoes: u64,
    /// The new change, or null in a dry run and if nothing was left to do.
    pub id: Option<u64>,
    /// The objects before and after the undo.
    pub objects: Vec<ChangedObject>,
    /// The number of further objects.
    pub more_objects: u64,
    /// The queues that lose messages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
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
    /// Up to 1,000 objects that the undo leaves out. Their `cause` is `already-exists`,
    /// `already-removed`, `added-queue-stays`, `added-exchange-in-use` or `temporary-object-gone`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<ChangedObject>,
    /// The number of further skipped objects, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub more_skipped: Option<u64>,
}

//! The report of an import.

use crate::preview::Preview;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The effects of an import or its dry run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ImportReport {
    /// The objects in the file.
    #[serde(flatten)]
    pub listed: ObjectCounts,
    /// The objects that are new.
    pub creates: ObjectCounts,
    /// The existing objects that change.
    pub changes: ObjectCounts,
    /// The existing users that change.
    pub changed_users: Vec<ChangedUser>,
    /// The parts that are skipped, paused, or stored without effect.
    pub without_effect: Vec<WithoutEffect>,
    /// The number of entries that are skipped completely. The other counts omit them.
    pub skipped: u64,
    /// The objects that change, and the messages that queues lose.
    pub preview: Option<Preview>,
}

/// Numbers of objects by kind.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ObjectCounts {
    /// Virtual hosts.
    pub vhosts: u64,
    /// Users.
    pub users: u64,
    /// Permissions.
    pub permissions: u64,
    /// Topic permissions.
    pub topic_permissions: u64,
    /// Exchanges.
    pub exchanges: u64,
    /// Queues.
    pub queues: u64,
    /// Bindings.
    pub bindings: u64,
    /// Policies.
    pub policies: u64,
    /// Parameters, including operator policies.
    pub parameters: u64,
    /// Global parameters.
    pub global_parameters: u64,
    /// Limits of virtual hosts and users.
    pub limits: u64,
}

/// A user whom an import changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChangedUser {
    /// The user's name.
    pub name: String,
    /// The fields that change: `password` or `tags`.
    pub changes: Vec<String>,
}

/// A part of an import that has no effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WithoutEffect {
    /// The object concerned.
    pub object: String,
    /// The key that has no effect, or a note on the object.
    pub what: String,
}

impl ImportReport {
    /// Adds the report of another import.
    pub fn merge(&mut self, other: Self) {
        self.listed.merge(&other.listed);
        self.creates.merge(&other.creates);
        self.changes.merge(&other.changes);
        self.changed_users.extend(other.changed_users);
        self.without_effect.extend(other.without_effect);
        self.skipped += other.skipped;
        if let Some(preview) = other.preview {
            self.preview.get_or_insert_default().merge(preview);
        }
    }
}

impl ObjectCounts {
    fn merge(&mut self, other: &Self) {
        self.vhosts += other.vhosts;
        self.users += other.users;
        self.permissions += other.permissions;
        self.topic_permissions += other.topic_permissions;
        self.exchanges += other.exchanges;
        self.queues += other.queues;
        self.bindings += other.bindings;
        self.policies += other.policies;
        self.parameters += other.parameters;
        self.global_parameters += other.global_parameters;
        self.limits += other.limits;
    }

    /// Returns each count with the name of its kind in the plural.
    pub fn by_kind(&self) -> [(&'static str, u64); 11] {
        [
            ("vhosts", self.vhosts),
            ("users", self.users),
            ("permissions", self.permissions),
            ("topic permissions", self.topic_permissions),
            ("exchanges", self.exchanges),
            ("queues", self.queues),
            ("bindings", self.bindings),
            ("policies", self.policies),
            ("parameters", self.parameters),
            ("global parameters", self.global_parameters),
            ("limits", self.limits),
        ]
    }
}

//! The authors of shovels, federation upstreams, their sets, and federation policies.
//!
//! # Invariants
//!
//! - An author applies only to the value that was authored. A value that was stored without one
//!   therefore has none, and restoring the previous value restores its author.
//! - An author's record is deleted with its parameter or policy.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::record;
use crate::table::Table;
use warren_model::author::{Author, Authored, AuthoredChange, POLICY_COMPONENT, policy_key};
use warren_model::command::ParameterKey;
use warren_model::{FeatureLevel, Refusal};

/// The author of one value of a parameter or policy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Authorship {
    pub(crate) value_hash: [u8; 32],
    pub(crate) author: Author,
    /// Whether the internal user who set the parameter has been deleted since, or may have been
    /// before an import.
    pub(crate) is_deleted: bool,
}

impl Table {
    /// Returns the author of a parameter's current value, if one was recorded.
    pub fn parameter_author(&self, key: &ParameterKey) -> Option<&Author> {
        let recorded = self.links.author(key)?;
        (Some(recorded.value_hash) == self.authored_value_hash(key)).then_some(&recorded.author)
    }

    /// Returns whether the internal user who set a parameter may have been deleted since. A new
    /// user with that name gives the link its rights, but has never known the credentials in it.
    pub fn is_author_deleted(&self, key: &ParameterKey) -> bool {
        self.links
            .author(key)
            .is_some_and(|recorded| recorded.is_deleted)
    }

    /// Returns the author of a policy's current value, if one was recorded.
    pub fn policy_author(&self, vhost: &str, name: &str) -> Option<&Author> {
        self.parameter_author(&policy_key(vhost, name))
    }

    pub(crate) fn apply_authored(
        &mut self,
        Authored { author, change }: &Authored,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let key = match change {
            AuthoredChange::Link(change) => {
                self.change_link(change, applied)?;
                change.parameter.clone()
            }
            AuthoredChange::Parameter(parameter, value) => {
                self.put_parameter(parameter, value, applied)?;
                parameter.clone()
            }
            AuthoredChange::Policy(policy) => {
                self.put_policy(policy, applied)?;
                if policy.operator {
                    // Operator policies cannot federate, and share their names with policies.
                    return Ok(());
                }
                policy_key(&policy.vhost, &policy.name)
            }
        };
        self.record_author(&key, author, applied);
        Ok(())
    }

    /// Records the author of the current value of a parameter or policy, if that exists.
    fn record_author(&mut self, key: &ParameterKey, author: &Author, applied: &mut ApplyOutput) {
        let authorship = self.authored_value_hash(key).map(|value_hash| Authorship {
            value_hash,
            author: author.clone(),
            // Resuming a link records its author again.
            is_deleted: self.is_author_deleted(key) && self.parameter_author(key) == Some(author),
        });
        self.set_author(key, authorship, applied);
    }

    /// Records an imported author. A file cannot distinguish its author from today's user of that name, so
    /// an author who is new to the table counts as deleted.
    pub(crate) fn import_author(
        &mut self,
        key: &ParameterKey,
        author: &Author,
        applied: &mut ApplyOutput,
    ) {
        if self.parameter_author(key) == Some(author) {
            return;
        }
        let authorship = self.authored_value_hash(key).map(|value_hash| Authorship {
            value_hash,
            author: author.clone(),
            is_deleted: self.level() >= FeatureLevel::SAFE_DEFAULTS
                && key.component != POLICY_COMPONENT
                && matches!(author, Author::Internal(_)),
        });
        self.set_author(key, authorship, applied);
    }

    /// Marks the parameters that the deleted user `name` has set.
    pub(crate) fn mark_deleted_author(&mut self, name: &str, applied: &mut ApplyOutput) {
        if self.level() < FeatureLevel::SAFE_DEFAULTS {
            return;
        }
        let author = Author::Internal(name.to_owned());
        let own = self.links.authors().filter(|(key, recorded)| {
            key.component != POLICY_COMPONENT && recorded.author == author
        });
        for (key, mut recorded) in Vec::from_iter(own.map(|(key, by)| (key.clone(), by.clone()))) {
            recorded.is_deleted = true;
            self.set_author(&key, Some(recorded), applied);
        }
    }

    /// Returns the hash of the parameter or policy with this key, if it exists.
    pub(crate) fn authored_value_hash(&self, key: &ParameterKey) -> Option<[u8; 32]> {
        let hash = if key.component == POLICY_COMPONENT {
            let policy = self.policy(&key.vhost, false, &key.name)?;
            blake3::hash(&record::policy_value(policy))
        } else {
            blake3::hash(self.parameter(key)?.as_bytes())
        };
        Some(hash.into())
    }

    /// Erases the author of a parameter or policy, unless that still exists.
    pub(crate) fn erase_author(&mut self, key: &ParameterKey, applied: &mut ApplyOutput) {
        if self.links.author(key).is_some() && self.authored_value_hash(key).is_none() {
            self.set_author(key, None, applied);
        }
    }

    pub(crate) fn set_author(
        &mut self,
        key: &ParameterKey,
        authorship: Option<Authorship>,
        applied: &mut ApplyOutput,
    ) {
        let after = authorship.as_ref().map(record::author_value);
        let before = self.links.set_author(key, authorship);
        let before = before.as_ref().map(record::author_value);
        if before != after {
            self.update_record(applied, record::author_key(key), before, after);
            applied.events.push(TableEvent::LinksChanged);
        }
    }

    pub(crate) fn author_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let all = self.links.authors();
        all.map(|(key, authorship)| (record::author_key(key), record::author_value(authorship)))
    }
}

//! Collects the errors of an import, up to a limit, so that a file can be fixed in one pass.
//!
//! A definition that fails only because it depends on a refused one, such as a binding to a refused
//! queue, is not reported.

use crate::error::Error;
use std::collections::BTreeSet;
use warren_model::command::{Binding, Destination, Permission, TopicPermission};
use warren_model::{Definition, Refusal};

/// Maximum number of reported errors.
const REPORTED_MAX: usize = 100;

/// The reasons why an import is refused. Empty if none has been found.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    reasons: Vec<String>,
    /// The refused objects, as `Definition` displays them.
    objects: BTreeSet<String>,
}

impl Refusals {
    /// Records a reason, and the refused object if other definitions can depend on it.
    pub(super) fn add(&mut self, reason: String, object: Option<String>) {
        if !self.is_full() {
            self.reasons.push(reason);
            self.objects.extend(object);
        }
    }

    /// Records a refused definition, unless it depends on an object that was already refused.
    pub(super) fn add_definition(&mut self, definition: &Definition, refusal: &Refusal) {
        if !dependencies(definition).any(|object| self.objects.contains(&object)) {
            self.add(refusal.text.clone(), Some(definition.to_string()));
        }
    }

    /// Returns whether the limit on reported errors is reached.
    pub(super) fn is_full(&self) -> bool {
        self.reasons.len() >= REPORTED_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reasons.is_empty()
    }

    /// Returns an error that lists the reasons, one per line, or `Ok` if there are none.
    pub(super) fn into_result(self) -> Result<(), Error> {
        match self.is_empty() {
            true => Ok(()),
            false => Err(self.into_error("nothing was imported")),
        }
    }

    /// Returns an error that lists the reasons after `outcome`.
    pub(super) fn into_error(self, outcome: &str) -> Error {
        let count = match self.reasons.len() {
            0 | 1 => String::new(),
            REPORTED_MAX => format!("{REPORTED_MAX} or more entries were refused:\n"),
            count => format!("{count} entries were refused:\n"),
        };
        let all = self.reasons.join("\n");
        Error::bad_request(format!("{outcome}: {count}{all}"))
    }
}

/// Returns the objects that a definition depends on, as `Definition` displays them.
fn dependencies(definition: &Definition) -> impl Iterator<Item = String> {
    let user = |name: &str| format!("user '{name}'");
    let exchange = |name: &str, vhost: &str| format!("exchange '{name}' in vhost '{vhost}'");
    let (vhost, others) = match definition {
        Definition::Vhost { .. } | Definition::User(_) | Definition::GlobalParameter { .. } => {
            (None, vec![])
        }
        Definition::VhostDetails { vhost, .. } | Definition::VhostLimit { vhost, .. } => {
            (Some(vhost), vec![])
        }
        Definition::Permission(Permission {
            user: name, vhost, ..
        })
        | Definition::TopicPermission(TopicPermission {
            user: name, vhost, ..
        }) => (Some(vhost), vec![user(name)]),
        Definition::Exchange(new) => (Some(&new.vhost), vec![]),
        Definition::Queue(new) => (Some(&new.vhost), vec![]),
        Definition::Binding(Binding {
            vhost,
            source,
            destination,
            ..
        }) => {
            let destination = match destination {
                Destination::Queue(name) => format!("queue '{name}' in vhost '{vhost}'"),
                Destination::Exchange(name) => exchange(name, vhost),
            };
            (Some(vhost), vec![exchange(source, vhost), destination])
        }
        Definition::Arguments(update) => (Some(&update.vhost), vec![update.to_string()]),
        Definition::Policy(policy) => (Some(&policy.vhost), vec![]),
        Definition::Parameter { parameter, .. } => (Some(&parameter.vhost), vec![]),
        Definition::Author(imported) => (Some(&imported.key.vhost), vec![]),
        Definition::UserLimit { user: name, .. } => (None, vec![user(name)]),
    };
    let vhost = vhost.map(|name| format!("vhost '{name}'"));
    vhost.into_iter().chain(others)
}

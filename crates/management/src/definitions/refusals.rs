//! An import's refusals: all of them, up to a bound, so that one look is enough to mend a file.
//!
//! A definition that is refused only because it needs something that is refused itself, as a
//! binding to a refused queue, is not told besides.

use crate::error::Error;
use std::collections::BTreeSet;
use warren_model::command::{Binding, Destination, Permission, TopicPermission};
use warren_model::{Definition, Refusal};

/// So many refusals are told.
const REPORTED_MAX: usize = 100;

/// Reasons why an import cannot come about; none so far.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    reasons: Vec<String>,
    /// The refused objects, as definitions are called in texts.
    objects: BTreeSet<String>,
}

impl Refusals {
    /// Notes a reason, and what is refused for it, if others may need that.
    pub(super) fn add(&mut self, reason: String, object: Option<String>) {
        if !self.is_full() {
            self.reasons.push(reason);
            self.objects.extend(object);
        }
    }

    /// Notes that a definition is refused, unless it is because of another one that is.
    pub(super) fn add_definition(&mut self, definition: &Definition, refusal: &Refusal) {
        if !dependencies(definition).any(|object| self.objects.contains(&object)) {
            self.add(refusal.text.clone(), Some(definition.to_string()));
        }
    }

    /// Whether no more are told.
    pub(super) fn is_full(&self) -> bool {
        self.reasons.len() >= REPORTED_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reasons.is_empty()
    }

    /// The error that tells all of them, one a line, if there are any.
    pub(super) fn into_result(self) -> Result<(), Error> {
        let count = match self.reasons.len() {
            0 => return Ok(()),
            1 => String::new(),
            REPORTED_MAX => format!("{REPORTED_MAX} things in it are refused, and maybe more:\n"),
            count => format!("{count} things in it are refused:\n"),
        };
        let all = self.reasons.join("\n");
        Err(Error::bad_request(format!(
            "nothing is imported, since {count}{all}"
        )))
    }
}

/// How definitions call what another one needs.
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
        Definition::Policy(policy) => (Some(&policy.vhost), vec![]),
        Definition::Parameter { parameter, .. } => (Some(&parameter.vhost), vec![]),
        Definition::UserLimit { user: name, .. } => (None, vec![user(name)]),
    };
    let vhost = vhost.map(|name| format!("vhost '{name}'"));
    vhost.into_iter().chain(others)
}

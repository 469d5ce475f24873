//! Applies a user's current permissions to the bindings that the user has declared earlier.
//!
//! A user may not read a queue that one of its own, now forbidden, bindings leads to. The binding
//! stays, so that the queue's other consumers lose no message. Other users' bindings do not count:
//! an administrator may bind a queue for a consumer who could not.
//!
//! Cost: each check of a queue's read permission, as for a get, visits the bindings that lead to it.

use crate::auth::principal::{Principal, Rights};
use warren_model::Refusal;
use warren_model::command::Binding;
use warren_routing::{BindingView, Table};

impl Principal {
    /// Returns a 403 refusal if the user has declared a binding that leads to `queue`, and may no
    /// longer receive its messages.
    pub(super) fn check_declared_bindings(
        &self,
        table: &Table,
        vhost: &str,
        queue: &str,
    ) -> Result<(), Refusal> {
        if let Rights::Link(link) = &self.rights {
            let mut authors = link.restricting(table);
            return authors.try_for_each(|a| a.check_declared_bindings(table, vhost, queue));
        }
        // Check every binding, so that an authorization backend gets all questions at once.
        let mut result = Ok(());
        for binding in table.bindings_declared_by(self.name(), vhost, queue) {
            result = result.and(self.check_existing_binding(table, &binding));
        }
        result.map_err(|Refusal { text, .. }| {
            Refusal::access_refused(format!(
                "{text}; the user's binding of it leads to queue '{queue}', and an administrator must remove or permit it"
            ))
        })
    }

    /// Like [`Self::check_binding_source`], for a binding in the table.
    pub(crate) fn check_existing_binding(
        &self,
        table: &Table,
        view: &BindingView<'_>,
    ) -> Result<(), Refusal> {
        let binding = Binding {
            vhost: view.vhost.to_owned(),
            source: view.source.to_owned(),
            destination: view.destination.clone(),
            key: view.key.to_vec(),
            arguments: view.arguments.to_vec(),
            session: warren_model::SessionId::default(),
        };
        self.check_binding_source(table, view.vhost, &binding)
    }
}

//! Applies an internal user's current permissions to the bindings that it has declared earlier.
//!
//! A user may not read a queue that one of its own, now forbidden, bindings leads to. The binding
//! stays, so that the queue's other consumers lose no message. Other users' bindings do not count:
//! an administrator may bind a queue for a consumer who could not.
//!
//! Cost: a check visits the bindings that lead to the queue, so a connection remembers its result.

use super::Access;
use crate::auth::AccessControl;
use crate::auth::principal::{Principal, Rights};
use warren_model::Refusal;
use warren_model::command::Binding;
use warren_routing::{BindingView, Table};

impl AccessControl {
    /// Authorizes (403) receiving the messages of `queue`.
    pub(crate) fn check_receiving(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
        queue: &str,
    ) -> Result<(), Refusal> {
        user.check(table, vhost, Access::Read, "queue", queue)?;
        self.check_declared_bindings(table, user, vhost, queue)
    }

    /// Returns a 403 refusal if an internal user has declared a binding that leads to `queue`, and may
    /// no longer receive its messages. Administrators can grant themselves any permission.
    pub(crate) fn check_declared_bindings(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
        queue: &str,
    ) -> Result<(), Refusal> {
        if let Rights::Link(link) = &user.rights {
            let mut authors = link.restricting(table);
            return authors.try_for_each(|a| self.check_declared_bindings(table, a, vhost, queue));
        }
        if !user.is_internal() || user.is_administrator(table) {
            return Ok(());
        }
        let declared = table.bindings_declared_by(user.name(), vhost, queue);
        let check = |binding| self.check_existing_binding(table, user, binding);
        declared.iter().try_for_each(check).map_err(|Refusal { text, .. }| {
            Refusal::access_refused(format!(
                "{text}; the user's binding of it leads to queue '{queue}', and an administrator must remove or repeat it"
            ))
        })
    }

    /// Authorizes (403) receiving the messages that a binding in the table selects.
    pub(crate) fn check_existing_binding(
        &self,
        table: &Table,
        user: &Principal,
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
        user.check_binding_source(table, view.vhost, &binding)?;
        self.check_event_source(table, user, view.source)
    }
}

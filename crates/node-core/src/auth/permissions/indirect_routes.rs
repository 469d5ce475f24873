//! Topic permissions for the routes that a user sets up: dead-lettering, alternate exchanges and
//! exchange bindings.
//!
//! The broker publishes along such a route without a user, so the route is checked when it is
//! created. A user whose keys are restricted may route into a topic exchange only with a fixed,
//! permitted key. Only a dead-letter routing key is fixed: even a direct exchange passes on the
//! other keys in `CC` and `BCC`.
//!
//! Cost: a policy with a dead-letter routing key that its author may not use somewhere takes one
//! pass over the queues of its virtual host.

use super::Access;
use crate::auth::AccessControl;
use crate::auth::principal::{Principal, Rights};
use warren_amqp091::{Table as FieldTable, Value};
use warren_model::Refusal;
use warren_model::command::{ApplyTo, Binding, Destination, Policy};
use warren_routing::{Pattern, Table};

/// The usual spellings of a pattern that matches every key.
const MATCH_ALL: [&str; 5] = [".*", "^.*", ".*$", "^.*$", "^"];

impl Principal {
    /// Authorizes (403) a route into `exchange`. Without a `key`, messages keep their own.
    pub(super) fn check_route_into(
        &self,
        table: &Table,
        vhost: &str,
        exchange: &str,
        key: Option<&[u8]>,
    ) -> Result<(), Refusal> {
        if !self.restricts_keys(table, vhost, Access::Write, exchange) {
            return Ok(());
        }
        match key {
            Some(key) => self.check_topic_if(&|| true, table, vhost, Access::Write, exchange, key),
            None => Err(Refusal::access_refused(format!(
                "access to exchange '{exchange}' in vhost '{vhost}' refused for user '{}': its topic permission allows only routes with a fixed, permitted key",
                self.refused_name()
            ))),
        }
    }

    /// Authorizes (403) a new binding to an exchange. An existing one may be repeated or
    /// removed.
    pub(super) fn check_bound_exchange(
        &self,
        table: &Table,
        binding: &Binding,
    ) -> Result<(), Refusal> {
        match &binding.destination {
            Destination::Exchange(name) if table.binding(binding).is_none() => {
                self.check_route_into(table, &binding.vhost, name, None)
            }
            Destination::Exchange(_) | Destination::Queue(_) => Ok(()),
        }
    }

    /// Authorizes (403) an alternate exchange for `exchange`, which receives messages with any key.
    pub(super) fn check_route_out_of(
        &self,
        table: &Table,
        vhost: &str,
        exchange: &str,
    ) -> Result<(), Refusal> {
        if !self.restricts_keys(table, vhost, Access::Read, exchange) {
            return Ok(());
        }
        Err(Refusal::access_refused(format!(
            "access to exchange '{exchange}' in vhost '{vhost}' refused for user '{}': an alternate exchange needs the topic permission to read every key",
            self.refused_name()
        )))
    }

    /// Returns whether the user may use only some keys with `exchange`. An exchange that does not
    /// exist yet may become a topic exchange, so a restriction that names it counts.
    fn restricts_keys(&self, table: &Table, vhost: &str, access: Access, exchange: &str) -> bool {
        let kind = table.exchange(vhost, exchange).map(|found| found.kind);
        if kind.is_some_and(|kind| kind != "topic") {
            return false;
        }
        match &self.rights {
            Rights::Internal(_) => {
                let permission = table.topic_permission(self.name(), vhost, exchange);
                let writes = access == Access::Write;
                let pattern = permission.map(|p| if writes { &p.write } else { &p.read });
                pattern.is_some_and(|pattern| !MATCH_ALL.contains(&pattern.as_str()))
            }
            Rights::Scopes(scopes) => match scopes.allows_every_key(vhost, access, exchange) {
                Some(allows) => !allows,
                None => kind.is_some(),
            },
            // A service can be asked only about single keys.
            Rights::Remote(_) => self
                .check_topic(table, vhost, access, exchange, b"#")
                .is_err(),
            Rights::Link(link) => link
                .restricting(table)
                .any(|author| author.restricts_keys(table, vhost, access, exchange)),
        }
    }

    fn check_policy(&self, table: &Table, policy: &Policy) -> Result<(), Refusal> {
        let (vhost, definition) = (&policy.vhost, &policy.definition);
        let key = text(definition, "dead-letter-routing-key");
        for (name, key) in [("alternate-exchange", None), ("dead-letter-exchange", key)] {
            if let Some(exchange) = text(definition, name) {
                self.check_route_into(table, vhost, &String::from_utf8_lossy(exchange), key)?;
            }
        }
        match key {
            Some(key) if policy.apply_to != ApplyTo::Exchanges => {
                self.check_policy_key(table, policy, key)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks a policy's dead-letter routing key against the exchanges that queues name themselves.
    fn check_policy_key(&self, table: &Table, policy: &Policy, key: &[u8]) -> Result<(), Refusal> {
        let vhost = &policy.vhost;
        let check = |exchange: &str| self.check_route_into(table, vhost, exchange, Some(key));
        if table.exchanges(vhost).all(|x| check(x.name).is_ok()) {
            return Ok(());
        }
        // The table refuses a policy with an invalid pattern.
        let Ok(pattern) = Pattern::new(&policy.pattern) else {
            return Ok(());
        };
        for queue in table.queues(vhost) {
            if let Some(exchange) = text(queue.arguments, "x-dead-letter-exchange")
                && text(queue.arguments, "x-dead-letter-routing-key").is_none()
                && pattern.is_match(queue.name)
            {
                check(&String::from_utf8_lossy(exchange))?;
            }
        }
        Ok(())
    }
}

impl AccessControl {
    /// Authorizes (403) the routes that a policy creates. Administrators can grant themselves any
    /// permission, and are not restricted.
    pub async fn check_policy(&self, user: &Principal, policy: &Policy) -> Result<(), Refusal> {
        let check = || {
            let table = self.cluster.metadata().table().read();
            if user.is_administrator(&table) {
                return Ok(());
            }
            user.check_policy(&table, policy)?;
            self.check_no_forbidden_binding(&table, user, &policy.vhost)
        };
        user.decide(check).await
    }
}

/// Returns the text of the field `name` in raw arguments.
pub(super) fn text<'a>(arguments: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let Some(Value::LongStr(text)) = FieldTable::parse(arguments).ok()?.get(name) else {
        return None;
    };
    Some(text)
}

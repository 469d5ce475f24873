//! Authorizes the URIs without a host. A link connects through them without credentials and with
//! every permission, so the user who starts it must be allowed to do everything that it does.

use crate::auth::access::Access as Caller;
use crate::error::Error;
use warren_auth::Access;
use warren_links::{Destination, Parameter, Shovel, Source, Uris};
use warren_node::{Node, Principal};
use warren_routing::Table;

/// Fails unless `caller` may start `parameter`, which is defined in `vhost`.
pub(super) async fn check_local_ends(
    node: &Node,
    caller: &Caller,
    vhost: &str,
    parameter: &Parameter,
) -> Result<(), Error> {
    // Administrators can grant themselves any permission.
    if caller.is_administrator() {
        return Ok(());
    }
    let any_name = node.unique_name();
    let decision = caller.principal.decide(|| {
        let table = node.metadata().table().read();
        let check = Check {
            node,
            table: &table,
            user: &caller.principal,
            any_name: &any_name,
        };
        match parameter {
            Parameter::Shovel(shovel) => check.shovel(shovel),
            // Policies decide which objects an upstream is used for.
            Parameter::Upstream(upstream) => {
                check.each_local("uri", &upstream.uris, vhost, |vhost| {
                    for access in [Access::Configure, Access::Write, Access::Read] {
                        check.resource(vhost, access, "queue", None)?;
                        check.resource(vhost, access, "exchange", None)?;
                    }
                    Ok(())
                })
            }
            Parameter::UpstreamSet => Ok(()),
        }
    });
    decision.await.map_err(Error::bad_request)
}

struct Check<'a> {
    node: &'a Node,
    table: &'a Table,
    user: &'a Principal,
    /// A random name, which stands for names that are not known yet. Only a permission for all
    /// names matches it.
    any_name: &'a str,
}

impl Check<'_> {
    fn shovel(&self, shovel: &Shovel) -> Result<(), String> {
        self.each_local("src-uri", &shovel.source_uris, "/", |vhost| {
            match &shovel.source {
                Source::Queue { name, declare } => {
                    self.declaration(vhost, name, declare.as_deref())?;
                    self.resource(vhost, Access::Read, "queue", Some(name))
                }
                Source::Exchange { name, key } => {
                    self.resource(vhost, Access::Read, "exchange", Some(name))?;
                    let checked = self.user.check_topic(
                        self.table,
                        vhost,
                        Access::Read,
                        name,
                        key.as_bytes(),
                    );
                    checked.map_err(|refusal| refusal.text)
                }
            }
        })?;
        self.each_local("dest-uri", &shovel.destination_uris, "/", |vhost| {
            if shovel.sets_user_id() && !self.user.may_impersonate(self.table) {
                return Err("setting user_id requires the impersonator tag".into());
            }
            let (exchange, key, queue) = match &shovel.destination {
                Destination::Queue { name, declare } => {
                    self.declaration(vhost, name, declare.as_deref())?;
                    (Some(""), Some(name.as_str()), name.as_str())
                }
                Destination::Exchange { name, key } => {
                    (name.as_deref(), key.as_deref(), self.any_name)
                }
            };
            match exchange {
                Some(exchange) => self.publish(vhost, exchange, key)?,
                None => {
                    self.resource(vhost, Access::Write, "exchange", None)?;
                    let mut all = self.table.exchanges(vhost);
                    all.try_for_each(|exchange| self.publish(vhost, exchange.name, key))?;
                }
            }
            match self
                .node
                .access()
                .skips_queue(self.table, self.user, vhost, queue)
            {
                true => Err("write permission on every destination queue is required".into()),
                false => Ok(()),
            }
        })
    }

    /// Runs `check` on the virtual host of each URI that has no host.
    fn each_local(
        &self,
        key: &str,
        uris: &Uris,
        default_vhost: &str,
        check: impl Fn(&str) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut local = uris.iter().filter(|uri| uri.address.is_none());
        let checked = local.try_for_each(|uri| {
            let (user, vhost) = (self.user.name(), uri.vhost_or(default_vhost));
            if !self.user.may_access_vhost(self.table, vhost) {
                return Err(format!("user '{user}' may not connect to vhost '{vhost}'"));
            }
            check(vhost)
        });
        checked.map_err(|cause| format!("{key}: {cause}"))
    }

    /// Checks the declaration of a missing queue. Arguments may name a dead-letter exchange.
    fn declaration(
        &self,
        vhost: &str,
        queue: &str,
        arguments: Option<&[u8]>,
    ) -> Result<(), String> {
        let Some(arguments) = arguments else {
            return Ok(());
        };
        self.resource(vhost, Access::Configure, "queue", Some(queue))?;
        let arguments = warren_protocol::Table::parse(arguments).unwrap_or_default();
        if let Some(warren_protocol::Value::LongStr(exchange)) =
            arguments.get("x-dead-letter-exchange")
        {
            self.resource(vhost, Access::Read, "queue", Some(queue))?;
            self.publish(vhost, &String::from_utf8_lossy(exchange), None)?;
        }
        Ok(())
    }

    fn publish(&self, vhost: &str, exchange: &str, key: Option<&str>) -> Result<(), String> {
        let key = key.unwrap_or(self.any_name).as_bytes();
        let checked = self
            .node
            .access()
            .check_publish(self.table, self.user, vhost, exchange, key);
        checked.map_err(|refusal| refusal.text)
    }

    /// Checks a permission on one resource, or on all if `name` is `None`.
    fn resource(
        &self,
        vhost: &str,
        access: Access,
        kind: &'static str,
        name: Option<&str>,
    ) -> Result<(), String> {
        if self.user.allows(
            self.table,
            vhost,
            access,
            kind,
            name.unwrap_or(self.any_name),
        ) {
            return Ok(());
        }
        let object = name.map_or_else(
            || format!("every {kind}"),
            |name| format!("{kind} '{name}'"),
        );
        Err(format!(
            "access to {object} in vhost '{vhost}' refused for user '{}'",
            self.user.name()
        ))
    }
}

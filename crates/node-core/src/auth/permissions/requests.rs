//! The checks that depend on the node's settings, or that wait for an authorization backend.

use super::Access;
use crate::auth::AccessControl;
use crate::auth::principal::{Principal, Rights};
use warren_model::{Command, Refusal};
use warren_routing::{EVENT_EXCHANGE, Table};

impl AccessControl {
    /// Returns a 403 refusal unless the user may publish to `exchange` with `key`.
    pub fn check_publish(
        &self,
        table: &Table,
        user: &Principal,
        vhost: &str,
        exchange: &str,
        key: &[u8],
    ) -> Result<(), Refusal> {
        user.check_publish(table, vhost, exchange, &[key])
    }

    /// Returns a 403 refusal if a binding's `source` is the event exchange, which reveals the
    /// activity of all virtual hosts, and the user may not monitor the cluster.
    pub(crate) fn check_event_source(
        &self,
        table: &Table,
        user: &Principal,
        source: &str,
    ) -> Result<(), Refusal> {
        if source != EVENT_EXCHANGE
            || self.cluster.settings().open_event_exchange
            || user.may_monitor(table)
        {
            return Ok(());
        }
        if matches!(&user.rights, Rights::Link(link) if link.has_unknown_author) {
            return Err(Refusal::access_refused(format!(
                "access to exchange '{EVENT_EXCHANGE}' refused: the link has no recorded author; set it again as a user with the tag monitoring or administrator"
            )));
        }
        let user = user.refused_name();
        Err(Refusal::access_refused(format!(
            "access to exchange '{EVENT_EXCHANGE}' refused for user '{user}': it needs the tag monitoring or administrator"
        )))
    }

    /// Authorizes (403) seeing the keys and bodies of an exchange's messages. The user must be allowed to
    /// bind `#` to it, and thus to receive them all. The default exchange has no such bindings, and
    /// requires an administrator.
    pub async fn check_observation(
        &self,
        user: &Principal,
        vhost: &str,
        exchange: &str,
    ) -> Result<(), Refusal> {
        let check = || {
            let table = self.cluster.metadata().table().read();
            if exchange.is_empty() && !user.is_administrator(&table) {
                return Err(Refusal::access_refused(
                    "the messages of the default exchange are shown only to administrators",
                ));
            }
            user.check(&table, vhost, Access::Read, "exchange", exchange)?;
            user.check_topic(&table, vhost, Access::Read, exchange, b"#")?;
            self.check_event_source(&table, user, exchange)
        };
        user.decide(check).await
    }

    /// Authorizes (403) creating or deleting a super stream: declaring and binding its exchange and
    /// its partitions.
    pub async fn check_super_stream(
        &self,
        user: &Principal,
        (vhost, name): (&str, &str),
        partitions: &[String],
    ) -> Result<(), Refusal> {
        let mut needed = vec![
            (Access::Configure, "exchange", name),
            (Access::Read, "exchange", name),
        ];
        for stream in partitions {
            needed.extend(
                [Access::Configure, Access::Write].map(|access| (access, "queue", stream.as_str())),
            );
        }
        let check = || {
            let table = self.cluster.metadata().table().read();
            // Make every check, so that an authorization backend gets all questions at once.
            let mut result = Ok(());
            for &(access, kind, name) in &needed {
                result = result.and(user.check(&table, vhost, access, kind, name));
            }
            result
        };
        user.decide(check).await
    }

    /// Returns whether the user's messages skip `queue` for lack of write permission. Always false
    /// if queue write checks are disabled.
    pub fn skips_queue(&self, table: &Table, user: &Principal, vhost: &str, queue: &str) -> bool {
        self.cluster.settings().queue_write_checks
            && !user.allows(table, vhost, Access::Write, "queue", queue)
    }

    /// Returns whether a user may declare a queue, publish to it through the default exchange, and
    /// read from it.
    pub async fn may_send_through(&self, user: &Principal, vhost: &str, queue: &str) -> bool {
        let check = || {
            let table = self.cluster.metadata().table().read();
            let may = |access| user.allows(&table, vhost, access, "queue", queue);
            let publish = self.check_publish(&table, user, vhost, "", queue.as_bytes());
            may(Access::Configure)
                && may(Access::Read)
                && publish.is_ok()
                && !self.skips_queue(&table, user, vhost, queue)
        };
        user.decide(check).await
    }

    /// Authorizes (403) a change to exchanges, queues or bindings by the same rules as AMQP. Access
    /// to the virtual host itself is not checked.
    pub async fn check_change(&self, user: &Principal, command: &Command) -> Result<(), Refusal> {
        let check = || {
            let table = self.cluster.metadata().table().read();
            if let Command::DeclareExchange(declare) = command {
                user.check_exchange(&table, &declare.vhost, declare)
            } else if let Command::DeleteExchange { vhost, name, .. } = command {
                user.check_exchange_deletion(&table, vhost, name)
            } else if let Command::DeclareQueue(declare) = command {
                let checks = self.cluster.settings().queue_write_checks;
                user.check_queue(&table, &declare.vhost, declare, checks)
            } else if let Command::UpdateArguments(update) = command {
                user.check_update(&table, update, self.cluster.settings().queue_write_checks)?;
                self.check_declared_bindings(&table, user, &update.vhost, &update.target)
            } else if let Command::DeleteQueue { vhost, name, .. } = command {
                self.check_queue_deletion(&table, user, vhost, name)
            } else if let Command::Bind(binding) | Command::Unbind(binding) = command {
                self.check_binding(&table, user, &binding.vhost, binding)
            } else {
                Err(Refusal::access_refused(
                    "permissions do not cover this operation",
                ))
            }
        };
        user.decide(check).await
    }
}

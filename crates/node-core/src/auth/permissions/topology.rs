//! The permissions that declaring, updating, deleting and binding require.

use super::Access;
use super::indirect_routes::text;
use crate::auth::principal::Principal;
use warren_model::Refusal;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination};
use warren_model::mqtt::queues::QueueKind;
use warren_model::mqtt::topic;
use warren_model::update::ArgumentUpdate;
use warren_routing::{
    Publish, Route, Table, check_exchange_declared, check_exchange_deletion, check_not_default,
    check_queue_declared,
};

impl Principal {
    /// Validates and authorizes (403) an exchange declaration. It requires configure on the
    /// exchange. A new exchange with an alternate exchange also requires read on itself and write
    /// on the alternate.
    pub fn check_exchange(
        &self,
        table: &Table,
        vhost: &str,
        declare: &DeclareExchange,
    ) -> Result<(), Refusal> {
        check_exchange_declared(declare)?;
        self.check(table, vhost, Access::Configure, "exchange", &declare.name)?;
        if table.exchange(vhost, &declare.name).is_some() {
            return Ok(());
        }
        let is_topic = declare.kind == "topic";
        self.check_alternate(table, vhost, &declare.name, is_topic, &declare.arguments)
    }

    fn check_alternate(
        &self,
        table: &Table,
        vhost: &str,
        exchange: &str,
        may_be_topic: bool,
        arguments: &[u8],
    ) -> Result<(), Refusal> {
        let may = |access, name: &str| self.check(table, vhost, access, "exchange", name);
        let Some(alternate) = text(arguments, "alternate-exchange") else {
            return Ok(());
        };
        let alternate = String::from_utf8_lossy(alternate);
        may(Access::Read, exchange)?;
        may(Access::Write, &alternate)?;
        if may_be_topic {
            self.check_route_out_of(table, vhost, exchange)?;
        }
        self.check_route_into(table, vhost, &alternate, None)
    }

    /// Authorizes (403) an exchange deletion. It requires configure on the exchange, and reserved
    /// exchanges can never be deleted.
    pub fn check_exchange_deletion(
        &self,
        table: &Table,
        vhost: &str,
        name: &str,
    ) -> Result<(), Refusal> {
        check_exchange_deletion(vhost, name)?;
        self.check(table, vhost, Access::Configure, "exchange", name)
    }

    /// Validates and authorizes (403) a queue declaration. It requires configure on the queue. A
    /// new queue with a dead-letter exchange also requires read on itself and write on that
    /// exchange. With `queue_write_checks`, it requires write on the queues that its
    /// dead-letter routing key selects.
    pub fn check_queue(
        &self,
        table: &Table,
        vhost: &str,
        declare: &DeclareQueue,
        queue_write_checks: bool,
    ) -> Result<(), Refusal> {
        check_queue_declared(declare)?;
        self.check(table, vhost, Access::Configure, "queue", &declare.name)?;
        if table.queue(vhost, &declare.name).is_some() {
            return Ok(());
        }
        self.check_dead_lettering(
            table,
            vhost,
            &declare.name,
            &declare.arguments,
            queue_write_checks,
        )
    }

    /// Authorizes (403) an update like the declaration of a new object with its arguments.
    pub(super) fn check_update(
        &self,
        table: &Table,
        update: &ArgumentUpdate,
        queue_write_checks: bool,
    ) -> Result<(), Refusal> {
        let (vhost, arguments) = (&update.vhost, &update.arguments);
        match &update.target {
            Destination::Queue(name) => {
                self.check(table, vhost, Access::Configure, "queue", name)?;
                self.check_dead_lettering(table, vhost, name, arguments, queue_write_checks)
            }
            Destination::Exchange(name) => {
                self.check(table, vhost, Access::Configure, "exchange", name)?;
                self.check_alternate(table, vhost, name, true, arguments)
            }
        }
    }

    fn check_dead_lettering(
        &self,
        table: &Table,
        vhost: &str,
        queue: &str,
        arguments: &[u8],
        queue_write_checks: bool,
    ) -> Result<(), Refusal> {
        let may = |access, kind, name: &str| self.check(table, vhost, access, kind, name);
        if let Some(exchange) = text(arguments, "x-dead-letter-exchange") {
            let name = String::from_utf8_lossy(exchange);
            let key = text(arguments, "x-dead-letter-routing-key");
            may(Access::Read, "queue", queue)?;
            may(Access::Write, "exchange", &name)?;
            self.check_route_into(table, vhost, &name, key)?;
            if queue_write_checks && let Some(key) = key {
                self.check_dead_letter_queues(table, vhost, exchange, key)?;
            }
        }
        Ok(())
    }

    fn check_dead_letter_queues(
        &self,
        table: &Table,
        vhost: &str,
        exchange: &[u8],
        key: &[u8],
    ) -> Result<(), Refusal> {
        let may = |queue: &str| self.check(table, vhost, Access::Write, "queue", queue);
        // The named queue need not exist yet.
        if exchange.is_empty() && !key.is_empty() {
            return may(&String::from_utf8_lossy(key));
        }
        let route_by = |key: &[u8]| {
            let letter = Publish {
                vhost,
                exchange,
                routing_keys: &[key],
                mqtt_topic: None,
                properties: &[],
            };
            let mut route = Route::default();
            let is_routed = table.route_internally(&letter, &mut route).is_ok();
            is_routed.then_some(route)
        };
        // The key does not select a queue that gets every message, such as an operator's audit queue.
        let (Some(route), Some(keyless)) = (route_by(key), route_by(&[])) else {
            return Ok(());
        };
        // Check every queue, so that an authorization backend gets all questions at once.
        let mut result = Ok(());
        for target in &route.queues {
            if !route.histories().contains(&target.id)
                && keyless
                    .queues
                    .binary_search_by_key(&target.id, |other| other.id)
                    .is_err()
                && let Some(queue) = table.queue_by_id(target.id)
            {
                result = result.and(may(queue.name));
            }
        }
        result
    }

    /// Authorizes (403) a bind or unbind. Checks, in order: write on the destination, that neither
    /// end is the default exchange, the topic write permission of a destination exchange, read on
    /// the source, and topic read permission for the key.
    pub(crate) fn check_binding(
        &self,
        table: &Table,
        vhost: &str,
        binding: &Binding,
    ) -> Result<(), Refusal> {
        let may = |access, kind, name| self.check(table, vhost, access, kind, name);
        match &binding.destination {
            Destination::Queue(name) => may(Access::Write, "queue", name)?,
            Destination::Exchange(name) => {
                may(Access::Write, "exchange", name)?;
                check_not_default(name)?;
            }
        }
        check_not_default(&binding.source)?;
        self.check_bound_exchange(table, binding)?;
        self.check_binding_source(table, vhost, binding)
    }

    /// Authorizes (403) receiving the messages that a binding selects.
    pub fn check_binding_source(
        &self,
        table: &Table,
        vhost: &str,
        binding: &Binding,
    ) -> Result<(), Refusal> {
        let (source, key) = (&binding.source, &binding.key);
        self.check(table, vhost, Access::Read, "exchange", source)?;
        self.check_topic(table, vhost, Access::Read, source, key)?;
        match &binding.destination {
            Destination::Queue(name) if QueueKind::of(name).is_some() => {
                let filter = topic::filter_of_binding(key, &binding.arguments);
                self.check_levels(table, vhost, Access::Read, source, &filter)
            }
            Destination::Queue(_) | Destination::Exchange(_) => Ok(()),
        }
    }
}

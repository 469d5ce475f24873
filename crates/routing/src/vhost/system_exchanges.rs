//! The exchanges to which only the broker publishes: the event exchange and the firehose.
//!
//! They are ordinary records, created with their virtual host or by the upgrade of an older table.
//! The event exchange is in `/`, and in the virtual host that a global parameter names.
//!
//! Invariant: a message enters them only through [`Table::route_system_message`], so clients cannot
//! forge one, and leaves them only through a binding. They are never a binding's destination or a
//! dead-letter exchange, and take no part in alternate exchanges.

use crate::command::apply::ApplyOutput;
use crate::exchange::Exchange;
use crate::replay_rules;
use crate::route::{Publish, Route, RouteError};
use crate::table::Table;
use warren_model::command::ParameterKey;
use warren_model::global_parameter::EVENT_EXCHANGE_VHOST;
use warren_model::{Command, Refusal};

/// The topic exchange that carries the events of the whole cluster.
pub const EVENT_EXCHANGE: &str = "amq.rabbitmq.event";
/// The virtual host that always has [`EVENT_EXCHANGE`].
pub const EVENT_VHOST: &str = "/";
/// The topic exchange of every virtual host that carries copies of its publishes and deliveries.
pub const TRACE_EXCHANGE: &str = "amq.rabbitmq.trace";
/// The parameter component that stores the flags of a virtual host.
pub const VHOST_FLAGS_COMPONENT: &str = "vhost-metadata";

/// Returns whether only the broker may publish to the exchange with this name.
pub(crate) fn is_system_exchange(name: &[u8]) -> bool {
    name == TRACE_EXCHANGE.as_bytes() || name == EVENT_EXCHANGE.as_bytes()
}

/// Returns the system exchanges that a virtual host has regardless of any parameter.
pub fn system_exchanges(vhost: &str) -> &'static [&'static str] {
    match vhost {
        EVENT_VHOST => &[EVENT_EXCHANGE, TRACE_EXCHANGE],
        _ => &[TRACE_EXCHANGE],
    }
}

/// Returns the key of the parameter that is `true` while a virtual host's firehose is on.
pub fn tracing_key(vhost: &str) -> ParameterKey {
    ParameterKey {
        vhost: vhost.to_owned(),
        component: VHOST_FLAGS_COMPONENT.to_owned(),
        name: "tracing".to_owned(),
    }
}

impl Table {
    /// Returns the command that gives `vhost` the event exchange.
    pub fn event_vhost_command(vhost: &str) -> Command {
        Command::PutGlobalParameter {
            name: EVENT_EXCHANGE_VHOST.to_owned(),
            value: serde_json::Value::from(vhost).to_string(),
        }
    }

    /// Returns the virtual host other than `/` that has the event exchange whenever it exists.
    pub fn event_vhost(&self) -> Option<String> {
        let name: String =
            serde_json::from_str(self.global_parameter(EVENT_EXCHANGE_VHOST)?).ok()?;
        (replay_rules::knows_event_vhost(self.level()) && name != EVENT_VHOST).then_some(name)
    }

    /// Moves the event exchange if [`Self::event_vhost`] is no longer `before`.
    pub(crate) fn move_event_exchange(
        &mut self,
        before: Option<String>,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let after = self.event_vhost();
        if before == after {
            return Ok(());
        }
        let [from, to] = [before, after].map(|name| self.find_vhost(&name?));
        if let Some(slot) =
            from.and_then(|vhost| self.find_exchange(vhost, EVENT_EXCHANGE.as_bytes()))
        {
            self.delete_exchange(slot, applied);
        }
        to.map_or(Ok(()), |vhost| self.add_system_exchanges(vhost, applied))
    }

    /// Creates the system exchanges that a virtual host lacks.
    pub(crate) fn add_system_exchanges(
        &mut self,
        vhost: u32,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        if !replay_rules::has_system_exchanges(self.level()) {
            return Ok(());
        }
        let vhost_name = self.vhost_name(vhost).clone();
        let has_events = self.event_vhost().as_deref() == Some(&*vhost_name);
        let names = system_exchanges(&vhost_name).iter();
        for name in names.chain(has_events.then_some(&EVENT_EXCHANGE)) {
            if self.find_exchange(vhost, name.as_bytes()).is_none() {
                let flags = [true, false, true];
                let exchange = Exchange::new(vhost, name, "topic", flags, b"", &vhost_name)?;
                self.insert_exchange(exchange, applied);
            }
        }
        Ok(())
    }

    /// Creates the system exchanges of all virtual hosts after the feature level has risen.
    pub(crate) fn add_all_system_exchanges(&mut self, applied: &mut ApplyOutput) {
        for vhost in self.vhost_numbers.values().copied().collect::<Vec<_>>() {
            let added = self.add_system_exchanges(vhost, applied);
            debug_assert!(added.is_ok(), "a topic exchange needs no arguments");
        }
    }

    /// Returns whether anything is bound to the event exchange.
    pub fn has_event_bindings(&self) -> bool {
        !self.vhosts_with_event_bindings().is_empty()
    }

    /// Returns the virtual hosts in which anything is bound to the event exchange.
    pub fn vhosts_with_event_bindings(&self) -> Vec<String> {
        let other = self.event_vhost();
        let vhosts = std::iter::once(EVENT_VHOST).chain(other.as_deref());
        vhosts
            .filter(|vhost| self.has_bindings(vhost, EVENT_EXCHANGE))
            .map(str::to_owned)
            .collect()
    }

    /// Returns whether a virtual host's firehose is on.
    pub fn is_tracing(&self, vhost: &str) -> bool {
        !self.parameters.is_empty() && self.parameter(&tracing_key(vhost)) == Some("true")
    }

    /// Returns whether a virtual host's firehose is on and anything is bound to it.
    pub fn needs_trace_copies(&self, vhost: &str) -> bool {
        self.has_bindings(vhost, TRACE_EXCHANGE) && self.is_tracing(vhost)
    }

    fn has_bindings(&self, vhost: &str, exchange: &str) -> bool {
        let slot = self
            .find_vhost(vhost)
            .and_then(|vhost| self.find_exchange(vhost, exchange.as_bytes()));
        slot.is_some_and(|slot| self.exchanges[slot].outgoing.len > 0)
    }

    /// Like [`Self::route`], for an event or a firehose copy.
    ///
    /// # Errors
    /// If the exchange does not exist, or an exchange needs properties that are malformed.
    pub fn route_system_message(
        &self,
        publish: &Publish<'_>,
        out: &mut Route,
    ) -> Result<(), RouteError> {
        self.route_from(self.resolve_any_exchange(publish), publish, out)
    }
}

//! Validation of declare, bind and unbind commands.
//!
//! Sessions run these checks before proposing a command, and `apply` runs them again before
//! executing it. They never modify the table.
//!
//! When several checks fail, a reserved name is reported first, then a queue that is exclusive to
//! another session (405), then any other error.

use crate::arguments;
use crate::command::unsupported::DEDUPLICATION_ADVICE;
use crate::exchange::{Exchange, Matcher};
use crate::policy::queue_arguments;
use crate::record::{self, BindingKey};
use crate::replay_rules;
use crate::table::Table;
use crate::table::bindings::DestinationSlot;
use crate::table::queue::Queue;
use crate::table::view::QueueView;
use crate::text;
use crate::vhost::system_exchanges::is_system_exchange;
use std::borrow::Cow;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination};
use warren_model::{CommandOutcome, Refusal, SessionId};

/// Name prefix reserved for the broker.
pub(crate) const RESERVED_PREFIX: &str = "amq.";

/// The predicted result of applying a command to the current table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// The table is already in the requested state. Holds the outcome that the command would have.
    Equivalent(CommandOutcome),
    /// The command would succeed and change the table.
    New,
    /// The command would be refused.
    Refused(Refusal),
}

impl CheckResult {
    pub(crate) fn from(result: Result<Self, Refusal>) -> Self {
        result.unwrap_or_else(Self::Refused)
    }
}

/// The source and destination of a binding. Each is `None` if it does not exist.
pub(crate) struct BindingEnds {
    pub source: Option<u32>,
    pub destination: Option<DestinationSlot>,
}

/// Builds the error for an unknown exchange type. RabbitMQ 4.3 returns 406; releases before 4
/// closed the connection with 503.
pub(crate) fn unknown_type(kind: &str) -> Refusal {
    let advice = match kind {
        "x-message-deduplication" => format!(": {DEDUPLICATION_ADVICE}"),
        _ => String::new(),
    };
    Refusal::precondition_failed(format!("unknown exchange type '{kind}'{advice}"))
}

/// Runs the checks of `exchange.declare` that do not depend on the user. RabbitMQ runs these before
/// it checks permissions.
///
/// # Errors
/// 406 for an unknown type, 403 for the default exchange.
pub fn check_exchange_declared(declare: &DeclareExchange) -> Result<(), Refusal> {
    if !Matcher::is_known(&declare.kind) {
        return Err(unknown_type(&declare.kind));
    }
    check_not_default(&declare.name)
}

/// Only publishing is permitted on the default exchange.
///
/// # Errors
/// 403 for the default exchange.
pub fn check_not_default(exchange: &str) -> Result<(), Refusal> {
    if exchange.is_empty() {
        return Err(text::default_exchange());
    }
    Ok(())
}

/// Checks that the exchange name may be deleted, whether or not the exchange exists. RabbitMQ runs
/// this before it checks permissions.
///
/// # Errors
/// 403 for the default exchange and for names that start with `amq.`.
pub fn check_exchange_deletion(vhost: &str, name: &str) -> Result<(), Refusal> {
    check_not_default(name)?;
    if name.starts_with(RESERVED_PREFIX) {
        return Err(text::system_exchange(vhost, name));
    }
    Ok(())
}

/// Checks that an exchange may be the destination of a binding.
pub(crate) fn check_bindable(vhost: &str, name: &str) -> Result<(), Refusal> {
    if is_system_exchange(name.as_bytes()) {
        return Err(Refusal::access_refused(format!(
            "{} cannot be the destination of a binding: only the broker publishes to it",
            text::exchange(vhost, name)
        )));
    }
    Ok(())
}

/// Checks that the queue name may be declared. RabbitMQ runs this before it checks permissions, and
/// refuses a reserved name even if the queue exists.
///
/// # Errors
/// 403 if the name starts with `amq.` and the server did not generate it for this declaration.
pub fn check_queue_declared(declare: &DeclareQueue) -> Result<(), Refusal> {
    if declare.name.starts_with(RESERVED_PREFIX) && !declare.server_named {
        return Err(text::reserved("queue", &declare.name));
    }
    Ok(())
}

/// Returns the key under which the exchange's record is stored.
pub fn exchange_record_key(vhost: &str, name: &str) -> Vec<u8> {
    record::exchange_key(vhost, name)
}

/// Returns the key under which the queue's record is stored.
pub fn queue_record_key(vhost: &str, name: &str) -> Vec<u8> {
    record::queue_key(vhost, name)
}

/// Returns the key under which the binding's record is stored.
///
/// # Errors
/// If the binding's arguments are malformed.
pub fn binding_record_key(binding: &Binding) -> Result<Vec<u8>, Refusal> {
    let (to_exchange, destination) = match &binding.destination {
        Destination::Exchange(name) => (true, name),
        Destination::Queue(name) => (false, name),
    };
    Ok(record::binding_key(&BindingKey {
        vhost: Cow::Borrowed(&binding.vhost),
        source: Cow::Borrowed(&binding.source),
        to_exchange,
        destination: Cow::Borrowed(destination),
        key: Cow::Borrowed(&binding.key),
        arguments: arguments::canonical(arguments::parse(&binding.arguments)?).into(),
    }))
}

impl Table {
    /// Predicts the result of declaring an exchange.
    pub fn check_exchange(&self, declare: &DeclareExchange) -> CheckResult {
        CheckResult::from(self.try_check_exchange(declare))
    }

    pub(crate) fn try_check_exchange(
        &self,
        declare: &DeclareExchange,
    ) -> Result<CheckResult, Refusal> {
        let DeclareExchange {
            vhost,
            name,
            kind,
            durable,
            auto_delete,
            internal,
            arguments,
        } = declare;
        let number = self.vhost(vhost)?;
        if kind == crate::DELAYED && !replay_rules::knows_delayed_exchanges(self.level()) {
            return Err(unknown_type(kind));
        }
        check_exchange_declared(declare)?;
        let Some(slot) = self.find_exchange(number, name.as_bytes()) else {
            if name.starts_with(RESERVED_PREFIX) {
                return Err(text::reserved("exchange", name));
            }
            let exchange = Exchange::declared(number, declare)?;
            if !replay_rules::knows_exchange_type(self.level(), exchange.matcher.routing_type()) {
                return Err(Refusal::precondition_failed(format!(
                    "unknown exchange type '{kind}'"
                )));
            }
            return Ok(CheckResult::New);
        };
        let existing = &self.exchanges[slot];
        let resource = text::exchange(vhost, name);
        check_field_equivalent("type", &resource, kind.as_str(), existing.matcher.name())?;
        check_field_equivalent("durable", &resource, *durable, existing.durable)?;
        check_field_equivalent("auto_delete", &resource, *auto_delete, existing.auto_delete)?;
        check_field_equivalent("internal", &resource, *internal, existing.internal)?;
        let previous = || self.previous_arguments(vhost, &Destination::Exchange(name.clone()));
        check_current_or_previous(&existing.arguments, previous, |stored| {
            check_arguments_equivalent(&["alternate-exchange"], &resource, arguments, stored)
        })?;
        Ok(CheckResult::Equivalent(CommandOutcome::Done))
    }

    /// Predicts the result of declaring a queue. Does not check that the queue's location is still
    /// available.
    pub fn check_queue(&self, declare: &DeclareQueue) -> CheckResult {
        CheckResult::from(self.try_check_queue(&self.with_default_type(declare)))
    }

    /// Checks that the server may generate a name for this queue. As in RabbitMQ, quorum queues
    /// cannot be server-named.
    ///
    /// Only sessions call this, before proposing. `apply` does not, because the logs of earlier
    /// releases contain such queues.
    ///
    /// # Errors
    /// 406 for a quorum queue, whether its type is explicit or the virtual host's default.
    pub fn check_server_named(&self, declare: &DeclareQueue) -> Result<(), Refusal> {
        if !declare.server_named {
            return Ok(());
        }
        queue_arguments::check_server_named(&self.with_default_type(declare).arguments)
    }

    /// Checks that a new queue has no argument values that the broker would ignore.
    ///
    /// Like [`Self::check_server_named`], this runs only before proposing. Existing logs and
    /// exports contain queues with values such as `x-queue-version: 1`, and those queues can be
    /// redeclared for as long as they exist.
    ///
    /// # Errors
    /// 406 if the queue has no name, or is new, is otherwise valid, and has an unsupported value.
    pub fn check_supported_values(&self, declare: &DeclareQueue) -> Result<(), Refusal> {
        if declare.name.is_empty() {
            return Err(Refusal::precondition_failed("a queue needs a name"));
        }
        self.check_queue_grouping(declare)?;
        match queue_arguments::check_supported_values(&self.with_default_type(declare)) {
            Err(refusal) if self.check_queue(declare) == CheckResult::New => Err(refusal),
            Err(_) | Ok(()) => Ok(()),
        }
    }

    /// Checks a queue declaration to which the virtual host's default type has already been
    /// applied.
    pub(crate) fn try_check_queue(&self, declare: &DeclareQueue) -> Result<CheckResult, Refusal> {
        let DeclareQueue {
            vhost,
            name,
            durable,
            exclusive,
            auto_delete,
            server_named: _,
            arguments,
            session,
            location: _,
        } = declare;
        let number = self.vhost(vhost)?;
        check_queue_declared(declare)?;
        let Some(slot) = self.find_queue(number, name.as_bytes()) else {
            self.check_queue_limit(number, name)?;
            queue_arguments::check(declare, self.level())?;
            return Ok(CheckResult::New);
        };
        let existing = &self.queues[slot];
        if existing.exclusive != exclusive.then_some(*session) {
            return Err(text::locked(vhost, name));
        }
        let resource = text::queue(vhost, name);
        check_field_equivalent("durable", &resource, *durable, existing.durable)?;
        check_field_equivalent("auto_delete", &resource, *auto_delete, existing.auto_delete)?;
        let previous = || self.previous_arguments(vhost, &Destination::Queue(name.clone()));
        check_current_or_previous(&existing.arguments, previous, |stored| {
            let compared = queue_arguments::compared_arguments(stored, self.level());
            check_arguments_equivalent(&compared, &resource, arguments, stored)
        })?;
        Ok(CheckResult::Equivalent(CommandOutcome::Queue {
            id: existing.id,
            location: existing.place,
            created: false,
        }))
    }

    /// Predicts the result of `queue.bind` or `exchange.bind`.
    pub fn check_bind(&self, binding: &Binding) -> CheckResult {
        CheckResult::from(self.try_check_bind(binding))
    }

    pub(crate) fn try_check_bind(&self, binding: &Binding) -> Result<CheckResult, Refusal> {
        Ok(match self.ends_of_new_binding(binding)? {
            Some(_) => CheckResult::New,
            None => CheckResult::Equivalent(CommandOutcome::Done),
        })
    }

    /// Checks a bind. Returns the slots of its source and destination, or `None` if the binding exists.
    pub(crate) fn ends_of_new_binding(
        &self,
        binding: &Binding,
    ) -> Result<Option<(u32, DestinationSlot)>, Refusal> {
        let ends = self.resolve_ends(binding)?;
        let Some(source) = ends.source else {
            return Err(text::no_exchange(&binding.vhost, &binding.source));
        };
        let Some(destination) = ends.destination else {
            return Err(match &binding.destination {
                Destination::Queue(name) => text::no_queue(&binding.vhost, name),
                Destination::Exchange(name) => text::no_exchange(&binding.vhost, name),
            });
        };
        if let Destination::Exchange(name) = &binding.destination {
            check_bindable(&binding.vhost, name)?;
        }
        self.exchanges[source]
            .matcher
            .check_binding(&binding.key, arguments::parse(&binding.arguments)?)?;
        let existing = self.find_binding_between(source, destination, binding)?;
        Ok(existing.is_none().then_some((source, destination)))
    }

    /// Predicts the result of `queue.unbind` or `exchange.unbind`. A missing binding, source or
    /// destination is not an error.
    pub fn check_unbind(&self, binding: &Binding) -> CheckResult {
        CheckResult::from(self.find_binding(binding).map(|existing| match existing {
            Some(_) => CheckResult::New,
            None => CheckResult::Equivalent(CommandOutcome::Done),
        }))
    }

    /// Looks up a binding's source and destination, and runs the checks that bind and unbind share.
    pub(crate) fn resolve_ends(&self, binding: &Binding) -> Result<BindingEnds, Refusal> {
        let vhost = self.vhost(&binding.vhost)?;
        let destination = match &binding.destination {
            Destination::Queue(name) => self
                .find_queue(vhost, name.as_bytes())
                .map(DestinationSlot::queue),
            Destination::Exchange(name) => {
                check_not_default(name)?;
                self.find_exchange(vhost, name.as_bytes())
                    .map(DestinationSlot::exchange)
            }
        };
        if let Some(slot) = destination.and_then(DestinationSlot::as_queue) {
            self.queues[slot].check_exclusive_owner(&binding.vhost, binding.session)?;
        }
        check_not_default(&binding.source)?;
        Ok(BindingEnds {
            source: self.find_exchange(vhost, binding.source.as_bytes()),
            destination,
        })
    }

    /// Looks up a queue on behalf of `session`. Used by passive declares and all other methods that
    /// name a queue.
    ///
    /// # Errors
    /// 404 if the queue does not exist, 405 if it is exclusive to another session.
    pub fn check_passive_queue(
        &self,
        vhost: &str,
        name: &str,
        session: SessionId,
    ) -> Result<QueueView<'_>, Refusal> {
        let number = self.vhost(vhost)?;
        let slot = self
            .find_queue(number, name.as_bytes())
            .ok_or_else(|| text::no_queue(vhost, name))?;
        self.queues[slot].check_exclusive_owner(vhost, session)?;
        Ok(self.queue_view(slot))
    }

    /// Checks that an exchange exists, for a passive declare.
    ///
    /// # Errors
    /// 404 if it does not exist, 403 for the default exchange.
    pub fn check_passive_exchange(&self, vhost: &str, name: &str) -> Result<(), Refusal> {
        let number = self.vhost(vhost)?;
        check_not_default(name)?;
        self.find_exchange(number, name.as_bytes())
            .map(drop)
            .ok_or_else(|| text::no_exchange(vhost, name))
    }
}

impl Queue {
    fn check_exclusive_owner(&self, vhost: &str, session: SessionId) -> Result<(), Refusal> {
        match self.exclusive {
            Some(owner) if owner != session => Err(text::locked(vhost, &self.name)),
            Some(_) | None => Ok(()),
        }
    }
}

fn check_field_equivalent<T: PartialEq + std::fmt::Display>(
    argument: &str,
    resource: &str,
    received: T,
    current: T,
) -> Result<(), Refusal> {
    if received == current {
        return Ok(());
    }
    Err(text::inequivalent(
        argument,
        resource,
        &format!("'{received}'"),
        &format!("'{current}'"),
    ))
}

/// Passes if `check` accepts an object's current arguments, or those before its last update. The
/// refusal refers to the current ones.
fn check_current_or_previous<'a>(
    current: &[u8],
    previous: impl FnOnce() -> Option<&'a [u8]>,
    check: impl Fn(&[u8]) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    check(current).or_else(|refusal| previous().and_then(|old| check(old).ok()).ok_or(refusal))
}

fn check_arguments_equivalent(
    compared: &[&str],
    resource: &str,
    received: &[u8],
    current: &[u8],
) -> Result<(), Refusal> {
    let (received, current) = (arguments::parse(received)?, arguments::parse(current)?);
    for argument in compared {
        let (received, current) = (received.get(argument), current.get(argument));
        let same = match (&received, &current) {
            (None, None) => true,
            (Some(received), Some(current)) => arguments::equivalent(received, current),
            (Some(one), None) | (None, Some(one)) => {
                *argument == queue_arguments::TYPE && queue_arguments::is_default_type(one)
            }
        };
        if !same {
            let (received, current) = (
                arguments::format_value_with_type(received.as_ref()),
                arguments::format_value_with_type(current.as_ref()),
            );
            return Err(text::inequivalent(argument, resource, &received, &current));
        }
    }
    Ok(())
}

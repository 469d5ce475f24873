//! Refuses new exchanges and bindings that ask for a guarantee that Warren would not give.
//!
//! Like [`Table::check_supported_values`], these checks run only before proposing. Logs and exports
//! contain such objects, and they can be redeclared for as long as they exist.

use super::aliases::argument;
use super::check::CheckResult;
use crate::table::Table;
use crate::{DELAYED, STREAM, text};
use warren_amqp091::Value;
use warren_model::Refusal;
use warren_model::command::{Binding, DeclareExchange, Destination};

const DEDUPLICATION: &str = "x-message-deduplication";
pub(super) const DEDUPLICATION_ADVICE: &str =
    "only queues deduplicate; set the queue argument 'x-message-deduplication'";

impl Table {
    /// Checks the declaration of an exchange.
    ///
    /// # Errors
    /// 406 if the exchange is new and asks for deduplication.
    pub fn check_supported_exchange(&self, declare: &DeclareExchange) -> Result<(), Refusal> {
        if self.exchange(&declare.vhost, &declare.name).is_some() {
            return Ok(());
        }
        check_exchange_values(declare)
    }

    /// Checks that the destination of a binding can delay messages if its source asks for that.
    ///
    /// # Errors
    /// 406 for a new binding from a delayed-message exchange to a stream.
    pub fn check_supported_binding(&self, binding: &Binding) -> Result<(), Refusal> {
        let Binding { vhost, source, .. } = binding;
        if let Destination::Queue(name) = &binding.destination
            && self
                .exchange(vhost, source)
                .is_some_and(|exchange| exchange.kind == DELAYED)
            && self
                .queue(vhost, name)
                .is_some_and(|queue| queue.kind == STREAM)
            && self.check_bind(binding) == CheckResult::New
        {
            return Err(delayed_stream_refusal(vhost, source, name));
        }
        Ok(())
    }
}

/// Refuses (406) the arguments of an exchange that would have no effect.
pub(crate) fn check_exchange_values(declare: &DeclareExchange) -> Result<(), Refusal> {
    if argument(&declare.arguments, DEDUPLICATION).is_none_or(|value| value == Value::Bool(false)) {
        return Ok(());
    }
    let exchange = text::exchange(&declare.vhost, &declare.name);
    Err(Refusal::precondition_failed(format!(
        "invalid arg '{DEDUPLICATION}' for {exchange}: {DEDUPLICATION_ADVICE}"
    )))
}

pub(crate) fn delayed_stream_refusal(vhost: &str, exchange: &str, stream: &str) -> Refusal {
    Refusal::precondition_failed(format!(
        "streams cannot delay messages: bind a queue to delayed {}, and shovel it to '{stream}'",
        text::exchange(vhost, exchange)
    ))
}

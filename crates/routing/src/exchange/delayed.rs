//! The `x-delayed-message` exchange type, which routes like the type named in `x-delayed-type`.
//!
//! Queues implement the delay: a message is routed when it is published, then waits in each
//! destination queue. It is therefore replicated like any other message, and `mandatory` is
//! evaluated once, at publish time.

use super::{
    BadProperties, ExchangeType, MatchContext, Matcher, MatcherStore, NewBinding, Scratch,
};
use crate::arguments::as_text;
use warren_amqp091::Table;
use warren_model::Refusal;

/// The type name of delayed-message exchanges.
pub const DELAYED: &str = "x-delayed-message";
/// The argument that names the underlying exchange type.
pub const DELAYED_TYPE: &str = "x-delayed-type";

#[derive(Clone, Debug)]
pub(crate) struct Delayed(pub(super) Box<Matcher>);

impl ExchangeType for Delayed {
    fn new(arguments: Table<'_>, exchange: &str) -> Result<Self, Refusal> {
        let invalid = |why| Refusal::precondition_failed(format!("Invalid argument, {why}"));
        let kind = arguments.get(DELAYED_TYPE).and_then(|kind| as_text(&kind));
        let kind = String::from_utf8_lossy(kind.unwrap_or_default());
        if kind == DELAYED {
            return Err(invalid(
                "'x-delayed-message' can't be used for 'x-delayed-type'",
            ));
        }
        let matcher = Matcher::new(&kind, arguments, exchange)
            .ok_or_else(|| invalid("'x-delayed-type' must be an existing exchange type"))?;
        let matcher = matcher?;
        if matcher.retention().is_some() {
            return Err(invalid(
                "a type with a history can't be used for 'x-delayed-type'",
            ));
        }
        Ok(Self(Box::new(matcher)))
    }

    fn check_binding(&self, key: &[u8], arguments: Table<'_>) -> Result<(), Refusal> {
        self.0.check_binding(key, arguments)
    }

    fn add(&mut self, store: &mut MatcherStore<'_>, binding: &NewBinding<'_>) {
        self.0.add(store, binding);
    }

    fn remove(&mut self, store: &mut MatcherStore<'_>, number: u32) {
        self.0.remove(store, number);
    }

    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        scratch: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        self.0.route(lookup, scratch, hits)
    }

    fn explain(
        &self,
        lookup: &MatchContext<'_, '_>,
        number: u32,
    ) -> Result<(bool, String), BadProperties> {
        self.0.explain(lookup, number)
    }

    fn reads_message(&self) -> bool {
        self.0.reads_message()
    }

    fn is_random(&self) -> bool {
        self.0.is_random()
    }

    fn picks_one(&self) -> bool {
        self.0.picks_one()
    }
}

//! Exchanges of the type `x-delayed-message`: they route as the type that `x-delayed-type` names.
//!
//! The delay is the queues' matter: a message is routed when it is published, and waits in each of
//! its queues. So it is replicated like any other, and `mandatory` is judged once.

use super::{BadProperties, ExchangeType, Lookup, Matcher, NewBinding, Scratch, Store};
use crate::arguments::as_text;
use crate::bindings::End;
use warren_model::Refusal;
use warren_protocol::Table;

/// The type's name.
pub const DELAYED: &str = "x-delayed-message";
/// The argument that names the type which it routes as.
pub const DELAYED_TYPE: &str = "x-delayed-type";

#[derive(Clone, Debug)]
pub(crate) struct Delayed(Box<Matcher>);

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
        matcher.map(|matcher| Self(Box::new(matcher)))
    }

    fn check_binding(&self, key: &[u8], arguments: Table<'_>) -> Result<(), Refusal> {
        self.0.check_binding(key, arguments)
    }

    fn add(&mut self, store: &mut Store<'_>, binding: &NewBinding<'_>) {
        self.0.add(store, binding);
    }

    fn remove(&mut self, store: &mut Store<'_>, number: u32) {
        self.0.remove(store, number);
    }

    fn route(
        &self,
        lookup: &Lookup<'_, '_>,
        scratch: &mut Scratch,
        hits: &mut Vec<End>,
    ) -> Result<(), BadProperties> {
        self.0.route(lookup, scratch, hits)
    }

    fn explain(
        &self,
        lookup: &Lookup<'_, '_>,
        number: u32,
    ) -> Result<(bool, String), BadProperties> {
        self.0.explain(lookup, number)
    }

    fn reads_message(&self) -> bool {
        self.0.reads_message()
    }
}

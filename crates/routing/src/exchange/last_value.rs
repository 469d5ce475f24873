//! The `x-lvc` (last-value cache) exchange type: routes like direct, and gives each new binding the
//! last message with its key first. [`crate::history`] keeps those messages.

use super::direct::Direct;
use super::{BadProperties, ExchangeType, MatchContext, MatcherStore, NewBinding, Scratch};
use crate::history::{Retention, limit_argument};
use warren_amqp091::Table;
use warren_model::Refusal;
use warren_model::queue_settings::Deduplication;

#[derive(Clone, Debug)]
pub(crate) struct LastValue {
    keys_max: u32,
    direct: Direct,
}

impl ExchangeType for LastValue {
    fn new(arguments: Table<'_>, _: &str) -> Result<Self, Refusal> {
        // The history queue keeps its keys in the same index as a queue with deduplication.
        let keys_max = limit_argument(arguments, "x-cache-size", Deduplication::KEYS_MAX)?;
        Ok(Self {
            keys_max: keys_max.unwrap_or(Deduplication::DEFAULT_KEYS),
            direct: Direct::default(),
        })
    }

    fn add(&mut self, store: &mut MatcherStore<'_>, binding: &NewBinding<'_>) {
        self.direct.add(store, binding);
    }

    fn remove(&mut self, store: &mut MatcherStore<'_>, number: u32) {
        self.direct.remove(store, number);
    }

    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        scratch: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        self.direct.route(lookup, scratch, hits)
    }

    fn explain(
        &self,
        lookup: &MatchContext<'_, '_>,
        number: u32,
    ) -> Result<(bool, String), BadProperties> {
        self.direct.explain(lookup, number)
    }

    fn retention(&self) -> Option<Retention> {
        Some(Retention::LastValues(self.keys_max))
    }
}

//! The `x-recent-history` exchange type: routes like fanout, and gives each new binding the most
//! recent messages first. [`crate::history`] keeps them.

use super::{BadProperties, ExchangeType, MatchContext, MatcherStore, NewBinding, Scratch};
use crate::history::{Retention, limit_argument};
use crate::table::bindings::BindingList;
use crate::table::slab::NONE;
use warren_amqp091::Table;
use warren_model::Refusal;

/// RabbitMQ's default.
const DEFAULT_LENGTH: u32 = 20;
/// Publishers wait while a history is replayed, so its length is limited.
const LENGTH_MAX: u32 = 10_000;

#[derive(Clone, Debug)]
pub(crate) struct RecentHistory {
    length: u32,
    /// The list of the bindings that receive live messages.
    head: u32,
}

impl ExchangeType for RecentHistory {
    fn new(arguments: Table<'_>, _: &str) -> Result<Self, Refusal> {
        let length = limit_argument(arguments, "x-recent-history-length", LENGTH_MAX)?;
        Ok(Self {
            length: length.unwrap_or(DEFAULT_LENGTH),
            head: NONE,
        })
    }

    fn add(&mut self, store: &mut MatcherStore<'_>, binding: &NewBinding<'_>) {
        store
            .bindings
            .link(BindingList::Match, &mut self.head, binding.number);
    }

    fn remove(&mut self, store: &mut MatcherStore<'_>, number: u32) {
        store
            .bindings
            .unlink(BindingList::Match, &mut self.head, number);
    }

    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        _: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        hits.extend(lookup.bindings.iter(BindingList::Match, self.head));
        Ok(())
    }

    fn explain(&self, _: &MatchContext<'_, '_>, _: u32) -> Result<(bool, String), BadProperties> {
        Ok((
            true,
            "a recent-history exchange matches every message".to_owned(),
        ))
    }

    fn retention(&self) -> Option<Retention> {
        Some(Retention::Recent(self.length))
    }
}

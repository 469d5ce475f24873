//! The `x-random` exchange type: each message takes one binding, chosen at random. Routing and
//! binding keys are ignored, so a destination that is bound three times gets three shares.
//!
//! Cost: constant for routing, binding and unbinding.

use super::{BadProperties, ExchangeType, MatchContext, MatcherStore, NewBinding, Scratch};
use warren_amqp091::Table;
use warren_model::Refusal;

#[derive(Clone, Debug, Default)]
pub(crate) struct Random {
    /// The bindings' numbers. Each binding stores its index as its matcher data.
    bindings: Vec<u32>,
}

impl ExchangeType for Random {
    fn new(_: Table<'_>, _: &str) -> Result<Self, Refusal> {
        Ok(Self::default())
    }

    fn add(&mut self, store: &mut MatcherStore<'_>, binding: &NewBinding<'_>) {
        let index = self.bindings.len() as u32;
        store.bindings.set_matcher_data(binding.number, index);
        self.bindings.push(binding.number);
    }

    fn remove(&mut self, store: &mut MatcherStore<'_>, number: u32) {
        let index = store.bindings.matcher_data(number);
        self.bindings.swap_remove(index as usize);
        if let Some(moved) = self.bindings.get(index as usize) {
            store.bindings.set_matcher_data(*moved, index);
        }
    }

    fn route(
        &self,
        _: &MatchContext<'_, '_>,
        scratch: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        let chosen = &self.bindings[scratch.chooser.choose(self.bindings.len())];
        hits.extend(chosen);
        Ok(())
    }

    fn explain(&self, _: &MatchContext<'_, '_>, _: u32) -> Result<(bool, String), BadProperties> {
        let count = self.bindings.len();
        Ok((
            true,
            format!("a candidate, chosen for 1 in {count} messages"),
        ))
    }

    fn is_random(&self) -> bool {
        true
    }
}

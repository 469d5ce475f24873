//! The `x-modulus-hash` exchange type: each message takes the binding at the hash of its routing
//! key, modulo the number of bindings.
//!
//! Bindings are ordered by destination name, so a key has the same destination on every node and
//! after a restart. Binding keys are ignored, and each binding is one share.
//!
//! Cost: one hash per message. The first message after a change of the bindings sorts them.

use super::{BadProperties, ExchangeType, MatchContext, MatcherStore, NewBinding, Scratch};
use crate::table::bindings::DestinationSlot;
use crate::table::hash::StableHasher;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use warren_amqp091::Table;
use warren_model::Refusal;

#[derive(Clone, Debug, Default)]
pub(crate) struct ModulusHash {
    /// The name and slot of each binding's destination, by binding number.
    bindings: BTreeMap<u32, (Arc<str>, DestinationSlot)>,
    /// The destinations and their bindings in order. Built on demand, so that a series of changes is
    /// sorted once.
    shares: OnceLock<Box<[(DestinationSlot, u32)]>>,
}

impl ModulusHash {
    fn shares(&self) -> &[(DestinationSlot, u32)] {
        self.shares.get_or_init(|| {
            let mut all: Vec<_> = self.bindings.iter().collect();
            all.sort_unstable_by_key(|(_, (name, end))| (name, end.as_exchange().is_some()));
            all.into_iter()
                .map(|(number, (_, end))| (*end, *number))
                .collect()
        })
    }

    /// Returns the share that the message's own routing key selects, and its destination.
    fn select(&self, lookup: &MatchContext<'_, '_>) -> Option<(usize, DestinationSlot)> {
        let shares = self.shares();
        let mut hash = StableHasher::new();
        hash.write(lookup.message.first_key());
        let share = hash.finish().checked_rem(shares.len() as u64)? as usize;
        Some((share, shares[share].0))
    }
}

impl ExchangeType for ModulusHash {
    fn new(_: Table<'_>, _: &str) -> Result<Self, Refusal> {
        Ok(Self::default())
    }

    fn add(&mut self, _: &mut MatcherStore<'_>, binding: &NewBinding<'_>) {
        let name = Arc::clone(binding.destination_name);
        self.bindings
            .insert(binding.number, (name, binding.destination));
        self.shares.take();
    }

    fn remove(&mut self, _: &mut MatcherStore<'_>, number: u32) {
        self.bindings.remove(&number);
        self.shares.take();
    }

    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        _: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        if let Some((share, selected)) = self.select(lookup) {
            // All bindings of the destination match, because their order among each other is arbitrary.
            let (before, after) = self.shares().split_at(share);
            let is_selected = |(end, _): &&(DestinationSlot, u32)| *end == selected;
            let before = before.iter().rev().take_while(is_selected);
            let all = before.chain(after.iter().take_while(is_selected));
            hits.extend(all.map(|(_, number)| number));
        }
        Ok(())
    }

    fn explain(
        &self,
        lookup: &MatchContext<'_, '_>,
        number: u32,
    ) -> Result<(bool, String), BadProperties> {
        let Some((share, selected)) = self.select(lookup) else {
            unreachable!("an exchange with a binding has a share");
        };
        let matched = selected == lookup.bindings.get(number).destination;
        let owner = if matched { "this" } else { "another" };
        let (share, count) = (share + 1, self.bindings.len());
        let why =
            format!("the key hashes to share {share} of {count}, which {owner} destination has");
        Ok((matched, why))
    }

    fn picks_one(&self) -> bool {
        true
    }
}

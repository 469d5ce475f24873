//! The direct exchange type: a binding matches if its key equals the routing key.
//!
//! Bindings with the same key form a list, whose head is indexed by the key's symbol. Routing costs
//! one lookup plus the matching bindings.

use super::{BadProperties, ExchangeType, MatchContext, MatcherStore, NewBinding, Scratch};
use crate::table::bindings::BindingList;
use crate::table::hash;
use crate::table::slab::NONE;
use crate::table::split_table::SplitTable;
use warren_amqp091::Table;
use warren_model::Refusal;

#[derive(Clone, Debug, Default)]
pub(crate) struct Direct {
    chains: SplitTable<KeyChain>,
}

#[derive(Clone, Copy, Debug)]
struct KeyChain {
    key: u32,
    head: u32,
}

fn hasher(chain: &KeyChain) -> u64 {
    hash::mix(u64::from(chain.key))
}

impl ExchangeType for Direct {
    fn new(_: Table<'_>, _: &str) -> Result<Self, Refusal> {
        Ok(Self::default())
    }

    fn add(&mut self, store: &mut MatcherStore<'_>, binding: &NewBinding<'_>) {
        let key = store.bindings.get(binding.number).key.0;
        let chain = self
            .chains
            .entry(hash::mix(u64::from(key)), |chain| chain.key == key, hasher);
        let mut chain = chain.or_insert(KeyChain { key, head: NONE });
        store.bindings.link(
            BindingList::Match,
            &mut chain.get_mut().head,
            binding.number,
        );
    }

    fn remove(&mut self, store: &mut MatcherStore<'_>, number: u32) {
        let key = store.bindings.get(number).key.0;
        let Some(mut chain) = self
            .chains
            .find_entry(hash::mix(u64::from(key)), |chain| chain.key == key)
        else {
            unreachable!("every binding's key has a chain");
        };
        store
            .bindings
            .unlink(BindingList::Match, &mut chain.get_mut().head, number);
        if chain.get().head == NONE {
            chain.remove();
        }
    }

    #[inline]
    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        _: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        for key in lookup.message.keys {
            let Some(symbol) = lookup.names.find(key) else {
                continue;
            };
            if let Some(chain) = self.chains.find(hash::mix(u64::from(symbol.0)), |chain| {
                chain.key == symbol.0
            }) {
                hits.extend(lookup.bindings.iter(BindingList::Match, chain.head));
            }
        }
        Ok(())
    }

    fn explain(
        &self,
        lookup: &MatchContext<'_, '_>,
        number: u32,
    ) -> Result<(bool, String), BadProperties> {
        let key = lookup.names.get(lookup.bindings.get(number).key);
        let matched = lookup.message.keys.contains(&key);
        let why = if matched {
            "the routing key equals the binding key"
        } else if key
            .split(|byte| *byte == b'.')
            .any(|word| word == b"*" || word == b"#")
        {
            "the routing key differs from the binding key; only a topic exchange has wildcards"
        } else {
            "the routing key differs from the binding key"
        };
        Ok((matched, why.to_owned()))
    }
}

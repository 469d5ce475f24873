//! Storage for all bindings of the table.
//!
//! Bindings live in one slab and are identified by their slot number. Each is linked into three
//! intrusive lists: its source exchange's, its destination's, and one that the source's exchange
//! type may use for matching.
//!
//! Invariant: a binding is in its source list, its destination list and the identity index exactly
//! while it is in the slab. That includes a [hidden](crate::sweep) binding, which listings and counts omit.
//!
//! Cost: 44 bytes per binding, plus about 10 in the identity index. Removal takes constant time, so
//! deleting a queue costs time proportional to its own bindings.

use crate::table::hash;
use crate::table::names::Symbol;
use crate::table::slab::{NONE, Slab};
use crate::table::split_table::SplitTable;
use std::num::NonZeroU32;
use std::sync::Arc;

/// A binding's destination: the slot of a queue or, if the highest bit is set, of an exchange.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct DestinationSlot(u32);

const EXCHANGE_BIT: u32 = 1 << 31;

impl DestinationSlot {
    pub fn queue(slot: u32) -> Self {
        debug_assert!(slot < EXCHANGE_BIT);
        Self(slot)
    }

    pub fn exchange(slot: u32) -> Self {
        debug_assert!(slot < EXCHANGE_BIT);
        Self(slot | EXCHANGE_BIT)
    }

    #[inline]
    pub fn as_queue(self) -> Option<u32> {
        (self.0 & EXCHANGE_BIT == 0).then_some(self.0)
    }

    #[inline]
    pub fn as_exchange(self) -> Option<u32> {
        (self.0 & EXCHANGE_BIT != 0).then_some(self.0 & !EXCHANGE_BIT)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Binding {
    /// The source exchange's slot.
    pub source: u32,
    pub destination: DestinationSlot,
    pub key: Symbol,
    /// The canonical argument table.
    pub arguments: Symbol,
    /// The low bits of [`Bindings::inserted`] after this binding was inserted. It takes no memory,
    /// because the slab stores its own tag as zero.
    pub serial: NonZeroU32,
    links: [Links; 3],
}

#[derive(Clone, Copy, Debug)]
struct Links {
    prev: u32,
    next: u32,
}

/// Selects one of the three lists that a binding is linked into.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BindingList {
    Source,
    Destination,
    /// The list reserved for the exchange type's matcher.
    Match,
}

/// The head and length of a binding list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListHead {
    pub head: u32,
    /// The number of bindings that are not hidden.
    pub len: u32,
    pub hidden: u32,
}

impl ListHead {
    /// Returns the number of bindings, including the hidden ones.
    pub fn stored_len(self) -> usize {
        self.len as usize + self.hidden as usize
    }

    pub fn count_hiding(&mut self) {
        self.len -= 1;
        self.hidden += 1;
    }

    pub fn count_removal(&mut self, was_hidden: bool) {
        match was_hidden {
            true => self.hidden -= 1,
            false => self.len -= 1,
        }
    }
}

impl Default for ListHead {
    fn default() -> Self {
        Self {
            head: NONE,
            len: 0,
            hidden: 0,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Bindings {
    slab: Slab<Binding>,
    identities: SplitTable<u32>,
    /// Identifies this slab by pointer, so that a scan can detect that the table was replaced.
    slab_token: Arc<()>,
    inserted: u64,
    /// A bit for each slot, set if its binding is hidden. Unlike a flag in the slab, it copies no page.
    hidden: Vec<u64>,
    hidden_count: usize,
}

impl Bindings {
    pub fn len(&self) -> usize {
        self.slab.len() - self.hidden_count
    }

    #[inline]
    pub fn is_hidden(&self, number: u32) -> bool {
        let word = self.hidden.get(number as usize / 64);
        word.is_some_and(|word| word & (1 << (number % 64)) != 0)
    }

    pub fn hide(&mut self, number: u32) {
        debug_assert!(!self.is_hidden(number));
        let word = number as usize / 64;
        self.hidden.resize(self.hidden.len().max(word + 1), 0);
        self.hidden[word] |= 1 << (number % 64);
        self.hidden_count += 1;
    }

    #[inline]
    pub fn get(&self, number: u32) -> &Binding {
        &self.slab[number]
    }

    /// Returns the binding in slot `number`, or `None` if the slot is free or the binding is hidden.
    pub fn try_get(&self, number: u32) -> Option<&Binding> {
        self.slab.get(number).filter(|_| !self.is_hidden(number))
    }

    /// Returns the number of bindings that were ever inserted.
    pub fn inserted(&self) -> u64 {
        self.inserted
    }

    /// Returns an exclusive upper bound on the slot numbers in use.
    pub fn slot_bound(&self) -> u32 {
        self.slab.end()
    }

    /// Returns a token whose address is stable for as long as bindings keep their slot numbers.
    pub fn slab_token(&self) -> &Arc<()> {
        &self.slab_token
    }

    /// Inserts a binding without linking it into any list. It must not exist yet (see
    /// [`Self::find`]).
    pub fn insert(
        &mut self,
        source: u32,
        destination: DestinationSlot,
        key: Symbol,
        arguments: Symbol,
    ) -> u32 {
        let unlinked = Links {
            prev: NONE,
            next: NONE,
        };
        self.inserted += 1;
        let number = self.slab.insert(Binding {
            source,
            destination,
            key,
            arguments,
            serial: NonZeroU32::new(self.inserted as u32).unwrap_or(NonZeroU32::MIN),
            links: [unlinked; 3],
        });
        let slab = &self.slab;
        self.identities
            .insert_unique(identity(&slab[number]), number, |candidate| {
                identity(&slab[*candidate])
            });
        number
    }

    /// Removes a binding. The caller must have unlinked it from all lists.
    pub fn remove(&mut self, number: u32) -> Binding {
        if self.is_hidden(number) {
            self.hidden[number as usize / 64] &= !(1 << (number % 64));
            self.hidden_count -= 1;
            if self.hidden_count == 0 {
                self.hidden = Vec::new();
            }
        }
        let binding = self.slab.remove(number);
        self.identities.remove_number(identity(&binding), number);
        binding
    }

    pub fn find(
        &self,
        source: u32,
        destination: DestinationSlot,
        key: Symbol,
        arguments: Symbol,
    ) -> Option<u32> {
        let identity_hash = identity_of(source, destination, key, arguments);
        let is_match = |candidate: &u32| {
            let binding = &self.slab[*candidate];
            binding.source == source
                && binding.destination == destination
                && binding.key == key
                && binding.arguments == arguments
        };
        self.identities.find(identity_hash, is_match).copied()
    }

    pub fn link(&mut self, list: BindingList, head: &mut u32, number: u32) {
        let after = *head;
        self.slab[number].links[list as usize] = Links {
            prev: NONE,
            next: after,
        };
        if after != NONE {
            self.slab[after].links[list as usize].prev = number;
        }
        *head = number;
    }

    pub fn unlink(&mut self, list: BindingList, head: &mut u32, number: u32) {
        let Links {
            prev: before,
            next: after,
        } = self.slab[number].links[list as usize];
        if before == NONE {
            debug_assert_eq!(*head, number);
            *head = after;
        } else {
            self.slab[before].links[list as usize].next = after;
        }
        if after != NONE {
            self.slab[after].links[list as usize].prev = before;
        }
    }

    pub fn iter(&self, list: BindingList, head: u32) -> impl Iterator<Item = u32> + '_ {
        self.iter_stored(list, head)
            .filter(|number| !self.is_hidden(*number))
    }

    /// Like [`Self::iter`], but includes the hidden bindings.
    pub fn iter_stored(&self, list: BindingList, head: u32) -> impl Iterator<Item = u32> + '_ {
        let mut next = head;
        std::iter::from_fn(move || {
            let number = next;
            next = self.slab.get(number)?.links[list as usize].next;
            Some(number)
        })
    }

    /// Stores a matcher-defined number in place of the binding's `Match` links. Only for exchange
    /// types that do not use that list.
    pub fn set_matcher_data(&mut self, number: u32, data: u32) {
        self.slab[number].links[BindingList::Match as usize].next = data;
    }

    pub fn matcher_data(&self, number: u32) -> u32 {
        self.slab[number].links[BindingList::Match as usize].next
    }
}

fn identity(binding: &Binding) -> u64 {
    identity_of(
        binding.source,
        binding.destination,
        binding.key,
        binding.arguments,
    )
}

fn identity_of(source: u32, destination: DestinationSlot, key: Symbol, arguments: Symbol) -> u64 {
    hash::mix(hash::pair(source, destination.0) ^ hash::pair(key.0, arguments.0).rotate_left(32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_stays_linked_after_any_removal() {
        let mut bindings = Bindings::default();
        let mut head = NONE;
        let numbers: Vec<u32> = (0..4)
            .map(|key| {
                let number = bindings.insert(0, DestinationSlot::queue(1), Symbol(key), Symbol(9));
                bindings.link(BindingList::Source, &mut head, number);
                number
            })
            .collect();
        assert_eq!(
            bindings.find(0, DestinationSlot::queue(1), Symbol(2), Symbol(9)),
            Some(numbers[2])
        );
        assert_eq!(
            bindings.find(0, DestinationSlot::exchange(1), Symbol(2), Symbol(9)),
            None
        );
        for removed in [1, 3, 0, 2] {
            bindings.unlink(BindingList::Source, &mut head, numbers[removed]);
            bindings.remove(numbers[removed]);
            let remaining: Vec<u32> = bindings.iter(BindingList::Source, head).collect();
            assert_eq!(remaining.len(), bindings.len());
            assert!(!remaining.contains(&numbers[removed]));
        }
        assert_eq!(head, NONE);
    }
}

//! Copying bindings some at a time, so that whoever lists a million of them holds the table's lock for short moments only.
//!
//! Flow: [`Walk::new`], then [`Table::copy_bindings`] as long as there are more; between two calls the table may change. Then [`Walk::copies`].
//! Invariant: a binding that is there from the first call to the last is copied exactly once, whatever comes and goes meanwhile, since bindings keep their
//! numbers. One that comes or goes meanwhile may be copied, one that goes and comes back even twice. A table that is replaced by another one has other numbers:
//! the walk begins again by itself.
//! Cost: a call looks at as many numbers as it is told, be the bindings wanted or not; a list that is no longer is copied by one call. Names are shared, not copied.

use crate::bindings::{Chain, End, List};
use crate::table::Table;
use std::sync::Arc;
use warren_model::command::{Binding, Destination};

/// A binding, copied. In order, copies are as [`Table::bindings`] lists them: by virtual host, source, destination (queues first), key and arguments.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BindingCopy {
    /// Virtual host.
    pub vhost: Arc<str>,
    /// Name of the source exchange.
    pub source: Arc<str>,
    /// Whether it leads to an exchange, not to a queue.
    pub to_exchange: bool,
    /// Name of what it leads to.
    pub destination: Arc<str>,
    /// Binding key.
    pub key: Box<[u8]>,
    /// Raw field table entries in canonical form: sorted by key.
    pub arguments: Box<[u8]>,
}

/// Which bindings of a virtual host are copied.
#[derive(Clone, Copy, Debug)]
pub enum Wanted<'a> {
    /// All.
    All,
    /// The bindings from an exchange.
    From(&'a str),
    /// The bindings that lead to a queue or exchange.
    To(&'a Destination),
}

/// How far the copying has come.
#[derive(Debug)]
pub struct Walk<'a> {
    vhost: &'a str,
    wanted: Wanted<'a>,
    /// The numbers that it goes by; none before it has begun.
    numbering: Option<Arc<()>>,
    next: u32,
    copies: Vec<BindingCopy>,
}

/// The wanted virtual host, source or destination, by its slot.
#[derive(Clone, Copy)]
enum Slot {
    Vhost(u32),
    Source(u32),
    Destination(End),
}

impl<'a> Walk<'a> {
    /// A walk that has not begun.
    pub fn new(vhost: &'a str, wanted: Wanted<'a>) -> Self {
        Self {
            vhost,
            wanted,
            numbering: None,
            next: 0,
            copies: Vec::new(),
        }
    }

    /// The copied bindings, in no order. Once sorted, equal ones are one.
    pub fn copies(self) -> Vec<BindingCopy> {
        self.copies
    }
}

impl Table {
    /// Looks at the next `most` bindings and copies those that are wanted. Says whether there are more to look at.
    pub fn copy_bindings(&self, walk: &mut Walk<'_>, most: usize) -> bool {
        let most = u32::try_from(most).unwrap_or(u32::MAX);
        let numbering = self.bindings.numbering();
        let goes_on = walk.numbering.as_ref();
        if !goes_on.is_some_and(|known| Arc::ptr_eq(known, numbering)) {
            walk.numbering = Some(Arc::clone(numbering));
            walk.next = 0;
            walk.copies.clear();
        }
        // An object that went away meanwhile has no bindings any more.
        let Some(slot) = self.slot_of(walk.vhost, walk.wanted) else {
            return false;
        };
        let short = self.chain_of(slot).filter(|(_, chain)| chain.len <= most);
        if let Some((list, chain)) = short.filter(|_| walk.next == 0) {
            let numbers = self.bindings.iter(list, chain.head);
            walk.copies.extend(numbers.map(|number| self.copy(number)));
            return false;
        }
        let end = self.bindings.numbers();
        let until = end.min(walk.next.saturating_add(most));
        let numbers = (walk.next..until).filter(|number| self.is_of(*number, slot));
        walk.copies.extend(numbers.map(|number| self.copy(number)));
        walk.next = until;
        until < end
    }

    /// A binding as the table has it, if it is there.
    pub fn binding(&self, wanted: &Binding) -> Option<BindingCopy> {
        let number = self.find_binding(wanted).ok().flatten()?;
        Some(self.copy(number))
    }

    fn slot_of(&self, vhost: &str, wanted: Wanted<'_>) -> Option<Slot> {
        let vhost = self.find_vhost(vhost)?;
        let exchange = |name: &str| self.find_exchange(vhost, name.as_bytes());
        Some(match wanted {
            Wanted::All => Slot::Vhost(vhost),
            Wanted::From(source) => Slot::Source(exchange(source)?),
            Wanted::To(Destination::Exchange(name)) => {
                Slot::Destination(End::exchange(exchange(name)?))
            }
            Wanted::To(Destination::Queue(name)) => {
                Slot::Destination(End::queue(self.find_queue(vhost, name.as_bytes())?))
            }
        })
    }

    /// The list that has just what is wanted, if there is one.
    fn chain_of(&self, slot: Slot) -> Option<(List, Chain)> {
        match slot {
            Slot::Vhost(_) => None,
            Slot::Source(source) => Some((List::Source, self.exchanges[source].sources)),
            Slot::Destination(end) => {
                let queue = end.as_queue().map(|slot| self.queues[slot].bound);
                let exchange = || Some(self.exchanges[end.as_exchange()?].bound);
                Some((List::Destination, queue.or_else(exchange)?))
            }
        }
    }

    /// Whether there is a binding of that number and it is wanted.
    fn is_of(&self, number: u32, slot: Slot) -> bool {
        let binding = self.bindings.find_number(number);
        binding.is_some_and(|binding| match slot {
            Slot::Vhost(vhost) => self.exchanges[binding.source].vhost == vhost,
            Slot::Source(source) => binding.source == source,
            Slot::Destination(end) => binding.destination == end,
        })
    }

    fn copy(&self, number: u32) -> BindingCopy {
        let binding = self.bindings.get(number);
        let source = &self.exchanges[binding.source];
        BindingCopy {
            vhost: Arc::clone(self.vhost_name(source.vhost)),
            source: Arc::clone(&source.name),
            to_exchange: binding.destination.as_exchange().is_some(),
            destination: Arc::clone(self.end_name(binding.destination)),
            key: self.names.get(binding.key).into(),
            arguments: self.names.get(binding.arguments).into(),
        }
    }
}

//! Copying bindings some at a time, so that whoever lists a million of them holds the table's lock for short moments only.
//!
//! Flow: [`BindingScan::new`], then [`Table::copy_bindings`] as long as there are more; between two calls the table may change. Then [`BindingScan::copies`].
//! Invariant: a binding that is there from the first call to the last is copied exactly once, whatever comes and goes meanwhile, since bindings keep their
//! numbers. One that comes or goes meanwhile may be copied, one that goes and comes back even twice. A table that is replaced by another one has other numbers:
//! the walk begins again by itself.
//! Cost: a call looks at as many numbers as it is told, be the bindings wanted or not; a list that is no longer is copied by one call. Names are shared, not copied.

use crate::bindings::{BindingList, End, ListHead};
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
pub enum BindingFilter<'a> {
    /// All.
    All,
    /// The bindings from an exchange.
    From(&'a str),
    /// The bindings that lead to a queue or exchange.
    To(&'a Destination),
}

/// How far the copying has come.
#[derive(Debug)]
pub struct BindingScan<'a> {
    vhost: &'a str,
    filter: BindingFilter<'a>,
    /// The numbers that it goes by; none before it has begun.
    slab_token: Option<Arc<()>>,
    next: u32,
    copies: Vec<BindingCopy>,
}

/// The wanted virtual host, source or destination, by its slot.
#[derive(Clone, Copy)]
enum ResolvedFilter {
    Vhost(u32),
    Source(u32),
    Destination(End),
}

impl<'a> BindingScan<'a> {
    /// A walk that has not begun.
    pub fn new(vhost: &'a str, filter: BindingFilter<'a>) -> Self {
        Self {
            vhost,
            filter,
            slab_token: None,
            next: 0,
            copies: Vec::new(),
        }
    }

    /// The copied bindings, in no order. Once sorted, equal ones are one.
    pub fn into_bindings(self) -> Vec<BindingCopy> {
        self.copies
    }
}

impl Table {
    /// Looks at the next `most` bindings and copies those that are wanted. Says whether there are more to look at.
    pub fn copy_bindings(&self, scan: &mut BindingScan<'_>, batch_size: usize) -> bool {
        let batch_size = u32::try_from(batch_size).unwrap_or(u32::MAX);
        let slab_token = self.bindings.slab_token();
        let previous_token = scan.slab_token.as_ref();
        if !previous_token.is_some_and(|previous| Arc::ptr_eq(previous, slab_token)) {
            scan.slab_token = Some(Arc::clone(slab_token));
            scan.next = 0;
            scan.copies.clear();
        }
        // An object that went away meanwhile has no bindings any more.
        let Some(slot) = self.resolve_filter(scan.vhost, scan.filter) else {
            return false;
        };
        let short = self
            .list_for_filter(slot)
            .filter(|(_, chain)| chain.len <= batch_size);
        if let Some((list, chain)) = short.filter(|_| scan.next == 0) {
            let numbers = self.bindings.iter(list, chain.head);
            scan.copies
                .extend(numbers.map(|number| self.copy_binding(number)));
            return false;
        }
        let end = self.bindings.slot_bound();
        let until = end.min(scan.next.saturating_add(batch_size));
        let numbers = (scan.next..until).filter(|number| self.matches_filter(*number, slot));
        scan.copies
            .extend(numbers.map(|number| self.copy_binding(number)));
        scan.next = until;
        until < end
    }

    /// A binding as the table has it, if it is there.
    pub fn binding(&self, binding: &Binding) -> Option<BindingCopy> {
        let number = self.find_binding(binding).ok().flatten()?;
        Some(self.copy_binding(number))
    }

    fn resolve_filter(&self, vhost: &str, filter: BindingFilter<'_>) -> Option<ResolvedFilter> {
        let vhost = self.find_vhost(vhost)?;
        let exchange = |name: &str| self.find_exchange(vhost, name.as_bytes());
        Some(match filter {
            BindingFilter::All => ResolvedFilter::Vhost(vhost),
            BindingFilter::From(source) => ResolvedFilter::Source(exchange(source)?),
            BindingFilter::To(Destination::Exchange(name)) => {
                ResolvedFilter::Destination(End::exchange(exchange(name)?))
            }
            BindingFilter::To(Destination::Queue(name)) => {
                ResolvedFilter::Destination(End::queue(self.find_queue(vhost, name.as_bytes())?))
            }
        })
    }

    /// The list that has just what is wanted, if there is one.
    fn list_for_filter(&self, slot: ResolvedFilter) -> Option<(BindingList, ListHead)> {
        match slot {
            ResolvedFilter::Vhost(_) => None,
            ResolvedFilter::Source(source) => {
                Some((BindingList::Source, self.exchanges[source].outgoing))
            }
            ResolvedFilter::Destination(end) => {
                let queue = end.as_queue().map(|slot| self.queues[slot].incoming);
                let exchange = || Some(self.exchanges[end.as_exchange()?].incoming);
                Some((BindingList::Destination, queue.or_else(exchange)?))
            }
        }
    }

    /// Whether there is a binding of that number and it is wanted.
    fn matches_filter(&self, number: u32, slot: ResolvedFilter) -> bool {
        let binding = self.bindings.try_get(number);
        binding.is_some_and(|binding| match slot {
            ResolvedFilter::Vhost(vhost) => self.exchanges[binding.source].vhost == vhost,
            ResolvedFilter::Source(source) => binding.source == source,
            ResolvedFilter::Destination(end) => binding.destination == end,
        })
    }

    fn copy_binding(&self, number: u32) -> BindingCopy {
        let binding = self.bindings.get(number);
        let source = &self.exchanges[binding.source];
        BindingCopy {
            vhost: Arc::clone(self.vhost_name(source.vhost)),
            source: Arc::clone(&source.name),
            to_exchange: binding.destination.as_exchange().is_some(),
            destination: Arc::clone(self.destination_name(binding.destination)),
            key: self.names.get(binding.key).into(),
            arguments: self.names.get(binding.arguments).into(),
        }
    }
}

//! Copies bindings incrementally, so that listing a million of them holds the table lock only
//! briefly.
//!
//! Create a scan with [`BindingScan::new`], call [`Table::copy_bindings`] until it returns `false`,
//! then call [`BindingScan::into_bindings`]. The table may change between calls.
//!
//! Invariant: a binding that exists throughout the scan is copied exactly once, because bindings
//! keep their slot numbers. A binding added or removed during the scan may be copied, and one that
//! is removed and added again may be copied twice. If the table is replaced, its slot numbers
//! differ and the scan restarts automatically.
//!
//! Cost: each call examines up to `batch_size` slots, whether or not they match the filter. A
//! binding list no longer than that is copied in one call. Names are shared rather than copied.

use crate::table::Table;
use crate::table::binding_id::BindingId;
use crate::table::bindings::{BindingList, DestinationSlot, ListHead};
use std::sync::Arc;
use warren_model::command::{Binding, Destination};

/// An owned copy of a binding. Sorts like [`Table::bindings`]: by virtual host, source, destination
/// (queues first), key and arguments.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BindingCopy {
    /// Virtual host.
    pub vhost: Arc<str>,
    /// Name of the source exchange.
    pub source: Arc<str>,
    /// Whether the destination is an exchange rather than a queue.
    pub to_exchange: bool,
    /// Name of the destination.
    pub destination: Arc<str>,
    /// Binding key.
    pub key: Box<[u8]>,
    /// The raw argument table, sorted by key.
    pub arguments: Box<[u8]>,
}

/// Selects the bindings of a virtual host that a scan copies.
#[derive(Clone, Copy, Debug)]
pub enum BindingFilter<'a> {
    /// All bindings.
    All,
    /// The bindings with this source exchange.
    From(&'a str),
    /// The bindings with this destination.
    To(&'a Destination),
}

/// The state of an incremental scan over bindings.
#[derive(Debug)]
pub struct BindingScan<'a> {
    vhost: &'a str,
    filter: BindingFilter<'a>,
    /// Identifies the slab being scanned. `None` before the first batch.
    slab_token: Option<Arc<()>>,
    next: u32,
    copies: Vec<BindingCopy>,
}

/// A filter with its name resolved to a slot.
#[derive(Clone, Copy)]
enum ResolvedFilter {
    Vhost(u32),
    Source(u32),
    Destination(DestinationSlot),
}

impl<'a> BindingScan<'a> {
    /// Creates a scan that has not started.
    pub fn new(vhost: &'a str, filter: BindingFilter<'a>) -> Self {
        Self {
            vhost,
            filter,
            slab_token: None,
            next: 0,
            copies: Vec::new(),
        }
    }

    /// Returns the copied bindings in no particular order. Sort them and remove duplicates before
    /// use.
    pub fn into_bindings(self) -> Vec<BindingCopy> {
        self.copies
    }
}

impl Table {
    /// Examines the next `batch_size` slots and copies the bindings that match the filter. Returns
    /// whether any slots remain.
    pub fn copy_bindings(&self, scan: &mut BindingScan<'_>, batch_size: usize) -> bool {
        let batch_size = u32::try_from(batch_size).unwrap_or(u32::MAX);
        let slab_token = self.bindings.slab_token();
        let previous_token = scan.slab_token.as_ref();
        if !previous_token.is_some_and(|previous| Arc::ptr_eq(previous, slab_token)) {
            scan.slab_token = Some(Arc::clone(slab_token));
            scan.next = 0;
            scan.copies.clear();
        }
        // An object that was deleted during the scan has no bindings left.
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

    /// Visits the bindings of one virtual host, or of all, among `batch_size` slots from `first`.
    /// Returns the first slot of the next batch, if any remain.
    pub fn visit_binding_ids(
        &self,
        scope: Option<(&str, BindingFilter<'_>)>,
        (first, batch_size): (u32, u32),
        visit: impl FnMut(BindingId),
    ) -> Option<u32> {
        let filter = match scope {
            Some((vhost, filter)) => Some(self.resolve_filter(vhost, filter)?),
            None => None,
        };
        let list = filter.and_then(|filter| self.list_for_filter(filter));
        if let Some((list, chain)) = list.filter(|(_, chain)| first == 0 && chain.len <= batch_size)
        {
            let numbers = self.bindings.iter(list, chain.head);
            numbers.map(|number| self.id_of(number)).for_each(visit);
            return None;
        }
        let end = self.bindings.slot_bound();
        let until = end.min(first.saturating_add(batch_size));
        let numbers = (first..until).filter(|number| match filter {
            Some(filter) => self.matches_filter(*number, filter),
            None => self.visible_binding(*number).is_some(),
        });
        numbers.map(|number| self.id_of(number)).for_each(visit);
        (until < end).then_some(until)
    }

    /// Like [`Self::bindings`], but returns copies.
    pub fn binding_copies(&self, vhost: &str) -> impl Iterator<Item = BindingCopy> {
        self.binding_numbers(self.find_vhost(vhost))
            .map(|number| self.copy_binding(number))
    }

    /// Returns a copy of the stored binding, if it exists.
    pub fn binding(&self, binding: &Binding) -> Option<BindingCopy> {
        let number = self.find_binding(binding).ok().flatten()?;
        Some(self.copy_binding(number))
    }

    /// Returns the arguments of the bindings that have the source, destination and key of `binding`.
    pub fn binding_arguments(&self, binding: &Binding) -> impl Iterator<Item = &[u8]> {
        self.bindings_between(
            &binding.vhost,
            &binding.source,
            &binding.destination,
            &binding.key,
        )
        .map(|number| self.names.get(self.bindings.get(number).arguments))
    }

    /// Returns the slots of the bindings with these ends and this key. Scans the bindings of the end that has fewer.
    pub(super) fn bindings_between(
        &self,
        vhost: &str,
        source: &str,
        destination: &Destination,
        key: &[u8],
    ) -> impl Iterator<Item = u32> {
        let scan = || {
            let resolve = |filter| self.resolve_filter(vhost, filter);
            let ends = [
                resolve(BindingFilter::From(source))?,
                resolve(BindingFilter::To(destination))?,
            ];
            let key = self.names.find(key)?;
            let lists = ends.iter().filter_map(|end| self.list_for_filter(*end));
            let (list, chain) = lists.min_by_key(|(_, chain)| chain.len)?;
            Some(self.bindings.iter(list, chain.head).filter(move |number| {
                self.bindings.get(*number).key == key
                    && ends.iter().all(|end| self.matches_filter(*number, *end))
            }))
        };
        scan().into_iter().flatten()
    }

    fn resolve_filter(&self, vhost: &str, filter: BindingFilter<'_>) -> Option<ResolvedFilter> {
        let vhost = self.find_vhost(vhost)?;
        let exchange = |name: &str| self.find_exchange(vhost, name.as_bytes());
        Some(match filter {
            BindingFilter::All => ResolvedFilter::Vhost(vhost),
            BindingFilter::From(source) => ResolvedFilter::Source(exchange(source)?),
            BindingFilter::To(Destination::Exchange(name)) => {
                ResolvedFilter::Destination(DestinationSlot::exchange(exchange(name)?))
            }
            BindingFilter::To(Destination::Queue(name)) => ResolvedFilter::Destination(
                DestinationSlot::queue(self.find_queue(vhost, name.as_bytes())?),
            ),
        })
    }

    /// Returns the binding list that contains exactly the filter's matches, if there is one.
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

    /// Returns whether slot `number` holds a binding that matches the filter.
    fn matches_filter(&self, number: u32, slot: ResolvedFilter) -> bool {
        let binding = self.bindings.try_get(number);
        binding.is_some_and(|binding| match slot {
            ResolvedFilter::Vhost(vhost) => self.exchanges[binding.source].vhost == vhost,
            ResolvedFilter::Source(source) => binding.source == source,
            ResolvedFilter::Destination(end) => binding.destination == end,
        })
    }

    pub(crate) fn copy_binding(&self, number: u32) -> BindingCopy {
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

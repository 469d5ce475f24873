//! Lets many waiters share a request that covers everything before it, such as a fence.

/// Items that wait for a request. One request is in flight at a time, and items that arrive meanwhile
/// share the next.
#[derive(Debug)]
pub(crate) struct Barrier<T> {
    /// The id of the request in flight, and the items that it covers.
    in_flight: Option<(u64, Vec<T>)>,
    /// The items that wait for the next request.
    pub(crate) next: Vec<T>,
}

impl<T> Default for Barrier<T> {
    fn default() -> Self {
        Self {
            in_flight: None,
            next: Vec::new(),
        }
    }
}

impl<T> Barrier<T> {
    /// Returns an id from `next_id` if the caller must start a request now.
    #[inline]
    pub(super) fn start(&mut self, next_id: impl FnOnce() -> u64) -> Option<u64> {
        if self.next.is_empty() || self.in_flight.is_some() {
            return None;
        }
        let id = next_id();
        self.in_flight = Some((id, std::mem::take(&mut self.next)));
        Some(id)
    }

    /// Returns the items that have waited for request `id`.
    pub(super) fn complete(&mut self, id: u64) -> Vec<T> {
        let completed = self.in_flight.take_if(|(awaited, _)| *awaited == id);
        completed.map(|(_, items)| items).unwrap_or_default()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let in_flight = self.in_flight.iter_mut().flat_map(|(_, items)| items);
        in_flight.chain(&mut self.next)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none() && self.next.is_empty()
    }
}

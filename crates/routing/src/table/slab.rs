//! A slab allocator. A value keeps its slot number until it is removed, and freed slots are reused.
//!
//! Slot numbers are 32 bits wide because they make up most of the binding indexes.
//!
//! The slots are stored in pages. Growing one vector would copy them all, which holds the control
//! thread for a second with millions of bindings. Clones share each page until one of them changes it.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

/// Sentinel for an absent slot, such as the end of a list or a missing child.
pub(crate) const NONE: u32 = u32::MAX;

/// Values that own large indexes need few `PAGE_SLOTS`, because a change copies its whole page.
#[derive(Clone, Debug)]
pub(crate) struct Slab<T, const PAGE_SLOTS: usize = 1024> {
    /// All but the last are full.
    pages: Vec<Arc<Vec<Slot<T>>>>,
    end: u32,
    /// Head of the list of free slots.
    free: u32,
    len: u32,
}

#[derive(Clone, Debug)]
enum Slot<T> {
    Used(T),
    /// The next free slot.
    Free(u32),
}

impl<T, const PAGE_SLOTS: usize> Default for Slab<T, PAGE_SLOTS> {
    fn default() -> Self {
        Self {
            pages: Vec::new(),
            end: 0,
            free: NONE,
            len: 0,
        }
    }
}

impl<T, const PAGE_SLOTS: usize> Slab<T, PAGE_SLOTS> {
    /// Returns a slot's page, and its offset in that page.
    #[inline]
    fn locate(number: u32) -> (usize, usize) {
        (number as usize / PAGE_SLOTS, number as usize % PAGE_SLOTS)
    }
}

impl<T: Clone, const PAGE_SLOTS: usize> Slab<T, PAGE_SLOTS> {
    pub fn insert(&mut self, value: T) -> u32 {
        self.len += 1;
        if self.free == NONE {
            let number = self.end;
            assert!(number != NONE, "a slab holds at most 2^32 - 1 values");
            match self.pages.get_mut(Self::locate(number).0) {
                Some(page) => Arc::make_mut(page).push(Slot::Used(value)),
                None => self.pages.push(Arc::new(vec![Slot::Used(value)])),
            }
            self.end += 1;
            return number;
        }
        let number = self.free;
        match std::mem::replace(self.slot_mut(number), Slot::Used(value)) {
            Slot::Free(next) => self.free = next,
            Slot::Used(_) => unreachable!("the free list holds free slots only"),
        }
        number
    }

    pub fn remove(&mut self, number: u32) -> T {
        let free = Slot::Free(self.free);
        match std::mem::replace(self.slot_mut(number), free) {
            Slot::Used(value) => {
                self.free = number;
                self.len -= 1;
                value
            }
            Slot::Free(_) => unreachable!("slot {number} was already removed"),
        }
    }

    #[inline]
    pub fn get(&self, number: u32) -> Option<&T> {
        let (page, offset) = Self::locate(number);
        match self.pages.get(page)?.get(offset)? {
            Slot::Used(value) => Some(value),
            Slot::Free(_) => None,
        }
    }

    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// Returns an exclusive upper bound on the slot numbers in use.
    pub fn end(&self) -> u32 {
        self.end
    }

    #[inline]
    fn slot_mut(&mut self, number: u32) -> &mut Slot<T> {
        let (page, offset) = Self::locate(number);
        &mut Arc::make_mut(&mut self.pages[page])[offset]
    }
}

impl<T, const PAGE_SLOTS: usize> Index<u32> for Slab<T, PAGE_SLOTS> {
    type Output = T;

    #[inline]
    fn index(&self, number: u32) -> &T {
        let (page, offset) = Self::locate(number);
        match &self.pages[page][offset] {
            Slot::Used(value) => value,
            Slot::Free(_) => unreachable!("slot {number} is free"),
        }
    }
}

impl<T: Clone, const PAGE_SLOTS: usize> IndexMut<u32> for Slab<T, PAGE_SLOTS> {
    #[inline]
    fn index_mut(&mut self, number: u32) -> &mut T {
        match self.slot_mut(number) {
            Slot::Used(value) => value,
            Slot::Free(_) => unreachable!("slot {number} is free"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE_SLOTS: usize = 1024;

    #[test]
    fn growth_keeps_values_in_pages_of_bounded_size() {
        let (mut slab, count) = (Slab::<_, PAGE_SLOTS>::default(), 3 * PAGE_SLOTS as u32);
        assert!((0..count).all(|value| slab.insert(value) == value));
        assert!((0..count).all(|number| slab[number] == number));
        assert_eq!(
            (slab.end(), slab.get(count), slab.get(NONE)),
            (count, None, None)
        );
        assert!(slab.pages.iter().all(|page| page.capacity() == PAGE_SLOTS));
    }

    #[test]
    fn freed_slots_are_reused_and_others_keep_their_number() {
        let mut slab = Slab::<_, PAGE_SLOTS>::default();
        let (a, b, c) = (slab.insert("a"), slab.insert("b"), slab.insert("c"));
        assert_eq!(slab.remove(b), "b");
        assert_eq!(slab.remove(a), "a");
        assert_eq!((slab.get(a), slab[c], slab.len()), (None, "c", 1));
        assert_eq!((slab.insert("d"), slab.insert("e")), (a, b));
        assert_eq!((slab[a], slab[b], slab.insert("f")), ("d", "e", 3));
    }
}

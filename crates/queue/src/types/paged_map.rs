//! [`PagedMap`], an ordered map whose clones share their unchanged pages.
//!
//! Backups, snapshots and new leaders clone a queue's keys on its worker, where a full copy of a million
//! would delay all confirms.
//!
//! Cost: a clone takes constant time. The first write after it copies one pointer for each page, and the
//! first write to a page copies that page.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

const PAGE_LEN_MAX: usize = 128;
/// A shorter page joins its predecessor if that has room.
const PAGE_LEN_MIN: usize = PAGE_LEN_MAX / 4;

/// Sorted, and never empty.
type Page<K, V> = Arc<Vec<(K, V)>>;

#[derive(Clone, Debug)]
pub(crate) struct PagedMap<K, V> {
    /// A page holds the entries from its bound to before the next page's.
    pages: Arc<BTreeMap<K, Page<K, V>>>,
    len: usize,
}

impl<K: Ord + Copy, V: Copy> PagedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: K) -> Option<V> {
        let (_, page) = self.pages.range(..=key).next_back()?;
        Some(page[search(page, key).ok()?].1)
    }

    pub(crate) fn first(&self) -> Option<(K, V)> {
        self.pages.first_key_value()?.1.first().copied()
    }

    pub(crate) fn last(&self) -> Option<(K, V)> {
        self.pages.last_key_value()?.1.last().copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, V)> {
        self.pages.values().flat_map(|page| page.iter().copied())
    }

    /// Returns the entries from `start` on.
    pub(crate) fn iter_from(&self, start: K) -> impl Iterator<Item = (K, V)> {
        let rest = self.pages.range(..=start).next_back().map(|(_, page)| {
            let (Ok(at) | Err(at)) = search(page, start);
            &page[at..]
        });
        let later = self.pages.range((Bound::Excluded(start), Bound::Unbounded));
        let pages = rest.into_iter().chain(later.map(|(_, page)| &page[..]));
        pages.flatten().copied()
    }

    /// Returns, in order, the entries of the pages that `other` does not share. Both maps have all other
    /// entries.
    pub(crate) fn iter_unshared(&self, other: Option<&Self>) -> impl Iterator<Item = (K, V)> {
        let is_unshared = move |(bound, page): &(&K, &Page<K, V>)| {
            let theirs = other.and_then(|other| other.pages.get(bound));
            theirs.is_none_or(|theirs| !Arc::ptr_eq(page, theirs))
        };
        let pages = self.pages.iter().filter(is_unshared);
        pages.flat_map(|(_, page)| page.iter().copied())
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        let is_last = self.last().is_none_or(|(last, _)| last < key);
        let pages = Arc::make_mut(&mut self.pages);
        let page = Arc::make_mut(match pages.range_mut(..=key).next_back() {
            Some((_, page)) => page,
            None => {
                let first = pages.pop_first().map(|(_, page)| page);
                pages.entry(key).or_insert(first.unwrap_or_default())
            }
        });
        let at = match search(page, key) {
            Ok(at) => return page[at].1 = value,
            Err(at) => at,
        };
        // Doubling would exceed the memory that is charged for an entry.
        if page.len() == page.capacity() {
            page.reserve_exact(page.len() / 4 + 1);
        }
        page.insert(at, (key, value));
        self.len += 1;
        if page.len() > PAGE_LEN_MAX {
            // Ascending keys leave full pages behind.
            let upper = page.split_off(if is_last { at } else { PAGE_LEN_MAX / 2 });
            page.shrink_to_fit();
            pages.insert(upper[0].0, Arc::new(upper));
        }
    }

    pub(crate) fn remove(&mut self, key: K) -> Option<V> {
        let (&bound, page) = self.pages.range(..=key).next_back()?;
        let at = search(page, key).ok()?;
        let mut pages = Arc::make_mut(&mut self.pages).range_mut(..=bound);
        let page = Arc::make_mut(pages.next_back()?.1);
        let (_, value) = page.remove(at);
        self.len -= 1;
        if page.len() < PAGE_LEN_MIN
            && let Some((_, previous)) = pages.next_back()
            && previous.len() + page.len() <= PAGE_LEN_MAX
        {
            let previous = Arc::make_mut(previous);
            previous.reserve_exact(page.len());
            previous.append(page);
        }
        if page.is_empty() {
            Arc::make_mut(&mut self.pages).remove(&bound);
        } else if page.capacity() > page.len() * 3 / 2 + 1 {
            page.shrink_to_fit();
        }
        Some(value)
    }
}

fn search<K: Ord + Copy, V>(page: &[(K, V)], key: K) -> Result<usize, usize> {
    page.binary_search_by_key(&key, |(key, _)| *key)
}

impl<K, V> Default for PagedMap<K, V> {
    fn default() -> Self {
        Self {
            pages: Arc::default(),
            len: 0,
        }
    }
}

/// Of several entries with the same key, one remains.
impl<K: Ord + Copy, V: Copy> FromIterator<(K, V)> for PagedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut entries = Vec::from_iter(entries);
        entries.sort_unstable_by_key(|(key, _)| *key);
        entries.dedup_by_key(|(key, _)| *key);
        let pages = entries.chunks(PAGE_LEN_MAX);
        let pages = pages.map(|page| (page[0].0, Arc::new(page.to_vec())));
        Self {
            pages: Arc::new(pages.collect()),
            len: entries.len(),
        }
    }
}

impl<K: Ord + Copy, V: Copy + PartialEq> PartialEq for PagedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        let ours = self.iter_unshared(Some(other));
        Arc::ptr_eq(&self.pages, &other.pages) || ours.eq(other.iter_unshared(Some(self)))
    }
}

impl<K: Ord + Copy, V: Copy + Eq> Eq for PagedMap<K, V> {}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_test_support::Rng;

    #[test]
    fn map_and_its_clones_match_a_btree_map() {
        for seed in 0..8 {
            let mut rng = Rng::new(seed);
            let (mut map, mut model) = (PagedMap::default(), BTreeMap::new());
            for round in 0..24 {
                let (clone, earlier) = (map.clone(), model.clone());
                let (start, order) = (rng.below(2000), rng.below(3));
                for step in 0..rng.below(1500) {
                    let key = [rng.below(3500), start + step, 1500 + start - step][order as usize];
                    if (round % 8 < 4) == rng.one_in(20) {
                        assert_eq!(map.remove(key), model.remove(&key));
                    } else {
                        map.insert(key, step);
                        model.insert(key, step);
                    }
                    assert_eq!(map.get(start), model.get(&start).copied());
                }
                let entries = Vec::from_iter(model.clone());
                assert_eq!(Vec::from_iter(map.iter()), entries);
                assert_eq!(map.len(), entries.len());
                assert_eq!(map.first().as_ref(), entries.first());
                assert_eq!(map.last().as_ref(), entries.last());
                assert!(map.iter_from(start).eq(model.clone().split_off(&start)));
                assert_eq!(map, PagedMap::from_iter(entries));
                assert_eq!(map == clone, model == earlier);
                assert!(clone.iter().eq(earlier.clone()));

                let mut patched = earlier;
                for (key, _) in clone.iter_unshared(Some(&map)) {
                    patched.remove(&key);
                }
                patched.extend(map.iter_unshared(Some(&clone)));
                assert_eq!(patched, model);
            }
        }
    }

    #[test]
    fn sparse_removals_release_their_memory() {
        let mut map = PagedMap::from_iter((0..100_000_u64).map(|key| (key, key)));
        for key in (0..100_000).filter(|key| key % 100 > 0) {
            map.remove(key);
        }
        let capacity: usize = map.pages.values().map(|page| page.capacity()).sum();
        assert!(capacity < 1600 && map.pages.len() < 20);
    }
}

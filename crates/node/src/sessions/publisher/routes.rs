//! A session's memory of where its publishes went: valid for one version of the routing table.
//!
//! The publisher's rights are part of it: permissions are in the table, so a change of them is
//! another version.
//! Cost: a publish with the same exchange and keys as the one before is three comparisons; any
//! remembered one is a hash and a comparison; no allocation.

use hashbrown::{DefaultHashBuilder, HashTable};
use smallvec::SmallVec;
use std::hash::BuildHasher;
use warren_model::QueueId;

/// More routes than this are not remembered: the table itself answers in about a microsecond.
const ROUTES_MAX: usize = 16 * 1024;
/// Nor are more queues than this, over all routes: a megabyte.
const HOPS_MAX: usize = 64 * 1024;
/// Routes with more bytes of further keys are not remembered.
const COPIES_MAX: usize = 512;

/// The inputs that decide where a publish goes, unless its route depends on more of the message.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Sought<'a> {
    pub(super) exchange: &'a [u8],
    pub(super) key: &'a [u8],
    /// Further routing keys, each behind its length in one byte.
    pub(super) copies: &'a [u8],
}

/// One queue of a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Hop {
    pub(super) queue: QueueId,
    /// Index of the session's outgoing batch for the queue's owner; `None` while no owner is up.
    pub(super) outgoing: Option<u16>,
    /// It lies behind an exchange that delays.
    pub(super) is_delayed: bool,
}

#[derive(Debug)]
struct Remembered {
    exchange: Box<[u8]>,
    key: Box<[u8]>,
    copies: Box<[u8]>,
    hops: SmallVec<[Hop; 1]>,
    denied: u32,
    number: u32,
}

/// Where a publish goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Known<'a> {
    pub(super) hops: &'a [Hop],
    /// Queues that are left out because the publisher may not write to them.
    pub(super) denied: u32,
    /// The number that the exchange is counted by.
    pub(super) number: u32,
}

impl Remembered {
    /// Empty parts are kept from `memcmp`: with AVX-512 it loads from their dangling pointers under
    /// a mask, which is so slow that it takes a fifth of a node's time.
    #[inline]
    fn is(&self, sought: Sought<'_>) -> bool {
        let same = |a: &[u8], b: &[u8]| a.len() == b.len() && (a.is_empty() || a == b);
        same(&self.key, sought.key)
            && same(&self.exchange, sought.exchange)
            && same(&self.copies, sought.copies)
    }

    fn sought(&self) -> Sought<'_> {
        Sought {
            exchange: &self.exchange,
            key: &self.key,
            copies: &self.copies,
        }
    }

    fn known(&self) -> Known<'_> {
        Known {
            hops: &self.hops,
            denied: self.denied,
            number: self.number,
        }
    }
}

/// Routes by exchange and routing keys.
#[derive(Debug, Default)]
pub(super) struct RouteCache {
    version: u64,
    routes: Vec<Remembered>,
    index: HashTable<u32>,
    hasher: DefaultHashBuilder,
    last: usize,
    /// Of all routes.
    hops: usize,
}

impl RouteCache {
    /// The remembered route for a publish, if the table is still the one that it was found in.
    #[inline]
    pub(super) fn find(&mut self, version: u64, sought: Sought<'_>) -> Option<Known<'_>> {
        if self.version != version {
            self.forget(version);
            return None;
        }
        if let Some(last) = self.routes.get(self.last)
            && last.is(sought)
        {
            return Some(self.routes[self.last].known());
        }
        let hash = self.hasher.hash_one(sought);
        let routes = &self.routes;
        let same = |&i: &u32| routes[i as usize].is(sought);
        self.last = *self.index.find(hash, same)? as usize;
        Some(self.routes[self.last].known())
    }

    pub(super) fn remember(&mut self, version: u64, sought: Sought<'_>, known: Known<'_>) {
        if sought.copies.len() > COPIES_MAX {
            return;
        }
        if self.version != version || self.routes.len() >= ROUTES_MAX || self.hops >= HOPS_MAX {
            self.forget(version);
        }
        self.hops += known.hops.len();
        let hash = self.hasher.hash_one(sought);
        self.last = self.routes.len();
        self.routes.push(Remembered {
            exchange: sought.exchange.into(),
            key: sought.key.into(),
            copies: sought.copies.into(),
            hops: known.hops.into(),
            denied: known.denied,
            number: known.number,
        });
        let (routes, hasher) = (&self.routes, &self.hasher);
        self.index.insert_unique(hash, self.last as u32, |&i| {
            hasher.hash_one(routes[i as usize].sought())
        });
    }

    fn forget(&mut self, version: u64) {
        self.version = version;
        self.routes.clear();
        self.index.clear();
        self.last = 0;
        self.hops = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(hops: &[Hop], denied: u32) -> Known<'_> {
        Known {
            hops,
            denied,
            number: 7,
        }
    }

    fn sought<'a>(key: &'a [u8], copies: &'a [u8]) -> Sought<'a> {
        Sought {
            exchange: b"x",
            key,
            copies,
        }
    }

    #[test]
    fn routes_are_found_until_the_table_changes() {
        let mut cache = RouteCache::default();
        let hop = |n| Hop {
            queue: QueueId(n),
            outgoing: Some(0),
            is_delayed: false,
        };
        for n in 0..1000u64 {
            let key = n.to_le_bytes();
            assert_eq!(cache.find(1, sought(&key, b"")), None);
            cache.remember(1, sought(&key, b""), known(&[hop(n)], n as u32 % 3));
        }
        for n in (0..1000u64).rev() {
            let found = cache.find(1, sought(&n.to_le_bytes(), b""));
            assert_eq!(found, Some(known(&[hop(n)], n as u32 % 3)));
        }
        let five = 5u64.to_le_bytes();
        let elsewhere = Sought {
            exchange: b"y",
            ..sought(&five, b"")
        };
        assert_eq!(cache.find(1, elsewhere), None);
        assert_eq!(cache.find(2, sought(&five, b"")), None);
        assert_eq!(cache.find(2, sought(&five, b"")), None);
    }

    #[test]
    fn wide_routes_with_ever_new_keys_do_not_add_up() {
        let mut cache = RouteCache::default();
        let hop = Hop {
            queue: QueueId(1),
            outgoing: Some(0),
            is_delayed: false,
        };
        for n in 0..1000u64 {
            let key = n.to_le_bytes();
            cache.remember(1, sought(&key, b""), known(&[hop; 1000], 0));
            assert!(cache.find(1, sought(&key, b"")).is_some());
        }
        let kept: usize = cache.routes.iter().map(|route| route.hops.len()).sum();
        assert!(kept <= HOPS_MAX + 1000, "{kept}");
    }

    #[test]
    fn a_route_belongs_to_all_of_its_keys() {
        let mut cache = RouteCache::default();
        cache.remember(1, sought(b"k", b"\x01a"), known(&[], 1));
        assert_eq!(cache.find(1, sought(b"k", b"")), None);
        assert_eq!(cache.find(1, sought(b"k", b"\x01b")), None);
        assert_eq!(cache.find(1, sought(b"k", b"\x01a")), Some(known(&[], 1)));
        let long = vec![1; COPIES_MAX + 1];
        cache.remember(1, sought(b"k", &long), known(&[], 1));
        assert_eq!(
            cache.find(1, sought(b"k", &long)),
            None,
            "memory is bounded"
        );
    }
}

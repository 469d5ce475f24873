//! A session's route cache, valid for one version of the routing table.
//!
//! Cached routes include the results of permission checks. This is safe because permissions are
//! stored in the routing table, so changing them changes its version.
//!
//! The cache grows only as far as its routes are used again, so a publisher whose keys are unique
//! keeps a small one. A full cache keeps its routes instead of replacing them, because a publisher
//! that cycles through many keys would otherwise never get a hit. It starts afresh after many
//! misses, in case the keys have changed.
//!
//! Cost: a publish with the same exchange and keys as the previous one takes three comparisons, and
//! any other hit takes a hash and a comparison. Hits do not allocate.

use crate::stats::traffic::OnwardCount;
use hashbrown::{DefaultHashBuilder, HashMap, HashTable};
use smallvec::SmallVec;
use std::hash::{BuildHasher, Hash, Hasher};
use warren_model::QueueId;

/// The number of routes that are cached before any is used again.
const ROUTES_MIN: usize = 128;
/// The number of routes that may be cached for each one that was used again.
const ROUTES_PER_REUSED: usize = 4;
/// Maximum number of cached routes. A miss is cheap: the routing table takes about a microsecond.
const ROUTES_MAX: usize = 16 * 1024;
/// The cache is cleared when it has had no room for this many routes since it last grew. This lets a
/// cycle of [`ROUTES_MAX`] keys return to its start.
const REJECTED_MAX: usize = ROUTES_MAX;
/// Maximum number of destination queues and onward exchanges over all cached routes, which is about
/// a megabyte.
const HOPS_MAX: usize = 64 * 1024;
/// Maximum number of matched bindings over all cached routes, for which the session keeps ids.
const BINDINGS_MAX: usize = 2 * HOPS_MAX;
/// Routes with more bytes of `CC` and `BCC` keys than this are not cached.
const CC_KEYS_BYTES_MAX: usize = 512;
/// Maximum number of queues whose deduplication headers are cached.
const KEY_HEADERS_MAX: usize = 4096;

/// The inputs that determine a cacheable route. Routes that depend on other parts of the message
/// are not cached.
#[derive(Clone, Copy, Debug)]
pub(in crate::publish) struct RouteKey<'a> {
    pub(in crate::publish) exchange: &'a [u8],
    pub(in crate::publish) key: &'a [u8],
    /// Additional routing keys, each prefixed with a length byte.
    pub(in crate::publish) cc_keys: &'a [u8],
    /// See [`warren_routing::Publish::mqtt_topic`].
    pub(in crate::publish) topic: Option<&'a [u8]>,
}

impl Hash for RouteKey<'_> {
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.exchange, self.key, self.cc_keys).hash(state);
        // The other protocols hash no more than their keys.
        if let Some(topic) = self.topic {
            topic.hash(state);
        }
    }
}

/// One destination queue of a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hop {
    pub queue: QueueId,
    /// Index of the session's outgoing batch for the queue's leader; `None` while the queue's node
    /// is down.
    pub outgoing: Option<u16>,
    /// Whether the queue is reached through a delayed-message exchange.
    pub is_delayed: bool,
    /// Whether the queue is the history queue of an exchange. Such hops come first in a route.
    pub is_history: bool,
}

#[derive(Debug)]
struct CacheEntry {
    exchange: Box<[u8]>,
    key: Box<[u8]>,
    cc_keys: Box<[u8]>,
    topic: Option<Box<[u8]>>,
    hops: SmallVec<Hop, 1>,
    denied: u32,
    exchange_index: u32,
    onward: Box<[OnwardCount]>,
    is_reused: bool,
}

/// The destinations of a publish.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::publish) struct CachedRoute<'a> {
    pub(in crate::publish) hops: &'a [Hop],
    /// Number of queues skipped because the publisher lacks write permission.
    pub(in crate::publish) denied: u32,
    /// The exchange's index in the session's traffic counters.
    pub(in crate::publish) exchange_index: u32,
    /// The further exchanges that the message passes through.
    pub(in crate::publish) onward: &'a [OnwardCount],
}

impl CacheEntry {
    /// Compares keys without passing empty slices to `memcmp`. With AVX-512, `memcmp` does a masked
    /// load from their dangling pointers, which is slow enough to take a fifth of a node's CPU
    /// time.
    #[inline]
    fn matches(&self, route_key: RouteKey<'_>) -> bool {
        let same = |a: &[u8], b: &[u8]| a.len() == b.len() && (a.is_empty() || a == b);
        same(&self.key, route_key.key)
            && same(&self.exchange, route_key.exchange)
            && same(&self.cc_keys, route_key.cc_keys)
            && match (&self.topic, route_key.topic) {
                (Some(cached), Some(topic)) => same(cached, topic),
                (cached, topic) => cached.is_none() && topic.is_none(),
            }
    }

    fn route_key(&self) -> RouteKey<'_> {
        RouteKey {
            exchange: &self.exchange,
            key: &self.key,
            cc_keys: &self.cc_keys,
            topic: self.topic.as_deref(),
        }
    }

    fn route(&self) -> CachedRoute<'_> {
        CachedRoute {
            hops: &self.hops,
            denied: self.denied,
            exchange_index: self.exchange_index,
            onward: &self.onward,
        }
    }
}

/// Routes by exchange and routing keys.
#[derive(Debug, Default)]
pub struct RouteCache {
    version: u64,
    routes: Vec<CacheEntry>,
    index: HashTable<u32>,
    hasher: DefaultHashBuilder,
    last: usize,
    /// Total number of hops in all cached routes.
    hops: usize,
    /// Total number of their matched bindings.
    bindings: usize,
    /// The deduplication headers of destinations. Most publishers need none, so they are added on use.
    key_headers: HashMap<QueueId, Box<str>>,
    /// Total size of those headers and of the keys of all cached routes.
    key_bytes: usize,
    /// The number of cached routes that have had a hit.
    reused: usize,
    /// The number of routes that found no room since the cache last grew.
    rejected: usize,
}

impl RouteCache {
    /// Returns the approximate memory that the cache takes.
    pub(in crate::publish) fn bytes(&self) -> usize {
        let entries = self.routes.capacity() * (size_of::<CacheEntry>() + 2 * size_of::<u32>());
        entries + self.key_headers.allocation_size() + self.key_bytes + self.hops * size_of::<Hop>()
    }

    /// Returns the cached route for a publish. Clears the cache if the routing table version has
    /// changed.
    #[inline]
    pub(in crate::publish) fn find(
        &mut self,
        version: u64,
        route_key: RouteKey<'_>,
    ) -> Option<CachedRoute<'_>> {
        if self.version != version {
            self.clear(version);
            return None;
        }
        if !self
            .routes
            .get(self.last)
            .is_some_and(|last| last.matches(route_key))
        {
            let hash = self.hasher.hash_one(route_key);
            let routes = &self.routes;
            let same = |&i: &u32| routes[i as usize].matches(route_key);
            self.last = *self.index.find(hash, same)? as usize;
        }
        let entry = &mut self.routes[self.last];
        if !entry.is_reused {
            entry.is_reused = true;
            self.reused += 1;
        }
        Some(entry.route())
    }

    /// Returns the number of the route that was last found or inserted.
    #[inline]
    pub(in crate::publish) fn last_number(&self) -> u32 {
        self.last as u32
    }

    /// Counts the matched bindings of the route that was just inserted against the cache's size.
    pub(in crate::publish) fn add_bindings(&mut self, count: usize) {
        self.bindings += count;
    }

    /// Caches a route that [`Self::find`] has missed, if there is room, and returns its number. Routes
    /// are numbered from zero since the cache was last cleared.
    pub(in crate::publish) fn insert(
        &mut self,
        version: u64,
        route_key: RouteKey<'_>,
        route: CachedRoute<'_>,
    ) -> Option<u32> {
        if route_key.cc_keys.len() > CC_KEYS_BYTES_MAX {
            return None;
        }
        if self.version != version || self.rejected >= REJECTED_MAX {
            self.clear(version);
        }
        if !self.has_room() {
            self.rejected += 1;
            return None;
        }
        self.rejected = 0;
        self.hops += route.hops.len() + route.onward.len();
        self.key_bytes += route_key.exchange.len() + route_key.key.len() + route_key.cc_keys.len();
        self.key_bytes += route_key.topic.map_or(0, <[u8]>::len);
        let hash = self.hasher.hash_one(route_key);
        self.last = self.routes.len();
        self.routes.push(CacheEntry {
            exchange: route_key.exchange.into(),
            key: route_key.key.into(),
            cc_keys: route_key.cc_keys.into(),
            topic: route_key.topic.map(Box::from),
            hops: route.hops.into(),
            denied: route.denied,
            exchange_index: route.exchange_index,
            onward: route.onward.into(),
            is_reused: false,
        });
        let (routes, hasher) = (&self.routes, &self.hasher);
        self.index.insert_unique(hash, self.last as u32, |&i| {
            hasher.hash_one(routes[i as usize].route_key())
        });
        Some(self.last_number())
    }

    /// Returns the deduplication header of a destination. `look_up` reads it from the routing table.
    pub(in crate::publish) fn key_header(
        &mut self,
        queue: QueueId,
        look_up: impl FnOnce() -> Box<str>,
    ) -> &str {
        if self.key_headers.len() > KEY_HEADERS_MAX {
            let sizes = self.key_headers.drain().map(|(_, header)| header.len());
            self.key_bytes -= sizes.sum::<usize>();
        }
        self.key_headers.entry(queue).or_insert_with(|| {
            let header = look_up();
            self.key_bytes += header.len();
            header
        })
    }

    fn has_room(&self) -> bool {
        let routes_max = (self.reused * ROUTES_PER_REUSED).clamp(ROUTES_MIN, ROUTES_MAX);
        self.routes.len() < routes_max && self.hops < HOPS_MAX && self.bindings < BINDINGS_MAX
    }

    fn clear(&mut self, version: u64) {
        self.version = version;
        self.routes.clear();
        self.index.clear();
        self.key_headers.clear();
        self.last = 0;
        self.hops = 0;
        self.bindings = 0;
        self.key_bytes = 0;
        self.reused = 0;
        self.rejected = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cached(hops: &[Hop], denied: u32) -> CachedRoute<'_> {
        CachedRoute {
            hops,
            denied,
            exchange_index: 7,
            onward: &[],
        }
    }

    fn key_of<'a>(key: &'a [u8], cc_keys: &'a [u8]) -> RouteKey<'a> {
        RouteKey {
            exchange: b"x",
            key,
            cc_keys,
            topic: None,
        }
    }

    #[test]
    fn routes_are_cached_until_table_version_changes() {
        let mut cache = RouteCache::default();
        let hop = |n| Hop {
            queue: QueueId(n),
            outgoing: Some(0),
            is_delayed: false,
            is_history: false,
        };
        for n in 0..1000u64 {
            let key = n.to_le_bytes();
            assert_eq!(cache.find(1, key_of(&key, b"")), None);
            cache.insert(1, key_of(&key, b""), cached(&[hop(n)], n as u32 % 3));
            assert!(cache.find(1, key_of(&key, b"")).is_some());
        }
        for n in (0..1000u64).rev() {
            let found = cache.find(1, key_of(&n.to_le_bytes(), b""));
            assert_eq!(found, Some(cached(&[hop(n)], n as u32 % 3)));
        }
        let five = 5u64.to_le_bytes();
        let elsewhere = RouteKey {
            exchange: b"y",
            ..key_of(&five, b"")
        };
        assert_eq!(cache.find(1, elsewhere), None);
        assert_eq!(cache.find(2, key_of(&five, b"")), None);
        assert_eq!(cache.find(2, key_of(&five, b"")), None);
    }

    /// Publishes with each key, and returns the number of misses.
    fn misses(cache: &mut RouteCache, keys: impl IntoIterator<Item = u64>) -> usize {
        let is_miss = |n: &u64| {
            let key = format!("order.{n:036}");
            let key = key_of(key.as_bytes(), b"");
            let is_miss = cache.find(1, key).is_none();
            if is_miss {
                cache.insert(1, key, cached(&[], 0));
            }
            is_miss
        };
        keys.into_iter().filter(is_miss).count()
    }

    #[test]
    fn unique_keys_keep_the_cache_small_despite_a_frequent_key() {
        let mut cache = RouteCache::default();
        let missed = misses(&mut cache, (1..=40_000).flat_map(|n| [0, n]));
        assert!(missed < 40_010, "{missed}");
        assert!(cache.bytes() < 24 << 10, "{}", cache.bytes());
    }

    #[test]
    fn cycle_of_many_keys_is_cached_after_a_few_rounds() {
        for keys in [200, 10_000, ROUTES_MAX as u64] {
            let mut cache = RouteCache::default();
            misses(&mut cache, (0..5).flat_map(|_| 0..keys));
            assert_eq!(misses(&mut cache, 0..keys), 0, "{keys} keys");
        }
    }

    #[test]
    fn full_cache_adopts_new_keys() {
        let mut cache = RouteCache::default();
        misses(&mut cache, 0..1000);
        let missed = misses(&mut cache, std::iter::repeat_n(5000, 3 * REJECTED_MAX));
        assert!(missed <= REJECTED_MAX, "{missed}");
    }

    #[test]
    fn key_header_is_cached_until_table_version_changes() {
        let mut cache = RouteCache::default();
        for (version, in_table, expected) in [(1, "a", "a"), (1, "b", "a"), (2, "b", "b")] {
            cache.find(version, key_of(b"", b""));
            assert_eq!(cache.key_header(QueueId(1), || in_table.into()), expected);
        }
    }

    #[test]
    fn total_cached_hops_are_bounded() {
        let mut cache = RouteCache::default();
        let hop = Hop {
            queue: QueueId(1),
            outgoing: Some(0),
            is_delayed: false,
            is_history: false,
        };
        for n in 0..1000u64 {
            let key = n.to_le_bytes();
            cache.insert(1, key_of(&key, b""), cached(&[hop; 1000], 0));
            let is_cached = cache.find(1, key_of(&key, b"")).is_some();
            assert_eq!(is_cached, n as usize * 1000 < HOPS_MAX);
        }
        let kept: usize = cache.routes.iter().map(|route| route.hops.len()).sum();
        assert!(kept <= HOPS_MAX + 1000, "{kept}");
    }

    #[test]
    fn cache_key_includes_the_mqtt_topic() {
        let mut cache = RouteCache::default();
        let topics: [Option<&[u8]>; 4] = [None, Some(b""), Some(b"a.b/c"), Some(b"a/b.c")];
        let keys = topics.map(|topic| RouteKey {
            topic,
            ..key_of(b"a.b.c", b"")
        });
        for (number, key) in (0..).zip(keys) {
            assert_eq!(cache.find(1, key), None);
            cache.insert(1, key, cached(&[], number));
        }
        for (number, key) in (0..).zip(keys) {
            assert_eq!(cache.find(1, key), Some(cached(&[], number)));
        }
    }

    #[test]
    fn cache_key_includes_cc_keys() {
        let mut cache = RouteCache::default();
        cache.insert(1, key_of(b"k", b"\x01a"), cached(&[], 1));
        assert_eq!(cache.find(1, key_of(b"k", b"")), None);
        assert_eq!(cache.find(1, key_of(b"k", b"\x01b")), None);
        assert_eq!(cache.find(1, key_of(b"k", b"\x01a")), Some(cached(&[], 1)));
        let long = vec![1; CC_KEYS_BYTES_MAX + 1];
        cache.insert(1, key_of(b"k", &long), cached(&[], 1));
        assert_eq!(
            cache.find(1, key_of(b"k", &long)),
            None,
            "oversized keys are not cached"
        );
    }
}

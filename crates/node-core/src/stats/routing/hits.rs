//! Counts a session's messages for their bindings and routing keys.
//!
//! A hit in the route cache only notes the route's number. Once per iteration, the session adds those
//! notes to its *ledger*, which has the bindings, exchanges and key of each cached route. The ledger
//! credits them once per second, before its routes are evicted, and before a report. A session that
//! falls idle thus needs no timer.
//!
//! A route that is not cached is credited in the same iteration. Its bindings are counted exactly. Its key
//! is sampled if the session is busy and the exchange has more keys than it can keep.

use super::RoutingTraffic;
use super::keys::Sighting;
use crate::stats::traffic::ExchangeAccount;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::mutant;
use warren_routing::BindingId;

/// The longest span of hits that are credited with the time of the last of them.
const CREDIT_INTERVAL: Duration = Duration::from_secs(1);
/// A session flushes within an iteration once it has noted this many hits or bindings.
const NOTES_MAX: usize = 1024;
/// The number of ledgers that a report credits before it lets other tasks run.
const LEDGERS_PER_TURN: usize = 64;
/// The number of uncached routes in each iteration whose keys are always recorded.
const UNSAMPLED_MAX: u32 = 16;
/// One in this many of the further keys is recorded in a sketch that overflows.
const SAMPLE_WEIGHT: u32 = 16;

/// An exchange on a route.
#[derive(Clone, Copy)]
pub(crate) struct Stop<'a> {
    pub(crate) account: &'a Arc<ExchangeAccount>,
    /// Whether the message went on from there to a queue.
    pub(crate) is_routed: bool,
}

/// A route that was just computed.
pub(crate) struct NewRoute<'a, B, S> {
    /// The version of the routing table.
    pub(crate) version: u64,
    pub(crate) key: &'a [u8],
    pub(crate) has_cc_keys: bool,
    /// The routes of dead letters are never cached.
    pub(crate) is_dead_letter: bool,
    /// The bindings that matched.
    pub(crate) bindings: B,
    /// The exchanges, starting with the first.
    pub(crate) stops: S,
}

/// A session's counts that the node does not have yet.
pub struct SessionHits {
    node: Arc<RoutingTraffic>,
    /// Exists once the session has cached a route, with its key in [`Ledgers`].
    ledger: Option<(u64, Arc<Mutex<Ledger>>)>,
    ledger_bytes: usize,
    /// The number of the cached route of each message.
    cached: Vec<u32>,
    /// The bindings of the other messages, in the table of `uncached_version`.
    uncached: Vec<BindingId>,
    uncached_version: u64,
    /// The number of uncached routes since the last flush.
    uncached_routes: u32,
    /// The state of the generator that samples keys. A fixed stride would miss keys that come in a cycle.
    random: u32,
    /// The time of this iteration, once it was needed.
    now: Option<Instant>,
}

impl SessionHits {
    pub(crate) fn new(node: Arc<RoutingTraffic>) -> Self {
        Self {
            node,
            ledger: None,
            ledger_bytes: 0,
            cached: Vec::new(),
            uncached: Vec::new(),
            uncached_version: 0,
            uncached_routes: 0,
            random: 0,
            now: None,
        }
    }

    /// Counts a message that took the cached route with this number.
    #[inline]
    pub(crate) fn count_cached(&mut self, number: u32) {
        self.cached.push(number);
        if self.cached.len() >= NOTES_MAX {
            self.flush(Instant::now());
        }
    }

    /// Counts a message that took a new route. If the cache has kept that, `number` is the route's
    /// number. Numbers are consecutive, and start at zero when the cache has evicted its routes.
    pub(crate) fn count_new<'a>(
        &mut self,
        route: NewRoute<'_, impl Iterator<Item = BindingId>, impl Iterator<Item = Stop<'a>>>,
        number: Option<u32>,
    ) {
        let Some(number) = number else {
            return self.count_uncached(route);
        };
        if number == 0 && !self.cached.is_empty() {
            self.flush(Instant::now());
        }
        let (_, ledger) = self.ledger.get_or_insert_with(|| self.node.ledgers.open());
        let mut ledger = ledger.lock();
        if number == 0 {
            ledger.credit(&self.node);
            ledger.clear();
        }
        ledger.add(route);
        self.ledger_bytes = ledger.bytes();
        drop(ledger);
        self.count_cached(number);
    }

    fn count_uncached<'a>(
        &mut self,
        route: NewRoute<'_, impl Iterator<Item = BindingId>, impl Iterator<Item = Stop<'a>>>,
    ) {
        let now = *self.now.get_or_insert_with(Instant::now);
        self.uncached_routes = self.uncached_routes.saturating_add(1);
        self.random = self
            .random
            .wrapping_mul(1_664_525)
            .wrapping_add(1_013_904_223);
        let may_sample = self.uncached_routes > UNSAMPLED_MAX && !route.has_cc_keys;
        for (index, Stop { account, is_routed }) in route.stops.enumerate() {
            let is_sampled = may_sample && account.has_too_many_keys(is_routed);
            if is_sampled && self.random > u32::MAX / SAMPLE_WEIGHT {
                continue;
            }
            let sighting = Sighting {
                key: route.key,
                messages: if is_sampled { SAMPLE_WEIGHT } else { 1 },
                is_routed,
                is_first: index == 0,
                is_dead_letter: route.is_dead_letter,
                is_sampled,
                has_cc_keys: route.has_cc_keys,
            };
            account.record_key(sighting, now);
        }
        if self.uncached_version != route.version || self.uncached.len() >= NOTES_MAX {
            self.credit_uncached(now);
        }
        self.uncached_version = route.version;
        self.uncached.extend(route.bindings);
    }

    /// Makes the counts visible to reports. Call this at the end of each iteration.
    #[inline]
    pub(crate) fn flush(&mut self, now: Instant) {
        (self.now, self.uncached_routes) = (None, 0);
        self.credit_uncached(now);
        if !self.cached.is_empty()
            && let Some((_, ledger)) = &self.ledger
        {
            ledger.lock().count(&self.cached, now, &self.node);
            self.cached.clear();
        }
    }

    fn credit_uncached(&mut self, now: Instant) {
        if !self.uncached.is_empty() {
            let credits = self.uncached.drain(..).map(|id| (id, 1));
            self.node
                .bindings
                .lock()
                .credit(self.uncached_version, now, credits);
            self.uncached.shrink_to(2 * NOTES_MAX);
        }
    }

    /// Returns the memory that [`Self::forget_routes`] releases.
    pub(crate) fn bytes(&self) -> usize {
        self.ledger_bytes + capacity_bytes(&self.cached) + capacity_bytes(&self.uncached)
    }

    /// Credits all counts. Call this when the route cache is discarded.
    pub(crate) fn forget_routes(&mut self) {
        self.flush(Instant::now());
        if let Some((key, ledger)) = self.ledger.take() {
            ledger.lock().credit(&self.node);
            self.node.ledgers.0.lock().remove(&key);
        }
        (self.ledger_bytes, self.cached, self.uncached) = Default::default();
    }
}

impl Drop for SessionHits {
    fn drop(&mut self) {
        self.forget_routes();
    }
}

/// The ledgers of a node's sessions.
#[derive(Default)]
pub(crate) struct Ledgers(Mutex<BTreeMap<u64, Weak<Mutex<Ledger>>>>);

impl Ledgers {
    fn open(&self) -> (u64, Arc<Mutex<Ledger>>) {
        let (ledger, mut all) = (Arc::default(), self.0.lock());
        let key = all.last_key_value().map_or(0, |(last, _)| last + 1);
        all.insert(key, Arc::downgrade(&ledger));
        (key, ledger)
    }
}

impl RoutingTraffic {
    /// Credits the hits that all sessions have flushed. Call this before reading any count.
    pub async fn credit_hits(&self) {
        if mutant!(HitsNotReported) {
            return;
        }
        let all = Vec::from_iter(self.ledgers.0.lock().values().cloned());
        for turn in all.chunks(LEDGERS_PER_TURN) {
            for ledger in turn.iter().filter_map(Weak::upgrade) {
                ledger.lock().credit(self);
            }
            tokio::task::yield_now().await;
        }
    }
}

/// The cached routes of one session, by number, and their hits.
#[derive(Default)]
struct Ledger {
    version: u64,
    routes: Vec<LedgerRoute>,
    hits: Vec<u32>,
    /// The numbers of the routes that have hits.
    used: Vec<u32>,
    /// The times of the first and the last of these hits.
    span: Option<(Instant, Instant)>,
    bindings: Vec<BindingId>,
    stops: Vec<(Arc<ExchangeAccount>, bool)>,
    keys: Vec<u8>,
}

/// The parts of the ledger's lists that belong to one route.
struct LedgerRoute {
    bindings: Range<u32>,
    stops: Range<u32>,
    key: Range<u32>,
    has_cc_keys: bool,
}

impl Ledger {
    fn add<'a>(
        &mut self,
        route: NewRoute<'_, impl Iterator<Item = BindingId>, impl Iterator<Item = Stop<'a>>>,
    ) {
        let stops = route
            .stops
            .map(|stop| (stop.account.clone(), stop.is_routed));
        self.version = route.version;
        self.hits.push(0);
        self.routes.push(LedgerRoute {
            bindings: append(&mut self.bindings, route.bindings),
            stops: append(&mut self.stops, stops),
            key: append(&mut self.keys, route.key.iter().copied()),
            has_cc_keys: route.has_cc_keys,
        });
    }

    fn count(&mut self, numbers: &[u32], now: Instant, node: &RoutingTraffic) {
        if self
            .span
            .is_some_and(|(first, _)| now - first >= CREDIT_INTERVAL)
        {
            self.credit(node);
        }
        self.span = Some((self.span.map_or(now, |(first, _)| first), now));
        for &number in numbers {
            let hits = &mut self.hits[number as usize];
            if *hits == 0 {
                self.used.push(number);
            }
            *hits += 1;
        }
    }

    fn credit(&mut self, node: &RoutingTraffic) {
        let Some((_, at)) = self.span.take() else {
            return;
        };
        let credits = self.used.iter().flat_map(|&number| {
            let (route, hits) = (&self.routes[number as usize], self.hits[number as usize]);
            part(&self.bindings, &route.bindings)
                .iter()
                .map(move |id| (*id, hits))
        });
        node.bindings.lock().credit(self.version, at, credits);
        for number in self.used.drain(..) {
            let route = &self.routes[number as usize];
            let messages = std::mem::take(&mut self.hits[number as usize]);
            for (index, (account, is_routed)) in part(&self.stops, &route.stops).iter().enumerate()
            {
                let sighting = Sighting {
                    key: part(&self.keys, &route.key),
                    messages,
                    is_routed: *is_routed,
                    is_first: index == 0,
                    is_dead_letter: false,
                    is_sampled: false,
                    has_cc_keys: route.has_cc_keys,
                };
                account.record_key(sighting, at);
            }
        }
    }

    fn clear(&mut self) {
        self.routes.clear();
        self.hits.clear();
        self.bindings.clear();
        self.stops.clear();
        self.keys.clear();
    }

    fn bytes(&self) -> usize {
        capacity_bytes(&self.routes)
            + 2 * capacity_bytes(&self.hits)
            + capacity_bytes(&self.bindings)
            + capacity_bytes(&self.stops)
            + capacity_bytes(&self.keys)
    }
}

fn append<T>(list: &mut Vec<T>, items: impl Iterator<Item = T>) -> Range<u32> {
    let start = list.len() as u32;
    list.extend(items);
    start..list.len() as u32
}

fn part<'a, T>(list: &'a [T], range: &Range<u32>) -> &'a [T] {
    &list[range.start as usize..range.end as usize]
}

fn capacity_bytes<T>(list: &Vec<T>) -> usize {
    list.capacity() * size_of::<T>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::traffic::ExchangeTraffic;

    fn id(slot: u32) -> BindingId {
        BindingId {
            slot,
            serial: slot + 1,
        }
    }

    fn publish(session: &mut SessionHits, slots: &[u32], number: Option<u32>) {
        let route = NewRoute {
            version: 1,
            key: b"k",
            has_cc_keys: false,
            is_dead_letter: false,
            bindings: slots.iter().copied().map(id),
            stops: std::iter::empty(),
        };
        session.count_new(route, number);
    }

    #[test]
    fn flood_of_keys_is_sampled_and_frequent_key_is_estimated() {
        let (now, account) = (
            Instant::now(),
            &ExchangeTraffic::default().account("/", "x"),
        );
        let node = Arc::new(RoutingTraffic::new(now));
        let mut session = SessionHits::new(node.clone());
        let mut send = |key: &str, is_routed| {
            let route = NewRoute {
                version: 1,
                key: key.as_bytes(),
                has_cc_keys: false,
                is_dead_letter: false,
                bindings: std::iter::once(id(0)),
                stops: std::iter::once(Stop { account, is_routed }),
            };
            session.count_new(route, None);
        };
        for number in 0..100_000 {
            send(&number.to_string(), true);
            if number % 4 == 0 {
                send("frequent", true);
            }
        }
        send("typo", false);
        drop(session);
        let mut keys = account.keys.lock().report(now).keys;
        assert_eq!((&*keys[0].key, keys[0].count), ("typo", 1));
        let oldest = keys
            .iter()
            .filter_map(|key| key.key.parse::<u32>().ok())
            .min();
        assert!(oldest < Some(99_700), "every key was recorded: {oldest:?}");
        keys.retain(|key| key.count > 1);
        assert!(
            keys.len() == 1 && keys[0].count.abs_diff(25_000) < 2500,
            "{keys:?}"
        );
        assert_eq!(
            node.bindings
                .lock()
                .get(id(0), Instant::now())
                .unwrap()
                .count,
            125_001
        );
    }

    #[tokio::test(start_paused = true)]
    async fn hits_are_credited_at_eviction_report_and_close() {
        let node = Arc::new(RoutingTraffic::new(Instant::now()));
        let matches = |slot| node.bindings.lock().get(id(slot), Instant::now());
        let counts = || [0, 1, 2].map(|slot| matches(slot).map_or(0, |found| found.count));
        let mut session = SessionHits::new(node.clone());
        publish(&mut session, &[0, 1], Some(0));
        publish(&mut session, &[1], Some(1));
        session.count_cached(0);
        publish(&mut session, &[2], Some(0));
        assert_eq!(counts(), [2, 3, 0]);

        session.flush(Instant::now());
        tokio::time::advance(Duration::from_secs(100)).await;
        node.credit_hits().await;
        assert_eq!((counts(), matches(2).unwrap().idle_s), ([2, 3, 1], 99));

        session.count_cached(0);
        publish(&mut session, &[0], None);
        drop(session);
        assert_eq!(counts(), [3, 3, 2]);
        assert!(node.ledgers.0.lock().is_empty());
    }
}

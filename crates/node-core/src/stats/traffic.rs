//! Per-exchange message counts, like RabbitMQ's `publish_in` and `publish_out`.
//!
//! Each session counts locally in a [`SessionTraffic`] and adds to the node's [`ExchangeTraffic`]
//! once per iteration. A message counts for every exchange that it passes through, and so does a
//! dead letter. Deleting an exchange discards its counts, so a new exchange of the same name starts
//! at zero.
//!
//! Cost: two additions per message and exchange, one lock per exchange and iteration, and a few
//! hundred bytes for each exchange that has received a message.

use crate::stats::meter::{MessageStats, Meter, count_and_rate};
use crate::stats::publish_totals::PublishTotals;
use crate::stats::routing::hits::{NewRoute, SessionHits, Stop};
use crate::stats::routing::keys::{ExchangeKeys, KeyBudget, Sighting};
use crate::stats::routing::last_minute::{LastMinute, STEPS};
use crate::stats::routing::sample::RoutedMessage;
use crate::stats::routing::watch::Watch;
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;
use std::collections::{BTreeMap, HashMap};
use std::ops::{AddAssign, Bound, Sub};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;
use warren_routing::{Route, Table};

/// A session's exchange cache is cleared when it exceeds the longest route by this size.
const CACHED_EXCHANGES_MAX: usize = 4096;
/// The least time between two searches for expired keys.
const KEY_SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// Messages into and out of an exchange. Outgoing messages count once per queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExchangeCounts {
    published_in: u64,
    published_out: u64,
}

impl Sub for ExchangeCounts {
    type Output = Self;

    fn sub(self, before: Self) -> Self {
        Self {
            published_in: self.published_in - before.published_in,
            published_out: self.published_out - before.published_out,
        }
    }
}

impl AddAssign for ExchangeCounts {
    fn add_assign(&mut self, more: Self) {
        self.published_in += more.published_in;
        self.published_out += more.published_out;
    }
}

/// This node's measurements of one exchange.
#[derive(Debug)]
pub struct ExchangeAccount {
    /// `None` after the exchange is deleted.
    meters: Mutex<Option<(Meter<ExchangeCounts>, LastMinute)>>,
    pub keys: Mutex<ExchangeKeys>,
    key_budget: Arc<KeyBudget>,
    /// Whether the last unroutable key, and the last routed one, found its sketch full.
    overflows: [AtomicBool; 2],
    pub watch: Watch,
}

impl ExchangeAccount {
    fn new(now: Instant, key_budget: Arc<KeyBudget>) -> Self {
        Self {
            meters: Mutex::new(Some((Meter::new(now), LastMinute::new(now)))),
            keys: Mutex::default(),
            key_budget,
            overflows: Default::default(),
            watch: Watch::default(),
        }
    }

    pub(crate) fn record_key(&self, sighting: Sighting<'_>, at: Instant) {
        let overflows = !self.keys.lock().record(sighting, at, &self.key_budget);
        self.overflows[usize::from(sighting.is_routed)].store(overflows, Relaxed);
    }

    /// Returns whether the exchange has more keys of this kind than it can keep. Takes no lock.
    #[inline]
    pub(crate) fn has_too_many_keys(&self, is_routed: bool) -> bool {
        self.overflows[usize::from(is_routed)].load(Relaxed)
    }

    /// Idle sessions may hold the account for long, so this releases its keys.
    fn close(&self) {
        *self.meters.lock() = None;
        *self.keys.lock() = ExchangeKeys::default();
    }

    /// Returns the number of messages that have reached the exchange.
    pub fn published(&self) -> u64 {
        self.meters
            .lock()
            .as_ref()
            .map_or(0, |(meter, _)| meter.total.published_in)
    }

    /// See [`LastMinute::rates`].
    pub fn last_minute(&self) -> [[f32; 2]; STEPS] {
        let mut meters = self.meters.lock();
        meters
            .as_mut()
            .map_or_else(Default::default, |(_, series)| series.rates(Instant::now()))
    }
}

/// The counts of the exchanges that this node's clients publish to, keyed by virtual host and name.
#[derive(Debug, Default)]
pub struct ExchangeTraffic {
    accounts: RwLock<BTreeMap<(String, String), Arc<ExchangeAccount>>>,
    /// The budgets of the virtual hosts are siblings of this one.
    key_budget: KeyBudget,
    next_key_sweep: Mutex<Option<Instant>>,
}

impl ExchangeTraffic {
    /// Returns an exchange's account, creating it if needed. The exchange must be in the routing
    /// table, and the caller must hold the table's lock.
    pub fn account(&self, vhost: &str, exchange: &str) -> Arc<ExchangeAccount> {
        let key = (vhost.to_owned(), exchange.to_owned());
        if let Some(account) = self.accounts.read().get(&key) {
            return account.clone();
        }
        let mut all = self.accounts.write();
        // The accounts of a virtual host share one budget, which ends with the last of them.
        let first = all.range((vhost.to_owned(), String::new())..).next();
        let budget = match first.filter(|((of, _), _)| of == vhost) {
            Some((_, account)) => account.key_budget.clone(),
            None => Arc::new(self.key_budget.sibling()),
        };
        let new = || Arc::new(ExchangeAccount::new(Instant::now(), budget));
        all.entry(key).or_insert_with(new).clone()
    }

    /// Releases the slots of expired keys, if that is due. Publishers call this, because only they need
    /// the slots.
    pub(crate) fn release_expired_keys(&self, now: Instant) {
        let Some(mut next) = self.next_key_sweep.try_lock() else {
            return;
        };
        if next.is_none_or(|next| next <= now) {
            *next = Some(now + KEY_SWEEP_INTERVAL);
            for account in self.accounts.read().values() {
                account.keys.lock().release_expired(now);
            }
        }
    }

    /// Discards the counts of a deleted exchange.
    pub fn remove(&self, vhost: &str, exchange: &str) {
        let key = (vhost.to_owned(), exchange.to_owned());
        if let Some(account) = self.accounts.write().remove(&key) {
            account.close();
        }
    }

    /// Discards the counts of all exchanges for which `exists` returns false.
    pub fn retain(&self, exists: impl Fn(&str, &str) -> bool) {
        self.accounts.write().retain(|(vhost, exchange), account| {
            let stays = exists(vhost, exchange);
            if !stays {
                account.close();
            }
            stays
        });
    }

    /// Returns the statistics of up to `limit` exchanges that sort after `after`, in order.
    pub fn stats_after(
        &self,
        after: Option<(String, String)>,
        limit: usize,
    ) -> Vec<(String, String, MessageStats)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let all = self.accounts.read();
        let range = all.range((from, Bound::Unbounded)).take(limit);
        range
            .map(|((vhost, name), account)| (vhost.clone(), name.clone(), stats(account)))
            .collect()
    }

    /// Returns one exchange's statistics, which are empty if it was never published to.
    pub fn stats_of(&self, vhost: &str, exchange: &str) -> MessageStats {
        let account = self.find(vhost, exchange);
        account.map_or_else(MessageStats::new, |account| stats(&account))
    }

    /// Returns an exchange's account, if it has one.
    pub fn find(&self, vhost: &str, exchange: &str) -> Option<Arc<ExchangeAccount>> {
        self.accounts
            .read()
            .get(&(vhost.to_owned(), exchange.to_owned()))
            .cloned()
    }

    /// Returns the first exchange of a virtual host that has an account and whose name is not before `from`.
    pub fn first_from(&self, vhost: &str, from: &str) -> Option<(String, Arc<ExchangeAccount>)> {
        let all = self.accounts.read();
        let ((of, name), account) = all.range((vhost.to_owned(), from.to_owned())..).next()?;
        (of == vhost).then(|| (name.clone(), account.clone()))
    }
}

fn stats(account: &ExchangeAccount) -> MessageStats {
    let mut meters = account.meters.lock();
    let Some((meter, _)) = &mut *meters else {
        return MessageStats::new();
    };
    let (recent, over) = meter.recent(Instant::now());
    let now = meter.total;
    [
        ("publish_in", now.published_in, recent.published_in),
        ("publish_out", now.published_out, recent.published_out),
    ]
    .into_iter()
    .map(|(name, total, recent)| (name.to_owned(), count_and_rate(total, recent, over)))
    .collect()
}

/// A session's counts for one exchange.
#[derive(Debug)]
struct SessionExchange {
    account: Arc<ExchangeAccount>,
    /// Counts not yet added to the shared meter.
    unflushed: ExchangeCounts,
}

/// An exchange on a route, after the one that the message was published to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OnwardCount {
    exchange_index: u32,
    /// Number of queues that the message reaches through the exchange.
    queues: u32,
}

/// The exchanges of a route, by their indexes in a session's counts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RouteExchanges<'a> {
    pub(crate) first: u32,
    pub(crate) onward: &'a [OnwardCount],
}

/// The properties of a message that are counted with its route.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CountedMessage<'a> {
    /// The routing key, followed by those from `CC` and `BCC`.
    pub(crate) keys: &'a [&'a [u8]],
    pub(crate) is_routed: bool,
    pub(crate) is_dead_letter: bool,
    /// The route's number in the session's cache, if it was added there.
    pub(crate) cached_as: Option<u32>,
}

/// A session's local publish counts.
#[derive(Debug, Default)]
pub struct SessionTraffic {
    exchanges: Vec<SessionExchange>,
    numbers: HashMap<Box<[u8]>, u32>,
    /// Indexes of the exchanges that have unflushed counts.
    dirty: Vec<u32>,
    /// The largest number of onward exchanges on one route.
    longest_route: usize,
    /// Totals not yet added to the node's.
    pub(crate) totals: PublishTotals,
}

impl SessionTraffic {
    /// Returns the index under which an exchange is counted. The exchange must be in the routing
    /// table, and the caller must hold the table's lock.
    pub(crate) fn exchange_index(
        &mut self,
        traffic: &ExchangeTraffic,
        vhost: &str,
        exchange: &[u8],
    ) -> u32 {
        if let Some(&number) = self.numbers.get(exchange) {
            let entry = &mut self.exchanges[number as usize];
            if entry.account.meters.lock().is_none() {
                entry.account = traffic.account(vhost, &String::from_utf8_lossy(exchange));
            }
            return number;
        }
        let number = self.exchanges.len() as u32;
        self.exchanges.push(SessionExchange {
            account: traffic.account(vhost, &String::from_utf8_lossy(exchange)),
            unflushed: ExchangeCounts::default(),
        });
        self.numbers.insert(exchange.into(), number);
        number
    }

    /// Returns what to count for the later exchanges of a route that `table` has just computed.
    pub(crate) fn onward_counts(
        &mut self,
        traffic: &ExchangeTraffic,
        vhost: &str,
        table: &Table,
        route: &Route,
    ) -> SmallVec<OnwardCount, 4> {
        let counts = table
            .onward_exchanges(route)
            .map(|(name, queues)| OnwardCount {
                exchange_index: self.exchange_index(traffic, vhost, name.as_bytes()),
                queues: u32::try_from(queues).unwrap_or(u32::MAX),
            });
        let counts: SmallVec<_, _> = counts.collect();
        self.longest_route = self.longest_route.max(counts.len());
        counts
    }

    /// Counts a message that reached `queues` queues for all exchanges of its route. Returns whether
    /// the caller should pass it to [`Self::offer_sample`].
    #[inline]
    #[must_use]
    pub(crate) fn count_route(&mut self, exchanges: RouteExchanges<'_>, queues: usize) -> bool {
        self.count(exchanges.first, queues);
        for count in exchanges.onward {
            self.count(count.exchange_index, count.queues as usize);
        }
        self.accounts(exchanges)
            .any(|account| account.watch.wants_sample())
    }

    /// Counts a message for the bindings and the key of a route that `table` has just computed.
    pub(crate) fn count_matches(
        &self,
        hits: &mut SessionHits,
        exchanges: RouteExchanges<'_>,
        (table, route): (&Table, &Route),
        message: CountedMessage<'_>,
    ) {
        let outcomes = std::iter::once(true).chain(route.onward_outcomes());
        let stops = self.accounts(exchanges).zip(outcomes);
        let route = NewRoute {
            version: table.index(),
            key: message.keys.first().copied().unwrap_or_default(),
            has_cc_keys: message.keys.len() > 1,
            is_dead_letter: message.is_dead_letter,
            bindings: table.matched_bindings(route),
            stops: stops.map(|(account, leads_on)| Stop {
                account,
                is_routed: leads_on && message.is_routed,
            }),
        };
        hits.count_new(route, message.cached_as);
    }

    /// Lets the watches of a route's exchanges take a sample.
    #[cold]
    pub(crate) fn offer_sample(&self, exchanges: RouteExchanges<'_>, message: &RoutedMessage<'_>) {
        for account in self.accounts(exchanges) {
            account.watch.offer(message);
        }
    }

    #[inline]
    fn accounts(
        &self,
        exchanges: RouteExchanges<'_>,
    ) -> impl Iterator<Item = &Arc<ExchangeAccount>> {
        let onward = exchanges.onward.iter().map(|count| count.exchange_index);
        let indexes = std::iter::once(exchanges.first).chain(onward);
        indexes.filter_map(|index| Some(&self.exchanges.get(index as usize)?.account))
    }

    /// Counts a message that `exchange` routed to `queues` queues.
    #[inline]
    fn count(&mut self, exchange: u32, queues: usize) {
        let Some(entry) = self.exchanges.get_mut(exchange as usize) else {
            return;
        };
        if entry.unflushed.published_in == 0 {
            self.dirty.push(exchange);
        }
        entry.unflushed += ExchangeCounts {
            published_in: 1,
            published_out: queues as u64,
        };
    }

    /// Returns whether a message was counted since the last flush.
    pub(crate) fn has_counts(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Adds the local counts to the node's meters. Returns false if the session must clear its
    /// route cache, because an exchange was deleted or too many are cached.
    #[must_use]
    pub(crate) fn flush(&mut self, at: Instant) -> bool {
        let mut is_cache_valid = true;
        for number in self.dirty.drain(..) {
            let entry = &mut self.exchanges[number as usize];
            let unflushed = std::mem::take(&mut entry.unflushed);
            match &mut *entry.account.meters.lock() {
                Some((meter, last_minute)) => {
                    last_minute.add([unflushed.published_in, unflushed.published_out], at);
                    meter.tick(at);
                    meter.total += unflushed;
                }
                None => is_cache_valid = false,
            }
        }
        if self.exchanges.len() > CACHED_EXCHANGES_MAX + self.longest_route {
            self.exchanges.clear();
            self.numbers.clear();
            is_cache_valid = false;
        }
        is_cache_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn totals(traffic: &ExchangeTraffic, exchange: &str) -> Option<(u64, u64)> {
        let stats = traffic.stats_of("/", exchange);
        Some((stats.get("publish_in")?.total, stats["publish_out"].total))
    }

    #[test]
    fn exchanges_of_one_vhost_share_a_key_budget() {
        let traffic = ExchangeTraffic::default();
        let [b1, a, b2] = [("b", "y"), ("a", "x"), ("b", "x")]
            .map(|(vhost, name)| traffic.account(vhost, name).key_budget.clone());
        assert!(Arc::ptr_eq(&b1, &b2) && !Arc::ptr_eq(&a, &b1));
    }

    #[test]
    fn session_counts_accumulate_until_exchange_is_deleted() {
        let traffic = ExchangeTraffic::default();
        let (mut one, mut other) = (SessionTraffic::default(), SessionTraffic::default());
        let now = Instant::now();
        for session_traffic in [&mut one, &mut other] {
            let x = session_traffic.exchange_index(&traffic, "/", b"x");
            let y = session_traffic.exchange_index(&traffic, "/", b"y");
            session_traffic.count(x, 2);
            session_traffic.count(y, 0);
            session_traffic.count(x, 1);
            assert!(session_traffic.flush(now));
        }
        assert_eq!(totals(&traffic, "x"), Some((4, 6)));
        assert_eq!(totals(&traffic, "y"), Some((2, 0)));
        assert_eq!(totals(&traffic, "z"), None);

        let x = one.exchange_index(&traffic, "/", b"x");
        one.count(x, 5);
        traffic.remove("/", "x");
        assert!(
            !one.flush(now),
            "cached routes may refer to the deleted exchange"
        );
        assert_eq!(totals(&traffic, "x"), None);
        let x = one.exchange_index(&traffic, "/", b"x");
        one.count(x, 1);
        assert!(one.flush(now));
        assert_eq!(
            totals(&traffic, "x"),
            Some((1, 1)),
            "a recreated exchange starts at zero"
        );
        traffic.retain(|_, exchange| exchange == "y");
        assert_eq!(
            (totals(&traffic, "x"), totals(&traffic, "y")),
            (None, Some((2, 0)))
        );
    }

    #[test]
    fn exchanges_are_paginated_and_session_cache_is_bounded() {
        let traffic = ExchangeTraffic::default();
        let mut session_traffic = SessionTraffic::default();
        let all: Vec<String> = (0..=CACHED_EXCHANGES_MAX)
            .map(|n| format!("{n:05}"))
            .collect();
        for name in &all {
            let number = session_traffic.exchange_index(&traffic, "/", name.as_bytes());
            session_traffic.count(number, 1);
        }
        assert!(!session_traffic.flush(Instant::now()));
        assert!(session_traffic.exchanges.is_empty() && session_traffic.numbers.is_empty());
        let (mut listed, mut after) = (Vec::new(), None);
        loop {
            let page = traffic.stats_after(after, 1000);
            let Some((vhost, name, _)) = page.last() else {
                break;
            };
            after = Some((vhost.clone(), name.clone()));
            assert!(
                page.iter()
                    .all(|(_, _, stats)| stats["publish_in"].total == 1)
            );
            listed.extend(page.into_iter().map(|(_, name, _)| name));
        }
        assert_eq!(listed, all);
    }
}

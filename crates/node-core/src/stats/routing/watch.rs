//! Collects samples of an exchange's messages on this node while someone watches it.
//!
//! Viewers poll. A poll starts or renews the watch, and grants it credit for a number of samples that
//! is proportional to the time since the previous poll. Publishers take samples only against that credit.
//! The sample of a wide route can leave a debt, during which no message is routed again.
//! A watch ends [`LEASE`] after its last poll. All viewers read one buffer, each from its own cursor.
//!
//! Cost: one atomic load per message and exchange. A node has at most [`WATCHES_MAX`] buffers of
//! [`BUFFER_BYTES_MAX`].

use super::sample::{RoutedMessage, Sample};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

const LEASE: Duration = Duration::from_secs(10);
/// The time in which a watch earns one sample.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
const CREDIT_MAX: i32 = 100;
/// A sample costs one more credit for this many matched bindings, because it follows them all.
const BINDINGS_PER_CREDIT: usize = 256;
const BUFFER_BYTES_MAX: usize = 256 << 10;
const WATCHES_MAX: usize = 32;
/// One tenant must leave room for the others.
const VHOST_WATCHES_MAX: usize = 8;

/// A viewer's position in the watch of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchCursor {
    /// Distinguishes the watches of one exchange and node. It is the time of the start.
    pub(crate) watch: u64,
    /// The number of the next sample.
    pub(crate) next: u64,
    /// The number of the exchange's messages that precede the watch, were shown, or were skipped.
    pub(crate) accounted: u64,
}

/// The messages since a cursor.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchPage {
    pub samples: Vec<Sample>,
    /// The number of messages that have no sample.
    pub skipped: u64,
    pub cursor: WatchCursor,
    /// Whether the node has too many watches to start this one. The other fields are then empty.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
}

/// The number of watches in each virtual host.
#[derive(Debug, Default)]
pub struct WatchSlots(Mutex<BTreeMap<String, usize>>);

impl WatchSlots {
    fn take(self: &Arc<Self>, vhost: &str) -> Option<WatchSlot> {
        let mut counts = self.0.lock();
        if counts.values().sum::<usize>() >= WATCHES_MAX
            || counts.get(vhost) >= Some(&VHOST_WATCHES_MAX)
        {
            return None;
        }
        *counts.entry(vhost.to_owned()).or_default() += 1;
        Some(WatchSlot(self.clone(), vhost.to_owned()))
    }
}

#[derive(Debug)]
struct WatchSlot(Arc<WatchSlots>, String);

impl Drop for WatchSlot {
    fn drop(&mut self) {
        self.0.0.lock().retain(|vhost, count| {
            *count -= usize::from(*vhost == self.1);
            *count > 0
        });
    }
}

/// The watch of one exchange, which is usually inactive.
#[derive(Debug, Default)]
pub struct Watch {
    credit: AtomicI32,
    active: Mutex<Option<Box<ActiveWatch>>>,
}

#[derive(Debug)]
struct ActiveWatch {
    id: u64,
    exchange: Arc<str>,
    samples: VecDeque<Sample>,
    bytes: usize,
    /// The number of samples that were ever taken.
    taken: u64,
    credited_until: Instant,
    expires: Instant,
    /// The users who watch through this node, and when their leases end.
    viewers: BTreeMap<String, Instant>,
    _slot: WatchSlot,
}

impl Watch {
    #[inline]
    pub(crate) fn wants_sample(&self) -> bool {
        self.credit.load(Relaxed) > 0
    }

    /// Takes a sample of the message if there is credit for one.
    pub(crate) fn offer(&self, message: &RoutedMessage<'_>) {
        if !self.charge(message.table.matched_bindings(message.route).len()) {
            return;
        }
        let Some(exchange) = self
            .active
            .lock()
            .as_ref()
            .map(|watch| watch.exchange.clone())
        else {
            return;
        };
        let sample = Sample::new(message, &exchange);
        if let Some(watch) = &mut *self.active.lock() {
            watch.push(sample);
        }
    }

    /// Pays for the sample of a route that has matched this many bindings. Returns false without credit.
    fn charge(&self, bindings: usize) -> bool {
        let cost = i32::try_from(1 + bindings / BINDINGS_PER_CREDIT).unwrap_or(i32::MAX);
        let pay = |credit| (credit > 0).then(|| credit - cost);
        self.credit.try_update(Relaxed, Relaxed, pay).is_ok()
    }

    /// Starts or renews the watch. Returns whether it has started, in which case the caller must run
    /// [`Self::expire`], or `None` if the node has too many watches.
    pub fn renew(
        &self,
        (vhost, exchange): (&str, &str),
        slots: &Arc<WatchSlots>,
        now_ms: u64,
    ) -> Option<bool> {
        let (now, mut active) = (Instant::now(), self.active.lock());
        if let Some(watch) = &mut *active {
            let earned = (now - watch.credited_until).as_millis() / SAMPLE_INTERVAL.as_millis();
            let earned = i32::try_from(earned).unwrap_or(i32::MAX);
            watch.credited_until += SAMPLE_INTERVAL * earned.unsigned_abs();
            watch.expires = now + LEASE;
            let room = CREDIT_MAX.saturating_sub(self.credit.load(Relaxed));
            self.credit.fetch_add(earned.min(room), Relaxed);
            return Some(false);
        }
        *active = Some(Box::new(ActiveWatch {
            _slot: slots.take(vhost)?,
            id: now_ms,
            exchange: exchange.into(),
            samples: VecDeque::new(),
            bytes: 0,
            taken: 0,
            credited_until: now,
            expires: now + LEASE,
            viewers: BTreeMap::new(),
        }));
        self.credit.store(CREDIT_MAX, Relaxed);
        Some(true)
    }

    /// Waits until the last poll is [`LEASE`] old, and ends the watch.
    pub async fn expire(&self) {
        loop {
            let expires = {
                let mut active = self.active.lock();
                active.take_if(|watch| watch.expires <= Instant::now());
                match &*active {
                    Some(watch) => watch.expires,
                    None => return self.credit.store(0, Relaxed),
                }
            };
            tokio::time::sleep_until(expires).await;
        }
    }

    /// Notes that a user watches through this node. Returns false if that was known.
    pub fn add_viewer(&self, user: &str) -> bool {
        let now = Instant::now();
        self.active.lock().as_mut().is_none_or(|watch| {
            watch.viewers.retain(|_, expires| *expires > now);
            watch.viewers.insert(user.to_owned(), now + LEASE).is_none()
        })
    }

    /// Returns the samples since `cursor`. `published` is the exchange's total, which must be read first:
    /// a message's sample precedes its count.
    pub fn read(&self, cursor: Option<WatchCursor>, published: u64) -> Option<WatchPage> {
        let active = self.active.lock();
        let watch = active.as_ref()?;
        // After a pause, the cursor is that of an earlier watch, and the messages meanwhile were skipped.
        let accounted = cursor.map_or(published, |cursor| cursor.accounted);
        let own = cursor.filter(|cursor| cursor.watch == watch.id);
        let unread = own.map_or(0, |cursor| watch.taken.saturating_sub(cursor.next));
        let unread = unread.min(watch.samples.len() as u64);
        // A restart resets the total.
        let accounted = own.map_or(accounted.min(published), |_| {
            accounted.saturating_add(unread)
        });
        let first = watch.samples.len() - unread as usize;
        Some(WatchPage {
            samples: watch.samples.range(first..).cloned().collect(),
            skipped: published.saturating_sub(accounted),
            is_refused: false,
            cursor: WatchCursor {
                watch: watch.id,
                next: watch.taken,
                accounted: accounted.max(published),
            },
        })
    }
}

impl ActiveWatch {
    fn push(&mut self, sample: Sample) {
        self.bytes += sample.bytes();
        self.taken += 1;
        self.samples.push_back(sample);
        while self.bytes > BUFFER_BYTES_MAX
            && let Some(oldest) = self.samples.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_routing::{Publish, Route, Table};

    fn offer(watch: &Watch, messages: u32) {
        let message = RoutedMessage {
            table: &Table::new(),
            publish: Publish {
                vhost: "/",
                exchange: b"x",
                routing_keys: &[b"k"],
                mqtt_topic: None,
                properties: &[],
            },
            body: &[0; 100_000],
            route: &Route::default(),
            reaches: &|_| true,
            is_reply: false,
            sender: Default::default(),
            time_ms: 0,
        };
        (0..messages).for_each(|_| watch.offer(&message));
    }

    #[tokio::test(start_paused = true)]
    async fn watch_samples_at_its_rate_and_ends_without_polls() {
        let (watch, slots) = (Watch::default(), Arc::default());
        assert_eq!(watch.renew(("/", "x"), &slots, 1), Some(true));
        let (mut cursor, mut published) = (watch.read(None, 7).unwrap().cursor, 7);
        for (messages, sampled) in [(3, 3), (1000, 100), (1000, 50), (0, 0)] {
            offer(&watch, messages);
            published += u64::from(messages);
            let page = watch.read(Some(cursor), published).unwrap();
            assert_eq!(
                (page.samples.len(), page.skipped),
                (sampled, u64::from(messages) - sampled as u64)
            );
            cursor = page.cursor;
            tokio::time::advance(Duration::from_secs(1)).await;
            assert_eq!(watch.renew(("/", "x"), &slots, 2), Some(false));
        }
        assert_eq!(
            (watch.add_viewer("a"), watch.add_viewer("a")),
            (true, false)
        );
        let last_poll = Instant::now();
        watch.expire().await;
        assert_eq!(last_poll.elapsed(), LEASE);
        assert!(!watch.wants_sample() && slots.0.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn wide_route_is_sampled_less_often() {
        let (watch, slots) = (Watch::default(), Arc::default());
        let mut samples = 0;
        for _ in 0..20 {
            watch.renew(("/", "x"), &slots, 1);
            samples += (0..100).filter(|_| watch.charge(50_000)).count();
            assert!(!watch.wants_sample());
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(samples, 6);
    }

    #[test]
    fn watches_are_limited_per_vhost_and_node() {
        let slots = Arc::<WatchSlots>::default();
        let take =
            |vhost: usize| Vec::from_iter((0..20).filter_map(|_| slots.take(&vhost.to_string())));
        let taken = Vec::from_iter((0..5).map(take));
        assert_eq!(Vec::from_iter(taken.iter().map(Vec::len)), [8, 8, 8, 8, 0]);
    }
}

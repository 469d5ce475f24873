//! [`Ledger`]: the totals of the pools, and the memory alarm that follows from them.
//!
//! Cost: a change is two atomic additions and a few loads.

use crate::pools::{Kind, POOLS, low_mark};
use crate::{Amount, Owner, Pool};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};

/// RabbitMQ's watermark covers the whole process, so operators set a tiny one to block publishers.
const WATERMARK_MIN: u64 = 16 << 20;
/// Keeps sums of limits from overflowing.
const WATERMARK_MAX: u64 = 1 << 62;

/// The memory use of one node.
#[derive(Debug, Default)]
pub struct Ledger {
    used: [AtomicU64; POOLS.len()],
    totals: [AtomicU64; Kind::Fixed as usize + 1],
    available: AtomicU64,
    /// Locked while `available` or `watermark` changes.
    setting: Mutex<Option<Amount>>,
    watermark: AtomicU64,
    is_blocked_by_operator: AtomicBool,
    pub(crate) message_max: u64,
    /// Keeps concurrent reservations from counting on the same room.
    pub(crate) admission: Mutex<()>,
    alarm: AtomicU8,
    /// The value of [`Self::message_bytes`] at which the observer reviews the alarm again, or 0.
    review_at: AtomicU64,
    is_shared: AtomicBool,
    pub(crate) owners: Mutex<BTreeMap<Arc<str>, Arc<Owner>>>,
    observer: OnceLock<Weak<dyn Observer>>,
}

/// The state of the memory alarm.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryAlarm {
    /// Publishers are not blocked.
    Clear,
    /// The alarm would be clear without unread deliveries and partly received publishes.
    Buffers,
    /// Queued messages alone have raised the alarm.
    Queues,
}

/// Reacts to a ledger's changes, on the thread that makes them.
pub trait Observer: Send + Sync {
    /// Called for each change while memory is scarce.
    fn memory_is_scarce(&self);
    /// Must call [`Ledger::update_alarm`], under the lock that orders the reports of alarms.
    fn alarm_is_outdated(&self);
}

/// The state of one pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolUsage {
    /// The pool's name.
    pub name: String,
    /// See [`Ledger::used`].
    pub used_bytes: u64,
    /// See [`Ledger::limit`].
    pub limit_bytes: u64,
}

impl Ledger {
    /// Creates the ledger of a process that may use `available` bytes.
    pub fn new(available: u64, watermark: Amount, message_max: u64) -> Arc<Self> {
        let ledger = Self {
            setting: Mutex::new(Some(watermark)),
            message_max,
            ..Self::default()
        };
        ledger.set_available(available);
        for (pool, ..) in POOLS.iter().filter(|(.., kind)| *kind == Kind::Fixed) {
            ledger.record(*pool, 0, *ledger.bounds(*pool).end());
        }
        Arc::new(ledger)
    }

    /// Sets the observer, unless there is one.
    pub fn observe(&self, observer: Weak<dyn Observer>) {
        self.observer.get_or_init(|| observer);
    }

    /// Returns the memory of the machine or container.
    pub fn available(&self) -> u64 {
        self.available.load(SeqCst)
    }

    /// Adapts all limits to the memory that the process may now use.
    pub fn set_available(&self, bytes: u64) {
        self.configure(|_| self.available.store(bytes, SeqCst));
    }

    /// Returns whether several virtual hosts share the node, so that some may continue during an alarm.
    pub fn is_shared(&self) -> bool {
        self.is_shared.load(SeqCst)
    }

    /// Sets [`Self::is_shared`].
    pub fn set_shared(&self, is_shared: bool) {
        self.is_shared.store(is_shared, SeqCst);
    }

    /// Returns the watermark by which the pools are sized.
    pub fn watermark(&self) -> u64 {
        self.watermark.load(SeqCst)
    }

    /// Changes the watermark. One below 16 MiB only blocks publishers: its operator needs consumers at
    /// full speed, and the keys for the retries.
    pub fn set_watermark(&self, new: Amount) {
        self.configure(|setting| {
            let blocks = new.of(self.available()) < WATERMARK_MIN;
            self.is_blocked_by_operator.store(blocks, SeqCst);
            if !blocks {
                *setting = new;
            }
        });
    }

    fn configure(&self, change: impl FnOnce(&mut Amount)) {
        if let Some(setting) = &mut *self.setting.lock() {
            change(setting);
            let bytes = setting.of(self.available()).min(WATERMARK_MAX);
            self.watermark.store(bytes, SeqCst);
        }
        self.notify(true);
    }

    /// Charges the part of the process's size that no owner has charged. Only one task may call it.
    pub fn set_process_size(&self, bytes: u64) {
        let other = bytes.saturating_sub(self.variable_bytes() + self.total(Kind::Fixed));
        self.record(Pool::Other, self.used(Pool::Other), other);
    }

    /// Returns the sum of a pool's charges.
    pub fn used(&self, pool: Pool) -> u64 {
        self.used[pool as usize].load(SeqCst)
    }

    /// Returns whether a pool has reached its limit.
    pub fn is_full(&self, pool: Pool) -> bool {
        self.used(pool) >= self.limit(pool)
    }

    /// Returns the state of every pool.
    pub fn usage(&self) -> Vec<PoolUsage> {
        Vec::from_iter(POOLS.iter().map(|&(pool, name, _)| PoolUsage {
            name: name.to_owned(),
            used_bytes: self.used(pool),
            limit_bytes: self.limit(pool),
        }))
    }

    /// Returns the memory that counts towards the alarm.
    pub fn message_bytes(&self) -> u64 {
        self.total(Kind::Queued) + self.total(Kind::Buffered)
    }

    pub(crate) fn variable_bytes(&self) -> u64 {
        self.message_bytes() + self.total(Kind::Cache) + self.total(Kind::Limited)
    }

    pub(crate) fn total(&self, kind: Kind) -> u64 {
        self.totals[kind as usize].load(SeqCst)
    }

    /// Returns the value of [`Self::message_bytes`] that raises the alarm.
    pub fn alarm_threshold(&self) -> u64 {
        self.message_limit() * u64::from(!self.is_blocked_by_operator.load(SeqCst))
    }

    /// Raises or clears the alarm, and returns its new state.
    pub fn update_alarm(&self) -> MemoryAlarm {
        let due = self.due_alarm();
        self.alarm.store(due as u8, SeqCst);
        self.review_at.store(0, SeqCst);
        due
    }

    /// Makes the alarm outdated once messages have grown by `bytes`, unless it is updated earlier.
    pub fn review_alarm_after(&self, bytes: u64) {
        (self.review_at).store(self.message_bytes() + bytes.max(1), SeqCst);
    }

    fn is_alarm_outdated(&self) -> bool {
        let review_at = self.review_at.load(SeqCst);
        self.due_alarm() as u8 != self.alarm.load(SeqCst)
            || (review_at > 0 && self.message_bytes() >= review_at)
    }

    fn due_alarm(&self) -> MemoryAlarm {
        let (current, limit) = (self.alarm.load(SeqCst), self.alarm_threshold());
        let reaches = |bytes, alarm: MemoryAlarm| {
            bytes >= limit || (current >= alarm as u8 && bytes >= low_mark(limit))
        };
        if reaches(self.total(Kind::Queued), MemoryAlarm::Queues) {
            MemoryAlarm::Queues
        } else if reaches(self.message_bytes(), MemoryAlarm::Buffers) {
            MemoryAlarm::Buffers
        } else {
            MemoryAlarm::Clear
        }
    }

    pub(crate) fn record(&self, pool: Pool, before: u64, after: u64) {
        self.used[pool as usize].fetch_add(after.wrapping_sub(before), SeqCst);
        self.totals[pool.kind() as usize].fetch_add(after.wrapping_sub(before), SeqCst);
        self.notify(pool.kind() != Kind::Cache);
    }

    fn notify(&self, affects_alarm: bool) {
        let observer = || self.observer.get()?.upgrade();
        if let Some(observer) = self.is_scarce().then(observer).flatten() {
            observer.memory_is_scarce();
        }
        // Other threads change the totals meanwhile, so check again after each update.
        while affects_alarm
            && self.is_alarm_outdated()
            && let Some(observer) = observer()
        {
            observer.alarm_is_outdated();
        }
    }
}

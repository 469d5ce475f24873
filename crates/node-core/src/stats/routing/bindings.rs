//! The number of messages that each binding has matched on this node.
//!
//! Counters are indexed by a binding's slot in the routing table, and carry its serial number. A later
//! binding in the same slot thus starts at zero, and a deletion needs no work here.
//!
//! Cost: 16 bytes per binding, allocated for a page of slots when the first of them matches.

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use warren_routing::BindingId;

const PAGE_SLOTS: usize = 256;
/// [`Counter::recent`] is halved once in this time.
const HALF_LIFE_S: u64 = 4;
/// [`Counter::recent`] counts fractions of a message, so that halving keeps low rates.
const UNITS_PER_MESSAGE: u64 = 8;
/// A binding has no rate once it has matched nothing for this long.
const IDLE_S: u64 = 10;
/// A credit is for a deleted binding if the counter's serial number is at most this far ahead.
const SERIAL_LEAD_MAX: u32 = 1 << 24;
/// The widths of a counter's fields, which saturate. Time lasts for eight years.
const FIELD_BITS: [u32; 4] = [32, 42, 28, 26];

/// A binding's traffic on one node or on several.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Matches {
    /// The number of messages that the binding has matched.
    pub count: u64,
    /// The whole seconds since the last of them.
    pub idle_s: u64,
    /// The recent messages per second.
    pub rate: f32,
}

impl Matches {
    /// Adds the traffic of another node or binding.
    pub fn add(&mut self, more: Self) {
        self.count = self.count.saturating_add(more.count);
        self.idle_s = self.idle_s.min(more.idle_s);
        self.rate += more.rate;
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Counter {
    serial: u32,
    count: u64,
    /// The second of the last match, from [`BindingCounters::started`].
    last_s: u64,
    /// The decayed count as of `last_s`.
    recent: u64,
}

impl Counter {
    fn unpack(mut packed: u128) -> Self {
        let [serial, count, last_s, recent] = FIELD_BITS.map(|bits| {
            let field = packed as u64 & ((1 << bits) - 1);
            packed >>= bits;
            field
        });
        let serial = serial as u32;
        Self {
            serial,
            count,
            last_s,
            recent,
        }
    }

    fn pack(self) -> u128 {
        let fields = [self.serial.into(), self.count, self.last_s, self.recent];
        let fields = fields.into_iter().zip(FIELD_BITS).rev();
        fields.fold(0, |packed, (field, bits)| {
            packed << bits | u128::from(field.min((1 << bits) - 1))
        })
    }
}

fn decay(recent: u64, from_s: u64, to_s: u64) -> u64 {
    recent
        >> (to_s / HALF_LIFE_S)
            .saturating_sub(from_s / HALF_LIFE_S)
            .min(63)
}

#[derive(Debug)]
pub struct BindingCounters {
    /// Routes of earlier table versions have the ids of a table that was replaced.
    first_version: u64,
    started: Instant,
    /// A page is empty until one of its bindings matches.
    pages: Vec<Box<[u128]>>,
}

impl BindingCounters {
    pub(super) fn new(first_version: u64, started: Instant) -> Self {
        let pages = Vec::new();
        Self {
            first_version,
            started,
            pages,
        }
    }

    /// Adds a number of messages to each binding. The ids come from that version of the table.
    pub(super) fn credit(
        &mut self,
        version: u64,
        at: Instant,
        credits: impl Iterator<Item = (BindingId, u32)>,
    ) {
        if version < self.first_version {
            return;
        }
        let at_s = (at - self.started).as_secs();
        for (id, messages) in credits {
            let packed = self.slot_mut(id.slot as usize);
            let mut counter = Counter::unpack(*packed);
            if counter.serial != id.serial {
                if counter.count > 0 && counter.serial.wrapping_sub(id.serial) < SERIAL_LEAD_MAX {
                    continue;
                }
                counter = Counter {
                    serial: id.serial,
                    ..Counter::default()
                };
            }
            // An idle session's hits arrive after those of others.
            let last_s = counter.last_s.max(at_s);
            counter.recent = decay(counter.recent, counter.last_s, last_s)
                + decay(u64::from(messages) * UNITS_PER_MESSAGE, at_s, last_s);
            counter.count += u64::from(messages);
            counter.last_s = last_s;
            *packed = counter.pack();
        }
    }

    /// Returns a binding's traffic, or `None` if it has matched nothing.
    pub fn get(&self, id: BindingId, now: Instant) -> Option<Matches> {
        let slot = id.slot as usize;
        let counter = Counter::unpack(*self.pages.get(slot / PAGE_SLOTS)?.get(slot % PAGE_SLOTS)?);
        let elapsed = now - self.started;
        // The match may have been at the end of its second.
        let idle_s = elapsed.as_secs().saturating_sub(counter.last_s + 1);
        // All earlier half-lives together weigh as much as one.
        let window_s = HALF_LIFE_S as f64 + elapsed.as_secs_f64() % HALF_LIFE_S as f64;
        let recent = decay(counter.recent, counter.last_s, elapsed.as_secs());
        let rate = (recent as f64 / UNITS_PER_MESSAGE as f64 / window_s) as f32;
        (counter.serial == id.serial).then_some(Matches {
            count: counter.count,
            idle_s,
            rate: if idle_s < IDLE_S { rate } else { 0.0 },
        })
    }

    fn slot_mut(&mut self, slot: usize) -> &mut u128 {
        if self.pages.len() <= slot / PAGE_SLOTS {
            self.pages.resize_with(slot / PAGE_SLOTS + 1, Box::default);
        }
        let page = &mut self.pages[slot / PAGE_SLOTS];
        if page.is_empty() {
            *page = vec![0; PAGE_SLOTS].into();
        }
        &mut page[slot % PAGE_SLOTS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::iter::once;
    use std::time::Duration;

    const OLD: BindingId = BindingId {
        slot: 300,
        serial: u32::MAX,
    };
    const NEW: BindingId = BindingId {
        slot: 300,
        serial: 2,
    };

    #[test]
    fn later_binding_in_a_slot_inherits_nothing() {
        let now = Instant::now();
        let mut counters = BindingCounters::new(5, now);
        let count = |counters: &BindingCounters, id| counters.get(id, now).map(|found| found.count);
        counters.credit(5, now, once((OLD, 7)));
        assert_eq!(
            (count(&counters, OLD), count(&counters, NEW)),
            (Some(7), None)
        );
        counters.credit(6, now, once((NEW, 1)));
        counters.credit(5, now, once((OLD, 9)));
        counters.credit(4, now, once((NEW, 100)));
        assert_eq!(
            (count(&counters, OLD), count(&counters, NEW)),
            (None, Some(1))
        );
    }

    #[test]
    fn rate_follows_steady_traffic_and_ends_with_it() {
        for per_second in [1, 50, 800_000] {
            let start = Instant::now();
            let at = |seconds| start + Duration::from_secs(seconds);
            let mut counters = BindingCounters::new(0, start);
            for second in 0..50 {
                counters.credit(0, at(second), once((NEW, per_second)));
            }
            let rate = counters.get(NEW, at(50)).unwrap().rate;
            assert!((rate / per_second as f32 - 1.0).abs() < 0.05, "{rate}");
            counters.credit(0, at(3), once((NEW, per_second)));
            let (count, idle_s, rate) = (51 * u64::from(per_second), 3550, 0.0);
            assert_eq!(
                counters.get(NEW, at(3600)),
                Some(Matches {
                    count,
                    idle_s,
                    rate
                })
            );
        }
    }
}

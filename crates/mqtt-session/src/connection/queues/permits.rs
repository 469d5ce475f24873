//! The prefetch permits of a connection's shared subscriptions.
//!
//! All consumers of a connection share the client's window. A group's queue therefore asks for permits
//! before it delivers, and leaves its messages to other members while this one cannot send them.

use std::collections::{BTreeMap, VecDeque};
use warren_session_host::Host;

/// In all methods, `room` is the number of messages that the connection could send now.
#[derive(Debug, Default)]
pub(in crate::connection) struct Permits {
    /// The unused permits of each consumer.
    granted: BTreeMap<u32, u32>,
    granted_total: u32,
    /// The consumers whose queues have asked for permits, in that order.
    waiting: VecDeque<u32>,
}

impl Permits {
    /// Reserves up to `count` permits for a consumer, and returns their number.
    pub(in crate::connection) fn reserve(&mut self, consumer: u32, count: u32, room: u32) -> u32 {
        let reserved = count.min(room.saturating_sub(self.granted_total));
        *self.granted.entry(consumer).or_default() += reserved;
        self.granted_total += reserved;
        reserved
    }

    /// Takes back up to `count` permits that a consumer has used or returned.
    pub(in crate::connection) fn take_back(&mut self, consumer: u32, count: u32) {
        if let Some(granted) = self.granted.get_mut(&consumer) {
            let count = count.min(*granted);
            *granted -= count;
            self.granted_total -= count;
        }
    }

    pub(in crate::connection) fn record_request(&mut self, consumer: u32) {
        if !self.waiting.contains(&consumer) {
            self.waiting.push_back(consumer);
        }
    }

    /// Grants all free permits to the first waiting consumer. Its queue returns those that it cannot use.
    #[inline]
    pub(in crate::connection) fn grant(&mut self, room: u32, host: &mut impl Host) {
        if room > self.granted_total
            && let Some(consumer) = self.waiting.pop_front()
        {
            host.grant(consumer, self.reserve(consumer, u32::MAX, room));
        }
    }

    pub(super) fn remove(&mut self, consumer: u32) {
        self.granted_total -= self.granted.remove(&consumer).unwrap_or(0);
        self.waiting.retain(|waiting| *waiting != consumer);
    }
}

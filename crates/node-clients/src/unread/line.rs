//! Decides which connection gets the next reservation.
//!
//! Connections are served in order of arrival. Frozen clients look like any other until they have been
//! sent a message, and each then keeps its memory for 30 s, so a healthy client could wait for minutes
//! behind them. The top of the pool therefore forms three kinds of [`Bypass`] around the line.
//!
//! A worker asks for its next message while it is busy with the last. On a congested node, such a
//! *prefetch* only gets a bypass and raises no alarm, so workers do not fill the pool or close each other.
//!
//! Invariants: an empty bypass admits a message of any size, except that [`Bypass::Latest`] and
//! [`Bypass::Blocked`] exceed their sizes only one at a time. Bypasses never delay the oldest waiter.
//!
//! Cost: O(log waiters) per operation.

use super::{ALARM_DELAY, TICK};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::mpsc;
use tokio::time::Instant;
use warren_node_core::cluster::inbox::InboxMessage;

/// A part of the pool for clients that are likely to read.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bypass {
    /// For clients that have shown that they read, oldest request first.
    Readers,
    /// For the client that was last heard, such as a new consumer.
    Latest,
    /// For MQTT clients whose deliveries wait behind a page of retained messages, oldest request first.
    /// They may be frozen, so they must not hold the bypass of the readers.
    Blocked,
}

/// The state of the pool.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) used: u64,
    /// The part of `used` that belongs to this node's links.
    pub(super) of_links: u64,
    pub(super) limit: u64,
}

impl Usage {
    /// Returns the part of the pool for one connection's reservations, or for all links.
    pub(super) fn share(self) -> u64 {
        self.limit / 8
    }

    fn bypass_bytes(self) -> u64 {
        self.share() / 2
    }
}

/// The start of a wait, and the session's number.
pub(super) type Ticket = (Instant, u64);

pub(super) struct Waiter {
    pub(super) bytes: u64,
    pub(super) is_link: bool,
    pub(super) is_prefetch: bool,
    /// Whether it may use [`Bypass::Readers`].
    pub(super) is_reader: bool,
    /// Whether it may use [`Bypass::Blocked`].
    pub(super) is_blocked: bool,
    /// When the client last sent anything, if it may use [`Bypass::Latest`].
    pub(super) heard_at: Option<Instant>,
    pub(super) inbox: mpsc::UnboundedSender<InboxMessage>,
}

#[derive(Default)]
pub(super) struct Line {
    waiters: BTreeMap<Ticket, Waiter>,
    /// The waiters without the prefetches.
    idle: BTreeSet<Ticket>,
    readers: BTreeSet<Ticket>,
    blocked: BTreeSet<Ticket>,
    by_last_heard: BTreeSet<(Option<Instant>, Ticket)>,
    /// The bytes in use in each bypass.
    lent: [u64; 3],
    /// The last time that the pool had room for all requests.
    filled_at: Option<Instant>,
    pub(super) has_alarm: bool,
}

impl Line {
    /// Adds a waiter, or updates it.
    pub(super) fn join(&mut self, ticket: Ticket, waiter: Waiter) {
        self.leave(ticket);
        self.idle.extend((!waiter.is_prefetch).then_some(ticket));
        self.readers.extend(waiter.is_reader.then_some(ticket));
        self.blocked.extend(waiter.is_blocked.then_some(ticket));
        self.by_last_heard.insert((waiter.heard_at, ticket));
        self.waiters.insert(ticket, waiter);
    }

    pub(super) fn leave(&mut self, ticket: Ticket) {
        if let Some(waiter) = self.waiters.remove(&ticket) {
            self.by_last_heard.remove(&(waiter.heard_at, ticket));
        }
        self.readers.remove(&ticket);
        self.blocked.remove(&ticket);
        self.idle.remove(&ticket);
    }

    /// Returns the waiter that may reserve now, and the bypass if it needs one.
    pub(super) fn next(&self, usage: Usage) -> Option<(Ticket, Option<Bypass>)> {
        let used = usage.used.saturating_sub(self.lent.iter().sum());
        // The headroom keeps a frozen client in a bypass from raising the memory alarm.
        let fits = |bytes: u64| used + bytes + bytes.max(usage.share()) <= usage.limit;
        // No close frees the memory of links, so a client never waits for that alone.
        let has_only_links = usage.used <= usage.of_links + usage.share();
        if let Some(&oldest) = self.idle.first()
            && let Some(waiter) = self.waiters.get(&oldest)
            && (used <= usage.share() || fits(waiter.bytes) || (has_only_links && !waiter.is_link))
        {
            return Some((oldest, None));
        }
        // Clients that were last heard when the pool filled are like those that filled it.
        let latest = self
            .by_last_heard
            .last()
            .filter(|(heard_at, _)| *heard_at > self.filled_at.map(|at| at + TICK));
        let candidates = [
            (self.readers.first(), Bypass::Readers),
            (self.blocked.first(), Bypass::Blocked),
            (latest.map(|(_, ticket)| ticket), Bypass::Latest),
        ];
        candidates.into_iter().find_map(|(ticket, bypass)| {
            let ticket = *ticket?;
            self.has_room(bypass, self.waiters[&ticket].bytes, usage)
                .then_some((ticket, Some(bypass)))
        })
    }

    fn has_room(&self, bypass: Bypass, bytes: u64, usage: Usage) -> bool {
        let lent = |bypass| self.lent[bypass as usize];
        // Frozen clients can hold both of these, and two large messages would stay above the headroom.
        let lent_by_partner = match bypass {
            Bypass::Readers => 0,
            Bypass::Latest => lent(Bypass::Blocked),
            Bypass::Blocked => lent(Bypass::Latest),
        };
        lent(bypass) + bytes <= usage.bypass_bytes()
            || (lent(bypass) == 0 && lent_by_partner <= usage.bypass_bytes())
    }

    /// Removes the waiter that [`Self::next`] has returned.
    pub(super) fn admit(&mut self, ticket: Ticket, bypass: Option<Bypass>, now: Instant) {
        match bypass {
            Some(bypass) => self.lent[bypass as usize] += self.waiters[&ticket].bytes,
            None if self.idle.len() == 1 => self.filled_at = Some(now),
            None => {}
        }
        self.leave(ticket);
    }

    pub(super) fn repay(&mut self, bypass: Bypass, bytes: u64) {
        self.lent[bypass as usize] -= bytes;
    }

    /// Wakes the waiter that may reserve now. Returns whether there are any waiters.
    pub(super) fn wake_next(&mut self, usage: Usage) -> bool {
        if let Some((ticket, _)) = self.next(usage) {
            // A connection that has ended is about to leave the line.
            let _ = self.waiters[&ticket]
                .inbox
                .send(InboxMessage::AlarmsChanged);
        }
        if self.idle.is_empty() && std::mem::take(&mut self.has_alarm) {
            tracing::info!("delivery alarm cleared");
        }
        !self.waiters.is_empty()
    }

    /// Returns whether the delivery alarm is raised, and logs its start.
    pub(super) fn check_alarm(&mut self, usage: Usage, now: Instant) -> bool {
        let is_raised = self
            .idle
            .first()
            .is_some_and(|(since, _)| now >= *since + ALARM_DELAY)
            && !matches!(self.next(usage), Some((_, None)));
        if is_raised && !std::mem::replace(&mut self.has_alarm, true) {
            tracing::warn!(
                bytes = usage.used,
                limit = usage.limit,
                waiting_connections = self.waiters.len(),
                "delivery alarm raised: large messages wait for the memory of unread deliveries; lower the prefetch count of slow consumers, or raise the memory watermark"
            );
        }
        is_raised
    }
}

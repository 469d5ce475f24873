//! One connection's unread deliveries and reservations.
//!
//! Invariant: the charge falls only in [`UnreadAccount::set_unread`], so a message stays counted while
//! it passes from its reservation to the output.

use super::line::{Bypass, Line, Usage, Waiter};
use super::progress::ReadProgress;
use super::{ALARM_DELAY, STALL_TIMEOUT, TICK};
use crate::ConnectionHandles;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use tokio::sync::mpsc;
use tokio::time::Instant;
use warren_memory::{Charge, Owner, Pool, low_mark};
use warren_node_core::cluster::inbox::InboxMessage;
use warren_session_host::BufferedTotal;

/// This much of a link's unread deliveries counts as held by the link, and so raises no alarm.
const LINK_BYTES: u64 = 1 << 20;
/// The bytes that a connection writes from streams at a time while the node is congested.
const STREAM_PIECE_BYTES: usize = 16 << 10;
/// Stream entries up to this size never need a reservation.
const SMALL_ENTRY_BYTES: usize = 128 << 10;
/// While memory is ample, a reader's reservation has at least this size, so that one round trip brings
/// several large messages.
const READER_RESERVATION_BYTES: u32 = 8 << 20;

/// The purpose of a reservation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Recipient {
    Consumer(u32),
    /// The get, or the read of retained messages, with this request id.
    Get(u64),
    /// Any of the connection's stream readers.
    Streams,
}

/// The amount that a connection may write from streams in one iteration.
#[derive(Clone, Copy, Debug)]
pub struct StreamAllowance {
    /// No further entry is written once the new output has this size.
    pub bytes: usize,
    /// A larger entry must wait for a reservation.
    pub entry_bytes_max: usize,
    pub(crate) is_congested: bool,
}

/// The reason to close a connection that does not read.
#[derive(Debug, thiserror::Error)]
#[error(
    "the client has read nothing for {seconds} s, and its {bytes} bytes of unread deliveries cause the {alarm} alarm; lower its prefetch count, or read while it works"
)]
pub struct Stalled {
    seconds: u64,
    bytes: u64,
    alarm: &'static str,
}

pub struct UnreadAccount {
    handles: Arc<ConnectionHandles>,
    session: u64,
    inbox: mpsc::UnboundedSender<InboxMessage>,
    /// The unread and the reserved bytes.
    charge: Charge,
    /// Set for a link that is never closed, because that could lose its messages.
    link_charge: Option<Charge>,
    /// Whether that link empties a queue that refuses publishes, on which other links may be stalled.
    pub unblocks_links: bool,
    unread_bytes: u64,
    /// The part of the unread bytes that cannot be sent before a page of retained messages.
    blocked_bytes: u64,
    /// This account's part of the node's stalled bytes.
    stalled_bytes: u64,
    /// The direct replies in the inbox, which have charges of their own.
    pub(crate) reply_bytes: Arc<BufferedTotal>,
    requests: BTreeMap<Recipient, u32>,
    /// The keys of `requests`, oldest first. Only the first is in the node's line.
    order: VecDeque<Recipient>,
    waiting_since: Option<Instant>,
    /// The size and expiry of each reservation.
    reservations: BTreeMap<Recipient, (u32, Instant)>,
    /// The part of the charge that belongs to a bypass.
    loan: Option<(Bypass, u64)>,
    progress: ReadProgress,
    heard_at: Instant,
    check_at: Instant,
    /// Since when unread deliveries have been the cause of the memory alarm.
    memory_alarm_since: Option<Instant>,
}

impl UnreadAccount {
    pub fn new(
        handles: Arc<ConnectionHandles>,
        session: u64,
        inbox: mpsc::UnboundedSender<InboxMessage>,
    ) -> Self {
        let now = Instant::now();
        Self {
            charge: handles.alarms.memory.charge(Pool::Deliveries),
            handles,
            session,
            inbox,
            link_charge: None,
            unblocks_links: false,
            unread_bytes: 0,
            blocked_bytes: 0,
            stalled_bytes: 0,
            reply_bytes: Arc::default(),
            requests: BTreeMap::new(),
            order: VecDeque::new(),
            waiting_since: None,
            reservations: BTreeMap::new(),
            loan: None,
            progress: ReadProgress::new(now),
            heard_at: now,
            check_at: now,
            memory_alarm_since: None,
        }
    }

    /// Makes the unread deliveries count for a virtual host.
    pub(crate) fn assign(&mut self, owner: &Arc<Owner>) {
        self.charge.assign(owner);
    }

    /// Marks the connection as that of a link within this process.
    pub fn assign_to_link(&mut self) {
        // The next update charges these bytes to the share of links.
        self.set_charge(0);
        self.link_charge = Some(self.handles.alarms.memory.charge(Pool::Links));
    }

    /// Records the total that the socket has accepted, and when the client last sent anything.
    pub fn record_traffic(&mut self, now: Instant, sent_bytes: u64, heard_at: Instant) {
        self.progress.update(now, sent_bytes, self.unread_bytes > 0);
        self.heard_at = heard_at;
    }

    #[inline]
    pub fn record_settlement(&mut self) {
        self.progress.has_settled = true;
    }

    /// Records the deliveries that wait behind retained messages. Only further reservations free them, so
    /// they entitle the connection to a bypass, and do not delay the repayment of its loan.
    pub(crate) fn set_blocked(&mut self, bytes: u64) {
        self.blocked_bytes = bytes;
    }

    /// Records the bytes that wait for the client, and passes freed memory on.
    pub fn set_unread(&mut self, bytes: u64) {
        self.unread_bytes = bytes;
        if bytes == 0 {
            self.set_stalled(0);
        }
        let (before, mut total) = (self.charge.bytes(), bytes + self.reserved_bytes());
        if let Some(charge) = &mut self.link_charge {
            charge.set(bytes.min(LINK_BYTES));
            total -= charge.bytes();
        }
        self.set_charge(total);
        let owed = total.saturating_sub(self.blocked_bytes);
        if let Some((bypass, lent)) = self.loan.filter(|(_, lent)| owed < *lent) {
            self.loan = (owed > 0).then_some((bypass, owed));
            self.change_line(|_, line| line.repay(bypass, lent - owed));
        } else if total < before && self.handles.unread.has_waiters.load(SeqCst) {
            self.change_line(|_, _| ());
        }
    }

    pub(crate) fn is_congested(&self) -> bool {
        let Usage { used, limit, .. } = self.usage();
        used >= limit / 2
    }

    /// Requests a reservation in place of any earlier one. [`Self::reserve_next`] makes it.
    pub fn request(&mut self, recipient: Recipient, bytes: u32) {
        self.release(recipient);
        if self.requests.insert(recipient, bytes).is_none() {
            self.order.push_back(recipient);
        }
    }

    pub(crate) fn is_requested(&self, recipient: Recipient) -> bool {
        self.requests.contains_key(&recipient)
    }

    pub(crate) fn reservation(&self, recipient: Recipient) -> Option<u32> {
        self.reservations.get(&recipient).map(|(bytes, _)| *bytes)
    }

    /// Ends a reservation that was used or returned.
    pub fn release(&mut self, recipient: Recipient) {
        self.reservations.remove(&recipient);
    }

    /// Makes the oldest requested reservation, if it is this connection's turn. First discards those of
    /// recipients that no longer exist. `is_reading` is whether the client keeps up with its output.
    pub fn reserve_next(
        &mut self,
        is_reading: bool,
        exists: impl Fn(Recipient) -> bool,
        has_unsettled: impl FnOnce(Recipient) -> bool,
    ) -> Option<(Recipient, u32)> {
        self.reservations.retain(|recipient, _| exists(*recipient));
        while let Some(gone) = self.order.front().copied().filter(|first| !exists(*first)) {
            self.withdraw(gone);
        }
        let recipient = *self.order.front()?;
        let (bytes, usage, now) = (self.requests[&recipient], self.usage(), Instant::now());
        // While memory is ample, the next message may travel while the client reads the last.
        let share = usage.share();
        if self.reserved_bytes() > share || (!is_reading && usage.used > share) {
            self.leave_line();
            return None;
        }
        let is_generous = matches!(recipient, Recipient::Consumer(_))
            && self.link_charge.is_none()
            && !self.handles.alarms.memory.is_scarce()
            && usage.used + u64::from(READER_RESERVATION_BYTES) <= share / 2
            && self
                .progress
                .check_reader(self.waiting_since.unwrap_or(now), now);
        let bytes = match is_generous {
            true => bytes.max(READER_RESERVATION_BYTES),
            false => bytes,
        };
        let is_prefetch = self.is_congested() && has_unsettled(recipient);
        // Stalled links must not delay the messages that another link holds at its own expense.
        let held = self.unread_bytes + self.reserved_bytes() + u64::from(bytes);
        let is_free = self.link_charge.is_some() && held <= LINK_BYTES;
        if !is_free
            && !self.change_line(|account, line| {
                account.take_turn(line, bytes.into(), is_prefetch, now)
            })
        {
            return None;
        }
        self.withdraw(recipient);
        let timeout = match recipient {
            // The queue's leader may be gone, or only slow to read the message.
            Recipient::Consumer(_) | Recipient::Get(_) => STALL_TIMEOUT - 2 * ALARM_DELAY,
            // A stream reader checks its reservation when it writes, so an early expiry is safe.
            Recipient::Streams => ALARM_DELAY,
        };
        self.reservations.insert(recipient, (bytes, now + timeout));
        if recipient == Recipient::Streams {
            // The connection owns the receiver, so this cannot fail.
            let _ = self.inbox.send(InboxMessage::AlarmsChanged);
        }
        Some((recipient, bytes))
    }

    /// Joins the line, and charges `bytes` if this connection is next.
    fn take_turn(&mut self, line: &mut Line, bytes: u64, is_prefetch: bool, now: Instant) -> bool {
        let since = *self.waiting_since.get_or_insert(now);
        let (is_link, may_borrow) = (self.link_charge.is_some(), self.loan.is_none());
        let is_prefetch =
            is_prefetch && (is_link || !self.progress.check_awake(since, self.heard_at, now));
        // No close frees the memory of links, so they get only a part of the pool.
        let usage = self.usage();
        let exceeds_share = is_link && !self.unblocks_links && usage.of_links > usage.share();
        let is_prefetch = is_prefetch || exceeds_share;
        // Stalled links must leave a bypass to those who empty their destinations.
        let heard_at = self
            .unblocks_links
            .then_some(now)
            .or((!is_link).then_some(self.heard_at));
        let waiter = Waiter {
            bytes,
            is_link,
            is_prefetch,
            is_reader: may_borrow && (is_prefetch || self.progress.check_reader(since, now)),
            is_blocked: may_borrow && self.blocked_bytes > 0,
            heard_at: heard_at.filter(|_| may_borrow && !is_prefetch),
            inbox: self.inbox.clone(),
        };
        let ticket = (since, self.session);
        line.join(ticket, waiter);
        // Set before the usage is read, so that a concurrent release is either seen or wakes the line.
        self.handles.unread.has_waiters.store(true, SeqCst);
        let Some((_, bypass)) = line.next(self.usage()).filter(|(next, _)| *next == ticket) else {
            return false;
        };
        line.admit(ticket, bypass, now);
        self.loan = self.loan.or(bypass.map(|bypass| (bypass, bytes)));
        self.set_charge(self.charge.bytes() + bytes);
        true
    }

    fn withdraw(&mut self, recipient: Recipient) {
        if self.requests.remove(&recipient).is_none() {
            return;
        }
        if self.order.front() == Some(&recipient) {
            self.order.pop_front();
            self.leave_line();
            self.waiting_since = None;
        } else {
            self.order.retain(|other| *other != recipient);
        }
    }

    /// Returns the allowance for streams, which is `bytes` unless the node is
    /// congested. `is_behind` is whether earlier deliveries wait for the client.
    pub fn stream_allowance(&self, is_behind: bool, bytes: usize) -> StreamAllowance {
        let Usage { used, limit, .. } = self.usage();
        let free = (limit / 2).saturating_sub(used) as usize;
        let reserved = self.reservation(Recipient::Streams).unwrap_or(0) as usize;
        StreamAllowance {
            bytes: match (free, is_behind) {
                (0, true) => 0,
                (0, false) => STREAM_PIECE_BYTES,
                _ => bytes,
            },
            entry_bytes_max: free.max(reserved).max(SMALL_ENTRY_BYTES),
            is_congested: free == 0,
        }
    }

    /// Records the bytes that stream readers have just written, and the size of the largest entry
    /// that they have left for lack of a reservation.
    pub fn record_stream_turn(&mut self, written: usize, waiting: Option<usize>) {
        match waiting {
            Some(bytes) => self.request(Recipient::Streams, bytes as u32),
            None => self.withdraw(Recipient::Streams),
        }
        if written > SMALL_ENTRY_BYTES {
            self.release(Recipient::Streams);
        }
    }

    /// Returns when [`Self::check`] is due.
    pub fn deadline(&self) -> Option<Instant> {
        (self.charge.bytes() > 0 || !self.order.is_empty()).then_some(self.check_at)
    }

    /// Expires reservations, and fails if the connection must be closed.
    pub fn check(&mut self, now: Instant) -> Result<(), Stalled> {
        if now < self.check_at {
            return Ok(());
        }
        self.check_at = now + TICK;
        self.reservations.retain(|_, (_, expiry)| now < *expiry);
        self.set_unread(self.unread_bytes);
        let bytes = self.unread_bytes + self.reply_bytes.get();
        let stalled = now - self.progress.read_at;
        self.set_stalled(bytes * u64::from(stalled >= ALARM_DELAY && self.link_charge.is_none()));
        if let Some(alarm) = self.find_alarm(now)
            && stalled >= STALL_TIMEOUT
            && self.stalled_bytes > 0
            && self.is_main_holder()
        {
            return Err(Stalled {
                seconds: stalled.as_secs(),
                bytes,
                alarm,
            });
        }
        Ok(())
    }

    /// Returns whether stalled connections hold a quarter of the pool's bytes, and this one has about
    /// their average or more. The largest are thus closed first, which may spare the others.
    fn is_main_holder(&self) -> bool {
        let (count, total) = *self.handles.unread.stalled.lock();
        total >= self.usage().used / 4 && self.stalled_bytes * count >= total - total / 8
    }

    /// Returns the name of a lasting alarm that unread deliveries cause, if this connection has any.
    fn find_alarm(&mut self, now: Instant) -> Option<&'static str> {
        let earlier = self.memory_alarm_since.take();
        if self.unread_bytes == 0 {
            return None;
        }
        let (alarms, usage) = (&self.handles.alarms, self.usage());
        let threshold = alarms.memory.alarm_threshold();
        // The alarm would end without unread deliveries, which are more than its hysteresis.
        if alarms.low().memory
            && alarms.memory.message_bytes().saturating_sub(usage.used) < low_mark(threshold)
            && usage.used >= threshold - low_mark(threshold)
            && now >= *self.memory_alarm_since.insert(earlier.unwrap_or(now)) + ALARM_DELAY
        {
            return Some("memory");
        }
        self.handles
            .unread
            .line
            .lock()
            .check_alarm(usage, now)
            .then_some("delivery")
    }

    fn usage(&self) -> Usage {
        let (ledger, settings) = (self.charge.ledger(), self.handles.cluster.settings());
        Usage {
            used: ledger.used(Pool::Deliveries),
            of_links: self.handles.unread.link_bytes.load(SeqCst),
            limit: ledger
                .limit(Pool::Deliveries)
                .min(settings.unread_bytes_max),
        }
    }

    fn reserved_bytes(&self) -> u64 {
        self.reservations
            .values()
            .map(|(bytes, _)| u64::from(*bytes))
            .sum()
    }

    fn set_charge(&mut self, bytes: u64) {
        if self.link_charge.is_some() && bytes != self.charge.bytes() {
            let change = bytes.wrapping_sub(self.charge.bytes());
            self.handles.unread.link_bytes.fetch_add(change, SeqCst);
        }
        self.charge.set(bytes);
    }

    fn set_stalled(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.stalled_bytes, bytes);
        if bytes != before {
            let (count, total) = &mut *self.handles.unread.stalled.lock();
            *count = *count + u64::from(bytes > 0) - u64::from(before > 0);
            *total = *total + bytes - before;
        }
    }

    /// Leaves the line, but keeps the place for a return.
    fn leave_line(&mut self) {
        if let Some(since) = self.waiting_since {
            self.change_line(|account, line| line.leave((since, account.session)));
        }
    }

    /// Changes the line under its lock, and wakes the connection whose turn it then is.
    fn change_line<R>(&mut self, change: impl FnOnce(&mut Self, &mut Line) -> R) -> R {
        let handles = self.handles.clone();
        let mut line = handles.unread.line.lock();
        let result = change(self, &mut line);
        handles
            .unread
            .has_waiters
            .store(line.wake_next(self.usage()), SeqCst);
        result
    }
}

impl Drop for UnreadAccount {
    fn drop(&mut self) {
        self.leave_line();
        self.reservations.clear();
        self.set_unread(0);
    }
}

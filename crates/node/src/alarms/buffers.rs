//! The messages in the buffers of a node's connections: unread deliveries and partly received
//! publishes.
//!
//! They count towards the memory alarm. But an alarm blocks the publishes that would empty these
//! buffers: a partly received one cannot finish, and a client that forwards messages stops reading.
//! Three rules keep such an alarm rare and short:
//!
//! - Large publishes take turns once the partly received ones use a quarter of the watermark.
//! - The buffers of shovels and federation links count only beyond a limit for all of them.
//! - A connection that sustains the alarm by not reading is closed by its driver.

use super::Alarms;
use super::charge::round_down;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::SessionId;
use warren_queue::MemoryUse;

/// Publishes up to this size never wait for a turn.
const LARGE_BYTES: u64 = 1 << 20;
/// A turn ends when its publisher has sent nothing for this long.
const TURN_IDLE_MAX: Duration = Duration::from_millis(200);
const TURN_MAX: Duration = Duration::from_secs(5);
/// How long a publisher that has finished leaves the next turn to the waiting ones, which retry
/// every 10 ms.
const TURN_HANDOVER: Duration = Duration::from_millis(30);
/// The links' buffers that do not count, unless half of the watermark is more.
const LINK_BYTES_MIN: u64 = 256 << 20;

/// The totals of a node's connections.
#[derive(Debug, Default)]
pub(super) struct BufferTotals {
    /// The unread deliveries of clients other than links.
    unread: AtomicU64,
    unfinished: AtomicU64,
    /// Both kinds of buffer of all links, as they were last added to the node's memory.
    links: Mutex<MemoryUse>,
    turn: Mutex<Option<Turn>>,
}

/// The right to continue a large publish.
#[derive(Clone, Copy, Debug)]
struct Turn {
    session: SessionId,
    started: Instant,
    last_used: Instant,
    /// Whether another session has had to wait.
    is_awaited: bool,
    is_finished: bool,
}

impl Turn {
    /// Starts or continues the turn of `session`, unless it must wait for another session.
    fn take(turn: &mut Option<Self>, session: SessionId, now: Instant) -> bool {
        if let Some(turn) = turn.as_mut().filter(|t| now < t.last_used + TURN_IDLE_MAX) {
            match (turn.session == session, turn.is_finished) {
                (true, false) => {
                    turn.last_used = now;
                    return true;
                }
                (true, true) if turn.is_awaited && now < turn.last_used + TURN_HANDOVER => {
                    return false;
                }
                (false, false) if now < turn.started + TURN_MAX => {
                    turn.is_awaited = true;
                    return false;
                }
                (true, true) | (false, _) => {}
            }
        }
        *turn = Some(Self {
            session,
            started: now,
            last_used: now,
            is_awaited: false,
            is_finished: false,
        });
        true
    }
}

impl Alarms {
    /// Returns whether a session may buffer more of a publish whose body has `size` bytes.
    pub(crate) fn may_buffer_publish(&self, session: SessionId, size: u64) -> bool {
        size <= LARGE_BYTES
            || self.buffers.unfinished.load(Relaxed) < self.watermarks.memory_budget() / 4
            || Turn::take(&mut self.buffers.turn.lock(), session, Instant::now())
    }

    /// Ends a session's turn, if it has one, because a publish of `size` bytes is complete.
    #[inline]
    pub(crate) fn finish_publish(&self, session: SessionId, size: u64) {
        if size > LARGE_BYTES
            && let Some(turn) = &mut *self.buffers.turn.lock()
            && turn.session == session
        {
            (turn.is_finished, turn.last_used) = (true, Instant::now());
        }
    }

    fn account_links(&self, before: u64, after: u64) {
        let limit = LINK_BYTES_MIN.max(self.watermarks.memory_budget() / 2);
        let mut links = self.buffers.links.lock();
        let total = links.required + links.reclaimable + after - before;
        let memory = MemoryUse {
            required: total.saturating_sub(limit),
            reclaimable: total.min(limit),
        };
        self.account(std::mem::replace(&mut links, memory), memory);
    }
}

/// The messages in one connection's buffers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Buffered {
    pub(crate) unread: u64,
    pub(crate) unfinished: u64,
    /// Whether the client has introduced itself as a shovel or federation link of Warren. Any client
    /// can, which is why the exemption has a limit.
    pub(crate) is_link: bool,
}

impl Buffered {
    fn of_link(self) -> u64 {
        round_down(u64::from(self.is_link) * (self.unread + self.unfinished))
    }

    fn of_other_client(self) -> u64 {
        u64::from(!self.is_link) * (self.unread + self.unfinished)
    }
}

/// One connection's part of the [`BufferTotals`] and of the node's memory. Dropping it releases that
/// part.
pub(crate) struct BufferCharge {
    alarms: Arc<Alarms>,
    reported: Buffered,
}

impl BufferCharge {
    pub(crate) fn new(alarms: Arc<Alarms>) -> Self {
        Self {
            alarms,
            reported: Buffered::default(),
        }
    }

    #[inline]
    pub(crate) fn set(&mut self, after: Buffered) {
        let before = std::mem::replace(&mut self.reported, after);
        if before == after {
            return;
        }
        let totals = &self.alarms.buffers;
        let unread = |of: Buffered| u64::from(!of.is_link) * of.unread;
        adjust(&totals.unread, unread(before), unread(after));
        adjust(&totals.unfinished, before.unfinished, after.unfinished);
        if before.of_link() != after.of_link() {
            (self.alarms).account_links(before.of_link(), after.of_link());
        }
        if before.of_other_client() != after.of_other_client() {
            (self.alarms).account_memory(before.of_other_client(), after.of_other_client());
        }
    }

    /// Returns whether this connection's buffers count towards a memory alarm of this node that would
    /// clear if all clients read their deliveries.
    pub(crate) fn sustains_alarm(&self) -> bool {
        let totals = &self.alarms.buffers;
        let of_links = totals.links.lock().required;
        (!self.reported.is_link || of_links > 0)
            && (self.alarms.watermarks).would_clear_without(of_links + totals.unread.load(Relaxed))
    }
}

impl Drop for BufferCharge {
    fn drop(&mut self) {
        self.set(Buffered::default());
    }
}

fn adjust(total: &AtomicU64, before: u64, after: u64) {
    let (before, after) = (round_down(before), round_down(after));
    if before != after {
        total.fetch_add(after.wrapping_sub(before), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::watermarks;
    use crate::cluster::rpc::{WatermarkAmount, WatermarkUpdate};
    use warren_model::NodeId;

    const MIB: u64 = 1 << 20;

    fn session(number: u64) -> SessionId {
        SessionId {
            node: NodeId(1),
            incarnation: Default::default(),
            number,
        }
    }

    fn set_watermark(alarms: &Alarms, bytes: u64) {
        let (memory, disk_free) = (Some(WatermarkAmount::Bytes(bytes)), None);
        watermarks::set(alarms, WatermarkUpdate { memory, disk_free });
    }

    fn charge(alarms: &Arc<Alarms>, unread: u64, unfinished: u64, is_link: bool) -> BufferCharge {
        let mut charge = BufferCharge::new(alarms.clone());
        charge.set(Buffered {
            unread,
            unfinished,
            is_link,
        });
        charge
    }

    #[test]
    fn turn_passes_on_when_its_publisher_is_idle_slow_or_finished() {
        let (mut turn, start) = (None, Instant::now());
        assert!(Turn::take(&mut turn, session(1), start));
        let mut now = start + TURN_IDLE_MAX;
        assert!(Turn::take(&mut turn, session(2), now));
        let end = now + TURN_MAX;
        while now < end {
            assert!(Turn::take(&mut turn, session(2), now));
            assert!(!Turn::take(&mut turn, session(1), now));
            now += TURN_IDLE_MAX / 2;
        }
        assert!(Turn::take(&mut turn, session(1), now));
        assert!(!Turn::take(&mut turn, session(2), now));
        // A publisher that never pauses must not keep the turn from message to message.
        turn.as_mut().unwrap().is_finished = true;
        assert!(!Turn::take(&mut turn, session(1), now));
        assert!(Turn::take(&mut turn, session(2), now));
        turn.as_mut().unwrap().is_finished = true;
        assert!(Turn::take(&mut turn, session(2), now));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn buffers_of_links_count_beyond_their_limit() {
        let node = crate::testing::start().await;
        let alarms = &node.alarms;
        set_watermark(alarms, 64 * MIB);
        let link = charge(alarms, LINK_BYTES_MIN - MIB, MIB, true);
        assert!(!alarms.is_active());
        let other_link = charge(alarms, 64 * MIB, 0, true);
        assert!(alarms.is_active() && link.sustains_alarm());
        drop(other_link);
        assert!(!alarms.is_active() && !link.sustains_alarm());
        // Closing the link would not end an alarm of other clients.
        let consumer = charge(alarms, 64 * MIB, 0, false);
        assert!(consumer.sustains_alarm() && !link.sustains_alarm());
        // Nor would closing the consumer end one that has a further cause.
        let _publisher = charge(alarms, 0, 60 * MIB, false);
        assert!(alarms.is_active() && !consumer.sustains_alarm());
    }
}

//! [`HeartbeatSchedule`], with which periodic work shares the wake-ups and datagrams of the node
//! heartbeats.
//!
//! The heartbeat task announces its ticks, and each heartbeat that it is about to send. A task that
//! sleeps on the schedule wakes at such an announcement and needs no wake-up of its own. If it runs on
//! the control thread and sends to the same peer at once, QUIC puts both frames in one datagram.
//!
//! Checks that need a steady period, or run on other threads, are *aligned* instead: they wake at the
//! multiples of their periods, and so together.
//!
//! A node is *alone* while it is the only member, serves clients and has no link. No peer awaits its
//! heartbeats, so they tick only with the aligned checks, and a sleep may be extended to the next tick.
//! Every sleep has a deadline, so nothing depends on the announcements.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};
use warren_model::NodeId;

/// The times of a node's heartbeats. Its metadata group and its shard groups share one.
#[derive(Debug)]
pub struct HeartbeatSchedule {
    state: Mutex<ScheduleState>,
    origin: Instant,
    is_alone: AtomicBool,
    /// Wakes the heartbeat task when the node is no longer alone.
    pub(crate) resumed: Notify,
}

impl Default for HeartbeatSchedule {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            origin: Instant::now(),
            is_alone: AtomicBool::new(false),
            resumed: Notify::new(),
        }
    }
}

/// An event that recurs once per heartbeat interval.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum HeartbeatEvent {
    /// The heartbeat task ticks.
    Tick,
    /// A node heartbeat is sent to this peer.
    SendTo(NodeId),
}

#[derive(Debug, Default)]
struct ScheduleState {
    /// The time by which each event will recur.
    next_by: BTreeMap<HeartbeatEvent, Instant>,
    sleepers: Vec<Sleeper>,
}

#[derive(Debug)]
struct Sleeper {
    event: HeartbeatEvent,
    deadline: Instant,
    wake: oneshot::Sender<()>,
}

impl HeartbeatSchedule {
    /// The period of the most frequent aligned checks. The other periods are its multiples.
    pub const CHECK_INTERVAL: Duration = Duration::from_millis(250);

    /// Sleeps until the multiple of `period` that is nearest to one period from now. A loop of such
    /// sleeps keeps that period exactly.
    pub fn sleep_aligned(&self, period: Duration) -> Sleep {
        sleep_until(self.next_aligned(period))
    }

    pub(crate) fn next_aligned(&self, period: Duration) -> Instant {
        let latest = Instant::now() + period * 3 / 2;
        let excess = (latest - self.origin).as_nanos() % period.as_nanos().max(1);
        latest - Duration::from_nanos(u64::try_from(excess).unwrap_or(0))
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.is_alone.load(Ordering::Acquire)
    }

    /// Records whether the node is alone, and returns whether that has changed.
    pub(crate) fn set_alone(&self, is_alone: bool) -> bool {
        let was_alone = self.is_alone.swap(is_alone, Ordering::AcqRel);
        if was_alone && !is_alone {
            self.resumed.notify_one();
        }
        was_alone != is_alone
    }

    /// Sleeps until the last tick of the heartbeat task within `limit`, or for `limit`. A node that
    /// is alone sleeps at least until the next tick.
    pub async fn sleep_to_tick(&self, mut limit: Duration) {
        if self.is_alone() {
            let next_by = self
                .state
                .lock()
                .next_by
                .get(&HeartbeatEvent::Tick)
                .copied();
            let until_tick = next_by.map(|at| at.saturating_duration_since(Instant::now()));
            limit = limit.max(until_tick.unwrap_or_default());
        }
        self.sleep_to(HeartbeatEvent::Tick, limit).await;
    }

    /// Sleeps until the last node heartbeat to `peer` within `limit`, or for `limit`.
    pub(crate) async fn sleep_to_heartbeat(&self, peer: NodeId, limit: Duration) {
        self.sleep_to(HeartbeatEvent::SendTo(peer), limit).await;
    }

    /// Waits for the next node heartbeat to `peer`. Returns at once unless one is due within `limit`.
    pub(crate) async fn wait_for_heartbeat(&self, peer: NodeId, limit: Duration) {
        let event = HeartbeatEvent::SendTo(peer);
        let next_by = self.state.lock().next_by.get(&event).copied();
        let wait = next_by.and_then(|next_by| next_by.checked_duration_since(Instant::now()));
        if let Some(wait) = wait.filter(|wait| *wait <= limit) {
            self.sleep_to(event, wait).await;
        }
    }

    async fn sleep_to(&self, event: HeartbeatEvent, limit: Duration) {
        let (wake, woken) = oneshot::channel();
        let deadline = Instant::now() + limit;
        {
            let sleepers = &mut self.state.lock().sleepers;
            sleepers.retain(|sleeper| !sleeper.wake.is_closed());
            sleepers.push(Sleeper {
                event,
                deadline,
                wake,
            });
        }
        // The announcement and the deadline end the sleep alike.
        let _ = timeout_at(deadline, woken).await;
    }

    /// Announces `event`, which will recur within `gap_max`. Wakes the sleepers that could miss that
    /// next one.
    pub(crate) fn announce(&self, event: HeartbeatEvent, gap_max: Duration) {
        let now = Instant::now();
        let next_by = now + gap_max;
        let mut state = self.state.lock();
        state.next_by.retain(|_, next_by| *next_by >= now);
        state.next_by.insert(event, next_by);
        let is_due = |sleeper: &mut Sleeper| sleeper.event == event && sleeper.deadline <= next_by;
        for sleeper in state.sleepers.extract_if(.., is_due) {
            // The sleep may have been cancelled.
            let _ = sleeper.wake.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::sleep;

    use super::*;

    const PEER: NodeId = NodeId(2);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns a schedule with `count` heartbeats to `PEER`, 60 ms apart. The first was just sent.
    fn schedule(count: u32) -> Arc<HeartbeatSchedule> {
        let schedule = Arc::new(HeartbeatSchedule::default());
        let announcer = Arc::clone(&schedule);
        let announce = move || announcer.announce(HeartbeatEvent::SendTo(PEER), ms(70));
        announce();
        tokio::spawn(async move {
            for _ in 1..count {
                sleep(ms(60)).await;
                announce();
            }
        });
        schedule
    }

    async fn time(sleep: impl Future<Output = ()>) -> Duration {
        let began = Instant::now();
        sleep.await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn aligned_sleeps_end_at_multiples_of_their_period() {
        let (schedule, start) = (HeartbeatSchedule::default(), Instant::now());
        for (work, end) in [(0, 250), (30, 500), (120, 750), (240, 1250)] {
            sleep(ms(work)).await;
            schedule.sleep_aligned(ms(250)).await;
            assert_eq!(start.elapsed(), ms(end));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sleep_is_extended_to_the_tick_only_while_alone() {
        for (is_alone, expected) in [(false, 100), (true, 260)] {
            let schedule = HeartbeatSchedule::default();
            schedule.set_alone(is_alone);
            schedule.announce(HeartbeatEvent::Tick, ms(260));
            assert_eq!(time(schedule.sleep_to_tick(ms(100))).await, ms(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sleep_ends_with_the_last_heartbeat_within_its_limit() {
        let schedule = schedule(100);
        let slept = time(schedule.sleep_to_heartbeat(PEER, ms(300))).await;
        assert_eq!(slept, ms(240));
    }

    #[tokio::test(start_paused = true)]
    async fn sleep_ends_at_its_limit_without_such_a_heartbeat() {
        let schedule = schedule(8);
        assert_eq!(time(schedule.sleep_to_tick(ms(300))).await, ms(300));
        let slept = time(schedule.sleep_to_heartbeat(PEER, ms(300))).await;
        assert_eq!(slept, ms(300), "the heartbeats have ended");
    }

    #[tokio::test(start_paused = true)]
    async fn request_waits_only_for_a_heartbeat_that_is_due_within_the_limit() {
        let schedule = schedule(2);
        let wait = |peer, limit| time(schedule.wait_for_heartbeat(peer, ms(limit)));
        assert_eq!(wait(NodeId(3), 75).await, ms(0));
        assert_eq!(wait(PEER, 50).await, ms(0));
        assert_eq!(wait(PEER, 75).await, ms(60));
        assert_eq!(wait(PEER, 75).await, ms(70), "this heartbeat is not sent");
        assert_eq!(wait(PEER, 75).await, ms(0));
    }

    #[tokio::test(start_paused = true)]
    async fn ended_sleeps_do_not_accumulate() {
        let schedule = HeartbeatSchedule::default();
        for _ in 0..10 {
            schedule.sleep_to_tick(ms(1)).await;
        }
        assert_eq!(schedule.state.lock().sleepers.len(), 1);
    }
}

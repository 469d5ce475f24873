//! [`HeartbeatSchedule`], with which periodic work shares the wake-ups and datagrams of the node
//! heartbeats.
//!
//! The heartbeat task announces its ticks, and each heartbeat that it is about to send. A task that
//! sleeps on the schedule wakes at such an announcement and needs no wake-up of its own. If it runs on
//! the control thread and sends to the same peer at once, QUIC puts both frames in one datagram.
//!
//! No sleep outlasts its limit, so nothing depends on the announcements.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use warren_model::NodeId;

/// The times of a node's heartbeats. Its metadata group and its shard groups share one.
#[derive(Debug, Default)]
pub struct HeartbeatSchedule {
    state: Mutex<ScheduleState>,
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
    /// Sleeps until the last tick of the heartbeat task within `limit`, or for `limit`.
    pub async fn sleep_to_tick(&self, limit: Duration) {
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

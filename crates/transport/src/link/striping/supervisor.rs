//! The task that decides which thread links may carry a class's messages.
//!
//! It runs on the main runtime, so it also notices a stall of a local shard thread. It sleeps while
//! traffic is light.
//!
//! A thread link fails if a query times out, or if the peer waits for one of its messages and
//! receives no part of it for the link timeout.

use super::query::{ConnectionToken, Progress, Query, QueryState};
use super::rounded;
use super::sender::StripeSender;
use super::timeout::QueryTimeout;
use crate::TrafficClass;
use crate::link::{PeerConnection, thread_links};
use crate::transport::TransportState;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_memory::Pool;
use warren_model::ShardId;

/// The interval between examinations. A message is retained for about two of them.
const TICK: Duration = Duration::from_millis(10);
/// The time for which a thread link is left unused after a failure.
const HOLD_DOWN: Duration = Duration::from_secs(1);

/// Supervises the carriers of `sender` for as long as it is polled.
pub(super) async fn run(
    inner: &Arc<TransportState>,
    main: &Arc<PeerConnection>,
    sender: &StripeSender,
) {
    let Some(token) = main.stripe_receivers.token else {
        return;
    };
    let mut supervisor = Supervisor {
        inner,
        main,
        sender,
        token,
        timeout: QueryTimeout::new(inner.timing.stripe_query_min, Instant::now()),
    };
    let mut charge = inner.memory.charge(Pool::Buffers);
    let unused = |index| CarrierHealth::unused(index, Instant::now());
    let mut carriers: Vec<_> = (0..sender.carrier_count()).map(unused).collect();
    loop {
        if sender.is_idle() {
            sender.has_work.notified().await;
        }
        sleep(TICK).await;
        supervisor.examine(&mut carriers, Instant::now());
        charge.set(rounded(sender.retained_bytes()) as u64);
    }
}

struct Supervisor<'a> {
    inner: &'a Arc<TransportState>,
    main: &'a Arc<PeerConnection>,
    sender: &'a StripeSender,
    token: ConnectionToken,
    timeout: QueryTimeout,
}

struct CarrierHealth {
    index: usize,
    /// The thread link, from its first query until it fails.
    link: Option<Arc<PeerConnection>>,
    query: Option<Query>,
    /// The last reply, and the time at which a reply last differed from its predecessor.
    progress: Progress,
    progressed_at: Instant,
    held_down_until: Instant,
}

impl CarrierHealth {
    fn unused(index: usize, held_down_until: Instant) -> Self {
        Self {
            index,
            link: None,
            query: None,
            progress: Progress::default(),
            progressed_at: held_down_until,
            held_down_until,
        }
    }

    fn record_progress(&mut self, progress: Progress, now: Instant) {
        if std::mem::replace(&mut self.progress, progress) != progress {
            self.progressed_at = now;
        }
    }

    /// Returns for how long the peer has waited for this carrier's oldest message without receiving
    /// any of it. The message's age would also count a backlog, and the wait for other links.
    fn stalled_for(&self, (number, sent_at): (u64, Instant), now: Instant) -> Duration {
        if number != self.progress.next_number {
            return Duration::ZERO;
        }
        now.saturating_duration_since(sent_at.max(self.progressed_at))
    }
}

impl Supervisor<'_> {
    fn examine(&mut self, carriers: &mut [CarrierHealth], now: Instant) {
        let replies = carriers.iter_mut().filter_map(|c| self.take_reply(c, now));
        let next_number = replies.max().unwrap_or(0);
        let oldest_messages = self.sender.release(next_number);
        let was_heavy = self.sender.take_was_heavy();
        for (carrier, oldest) in carriers.iter_mut().zip(oldest_messages) {
            match oldest {
                // Queries have priority, so they may succeed while the messages make no progress.
                Some(oldest) if carrier.stalled_for(oldest, now) >= self.inner.idle_timeout => {
                    self.fail(carrier, now)
                }
                Some(_) => self.send_query(carrier, now),
                None if was_heavy && carrier.link.is_none() => self.try_link(carrier, now),
                None => {}
            }
        }
    }

    /// Checks a carrier's query. Returns the next message's number if the peer has replied.
    fn take_reply(&mut self, carrier: &mut CarrierHealth, now: Instant) -> Option<u64> {
        match carrier.query.as_mut()?.check(now, self.timeout.get(now)) {
            QueryState::Pending => None,
            QueryState::Answered { progress, delay } => {
                self.timeout.record_reply(delay, now);
                carrier.query = None;
                carrier.record_progress(progress, now);
                self.sender.enable(carrier.index, carrier.link.clone()?);
                Some(progress.next_number)
            }
            QueryState::Failed => {
                self.fail(carrier, now);
                None
            }
        }
    }

    /// Sends the first query on a carrier's thread link, or starts dialling that link.
    fn try_link(&self, carrier: &mut CarrierHealth, now: Instant) {
        if now < carrier.held_down_until {
            return;
        }
        // The first shards cover all threads of both nodes, and replication may have their links.
        let shard = ShardId(carrier.index as u16);
        // Frames from an earlier failure must not pile up in the send queues.
        let classes = [self.sender.class, TrafficClass::Control];
        let is_drained =
            |link: &Arc<PeerConnection>| classes.iter().all(|c| link.queued_bytes(*c) == 0);
        // Requests share the connection of their responses, which then carry QUIC's acknowledgements.
        carrier.link = thread_links::accepted_for_shard(self.inner, self.main, shard)
            .filter(|_| self.sender.class == TrafficClass::Publish)
            .or_else(|| thread_links::for_shard(self.inner, self.main, shard))
            .filter(is_drained);
        self.send_query(carrier, now);
    }

    fn send_query(&self, carrier: &mut CarrierHealth, now: Instant) {
        let (Some(link), None) = (&carrier.link, &carrier.query) else {
            return;
        };
        carrier.query = Query::send(link, self.token, self.sender.class);
        if carrier.query.is_none() {
            self.fail(carrier, now);
        }
    }

    fn fail(&self, carrier: &mut CarrierHealth, now: Instant) {
        tracing::debug!(
            peer = self.main.hello.name,
            class = self.sender.class.name(),
            index = carrier.index,
            "thread link is not responding; its messages take other links"
        );
        self.sender.disable(carrier.index, self.main);
        *carrier = CarrierHealth::unused(carrier.index, now + HOLD_DOWN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn carrier_is_stalled_only_while_its_message_is_awaited_and_nothing_arrives() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut carrier = CarrierHealth::unused(0, start);
        // The peer's reply at a time, and the stall of message 5, which was sent at the start.
        for (now, (next_number, received_bytes), stalled) in [
            (1, (4, 100), 0),
            (3, (4, 100), 0),
            (4, (5, 100), 0),
            (6, (5, 100), 2),
            (7, (5, 200), 0),
            (8, (5, 200), 1),
        ] {
            let progress = Progress {
                next_number,
                received_bytes,
            };
            carrier.record_progress(progress, at(now));
            let stalled_for = carrier.stalled_for((5, start), at(now));
            assert_eq!(stalled_for, Duration::from_secs(stalled), "at {now} s");
        }
        // The idle time before a message was sent does not count.
        assert_eq!(carrier.stalled_for((5, at(20)), at(20)), Duration::ZERO);
    }
}

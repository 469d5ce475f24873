//! The responses to unsettled dispositions (`rcv-settle-mode` second), which wait for their
//! settlements to commit.
//!
//! A response repeats the client's outcome, except for the deliveries that their queues have taken
//! back. A queue's notice of that may cross the settlement, so responses are completed last.
//!
//! No response follows the `detach` of its link. The client's `detach` waits for the responses, and
//! the broker's own removes the link's deliveries from them.

use super::barrier::Barrier;
use super::is_held;
use std::collections::BTreeSet;
use warren_amqp10::{DeliveryState, Disposition, Frame, FrameBody, Performative, Role};
use warren_session_host::{LOST_POSITION, Unacked};

/// The memory of a session's waiting responses at which input pauses.
const BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct SettledResponses {
    waiting: Barrier<Response>,
    /// The memory of the responses that wait for the next request.
    next_bytes: usize,
}

#[derive(Debug)]
struct Response {
    /// The encoded disposition that applies if no delivery is lost.
    frame: Box<[u8]>,
    deliveries: Vec<Unacked>,
    /// Whether the range may include a detached link's deliveries, so that only `deliveries` are answered.
    spans_detached: bool,
    /// The handles of the ending links whose last response this is.
    ending_links: Vec<u32>,
    /// The consumers and positions of the deliveries that were lost after their settlement.
    crossed: Vec<(u32, u64)>,
}

impl SettledResponses {
    pub(super) fn push(
        &mut self,
        request: &Disposition<'_>,
        mut deliveries: Vec<Unacked>,
        spans_detached: bool,
    ) {
        deliveries.shrink_to_fit();
        let response = Disposition {
            role: Role::Sender,
            settled: true,
            ..*request
        };
        let mut frame = Vec::new();
        response.encode(0, &mut frame);
        self.next_bytes += size_of::<Response>() + frame.len() + size_of_val(&deliveries[..]);
        self.waiting.next.push(Response {
            frame: frame.into(),
            deliveries,
            spans_detached,
            ending_links: Vec::new(),
            crossed: Vec::new(),
        });
    }

    pub(super) fn is_full(&self) -> bool {
        self.next_bytes >= BYTES_MAX
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_idle()
    }

    /// See [`Barrier::start`].
    #[inline]
    pub(super) fn start(&mut self, next_id: impl FnOnce() -> u64) -> Option<u64> {
        self.waiting.start(next_id).inspect(|_| self.next_bytes = 0)
    }

    /// Records that a queue has taken back the messages at the sorted `positions`.
    pub(super) fn mark_lost(&mut self, consumer: u32, positions: &[u64]) {
        for response in self.waiting.iter_mut() {
            for delivery in &mut response.deliveries {
                if delivery.consumer == consumer
                    && positions.binary_search(&delivery.position).is_ok()
                {
                    response.crossed.push((consumer, delivery.position));
                    delivery.position = LOST_POSITION;
                }
            }
        }
    }

    /// Records that queues have ignored the settlements with these consumers and positions.
    pub(super) fn mark_ignored(&mut self, ignored: &mut BTreeSet<(u32, u64)>) {
        for response in self.waiting.iter_mut() {
            // A known loss explains the report, which must not affect the message's next delivery.
            response.crossed.retain(|known| !ignored.remove(known));
            for delivery in &mut response.deliveries {
                if ignored.contains(&(delivery.consumer, delivery.position)) {
                    delivery.position = LOST_POSITION;
                }
            }
        }
    }

    /// Removes a consumer's deliveries from the responses.
    pub(super) fn forget(&mut self, consumer: u32) {
        for response in self.responses_to(consumer) {
            response.deliveries.retain(|d| d.consumer != consumer);
            response.spans_detached = true;
        }
    }

    /// Makes [`Self::complete`] return `handle` after the consumer's last response. Returns false if
    /// there is none.
    pub(super) fn delay_end(&mut self, consumer: u32, handle: u32) -> bool {
        let Some(last) = self.responses_to(consumer).last() else {
            return false;
        };
        last.ending_links.push(handle);
        true
    }

    fn responses_to(&mut self, consumer: u32) -> impl Iterator<Item = &mut Response> {
        let all = self.waiting.iter_mut();
        all.filter(move |response| response.deliveries.iter().any(|d| d.consumer == consumer))
    }

    /// Passes the dispositions that have waited for request `id` to `write`. Returns the handles of the
    /// links that have waited for them.
    pub(super) fn complete(&mut self, id: u64, mut write: impl FnMut(Disposition<'_>)) -> Vec<u32> {
        let mut ending_links = Vec::new();
        for response in self.waiting.complete(id) {
            if let Ok(Some((frame, _))) = Frame::decode(&response.frame, u32::MAX)
                && let FrameBody::Amqp(Performative::Disposition(whole)) = frame.body
            {
                response.write(whole, &mut write);
            }
            ending_links.extend(response.ending_links);
        }
        ending_links
    }
}

impl Response {
    fn write(&self, whole: Disposition<'_>, write: &mut impl FnMut(Disposition<'_>)) {
        if !self.spans_detached {
            return split(whole, &self.deliveries, write);
        }
        for run in self.deliveries.chunk_by(|a, b| a.tag + 1 == b.tag) {
            let (first, last) = (run[0].tag as u32, run.last().map(|d| d.tag as u32));
            split(
                Disposition {
                    first,
                    last,
                    ..whole
                },
                run,
                write,
            );
        }
    }
}

/// Writes `whole` in parts, with the outcome `released` for those of its `deliveries` that are lost.
fn split(whole: Disposition<'_>, deliveries: &[Unacked], write: &mut impl FnMut(Disposition<'_>)) {
    let lost = deliveries.iter().filter(|d| !is_held(d.position));
    let lost = Vec::from_iter(lost.map(|d| d.tag as u32));
    let mut rest = whole;
    for run in lost.chunk_by(|&a, &b| a.wrapping_add(1) == b) {
        let (first, end) = (run[0], run[run.len() - 1]);
        if first != rest.first {
            let last = Some(first.wrapping_sub(1));
            write(Disposition { last, ..rest });
        }
        write(Disposition {
            first,
            last: Some(end),
            state: Some(DeliveryState::Released),
            ..rest
        });
        rest.first = end.wrapping_add(1);
    }
    if lost.last() != Some(&whole.last.unwrap_or(whole.first)) {
        write(rest);
    }
}

//! The responses to unsettled dispositions (`rcv-settle-mode` second), which wait for their
//! settlements to commit.
//!
//! A response repeats the client's outcome, except for the deliveries that their queues have taken
//! back. A queue's notice of that may cross the settlement, so responses are completed last.

use super::barrier::Barrier;
use super::is_held;
use std::collections::BTreeSet;
use warren_amqp10::{DeliveryState, Disposition, Frame, FrameBody, Performative, Role};
use warren_host::{LOST_POSITION, Unacked};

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
    deliveries: Box<[Unacked]>,
    /// The consumers and positions of the deliveries that were lost after their settlement.
    crossed: Vec<(u32, u64)>,
}

impl SettledResponses {
    pub(super) fn push(&mut self, request: &Disposition<'_>, deliveries: Vec<Unacked>) {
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
            deliveries: deliveries.into(),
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

    /// Passes the dispositions that have waited for request `id` to `write`.
    pub(super) fn complete(&mut self, id: u64, mut write: impl FnMut(Disposition<'_>)) {
        for response in self.waiting.complete(id) {
            if let Ok(Some((frame, _))) = Frame::decode(&response.frame, u32::MAX)
                && let FrameBody::Amqp(Performative::Disposition(whole)) = frame.body
            {
                let lost = response.deliveries.iter().filter(|d| !is_held(d.position));
                split(
                    whole,
                    &Vec::from_iter(lost.map(|d| d.tag as u32)),
                    &mut write,
                );
            }
        }
    }
}

/// Writes `whole` in parts, with the outcome `released` for the `lost` delivery ids.
fn split(whole: Disposition<'_>, lost: &[u32], write: &mut impl FnMut(Disposition<'_>)) {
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

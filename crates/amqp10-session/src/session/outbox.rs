//! A session's deliveries: splits them into frames, queues them while the client's window is closed,
//! and keeps the unsettled ones.
//!
//! A delivery gets its id with its first frame, so that ids have no gaps when a link ends with
//! waiting deliveries. Internally, ids are *tags* of 64 bits that never wrap.
//!
//! A queue's byte credit is returned only for written deliveries, which bounds the waiting ones.

use super::{Session, SessionCore};
use crate::connection::ConnectionCore;
use crate::limits::MESSAGE_OVERHEAD;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use warren_amqp10::{DeliveryState, Disposition, Role, Transfer};
use warren_session_host::{BufferedBytes, Host, LOST_POSITION, UnackedTags, shrink_if_sparse};

/// The position of a lost delivery that the client must settle before its link continues.
pub(crate) const TIMED_OUT_POSITION: u64 = LOST_POSITION - 1;
/// The tag of delivery id 0. It leaves room for a whole cycle of earlier ids.
const FIRST_TAG: u64 = 1 << 32;

/// Returns whether the queue still attributes the delivery with this position to its consumer.
pub(crate) fn is_held(position: u64) -> bool {
    position < TIMED_OUT_POSITION
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    pub(super) unsettled: UnackedTags,
    /// Invariant: empty while the client's window is open.
    waiting: VecDeque<WaitingDelivery>,
    /// The number of deliveries that have got an id.
    started: u64,
    /// Lower tags may belong to a link that ended with unsettled deliveries.
    pub(super) forgotten_below: u64,
}

/// A delivery without its payload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outbound {
    pub(crate) handle: u32,
    pub(crate) is_settled: bool,
    /// `None` for a direct reply or a management response.
    pub(crate) custody: Option<Custody>,
}

/// The session's duties to the queue of a delivery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Custody {
    pub(crate) consumer: u32,
    pub(crate) position: u64,
    pub(crate) since_ms: u64,
    pub(crate) record_len: usize,
    pub(crate) credit_batch: u32,
    /// Whether the client's disposition settles the message. Otherwise its last frame does.
    pub(crate) awaits_disposition: bool,
}

#[derive(Debug)]
struct WaitingDelivery {
    delivery: Outbound,
    /// Set once the first frame is written.
    id: Option<u32>,
    payload: Vec<u8>,
    written: usize,
    _bytes: BufferedBytes,
}

impl WaitingDelivery {
    /// Returns whether [`Outbox::unsettled`] has the delivery, and with it the valid position.
    fn is_listed(&self) -> bool {
        self.id.is_some() && self.delivery.custody.is_some_and(|c| c.awaits_disposition)
    }
}

/// A message that its queue attributes to one of the session's consumers.
pub(crate) struct HeldMessage {
    pub(crate) consumer: u32,
    pub(crate) position: u64,
    pub(crate) since_ms: u64,
    /// The id of the next delivery, if this one has none yet.
    pub(crate) delivery_id: u32,
}

impl Outbox {
    /// Returns the tags of the most recent deliveries with the ids `first` to `last`, which may wrap.
    /// Returns `None` if `last` precedes `first`.
    pub(super) fn tags(&self, first: u32, last: u32) -> Option<RangeInclusive<u64>> {
        let (newest, span) = (FIRST_TAG + self.started - 1, last.wrapping_sub(first));
        let start = newest - u64::from((newest as u32).wrapping_sub(first));
        (first <= last || span.cast_signed() > 0).then(|| start..=start + u64::from(span))
    }

    fn unlisted_positions(&mut self, consumer: u32) -> impl Iterator<Item = &mut u64> {
        let unlisted = self.waiting.iter_mut().filter(|w| !w.is_listed());
        unlisted
            .filter_map(|waiting| waiting.delivery.custody.as_mut())
            .filter(move |custody| custody.consumer == consumer)
            .map(|custody| &mut custody.position)
    }
}

impl Session {
    /// Writes waiting deliveries while the client's window is open.
    pub(super) fn send_waiting(&mut self, connection: &mut ConnectionCore, host: &mut impl Host) {
        let core = &mut self.core;
        while let Some(mut waiting) = core.outbox.waiting.pop_front() {
            let (delivery, mut rest) = (waiting.delivery, [&waiting.payload[waiting.written..]]);
            let link = self
                .links
                .get_mut(&delivery.handle)
                .and_then(|link| link.outgoing());
            let before = connection.out.len();
            let is_complete = core.write_frames(&delivery, &mut waiting.id, &mut rest, connection);
            // Unlike deliveries, unread responses are bounded only because they stop the input.
            if link.as_ref().is_some_and(|link| !link.is_management()) {
                connection.delivery_bytes += connection.out.len() - before;
            }
            if !is_complete {
                waiting.written = waiting.payload.len() - rest[0].len();
                core.outbox.waiting.push_front(waiting);
                break;
            }
            if let Some(link) = link {
                link.finish_waiting(delivery.custody, core, connection, host);
            }
        }
        shrink_if_sparse(&mut core.outbox.waiting);
    }
}

impl SessionCore {
    /// Returns whether the next delivery would start without waiting.
    pub(crate) fn can_send(&self) -> bool {
        self.windows.remote_incoming > 0
    }

    pub(crate) fn unsettled_count(&self) -> usize {
        self.outbox.unsettled.len()
    }

    /// Writes a delivery whose payload consists of `parts`. Returns false if some of it must wait.
    #[inline]
    pub(crate) fn send(
        &mut self,
        delivery: Outbound,
        parts: &mut [&[u8]],
        connection: &mut ConnectionCore,
    ) -> bool {
        let mut id = None;
        if self.write_frames(&delivery, &mut id, parts, connection) {
            return true;
        }
        let total = match delivery.custody {
            Some(_) => &connection.buffered.deliveries,
            None => &connection.buffered.responses,
        };
        let payload = parts.concat();
        self.outbox.waiting.push_back(WaitingDelivery {
            delivery,
            id,
            _bytes: total.charge(payload.len() + MESSAGE_OVERHEAD),
            payload,
            written: 0,
        });
        false
    }

    /// Moves bytes from `parts` into as many frames as the window allows. Returns whether the last
    /// frame was written.
    #[inline]
    fn write_frames(
        &mut self,
        delivery: &Outbound,
        id: &mut Option<u32>,
        parts: &mut [&[u8]],
        connection: &mut ConnectionCore,
    ) -> bool {
        let (out, frame_max) = (&mut connection.out, connection.frame_max);
        let mut left: usize = parts.iter().map(|part| part.len()).sum();
        while self.can_send() {
            let is_first = id.is_none();
            let delivery_id = *id.get_or_insert_with(|| self.start_delivery(delivery));
            let transfer = Transfer {
                handle: delivery.handle,
                delivery_id: Some(delivery_id),
                delivery_tag: Some(&delivery_id.to_be_bytes()),
                message_format: Some(0),
                settled: Some(delivery.is_settled),
                ..Transfer::default()
            };
            let len = transfer.encode_head(self.channel, left, frame_max, out);
            move_front(parts, len, out);
            self.windows.count_outgoing_frame();
            let has_timed_out =
                |c: Custody| c.awaits_disposition && c.position == TIMED_OUT_POSITION;
            if is_first && delivery.custody.is_some_and(has_timed_out) {
                timeout_notice(delivery_id, delivery_id).encode(self.channel, out);
            }
            left -= len;
            if left == 0 {
                return true;
            }
        }
        false
    }

    /// Assigns the next delivery id.
    #[inline]
    fn start_delivery(&mut self, delivery: &Outbound) -> u32 {
        let tag = FIRST_TAG + self.outbox.started;
        self.outbox.started += 1;
        if let Some(c) = delivery.custody.filter(|c| c.awaits_disposition) {
            self.outbox
                .unsettled
                .push(tag, c.consumer, c.position, c.since_ms);
        }
        tag as u32
    }

    /// Iterates the messages that the session holds, oldest first.
    pub(crate) fn held(&self) -> impl Iterator<Item = HeldMessage> {
        let written = self.outbox.unsettled.iter().map(|unacked| HeldMessage {
            consumer: unacked.consumer,
            position: unacked.position,
            since_ms: unacked.since_ms,
            delivery_id: unacked.tag as u32,
        });
        let unlisted = self.outbox.waiting.iter().filter(|w| !w.is_listed());
        let waiting = unlisted
            .filter_map(|w| w.delivery.custody)
            .map(|custody| HeldMessage {
                consumer: custody.consumer,
                position: custody.position,
                since_ms: custody.since_ms,
                delivery_id: self.outbox.started as u32,
            });
        written.chain(waiting).filter(|held| is_held(held.position))
    }

    pub(crate) fn mark_lost(&mut self, consumer: u32, positions: &[u64]) {
        let mut lost = positions.to_vec();
        lost.sort_unstable();
        self.settled_responses.mark_lost(consumer, &lost);
        self.outbox.unsettled.mark_lost(consumer, &lost);
        for position in self.outbox.unlisted_positions(consumer) {
            if lost.binary_search(position).is_ok() {
                *position = LOST_POSITION;
            }
        }
    }

    /// Marks a consumer's lost deliveries as timed out, and notifies the client. Returns their number.
    pub(crate) fn time_out_lost(
        &mut self,
        consumer: u32,
        connection: &mut ConnectionCore,
    ) -> usize {
        let mut ids = Vec::new();
        for unacked in self.outbox.unsettled.iter_mut() {
            if unacked.consumer == consumer && unacked.position == LOST_POSITION {
                unacked.position = TIMED_OUT_POSITION;
                ids.push(unacked.tag as u32);
            }
        }
        for run in ids.chunk_by(|&a, &b| a.checked_add(1) == Some(b)) {
            timeout_notice(run[0], run[run.len() - 1]).encode(self.channel, &mut connection.out);
        }
        let mut count = ids.len();
        for position in self.outbox.unlisted_positions(consumer) {
            if *position == LOST_POSITION {
                *position = TIMED_OUT_POSITION;
                count += 1;
            }
        }
        count
    }

    /// Drops the waiting and the unsettled deliveries of a link that has ended.
    pub(crate) fn forget_deliveries(&mut self, handle: u32, consumer: Option<u32>) {
        self.outbox.waiting.retain(|w| w.delivery.handle != handle);
        shrink_if_sparse(&mut self.outbox.waiting);
        if let Some(consumer) = consumer {
            self.outbox.unsettled.remove_consumer(consumer);
            self.outbox.forgotten_below = FIRST_TAG + self.outbox.started;
        }
    }
}

/// Moves the first `len` bytes of `parts` to `out`.
#[inline]
fn move_front(parts: &mut [&[u8]], mut len: usize, out: &mut Vec<u8>) {
    for part in parts {
        let (front, rest) = part.split_at(len.min(part.len()));
        out.extend_from_slice(front);
        len -= front.len();
        *part = rest;
    }
}

fn timeout_notice(first: u32, last: u32) -> Disposition<'static> {
    Disposition {
        role: Role::Sender,
        first,
        last: (last != first).then_some(last),
        settled: false,
        state: Some(DeliveryState::Released),
        batchable: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delivery_ids_map_to_tags_across_the_wrap() {
        let outbox = Outbox {
            started: (1 << 32) + 3,
            ..Outbox::default()
        };
        let zero = 2 * FIRST_TAG;
        assert_eq!(outbox.tags(u32::MAX - 1, 1), Some(zero - 2..=zero + 1));
        assert_eq!(outbox.tags(2, 2), Some(zero + 2..=zero + 2));
        assert_eq!(outbox.tags(2, 1), None);
    }
}

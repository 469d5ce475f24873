//! The deliveries at QoS 1 and 2 that the client has not finished.
//!
//! The packet identifier of a message from the session's own queue follows from its position there,
//! so a redelivery keeps it on any node. Retained and shared messages use the remaining identifiers.
//!
//! A QoS 2 message stays in its queue until PUBCOMP. If the queue delivers it again after PUBREC, its
//! stored [packet identifier](super::packet_ids) shows that the client has it.

use super::{Connection, channel};
use crate::codec::{Output, kind};
use crate::failure::reason;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::mqtt::Qos;
use warren_model::{SessionId, Settlement};
use warren_session_host::{Host, HostRequest, LOST_POSITION, queue_position};

/// The identifiers up to this one follow from positions.
const POSITION_IDS: u16 = 60_000;
const SPARE_IDS: u16 = u16::MAX - POSITION_IDS;

/// A delivery that its queue waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Unsettled {
    pub(super) consumer: u32,
    /// The position with which the host settles it, or [`LOST_POSITION`].
    pub(super) position: u64,
    pub(super) since_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct InFlight {
    window: u16,
    sent: BTreeMap<u16, Sent>,
    /// The finished exchanges whose stored identifiers have yet to be deleted.
    completed: BTreeMap<u16, Completed>,
    /// The number of those in the state [`Removal::Settled`].
    newly_settled: usize,
    /// Whether the host is asked to report when the settlements so far are committed.
    awaits_commit: bool,
    last_spare_id: u16,
    /// The identifiers of an earlier connection's retained messages at QoS 2. The client may have
    /// received those, and would take any other message with such an identifier for a repeat.
    reserved: BTreeSet<u16>,
}

#[derive(Debug)]
struct Sent {
    awaits: Awaited,
    /// The message's position in the session's own queue.
    queue_position: Option<u64>,
    /// `None` for a retained message, and for a restored exchange until its message arrives.
    unsettled: Option<Unsettled>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Awaited {
    Puback,
    Pubrec,
    Write,
    Pubcomp,
}

#[derive(Debug)]
struct Completed {
    queue_position: Option<u64>,
    state: Removal,
}

/// How far a finished message has left its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Removal {
    /// An earlier connection had the message, and may have settled it.
    Unknown,
    /// The queue has taken the message back, and will deliver it again.
    Requeued,
    Settled,
    Committing,
}

fn id_of(queue_position: u64) -> u16 {
    (queue_position % u64::from(POSITION_IDS)) as u16 + 1
}

impl InFlight {
    pub(super) fn set_window(&mut self, window: u16) {
        self.window = window.max(1);
    }

    pub(super) fn window(&self) -> u16 {
        self.window
    }

    /// Returns the number of further deliveries that the window allows.
    #[inline]
    pub(super) fn room(&self) -> u32 {
        u32::from(self.window).saturating_sub(self.sent.len() as u32)
    }

    pub(super) fn is_cleaned_up(&self) -> bool {
        self.newly_settled == 0 && !self.awaits_commit
    }

    pub(super) fn clear(&mut self) {
        *self = Self {
            window: self.window,
            ..Self::default()
        };
    }

    /// Adds an exchange of an earlier connection, in which the client had sent PUBREC.
    pub(super) fn restore(&mut self, id: u16, queue_position: Option<u64>) {
        let sent = Sent {
            awaits: Awaited::Pubcomp,
            queue_position,
            unsettled: None,
        };
        self.sent.insert(id, sent);
    }

    /// Repeats the PUBREL of the restored exchanges, after CONNACK.
    pub(super) fn start(&mut self, session: SessionId, output: &mut Output) {
        // The client may still wait for the PUBREL of an earlier connection's retained message, and would
        // take a new one with that identifier for a repeat.
        let seed = session
            .number
            .wrapping_add(session.node.0)
            .wrapping_add(session.incarnation.0 << 20);
        self.last_spare_id = (seed.wrapping_mul(0x9e37_79b9) % u64::from(SPARE_IDS)) as u16;
        let mut ids = Vec::from_iter(
            self.sent
                .iter()
                .map(|(id, sent)| (sent.queue_position, *id)),
        );
        ids.sort_unstable();
        for (_, id) in ids {
            output.acknowledge(kind::PUBREL, id, reason::SUCCESS);
        }
    }

    /// Returns the identifier for a new delivery, or `None` if it must wait.
    #[inline]
    pub(super) fn next_id(&mut self, queue_position: Option<u64>) -> Option<u16> {
        if self.room() == 0 {
            return None;
        }
        if let Some(position) = queue_position {
            return Some(id_of(position)).filter(|id| !self.sent.contains_key(id));
        }
        (0..SPARE_IDS).find_map(|_| {
            self.last_spare_id = self.last_spare_id % SPARE_IDS + 1;
            Some(POSITION_IDS + self.last_spare_id)
                .filter(|id| !self.sent.contains_key(id) && !self.reserved.contains(id))
        })
    }

    pub(super) fn reserve(&mut self, id: u16) {
        self.reserved.insert(id);
    }

    #[inline]
    pub(super) fn has_reserved(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// Ends the reservations that are not `kept`, and sends PUBREL for those that are in no exchange.
    /// Returns their identifiers.
    pub(super) fn release_reserved(
        &mut self,
        kept: &BTreeSet<u16>,
        output: &mut Output,
    ) -> Vec<u16> {
        let ended = self.reserved.extract_if(.., |id| !kept.contains(id));
        let unused = Vec::from_iter(ended.filter(|id| !self.sent.contains_key(id)));
        for id in &unused {
            self.restore(*id, None);
            self.release(*id, output);
        }
        unused
    }

    /// Returns the identifiers of the retained messages at QoS 2 that have had no PUBREC.
    pub(super) fn unreceived_retained(&self) -> impl Iterator<Item = u16> {
        let spare = self.sent.range(POSITION_IDS + 1..);
        let unreceived = spare.filter(|(_, sent)| sent.awaits == Awaited::Pubrec);
        unreceived.map(|(id, _)| id).chain(&self.reserved).copied()
    }

    /// Returns whether a retained message may be sent again with an earlier connection's identifier.
    pub(super) fn may_reuse(&self, id: u16) -> bool {
        self.room() > 0 && id > POSITION_IDS && !self.sent.contains_key(&id)
    }

    #[inline]
    pub(super) fn insert(
        &mut self,
        id: u16,
        qos: Qos,
        queue_position: Option<u64>,
        unsettled: Option<Unsettled>,
    ) {
        let awaits = if qos == Qos::AtLeastOnce {
            Awaited::Puback
        } else {
            self.reserved.remove(&id);
            Awaited::Pubrec
        };
        self.sent.insert(
            id,
            Sent {
                awaits,
                queue_position,
                unsettled,
            },
        );
    }

    /// Sends the PUBREL of a delivery whose identifier is stored.
    pub(super) fn release(&mut self, id: u16, output: &mut Output) {
        if let Some(sent) = self.sent.get_mut(&id) {
            sent.awaits = Awaited::Pubcomp;
            output.acknowledge(kind::PUBREL, id, reason::SUCCESS);
        }
    }

    pub(super) fn unsettled(&self) -> impl Iterator<Item = (u16, Unsettled)> {
        self.sent
            .iter()
            .filter_map(|(id, sent)| Some((*id, sent.unsettled?)))
    }

    /// `positions` must be sorted.
    pub(super) fn mark_lost(&mut self, consumer: u32, positions: &[u64]) {
        for unsettled in self
            .sent
            .values_mut()
            .filter_map(|sent| sent.unsettled.as_mut())
        {
            if unsettled.consumer == consumer
                && positions.binary_search(&unsettled.position).is_ok()
            {
                unsettled.position = LOST_POSITION;
            }
        }
    }

    /// Records that the settlement of a message from the session's own queue has had no effect.
    pub(super) fn mark_requeued(&mut self, position: u64) {
        let position = queue_position(position);
        if self
            .completed
            .get(&id_of(position))
            .is_some_and(|done| done.queue_position == Some(position))
        {
            self.set_removal(id_of(position), Some(position), Removal::Requeued);
        }
    }

    fn set_removal(&mut self, id: u16, queue_position: Option<u64>, state: Removal) {
        let replaced = self.completed.insert(
            id,
            Completed {
                queue_position,
                state,
            },
        );
        self.newly_settled += usize::from(state == Removal::Settled);
        self.newly_settled -=
            usize::from(replaced.is_some_and(|old| old.state == Removal::Settled));
    }
}

impl Connection {
    /// Takes over a message from the session's own queue, if the client has it already. Returns false if
    /// the message must be sent.
    #[inline]
    pub(super) fn adopt(&mut self, unsettled: Unsettled, host: &mut impl Host) -> bool {
        let position = queue_position(unsettled.position);
        let (id, in_flight) = (id_of(position), &mut self.in_flight);
        if let Some(sent) = in_flight
            .sent
            .get_mut(&id)
            .filter(|sent| sent.queue_position == Some(position))
        {
            let lost = sent.unsettled.replace(unsettled).map(|old| Unsettled {
                position: LOST_POSITION,
                ..old
            });
            self.settle(lost, Settlement::Accept, host);
            return true;
        }
        if in_flight
            .completed
            .get(&id)
            .is_some_and(|done| done.queue_position == Some(position))
        {
            in_flight.set_removal(id, Some(position), Removal::Settled);
            self.settle(Some(unsettled), Settlement::Accept, host);
            return true;
        }
        // The queue delivers in order, so it no longer has the earlier connection's messages before this.
        let is_passed = |done: &Completed| {
            done.state == Removal::Unknown && done.queue_position < Some(position)
        };
        let passed = in_flight
            .completed
            .iter()
            .filter(|(_, done)| is_passed(done));
        for id in Vec::from_iter(passed.map(|(id, _)| *id)) {
            in_flight.set_removal(id, None, Removal::Settled);
        }
        false
    }

    /// Handles PUBACK, PUBREC and PUBCOMP. One that matches no delivery is ignored, because it may belong
    /// to an earlier connection.
    #[inline]
    pub(super) fn handle_acknowledgement(
        &mut self,
        kind: u8,
        id: u16,
        code: u8,
        host: &mut impl Host,
    ) {
        if kind != kind::PUBCOMP {
            self.acknowledge_retained(id);
        }
        let is_rejected = code >= reason::UNSPECIFIED_ERROR;
        let Some(sent) = self.in_flight.sent.get_mut(&id) else {
            if kind == kind::PUBREC && !is_rejected {
                self.output
                    .acknowledge(kind::PUBREL, id, reason::PACKET_IDENTIFIER_NOT_FOUND);
            }
            return;
        };
        let (queue_position, unsettled) = (sent.queue_position, sent.unsettled);
        let settlement = match (kind, sent.awaits) {
            (kind::PUBACK, Awaited::Puback) | (kind::PUBREC, Awaited::Pubrec) if is_rejected => {
                Settlement::Discard
            }
            (kind::PUBACK, Awaited::Puback) | (kind::PUBCOMP, Awaited::Pubcomp) => {
                Settlement::Accept
            }
            (kind::PUBREC, Awaited::Pubrec)
                if self.packet_ids.store_release(id, queue_position) =>
            {
                sent.awaits = Awaited::Write;
                // The write has replaced the value of the identifier's previous use.
                let previous = self.in_flight.completed.remove(&id);
                self.in_flight.newly_settled -=
                    usize::from(previous.is_some_and(|old| old.state == Removal::Settled));
                return;
            }
            (kind::PUBREC, Awaited::Pubrec | Awaited::Pubcomp) => {
                return self.in_flight.release(id, &mut self.output);
            }
            _ => return,
        };
        self.in_flight.sent.remove(&id);
        if kind == kind::PUBCOMP && self.packet_ids.is_persistent() {
            let removal = match (queue_position, unsettled) {
                (Some(_), None) => Removal::Unknown,
                (
                    _,
                    Some(Unsettled {
                        position: LOST_POSITION,
                        ..
                    }),
                ) => Removal::Requeued,
                (None, None) | (_, Some(_)) => Removal::Settled,
            };
            self.in_flight.set_removal(id, queue_position, removal);
        }
        self.counts.now.ack += u64::from(unsettled.is_some() && settlement == Settlement::Accept);
        self.settle(unsettled, settlement, host);
    }

    #[inline]
    pub(super) fn settle(
        &mut self,
        unsettled: Option<Unsettled>,
        settlement: Settlement,
        host: &mut impl Host,
    ) {
        let Some(Unsettled {
            consumer: number,
            position,
            ..
        }) = unsettled
        else {
            return;
        };
        let Some(consumer) = self.queues.get_mut(number) else {
            return;
        };
        if position != LOST_POSITION {
            host.settle(number, position, settlement);
        }
        consumer.progress.record_settlement(number, host);
        self.queues.release_if_finished(number, host);
    }

    /// Asks when the settlements of the finished exchanges are committed.
    pub(super) fn clean_up_completed(&mut self, host: &mut impl Host) {
        let in_flight = &mut self.in_flight;
        if in_flight.awaits_commit || in_flight.newly_settled == 0 {
            return;
        }
        for done in in_flight
            .completed
            .values_mut()
            .filter(|done| done.state == Removal::Settled)
        {
            done.state = Removal::Committing;
        }
        (in_flight.awaits_commit, in_flight.newly_settled) = (true, 0);
        self.request(channel::RELEASE, HostRequest::AwaitSettlements, host);
    }

    /// Deletes the identifiers of the messages that can no longer be delivered again.
    pub(super) fn handle_settled(&mut self) {
        self.in_flight.awaits_commit = false;
        let is_committed = |_: &u16, done: &mut Completed| done.state == Removal::Committing;
        for (id, _) in self.in_flight.completed.extract_if(.., is_committed) {
            self.packet_ids.delete_release(id);
        }
    }
}

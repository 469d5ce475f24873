//! The responses to a session's senders: dispositions and new credit.
//!
//! Both are collected during an iteration and written at its end, so that adjacent delivery ids share
//! a disposition.

use super::{Session, SessionCore};
use crate::connection::ConnectionCore;
use crate::limits::LINK_CREDIT;
use crate::link::LinkId;
use crate::unconfirmed::{Outcome, PendingPublish, UnsettledId};
use warren_amqp10::{DeliveryState, Disposition, ReceiverSettleMode, Role};

/// The responses that the next flush writes.
#[derive(Debug, Default)]
pub(super) struct DueOutcomes {
    accepted: Vec<u32>,
    released: Vec<u32>,
    /// The handles of the links that need credit.
    renewals: Vec<u32>,
}

impl Session {
    /// Reports a publish whose queues have all responded, unless its link has ended. go-amqp ends the
    /// whole session at a disposition for a detached link.
    #[inline]
    pub(crate) fn complete_publish(
        &mut self,
        sequence: u64,
        publish: PendingPublish,
        connection: &mut ConnectionCore,
    ) {
        let (channel, handle) = (self.core.channel, publish.handle);
        let Some(link) = self.links.get_mut(&handle) else {
            return;
        };
        let is_detaching = link.has_client_detached();
        let Some(link) = link
            .incoming()
            .filter(|link| sequence >= link.first_sequence)
        else {
            return;
        };
        link.complete_publish(&publish);
        link.schedule_credit(&mut self.core, connection);
        if link.is_queue_deleted || is_detaching {
            connection.blocked.insert(LinkId { channel, handle });
        }
        let is_confirm = matches!(publish.outcome, Outcome::Accepted);
        connection.counts.now.confirm += u64::from(is_confirm && publish.delivery_id.is_some());
        self.core
            .report_outcome(publish.delivery_id, publish.outcome, connection);
    }

    pub(crate) fn flush(&mut self, connection: &mut ConnectionCore) {
        self.core.flush_outcomes(connection);
        self.core.renew_window(connection);
        self.admit_requests(connection);
        while let Some(handle) = self.core.outcomes.renewals.pop() {
            if let Some(link) = self.links.get_mut(&handle).and_then(|link| link.incoming()) {
                link.renew_credit(&self.core, connection);
            }
        }
    }
}

impl SessionCore {
    /// Reports the outcome of a message. `delivery_id` is `None` if the client has settled it.
    #[inline]
    pub(crate) fn report_outcome(
        &mut self,
        delivery_id: Option<UnsettledId>,
        outcome: Outcome,
        connection: &mut ConnectionCore,
    ) {
        let Some(UnsettledId { id, mode }) = delivery_id.filter(|_| !self.is_end_sent) else {
            return;
        };
        self.mark_dirty(connection);
        let settled = mode == ReceiverSettleMode::First;
        let state = match &outcome {
            Outcome::Accepted if settled => return self.outcomes.accepted.push(id),
            Outcome::Released if settled => return self.outcomes.released.push(id),
            Outcome::Accepted => DeliveryState::Accepted,
            Outcome::Released => DeliveryState::Released,
            Outcome::Rejected(failure) => {
                DeliveryState::Rejected(Some(failure.to_wire(connection.frame_max)))
            }
        };
        self.flush_outcomes(connection);
        let frame = Disposition {
            settled,
            ..settled_range(id, id, state)
        };
        frame.encode(self.channel, &mut connection.out);
    }

    pub(crate) fn schedule_renewal(&mut self, handle: u32, connection: &mut ConnectionCore) {
        self.outcomes.renewals.push(handle);
        self.mark_dirty(connection);
    }

    pub(crate) fn flush_outcomes(&mut self, connection: &mut ConnectionCore) {
        for (ids, state) in [
            (&mut self.outcomes.accepted, DeliveryState::Accepted),
            (&mut self.outcomes.released, DeliveryState::Released),
        ] {
            ids.sort_unstable();
            for run in ids.chunk_by(|&a, &b| b - a <= 1) {
                let frame = settled_range(run[0], run[run.len() - 1], state);
                frame.encode(self.channel, &mut connection.out);
            }
            ids.clear();
            ids.shrink_to(4 * LINK_CREDIT as usize);
        }
    }
}

fn settled_range(first: u32, last: u32, state: DeliveryState<'_>) -> Disposition<'_> {
    Disposition {
        role: Role::Receiver,
        first,
        last: (last != first).then_some(last),
        settled: true,
        state: Some(state),
        batchable: false,
    }
}

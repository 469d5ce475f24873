//! Applies the client's dispositions to the deliveries that it has received.
//!
//! A range costs time in proportion to the deliveries in it, not to its width. An unsettled
//! disposition (`rcv-settle-mode` second) is answered once its settlements are committed.

use super::{Session, SessionCore, is_held};
use crate::connection::ConnectionCore;
use crate::error::{ProtocolError, Result};
use std::collections::BTreeSet;
use warren_amqp10::{
    DeliveryState, Disposition, MessageError, Modified, ModifiedAnnotations, Role, condition,
};
use warren_host::{ANNOTATION_BYTES_MAX, Host, Modification};
use warren_model::Settlement;

/// The size of a session's waiting responses to unsettled dispositions at which input pauses.
const SETTLED_RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The effect of a disposition on each of its deliveries.
enum Effect {
    Settle(Settlement),
    Modify {
        failed: bool,
        undeliverable: bool,
        annotations: Option<ModifiedAnnotations>,
    },
    /// The state is invalid, so the message is requeued and its link is detached with this error.
    Detach(&'static str, String),
}

impl Effect {
    /// Returns `None` if the disposition decides nothing.
    #[inline]
    fn of(disposition: &Disposition<'_>) -> Option<Self> {
        Some(match disposition.state {
            Some(DeliveryState::Accepted) => Self::Settle(Settlement::Accept),
            None | Some(DeliveryState::Received(_)) if !disposition.settled => return None,
            // `released` is the default outcome.
            None | Some(DeliveryState::Received(_) | DeliveryState::Released) => {
                Self::Settle(Settlement::Requeue)
            }
            Some(DeliveryState::Rejected(_)) => Self::Modify {
                failed: true,
                undeliverable: true,
                annotations: None,
            },
            Some(DeliveryState::Modified(modified)) => Self::of_modified(&modified),
            Some(DeliveryState::Other(_)) => Self::Detach(
                condition::NOT_IMPLEMENTED,
                "only the outcomes accepted, rejected, released and modified are supported".into(),
            ),
        })
    }

    fn of_modified(modified: &Modified<'_>) -> Self {
        match ModifiedAnnotations::parse(modified.message_annotations, ANNOTATION_BYTES_MAX) {
            Ok(annotations) => Self::Modify {
                failed: modified.delivery_failed,
                undeliverable: modified.undeliverable_here,
                annotations: Some(annotations),
            },
            Err(error) => {
                let condition = match matches!(error, MessageError::MetadataTooLarge { .. }) {
                    true => condition::RESOURCE_LIMIT_EXCEEDED,
                    false => condition::INVALID_FIELD,
                };
                Self::Detach(condition, format!("invalid outcome 'modified': {error}"))
            }
        }
    }

    #[inline]
    fn apply(&self, consumer: u32, position: u64, host: &mut impl Host) {
        match self {
            Self::Settle(settlement) => host.settle(consumer, position, *settlement),
            Self::Modify {
                failed,
                undeliverable,
                annotations,
            } => {
                let modification = Modification {
                    failed: *failed,
                    undeliverable: *undeliverable,
                    annotations: annotations.as_ref().map_or(&[], |a| &a.headers),
                    due_ms: annotations.as_ref().and_then(|a| a.delivery_time_ms),
                };
                host.modify(consumer, position, &modification);
            }
            // The end of the link requeues the message.
            Self::Detach(..) => {}
        }
    }
}

impl Session {
    #[inline]
    pub(super) fn handle_disposition(
        &mut self,
        disposition: &Disposition<'_>,
        connection: &mut ConnectionCore,
        host: &mut impl Host,
    ) -> Result {
        // The broker settles the client's transfers first, so a sender's disposition has no effect.
        let effect = Effect::of(disposition).filter(|_| disposition.role == Role::Receiver);
        let last = disposition.last.unwrap_or(disposition.first);
        let Some((effect, tags)) = effect.zip(self.core.outbox.tags(disposition.first, last))
        else {
            return Ok(());
        };
        let (mut refused, mut lost) = (BTreeSet::new(), Vec::new());
        self.core.outbox.unsettled.take_range(tags, |unacked| {
            let (consumer, position) = (unacked.consumer, unacked.position);
            if is_held(position) {
                effect.apply(consumer, position, host);
                let is_ack = matches!(effect, Effect::Settle(Settlement::Accept));
                connection.counts.now.ack += u64::from(is_ack);
            } else if !disposition.settled {
                lost.push(unacked.tag as u32);
            }
            if let Some(id) = connection.consumers.get(&consumer)
                && let Some(link) = self.links.get_mut(&id.handle).and_then(|l| l.outgoing())
            {
                link.record_settlement(consumer, position, host);
                refused.extend(matches!(effect, Effect::Detach(..)).then_some(id.handle));
            }
        });
        if let Effect::Detach(condition, text) = &effect {
            for handle in refused {
                let error = ProtocolError::link(condition, text);
                self.with_link(handle, connection, host, |_, _| Err(error))?;
            }
        } else if !disposition.settled {
            self.core
                .queue_settled_responses(disposition, &lost, connection);
        }
        Ok(())
    }
}

impl SessionCore {
    pub(super) fn has_too_many_settled_responses(&self) -> bool {
        self.settled_responses.next.len() >= SETTLED_RESPONSE_BYTES_MAX
    }

    /// Writes the responses that have waited for request `id`.
    pub(super) fn write_settled_responses(&mut self, id: u64, connection: &mut ConnectionCore) {
        let responses = self.settled_responses.complete(id);
        if !self.has_failed {
            connection.out.extend_from_slice(&responses);
        }
    }

    /// Answers `request` with its own outcome, except for the `lost` deliveries, which their queues
    /// had already taken back.
    fn queue_settled_responses(
        &mut self,
        request: &Disposition<'_>,
        lost: &[u32],
        connection: &ConnectionCore,
    ) {
        let mut rest = *request;
        for run in lost.chunk_by(|&a, &b| a.wrapping_add(1) == b) {
            let (first, end) = (run[0], run[run.len() - 1]);
            if first != rest.first {
                let last = Some(first.wrapping_sub(1));
                self.queue_settled_response(&Disposition { last, ..rest }, connection);
            }
            let released = Disposition {
                first,
                last: Some(end),
                state: Some(DeliveryState::Released),
                ..rest
            };
            self.queue_settled_response(&released, connection);
            rest.first = end.wrapping_add(1);
        }
        if lost.last() != Some(&request.last.unwrap_or(request.first)) {
            self.queue_settled_response(&rest, connection);
        }
    }

    fn queue_settled_response(&mut self, request: &Disposition<'_>, connection: &ConnectionCore) {
        let mut response = Disposition {
            role: Role::Sender,
            settled: true,
            ..*request
        };
        let out = &mut self.settled_responses.next;
        let start = out.len();
        response.encode(self.channel, out);
        if out.len() - start > connection.frame_max as usize {
            out.truncate(start);
            response.state = None;
            response.encode(self.channel, out);
        }
    }
}

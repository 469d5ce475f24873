//! Applies the client's dispositions to the deliveries that it has received.
//!
//! A range costs time in proportion to the deliveries in it, not to its width. An unsettled
//! disposition (`rcv-settle-mode` second) is answered once its settlements are committed.

use super::{Session, SessionCore, is_held};
use crate::connection::ConnectionCore;
use crate::error::{ProtocolError, Result};
use std::collections::BTreeSet;
use warren_amqp10::{DeliveryState, Disposition, ModifiedAnnotations, Role, condition};
use warren_model::Settlement;
use warren_session_host::{ANNOTATION_BYTES_MAX, Host, Modification};

/// The effect of a disposition on each of its deliveries.
enum Effect {
    Settle(Settlement),
    Modify {
        failed: bool,
        undeliverable: bool,
        annotations: Option<ModifiedAnnotations>,
    },
    /// The state is unsupported, so the message is requeued and its link is detached.
    Detach,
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
            Some(DeliveryState::Modified(modified)) => Self::Modify {
                failed: modified.delivery_failed,
                undeliverable: modified.undeliverable_here,
                annotations: Some(ModifiedAnnotations::new(
                    modified.message_annotations,
                    ANNOTATION_BYTES_MAX,
                )),
            },
            Some(DeliveryState::Other(_)) => Self::Detach,
        })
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
                if annotations.as_ref().is_some_and(|a| a.is_incomplete) {
                    host.annotations_dropped(consumer);
                }
            }
            // The end of the link requeues the message.
            Self::Detach => {}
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
        // The broker forgets a transfer with its outcome, so a sender's disposition has no effect.
        let effect = Effect::of(disposition).filter(|_| disposition.role == Role::Receiver);
        let last = disposition.last.unwrap_or(disposition.first);
        let Some((effect, tags)) = effect.zip(self.core.outbox.tags(disposition.first, last))
        else {
            return Ok(());
        };
        let spans_detached = *tags.start() < self.core.outbox.forgotten_below;
        let (mut refused, mut answered) = (BTreeSet::new(), Vec::new());
        self.core.outbox.unsettled.take_range(tags, |unacked| {
            let (consumer, position) = (unacked.consumer, unacked.position);
            if is_held(position) {
                effect.apply(consumer, position, host);
                let is_ack = matches!(effect, Effect::Settle(Settlement::Accept));
                connection.counts.now.ack += u64::from(is_ack);
            }
            if !disposition.settled {
                answered.push(unacked);
            }
            if let Some(id) = connection.consumers.get(&consumer)
                && let Some(link) = self.links.get_mut(&id.handle).and_then(|l| l.outgoing())
            {
                link.record_settlement(consumer, position, host);
                refused.extend(matches!(effect, Effect::Detach).then_some(id.handle));
            }
        });
        if matches!(effect, Effect::Detach) {
            let text = "only the outcomes accepted, rejected, released and modified are supported";
            for handle in refused {
                let error = ProtocolError::link(condition::NOT_IMPLEMENTED, text);
                self.with_link(handle, connection, host, |_, _| Err(error))?;
            }
        } else if !disposition.settled {
            self.core
                .settled_responses
                .push(disposition, answered, spans_detached);
        }
        Ok(())
    }
}

impl SessionCore {
    pub(crate) fn mark_settlements_ignored(&mut self, ignored: &mut BTreeSet<(u32, u64)>) {
        self.settled_responses.mark_ignored(ignored);
    }

    /// Makes a link wait for its consumer's responses, unless its `detach` was sent, and then for the
    /// consumer's release.
    pub(crate) fn await_release(&mut self, handle: u32, consumer: u32, is_detach_sent: bool) {
        if is_detach_sent {
            self.settled_responses.forget(consumer);
        }
        if !self.settled_responses.delay_end(consumer, handle) {
            self.releases.next.push(handle);
        }
    }

    /// Writes the responses that have waited for request `id`.
    pub(super) fn write_settled_responses(&mut self, id: u64, connection: &mut ConnectionCore) {
        let ending_links = self.settled_responses.complete(id, |mut response| {
            if self.is_end_sent || connection.is_ending {
                return;
            }
            let (start, out) = (connection.out.len(), &mut connection.out);
            response.encode(self.channel, out);
            if out.len() - start > connection.frame_max as usize {
                out.truncate(start);
                response.state = None;
                response.encode(self.channel, out);
            }
        });
        self.releases.next.extend(ending_links);
    }
}

//! Handles the frames that the broker sends.

use super::{Client, Phase};
use crate::link::{CreditMode, Link, LinkState};
use crate::{Error, Event, Violation};
use warren_amqp10::{
    AMQP_HEADER, Attach, AttachTarget, Detach, Disposition, Flow, Frame, FrameBody,
    MIN_MAX_FRAME_SIZE, OwnedMap, Performative, Role, SASL_HEADER, Sasl, SaslCode,
};

impl Client {
    /// Consumes frames from the front of `input` until one yields an event. Returns `None` once no
    /// complete frame remains.
    ///
    /// # Errors
    /// Fails if the broker ends anything or violates the protocol. The client is then unusable.
    pub fn handle_input<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Event<'a>>, Error> {
        while self.skip_header(input)?
            && let Some((frame, len)) =
                Frame::decode(input, self.max_frame_size).map_err(Violation::from)?
        {
            *input = &input[len..];
            match frame.body {
                FrameBody::Empty => {}
                FrameBody::Sasl(sasl) => self.handle_sasl(&sasl)?,
                FrameBody::Amqp(performative) => {
                    if let Some(event) = self.handle_performative(performative, frame.payload)? {
                        return Ok(Some(event));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Consumes a protocol header if one is due. Returns false if it is incomplete.
    fn skip_header(&mut self, input: &mut &[u8]) -> Result<bool, Violation> {
        let (expected, next) = match self.phase {
            Phase::SaslHeader => (SASL_HEADER, Phase::SaslOutcome),
            Phase::AmqpHeader => (AMQP_HEADER, Phase::Begin),
            Phase::SaslOutcome | Phase::Begin | Phase::Open | Phase::Closing | Phase::Closed => {
                return Ok(true);
            }
        };
        if input.len() < expected.len() {
            return Ok(false);
        }
        *input = input.strip_prefix(&expected).ok_or(Violation::Header)?;
        self.phase = next;
        Ok(true)
    }

    fn handle_sasl(&mut self, sasl: &Sasl<'_>) -> Result<(), Error> {
        match (self.phase, sasl) {
            (Phase::SaslOutcome, Sasl::Mechanisms(_)) => Ok(()),
            (Phase::SaslOutcome, Sasl::Outcome(outcome)) if outcome.code == SaslCode::Ok => {
                self.phase = Phase::AmqpHeader;
                self.output.append(&mut self.opening);
                Ok(())
            }
            (Phase::SaslOutcome, Sasl::Outcome(outcome)) => Err(Error::Login(outcome.code)),
            _ => Err(Violation::Unexpected(sasl.name()).into()),
        }
    }

    fn handle_performative<'a>(
        &mut self,
        performative: Performative<'a>,
        payload: &'a [u8],
    ) -> Result<Option<Event<'a>>, Error> {
        let name = performative.name();
        match (self.phase, performative) {
            (Phase::Closing, Performative::Close(close)) if close.error.is_none() => {
                self.phase = Phase::Closed;
            }
            (_, Performative::Close(close)) => return Err(Error::ended(name, None, close.error)),
            (Phase::Closing, _) => {}
            (Phase::Begin, Performative::Open(open)) => {
                self.outgoing_frame_size = open
                    .max_frame_size
                    .min(self.max_frame_size)
                    .max(MIN_MAX_FRAME_SIZE);
                self.broker.properties = OwnedMap::copy(open.properties);
                self.broker.idle_timeout_ms = open.idle_time_out.unwrap_or(0);
                self.broker.has_link_pairs = open.offered_capabilities.contains("LINK_PAIR_V1_0");
            }
            (Phase::Begin, Performative::Begin(begin)) => {
                self.phase = Phase::Open;
                self.next_incoming_id = begin.next_outgoing_id;
                self.remote_window = begin.incoming_window;
                self.broker.handle_max = begin.handle_max;
            }
            (Phase::Open, Performative::Attach(attach)) => self.handle_attach(&attach)?,
            (Phase::Open, Performative::Flow(flow)) => self.handle_flow(&flow)?,
            (Phase::Open, Performative::Transfer(transfer)) => {
                self.use_window()?;
                let message_max = self.message_max;
                let link = self.link_of(transfer.handle)?;
                return Ok(link
                    .handle_transfer(&transfer, payload, message_max)?
                    .map(Event::Delivered));
            }
            (Phase::Open, Performative::Disposition(disposition)) => {
                return Ok(settlement_of(disposition));
            }
            (Phase::Open, Performative::Detach(detach)) => self.handle_detach(&detach)?,
            (Phase::Open, Performative::End(end)) => {
                return Err(Error::ended(name, None, end.error));
            }
            _ => return Err(Violation::Unexpected(name).into()),
        }
        Ok(None)
    }

    fn handle_attach(&mut self, attach: &Attach<'_>) -> Result<(), Violation> {
        let link = self
            .links
            .iter_mut()
            .filter(|link| link.state == LinkState::Attaching)
            .filter(|link| self.remote_handles.values().all(|id| *id != link.id))
            .find(|link| link.name == attach.name && link.role != attach.role)
            .ok_or(Violation::Unexpected("attach"))?;
        self.remote_handles.insert(attach.handle, link.id);
        link.delivery_count = link.delivery_count.or(attach.initial_delivery_count);
        let terminus = match (link.role, attach.target) {
            (Role::Sender, Some(AttachTarget::Node(target))) => Some(target.address),
            (Role::Sender, _) => None,
            (Role::Receiver, _) => attach.source.map(|source| source.address),
        };
        // A refusal lacks the broker's terminus, and a detach follows it.
        if let Some(address) = terminus {
            (link.state, link.address) = (LinkState::Attached, address.map(str::to_owned));
        }
        Ok(())
    }

    fn handle_detach(&mut self, detach: &Detach<'_>) -> Result<(), Error> {
        let link = self.link_of(detach.handle)?;
        let (LinkState::Detaching { closed }, None) = (link.state, detach.error) else {
            let id = (link.state != LinkState::Attaching).then_some(link.id);
            return Err(Error::ended("detach", id, detach.error));
        };
        if closed != detach.closed {
            return Err(Violation::Unexpected("detach").into());
        }
        (link.state, link.awaited) = (LinkState::Detached, CreditMode::Plain);
        let handle = link.handle;
        self.free_handles.push(handle);
        self.remote_handles.remove(&detach.handle);
        Ok(())
    }

    fn handle_flow(&mut self, flow: &Flow<'_>) -> Result<(), Violation> {
        let in_flight = self
            .next_outgoing_id
            .wrapping_sub(flow.next_incoming_id.unwrap_or(0));
        self.remote_window = flow.incoming_window.saturating_sub(in_flight);
        if let Some((transfer, rest)) = self.unsent.take() {
            self.write_transfers(transfer, &rest);
        }
        match flow.handle {
            Some(handle) => self.link_of(handle)?.handle_flow(flow),
            None => Ok(()),
        }
    }

    fn use_window(&mut self) -> Result<(), Violation> {
        let remaining = self.incoming_window.checked_sub(1);
        self.incoming_window = remaining.ok_or(Violation::WindowExceeded)?;
        self.next_incoming_id = self.next_incoming_id.wrapping_add(1);
        Ok(())
    }

    fn link_of(&mut self, remote_handle: u32) -> Result<&mut Link, Violation> {
        let id = self.remote_handles.get(&remote_handle);
        Ok(&mut self.links[id.ok_or(Violation::Unexpected("handle"))?.0 as usize])
    }
}

/// Returns the event for a disposition that settles sent messages.
fn settlement_of(disposition: Disposition<'_>) -> Option<Event<'_>> {
    let Disposition {
        role,
        first,
        last,
        settled,
        state,
        ..
    } = disposition;
    let outcome = state.filter(|_| settled && role == Role::Receiver)?;
    Some(Event::Settled(first..=last.unwrap_or(first), outcome))
}

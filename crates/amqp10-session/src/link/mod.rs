//! The life cycle of a link in either direction.
//!
//! ```text
//! attach ─▶ opening ─▶ attached ─▶ stopped ─▶ cleaned up ─▶ removed
//!              └─────── error ───────▲
//! ```
//!
//! Handlers only record an event. The session then calls [`Link::advance`], which does all work that
//! is possible, in the order above. The broker's own `detach` is sent at once, and its response to
//! the client's after the cleanup.

mod attach;
mod declaration;
mod incoming;
mod opening;
mod outgoing;
mod publish;
mod requests;
mod scope;

pub(crate) use outgoing::OutgoingLink;
pub(crate) use scope::{LinkId, LinkScope};

use crate::connection::ConnectionCore;
use crate::error::{Failure, ProtocolError, Result};
use crate::session::{SessionCore, Unfinished};
use crate::status::{IncomingLinkStatus, OutgoingLinkStatus};
use incoming::IncomingLink;
use opening::Opening;
use outgoing::Origin;
use warren_amqp10::filter::StreamSource;
use warren_amqp10::{Attach, Detach, Flow, Role, Transfer, condition};
use warren_session_host::{BufferedBytes, Host, HostRequest};

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) name: String,
    /// The result of [`Self::oldest_unfinished`] that the session has recorded.
    pub(crate) unfinished: Option<Unfinished>,
    endpoint: Endpoint,
    /// Set until the client's `attach` is answered.
    opening: Option<Box<Opening>>,
    /// The `closed` field of the client's `detach`.
    client_detach: Option<bool>,
    is_detach_sent: bool,
    cleanup: Cleanup,
    attach_bytes: BufferedBytes,
}

#[derive(Debug)]
enum Endpoint {
    Incoming(Box<IncomingLink>),
    Outgoing(Box<OutgoingLink>),
    /// The link carries no more messages, and ignores the frames that were in flight.
    Stopped,
}

/// The steps that remain after a link has stopped, in this order.
#[derive(Debug, Default)]
struct Cleanup {
    consumer: Option<u32>,
    /// Whether the queue has yet to process the consumer's release.
    awaits_release: bool,
    /// The request that deletes the link's temporary queue.
    deletion: Option<Box<HostRequest>>,
}

impl Link {
    pub(crate) fn new(attach: &Attach<'_>, arrival: u64, connection: &ConnectionCore) -> Self {
        let opening = Opening::new(attach, arrival);
        let filter_set = attach.source.unwrap_or_default().filter;
        let bytes = opening.attach.encoded_len() + StreamSource::overhead(filter_set);
        Self {
            name: attach.name.to_owned(),
            unfinished: None,
            endpoint: match attach.role {
                Role::Sender => Endpoint::Incoming(Box::new(IncomingLink::new(attach, connection))),
                Role::Receiver => Endpoint::Outgoing(Box::new(OutgoingLink::new(attach))),
            },
            attach_bytes: connection.buffered.attaches.charge(bytes),
            opening: Some(Box::new(opening)),
            client_detach: None,
            is_detach_sent: false,
            cleanup: Cleanup::default(),
        }
    }

    #[inline]
    pub(crate) fn handle_transfer(
        &mut self,
        transfer: &Transfer<'_>,
        payload: &[u8],
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result {
        match &mut self.endpoint {
            Endpoint::Incoming(link) => link.handle_transfer(transfer, payload, scope),
            Endpoint::Outgoing(_) => Err(ProtocolError::link(
                condition::ILLEGAL_STATE,
                "a receiver cannot send a transfer",
            )),
            Endpoint::Stopped => Ok(()),
        }
    }

    pub(crate) fn handle_flow(&mut self, flow: &Flow<'_>, scope: &mut LinkScope<'_, impl Host>) {
        match &mut self.endpoint {
            // The first credit also answers an earlier echo.
            Endpoint::Incoming(link) if flow.echo && self.opening.is_none() => {
                link.write_flow(scope.session, scope.connection);
            }
            Endpoint::Outgoing(link) => link.handle_flow(flow, scope),
            Endpoint::Incoming(_) | Endpoint::Stopped => {}
        }
    }

    pub(crate) fn handle_detach(&mut self, closed: bool) {
        self.client_detach.get_or_insert(closed);
    }

    pub(crate) fn complete_release(&mut self) {
        self.cleanup.awaits_release = false;
    }

    /// Does all work that need not wait. Returns whether the link can be removed.
    #[inline]
    pub(crate) fn advance(&mut self, scope: &mut LinkScope<'_, impl Host>) -> Result<bool> {
        let is_leaving = self.is_leaving(scope.session, scope.connection);
        if scope.connection.is_ending && !self.incoming().is_some_and(|link| link.has_work()) {
            // The connection's own fence does the cleanup, so nothing else is worth waiting for.
            self.is_detach_sent |= self.opening.is_some();
            self.stop(scope);
            self.release_consumer(scope);
            self.answer_detach(scope);
            return Ok(true);
        }
        if scope.has_request() || (self.opening.is_some() && !self.continue_opening(scope)?) {
            return Ok(false);
        }
        let has_work = match &mut self.endpoint {
            Endpoint::Incoming(link) => !link.advance(is_leaving, scope)?,
            Endpoint::Outgoing(_) => false,
            Endpoint::Stopped => return Ok(self.clean_up(is_leaving, scope)),
        };
        if has_work || !is_leaving || self.awaits_outcomes(scope) {
            return Ok(false);
        }
        self.stop(scope);
        Ok(self.clean_up(true, scope))
    }

    /// Returns whether the response to the client's `detach` must wait for outcomes. None may follow it,
    /// and rhea stops sending on a session that has an old delivery without one.
    fn awaits_outcomes(&self, scope: &LinkScope<'_, impl Host>) -> bool {
        let is_session_ending = scope.session.has_client_ended
            || scope.session.is_end_sent
            || scope.connection.is_ending;
        !is_session_ending
            && !self.is_detach_sent
            && self
                .as_incoming()
                .is_some_and(|link| link.owed_outcomes > 0)
    }

    /// Completes the client's `detach` or `end` for this link if only its messages delay that. Returns
    /// whether it did so. The link must then give up its handle.
    #[cold]
    pub(crate) fn detach_early(&mut self, scope: &mut LinkScope<'_, impl Host>) -> bool {
        let is_due = self.is_leaving(scope.session, scope.connection)
            && !self.is_detach_sent
            && !scope.has_request();
        let Some(link) = self.incoming().filter(|link| is_due && link.is_publisher()) else {
            return false;
        };
        link.stop(scope);
        self.answer_detach(scope);
        // The link may outlive its session, whose `end` implies a detach.
        (self.client_detach, self.is_detach_sent) = (Some(true), true);
        true
    }

    /// Refuses or detaches the link.
    #[cold]
    pub(crate) fn fail(
        &mut self,
        failure: &Failure,
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result {
        scope.session.log_failure(failure, scope.host);
        if let Some(opening) = &self.opening {
            attach::write_refusal(&opening.attach.get(), scope)?;
        }
        self.stop(scope);
        self.write_detach(true, Some(failure), scope);
        // A client can keep a detached link's handle indefinitely.
        self.name = String::new();
        self.attach_bytes = BufferedBytes::default();
        scope.session.responses.clear();
        Ok(())
    }

    /// Drops the link's messages, and schedules its cleanup.
    pub(crate) fn stop(&mut self, scope: &mut LinkScope<'_, impl Host>) {
        self.opening = None;
        match std::mem::replace(&mut self.endpoint, Endpoint::Stopped) {
            Endpoint::Incoming(mut link) => link.stop(scope),
            Endpoint::Outgoing(link) => self.cleanup.consumer = link.stop(scope.session),
            Endpoint::Stopped => {}
        }
    }

    /// Takes the next step of the cleanup. Returns whether the link can be removed.
    fn clean_up(&mut self, is_leaving: bool, scope: &mut LinkScope<'_, impl Host>) -> bool {
        if let Some(consumer) = self.release_consumer(scope) {
            self.cleanup.awaits_release = true;
            scope
                .session
                .await_release(scope.handle, consumer, self.is_detach_sent);
        }
        if self.cleanup.awaits_release {
            return false;
        }
        if let Some(deletion) = self.cleanup.deletion.take() {
            scope.request(*deletion);
            return false;
        }
        self.answer_detach(scope);
        is_leaving
    }

    /// Requeues the link's unsettled messages. They count as failed unless the link was detached.
    fn release_consumer(&mut self, scope: &mut LinkScope<'_, impl Host>) -> Option<u32> {
        let consumer = self.cleanup.consumer.take()?;
        scope.connection.consumers.remove(&consumer);
        match self.has_client_detached() || self.is_detach_sent {
            true => scope.host.detach_link(consumer),
            false => scope.host.release(consumer),
        }
        Some(consumer)
    }

    fn answer_detach(&mut self, scope: &mut LinkScope<'_, impl Host>) {
        if let Some(closed) = self.client_detach {
            self.write_detach(closed, None, scope);
        }
    }

    fn write_detach(
        &mut self,
        closed: bool,
        failure: Option<&Failure>,
        scope: &mut LinkScope<'_, impl Host>,
    ) {
        if std::mem::replace(&mut self.is_detach_sent, true) || scope.session.is_end_sent {
            return;
        }
        scope.session.flush_outcomes(scope.connection);
        let detach = Detach {
            handle: scope.handle,
            closed,
            error: failure.map(|failure| failure.to_wire(scope.connection.frame_max)),
        };
        detach.encode(scope.session.channel, &mut scope.connection.out);
    }

    /// Returns the attach or management request for which the session's later frames must wait.
    #[inline]
    pub(crate) fn oldest_unfinished(&self) -> Option<Unfinished> {
        let Some(opening) = &self.opening else {
            return self
                .as_incoming()?
                .oldest_request()
                .map(Unfinished::Topology);
        };
        let is_resolved = self
            .as_outgoing()
            .is_some_and(|link| link.origin != Origin::Unresolved);
        let has_own_queue = self.cleanup.deletion.is_some();
        Some(match is_resolved || has_own_queue {
            true => Unfinished::Consumer(opening.arrival),
            false => Unfinished::Topology(opening.arrival),
        })
    }

    /// Returns whether the link will get no more frames from the client.
    #[inline]
    pub(crate) fn is_leaving(&self, session: &SessionCore, connection: &ConnectionCore) -> bool {
        self.has_client_detached()
            || session.has_client_ended
            || session.is_end_sent
            || connection.is_ending
    }

    #[inline]
    pub(crate) fn has_client_detached(&self) -> bool {
        self.client_detach.is_some()
    }

    /// Returns whether the broker has detached the link, and has released its consumer.
    pub(crate) fn is_spent(&self) -> bool {
        self.is_detach_sent && !self.cleanup.awaits_release
    }

    pub(crate) fn is_publisher(&self) -> bool {
        self.as_incoming().is_some_and(IncomingLink::is_publisher)
    }

    pub(crate) fn incoming_status(&self) -> Option<IncomingLinkStatus> {
        let link = self.as_incoming().filter(|_| self.opening.is_none())?;
        Some(link.status(&self.name))
    }

    pub(crate) fn outgoing_status(&self) -> Option<OutgoingLinkStatus> {
        let link = self.as_outgoing().filter(|_| self.opening.is_none())?;
        Some(link.status(&self.name))
    }

    #[inline]
    pub(crate) fn incoming(&mut self) -> Option<&mut IncomingLink> {
        match &mut self.endpoint {
            Endpoint::Incoming(link) => Some(link),
            Endpoint::Outgoing(_) | Endpoint::Stopped => None,
        }
    }

    #[inline]
    pub(crate) fn outgoing(&mut self) -> Option<&mut OutgoingLink> {
        match &mut self.endpoint {
            Endpoint::Outgoing(link) => Some(link),
            Endpoint::Incoming(_) | Endpoint::Stopped => None,
        }
    }

    pub(crate) fn as_incoming(&self) -> Option<&IncomingLink> {
        match &self.endpoint {
            Endpoint::Incoming(link) => Some(link),
            Endpoint::Outgoing(_) | Endpoint::Stopped => None,
        }
    }

    pub(crate) fn as_outgoing(&self) -> Option<&OutgoingLink> {
        match &self.endpoint {
            Endpoint::Outgoing(link) => Some(link),
            Endpoint::Incoming(_) | Endpoint::Stopped => None,
        }
    }
}

/// Checks the size of a message against the limit of its receiver.
#[inline]
fn check_message_size(size: usize, max: Option<u64>) -> Result {
    match max.filter(|&max| size as u64 > max) {
        Some(max) => Err(ProtocolError::session(
            condition::MESSAGE_SIZE_EXCEEDED,
            format!("message size ({size} bytes) exceeds maximum message size ({max} bytes)"),
        )),
        None => Ok(()),
    }
}

//! One session: its life cycle, and the dispatch of its frames to links.
//!
//! A session is removed once the client has sent `end` or `close` and all links have finished. After
//! an error, the broker sends `end` at once and ignores all frames until the client's.

mod barrier;
mod order;
mod outbox;
mod outcomes;
mod parking;
mod settled_responses;
mod settlement;
mod windows;

pub(crate) use order::{Unfinished, Work};
pub(crate) use outbox::{Custody, Outbound, TIMED_OUT_POSITION, is_held};

use crate::connection::ConnectionCore;
use crate::error::{Failure, ProtocolError, Result};
use crate::limits::HANDLE_MAX;
use crate::link::{Link, LinkScope};
use crate::status::SessionStatus;
use barrier::Barrier;
use order::FrameOrder;
use outbox::Outbox;
use outcomes::DueOutcomes;
use settled_responses::SettledResponses;
use std::collections::BTreeMap;
use warren_amqp10::{Attach, Begin, End, Flow, Performative, condition};
use warren_session_host::{Host, HostReply, HostRequest};
use windows::Windows;

/// Returns the host's number for a channel. The host reserves 0 for the connection.
pub(crate) fn host_channel(channel: u16) -> u16 {
    channel + 1
}

/// The inverse of [`host_channel`].
pub(crate) fn session_channel(host_channel: u16) -> Option<u16> {
    host_channel.checked_sub(1)
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) core: SessionCore,
    pub(crate) links: BTreeMap<u32, Box<Link>>,
}

/// The session's state that links use. It can be borrowed together with a link.
#[derive(Debug, Default)]
pub(crate) struct SessionCore {
    pub(crate) channel: u16,
    pub(crate) has_client_ended: bool,
    /// Whether the broker has sent `end`, after which it sends nothing on the channel.
    pub(crate) is_end_sent: bool,
    /// The id of each link's pending request, by handle.
    pub(crate) requests: BTreeMap<u32, u64>,
    /// The handles of the links that wait until their queues have processed their release.
    releases: Barrier<u32>,
    /// The management responses of the link that is being handled.
    pub(crate) responses: Vec<Vec<u8>>,
    pub(crate) order: FrameOrder,
    settled_responses: SettledResponses,
    handle_max: u32,
    /// The number of links that [`Session::park`] has moved.
    parked: u32,
    windows: Windows,
    outcomes: DueOutcomes,
    outbox: Outbox,
}

impl Session {
    /// Creates a session, and answers its `begin`.
    pub(crate) fn begin(channel: u16, begin: &Begin<'_>, connection: &mut ConnectionCore) -> Self {
        let core = SessionCore {
            channel,
            handle_max: begin.handle_max.min(HANDLE_MAX),
            windows: Windows::new(begin, connection.pressure.is_alarm),
            ..SessionCore::default()
        };
        let response = Begin {
            remote_channel: Some(channel),
            next_outgoing_id: 0,
            incoming_window: core.incoming_window(),
            outgoing_window: u32::MAX,
            handle_max: core.handle_max,
            ..Begin::default()
        };
        response.encode(channel, &mut connection.out);
        let links = BTreeMap::new();
        Self { core, links }
    }

    /// Returns whether a frame must wait for the host. A client may reuse a channel or a handle
    /// without waiting for the response that frees it in the other direction.
    pub(crate) fn must_stall(&self, performative: &Performative<'_>) -> bool {
        match performative {
            Performative::Begin(_) => self.core.has_client_ended && !self.is_replaceable(),
            Performative::Attach(attach) => self
                .links
                .get(&attach.handle)
                .is_some_and(|link| link.has_client_detached()),
            Performative::Disposition(_) => self.core.settled_responses.is_full(),
            Performative::Open(_)
            | Performative::Flow(_)
            | Performative::Transfer(_)
            | Performative::Detach(_)
            | Performative::End(_)
            | Performative::Close(_) => false,
        }
    }

    #[inline]
    pub(crate) fn handle_frame(
        &mut self,
        performative: &Performative<'_>,
        payload: &[u8],
        connection: &mut ConnectionCore,
        host: &mut impl Host,
    ) -> Result {
        match performative {
            Performative::End(_) => {
                self.core.has_client_ended = true;
                self.with_each_link(connection, host, |_, _| Ok(()))
            }
            _ if self.core.is_end_sent => Ok(()),
            Performative::Transfer(transfer) => {
                self.core.count_incoming_frame(connection)?;
                self.check_attached(transfer.handle)?;
                self.with_link(transfer.handle, connection, host, |link, scope| {
                    link.handle_transfer(transfer, payload, scope)
                })
            }
            Performative::Disposition(frame) => self.handle_disposition(frame, connection, host),
            Performative::Flow(flow) => self.handle_flow(flow, connection, host),
            Performative::Attach(attach) => self.attach(attach, connection, host),
            Performative::Detach(detach) => {
                self.with_link(detach.handle, connection, host, |link, _| {
                    link.handle_detach(detach.closed);
                    Ok(())
                })
            }
            // The connection handles these.
            Performative::Open(_) | Performative::Begin(_) | Performative::Close(_) => Ok(()),
        }
    }

    fn attach(
        &mut self,
        attach: &Attach<'_>,
        connection: &mut ConnectionCore,
        host: &mut impl Host,
    ) -> Result {
        let (handle, handle_max) = (attach.handle, self.core.handle_max);
        if handle > handle_max {
            let text = format!("link handle {handle} exceeds the maximum of {handle_max}");
            return Err(ProtocolError::session(condition::FRAMING_ERROR, text));
        }
        // Some clients never answer the `detach` of a refused link.
        let is_in_use = self.links.get(&handle).is_some_and(|link| !link.is_spent());
        if is_in_use || self.core.requests.contains_key(&handle) {
            let text = format!("link handle {handle} is already in use");
            return Err(ProtocolError::session(condition::HANDLE_IN_USE, text));
        }
        let link = Link::new(attach, self.core.order.next_arrival(), connection);
        self.links.insert(handle, Box::new(link));
        self.with_link(handle, connection, host, |_, _| Ok(()))
    }

    fn handle_flow(
        &mut self,
        flow: &Flow<'_>,
        connection: &mut ConnectionCore,
        host: &mut impl Host,
    ) -> Result {
        self.core.windows.update_remote(flow)?;
        self.send_waiting(connection, host);
        let Some(handle) = flow.handle else {
            if flow.echo {
                self.core.write_flow(Flow::default(), connection);
            }
            return Ok(());
        };
        self.check_attached(handle)?;
        self.with_link(handle, connection, host, |link, scope| {
            link.handle_flow(flow, scope);
            Ok(())
        })
    }

    #[inline]
    fn check_attached(&self, handle: u32) -> Result {
        if self
            .links
            .get(&handle)
            .is_none_or(|link| link.has_client_detached())
        {
            let text = format!("no link is attached with handle {handle}");
            return Err(ProtocolError::session(condition::UNATTACHED_HANDLE, text));
        }
        Ok(())
    }

    pub(crate) fn handle_reply(
        &mut self,
        id: u64,
        reply: HostReply,
        connection: &mut ConnectionCore,
        host: &mut impl Host,
    ) -> Result {
        self.core.write_settled_responses(id, connection);
        for handle in self.core.releases.complete(id) {
            self.with_link(handle, connection, host, |link, _| {
                link.complete_release();
                Ok(())
            })?;
        }
        let requester = self
            .core
            .requests
            .extract_if(.., |_, awaited| *awaited == id);
        match requester.last() {
            Some((handle, _)) => self.with_link(handle, connection, host, |_, scope| {
                scope.reply = Some(reply);
                Ok(())
            }),
            None => Ok(()),
        }
    }

    /// Applies `action` to a link if it exists, and then lets the link do all work that is possible.
    /// A link error ends only that link.
    #[inline]
    pub(crate) fn with_link<H: Host>(
        &mut self,
        handle: u32,
        connection: &mut ConnectionCore,
        host: &mut H,
        action: impl FnOnce(&mut Link, &mut LinkScope<'_, H>) -> Result,
    ) -> Result {
        let Some(link) = self.links.get_mut(&handle) else {
            return Ok(());
        };
        let scope = &mut LinkScope {
            connection,
            session: &mut self.core,
            host,
            handle,
            reply: None,
        };
        let is_finished = match action(link, scope).and_then(|()| link.advance(scope)) {
            Err(ProtocolError::Link(failure)) => {
                link.fail(&failure, scope)?;
                link.advance(scope)?
            }
            result => result?,
        };
        let unfinished = link.oldest_unfinished();
        self.core.order.update(&mut link.unfinished, unfinished);
        let sent = match self.core.responses.is_empty() {
            true => Ok(()),
            false => self.send_responses(handle, connection),
        };
        if is_finished {
            self.links.remove(&handle);
        } else if connection.pressure.is_alarm && !connection.is_ending {
            self.park(handle, connection, host);
        }
        sent
    }

    pub(crate) fn with_each_link<H: Host>(
        &mut self,
        connection: &mut ConnectionCore,
        host: &mut H,
        action: impl Fn(&mut Link, &mut LinkScope<'_, H>) -> Result,
    ) -> Result {
        let handles: Vec<u32> = self.links.keys().copied().collect();
        handles
            .into_iter()
            .try_for_each(|n| self.with_link(n, connection, host, &action))
    }

    /// Continues the links whose wait for earlier frames has ended.
    #[inline]
    pub(crate) fn wake_links(
        &mut self,
        connection: &mut ConnectionCore,
        host: &mut impl Host,
    ) -> Result {
        while let Some(handle) = self.core.order.pop_ready() {
            self.with_link(handle, connection, host, |_, _| Ok(()))?;
        }
        Ok(())
    }

    /// Sends the responses to the requests of link `handle` on the other link of its pair.
    fn send_responses(&mut self, handle: u32, connection: &mut ConnectionCore) -> Result {
        let responses = std::mem::take(&mut self.core.responses);
        let Some(requester) = self.links.get(&handle) else {
            return Ok(());
        };
        let is_leaving = requester.is_leaving(&self.core, connection);
        let name = requester.name.clone();
        let named = self.links.values_mut().filter(|link| link.name == name);
        match named
            .filter_map(|link| link.outgoing())
            .find(|link| link.is_management())
        {
            Some(link) => responses
                .iter()
                .try_for_each(|response| link.send_response(response, &mut self.core, connection)),
            None if is_leaving => Ok(()),
            None => Err(ProtocolError::session(
                condition::PRECONDITION_FAILED,
                format!("management link '{name}' has no paired link for the response"),
            )),
        }
    }

    /// Ends the session from the broker's side.
    #[cold]
    pub(crate) fn fail(
        &mut self,
        failure: &Failure,
        connection: &mut ConnectionCore,
        host: &mut impl Host,
    ) -> Result {
        self.core.log_failure(failure, host);
        self.core.write_end(Some(failure), connection);
        self.core.responses.clear();
        self.with_each_link(connection, host, |link, scope| {
            if !parking::is_parked(scope.handle) {
                link.stop(scope);
            }
            Ok(())
        })?;
        self.wake_links(connection, host)
    }

    /// Starts the requests that the links share. Returns whether the session has finished.
    #[inline]
    pub(crate) fn advance(
        &mut self,
        connection: &mut ConnectionCore,
        host: &mut impl Host,
    ) -> bool {
        let (channel, core) = (host_channel(self.core.channel), &mut self.core);
        if let Some(id) = core.settled_responses.start(|| connection.next_request()) {
            host.request(channel, id, HostRequest::AwaitSettlements);
        }
        if let Some(id) = core.releases.start(|| connection.next_request()) {
            host.request(channel, id, HostRequest::Fence);
        }
        let may_end = core.has_client_ended && core.settled_responses.is_idle();
        if may_end && self.has_only_parked_links() {
            self.core.write_end(None, connection);
        }
        if !(may_end || connection.is_ending) || !self.links.is_empty() {
            return false;
        }
        match self.core.has_client_ended {
            true => self.core.write_end(None, connection),
            false => self.core.flush_outcomes(connection),
        }
        true
    }

    pub(crate) fn status(&self) -> SessionStatus {
        let (core, links) = (&self.core, || self.links.iter());
        SessionStatus {
            channel_number: core.channel,
            handle_max: core.handle_max,
            next_incoming_id: core.windows.next_incoming_id,
            incoming_window: core.incoming_window(),
            next_outgoing_id: core.windows.next_outgoing_id,
            remote_incoming_window: core.windows.remote_incoming,
            remote_outgoing_window: core.windows.remote_outgoing,
            outgoing_unsettled_deliveries: core.unsettled_count() as u64,
            incoming_links: links().filter_map(|(_, l)| l.incoming_status()).collect(),
            outgoing_links: links().filter_map(|(_, l)| l.outgoing_status()).collect(),
        }
    }
}

impl SessionCore {
    /// Reports the error of this session or of one of its links to the host.
    pub(crate) fn log_failure(&self, failure: &Failure, host: &mut impl Host) {
        let channel = host_channel(self.channel);
        host.channel_failed(channel, failure.code(), &failure.to_string());
    }

    fn write_end(&mut self, failure: Option<&Failure>, connection: &mut ConnectionCore) {
        if !self.is_end_sent {
            self.flush_outcomes(connection);
            let error = failure.map(|failure| failure.to_wire(connection.frame_max));
            End { error }.encode(self.channel, &mut connection.out);
            self.is_end_sent = true;
        }
    }

    /// Schedules the session for the flush at the end of the iteration.
    #[inline]
    fn mark_dirty(&self, connection: &mut ConnectionCore) {
        const { assert!((crate::limits::CHANNEL_MAX as u32) < u64::BITS) };
        connection.dirty_sessions |= 1 << self.channel;
    }
}

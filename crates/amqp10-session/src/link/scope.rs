//! A link's access to its session, its connection and the host.

use crate::connection::ConnectionCore;
use crate::error::{ProtocolError, Result};
use crate::session::{SessionCore, Work, host_channel};
use warren_amqp10::condition;
use warren_model::Refusal;
use warren_session_host::{Host, HostReply, HostRequest, Identity as _, Step};

/// Identifies a link within its connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct LinkId {
    pub(crate) channel: u16,
    pub(crate) handle: u32,
}

/// The state that a link may use while it handles one event.
pub(crate) struct LinkScope<'a, H> {
    pub(crate) connection: &'a mut ConnectionCore,
    pub(crate) session: &'a mut SessionCore,
    pub(crate) host: &'a mut H,
    pub(crate) handle: u32,
    /// The reply to the link's request, until the step that waited for it takes it.
    pub(crate) reply: Option<HostReply>,
}

impl<H: Host> LinkScope<'_, H> {
    pub(super) fn id(&self) -> LinkId {
        LinkId {
            channel: self.session.channel,
            handle: self.handle,
        }
    }

    pub(super) fn host_channel(&self) -> u16 {
        host_channel(self.session.channel)
    }

    #[inline]
    pub(super) fn has_request(&self) -> bool {
        self.session.requests.contains_key(&self.handle)
    }

    /// Starts a request. The link does no further work until the reply.
    pub(super) fn request(&mut self, request: HostRequest) {
        let id = self.connection.next_request();
        self.session.requests.insert(self.handle, id);
        self.host.request(self.host_channel(), id, request);
    }

    /// Has the link's work retried by [`warren_session_host::DuplexSession::resume`].
    pub(super) fn retry_later(&mut self) {
        self.connection.blocked.insert(self.id());
    }

    /// Returns whether `work` must wait for the session's earlier frames, and arranges for the retry.
    #[inline]
    pub(super) fn defer(&mut self, work: Work) -> bool {
        self.session.order.defer(self.handle, work)
    }

    /// Returns the result of an operation, or arranges for the wait that it needs.
    pub(super) fn follow<T>(&mut self, step: Step<T>) -> Option<T> {
        match step {
            Step::Done(result) => return Some(result),
            Step::Request(request) => self.request(request),
            Step::AwaitLease => self.retry_later(),
        }
        None
    }

    /// Fails with a missing permission, unless the refusal is provisional. In that case, asks the
    /// authorization backend, after which the caller must try again.
    pub(super) fn ask_or_refuse(&mut self, refusal: Refusal) -> Result {
        if !self.host.identity().has_open_questions() {
            return Err(refusal.into());
        }
        self.request(HostRequest::Authorize);
        Ok(())
    }

    /// Assigns a consumer number to the link.
    pub(super) fn add_consumer(&mut self) -> Result<u32> {
        let Some(number) = self.connection.last_consumer.checked_add(1) else {
            return Err(ProtocolError::connection(
                condition::RESOURCE_LIMIT_EXCEEDED,
                "this connection has used up its consumer numbers; open another one",
            ));
        };
        self.connection.last_consumer = number;
        self.connection.consumers.insert(number, self.id());
        Ok(number)
    }
}

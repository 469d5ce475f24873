//! Closes the connection, from either side.

use super::{Connection, Phase};
use crate::error::{Failure, ProtocolError, truncated};
use warren_amqp10::{Close, condition};
use warren_amqp091::{CONNECTION_FORCED, INTERNAL_ERROR, REPLY_SUCCESS};
use warren_session_host::{CONNECTION_CHANNEL, CloseCause, Host, HostRequest, QueueSession as _};

/// The length to which the client's error is cut for the log.
const CLIENT_ERROR_BYTES_MAX: usize = 512;

impl Connection {
    /// Closes a connection whose credentials have expired.
    pub fn close_unauthorized(&mut self, reason: &str, host: &mut impl Host) {
        let failure = Failure::new(condition::UNAUTHORIZED_ACCESS, reason);
        self.close(CONNECTION_FORCED, &failure, host);
    }

    /// Closes the connection of a silent client, without waiting for its response.
    pub fn close_silent(&mut self, host: &mut impl Host) {
        let text = "no frame received from the client within the idle timeout";
        let error = ProtocolError::connection(condition::RESOURCE_LIMIT_EXCEEDED, text);
        self.fail(error, host);
        self.phase = Phase::Closed;
    }

    #[cold]
    pub(super) fn fail(&mut self, error: ProtocolError, host: &mut impl Host) {
        let (ProtocolError::Link(failure)
        | ProtocolError::Session(failure)
        | ProtocolError::Connection(failure)) = error;
        self.close(failure.code(), &failure, host);
    }

    /// Closes the connection from the broker's side. `code` is for the host's log.
    pub(super) fn close(&mut self, code: u16, failure: &Failure, host: &mut impl Host) {
        let next = match self.phase {
            Phase::SaslHeader | Phase::Sasl | Phase::Login | Phase::AmqpHeader => {
                self.close_cause = Some(CloseCause::by_server(0, failure.to_string()));
                self.phase = Phase::Closed;
                return;
            }
            Phase::Open => {
                self.write_open(false);
                Phase::Closing
            }
            // Proton never answers this condition, and reconnects only when the socket closes.
            Phase::Running if failure.code() == CONNECTION_FORCED => Phase::Closed,
            Phase::Running => Phase::Closing,
            // The client must learn that its remaining messages were not published.
            Phase::Ending if self.is_close_delayed() => Phase::Closed,
            Phase::Ending | Phase::Closing | Phase::Closed => return,
        };
        self.flush_confirms();
        self.release_sessions(host);
        let error = Some(failure.to_wire(self.core.frame_max));
        Close { error }.encode(0, &mut self.core.out);
        self.close_cause = Some(CloseCause::by_server(code, failure.to_string()));
        (self.phase, self.request) = (next, None);
    }

    fn release_sessions(&mut self, host: &mut impl Host) {
        for consumer in std::mem::take(&mut self.core.consumers).into_keys() {
            host.release(consumer);
        }
        for (queue, _) in std::mem::take(&mut self.core.watchers) {
            host.unwatch_queue(queue);
        }
        self.sessions.clear();
        self.core.blocked.clear();
        self.core.suspended.clear();
        self.core.renewal = None;
    }

    pub(super) fn handle_close(&mut self, close: &Close<'_>, host: &mut impl Host) {
        self.close_cause = Some(match close.error.map(|error| error.to_string()) {
            Some(text) => {
                CloseCause::by_client(INTERNAL_ERROR, truncated(&text, CLIENT_ERROR_BYTES_MAX))
            }
            None => CloseCause::by_client(REPLY_SUCCESS, ""),
        });
        (self.phase, self.core.is_ending) = (Phase::Ending, true);
        for channel in self.channels() {
            self.with_session(channel, host, |session, core, host| {
                session.with_each_link(core, host, |_, _| Ok(()))
            });
        }
        self.continue_ending(host);
    }

    /// Returns whether the client has sent `close`, and its earlier messages still delay the fence.
    pub(super) fn is_close_delayed(&self) -> bool {
        self.phase == Phase::Ending && self.request.is_none()
    }

    /// Starts the fence that precedes the response to `close`, once all sessions have finished.
    pub(super) fn continue_ending(&mut self, host: &mut impl Host) {
        if self.is_close_delayed() && self.sessions.is_empty() {
            let id = *self.request.insert(self.core.next_request());
            host.request(CONNECTION_CHANNEL, id, HostRequest::Fence);
        }
    }

    pub(super) fn finish_ending(&mut self) {
        Close::default().encode(0, &mut self.core.out);
        self.phase = Phase::Closed;
    }
}

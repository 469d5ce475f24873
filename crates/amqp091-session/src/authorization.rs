//! Waiting for an authorization backend in the middle of a connection's work.
//!
//! The host's permission checks never block. If it must ask a backend first, it refuses, and
//! [`Identity::has_open_questions`] marks that refusal as provisional. The session then sends
//! [`HostRequest::Authorize`] and handles the same method again after the reply. A channel waits as
//! for any other request, so its frames stay in order while other channels continue.

use crate::channel::Channel;
use crate::channel::requests::Continuation;
use crate::connection::{Phase, Session, SessionCore};
use crate::{FrameOutcome, ProtocolError};
use warren_amqp091::ACCESS_REFUSED;
use warren_session_host::{Host, HostReply, HostRequest, Identity};

/// A method on channel 0 that waits for the host. No input is consumed meanwhile.
#[derive(Debug)]
pub(crate) enum WaitingMethod {
    /// connection.open for this virtual host.
    Open(String),
    UpdateSecret,
}

impl Session {
    /// Continues the method that was waiting for request `id`, if there is one.
    pub(crate) fn continue_waiting_method(
        &mut self,
        id: u64,
        reply: HostReply,
        host: &mut impl Host,
    ) {
        let waiting = self.waiting.take_if(|(awaited, _)| *awaited == id);
        let (result, method) = match (waiting, self.phase) {
            (Some((_, WaitingMethod::Open(vhost))), Phase::Open) => {
                (self.open_vhost(&vhost, host), (10, 40))
            }
            (Some((_, WaitingMethod::UpdateSecret)), Phase::Running) => {
                (self.complete_secret_update(reply, host), (10, 70))
            }
            // The connection is closing.
            _ => return,
        };
        if let Err(error) = result {
            self.handle_error(0, error, method, host);
        }
    }
}

impl Channel {
    /// Turns a provisional refusal into a wait, after which the frame is handled again.
    #[inline]
    pub(crate) fn wait_if_undecided(
        &mut self,
        core: &mut SessionCore,
        result: Result<FrameOutcome, ProtocolError>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let is_refused = matches!(result, Err(ProtocolError::Channel(ACCESS_REFUSED, _)));
        if !is_refused || !host.identity().has_open_questions() {
            return result;
        }
        // The request counts as no-wait, so that connection.close waits for the frames behind it.
        self.send_request(
            core,
            true,
            Continuation::Authorized,
            HostRequest::Authorize,
            host,
        )?;
        Ok(FrameOutcome::Stall)
    }
}

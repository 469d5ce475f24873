//! Ends a channel or the connection after an error, and runs the connection's close handshake.

use crate::ProtocolError;
use crate::connection::{Phase, Session};
use warren_amqp091 as wire;
use warren_amqp091::{FrameKind, Method, RawFrame, ShortStr, method_id};
use warren_session_host::{
    CONNECTION_CHANNEL, CloseCause, Host, HostReply, HostRequest, QueueSession as _,
};

impl Session {
    pub(crate) fn handle_error(
        &mut self,
        number: u16,
        error: ProtocolError,
        method: (u16, u16),
        host: &mut impl Host,
    ) {
        match error {
            ProtocolError::Channel(code, text) if number != 0 => {
                if let Some(channel) = self.channels.get_mut(number) {
                    channel.fail(&mut self.core, code, &text, method, host);
                }
            }
            ProtocolError::Channel(code, text) | ProtocolError::Connection(code, text) => {
                self.close(code, &text, method, host)
            }
        }
    }

    /// Closes the connection from the server's side. `text` must begin with the name of the reply
    /// code.
    pub fn close(&mut self, code: u16, text: &str, method: (u16, u16), host: &mut impl Host) {
        if matches!(self.phase, Phase::Ending | Phase::Closing | Phase::Closed) {
            return;
        }
        self.close_cause = Some(CloseCause::by_server(code, text));
        if self.phase == Phase::Header {
            // The peer has not sent the AMQP header, so it may not understand connection.close.
            self.phase = Phase::Closed;
            return;
        }
        self.flush_confirms();
        self.release_channels(host);
        self.write_close(code, text, method);
        self.phase = Phase::Closing;
    }

    /// Closes the connection for a reason that concerns no particular method.
    pub(crate) fn refuse(&mut self, code: u16, reason: &str, host: &mut impl Host) {
        let text = format!("{} - {reason}", wire::reply_name(code));
        self.close(code, &text, (0, 0), host);
    }

    fn write_close(&mut self, code: u16, text: &str, method: (u16, u16)) {
        let close = wire::ConnectionClose {
            reply_code: code,
            reply_text: ShortStr::truncated(text),
            class_id: method.0,
            method_id: method.1,
        };
        Method::ConnectionClose(close).write(0, &mut self.core.out);
    }

    /// Handles the client's connection.close.
    pub(crate) fn begin_ending(&mut self, close: &wire::ConnectionClose<'_>, host: &mut impl Host) {
        let text = String::from_utf8_lossy(close.reply_text.as_bytes());
        self.close_cause = Some(CloseCause::by_client(close.reply_code, text));
        self.flush_confirms();
        self.release_channels(host);
        if self.phase == Phase::Running {
            // close-ok promises that exclusive queues are deleted and unacked messages are
            // requeued, so wait for a fence.
            self.phase = Phase::Ending;
            let id = self.core.next_request();
            self.last_fence = Some(id);
            host.request(CONNECTION_CHANNEL, id, HostRequest::Fence);
        } else {
            Method::ConnectionCloseOk.write(0, &mut self.core.out);
            self.phase = Phase::Closed;
        }
    }

    /// Answers the client's connection.close, with an error if the host has refused the fence.
    pub(crate) fn finish_ending(&mut self, reply: &HostReply) {
        if let HostReply::Refused(refusal) = reply {
            let text = format!("CONNECTION_FORCED - {}", refusal.text);
            self.write_close(wire::CONNECTION_FORCED, &text, (0, 0));
            self.close_cause = Some(CloseCause::by_server(wire::CONNECTION_FORCED, text));
        } else {
            Method::ConnectionCloseOk.write(0, &mut self.core.out);
        }
        self.phase = Phase::Closed;
    }

    fn release_channels(&mut self, host: &mut impl Host) {
        for consumer in std::mem::take(&mut self.core.consumers).into_keys() {
            host.release(consumer);
        }
        self.channels.clear();
        self.core.dirty.clear();
        (self.core.pending_requests, self.core.backlog) = (0, 0);
    }

    pub(crate) fn handle_frame_while_closing(&mut self, frame: &RawFrame<'_>) {
        if frame.channel != 0 || frame.kind != FrameKind::Method {
            return;
        }
        match method_id(frame.payload) {
            Some((10, 50)) => {
                Method::ConnectionCloseOk.write(0, &mut self.core.out);
                self.phase = Phase::Closed;
            }
            Some((10, 51)) => self.phase = Phase::Closed,
            Some(_) | None => {}
        }
    }
}

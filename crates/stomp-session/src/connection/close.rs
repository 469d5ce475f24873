//! Ends the connection: after `DISCONNECT`, a lost socket or a failure.

use super::backlog::{Backlog, PartialFrame};
use super::input::Handling;
use super::transactions::Transactions;
use super::{Connection, Phase, Receipt, Version};
use crate::codec::{Frame, FrameWriter};
use crate::error::Failure;
use warren_amqp091::REPLY_SUCCESS;
use warren_session_host::{
    CONNECTION_CHANNEL, CloseCause, DuplexSession as _, Host, HostReply, HostRequest,
    QueueSession as _,
};

impl Connection {
    /// Closes the connection of a client that has missed its heart-beats.
    pub fn close_silent(&mut self) {
        let seconds = self.login.heart_beats.receive_s;
        let reason = format!("missed heart-beats from client, interval: {seconds}s");
        self.fail(&Failure::forced(reason), None);
    }

    /// Handles the loss of the socket. Returns true if the connection now ends by itself, once the
    /// frames that have arrived have taken effect. It does not wait for the end of an alarm.
    pub fn handle_socket_loss(&mut self) -> bool {
        let has_work = match self.has_backlog() {
            true => !self.pressure.is_alarm,
            false => self.unconfirmed.len() > 0,
        };
        let continues = self.phase == Phase::Running && has_work;
        if continues {
            self.phase = Phase::Draining;
        }
        continues
    }

    /// Returns the number of `SEND` frames that wait for their turn, or were dropped while they waited.
    pub fn unrouted_publishes(&self) -> usize {
        self.dropped_sends + self.backlog.sends()
    }

    pub(super) fn disconnect(&mut self, frame: &Frame<'_>, host: &mut impl Host) -> Handling {
        self.close_cause = Some(CloseCause::by_client(REPLY_SUCCESS, ""));
        self.disconnect_receipt = frame.receipt();
        self.begin_ending(host);
        Handling::Accepted
    }

    fn begin_ending(&mut self, host: &mut impl Host) {
        self.drop_input(Phase::Ending);
        self.consumers.release_all(host);
    }

    /// Takes the steps towards the end that no longer have to wait.
    pub(super) fn continue_ending(&mut self, host: &mut impl Host) {
        if self.phase == Phase::Draining && !self.has_backlog() {
            self.begin_ending(host);
        }
        if self.is_fence_due() {
            self.send_request(CONNECTION_CHANNEL, HostRequest::Fence, host);
        }
    }

    pub(super) fn is_fence_due(&self) -> bool {
        self.phase == Phase::Ending && self.request.is_none() && self.unconfirmed.len() == 0
    }

    /// Handles the reply to the fence.
    pub(super) fn finish_ending(&mut self, reply: HostReply) {
        self.flush_confirms();
        let unreported = self.unconfirmed.take_unreported_refusal();
        if let HostReply::Refused(refusal) = reply {
            self.fail(&refusal.into(), None);
        } else if let Some(refusal) = unreported.filter(|_| self.disconnect_receipt.is_some()) {
            self.fail(&refusal.into(), None);
        } else {
            let receipt = self.disconnect_receipt.take();
            self.write_receipt(receipt.as_deref());
            self.phase = Phase::Closed;
        }
    }

    /// Sends `ERROR` and closes the connection. The host releases the consumers with the session.
    ///
    /// If the failed frame has no `receipt`, the error answers the `COMMIT` or `DISCONNECT` that has
    /// failed with it.
    #[cold]
    pub(super) fn fail(&mut self, failure: &Failure, receipt: Receipt) {
        if self.phase == Phase::Closed {
            return;
        }
        self.flush_confirms();
        let mut frame = FrameWriter::new(&mut self.out, "ERROR", self.version);
        frame.header("message", &*failure.message);
        frame.header("content-type", "text/plain");
        frame.header("version", Version::LIST);
        let receipt = receipt.as_deref().or(self.backlog.commit_receipt());
        if let Some(id) = receipt.or(self.disconnect_receipt.as_deref()) {
            frame.header("receipt-id", id);
        }
        if let Some(id) = &failure.subscription {
            frame.header("subscription", id);
        }
        frame.finish(failure.detail.as_bytes());
        self.close_cause = Some(CloseCause::by_server(failure.code, failure.to_string()));
        self.drop_input(Phase::Closed);
    }

    /// Enters a phase in which no frame is processed.
    fn drop_input(&mut self, phase: Phase) {
        self.phase = phase;
        (self.task, self.request, self.is_input_stalled) = (None, None, false);
        self.partial = PartialFrame::default();
        self.dropped_sends += self.backlog.sends();
        self.backlog = Backlog::default();
        self.transactions = Transactions::default();
    }
}

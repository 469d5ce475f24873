//! Passes [direct replies](warren_node_core::publish::replies) to their callers, and cancels a caller that has
//! missed one.

use super::SessionHost;
use crate::driver::socket::ClientSocket;
use warren_model::message::Message;
use warren_node_core::cluster::inbox::DirectReply;
use warren_node_core::publish::replies::{WAITING_BYTES_MAX, count_dropped};
use warren_session_host::{CancelCause, QueueSession};

const REPLY_LOST: &str = "a direct reply to this connection was lost";

impl SessionHost {
    pub(super) fn deliver_reply<S>(
        &mut self,
        session: &mut impl QueueSession,
        reply: &DirectReply,
        socket: &mut ClientSocket<S>,
    ) {
        let before = session.out().len();
        // Other inbox messages flush waiting replies into the output, and unlike deliveries, replies
        // are not bounded by credit.
        if (socket.pending(session.out()) as u64) < WAITING_BYTES_MAX
            && let Ok(message) = Message::read(&reply.record, 0)
            && session.deliver_reply(reply.consumer, &message)
        {
            socket.record_deliveries(session.out().len() - before);
        } else {
            count_dropped(&self.handles.publish, 1);
            self.cancel_caller(session, reply.consumer);
        }
    }

    /// Ends a consumer of direct replies, which would otherwise wait for a lost one.
    pub(super) fn cancel_caller(&mut self, session: &mut impl QueueSession, consumer: u32) {
        if self.reply_addresses.remove(&consumer).is_none() {
            return;
        }
        if session.supports_cancel_notify() {
            session.cancel_with_cause(consumer, CancelCause::QueueUnavailable, self);
        } else {
            self.force_close(session, REPLY_LOST);
        }
    }
}

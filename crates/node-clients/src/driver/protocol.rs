//! The interface between the driver and a protocol's adapter.

use super::socket::{ClientSocket, Heartbeats};
use crate::identity::ClientIdentity;
use crate::registry::{ClientGauges, ConnectionInfo};
use crate::unread::UnreadAccount;
use std::task::Context;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::Refusal;
use warren_node_core::auth::login::counts::LoginProtocol;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::publish::Publisher;
use warren_node_core::publish::quotas::Throttle;
use warren_node_core::stats::connection::ConnectionStatus;
use warren_node_core::stats::protocol::ClientProtocol;
use warren_session_host::{LoginError, MessageCounts, ProtocolSession};

/// A protocol's session together with its host.
///
/// An iteration calls the methods from [`Self::tick`] to [`Self::end_iteration`] in the order of
/// their declaration. None of them may block.
pub trait Protocol: Sized {
    type Session: ProtocolSession;
    const PROFILE: &'static Profile;

    /// Returns the session, and the identity that the adapter was created with.
    fn parts(&mut self) -> (&mut Self::Session, &mut ClientIdentity);

    fn session(&mut self) -> &mut Self::Session {
        self.parts().0
    }

    fn identity(&mut self) -> &mut ClientIdentity {
        self.parts().1
    }

    fn unread(&mut self) -> &mut UnreadAccount;

    /// Returns the session's throttle. [`Self::process`] must take its retry.
    fn throttle(&mut self) -> &mut Throttle;

    /// Returns whether the client speaks another protocol of the same port. The session must not have
    /// consumed input or written output.
    fn declines(&self) -> bool {
        false
    }
    /// Returns the limit on unprocessed bytes in the read buffer, or `None` to stop reading.
    fn input_max(&self) -> Option<usize>;
    /// Returns whether input waits for the node, for example for the end of an alarm.
    fn is_blocked(&self) -> bool;
    /// Returns whether the session has paused its input, and can continue without an event.
    fn has_yielded(&self) -> bool {
        false
    }
    /// Returns when input must be retried. This replaces all other deadlines, so it must be near.
    fn retry_at(&self) -> Option<Instant> {
        None
    }
    /// Returns when an open or ending connection needs its next iteration.
    fn deadline(&self) -> Option<Instant>;
    /// Returns the heartbeat rules of an open connection.
    fn heartbeats(&mut self) -> Heartbeats {
        Heartbeats::negotiated(self.session().view().heartbeat_s)
    }
    /// Returns whether an iteration must follow as soon as the output is written.
    fn awaits_empty_output(&self) -> bool {
        false
    }
    /// Polls the operations that report to the adapter instead of the inbox. Returns whether any
    /// has completed.
    fn poll_operations(&mut self, _cx: &mut Context<'_>) -> bool {
        false
    }

    /// Advances the message rates. The socket has just taken this number of samples.
    fn tick(&mut self, now: Instant, samples: usize);
    /// Refreshes cached state. `is_reading` is whether the client keeps up with its output.
    fn begin_iteration(&mut self, now: Instant, is_reading: bool);
    /// Handles a message from the inbox. Deliveries must be recorded with `socket`.
    fn handle_message<S>(&mut self, message: InboxMessage, socket: &mut ClientSocket<S>);
    /// Passes the socket's input to the session, and starts the resulting work.
    fn process<S>(&mut self, socket: &mut ClientSocket<S>, wakeup: Wakeup);
    /// Writes the stream entries for which there is memory. Returns the size of the largest one that
    /// needs a reservation. `is_behind` is whether earlier deliveries wait for the client.
    fn deliver_from_streams<S>(
        &mut self,
        socket: &ClientSocket<S>,
        is_behind: bool,
    ) -> Option<usize>;
    /// Makes the reservations whose turn has come.
    fn make_reservations(&mut self, is_reading: bool);
    /// Appends the iteration's last output.
    fn end_iteration(&mut self, wakeup: Wakeup);

    /// Passes the result of an asynchronous login to the session.
    fn complete_login(&mut self, result: Result<(), LoginError>);
    /// Ends the consumers and publishers that the user's permissions no longer cover. An error is
    /// the reason to close the connection.
    fn review_access(&mut self) -> Result<(), Refusal>;
    /// Returns the details of the handshake that the session's view lacks.
    fn negotiated(&self) -> ConnectionInfo;
    /// Notifies the adapter that the connection is open and in the registry.
    fn opened(&mut self);
    /// Closes the connection on behalf of an operator or the node.
    fn close(&mut self, reason: &str);
    /// Closes the connection because its credentials have expired.
    fn close_expired(&mut self, reason: &str) {
        self.close(reason);
    }
    /// Closes the connection because the client has missed its heartbeats. Returns false if the
    /// protocol only drops the socket.
    fn close_silent(&mut self) -> bool {
        false
    }
    /// Handles the end of the input, or an I/O error, unless the client has already closed. Returns
    /// true if the session has entered [`warren_session_host::Stage::Ending`] to finish its work. The loop
    /// then discards the output, and continues until the session is closed or the cleanup times out.
    fn handle_socket_loss(&mut self) -> bool {
        false
    }
    /// Releases the session's resources after the event loop has ended, including its usage count.
    fn disconnect(&mut self);
    /// Returns the publisher of a disconnected session, if it has yet to commit settlements.
    fn into_unfinished_publisher(self) -> Option<Publisher> {
        None
    }

    /// Completes `status`, whose rates cover `period`, and sends it. The requester may have timed
    /// out.
    fn describe(
        &mut self,
        status: ConnectionStatus,
        period: Duration,
        detail: ConnectionDetail,
        reply: oneshot::Sender<ConnectionStatus>,
    );
    /// Sums the gauges of all channels or links.
    fn gauges(&self) -> ClientGauges;
    /// Returns whether any delivery is unacknowledged. It may visit all channels or links.
    fn holds_deliveries(&self) -> bool;
    /// Returns the message counts since the connection was accepted.
    fn counts(&self) -> MessageCounts;
    /// Adds the new counts of routed messages to the node's, after [`Self::counts`] has changed.
    fn report_routing(&mut self, _now: Instant) {}
    /// Returns the bytes that the session buffers for incomplete publishes.
    fn unfinished_bytes(&self) -> u64 {
        0
    }
    /// Returns the bytes of deliveries that the client's flow control keeps out of the output.
    fn waiting_delivery_bytes(&self) -> u64 {
        0
    }
    /// Returns the size of the buffers and caches that [`Self::release_spare_memory`] frees.
    fn spare_bytes(&self) -> u64 {
        0
    }
    fn release_spare_memory(&mut self) {}
}

/// The reasons for an iteration.
#[derive(Clone, Copy)]
pub struct Wakeup {
    /// The start of the iteration.
    pub(crate) now: Instant,
    /// Whether the socket or the inbox had something new.
    pub(crate) has_input: bool,
    /// Whether a deadline has passed.
    pub(crate) is_timer: bool,
}

/// A protocol's names and codes in counters and logs.
pub struct Profile {
    pub(crate) protocol: ClientProtocol,
    pub(crate) login: LoginProtocol,
    /// The name in the log line of a refused login.
    pub(crate) log_name: &'static str,
    /// The frame with which a client closes.
    pub(crate) close_request: &'static str,
    /// The client's response to the server's close.
    pub(crate) close_response: &'static str,
    /// The code of a client's close without an error.
    pub(crate) success_code: u16,
    /// The code in the cause of a [`Protocol::close`].
    pub(crate) forced_code: u16,
}

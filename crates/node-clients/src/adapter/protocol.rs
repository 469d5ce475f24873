//! The parts of an adapter that differ between the protocols with queues.

use crate::driver::socket::{ClientSocket, Heartbeats};
use crate::driver::{Profile, Wakeup};
use crate::host::SessionHost;
use crate::registry::{ClientGauges, ConnectionInfo};
use std::task::Context;
use std::time::Duration;
use tokio::time::Instant;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::stats::connection::ConnectionStatus;
use warren_session_host::{
    ConsumerSession as _, LoginError, MessageCounts, ProtocolSession as _, QueueSession,
};

/// A protocol that uses queues. It owns its session, and the [`super::Adapter`] owns the host.
///
/// A method without a description is the one of the same name in
/// [`crate::driver::Protocol`].
pub trait QueueProtocol {
    type Session: QueueSession;
    /// Normally [`super::Duplex`].
    type Intake: Intake<Self::Session>;
    const PROFILE: &'static Profile;

    fn session(&self) -> &Self::Session;
    fn session_mut(&mut self) -> &mut Self::Session;

    /// Returns the limit on unprocessed bytes in the read buffer. The largest unit of input that the
    /// session leaves there must fit.
    fn input_max(&self, host: &SessionHost) -> usize;
    /// Returns when the protocol's own timers need an iteration.
    fn deadline(&self) -> Option<Instant> {
        None
    }
    fn heartbeats(&self) -> Heartbeats {
        Heartbeats::negotiated(self.session().view().heartbeat_s)
    }
    fn awaits_empty_output(&self) -> bool {
        false
    }
    fn poll_operations(&mut self, _: &mut Context<'_>) -> bool {
        false
    }

    /// Samples the message counts, for computing rates.
    fn sample_counts(&mut self);
    /// Runs at the start of each iteration, after the host has refreshed its time and lease.
    fn begin_iteration(&mut self, _: &mut SessionHost, _now: Instant) {}
    /// Sees a message from the inbox before the host handles it.
    fn observe_message(&mut self, _: &InboxMessage, _: &mut SessionHost) {}
    /// Runs before the session gets the socket's input. `heard_at` is the time of the last read.
    fn observe_socket(&mut self, _heard_at: Instant, _: Wakeup) {}

    fn complete_login(&mut self, result: Result<(), LoginError>, host: &mut SessionHost);
    fn negotiated(&self) -> ConnectionInfo;
    fn opened(&mut self, _: &mut SessionHost) {}
    fn close_expired(&mut self, reason: &str, host: &mut SessionHost) {
        host.force_close(self.session_mut(), reason);
    }
    fn close_silent(&mut self, _: &mut SessionHost) -> bool {
        false
    }
    fn handle_socket_loss(&mut self, _: &mut SessionHost) -> bool {
        false
    }
    /// Returns the number of publishes that the session has read and not routed, for the log of a
    /// connection that has ended.
    fn unrouted_publishes(&self) -> usize {
        0
    }
    /// Runs after the event loop has ended, before the host releases the session's resources.
    fn disconnect(&mut self, _: &mut SessionHost) {}

    /// Adds the message rates, which cover `period`, and the protocol's own objects to `status`. The
    /// adapter adds the consumers, and the state of a connection whose input is blocked.
    fn describe(
        &self,
        status: &mut ConnectionStatus,
        period: Duration,
        detail: ConnectionDetail,
        host: &SessionHost,
    );
    fn gauges(&self) -> ClientGauges;
    fn holds_deliveries(&self) -> bool {
        let mut consumers = self.session().consumers();
        consumers.any(|consumer| consumer.unacked > 0)
    }
    fn counts(&self) -> MessageCounts;
    fn waiting_delivery_bytes(&self) -> u64 {
        0
    }
}

/// The way in which input reaches a session of type `S`, and waits while the node cannot accept
/// publishes.
///
/// A method without a description is the one of the same name in
/// [`crate::driver::Protocol`].
pub trait Intake<S> {
    fn new(host: &SessionHost) -> Self;
    fn declines(&self, _: &S) -> bool {
        false
    }
    /// Returns whether to read from the socket.
    fn wants_input(&self, session: &S, host: &SessionHost) -> bool;
    fn is_blocked(&self, host: &SessionHost) -> bool;
    fn has_yielded(&self, _: &S, _: &SessionHost) -> bool {
        false
    }
    /// Retries waiting work, and passes the socket's input to the session.
    fn process<T>(
        &mut self,
        session: &mut S,
        host: &mut SessionHost,
        socket: &mut ClientSocket<T>,
        wakeup: Wakeup,
    );
    fn end_iteration(&mut self, _: &S, _: &mut SessionHost) {}
    fn disconnect(&mut self, _: &mut S, _: &mut SessionHost) {}
}

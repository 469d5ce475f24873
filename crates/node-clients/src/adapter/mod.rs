//! Runs the session of any protocol with queues on the [driver](super::driver), with a
//! [`SessionHost`] as its host. The protocol implements [`QueueProtocol`].

mod duplex;
mod protocol;

pub(super) use duplex::Duplex;
pub(crate) use protocol::{Intake, QueueProtocol};

use super::driver::socket::{ClientSocket, Heartbeats};
use super::driver::{Profile, Protocol, Wakeup};
use super::host::SessionHost;
use super::identity::ClientIdentity;
use super::registry::{ClientGauges, ConnectionInfo};
use super::unread::UnreadAccount;
use std::task::Context;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_admission::Reason;
use warren_model::Refusal;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::rpc::ConnectionDetail;
use warren_node_core::publish::Publisher;
use warren_node_core::publish::quotas::Throttle;
use warren_node_core::stats::connection::ConnectionStatus;
use warren_session_host::{
    LoginError, MessageCounts, ProtocolSession as _, QueueSession as _, Stage,
};

/// A protocol's session together with its host.
pub struct Adapter<P: QueueProtocol> {
    protocol: P,
    intake: P::Intake,
    host: SessionHost,
}

impl<P: QueueProtocol> Adapter<P> {
    pub(super) fn new(protocol: P, host: SessionHost) -> Self {
        Self {
            protocol,
            intake: P::Intake::new(&host),
            host,
        }
    }

    /// Returns the intake, for a connection that does not start in its initial state.
    pub(super) fn intake(&mut self) -> &mut P::Intake {
        &mut self.intake
    }

    /// The client may have closed normally, and may expect no acknowledgements, so nothing else
    /// reports this loss.
    fn log_dropped_publishes(&self) {
        let publishes = self.protocol.unrouted_publishes();
        if publishes > 0 {
            let (actor, session) = (self.host.identity.actor(), self.protocol.session().view());
            tracing::warn!(
                peer = %actor.peer,
                user = session.user,
                vhost = session.vhost,
                client = session.client,
                publishes,
                blocked_by = self.host.verdict().err().map(Reason::text),
                "dropped the waiting publishes of a closed connection"
            );
        }
    }
}

impl<P: QueueProtocol> Protocol for Adapter<P> {
    type Session = P::Session;
    const PROFILE: &'static Profile = P::PROFILE;

    fn parts(&mut self) -> (&mut P::Session, &mut ClientIdentity) {
        (self.protocol.session_mut(), &mut self.host.identity)
    }

    fn unread(&mut self) -> &mut UnreadAccount {
        &mut self.host.unread
    }

    fn throttle(&mut self) -> &mut Throttle {
        &mut self.host.throttle
    }

    fn declines(&self) -> bool {
        self.intake.declines(self.protocol.session())
    }

    fn input_max(&self) -> Option<usize> {
        self.intake
            .wants_input(self.protocol.session(), &self.host)
            .then(|| self.protocol.input_max(&self.host))
    }

    fn is_blocked(&self) -> bool {
        self.intake.is_blocked(&self.host)
    }

    fn has_yielded(&self) -> bool {
        self.intake.has_yielded(self.protocol.session(), &self.host)
    }

    fn retry_at(&self) -> Option<Instant> {
        let at = self.host.retry_at()?;
        // An open connection has the retry among its other deadlines, such as its heartbeats.
        (self.protocol.session().view().stage != Stage::Running).then_some(at)
    }

    fn deadline(&self) -> Option<Instant> {
        let deadlines = [
            self.host.retry_at(),
            self.host.next_deadline(self.protocol.session()),
            self.protocol.deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn heartbeats(&mut self) -> Heartbeats {
        self.protocol.heartbeats()
    }

    fn awaits_empty_output(&self) -> bool {
        self.protocol.awaits_empty_output()
    }

    fn poll_operations(&mut self, cx: &mut Context<'_>) -> bool {
        self.protocol.poll_operations(cx)
    }

    fn tick(&mut self, _: Instant, samples: usize) {
        (0..samples).for_each(|_| self.protocol.sample_counts());
    }

    fn begin_iteration(&mut self, now: Instant, is_reading: bool) {
        self.host
            .begin_iteration(self.protocol.session(), now, is_reading);
        self.protocol.begin_iteration(&mut self.host, now);
    }

    fn handle_message<S>(&mut self, message: InboxMessage, socket: &mut ClientSocket<S>) {
        self.protocol.observe_message(&message, &mut self.host);
        self.host
            .handle_message(self.protocol.session_mut(), message, socket);
    }

    fn process<S>(&mut self, socket: &mut ClientSocket<S>, wakeup: Wakeup) {
        self.protocol.observe_socket(socket.last_read(), wakeup);
        let session = self.protocol.session_mut();
        self.intake.process(session, &mut self.host, socket, wakeup);
        self.host.advance(session, wakeup.is_timer);
    }

    fn deliver_from_streams<S>(&mut self, _: &ClientSocket<S>, is_behind: bool) -> Option<usize> {
        self.host
            .deliver_from_streams(self.protocol.session_mut(), is_behind)
    }

    fn make_reservations(&mut self, is_reading: bool) {
        self.host
            .make_reservations(self.protocol.session(), is_reading);
    }

    fn end_iteration(&mut self, _: Wakeup) {
        self.protocol.session_mut().flush_confirms();
        self.intake
            .end_iteration(self.protocol.session(), &mut self.host);
    }

    fn complete_login(&mut self, result: Result<(), LoginError>) {
        self.protocol.complete_login(result, &mut self.host);
    }

    fn review_access(&mut self) -> Result<(), Refusal> {
        self.host.apply_permissions(self.protocol.session_mut())
    }

    fn negotiated(&self) -> ConnectionInfo {
        self.protocol.negotiated()
    }

    fn opened(&mut self) {
        self.host.publisher.firehose.protocol = P::PROFILE.protocol;
        self.protocol.opened(&mut self.host);
        self.host.opened(self.protocol.session());
    }

    fn close(&mut self, reason: &str) {
        self.host.force_close(self.protocol.session_mut(), reason);
    }

    fn close_expired(&mut self, reason: &str) {
        self.protocol.close_expired(reason, &mut self.host);
    }

    fn close_silent(&mut self) -> bool {
        self.protocol.close_silent(&mut self.host)
    }

    fn handle_socket_loss(&mut self) -> bool {
        self.protocol.handle_socket_loss(&mut self.host)
    }

    fn disconnect(&mut self) {
        self.host.throttle.waive();
        self.intake
            .disconnect(self.protocol.session_mut(), &mut self.host);
        self.log_dropped_publishes();
        self.protocol.disconnect(&mut self.host);
        self.host.disconnect();
    }

    fn into_unfinished_publisher(self) -> Option<Publisher> {
        self.host.into_unfinished_publisher()
    }

    fn describe(
        &mut self,
        mut status: ConnectionStatus,
        period: Duration,
        detail: ConnectionDetail,
        reply: oneshot::Sender<ConnectionStatus>,
    ) {
        let session = self.protocol.session();
        if self.host.is_blocked() && session.view().stage == Stage::Running {
            "blocked".clone_into(&mut status.state);
        }
        if detail == ConnectionDetail::Consumers {
            status.consumers = self.host.consumers(session);
        }
        self.protocol
            .describe(&mut status, period, detail, &self.host);
        drop(reply.send(status));
    }

    fn gauges(&self) -> ClientGauges {
        self.protocol.gauges()
    }

    fn holds_deliveries(&self) -> bool {
        self.protocol.holds_deliveries()
    }

    fn counts(&self) -> MessageCounts {
        self.protocol.counts()
    }

    fn report_routing(&mut self, now: Instant) {
        self.host.publisher.count_traffic(P::PROFILE.protocol, now);
    }

    fn unfinished_bytes(&self) -> u64 {
        self.protocol.session().unfinished_bytes()
    }

    fn waiting_delivery_bytes(&self) -> u64 {
        self.protocol.waiting_delivery_bytes()
    }

    fn spare_bytes(&self) -> u64 {
        self.host.publisher.spare_bytes() as u64
    }

    fn release_spare_memory(&mut self) {
        self.host.publisher.release_spare_memory();
    }
}

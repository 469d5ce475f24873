//! The adapter for AMQP 1.0, which runs a [`Connection`] on the [`driver`] with a [`QueueClient`] as
//! its host.
//!
//! Reading continues while the node cannot accept publishes, so that receivers keep working. The
//! connection withholds window and credit instead, and keeps the transfers that were already
//! permitted in a backlog. Reading stops only while that backlog is full.

mod status;
#[cfg(test)]
mod tests;

use super::driver::socket::{ClientSocket, Heartbeats, READ_MAX};
use super::driver::{self, Accepted, Profile, Protocol, Wakeup};
use super::identity::ClientIdentity;
use super::queues::QueueClient;
use super::registry::{ClientGauges, ConnectionInfo, ConnectionOrigin};
use super::unread::UnreadAccount;
use crate::auth::login::counts::LoginProtocol;
use crate::cluster::Cluster;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::rpc::ConnectionDetail;
use crate::publish::Publisher;
use crate::stats::connection::ConnectionStatus;
use crate::stats::meter;
use crate::stats::protocol::ClientProtocol;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_amqp10_session::{Config, Connection, Pressure};
use warren_host::{
    ConsumerSession as _, LoginError, MessageCounts, ProtocolSession as _, QueueSession as _, Stage,
};
use warren_memory::{Charge, Pool};
use warren_protocol::CONNECTION_FORCED;

/// How long an alarm may stop the input of a connection with receivers.
const ALARM_STALL_MAX: Duration = Duration::from_secs(5);

/// Serves a connection whose input starts with a header of AMQP 1.0, until it ends.
pub(crate) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(accepted: Box<Accepted<S>>) {
    driver::take_over(accepted, Amqp10::new).await;
}

struct Amqp10 {
    connection: Connection,
    queues: QueueClient,
    backlog: Charge,
    /// Whether the session must run as soon as the publisher's window has room.
    awaits_room: bool,
    has_unprocessed_input: bool,
    /// The start of an alarm that also blocks the backlog.
    alarm_since: Option<Instant>,
}

impl Amqp10 {
    fn new(identity: ClientIdentity, origin: &ConnectionOrigin) -> Self {
        let mut connection = Connection::new(config(&identity.handles.cluster));
        if let Some(user) = origin.certificate_user() {
            connection.set_certificate_user(user);
        }
        Self {
            connection,
            backlog: identity
                .handles
                .alarms
                .memory
                .charge(Pool::BlockedPublishes),
            queues: QueueClient::new(identity),
            // The header is already in the read buffer, so no event announces it.
            awaits_room: true,
            has_unprocessed_input: true,
            alarm_since: None,
        }
    }

    /// Retries the backlog, and passes buffered input to the session.
    fn process_input<S>(&mut self, socket: &mut ClientSocket<S>) {
        if self.queues.take_retry() || self.connection.has_backlog() {
            self.update_pressure();
            self.connection.resume(&mut self.queues);
        }
        self.update_pressure();
        let done = self.connection.input(socket.input(), &mut self.queues);
        socket.consume(done);
        socket.record_deliveries(self.connection.take_delivery_bytes());
        self.has_unprocessed_input = !socket.input().is_empty();
    }

    fn update_pressure(&mut self) {
        self.awaits_room = !self.queues.has_room();
        let is_alarm = self.queues.is_blocked_by_alarm();
        self.alarm_since = (is_alarm && !self.queues.identity.handles.alarms.is_buffer_alarm())
            .then(|| self.alarm_since.unwrap_or_else(Instant::now));
        self.connection.set_pressure(Pressure {
            is_alarm,
            is_alarm_prolonged: self
                .alarm_since
                .is_some_and(|at| at.elapsed() >= ALARM_STALL_MAX),
            is_window_full: self.awaits_room,
            is_memory_exhausted: self.queues.identity.handles.alarms.is_backlog_exhausted(),
        });
    }
}

fn config(cluster: &Cluster) -> Config {
    let (identity, limits) = (cluster.identity(), &cluster.settings().limits);
    Config {
        cluster_name: identity.cluster_name,
        cluster_id: identity.cluster_id,
        node_name: identity.node_name,
        compatible_version: identity.compatible_version,
        version: identity.version,
        default_vhost: cluster.local.config.first_vhost.clone(),
        frame_max: limits.frame_max,
        initial_frame_max: limits.initial_frame_max,
        heartbeat_s: limits.heartbeat_s,
        message_max: limits.message_max,
    }
}

impl Protocol for Amqp10 {
    type Session = Connection;
    const PROFILE: &'static Profile = &Profile {
        protocol: ClientProtocol::Amqp10,
        login: LoginProtocol::Amqp10,
        log_name: "AMQP 1.0",
        close_request: "a close frame",
        close_response: "the client's close frame",
        success_code: 200,
        forced_code: CONNECTION_FORCED,
    };

    fn parts(&mut self) -> (&mut Connection, &mut ClientIdentity) {
        (&mut self.connection, &mut self.queues.identity)
    }

    fn unread(&mut self) -> &mut UnreadAccount {
        &mut self.queues.unread
    }

    /// The limit is one frame, because the session never waits for a second.
    fn input_max(&self) -> Option<usize> {
        // Reading the end of the stream would drop the frames that are about to be processed.
        if self.connection.is_input_stalled() && !self.queues.is_blocked() {
            return None;
        }
        let limits = &self.queues.identity.handles.cluster.settings().limits;
        Some(match limits.frame_max {
            0 => limits.message_max as usize + READ_MAX,
            frame_max => frame_max.max(limits.initial_frame_max) as usize,
        })
    }

    /// Blocked transfers wait in the backlog, which takes whole frames. The driver's lower limit on
    /// blocked input would leave a frame incomplete, and the receivers' frames stuck behind it.
    fn is_blocked(&self) -> bool {
        false
    }

    fn has_yielded(&self) -> bool {
        self.connection.can_resume() || (self.awaits_room && self.queues.has_room())
    }

    /// An open connection retries through [`Self::deadline`]. Its receivers keep postponing the
    /// retry, which must not postpone the other deadlines.
    fn retry_at(&self) -> Option<Instant> {
        self.queues
            .retry_at()
            .filter(|_| self.connection.view().stage != Stage::Running)
    }

    fn deadline(&self) -> Option<Instant> {
        let deadlines = [
            self.queues.retry_at(),
            self.queues.next_deadline(&self.connection),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn heartbeats(&mut self) -> Heartbeats {
        let configured = Heartbeats::negotiated(self.connection.view().heartbeat_s);
        let send_after = match self.connection.client_idle_timeout_ms() {
            // While a full backlog stops reading, only a write reveals that the client has gone.
            0 => configured
                .send_after
                .filter(|_| self.connection.has_backlog()),
            timeout_ms => Some(Duration::from_millis((timeout_ms / 2).into())),
        };
        Heartbeats {
            send_after,
            ..configured
        }
    }

    fn tick(&mut self, _: Instant, samples: usize) {
        (0..samples).for_each(|_| self.connection.sample_counts());
    }

    fn begin_iteration(&mut self, now: Instant, is_reading: bool) {
        self.queues
            .begin_iteration(&self.connection, now, is_reading);
    }

    fn handle_message<S>(&mut self, message: InboxMessage, socket: &mut ClientSocket<S>) {
        self.queues
            .handle_message(&mut self.connection, message, socket);
    }

    fn process<S>(&mut self, socket: &mut ClientSocket<S>, wakeup: Wakeup) {
        self.process_input(socket);
        self.queues.advance(&mut self.connection, wakeup.is_timer);
    }

    fn deliver_from_streams<S>(&mut self, _: &ClientSocket<S>, is_behind: bool) -> Option<usize> {
        self.queues
            .deliver_from_streams(&mut self.connection, is_behind)
    }

    fn make_reservations(&mut self, is_reading: bool) {
        self.queues.make_reservations(&self.connection, is_reading);
    }

    fn end_iteration(&mut self, _: Wakeup) {
        self.connection.flush_confirms();
        self.queues
            .record_backlog(|| self.has_unprocessed_input || self.connection.has_backlog());
        self.backlog.set(self.connection.shared_bytes());
    }

    fn complete_login(&mut self, result: Result<(), LoginError>) {
        self.connection.complete_login(result, &mut self.queues);
    }

    fn negotiated(&self) -> ConnectionInfo {
        let (channel_max, frame_max) = self.connection.negotiated_limits();
        ConnectionInfo {
            container_id: Some(self.connection.container_id().to_owned()),
            client_properties: self.connection.client_properties().to_vec(),
            channel_max,
            frame_max,
            ..ConnectionInfo::default()
        }
    }

    fn opened(&mut self) {
        self.queues.publisher.firehose.protocol = Self::PROFILE.protocol;
        self.queues
            .recognize_link(self.connection.client_properties());
        self.queues.opened(&self.connection);
    }

    fn close(&mut self, reason: &str) {
        self.queues.force_close(&mut self.connection, reason);
    }

    fn close_expired(&mut self, reason: &str) {
        self.connection.close_unauthorized(reason, &mut self.queues);
    }

    fn close_silent(&mut self) -> bool {
        self.connection.close_silent(&mut self.queues);
        true
    }

    fn disconnect(&mut self) {
        self.connection.finish_publishes(&mut self.queues);
        self.queues.disconnect();
    }

    fn into_unfinished_publisher(self) -> Option<Publisher> {
        self.queues.into_unfinished_publisher()
    }

    fn describe(
        &mut self,
        mut status: ConnectionStatus,
        period: Duration,
        detail: ConnectionDetail,
        reply: oneshot::Sender<ConnectionStatus>,
    ) {
        let (connection, queues) = (&self.connection, &self.queues);
        status.stats = meter::stats(&connection.counts(), &connection.recent_counts(), period);
        let (publishers, _) = connection.link_counts();
        // A sender that obeys the closed window leaves no backlog.
        let is_blocked = queues.is_blocked() || (publishers > 0 && queues.is_blocked_by_alarm());
        if is_blocked && connection.view().stage == Stage::Running {
            "blocked".clone_into(&mut status.state);
        }
        match detail {
            ConnectionDetail::Connections | ConnectionDetail::Channels => {}
            ConnectionDetail::Consumers => status.consumers = queues.consumers(connection),
            ConnectionDetail::Sessions => status.sessions = status::sessions(connection),
        }
        drop(reply.send(status));
    }

    fn gauges(&self) -> ClientGauges {
        let (publishers, consumers) = self.connection.link_counts();
        ClientGauges {
            publishers,
            consumers,
            ..ClientGauges::default()
        }
    }

    fn holds_deliveries(&self) -> bool {
        self.connection
            .consumers()
            .any(|consumer| consumer.unacked > 0)
    }

    fn counts(&self) -> MessageCounts {
        self.connection.counts()
    }

    fn report_routing(&mut self, now: Instant) {
        self.queues
            .publisher
            .count_traffic(Self::PROFILE.protocol, now);
    }

    fn unfinished_bytes(&self) -> u64 {
        self.connection.unfinished_bytes()
    }

    fn waiting_delivery_bytes(&self) -> u64 {
        self.connection.waiting_delivery_bytes()
    }

    fn spare_bytes(&self) -> u64 {
        self.queues.publisher.spare_bytes() as u64
    }

    fn release_spare_memory(&mut self) {
        self.queues.publisher.release_spare_memory();
    }
}
